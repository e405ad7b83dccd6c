//! What the documentation claims: its limits are the constants, and its promises have tests. README.md stays short.

use super::source::{self, document};

/// Most lines of README.md, so that a newcomer can read all of it. Details belong in the guide.
const README_LINES_MAX: usize = 200;

/// The rows of all tables with this header, each as its cells.
fn table_rows(text: &str, header: &str) -> Vec<Vec<String>> {
    let tables = text.split(header).skip(1);
    let rows = tables.flat_map(|table| table.lines().skip(2).take_while(|line| line.starts_with('|')));
    let cells = |row: &str| {
        row.trim_matches('|')
            .split('|')
            .map(|cell| cell.trim().to_owned())
            .collect()
    };
    rows.map(cells).collect()
}

/// The sections `## P1: …` of a page, each as its number and its text.
fn promises(page: &str) -> Vec<(&str, &str)> {
    let sections = page.split("\n## ").filter_map(|section| section.strip_prefix('P'));
    sections.filter_map(|section| section.split_once(": ")).collect()
}

/// A number with its unit, as a bare number: bytes, milliseconds, or a count.
fn amount(text: &str) -> Option<u64> {
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let number: u64 = number.replace(',', "").parse().ok()?;
    match unit {
        "" | "bytes" | "ms" | "entries" => Some(number),
        "KiB" => number.checked_mul(1024),
        "MiB" => number.checked_mul(1024 * 1024),
        "s" => number.checked_mul(1000),
        "min" => number.checked_mul(60_000),
        _ => None,
    }
}

/// The value of a constant: a number, a product, or a `Duration` in milliseconds.
fn value(expression: &syn::Expr) -> Option<u64> {
    match expression {
        syn::Expr::Lit(syn::ExprLit {
            lit: syn::Lit::Int(number),
            ..
        }) => number.base10_parse().ok(),
        syn::Expr::Binary(product) if matches!(product.op, syn::BinOp::Mul(_)) => {
            value(&product.left)?.checked_mul(value(&product.right)?)
        }
        syn::Expr::Call(call) => {
            let syn::Expr::Path(function) = call.func.as_ref() else {
                return None;
            };
            let milliseconds = match function.path.segments.last()?.ident.to_string().as_str() {
                "from_secs" => 1000,
                "from_millis" => 1,
                _ => return None,
            };
            value(call.args.first()?)?.checked_mul(milliseconds)
        }
        _ => None,
    }
}

/// The constants of the files that a page names constants of, each with its file.
fn constants(page: &str) -> Vec<(String, String, syn::Expr)> {
    let of = |file: source::Source| {
        let path = file.path.clone();
        file.code()
            .constants
            .into_iter()
            .map(move |(name, expression)| (path.clone(), name, expression))
    };
    // Parsing takes most of the time.
    let is_named = |rest: &str| {
        rest.split_once(':')
            .is_some_and(|(name, _)| page.contains(&format!("::{name}`")))
    };
    source::all()
        .into_iter()
        .filter(|file| file.path.starts_with("src/") && file.text.split("const ").skip(1).any(is_named))
        .flat_map(of)
        .collect()
}

#[test]
fn documented_limits_equal_the_constants() {
    let page = document("src/guide/limits.md");
    let rows = table_rows(&page, "| limit | value | constant |");
    let constants = constants(&page);
    assert!(rows.len() >= 80, "only {} limits are listed", rows.len());
    for row in rows {
        let [what, stated, place] = row.as_slice() else {
            panic!("three columns: {row:?}")
        };
        let place = place.trim_matches('`');
        let (path, name) = place
            .split_once("::")
            .unwrap_or_else(|| panic!("`FILE::CONSTANT` expected: {place:?}"));
        let stated = amount(stated).unwrap_or_else(|| panic!("{what}: {stated:?} is not an amount"));
        let declared = constants
            .iter()
            .filter(|(file, other, _)| file.starts_with(&format!("src/{path}")) && other == name);
        let values: Vec<_> = declared.map(|(_, _, expression)| value(expression)).collect();
        assert_eq!(values, [Some(stated)], "{what}: {place}");
    }
}

#[test]
fn every_promise_names_tests_that_exist() {
    let page = document("src/guide/promises.md");
    let promises = promises(&page);
    let numbers: Vec<String> = (1..=13).map(|number| number.to_string()).collect();
    assert_eq!(
        promises
            .iter()
            .map(|(number, _)| (*number).to_owned())
            .collect::<Vec<_>>(),
        numbers
    );
    let sources = source::all();
    let exists = |test: &str| {
        let (path, name) = test.split_once("::").unwrap_or(("", test));
        let mut files = sources.iter().filter(|file| file.path.contains(path));
        let declaration = format!("fn {name}(");
        files.any(|file| file.text.contains(&declaration))
    };
    for (number, text) in promises {
        let items: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("- ")).collect();
        assert!(!items.is_empty(), "P{number} names no test");
        for item in items {
            assert!(exists(item.trim_matches('`')), "P{number}: there is no test {item}");
        }
    }
}

#[test]
fn readme_stays_short() {
    let lines = document("README.md").lines().count();
    assert!(
        lines <= README_LINES_MAX,
        "README.md has {lines} lines: move details into src/guide"
    );
}

#[test]
fn amounts_and_constants_are_read_as_they_are_meant() {
    assert_eq!(amount("192 KiB"), Some(196_608));
    assert_eq!(amount("1,000,000"), Some(1_000_000));
    assert_eq!(amount("5 s"), Some(5_000));
    assert_eq!(amount("many"), None);
    let value = |text: &str| value(&syn::parse_str(text).unwrap());
    assert_eq!(value("192 * 1024"), Some(196_608));
    assert_eq!(value("1_000_000"), Some(1_000_000));
    assert_eq!(value("Duration::from_secs(5)"), Some(5_000));
    assert_eq!(value("LIST_BYTES_MAX + 1"), None);
}
