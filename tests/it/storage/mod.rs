//! The data directory under crashes, full and read-only disks, and operator mistakes: acknowledged data is never lost,
//! or the start is refused with a remedy and without overwriting anything.

mod crashes;
mod directories;
mod full_disk;
mod sled;
mod syscalls;
mod writer;
