//! Has no code. Cargo compiles a crate again, with all that use it, when a test turns on one of its features. This
//! manifest turns them on for every build of the workspace. `cargo install` and `--package pilothouse` leave it out.
