//! `router prepare`: creates directories for the user that the router runs as, in containers without a shell.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use crate::arguments::enrolment::{Owner, RouterPrepare};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;

pub(crate) fn prepare(asked: &RouterPrepare, console: Console) -> Result<ExitStatus, Failure> {
    for directory in &asked.directories {
        let path = directory.display();
        let given = give(directory, asked.owner).map_err(|why| {
            Failure::from(why)
                .doing(format!("cannot create {path} as a directory of {}", asked.owner))
                .hint("run it as root or with CAP_CHOWN, and do not use symbolic links")
        })?;
        let what = if given { "now belongs to" } else { "already belonged to" };
        console.note(&format!("{path} {what} {}", asked.owner));
    }
    Ok(ExitStatus::Done)
}

/// Creates a directory if needed and changes its owner. Returns false if it already had that owner. It does not follow
/// a symbolic link, which could lead to a file that only root may change. The owners of the parent directories are
/// trusted.
fn give(directory: &Path, to: Owner) -> io::Result<bool> {
    let Owner { uid, gid } = to;
    match fs::symlink_metadata(directory) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => fs::create_dir_all(directory)?,
        Err(why) => return Err(why),
        Ok(found) if !found.is_dir() => return Err(io::ErrorKind::NotADirectory.into()),
        Ok(found) if (found.uid(), found.gid()) == (uid, gid) => return Ok(false),
        Ok(_) => {}
    }
    lchown(directory, Some(uid), Some(gid))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use nix::unistd::{getegid, geteuid};

    use super::*;

    fn me() -> Owner {
        Owner {
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
        }
    }

    /// Another owner, if the test may change owners.
    fn receiver() -> Owner {
        if geteuid().is_root() {
            Owner {
                uid: 65_532,
                gid: 65_533,
            }
        } else {
            me()
        }
    }

    #[test]
    fn creates_a_directory_for_its_owner_and_keeps_its_content() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("new").join("router");
        assert!(give(&directory, receiver()).unwrap());
        let found = fs::metadata(&directory).unwrap();
        assert_eq!((found.uid(), found.gid()), (receiver().uid, receiver().gid));
        assert_eq!(
            fs::metadata(folder.path().join("new")).unwrap().uid(),
            me().uid,
            "only what was named"
        );

        fs::write(directory.join("list.current"), "kept").unwrap();
        assert!(!give(&directory, receiver()).unwrap(), "nothing had to be done");
        assert_eq!(fs::read_to_string(directory.join("list.current")).unwrap(), "kept");
    }

    #[test]
    fn refuses_files_and_symbolic_links() {
        let folder = tempfile::tempdir().unwrap();
        let (target, link, file) = ["target", "link", "file"].map(|name| folder.path().join(name)).into();
        fs::create_dir(&target).unwrap();
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        for path in [&link, &file] {
            assert_eq!(give(path, receiver()).unwrap_err().kind(), io::ErrorKind::NotADirectory);
        }
        assert_eq!(fs::metadata(&target).unwrap().uid(), me().uid);
    }

    #[test]
    fn parses_an_owner_from_two_numeric_ids() {
        assert_eq!(
            "65532:65533".parse(),
            Ok(Owner {
                uid: 65_532,
                gid: 65_533
            })
        );
        for text in ["", "65532", "user:group", "1:2:3", "-1:0", ":"] {
            assert!(text.parse::<Owner>().is_err(), "{text}");
        }
    }
}
