//! Finds the pages of the guide that mention some words.

use std::cmp::Reverse;

use pilothouse_guide::{GROUPS, Page};

const RESULTS_MAX: usize = 8;

/// The best few pages that have all words of the query. Pages that have them in their summary or in a heading come
/// first. Within each of the two groups, pages with more matching lines come first.
pub(super) fn pages_about(query: &str) -> Vec<&'static Page> {
    let query = query.to_lowercase().replace('-', " ");
    let pages = GROUPS.iter().flat_map(|(_, pages)| *pages);
    let mut found = Vec::from_iter(pages.filter(|page| mentions(page.text, &query)));
    found.sort_by_cached_key(|page| {
        let lines = Vec::from_iter(page.text.lines().filter(|line| mentions(line, &query)));
        let is_subject = mentions(page.about, &query)
            || lines
                .iter()
                .any(|line| line.starts_with("# ") || line.starts_with("##"));
        Reverse((is_subject, lines.len()))
    });
    found.truncate(RESULTS_MAX);
    found
}

fn mentions(text: &str, query: &str) -> bool {
    let text = text.to_lowercase();
    query.split_whitespace().all(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_page_for_an_operators_words() {
        for (query, topic) in [
            ("reload", "changes"),
            ("Rollback", "upgrades"),
            ("round-robin", "proxy"),
            ("drain server", "services"),
        ] {
            let found = Vec::from_iter(pages_about(query).iter().map(|page| page.topic));
            assert!(found.iter().take(2).any(|found| *found == topic), "{query}: {found:?}");
        }
        assert_eq!(pages_about("router").len(), RESULTS_MAX);
        assert!(pages_about("zebra").is_empty());
    }
}
