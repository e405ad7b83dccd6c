//! Reads the flags of the daemon that a container was started with. The image's health check has no flags of its own.

use std::fs;
use std::path::PathBuf;

/// The path that process 1 got with `flag`, if that process is `pilothouse ROLE run`, or an init that starts it.
pub(super) fn path_of(role: &str, flag: &str) -> Option<PathBuf> {
    let command_line = fs::read_to_string("/proc/1/cmdline").ok()?;
    let path = value_of(&command_line, role, flag)?;
    Some(fs::read_link("/proc/1/cwd").unwrap_or_default().join(path))
}

fn value_of<'a>(command_line: &'a str, role: &str, flag: &str) -> Option<&'a str> {
    let (_, flags) = command_line.split_once(&format!("pilothouse\0{role}\0run\0"))?;
    let mut words = flags.split('\0');
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some((name, value)) if name == flag => return Some(value),
            None if word == flag => return words.next(),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_flag_only_of_a_daemon_with_this_role() {
        for (line, expected) in [
            ("/pilothouse router run --id a --home /data ", Some("/data")),
            ("/sbin/docker-init -- /pilothouse router run --home=/a=b ", Some("/a=b")),
            ("/pilothouse router run --id a ", None),
            ("/pilothouse controller run --home /data ", None),
            ("/other router run --home /data ", None),
        ] {
            assert_eq!(
                value_of(&line.replace(' ', "\0"), "router", "--home"),
                expected,
                "{line}"
            );
        }
    }
}
