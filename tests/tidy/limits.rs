//! Writes the page of limits from `limits.md` beside this file, in which `{FILE::CONSTANT}` stands for a value.

use super::source::{self, document};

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
            .is_some_and(|(name, _)| page.contains(&format!("::{name}}}")))
    };
    source::all()
        .into_iter()
        .filter(|file| file.path.starts_with("src/") && file.text.split("const ").skip(1).any(is_named))
        .flat_map(of)
        .collect()
}

/// An amount in the largest of these units that divides it.
fn in_unit(amount: u64, units: &[(u64, &str)]) -> String {
    let (size, unit) = units.iter().find(|(size, _)| amount.is_multiple_of(*size)).unwrap();
    let digits = (amount / size).to_string();
    let groups: Vec<_> = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .map(String::from_utf8_lossy)
        .collect();
    groups.join(",") + unit
}

fn shown(name: &str, expression: &syn::Expr) -> String {
    let times = [(86_400_000, " days"), (60_000, " min"), (1_000, " s"), (1, " ms")];
    if let syn::Expr::Struct(rate) = expression {
        let [burst, every_ms] = [0, 1].map(|field| value(&rate.fields[field].expr).unwrap());
        let then = match every_ms {
            ..1_000 => in_unit(1_000 / every_ms, &[(1, " per second")]),
            _ => format!("1 per {}", in_unit(every_ms, &times)),
        };
        return format!("{} | {then}", in_unit(burst, &[(1, "")]));
    }
    let units: &[_] = match expression {
        syn::Expr::Call(_) => &times,
        _ if name.split('_').any(|word| word == "MS") => &times,
        _ if name.contains("BYTES") => &[(1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")],
        _ => &[(1, "")],
    };
    in_unit(value(expression).expect(name), units)
}

#[test]
fn reference_has_the_values_of_the_constants() {
    let template = include_str!("limits.md");
    let constants = constants(template);
    let mut pieces = template.split('{');
    let mut page = pieces.next().unwrap().to_owned();
    for (place, text) in pieces.map(|piece| piece.split_once('}').unwrap()) {
        let (path, name) = place.split_once("::").unwrap();
        let is_named =
            |(file, other, _): &&(String, String, _)| file.starts_with(&format!("src/{path}")) && other == name;
        let [(.., expression)] = constants.iter().filter(is_named).collect::<Vec<_>>()[..] else {
            panic!("{place} must name exactly one constant")
        };
        page += &(shown(name, expression) + text);
    }
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/src/guide/limits.md"), &page).unwrap();
    }
    assert!(document("src/guide/limits.md") == page, "run this test with BLESS=1");
}
