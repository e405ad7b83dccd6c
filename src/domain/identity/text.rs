//! Formats the parts of messages and log lines, such as counts, time spans, and texts that came from a client, a peer
//! or a file.

/// The beginning of a text, on one line: at most `chars_max` characters, of which the last is `…` if the text is longer.
/// Control characters become spaces, so that no text can forge a line of a log.
pub fn excerpt(text: &str, chars_max: usize) -> String {
    let is_cut = text.chars().nth(chars_max).is_some();
    let kept = chars_max.saturating_sub(usize::from(is_cut));
    let line = text.chars().take(kept).map(|c| if is_unprintable(c) { ' ' } else { c });
    line.chain(is_cut.then_some('…')).collect()
}

/// A count with its noun, as in `1 seed` and `2 seeds`.
pub fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Names some routers as the subject of a sentence, with the verb that fits. `examples` are ids with commas between
/// them. The result reads `router a is`, or `5 routers (a, b, c, …) are`.
pub fn routers_that(count: impl ToString, examples: &str, singular: &str, plural: &str) -> String {
    let count = count.to_string();
    if count == "1" {
        return format!("router {examples} {singular}");
    }
    let names_all = examples.split(',').count().to_string() == count;
    format!(
        "{count} routers ({examples}{}) {plural}",
        if names_all { "" } else { ", …" }
    )
}

/// A path, an address or another value as one word of a shell command. Hints are copied into shells, where a space would
/// split a path, and the brackets of an IPv6 address would be a pattern.
pub fn shell_word(value: impl ToString) -> String {
    let text = value.to_string();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c));
    if is_plain && !text.is_empty() {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Whether a character controls a terminal, breaks a line, or changes the direction of the text around it.
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes text for XML elements and attributes. Characters that XML forbids become question marks.
pub fn xml_escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&apos;"),
            c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => escaped.push('?'),
            c => escaped.push(c),
        }
    }
    escaped
}

/// A time span in its largest useful unit, as in `12 s`.
pub fn time_span(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} days", ms / 86_400_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_only_the_words_that_a_shell_would_change() {
        for (value, word) in [
            ("/var/lib/pilothouse", "/var/lib/pilothouse"),
            ("https://10.0.0.1:7001", "https://10.0.0.1:7001"),
            ("/srv/data 2", "'/srv/data 2'"),
            ("[::1]:80", "'[::1]:80'"),
            ("~/$HOME*", "'~/$HOME*'"),
            ("it's", r"'it'\''s'"),
            ("", "''"),
        ] {
            assert_eq!(shell_word(value), word);
        }
    }

    #[test]
    fn excerpt_is_short_and_on_one_line() {
        assert_eq!(excerpt("not\nready", 9), "not ready");
        assert_eq!(excerpt("not\nready", 8), "not rea…");
        assert_eq!(excerpt("a\u{202e}b\u{2066}c\u{200f}d", 9), "a b c d");
        assert_eq!(excerpt(&"é".repeat(300_000), 256).chars().count(), 256);
    }

    #[test]
    fn text_cannot_become_markup() {
        assert_eq!(
            xml_escaped("<a b='é'>&\"\0\u{fffe}\u{ffff}"),
            "&lt;a b=&apos;é&apos;&gt;&amp;&quot;???"
        );
    }

    #[test]
    fn a_time_span_takes_its_largest_useful_unit() {
        for (limit_ms, below, from) in [
            (1_000, "999 ms", "1 s"),
            (120_000, "119 s", "2 min"),
            (7_200_000, "119 min", "2 h"),
            (172_800_000, "47 h", "2 days"),
        ] {
            assert_eq!(time_span(limit_ms - 1), below);
            assert_eq!(time_span(limit_ms), from);
        }
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!(
            [0, 1, 11].map(|count| counted(count, "seed")),
            ["0 seeds", "1 seed", "11 seeds"]
        );
    }

    #[test]
    fn routers_are_named_or_counted() {
        assert_eq!(routers_that(1, "a", "is", "are"), "router a is");
        assert_eq!(routers_that(2, "a, b", "is", "are"), "2 routers (a, b) are");
        assert_eq!(routers_that(9, "a, b", "is", "are"), "9 routers (a, b, …) are");
    }
}
