//! Checks that the files and the folders of a crate do not import each other in a circle, so that they can be read from the ground up.
//!
//! A file may use its ancestors: `state/tokens.rs` extends a type of `state/mod.rs`, which calls it.

use std::collections::{BTreeMap, BTreeSet};

use syn::visit::{self, Visit};

use super::source::{self, Source};

/// A crate and a path in it, such as `domain`, `state`, `tokens`.
type ModulePath = Vec<String>;

/// All files that each file uses, by their paths in the repository.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// All paths in the code of one file, from the crate on. Paths in macros are not seen.
struct Paths {
    module: ModulePath,
    found: Vec<ModulePath>,
}

impl Paths {
    fn add(&mut self, path: &[String]) {
        let mut absolute = self.module.clone();
        for name in path {
            match name.as_str() {
                "crate" => absolute.truncate(1),
                "super" => _ = absolute.pop(),
                "self" => {}
                _ => absolute.push(name.clone()),
            }
        }
        self.found.push(absolute);
    }

    fn add_use(&mut self, tree: &syn::UseTree, mut path: Vec<String>) {
        match tree {
            syn::UseTree::Path(next) => {
                path.push(next.ident.to_string());
                self.add_use(&next.tree, path);
            }
            syn::UseTree::Group(group) => group.items.iter().for_each(|tree| self.add_use(tree, path.clone())),
            syn::UseTree::Name(syn::UseName { ident }) | syn::UseTree::Rename(syn::UseRename { ident, .. }) => {
                path.push(ident.to_string());
                self.add(&path);
            }
            syn::UseTree::Glob(_) => self.add(&path),
        }
    }
}

impl<'ast> Visit<'ast> for Paths {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !source::is_for_tests(item) {
            self.module.push(item.ident.to_string());
            visit::visit_item_mod(self, item);
            self.module.pop();
        }
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        // `pub use` keeps a released path.
        if !matches!(item.vis, syn::Visibility::Public(_)) {
            self.add_use(&item.tree, Vec::new());
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        // A single name is an item or a variable of this file.
        if path.segments.len() > 1 {
            self.add(
                &path
                    .segments
                    .iter()
                    .map(|segment| segment.ident.to_string())
                    .collect::<Vec<_>>(),
            );
        }
        visit::visit_path(self, path);
    }
}

/// The module of a file in a crate of `src`; `None` for tests.
fn module(path: &str) -> Option<ModulePath> {
    let (folder, file) = source::split_at_crate(path)?;
    let modules = file.strip_suffix(".rs")?.split('/');
    let names = [folder]
        .into_iter()
        .chain(modules.filter(|name| !["lib", "mod"].contains(name)));
    let names: ModulePath = names.map(str::to_owned).collect();
    let for_tests = |name: &String| name == "tests" || name == "fixtures" || name.ends_with("_tests");
    (!names.iter().any(for_tests)).then_some(names)
}

fn imports(sources: &[Source]) -> Imports {
    let files: BTreeMap<_, _> = sources
        .iter()
        .filter_map(|file| Some((module(&file.path)?, file)))
        .collect();
    let used_by = |(module, file): (&ModulePath, &&Source)| {
        let mut paths = Paths {
            module: module.clone(),
            found: Vec::new(),
        };
        paths.visit_file(&syn::parse_file(&file.text).unwrap());
        let file_of = |path: &ModulePath| {
            (1..=path.len())
                .rev()
                .find_map(|length| files.get_key_value(&path[..length]))
        };
        let used = paths
            .found
            .iter()
            .filter_map(file_of)
            .filter(|(used, _)| !module.starts_with(used));
        (file.path.clone(), used.map(|(_, file)| file.path.clone()).collect())
    };
    files.iter().map(used_by).collect()
}

/// All groups of files in which each file uses all others, directly or through others.
fn circles(imports: &Imports) -> BTreeSet<Vec<&String>> {
    let reach = |file| {
        let (mut reached, mut next) = (BTreeSet::new(), vec![file]);
        while let Some(file) = next.pop() {
            next.extend(imports[file].iter().filter(|used| reached.insert(*used)));
        }
        reached
    };
    let reached: BTreeMap<_, _> = imports.keys().map(|file| (file, reach(file))).collect();
    let circle = |file| {
        reached[file]
            .iter()
            .copied()
            .filter(|other| reached[other].contains(file))
            .collect::<Vec<_>>()
    };
    reached
        .keys()
        .map(|file| circle(*file))
        .filter(|circle| !circle.is_empty())
        .collect()
}

#[test]
fn no_files_import_each_other_in_a_circle() {
    let imports = imports(&source::all());
    let uses = |file: &&String, circle: &[&String]| {
        let used: Vec<_> = imports[*file]
            .iter()
            .filter(|used| circle.contains(used))
            .map(String::as_str)
            .collect();
        format!("  {file} uses {}\n", used.join(", "))
    };
    let found = circles(&imports);
    let found: Vec<String> = found
        .iter()
        .map(|circle| circle.iter().map(|file| uses(file, circle)).collect())
        .collect();
    assert!(
        found.is_empty(),
        "move what these files share into a file that uses none of them:\n{}",
        found.join("\n")
    );
}

#[test]
fn imports_between_folders_run_one_way() {
    let folder = |file: &String| {
        let (name, path) = source::split_at_crate(file).unwrap();
        format!("{name}/{}", path.split(['/', '.']).next().unwrap())
    };
    let mut folders = Imports::new();
    for (file, used) in imports(&source::all()) {
        let others = used.iter().map(folder).filter(|other| *other != folder(&file));
        folders.entry(folder(&file)).or_default().extend(others);
    }
    let found = circles(&folders);
    assert!(found.is_empty(), "these import each other: {found:?}");
}

#[test]
fn finds_indirect_circles_but_ignores_ancestors_and_tests() {
    let sources = [
        ("src/a/lib.rs", "mod one; mod two; mod three; mod state;"),
        ("src/a/one.rs", "use super::{three, two::{self, Two}};"),
        ("src/a/two.rs", "fn f() -> crate::three::Three { g() }"),
        ("src/a/three.rs", "use std::fmt; fn f() { super::one::g() }"),
        (
            "src/a/state/mod.rs",
            "mod tokens; use self::tokens::Token; use super::one;",
        ),
        (
            "src/a/state/tokens.rs",
            "use super::State; #[cfg(test)] mod tests { use crate::one; }",
        ),
        ("src/a/tests.rs", "use super::one;"),
        ("src/b/one.rs", "use super::two;"),
        ("src/b/two.rs", "#[cfg(test)] mod tests { use super::super::one; }"),
    ];
    let imports = imports(&sources.map(|(path, text)| Source::new(path, text)));
    let circle = ["src/a/one.rs", "src/a/three.rs", "src/a/two.rs"].map(str::to_owned);
    assert_eq!(circles(&imports), BTreeSet::from([circle.iter().collect()]));
}
