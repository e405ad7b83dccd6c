//! What the tests of both example configurations share.

use serde::Serialize;

use pilothouse_console::config_layers::{Layers, LoadError, MergedConfig, load};
use pilothouse_console::settings::configured::Daemon;

/// Checks that an example is valid, and that it names every key if its commented keys are included.
pub(crate) fn assert_example_is_complete<T: Daemon + Serialize>(example: &str) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("example.toml");
    let read = |text: &str| -> Result<MergedConfig<T>, LoadError> {
        std::fs::write(&path, text).unwrap();
        load(&Layers {
            file: Some(path.clone()),
            ..Layers::default()
        })
    };
    let resolved = read(example).unwrap().written.resolve();
    assert!(resolved.is_ok(), "{:?}", resolved.err());

    let is_key = |line: &&str| line.starts_with('#') && !line.starts_with("# ") && line.contains(" = ");
    let every: Vec<_> = example
        .lines()
        .map(|line| if is_key(&line) { &line[1..] } else { line })
        .collect();
    let loaded = read(&every.join("\n")).unwrap();
    for setting in &loaded.settings {
        let written = loaded.origins.of(&setting.key).to_string();
        assert!(written.contains("example.toml:"), "the example lacks {}", setting.key);
    }
}
