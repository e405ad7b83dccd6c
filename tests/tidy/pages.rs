//! Checks that the links between the pages resolve, and that the output on the pages is that of the tests.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pilothouse_guide::{GROUPS, PAGES, find};

use super::source::document;

const OTHER_PAGES: [&str; 16] = [
    "README.md",
    ".github/CONTRIBUTING.md",
    ".github/SECURITY.md",
    "docker/README.md",
    "docker/kubernetes/README.md",
    "docker/packages/README.md",
    "proto/README.md",
    "proto/examples/go/README.md",
    "proto/examples/python/README.md",
    "src/README.md",
    "src/architecture.md",
    "tests/README.md",
    "tests/fuzz/README.md",
    "tests/guards/README.md",
    "tests/robustness.md",
    "tests/sim/README.md",
];

fn all_pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let guide = fs::read_dir(root.join("src/guide")).unwrap();
    let mut pages = Vec::from_iter(guide.map(|entry| entry.unwrap().path()));
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.extend(OTHER_PAGES.map(|page| root.join(page)));
    pages
}

fn without_code(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

fn link_targets(page: &str) -> Vec<String> {
    let prose = without_code(page);
    let links = prose.split("](").skip(1);
    links.map(|link| link.split_once(')').unwrap().0.to_owned()).collect()
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in without_code(page).lines().filter(|line| line.starts_with('#')) {
        let mut anchor = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        anchor.retain(|character| character.is_alphanumeric() || "-_".contains(character));
        anchors.insert(anchor);
    }
    anchors
}

#[test]
fn each_link_leads_to_a_file_and_a_heading() {
    let mut broken = Vec::new();
    for page in all_pages() {
        for target in link_targets(&fs::read_to_string(&page).unwrap()) {
            let (file, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let path = if file.is_empty() {
                page.clone()
            } else {
                page.with_file_name(file)
            };
            let has_anchor =
                anchor.is_empty() || anchors(&fs::read_to_string(&path).unwrap_or_default()).contains(anchor);
            let resolves = path.exists() && has_anchor;
            if !resolves && !target.starts_with("https://") {
                broken.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// A block after `<!-- screen: FILE -->` must have lines of `tests/data/FILE`, in their order. `…` stands for any lines.
#[test]
fn screens_on_the_pages_are_those_of_the_tests() {
    let mut count = 0;
    for page in PAGES {
        for marked in page.text.split("<!-- screen: ").skip(1) {
            let (file, rest) = marked.split_once(" -->\n```text\n").unwrap();
            let (shown, _) = rest.split_once("```").unwrap();
            let tested = document(&format!("tests/data/{file}"));
            let mut unread = tested.as_str();
            for part in shown.split("…\n") {
                let found = unread.split_once(part);
                (_, unread) = found.unwrap_or_else(|| panic!("{}: {file} lacks\n{part}", page.topic));
            }
            count += 1;
        }
    }
    assert!(count >= 8, "only {count} screens were found");
}

#[test]
fn index_lists_the_pages_as_help_does() {
    let index = document("src/guide/README.md");
    for (heading, pages) in GROUPS {
        let (_, section) = index.split_once(&format!("\n## {heading}\n\n")).unwrap();
        let table = section.lines().take_while(|line| !line.is_empty());
        let rows = Vec::from_iter(table.skip(2));
        assert_eq!(rows.len(), pages.len(), "{heading}");
        for (row, page) in rows.into_iter().zip(*pages) {
            let file = &link_targets(row)[0];
            assert_eq!(find(file).unwrap().topic, page.topic);
            assert_eq!(row, format!("| [{}]({file}) | {} |", page.topic, page.about));
        }
    }
}
