//! Finds the home directory of the user who runs this process.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

/// `HOME`, or else the user's entry in the system's database.
pub(super) fn find() -> Option<PathBuf> {
    // The GNU C library loads the host's name service modules to look a user up, and they crash a static binary. Only
    // such a binary reads `/etc/passwd` itself.
    if !cfg!(all(target_feature = "crt-static", target_env = "gnu")) {
        return std::env::home_dir();
    }
    if let Some(home) = std::env::var_os("HOME").filter(|home| !home.is_empty()) {
        return Some(home.into());
    }
    let passwd = std::fs::read("/etc/passwd").ok()?;
    in_passwd(&passwd, nix::unistd::getuid().as_raw())
}

/// The file is read as bytes, because the names of people in it may have any encoding.
fn in_passwd(passwd: &[u8], user: u32) -> Option<PathBuf> {
    for line in passwd.split(|byte| *byte == b'\n') {
        let fields = Vec::from_iter(line.trim_ascii_start().split(|byte| *byte == b':'));
        if let [name, _password, id, _group, _comment, home, ..] = fields[..]
            && !name.starts_with(b"#")
            && String::from_utf8_lossy(id).parse() == Ok(user)
        {
            return Some(OsStr::from_bytes(home).into());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_the_first_valid_entry_with_the_id() {
        let passwd = b"root:x:0:7::/root:/bin/sh\n\n+\n#old:x:7:7::/old:\nshort:x:7\n\
            edge:x:7:9:M\xfcller:/srv/my edge:/bin/sh\nalias:x:7:7::/other:/bin/sh";
        assert_eq!(in_passwd(passwd, 0), Some("/root".into()));
        assert_eq!(in_passwd(passwd, 7), Some("/srv/my edge".into()));
        assert_eq!(in_passwd(passwd, 9), None);
    }
}
