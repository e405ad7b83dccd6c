//! Stops a daemon when its parent process ends.
//!
//! Standard input of the daemon is a pipe to which the parent never writes. When the parent ends, even by SIGKILL or
//! before the daemon reads, the kernel closes the pipe. The daemon then sends itself SIGTERM, which starts a normal
//! shutdown.

use std::io::Read;

use nix::sys::signal::{Signal, raise};

/// The hidden flag that turns this on in a daemon.
pub const FLAG: &str = "--exit-with-parent";

/// Starts a thread that shuts this process down once standard input ends.
///
/// # Errors
/// If the thread cannot be started.
pub fn exit_with_it() -> std::io::Result<()> {
    std::thread::Builder::new().name("parent".to_owned()).spawn(|| {
        await_end(std::io::stdin().lock());
        tracing::info!("the parent process has ended: stopping");
        // This cannot fail: the signal is valid, and the target is this process.
        let _ = raise(Signal::SIGTERM);
    })?;
    Ok(())
}

/// Returns at the end of the input.
fn await_end(mut input: impl Read) {
    let mut scratch = [0_u8; 64];
    loop {
        match input.read(&mut scratch) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_only_after_the_last_writer_is_closed() {
        let (reader, writer) = std::io::pipe().unwrap();
        let waiting = std::thread::spawn(move || await_end(reader));
        assert!(!waiting.is_finished());
        drop(writer);
        waiting.join().unwrap();
    }
}
