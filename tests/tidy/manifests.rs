//! Checks which crate may use what, as far as the manifests do not say it by themselves.

use std::collections::BTreeSet;

use super::source::{document, split_at_crate, texts};

/// Libraries that only one crate may use, so that the others do not depend on their types.
const FENCES: &[(&str, &str)] = &[
    ("hickory-resolver", "net"),
    ("openraft", "raft"),
    ("rcgen", "tls"),
    ("rustls", "tls"),
    ("sd-notify", "ops"),
    ("sled", "storage"),
    ("webpki", "tls"),
    ("x509-parser", "tls"),
];

/// What the router library must not pull in, so that other programs can embed it.
const NOT_IN_ROUTERS: &[&str] = &[
    "pilothouse-raft",
    "pilothouse-storage",
    "openraft",
    "sled",
    "clap",
    "comfy-table",
    "indicatif",
    "toml_edit",
];

/// The dependencies of a crate: those of the product, and those of its tests too.
fn dependencies(manifest: &str) -> (Vec<String>, Vec<String>) {
    let section = |header: &str| {
        let lines = manifest
            .lines()
            .skip_while(|line| *line != header)
            .skip(1)
            .take_while(|line| !line.starts_with('['));
        let names = lines
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split(['.', ' ']).next());
        names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let product = section("[dependencies]");
    let all = [
        product.clone(),
        section("[build-dependencies]"),
        section("[dev-dependencies]"),
    ]
    .concat();
    (product, all)
}

/// The folder and the manifest of each crate in `src`.
fn crates() -> Vec<(String, String)> {
    let mut crates = Vec::new();
    for file in texts(&["src"], |text| text.starts_with("[package]")) {
        if let Some((folder, "Cargo.toml")) = split_at_crate(&file.path) {
            crates.push((folder.to_owned(), file.text));
        }
    }
    crates
}

#[test]
fn libraries_stay_behind_their_fences() {
    let crates = crates();
    assert!(crates.len() > 10, "{}", crates.len());
    for (library, owner) in FENCES {
        let users = crates
            .iter()
            .filter(|(_, manifest)| dependencies(manifest).1.iter().any(|name| name == library));
        let users: Vec<_> = users.map(|(room, _)| room.as_str()).collect();
        assert_eq!(
            users,
            [*owner],
            "only src/{owner} may use {library}: use its types instead"
        );
    }
}

#[test]
fn the_decisions_use_only_derive_macros() {
    assert_eq!(
        dependencies(&document("src/balancer/rules/Cargo.toml")).0,
        ["pilothouse-domain", "serde", "strum", "thiserror"]
    );
    assert_eq!(
        dependencies(&document("src/domain/Cargo.toml")).0,
        ["serde", "strum", "thiserror"]
    );
}

fn tree(arguments: &[&str]) -> String {
    let output = std::process::Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--prefix", "none"])
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The names of all crates that the router library uses, directly or not.
fn below_routers(features: &[&str]) -> Vec<String> {
    let text = tree(&[&["--package", "pilothouse-router", "--edges", "normal"], features].concat());
    text.lines()
        .filter_map(|line| line.split(' ').next())
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_router_library_can_be_embedded() {
    let below = below_routers(&[]);
    let heavy: Vec<_> = below
        .iter()
        .filter(|name| NOT_IN_ROUTERS.contains(&name.as_str()))
        .collect();
    assert!(heavy.is_empty(), "the router library must not use {heavy:?}");
    // The HTTP server is a feature. This also proves that the names are found.
    assert!(below.iter().any(|name| name == "axum"), "{below:?}");
    let embedded = below_routers(&["--no-default-features"]);
    assert!(
        embedded.iter().all(|name| name != "axum"),
        "only the feature `http` may use axum: {embedded:?}"
    );
}

/// Every crate of a build with its features.
fn features(edges: &str) -> BTreeSet<String> {
    // Without a target, `cargo tree` shows a crate once if build scripts use it too, with the dependencies of either use.
    let listed = tree(&["--target", "host-tuple", "--edges", edges, "--format", "{p} {f}"]);
    listed
        .lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn tests_reuse_the_build_of_the_product() {
    let (product, tests) = (features("normal,build"), features("normal,build,dev"));
    let compiled_twice: Vec<_> = product.difference(&tests).collect();
    assert!(
        compiled_twice.is_empty(),
        "tests turn on more features of these; add them to tests/features/Cargo.toml: {compiled_twice:?}"
    );
}
