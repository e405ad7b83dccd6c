//! What a process uses of its host: files, descriptors, commands, threads, memory and CPU.

pub mod command;
pub mod descriptors;
pub mod files;
pub mod process;
pub mod side_tasks;
pub(crate) mod tasks;
