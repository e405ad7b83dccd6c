//! The log under kills, on a full disk, and as strace sees it.

mod crashes;
mod full_disk;
mod syscalls;
mod writer;
