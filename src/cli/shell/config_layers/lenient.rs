//! Reads a value as version 0.2 did: strings in lists and tables need no quotes, as in `[a, b]` and `{rack=a7}`, and
//! numbers are decimal, as in `02`. It applies only where the value does not fit its key as TOML.

use serde_json::{Deserializer, Value};

/// Deepest nesting of lists and tables. Known keys need two levels.
const DEPTH_MAX: usize = 8;

/// Returns the whole text as a string if it has no other meaning.
pub(crate) fn parse(text: &str) -> Value {
    let mut rest = text;
    let whole = value(&mut rest, DEPTH_MAX).filter(|_| rest.trim().is_empty());
    whole.unwrap_or_else(|| text.into())
}

fn value(rest: &mut &str, depth: usize) -> Option<Value> {
    let depth = depth.checked_sub(1)?;
    if skip(rest, '[') {
        return items(rest, ']', |rest| value(rest, depth)).map(Value::Array);
    }
    if skip(rest, '{') {
        let field = |rest: &mut &str| {
            let key = quoted(rest).or_else(|| word(rest, &['=']).map(str::to_owned))?;
            skip(rest, '=').then_some(())?;
            Some((key, value(rest, depth)?))
        };
        return items(rest, '}', field).map(Value::from_iter);
    }
    quoted(rest).map(Value::String).or_else(|| {
        let word = word(rest, &[',', '[', ']', '{', '}'])?;
        let typed = word
            .parse::<u64>()
            .map(Value::from)
            .or_else(|_| word.parse::<bool>().map(Value::from));
        Some(typed.unwrap_or_else(|_| word.into()))
    })
}

fn items<T>(rest: &mut &str, end: char, item: impl Fn(&mut &str) -> Option<T>) -> Option<Vec<T>> {
    let mut items = Vec::new();
    while !skip(rest, end) {
        items.push(item(rest)?);
        if !skip(rest, ',') {
            return skip(rest, end).then_some(items);
        }
    }
    Some(items)
}

fn skip(rest: &mut &str, mark: char) -> bool {
    let after = rest.trim_start().strip_prefix(mark);
    after.map(|after| *rest = after).is_some()
}

fn quoted(rest: &mut &str) -> Option<String> {
    let mut strings = Deserializer::from_str(rest).into_iter::<String>();
    let string = strings.next()?.ok()?;
    *rest = &rest[strings.byte_offset()..];
    Some(string)
}

fn word<'t>(rest: &mut &'t str, ends: &[char]) -> Option<&'t str> {
    let word;
    (word, *rest) = rest.split_at(length(rest, ends));
    Some(word.trim()).filter(|word| !word.is_empty())
}

/// The braces of a check's placeholders do not end a word.
fn length(text: &str, ends: &[char]) -> usize {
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
