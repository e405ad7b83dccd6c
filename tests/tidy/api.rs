//! Checks that the pages of the Rust API quote the example that the tests run.

use super::source::document;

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
