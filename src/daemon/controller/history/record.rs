//! The file `history.toml` in a controller's home. It is separate from the configuration, which older builds must still
//! read, and outside `data`, which an operator may wipe.
//!
//! A founder forms a cluster when it starts without data. A *bar* is a reason to refuse such a start, because the
//! founder's cluster may still exist.
//!
//! Terms: founder in `guide/concepts.md`.

use std::io::{self, Read as _};
use std::path::Path;

use serde::Deserialize;

use pilothouse_console::config_layers::quoted;
use pilothouse_console::host::homes::HISTORY;
use pilothouse_ops::host::files::{NewFile, inherit_owner, open_regular, text};

/// The file has about 300 bytes.
const HISTORY_BYTES_MAX: u64 = 4 * 1024;
/// The history keeps the ids of this many restores. Their invitations last only a day.
const RESTORES_MAX: usize = 64;

/// What a home has seen of its cluster. The file stores the names of the variants, so they must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(super) enum Stage {
    /// The home was made from a founder's invitation, and has not been in a cluster yet.
    Unpacked,
    /// The home has been in a cluster. Up to version 0.13, a cluster that had gained members had its own name.
    #[serde(alias = "grown")]
    Founded,
    /// The controller was removed from its cluster.
    Removed,
    /// The cluster of its invitation was already running without this home.
    Preceded,
    /// `controller reset` has moved the data of a member aside.
    Reset,
}

impl Stage {
    /// Why the cluster may live on without this home's data; `None` if the home has never been in a cluster.
    pub(super) const fn bar(self) -> Option<&'static str> {
        match self {
            Self::Unpacked => None,
            Self::Founded => Some("it has been a member of a cluster"),
            Self::Removed => Some("it was removed from its cluster"),
            Self::Preceded => Some("an earlier start has found that its cluster already exists"),
            Self::Reset => Some("it was a member of a cluster until `controller reset` moved its files aside"),
        }
    }
}

/// The content of the file. Unknown keys are ignored, because later builds may add keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct History {
    /// The trust domain of the controller's certificate. Each `cluster init` chooses another by default.
    pub(super) trust_domain: String,
    /// The id of the controller that has reached `stage`.
    pub(super) controller: u64,
    pub(super) stage: Stage,
    /// The fingerprint of the CA at the first record; empty if it is unknown. It tells two `cluster init` with the same
    /// trust domain apart.
    #[serde(default)]
    pub(super) authority: String,
    /// The controller ids in the invitations of restores that were used up here, the oldest first.
    #[serde(default)]
    pub(super) restores: Vec<u64>,
    /// The last start on the data of a member; `None` before the first, and in a record of version 0.12.
    pub(super) last_start: Option<LastStart>,
}

/// A recovery, a restore and a new member each make a directory with a new id, whose starts count from 1.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct LastStart {
    /// The random id of the data directory.
    pub(super) directory: String,
    pub(super) number: u64,
}

impl LastStart {
    pub(super) fn in_data_dir(data_dir: &Path) -> Option<Self> {
        let (directory, number) = pilothouse_storage::recovery::last_start(data_dir)?;
        let directory = directory.to_string();
        Some(Self { directory, number })
    }

    pub(super) fn is_older_than(&self, recorded: &Self) -> bool {
        self.directory == recorded.directory && self.number < recorded.number
    }
}

impl History {
    pub(super) fn read(home: &Path) -> io::Result<Option<Self>> {
        let file = match open_regular(&home.join(HISTORY)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let text = text::read(file.take(HISTORY_BYTES_MAX))?;
        let history = toml_edit::de::from_str(&text).map_err(|error| io::Error::other(error.message().trim()))?;
        Ok(Some(history))
    }

    /// Merges this history into the file, and writes nothing if that changes nothing. An unreadable file is replaced.
    pub(super) fn save(&self, home: &Path) -> io::Result<()> {
        let Ok(Some(saved)) = Self::read(home) else {
            return self.write(home);
        };
        let merged = self.added_to(&saved);
        if merged == saved { Ok(()) } else { merged.write(home) }
    }

    /// Replaces the file without merging, which can lift a bar.
    pub(super) fn write(&self, home: &Path) -> io::Result<()> {
        let new = NewFile::begin(&home.join(HISTORY), 0o600)?;
        inherit_owner(new.file(), new.temporary());
        new.replace_with(self.text().as_bytes())
    }

    fn added_to(&self, saved: &Self) -> Self {
        let mut merged = self.clone();
        if self.trust_domain == saved.trust_domain {
            // Unpacking an invitation again must not lift a bar.
            if self.stage.bar().is_none() && saved.stage.bar().is_some() {
                merged.controller = saved.controller;
                merged.stage = saved.stage;
            }
            merged.last_start = merged.last_start.or(saved.last_start.clone());
            // The issuers may have been replaced since, but the founders' invitations still have the first ones.
            if !saved.authority.is_empty() {
                merged.authority.clone_from(&saved.authority);
            }
        }
        merged.restores.retain(|id| !saved.restores.contains(id));
        merged.restores.splice(..0, saved.restores.iter().copied());
        let excess = merged.restores.len().saturating_sub(RESTORES_MAX);
        merged.restores.drain(..excess);
        merged
    }

    fn text(&self) -> String {
        let mut text = format!(
            "# Keeps this host from founding a second cluster, or restoring a snapshot twice. See `pilothouse help recovery`.\n\
             trust_domain = {}\ncontroller = {}\nstage = {}\nauthority = {}\nrestores = {:?}\n",
            quoted(&self.trust_domain),
            self.controller,
            quoted(<&str>::from(self.stage)),
            quoted(&self.authority),
            self.restores
        );
        if let Some(LastStart { directory, number }) = &self.last_start {
            text += &format!(
                "last_start = {{ directory = {}, number = {number} }}\n",
                quoted(directory)
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(trust_domain: &str, stage: Stage) -> History {
        History {
            trust_domain: trust_domain.into(),
            controller: 1,
            stage,
            authority: String::new(),
            restores: Vec::new(),
            last_start: None,
        }
    }

    #[test]
    fn stored_text_stays_readable_and_may_gain_keys() {
        let home = tempfile::tempdir().unwrap();
        for (stage, name) in [
            (Stage::Unpacked, "unpacked"),
            (Stage::Founded, "founded"),
            (Stage::Removed, "removed"),
            (Stage::Preceded, "preceded"),
            (Stage::Reset, "reset"),
        ] {
            let golden = format!("trust_domain = \"example.org\"\ncontroller = 1\nstage = \"{name}\"\n");
            assert!(history("example.org", stage).text().contains(&golden));
            std::fs::write(home.path().join("history.toml"), golden + "later = 1\n").unwrap();
            assert_eq!(History::read(home.path()).unwrap(), Some(history("example.org", stage)));
        }
        let grown = "trust_domain = \"a\"\ncontroller = 1\nstage = \"grown\"\n";
        std::fs::write(home.path().join("history.toml"), grown).unwrap();
        assert_eq!(History::read(home.path()).unwrap(), Some(history("a", Stage::Founded)));
    }

    #[test]
    fn last_start_keeps_its_text_and_outlasts_a_record_without_one() {
        let home = tempfile::tempdir().unwrap();
        let mut started = history("a", Stage::Founded);
        started.last_start = Some(LastStart {
            directory: "d".into(),
            number: 7,
        });
        assert!(
            started
                .text()
                .ends_with("\nlast_start = { directory = \"d\", number = 7 }\n")
        );
        started.save(home.path()).unwrap();
        history("a", Stage::Founded).save(home.path()).unwrap();
        assert_eq!(History::read(home.path()).unwrap(), Some(started));
    }

    #[test]
    fn first_authority_and_the_newest_restores_stay() {
        let home = tempfile::tempdir().unwrap();
        for id in 0..=RESTORES_MAX as u64 {
            let mut restored = history("a", Stage::Founded);
            restored.authority = format!("ca-{id}");
            restored.restores = vec![u64::from(u32::MAX) - id];
            restored.save(home.path()).unwrap();
            history("a", Stage::Removed).save(home.path()).unwrap();
        }
        let saved = History::read(home.path()).unwrap().unwrap();
        assert_eq!(saved.restores.len(), RESTORES_MAX);
        assert!(
            saved
                .text()
                .contains("authority = \"ca-0\"\nrestores = [4294967294, 4294967293, ")
        );
    }

    #[test]
    fn only_another_trust_domain_lifts_a_bar() {
        let home = tempfile::tempdir().unwrap();
        for (trust_domain, stage, kept) in [
            ("a", Stage::Unpacked, Stage::Unpacked),
            ("a", Stage::Founded, Stage::Founded),
            ("a", Stage::Unpacked, Stage::Founded),
            ("a", Stage::Removed, Stage::Removed),
            ("a", Stage::Unpacked, Stage::Removed),
            ("b", Stage::Unpacked, Stage::Unpacked),
        ] {
            history(trust_domain, stage).save(home.path()).unwrap();
            assert_eq!(History::read(home.path()).unwrap().unwrap().stage, kept);
        }
    }
}
