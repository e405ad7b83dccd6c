//! Checks that the patches in `tests/guards` still apply. Each removes a guard, to test that a test fails without it.

use std::path::Path;
use std::process::Command;

#[test]
fn every_guard_can_still_be_removed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let entries = |folder| std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let patches = entries(root.join("tests/guards"))
        .filter(|path| path.is_dir())
        .flat_map(entries);
    let patches: Vec<_> = patches
        .filter(|path| path.extension().is_some_and(|kind| kind == "patch"))
        .collect();
    assert!(patches.len() >= 20, "only {} patches were found", patches.len());
    for patch in patches {
        let text = std::fs::read_to_string(&patch).unwrap();
        assert!(
            text.starts_with("test: "),
            "{}: its first line must name the test",
            patch.display()
        );
        let mut check = Command::new("git");
        let done = check
            .current_dir(root)
            .args(["apply", "--check", "--recount"])
            .arg(&patch)
            .output()
            .unwrap();
        let why = String::from_utf8_lossy(&done.stderr);
        assert!(
            done.status.success(),
            "recreate this patch, see tests/guards/README.md: {}: {why}",
            patch.display()
        );
    }
}
