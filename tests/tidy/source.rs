//! Reads the text files of the repository, and what the rules need to know about Rust code.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use proc_macro2::{TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

/// A text file.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    /// Path relative to the root of the repository, with `/`.
    pub(crate) path: String,
    /// Complete text.
    pub(crate) text: String,
}

/// A Rust file.
#[derive(Default)]
pub(crate) struct Code {
    /// Constants with their values.
    pub(crate) constants: Vec<(String, syn::Expr)>,
    /// Lines of ignored tests.
    pub(crate) ignored: Vec<usize>,
    /// All identifiers and keywords, each with its line. Comments and literals have none.
    pub(crate) words: Vec<(String, usize)>,
    /// Lines of modules that exist only in tests.
    test_modules: Vec<RangeInclusive<usize>>,
    is_test_file: bool,
}

impl Source {
    pub(crate) fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    pub(crate) fn code(&self) -> Code {
        let is_test_file =
            self.path.starts_with("tests/") || self.path.ends_with("tests.rs") || self.path.contains("/tests/");
        let mut code = Code {
            is_test_file,
            ..Code::default()
        };
        code.visit_file(&syn::parse_file(&self.text).unwrap_or_else(|error| panic!("{}: {error}", self.path)));
        code.add_words(self.text.parse().unwrap());
        code
    }
}

impl Code {
    pub(crate) fn is_test(&self, line: usize) -> bool {
        self.is_test_file || self.test_modules.iter().any(|lines| lines.contains(&line))
    }

    fn add_words(&mut self, tokens: TokenStream) {
        for token in tokens {
            match token {
                TokenTree::Ident(word) => self.words.push((word.to_string(), word.span().start().line)),
                TokenTree::Group(group) => self.add_words(group.stream()),
                _ => {}
            }
        }
    }
}

impl<'ast> Visit<'ast> for Code {
    fn visit_item_const(&mut self, item: &'ast syn::ItemConst) {
        self.constants.push((item.ident.to_string(), (*item.expr).clone()));
    }

    fn visit_impl_item_const(&mut self, item: &'ast syn::ImplItemConst) {
        self.constants.push((item.ident.to_string(), item.expr.clone()));
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if is_for_tests(item) {
            self.test_modules
                .push(item.span().start().line..=item.span().end().line);
        }
        visit::visit_item_mod(self, item);
    }

    fn visit_attribute(&mut self, attribute: &'ast syn::Attribute) {
        if attribute.path().is_ident("ignore") {
            self.ignored.push(attribute.span().start().line);
        }
    }
}

/// Whether a module exists only in tests.
pub(crate) fn is_for_tests(module: &syn::ItemMod) -> bool {
    let for_tests = |attribute: &syn::Attribute| {
        attribute.path().is_ident("cfg") && attribute.parse_args::<syn::Ident>().is_ok_and(|only| only == "test")
    };
    module.attrs.iter().any(for_tests)
}

/// The folder of the crate that a path belongs to, and the rest of the path. Both are below `src`.
pub(crate) fn split_at_crate(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix("src/")?;
    let depth = usize::from(path.starts_with("balancer/"));
    let (end, _) = path.match_indices('/').nth(depth)?;
    Some((&path[..end], &path[end + 1..]))
}

/// The text of a file of the repository.
pub(crate) fn document(path: &str) -> String {
    let whole = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&whole).unwrap_or_else(|error| panic!("{}: {error}", whole.display()))
}

/// All Rust files, sorted by path.
pub(crate) fn all() -> Vec<Source> {
    let mut sources = texts(&["src", "tests"], |_| true);
    sources.retain(|source| source.path.ends_with(".rs"));
    assert!(sources.len() > 300, "only {} Rust files were found", sources.len());
    sources
}

/// The text files in these folders that are wanted, sorted by path.
pub(crate) fn texts(folders: &[&str], wanted: impl Fn(&str) -> bool) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut folders, mut sources): (Vec<PathBuf>, _) =
        (folders.iter().map(|folder| root.join(folder)).collect(), vec![]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if let Ok(text) = fs::read_to_string(&path)
                && wanted(&text)
            {
                sources.push(Source::new(path.strip_prefix(root).unwrap().to_str().unwrap(), &text));
            }
        }
    }
    sources.sort_by(|one, other| one.path.cmp(&other.path));
    sources
}
