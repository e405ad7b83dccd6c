//! Files that commands read and write: new configurations, and files with secrets.

pub(crate) mod new_config;
pub(crate) mod private_file;
pub(crate) mod secret_files;
pub(crate) mod set_aside;
