//! Values as text for people, and as JSON for programs.

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A JSON object with its fields in this order; `serde_json::json!` sorts them.
#[macro_export]
macro_rules! object {
    ($($(#[$attribute:meta])* $name:ident: $value:expr),+ $(,)?) => {{
        #[allow(non_camel_case_types, reason = "the type of each field has the name of the field")]
        mod ordered {
            #[derive(serde::Serialize)]
            pub(crate) struct Object<$($name),+> {
                $($(#[$attribute])* pub(crate) $name: $name),+
            }
        }
        ordered::Object { $($name: $value),+ }
    }};
}

pub use object;

/// Formats a result as indented JSON with a final newline.
pub fn json(view: &impl Serialize) -> String {
    let mut text = serde_json::to_string_pretty(view).expect("views are plain data with text keys");
    text.push('\n');
    text
}

/// Formats a result as JSON on one line, with a final newline.
pub fn json_line(view: &impl Serialize) -> String {
    let mut text = serde_json::to_string(view).expect("views are plain data with text keys");
    text.push('\n');
    text
}

/// Formats an age, as in `35 ms ago`; a hyphen if it is unknown.
pub fn ago(milliseconds: Option<u64>) -> String {
    match milliseconds {
        None => "-".into(),
        Some(ms) => format!("{} ago", pilothouse_domain::text::time_span(ms)),
    }
}

/// Formats a time in RFC 3339 with whole seconds.
pub fn instant(at: OffsetDateTime) -> String {
    // Formatting fails only for years above 9999, which certificates cannot contain.
    at.replace_nanosecond(0)
        .unwrap_or(at)
        .format(&Rfc3339)
        .unwrap_or_else(|_| at.to_string())
}

/// A time in the largest unit that divides it.
pub fn lasting(time: std::time::Duration) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let fitting = units
        .into_iter()
        .find(|(seconds, _)| time.as_secs().is_multiple_of(*seconds));
    let (seconds, unit) = fitting.unwrap_or((1, "second"));
    pilothouse_domain::text::counted(time.as_secs() / seconds, unit)
}

/// Returns `None` for 0 and empty texts, which are the unknown and absent values of `proto/admin.proto`.
pub fn known<T: Default + PartialEq>(value: &T) -> Option<&T> {
    Some(value).filter(|value| **value != T::default())
}

/// The text of a table cell: the value, or `-` if it is missing.
pub fn or_hyphen(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

/// Joins items with commas; a hyphen if there are none.
pub fn listed<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        return "-".into();
    }
    items.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}

/// Formats who has signed a list, as in `majority, signed by 1, 2`. `rank` is `unsigned`, `single` or `majority`.
pub fn endorsement(rank: &str, signers: &[impl ToString]) -> String {
    if signers.is_empty() {
        rank.to_owned()
    } else {
        format!("{rank}, signed by {}", listed(signers))
    }
}

#[cfg(test)]
mod tests {
    use super::ago;

    #[test]
    fn formats_ages_in_the_largest_fitting_unit() {
        let shown = [
            None,
            Some(7),
            Some(1_999),
            Some(125_000),
            Some(7_200_000),
            Some(400_000_000),
        ]
        .map(ago);
        assert_eq!(
            shown,
            ["-", "7 ms ago", "1 s ago", "2 min ago", "2 h ago", "4 days ago"]
        );
    }
}
