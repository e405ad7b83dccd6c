//! The macros that turn the declarations into [`super::Event`], [`super::Kind`] and their methods.
//!
//! An enum cannot be declared in several files. So each file keeps its entries in a macro, and `collect!` passes the
//! entries from one such macro to the next, and in the end to `generate!`.

/// Keeps the entries of one file in a macro with the name of their subject.
macro_rules! events {
    ($subject:ident: $($entries:tt)+) => {
        macro_rules! $subject {
            ($remaining:tt $collected:tt) => { collect! { $remaining $collected { $($entries)+ } } };
        }
    };
}

/// Takes the subjects that remain, the entries so far, and those of the last subject.
macro_rules! collect {
    ([$next:ident $($remaining:ident)*] { $($earlier:tt)* } { $($last:tt)* }) => {
        $next! { [$($remaining)*] { $($earlier)* $($last)* } }
    };
    ([] { $($earlier:tt)* } { $($last:tt)* }) => { generate! { $($earlier)* $($last)* } };
}

/// The first of its arguments.
macro_rules! first {
    ($first:expr $(, $other:expr)*) => {
        $first
    };
}

macro_rules! generate {
    ($(
        $(#[doc = $meaning:literal])+
        $kind:ident = $number:literal $({ $($(#[$field_doc:meta])* $field:ident: $type:ty),+ $(,)? })? => {
            reporter: $reporter:ident,
            nature: $nature:ident,
            $(occasion: $occasion:expr,)?
            severity: $severity:ident, $(but $other_severity:ident if $exception:expr,)*
            subject: $subject:expr,
            facts: [$($fact:ident $(= $value:expr)?),*],
            $(optional_fact: $optional:ident,)?
            message: ($($message:tt)+),
            hint: $hint:expr,
        }
    )+) => {
        /// An event, or the start of a condition. `Display` gives its message.
        ///
        /// A field `term` is a Raft term unless its event is about the primary of a service, and a field `index` is a
        /// position in the Raft log.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Event {
            $($(#[doc = $meaning])+ $kind $({ $($(#[$field_doc])* $field: $type),+ })?,)+
        }

        /// The kind of an event. Its name in metrics and in the API is stable: kinds are added, never renamed.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::IntoStaticStr)]
        #[strum(serialize_all = "snake_case")]
        pub enum Kind {
            $($(#[doc = $meaning])+ $kind = $number,)+
        }

        impl strum::VariantArray for Kind {
            /// In the order of the numbers. This does not compile if they have a gap.
            const VARIANTS: &[Self] = &{
                let mut all = [$(Self::$kind),+];
                $(all[$number] = Self::$kind;)+
                all
            };
        }

        $(const _: () = assert!(
            Kind::$kind.row().needs_occasion() != <[&str]>::is_empty(&[$(stringify!($occasion))?]),
            concat!(stringify!($kind), ": exactly the events of the cluster without duration have an occasion"),
        );)+

        impl Kind {
            pub(super) const fn row(self) -> Row {
                match self {
                    $(Self::$kind => Row {
                        reporter: Reporter::$reporter,
                        nature: Nature::$nature,
                        severity: Severity::$severity,
                        #[cfg(test)]
                        meaning: concat!($($meaning),+),
                    },)+
                }
            }
        }

        #[allow(unused_variables, reason = "each expression gets all fields")]
        impl Event {
            pub const fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind { .. } => Kind::$kind,)+
                }
            }

            /// The severity, which can depend on the fields.
            pub fn severity(&self) -> Severity {
                match self {
                    $(Self::$kind { $($($field),+)? } => {
                        $(if $exception {
                            return Severity::$other_severity;
                        })*
                    })+
                }
                self.kind().row().severity
            }

            /// What the event is about.
            pub fn subject(&self) -> Subject {
                match self {
                    $(Self::$kind { $($($field),+)? } => $subject,)+
                }
            }

            /// A number that identifies an event that every controller notices, such as the term of a new leader. It is
            /// the same on all controllers, and differs between the events of one kind and subject. It is `None` for
            /// the other events, which the reporting process numbers itself.
            pub(super) const fn occasion(&self) -> Option<u64> {
                match self {
                    $(Self::$kind { $($($field),+)? } => first!($(Some($occasion),)? None),)+
                }
            }

            /// What the operator should do.
            pub fn hint(&self) -> &str {
                match self {
                    $(Self::$kind { $($($field),+)? } => $hint,)+
                }
            }

            /// The facts as names and values in a fixed order, at most [`FACTS_MAX`](super::FACTS_MAX). They are for
            /// programs.
            pub fn facts(&self) -> Vec<(&'static str, String)> {
                let mut facts = Vec::new();
                let mut add = |name, value: &dyn fmt::Display| facts.push((name, value.to_string()));
                match self {
                    $(Self::$kind { $($($field),+)? } => {
                        $(add(stringify!($fact), &first!($($value,)? $fact));)*
                        $(if let Some(value) = $optional {
                            add(stringify!($optional), value);
                        })?
                    })+
                }
                facts
            }
        }

        #[allow(unused_variables, reason = "each message gets all fields")]
        impl fmt::Display for Event {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$kind { $($($field),+)? } => write!(f, $($message)+),)+
                }
            }
        }

        impl std::error::Error for Event {}
    };
}
