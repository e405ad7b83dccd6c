//! Parses and applies selectors of labels.
//!
//! They are written as for kubectl: `site=north,rack!=a7,tier in (1,2),slot>4,gpu,!spare`.
//!
//! The value of one of our labels can contain commas and signs. A selector therefore has two readings: as a list of
//! terms, and as a single `KEY=VALUE`. A router is selected if either reading matches.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::str::FromStr;

/// One `--selector`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    /// The key and the value, if the text can be read as a single label.
    whole: Option<(String, String)>,
    /// The terms, if the text can be read as a list of them.
    terms: Option<Vec<Term>>,
}

/// One condition of a selector, such as `rack!=a7`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    key: String,
    /// The label must have one of these values. With `None`, it may have any.
    values: Option<Vec<String>>,
    is_negated: bool,
    /// For `<` and `>`: the value must be a whole number that has this order relative to this number.
    bound: Option<(Ordering, i64)>,
}

impl Term {
    fn holds(&self, labels: &BTreeMap<String, String>) -> bool {
        let is_met = labels.get(&self.key).is_some_and(|value| self.accepts(value));
        is_met != self.is_negated
    }

    fn accepts(&self, value: &String) -> bool {
        if let Some((order, bound)) = self.bound
            && !value.parse::<i64>().is_ok_and(|number| number.cmp(&bound) == order)
        {
            return false;
        }
        self.values.as_ref().is_none_or(|wanted| wanted.contains(value))
    }
}

/// Which readings of a selector match the labels of a router.
struct Matches {
    as_one_label: bool,
    as_terms: bool,
}

/// Finds out whether both readings of a selector select some routers, and not the same ones.
pub struct Ambiguity<'a> {
    selector: &'a Selector,
    selects_as_one_label: bool,
    selects_as_terms: bool,
    readings_differ: bool,
}

impl<'a> Ambiguity<'a> {
    pub const fn of(selector: &'a Selector) -> Self {
        Self {
            selector,
            selects_as_one_label: false,
            selects_as_terms: false,
            readings_differ: false,
        }
    }

    pub fn observe(&mut self, labels: &BTreeMap<String, String>) {
        let matches = self.selector.match_readings(labels);
        self.selects_as_one_label |= matches.as_one_label;
        self.selects_as_terms |= matches.as_terms;
        self.readings_differ |= matches.as_one_label != matches.as_terms;
    }

    /// The text of the selector, if it is ambiguous among the observed routers.
    pub fn text(&self) -> Option<String> {
        let (key, value) = self.selector.whole.as_ref()?;
        let is_ambiguous = self.selects_as_one_label && self.selects_as_terms && self.readings_differ;
        is_ambiguous.then(|| format!("{key}={value}"))
    }
}

/// Whether a text can be a key or a value in a term.
fn is_word(text: &str) -> bool {
    !text.contains(|c: char| c.is_whitespace() || "=!(),;<>\"'`".contains(c))
}

fn parse_term(text: &str) -> Option<Term> {
    let text = text.trim();
    for (sign, order) in [('<', Ordering::Less), ('>', Ordering::Greater)] {
        if let Some((key, number)) = text.split_once(sign) {
            let mut term = checked_term(key, None, false)?;
            term.bound = Some((order, number.trim().parse().ok()?));
            return Some(term);
        }
    }
    if let Some((before, set)) = text.split_once('(') {
        let (key, operator) = before.trim().rsplit_once(char::is_whitespace)?;
        let is_negated = match operator {
            "in" => false,
            "notin" => true,
            _ => return None,
        };
        let values = set.strip_suffix(')')?.split(',').collect();
        return checked_term(key, Some(values), is_negated);
    }
    if let Some((key, value)) = text.split_once("!=") {
        return checked_term(key, Some(vec![value]), true);
    }
    if let Some((key, value)) = text.split_once("==").or(text.split_once('=')) {
        return checked_term(key, Some(vec![value]), false);
    }
    match text.strip_prefix('!') {
        Some(key) => checked_term(key, None, true),
        None => checked_term(text, None, false),
    }
}

/// Returns `None` unless the key and all values are words.
fn checked_term(key: &str, values: Option<Vec<&str>>, is_negated: bool) -> Option<Term> {
    let key = key.trim().to_owned();
    let values: Option<Vec<_>> = values.map(|values| values.into_iter().map(|value| value.trim().to_owned()).collect());
    let is_valid = !key.is_empty() && is_word(&key) && values.iter().flatten().all(|value| is_word(value));
    is_valid.then_some(Term {
        key,
        values,
        is_negated,
        bound: None,
    })
}

/// Splits a selector at its commas, except at those in a set such as `(1,2)`.
fn split_terms(text: &str) -> impl Iterator<Item = &str> {
    let mut is_in_set = false;
    text.split(move |character| {
        match character {
            '(' => is_in_set = true,
            ')' => is_in_set = false,
            _ => {}
        }
        character == ',' && !is_in_set
    })
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or("write it as in site=north,rack!=a7 or 'tier in (1,2),!spare'")
    }
}

impl Selector {
    fn parse(text: &str) -> Option<Self> {
        let terms: Option<Vec<_>> = split_terms(text).map(parse_term).collect();
        let mut whole = None;
        if let Some((key, value)) = text.split_once('=') {
            // The key of a label may contain spaces, but only if the text is no list of terms.
            let is_key_with_spaces = terms.is_none() && key.split(' ').all(is_word);
            if !key.is_empty() && (is_word(key) || is_key_with_spaces) {
                whole = Some((key.to_owned(), value.to_owned()));
            }
        }
        (whole.is_some() || terms.is_some()).then_some(Self { whole, terms })
    }

    /// The key and the value, if this selector asks for a single label. Controllers can apply only such selectors.
    pub fn plain(&self) -> Option<(String, String)> {
        self.whole
            .clone()
            .filter(|(_, value)| self.terms.is_none() || is_word(value))
    }

    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        let matches = self.match_readings(labels);
        matches.as_one_label || matches.as_terms
    }

    fn match_readings(&self, labels: &BTreeMap<String, String>) -> Matches {
        Matches {
            as_one_label: self
                .whole
                .as_ref()
                .is_some_and(|(key, value)| labels.get(key) == Some(value)),
            as_terms: self
                .terms
                .as_ref()
                .is_some_and(|terms| terms.iter().all(|term| term.holds(labels))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_readings_that_select_different_routers_are_ambiguous() {
        let labels = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
        let routers = [
            labels(&[("uplink", "fiber,lte"), ("a b", "c")]),
            labels(&[("uplink", "fiber"), ("lte", "")]),
        ];
        let is_ambiguous = |text, some: &[_]| {
            let selector = Selector::parse(text).unwrap();
            let mut ambiguity = Ambiguity::of(&selector);
            some.iter().for_each(|labels| ambiguity.observe(labels));
            ambiguity.text().is_some()
        };
        assert!(is_ambiguous("uplink=fiber,lte", &routers));
        assert!(!is_ambiguous("uplink=fiber,lte", &routers[..1]) && !is_ambiguous("uplink=fiber,lte", &routers[1..]));
        assert!(!is_ambiguous("uplink=fiber", &routers));
        assert!(Selector::parse("a b=c").unwrap().matches(&routers[0]));
    }

    #[test]
    fn selects_as_kubectl_does_and_by_whole_values() {
        let labels = [("site", "north"), ("rack", "a7"), ("tier", "2"), ("note", "a,b (c)")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let selects = |text| Selector::parse(text).map(|selector| selector.matches(&labels));
        let all = "site=north,rack=a7; site = north; site==north; site!=south; gpu!=1; rack in (a6, a7),site; !gpu; \
                   site notin (x); tier>1; tier < 3; note=a,b (c)";
        all.split("; ")
            .for_each(|text| assert_eq!(selects(text), Some(true), "{text}"));
        let none = "site=north,rack=a8; site!=north; gpu; !site; rack notin (a7); tier>2; site<1; site=north,rack in (a7; site=";
        none.split("; ")
            .for_each(|text| assert_eq!(selects(text), Some(false), "{text}"));
        assert_eq!(
            ["", ",", "!", "=x", "a b", "rack on (a7)", "site,"].map(selects),
            [None; 7]
        );
        // As negations of labels that no router has, these would select the whole fleet.
        assert_eq!(
            [r#"site!="north""#, "site notin ('north')", "!spare;", "!tier>1"].map(selects),
            [None; 4]
        );
    }
}
