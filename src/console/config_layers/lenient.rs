//! Reads the text of a variable or a flag as version 0.2 did, if that text does not fit its key as TOML. Strings in
//! lists and tables then need no quotes, as in `[a, b]` and `{rack=a7}`, and numbers are decimal, as in `02`.
//!
//! Each `take_…` function removes what it has read from the start of `rest`.

use serde_json::{Deserializer, Value};

/// Deepest nesting of lists and tables. Known keys need two levels.
const DEPTH_MAX: usize = 8;

/// Returns the whole text as a string if it has no other meaning.
pub fn parse(text: &str) -> Value {
    let mut rest = text;
    let whole = take_value(&mut rest, DEPTH_MAX).filter(|_| rest.trim().is_empty());
    whole.unwrap_or_else(|| text.into())
}

fn take_value(rest: &mut &str, levels_left: usize) -> Option<Value> {
    let levels_left = levels_left.checked_sub(1)?;
    if take_mark(rest, '[') {
        return take_items(rest, ']', |rest| take_value(rest, levels_left)).map(Value::Array);
    }
    if take_mark(rest, '{') {
        return take_items(rest, '}', |rest| take_field(rest, levels_left)).map(Value::from_iter);
    }
    if let Some(string) = take_quoted(rest) {
        return Some(Value::String(string));
    }
    let word = take_word(rest, &[',', '[', ']', '{', '}'])?;
    if let Ok(number) = word.parse::<u64>() {
        return Some(number.into());
    }
    if let Ok(switch) = word.parse::<bool>() {
        return Some(switch.into());
    }
    Some(word.into())
}

/// Reads `KEY=VALUE`.
fn take_field(rest: &mut &str, levels_left: usize) -> Option<(String, Value)> {
    let key = match take_quoted(rest) {
        Some(key) => key,
        None => take_word(rest, &['='])?.to_owned(),
    };
    if !take_mark(rest, '=') {
        return None;
    }
    Some((key, take_value(rest, levels_left)?))
}

/// Reads items that commas separate, and then the mark `end`.
fn take_items<T>(rest: &mut &str, end: char, item: impl Fn(&mut &str) -> Option<T>) -> Option<Vec<T>> {
    let mut items = Vec::new();
    while !take_mark(rest, end) {
        items.push(item(rest)?);
        if !take_mark(rest, ',') {
            return take_mark(rest, end).then_some(items);
        }
    }
    Some(items)
}

/// Whether the text continues with this mark. If not, `rest` stays as it is.
fn take_mark(rest: &mut &str, mark: char) -> bool {
    let Some(after) = rest.trim_start().strip_prefix(mark) else {
        return false;
    };
    *rest = after;
    true
}

fn take_quoted(rest: &mut &str) -> Option<String> {
    let mut strings = Deserializer::from_str(rest).into_iter::<String>();
    let string = strings.next()?.ok()?;
    *rest = &rest[strings.byte_offset()..];
    Some(string)
}

fn take_word<'t>(rest: &mut &'t str, ends: &[char]) -> Option<&'t str> {
    let (word, after) = rest.split_at(word_length(rest, ends));
    *rest = after;
    Some(word.trim()).filter(|word| !word.is_empty())
}

/// The number of bytes before the first of these `ends`. The braces of a check's placeholders do not end a word.
fn word_length(text: &str, ends: &[char]) -> usize {
    let mut end = 0;
    loop {
        end += text[end..].find(ends).unwrap_or(text.len() - end);
        match ["{address}", "{host}", "{port}"]
            .iter()
            .find(|placeholder| text[end..].starts_with(*placeholder))
        {
            Some(placeholder) => end += placeholder.len(),
            None => return end,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn strings_need_no_quotes_and_numbers_are_decimal() {
        let cases = [
            (
                "[https://a:7002, https://b:7002,]",
                json!(["https://a:7002", "https://b:7002"]),
            ),
            ("[\"https://[::1]:7002\", b]", json!(["https://[::1]:7002", "b"])),
            ("[{id=01, name = c 1}]", json!([{ "id": 1, "name": "c 1" }])),
            ("{insecure=true, \"a=b\"={}}", json!({ "insecure": true, "a=b": {} })),
            ("02", json!(2)),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text), expected, "{text}");
        }
    }

    #[test]
    fn anything_else_is_a_string() {
        let deep = "[".repeat(DEPTH_MAX + 1) + &"]".repeat(DEPTH_MAX + 1);
        for text in ["10_20", "0x1f", "[a", "[a]b", "[,]", "{a}", "a,b", "", &deep] {
            assert_eq!(parse(text), text);
        }
    }
}
