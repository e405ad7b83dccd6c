//! Notes on the operator's machine what a later restore or recovery must know, and its data may not: the bans and
//! revocations that this machine has made, and the epochs that it has seen.
//!
//! The notes are lines of JSON, which are only appended, so several commands can write at once. A note that cannot be
//! written never fails a command.

mod note;

use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

pub use self::note::{Fact, Note, Position, carried_bans, epochs, is_revoked, lost_bans, owner_name, parse_owner};
use crate::flags::Reach;
use crate::host::homes;
use crate::output::console::Console;
use crate::output::text::json_line;
use crate::reach::{request, with_usual_file};
use pilothouse_domain::controller_list::Epoch;
use pilothouse_ops::host::files::{NewFile, create_durably, inherit_owner, open_regular, sync_parent, text};
use pilothouse_proto::admin::StatusResponse;

const FILE: &str = "restore-notes.jsonl";

pub struct RestoreNotes(PathBuf);

impl RestoreNotes {
    /// The notes beside the command's `client.toml`, or else in the operator's directory.
    pub fn of(reach: &Reach) -> Self {
        Self::beside(with_usual_file(reach).config.as_deref())
    }

    pub fn beside(settings: Option<&Path>) -> Self {
        match settings.filter(|file| file.ends_with(homes::CLIENT)) {
            Some(file) => Self(file.with_file_name(FILE)),
            None => Self(homes::operator().join(FILE)),
        }
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The readable notes, and a description of each problem.
    pub fn read(&self) -> (Vec<Note>, Vec<String>) {
        let text = match open_regular(&self.0).and_then(text::read) {
            Ok(text) => text,
            Err(why) if why.kind() == io::ErrorKind::NotFound => String::new(),
            Err(why) => return (Vec::new(), vec![why.to_string()]),
        };
        let mut notes = Vec::new();
        let mut problems = Vec::new();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            match serde_json::from_str(line) {
                Ok(note) => notes.push(note),
                Err(_) => problems.push(format!("line {number} is damaged")),
            }
        }
        (notes, problems)
    }

    pub fn append(&self, note: &Note) -> io::Result<()> {
        if let Some(directory) = self.0.parent() {
            create_durably(directory)?;
        }
        self.convert_to_utf8()?;
        let mut options = OpenOptions::new();
        let mut file = options.read(true).append(true).create(true).mode(0o600).open(&self.0)?;
        inherit_owner(&file, &self.0);
        // A crash or an editor may have left the last line without its end.
        let mut last = [b'\n'];
        file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
        let separator = if last == [b'\n'] { "" } else { "\n" };
        file.write_all(format!("{separator}{}", json_line(note)).as_bytes())?;
        file.sync_all()?;
        sync_parent(&self.0)
    }

    /// An editor may have saved the file as UTF-16, which a line in UTF-8 would damage.
    fn convert_to_utf8(&self) -> io::Result<()> {
        let mut bytes = Vec::new();
        // The append creates a missing file, and reports any other problem.
        _ = open_regular(&self.0).and_then(|mut file| file.read_to_end(&mut bytes));
        let Some(text) = text::decode(&bytes).ok().filter(|text| text.as_bytes() != bytes) else {
            return Ok(());
        };
        let new = NewFile::begin(&self.0, 0o600)?;
        _ = new.keep_owner();
        new.replace_with(text.as_bytes())
    }
}

/// Where the cluster's log stands now; `None` if the cluster does not say so.
pub async fn position(reach: &Reach) -> Option<Position> {
    let status = request(reach, async |mut client| client.status().await).await;
    Position::of(&status.ok()?)
}

/// Notes a change of bans that the cluster has just confirmed.
pub async fn note_change(fact: Fact, reach: &Reach, console: Console) {
    note_change_at(position(reach).await, fact, reach, console);
}

pub fn note_change_at(position: Option<Position>, fact: Fact, reach: &Reach, console: Console) {
    let notes = RestoreNotes::of(reach);
    let noted = match position {
        Some(position) => notes.append(&Note { position, fact }),
        None => Err(io::Error::other("the cluster has not reported its status")),
    };
    if let Err(why) = noted {
        console.note(&format!(
            "warning: the change is made, but cannot be noted in {} ({why}); repeat it after a restore from an older \
             snapshot",
            notes.path().display()
        ));
    }
}

/// Notes a new token for a router, if this machine has ever banned a router with that id.
pub async fn note_token(router: &str, at_s: u64, reach: &Reach, console: Console) {
    let owner = format!("router/{router}");
    let (notes, _) = RestoreNotes::of(reach).read();
    let mut facts = notes.iter().map(|note| &note.fact);
    if facts.any(|fact| matches!(fact, Fact::Ban(owners) if owners.contains(&owner))) {
        note_change(Fact::Token { owner, at_s }, reach, console).await;
    }
}

/// Notes the epoch of a cluster that was recovered or restored, unless it is noted already.
pub fn note_epoch(status: &StatusResponse, reach: &Reach) {
    let Some(position) = Position::of(status).filter(|position| position.epoch > Epoch::FIRST) else {
        return;
    };
    let notes = RestoreNotes::of(reach);
    // A command that only reads creates no directory.
    let has_directory = notes.path().parent().is_some_and(Path::is_dir);
    if has_directory && !epochs(&notes.read().0, position.cluster).contains(&position.epoch) {
        let fact = Fact::Epoch;
        _ = notes.append(&Note { position, fact });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_keep_their_text_and_outlast_a_torn_line() {
        let at = r#"{"cluster":"00000000-0000-0000-0000-000000000007","epoch":2,"index":9,"fact":"#;
        let facts = [
            r#""epoch""#,
            r#"{"ban":["router/a","admin/b"]}"#,
            r#"{"unban":"admin/b"}"#,
            r#"{"token":{"owner":"router/a","at_s":5}}"#,
        ];
        let golden = facts.map(|fact| format!("{at}{fact}}}\n")).concat();
        let folder = tempfile::tempdir().unwrap();
        let notes = RestoreNotes(folder.path().join(FILE));
        std::fs::write(notes.path(), at).unwrap();
        for line in golden.lines() {
            notes.append(&serde_json::from_str(line).unwrap()).unwrap();
        }
        assert_eq!(
            std::fs::read_to_string(notes.path()).unwrap(),
            format!("{at}\n{golden}")
        );
        let (read, problems) = notes.read();
        assert_eq!(read.len(), 4);
        assert_eq!(problems, ["line 1 is damaged"]);
    }

    #[test]
    fn note_is_added_to_a_file_in_utf_16() {
        let line = r#"{"cluster":"00000000-0000-0000-0000-000000000007","epoch":2,"index":9,"fact":"epoch"}"#;
        let folder = tempfile::tempdir().unwrap();
        let notes = RestoreNotes(folder.path().join(FILE));
        let saved = format!("\u{feff}{line}\r\n");
        std::fs::write(
            notes.path(),
            Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes)),
        )
        .unwrap();
        notes.append(&serde_json::from_str(line).unwrap()).unwrap();
        let (read, problems) = notes.read();
        assert_eq!((read.len(), problems.len()), (2, 0));
    }
}
