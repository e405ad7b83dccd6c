//! What a process uses of its host: files, descriptors and commands.

pub mod command;
pub mod descriptors;
pub mod files;
