//! Parses input as people type and save it: with quotes, white space or capitals.

pub mod addresses;
pub mod selector;

use std::time::Duration;

use pilothouse_domain::endpoint::Endpoint;

/// Extracts a token or an invitation. It drops the quotes that `echo` and `jq` may add, and the line breaks that mail
/// adds.
pub fn word(text: &str) -> String {
    text.trim().trim_matches(['"', '\'']).split_whitespace().collect()
}

/// The same endpoint without white space, capitals in its scheme, or a final slash; `None` if the text is no endpoint.
pub(crate) fn url(text: &str) -> Option<String> {
    let (scheme, rest) = text.trim().trim_matches(['"', '\'']).split_once("://")?;
    let clean = format!("{}://{}", scheme.to_ascii_lowercase(), rest.trim_end_matches('/'));
    clean.parse::<Endpoint>().ok().map(|_| clean)
}

/// Parses numbers with their units, as in `1h30m` or `1.5 days`. A number alone is refused, because it could mean any
/// unit.
pub fn duration(text: &str) -> Option<Duration> {
    let text: String = text.split_whitespace().collect();
    let mut rest = text.as_str();
    let mut sum = None::<Duration>;
    while !rest.is_empty() {
        let (number, after_number) = rest.split_at(rest.find(|c: char| c.is_ascii_alphabetic())?);
        let unit_length = after_number
            .find(|c: char| !c.is_ascii_alphabetic())
            .unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_length);
        let seconds = match unit {
            "s" | "sec" | "second" | "seconds" => 1.0,
            "m" | "min" | "minute" | "minutes" => 60.0,
            "h" | "hour" | "hours" => 3_600.0,
            "d" | "day" | "days" => 86_400.0,
            "w" | "week" | "weeks" => 604_800.0,
            _ => return None,
        };
        if number.starts_with(['-', '+']) {
            return None;
        }
        let number: f64 = number.parse().ok()?;
        let part = Duration::try_from_secs_f64(number * seconds).ok()?;
        sum = Some(sum.unwrap_or_default().checked_add(part)?);
        rest = after_unit;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_loses_its_quotes_and_line_breaks() {
        for saved in ["\"pht1_a\r\n  b\"\r\n", " 'pht1_ab'"] {
            assert_eq!(word(saved), "pht1_ab");
        }
    }

    #[test]
    fn url_loses_only_what_means_nothing() {
        for text in ["https://c.:1/", " HTTPS://c.:1\r", "'https://c.:1'"] {
            assert_eq!(url(text).as_deref(), Some("https://c.:1"));
        }
        assert_eq!(["https://c:1/path", "c:1", "https://c/"].map(url), [None, None, None]);
    }

    #[test]
    fn duration_has_any_number_of_parts() {
        let seconds = |text| duration(text).map(|time| time.as_secs());
        let valid = ["90s", "1h30m", "1.5h", "1 h 30 min", "1w", "7 days"];
        assert_eq!(
            valid.map(seconds),
            [90, 5_400, 5_400, 5_400, 604_800, 604_800].map(Some)
        );
        let invalid = ["", "s", "3600", "1h30", "-1h", "1M", "1,5h", "1µ", "99999999999999999d"];
        assert_eq!(invalid.map(seconds), [None; 9]);
    }
}
