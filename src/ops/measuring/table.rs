//! Declares each metric once. The declaration registers it, and gives its row in the manual.
//!
//! [`metrics!`](crate::metrics) is for values that the code counts, and [`scraped!`](crate::scraped) for those that are read
//! at each scrape. Dashboards and alerts depend on the names: add new ones, and never change one.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
pub use prometheus_client::metrics::MetricType as Type;
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::ConstCounter;
pub use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
pub use prometheus_client::metrics::gauge::Gauge;
pub use prometheus_client::registry::Registry;

pub use super::latency::Latency as Histogram;

/// The description of one metric, without its value.
#[derive(Debug, Clone, Copy)]
pub struct Declared {
    /// The name as it is served. A counter's name ends with `_total`, and a histogram's with `_seconds`.
    pub name: &'static str,
    pub kind: Type,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

impl Declared {
    /// The name without its suffix, which the metrics library appends itself.
    pub fn stem(&self) -> &'static str {
        let suffix = match self.kind {
            Type::Counter => "_total",
            Type::Histogram => "_seconds",
            Type::Info => "_info",
            _ => "",
        };
        self.name.strip_suffix(suffix).unwrap_or(self.name)
    }
}

/// A field of [`metrics!`](crate::metrics).
pub trait Metric: Sized {
    fn with_labels(labels: &'static [&'static str]) -> Self;
    fn register(&self, registry: &mut Registry, declared: &Declared);
}

macro_rules! plain {
    ($($kind:ty),+) => {$(
        impl Metric for $kind {
            fn with_labels(_: &[&str]) -> Self {
                Self::default()
            }

            fn register(&self, registry: &mut Registry, declared: &Declared) {
                registry.register(declared.stem(), declared.help, self.clone());
            }
        }
    )+};
}

plain!(Counter, Gauge);

impl Metric for Histogram {
    fn with_labels(_: &[&str]) -> Self {
        Self::default()
    }

    fn register(&self, registry: &mut Registry, declared: &Declared) {
        Self::register(self, registry, declared.stem(), declared.help);
    }
}

/// A metric for each combination of `N` labels. Their values must come from a bounded set.
#[derive(Debug, Clone)]
pub struct Labelled<M, const N: usize> {
    labels: &'static [&'static str],
    family: Family<Vec<(&'static str, String)>, M>,
}

impl<M: Clone + Default, const N: usize> Labelled<M, N> {
    /// The metric with these label values. The first call with these values creates its series.
    pub fn of(&self, values: [&str; N]) -> M {
        self.family.get_or_create_owned(&self.key(values))
    }

    pub fn remove(&self, values: [&str; N]) {
        self.family.remove(&self.key(values));
    }

    fn key(&self, values: [&str; N]) -> Vec<(&'static str, String)> {
        self.labels.iter().copied().zip(values.map(str::to_owned)).collect()
    }
}

impl<M, const N: usize> Metric for Labelled<M, N>
where
    M: EncodeMetric + TypedMetric + Default + fmt::Debug + Send + Sync + 'static,
{
    fn with_labels(labels: &'static [&'static str]) -> Self {
        let family = Family::default();
        Self { labels, family }
    }

    fn register(&self, registry: &mut Registry, declared: &Declared) {
        registry.register(declared.stem(), declared.help, self.family.clone());
    }
}

/// A struct whose clones share their values, from rows of the form `field: Type[labels] = "name", "help";`.
#[macro_export]
macro_rules! metrics {
    (@field $kind:ident) => { $crate::measuring::table::$kind };
    (@field $kind:ident $($label:ident)+) => {
        $crate::measuring::table::Labelled<$crate::measuring::table::$kind, { [$(stringify!($label)),+].len() }>
    };
    ($(#[$doc:meta])* $vis:vis struct $table:ident {
        $($field:ident: $kind:ident $([$($label:ident),+])? = $name:literal, $help:literal;)+
    }) => {
        $(#[$doc])*
        #[derive(Debug, Clone)]
        $vis struct $table {
            $($field: $crate::metrics!(@field $kind $($($label)+)?),)+
        }

        impl Default for $table {
            fn default() -> Self {
                Self { $($field: $crate::measuring::table::Metric::with_labels(&[$($(stringify!($label)),+)?]),)+ }
            }
        }

        impl $table {
            /// The declarations of these metrics, for the manual.
            $vis const DECLARED: &[$crate::measuring::table::Declared] = &[$($crate::declared!($kind $([$($label),+])? $name, $help)),+];

            /// Creates the metrics, and registers them.
            $vis fn new(registry: &mut $crate::measuring::table::Registry) -> Self {
                let new = Self::default();
                $($crate::measuring::table::Metric::register(&new.$field, registry, &$crate::declared!($kind $name, $help));)+
                new
            }
        }
    };
}

#[macro_export]
macro_rules! declared {
    ($kind:ident $([$($label:ident),+])? $name:literal, $help:literal) => {
        $crate::measuring::table::Declared {
            name: $name,
            kind: $crate::measuring::table::Type::$kind,
            labels: &[$($(stringify!($label)),+)?],
            help: $help,
        }
    };
}

/// The rows of [`register_scraped`], each of the form `Type[labels] "name", "help" => |source| value;`.
#[macro_export]
macro_rules! scraped {
    ($($kind:ident $([$($label:ident),+])? $name:literal, $help:literal => |$source:pat_param| $value:expr;)+) => {
        &[$(($crate::declared!($kind $([$($label),+])? $name, $help), |$source| ($value).into())),+]
    };
}

/// A metric, and how it is read from a source.
pub type Scraped<T> = (Declared, fn(&T) -> Reading);

/// What a scrape has found.
#[derive(Debug)]
pub enum Reading {
    /// The metric has no value now, and is left out of the scrape.
    Absent,
    /// This value is encoded as a gauge, whatever type was declared.
    Whole(u64),
    Fraction(f64),
    /// For each series, the values of its labels and its own value.
    Series(Vec<(Vec<String>, u64)>),
}

impl From<u64> for Reading {
    fn from(value: u64) -> Self {
        Self::Whole(value)
    }
}

impl From<f64> for Reading {
    fn from(value: f64) -> Self {
        Self::Fraction(value)
    }
}

impl From<Option<f64>> for Reading {
    fn from(value: Option<f64>) -> Self {
        value.map_or(Self::Absent, Self::Fraction)
    }
}

impl Reading {
    pub fn series<L: ToString, const N: usize>(all: impl IntoIterator<Item = ([L; N], u64)>) -> Self {
        let series: Vec<_> = all
            .into_iter()
            .map(|(labels, value)| (labels.iter().map(L::to_string).collect(), value))
            .collect();
        if series.is_empty() {
            Self::Absent
        } else {
            Self::Series(series)
        }
    }

    fn encode(self, declared: &Declared, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Absent => Ok(()),
            Self::Whole(value) => encoder.encode_gauge(&value),
            Self::Fraction(value) if matches!(declared.kind, Type::Counter) => ConstCounter::new(value).encode(encoder),
            Self::Fraction(value) => encoder.encode_gauge(&value),
            Self::Series(all) => all.into_iter().try_for_each(|(values, value)| {
                let labels: Vec<_> = declared.labels.iter().copied().zip(values).collect();
                let mut series = encoder.encode_family(&labels)?;
                match declared.kind {
                    Type::Counter => ConstCounter::new(value).encode(series),
                    _ => series.encode_gauge(&value),
                }
            }),
        }
    }
}

/// Registers metrics whose values are read from `source` at each scrape.
pub fn register_scraped<T: Send + Sync + 'static>(registry: &mut Registry, source: T, rows: &'static [Scraped<T>]) {
    registry.register_collector(Box::new(Scrape { source, rows }));
}

struct Scrape<T: 'static> {
    source: T,
    rows: &'static [Scraped<T>],
}

impl<T> fmt::Debug for Scrape<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scrape").finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static> Collector for Scrape<T> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (declared, read) in self.rows {
            let reading = read(&self.source);
            if !matches!(reading, Reading::Absent) {
                reading.encode(
                    declared,
                    encoder.encode_descriptor(declared.stem(), declared.help, None, declared.kind)?,
                )?;
            }
        }
        Ok(())
    }
}
