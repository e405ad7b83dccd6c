//! Pseudo-terminals, for commands that fit their output to the width of a terminal.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;

use nix::fcntl::OFlag;
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};

/// Returns the side from which a test reads the screen, and the side to which a command writes.
pub fn open() -> (PtyMaster, File) {
    // Not `openpty`: children of other tests would inherit its files, and keep the terminal open.
    let screen = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC).unwrap();
    grantpt(&screen).and_then(|()| unlockpt(&screen)).unwrap();
    let mut options = File::options();
    options.write(true).custom_flags(OFlag::O_NOCTTY.bits());
    let terminal = options.open(ptsname_r(&screen).unwrap()).unwrap();
    (screen, terminal)
}
