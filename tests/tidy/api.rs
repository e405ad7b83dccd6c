//! Fails on a public name that is not in `tests/data/surface/names.txt`. Each public name is released for good, so one that
//! only another crate needs is `#[doc(hidden)]`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use syn::{Attribute, ImplItem, Item, UseTree, Visibility};

use super::source::document;

const RECORD: &str = "tests/data/surface/names.txt";

/// The names of one crate: `item`, `Type::method`, and `use:name` for a further path.
#[derive(Default)]
struct Names {
    public: BTreeSet<String>,
    hidden: BTreeSet<String>,
}

fn has(attributes: &[Attribute], name: &str, word: &str) -> bool {
    let mut lists = attributes.iter().filter_map(|one| one.meta.require_list().ok());
    lists.any(|list| list.path.is_ident(name) && list.tokens.to_string().contains(word))
}

fn leaves(tree: &UseTree) -> Vec<String> {
    match tree {
        UseTree::Path(path) => leaves(&path.tree),
        UseTree::Group(group) => group.items.iter().flat_map(leaves).collect(),
        UseTree::Name(name) => vec![name.ident.to_string()],
        UseTree::Rename(name) => vec![name.rename.to_string()],
        UseTree::Glob(_) => vec!["*".to_owned()],
    }
}

impl Names {
    fn add(&mut self, name: String, visibility: &Visibility, attributes: &[Attribute]) {
        match visibility {
            Visibility::Public(_) if has(attributes, "doc", "hidden") => self.hidden.insert(name),
            Visibility::Public(_) if has(attributes, "allow", "unreachable_pub") => false,
            Visibility::Public(_) => self.public.insert(name),
            _ => false,
        };
    }

    /// An item is hidden with its type, and with its `pub use`.
    fn hides(&self, name: &str) -> bool {
        let item = name.trim_start_matches("use:").split("::").next().unwrap();
        self.hidden.contains(item) || self.hidden.contains(&format!("use:{item}"))
    }

    /// Reads a file, whose modules are in `folder`.
    fn read(&mut self, file: &Path, folder: &Path) {
        for item in syn::parse_file(&fs::read_to_string(file).unwrap()).unwrap().items {
            match item {
                Item::Const(one) => self.add(one.ident.to_string(), &one.vis, &one.attrs),
                Item::Enum(one) => self.add(one.ident.to_string(), &one.vis, &one.attrs),
                Item::Fn(one) => self.add(one.sig.ident.to_string(), &one.vis, &one.attrs),
                Item::Static(one) => self.add(one.ident.to_string(), &one.vis, &one.attrs),
                Item::Struct(one) => self.add(one.ident.to_string(), &one.vis, &one.attrs),
                Item::Trait(one) => self.add(one.ident.to_string(), &one.vis, &one.attrs),
                Item::Type(one) => self.add(one.ident.to_string(), &one.vis, &one.attrs),
                Item::Use(one) => {
                    for name in leaves(&one.tree) {
                        self.add(format!("use:{name}"), &one.vis, &one.attrs);
                    }
                }
                Item::Impl(one) => self.read_methods(&one),
                Item::Mod(one) if has(&one.attrs, "cfg", "test") || has(&one.attrs, "doc", "hidden") => {}
                Item::Mod(one) => {
                    self.add(one.ident.to_string(), &one.vis, &one.attrs);
                    let below = folder.join(one.ident.to_string());
                    let files = [below.with_extension("rs"), below.join("mod.rs")];
                    files
                        .iter()
                        .filter(|file| file.exists())
                        .for_each(|file| self.read(file, &below));
                }
                _ => {}
            }
        }
    }

    fn read_methods(&mut self, block: &syn::ItemImpl) {
        let syn::Type::Path(owner) = &*block.self_ty else {
            return;
        };
        let owner = &owner.path.segments.last().unwrap().ident;
        for item in &block.items {
            match item {
                ImplItem::Fn(one) => self.add(format!("{owner}::{}", one.sig.ident), &one.vis, &one.attrs),
                ImplItem::Const(one) => self.add(format!("{owner}::{}", one.ident), &one.vis, &one.attrs),
                _ => {}
            }
        }
    }
}

/// Lines of the form `crate name`.
fn public_names(root: &Path) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    let folders = fs::read_dir(root.join("src"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    for folder in folders.filter(|folder| folder.is_dir()) {
        let mut names = Names::default();
        names.read(&folder.join("lib.rs"), &folder);
        let shown = names.public.iter().filter(|name| !names.hides(name));
        all.extend(shown.map(|name| format!("{} {name}", folder.file_name().unwrap().display())));
    }
    all
}

#[test]
fn each_public_name_was_chosen() {
    let record = document(RECORD);
    let lines = record.lines().filter_map(|line| line.split_once(' '));
    let chosen = lines.flat_map(|(owner, names)| names.split(' ').map(move |name| format!("{owner} {name}")));
    let found = public_names(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(found.len() > 1_000, "only {} names were found", found.len());
    let new = Vec::from_iter(&found - &chosen.collect()).join("\n");
    assert!(
        new.is_empty(),
        "make these private or #[doc(hidden)], or add those that users need to {RECORD}:\n{new}"
    );
}

/// The front page cannot include the file, because the file is not in the package of its crate.
#[test]
fn the_front_page_of_rustdoc_quotes_the_example() {
    let page = document("src/lib.rs").replace("//! ", "").replace("//!", "");
    let example = document("src/router/example.rs").replace("pilothouse_router", "pilothouse::router");
    let (_title, code) = example.split_once("\n\n").unwrap();
    assert!(page.contains(code));
}

#[test]
fn the_page_on_embedding_quotes_the_example() {
    let page = document("src/guide/embedding.md");
    let code = page
        .split("```")
        .find_map(|block| block.strip_prefix("rust,ignore"))
        .unwrap();
    assert!(document("src/router/example.rs").contains(code));
}
