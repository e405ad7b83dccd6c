//! Selectors of labels, as kubectl writes them: `site=north,rack!=a7,tier in (1,2),slot>4,gpu,!spare`.
//!
//! Our labels can have any value, so the whole text also counts as one `KEY=VALUE`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// One `--selector`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selector {
    whole: Option<(String, String)>,
    /// `None` if the text has only the other reading.
    terms: Option<Vec<Term>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    key: String,
    /// `None` stands for any value.
    values: Option<Vec<String>>,
    is_negated: bool,
    /// The value must be a whole number that compares so to this one.
    bound: Option<(Ordering, i64)>,
}

fn is_word(text: &str) -> bool {
    !text.contains(|c: char| c.is_whitespace() || "=!(),;<>\"'`".contains(c))
}

fn term(text: &str) -> Option<Term> {
    let text = text.trim();
    for (sign, order) in [('<', Ordering::Less), ('>', Ordering::Greater)] {
        if let Some((key, number)) = text.split_once(sign) {
            let exists = term(key).filter(|term| term.values.is_none() && !term.is_negated && term.bound.is_none())?;
            let bound = Some((order, number.trim().parse().ok()?));
            return Some(Term { bound, ..exists });
        }
    }
    let (key, values, is_negated) = if let Some((before, set)) = text.split_once('(') {
        let (key, operator) = before.trim().rsplit_once(char::is_whitespace)?;
        let values = set.strip_suffix(')').filter(|_| matches!(operator, "in" | "notin"))?;
        (key, Some(values.split(',').collect()), operator == "notin")
    } else if let Some((key, value)) = text.split_once("!=") {
        (key, Some(vec![value]), true)
    } else if let Some((key, value)) = text.split_once("==").or(text.split_once('=')) {
        (key, Some(vec![value]), false)
    } else {
        (
            text.strip_prefix('!').unwrap_or(text),
            None::<Vec<&str>>,
            text.starts_with('!'),
        )
    };
    let key = key.trim().to_owned();
    let values: Option<Vec<_>> = values.map(|all| all.into_iter().map(|one| one.trim().to_owned()).collect());
    let is_valid = !key.is_empty() && is_word(&key) && values.iter().flatten().all(|one| is_word(one));
    is_valid.then_some(Term {
        key,
        values,
        is_negated,
        bound: None,
    })
}

impl Selector {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut is_in_set = false;
        let separates = |c| {
            is_in_set = c == '(' || is_in_set && c != ')';
            c == ',' && !is_in_set
        };
        let terms: Option<Vec<_>> = text.split(separates).map(term).collect();
        // A key with a space has only this reading.
        let is_key = |key: &str| !key.is_empty() && (is_word(key) || terms.is_none() && key.split(' ').all(is_word));
        let whole = text.split_once('=').filter(|(key, _)| is_key(key));
        let whole = whole.map(|(key, value)| (key.to_owned(), value.to_owned()));
        (whole.is_some() || terms.is_some()).then_some(Self { whole, terms })
    }

    /// The selector of a flag, which has a label with its value, or no key and any text.
    pub(crate) fn of((key, text): &(String, String)) -> Self {
        let whole = Some((key.clone(), text.clone()));
        Self::parse(text)
            .filter(|_| key.is_empty())
            .unwrap_or(Self { whole, terms: None })
    }

    /// Its label and value, if that is all that it asks for. Controllers can check only those.
    pub(crate) fn plain(&self) -> Option<(String, String)> {
        self.whole
            .clone()
            .filter(|(_, value)| self.terms.is_none() || is_word(value))
    }

    pub(crate) fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.readings(labels).contains(&true)
    }

    /// The text of this selector if both of its readings select some of these routers, and not the same ones.
    pub(crate) fn ambiguous_among<'a>(
        &self,
        routers: impl Iterator<Item = &'a BTreeMap<String, String>>,
    ) -> Option<String> {
        let all: Vec<_> = routers.map(|labels| self.readings(labels)).collect();
        let both_select = all.iter().any(|[whole, _]| *whole) && all.iter().any(|[_, terms]| *terms);
        let differ = all.iter().any(|[whole, terms]| whole != terms);
        let (key, value) = self.whole.as_ref().filter(|_| both_select && differ)?;
        Some(format!("{key}={value}"))
    }

    /// Whether it matches as one label, and as terms.
    fn readings(&self, labels: &BTreeMap<String, String>) -> [bool; 2] {
        let holds = |term: &Term| {
            let is_wanted = |value| term.values.as_ref().is_none_or(|wanted| wanted.contains(value));
            let is_within = |value: &&String| {
                let compared = |(order, bound)| value.parse().is_ok_and(|value: i64| value.cmp(&bound) == order);
                term.bound.is_none_or(compared)
            };
            labels.get(&term.key).filter(is_within).is_some_and(is_wanted) != term.is_negated
        };
        let is_label = |(key, value): &(String, String)| labels.get(key) == Some(value);
        [
            self.whole.as_ref().is_some_and(is_label),
            self.terms.as_ref().is_some_and(|all| all.iter().all(holds)),
        ]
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
        let is_ambiguous = |text, some: &[_]| Selector::parse(text).unwrap().ambiguous_among(some.iter()).is_some();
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
