//! Files that commands read and write: new configurations, and files with secrets.

pub mod new_config;
pub mod private_file;
pub mod secret_files;
pub mod set_aside;
