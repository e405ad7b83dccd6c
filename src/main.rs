//! Runs the command line and exits with its status.

use std::process::ExitCode;

/// Most of what one thread of a controller allocates, another one frees, which is slow with the allocator of glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    pilothouse_cli::run(std::env::args_os()).into()
}
