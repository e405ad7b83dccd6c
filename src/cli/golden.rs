//! Compares what a command prints with a recorded file.

/// Compares `shown` with the file `tests/data/cli/NAME`. `BLESS=1 cargo test` rewrites that file; review the
/// difference.
pub(crate) fn golden(name: &str, shown: &str) {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/data/cli")
        .join(name);
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, shown).unwrap();
    }
    assert_eq!(
        shown,
        std::fs::read_to_string(&path).unwrap_or_default(),
        "{}",
        path.display()
    );
}
