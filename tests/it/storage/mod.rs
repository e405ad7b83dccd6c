//! The data directory under crashes, full and read-only disks, and operator mistakes: acknowledged data is never lost,
//! or the start is refused with a remedy and without overwriting anything.

mod directories;
mod sled;
