//! Saves events and the audit trail in the data directory. A controller starts even without these files, and only audit
//! entries wait for the disk.
//!
//! A condition has one record for its start and another for its end. An *arrival number* counts the records in the
//! order in which they entered this process's `Archive`.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use super::feed::{EventFeed, SavedEvents, router_of};
use crate::cluster::serving::own_source;
use pilothouse_domain::ids::ControllerId;
use pilothouse_ops::LogThrottle;
use pilothouse_ops::blocking;
use pilothouse_ops::events::{Archive, CLUSTER, Event, EventRecord, Events, Kind, Phase, Section, since_1970};
use pilothouse_proto::store::KeptEvents;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::events::{kept, to_admin};
use pilothouse_storage::{AppendFile, SideFile};

/// Most events of routers that are saved; these are the newest.
const REPORTED_SAVED_MAX: usize = 256;
/// Time between two writes of the events.
const SAVE_EVERY: Duration = Duration::from_secs(5);
/// If a condition was active when the process ended, the next process records its end. That record gets the number of
/// the record that started the condition, plus this offset.
const UNSEEN_END: u64 = 1 << 32;

/// Limits how often failed writes are logged.
static SAVE_FAILURES: LogThrottle = LogThrottle::new();

/// The files in the data directory that hold events and the audit trail.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) events: SideFile,
    pub(crate) audit: AuditFiles,
}

impl Files {
    pub(crate) fn of(data_dir: &Path) -> Self {
        Self {
            events: SideFile::events(data_dir),
            audit: AuditFiles {
                all: SideFile::audit(data_dir),
                newest: AppendFile::audit(data_dir),
                written: 0,
                rewritten: 0,
            },
        }
    }

    /// Reads the files, and ends most conditions that the last process left active: see `end_conditions`. Blocks on the
    /// disk.
    pub(crate) fn load(&self) -> SavedEvents {
        let (reported, mut earlier): (Vec<_>, Vec<_>) = read(&self.events)
            .into_iter()
            .partition(|record| router_of(&record.source).is_some());
        let members = end_conditions(&mut earlier, since_1970());
        let sections = [
            (Section::Earlier, earlier),
            (Section::Reported, reported),
            (Section::Audit, self.audit.load()),
        ];
        let mut archive = Archive::default();
        for (section, records) in sections {
            for record in records {
                archive.add(section, record);
            }
        }
        SavedEvents { archive, members }
    }
}

/// The audit trail on disk. An entry is appended to `newest` with one sync, and moves to `all` a little later, where
/// older builds look for it too.
#[derive(Debug)]
pub(crate) struct AuditFiles {
    all: SideFile,
    newest: AppendFile,
    /// Arrival number of the last entry that is on disk.
    written: u64,
    /// Arrival number of the last entry that is in `all`.
    rewritten: u64,
}

impl AuditFiles {
    fn load(&self) -> Vec<EventRecord> {
        let mut entries = read(&self.all);
        let newest = decode(self.newest.path(), self.newest.load());
        if !newest.is_empty() {
            entries.extend(newest);
            // An older build, which knows only `all`, may have added later entries there since these were appended.
            entries.sort_by_key(|entry| entry.at);
        }
        entries
    }

    /// Saves the entries that arrived since the last write, and returns whether it could. Blocks on the disk.
    pub(crate) fn append(&mut self, feed: &EventFeed, me: Option<ControllerId>) -> bool {
        let (last, payload) = audit_after(feed, self.written, me);
        if last > self.written && self.newest.append(&payload).is_err() {
            return self.rewrite(feed, me);
        }
        self.written = last;
        true
    }

    /// Saves all entries in one file, and returns whether it could. Blocks on the disk.
    pub(crate) fn rewrite(&mut self, feed: &EventFeed, me: Option<ControllerId>) -> bool {
        let (last, payload) = audit_after(feed, 0, me);
        if last == self.rewritten {
            return true;
        }
        if let Err(error) = self.all.save(&payload) {
            warn_unsaved(self.all.path(), &error);
            return false;
        }
        self.written = last;
        self.rewritten = last;
        // If this fails, so does the next append, and its entry is saved here.
        let _ = self.newest.clear();
        true
    }
}

/// The arrival number of the last audit entry, and the encoding of those after `arrival`.
fn audit_after(feed: &EventFeed, arrival: u64, me: Option<ControllerId>) -> (u64, Vec<u8>) {
    let (arrivals, records): (Vec<_>, Vec<_>) = feed.read(|archive| {
        let entries = archive.of_after(Section::Audit, arrival);
        entries.map(|(arrival, record)| (arrival, record.clone())).unzip()
    });
    (arrivals.last().copied().unwrap_or(arrival), encode(records, me))
}

fn read(file: &SideFile) -> Vec<EventRecord> {
    decode(file.path(), file.load().map(Option::unwrap_or_default))
}

/// Decodes a file's events. Appended payloads decode as one, because protobuf joins repeated fields.
fn decode(path: &Path, payload: io::Result<Vec<u8>>) -> Vec<EventRecord> {
    let payload = payload.unwrap_or_else(|error| {
        tracing::warn!(file = %path.display(), %error, "cannot read earlier events; ignoring them");
        Vec::new()
    });
    KeptEvents::decode(payload.as_slice())
        .unwrap_or_default()
        .events
        .into_iter()
        .filter_map(kept)
        .collect()
}

/// Appends to `earlier` an end for the conditions that were active when the process ended. If such a problem persists,
/// this process raises it again. Some conditions of the cluster get no end and are returned, because this controller
/// continues to watch them: members that are down or behind, lost routers, and routers whose certificates end.
fn end_conditions(earlier: &mut Vec<EventRecord>, now: Duration) -> Vec<EventRecord> {
    let mut lasting: BTreeMap<(String, String, String), EventRecord> = BTreeMap::new();
    for record in earlier.iter() {
        let name = (record.source.clone(), record.code.clone(), record.subject.clone());
        match record.phase {
            Phase::Started => _ = lasting.insert(name, record.clone()),
            Phase::Resolved => _ = lasting.remove(&name),
            Phase::Occurred => {}
        }
    }
    let mut watched = Vec::new();
    for record in lasting.into_values() {
        let is_watched =
            record.source == CLUSTER && (member_of(&record).is_some() || finding_about_routers(&record).is_some());
        if is_watched {
            watched.push(record);
        } else {
            earlier.push(EventRecord {
                phase: Phase::Resolved,
                at: now,
                number: record.number.saturating_add(UNSEEN_END),
                ..record
            });
        }
    }
    watched
}

/// The member that a record reports as down (`true`) or as behind (`false`); `None` for any other record.
pub(crate) fn member_of(record: &EventRecord) -> Option<(ControllerId, bool)> {
    let down = record.code == Kind::MemberDown.as_str();
    let (_, id) = record.facts.iter().find(|(name, _)| name == "controller")?;
    let id = id.parse().ok()?;
    (down || record.code == Kind::MemberBehind.as_str()).then_some((id, down))
}

/// The condition of the fleet that a record describes, if it is one that takes minutes to find again.
pub(crate) fn finding_about_routers(record: &EventRecord) -> Option<Event> {
    let fact = |wanted: &str| record.facts.iter().find(|(name, _)| name == wanted);
    let routers = fact("routers")?.1.parse().ok()?;
    let examples = fact("examples")?.1.clone();
    if record.code == Kind::RoutersLost.as_str() {
        return Some(Event::RoutersLost { routers, examples });
    }
    let is_ending = record.code == Kind::RouterCertificatesEnd.as_str();
    is_ending.then_some(Event::RouterCertificatesEnd { routers, examples })
}

fn encode(records: Vec<EventRecord>, me: Option<ControllerId>) -> Vec<u8> {
    let me = me.map_or(0, ControllerId::get);
    let events = records.into_iter().map(|record| to_admin(record, me)).collect();
    KeptEvents { events }.encode_to_vec()
}

fn warn_unsaved(path: &Path, error: &io::Error) {
    if SAVE_FAILURES.allow() {
        tracing::warn!(file = %path.display(), %error, "cannot save events; a restart will lose the newest");
    }
}

/// Saves the newest events that a controller knows.
#[derive(Clone)]
pub(crate) struct EventSaver {
    pub(crate) node: Node,
    /// The events that this process has raised.
    pub(crate) own: Events,
    pub(crate) feed: Arc<EventFeed>,
    pub(crate) file: SideFile,
}

impl EventSaver {
    /// Saves new events every few seconds, until the controller stops.
    pub(crate) async fn save_regularly(self) {
        let mut newest = self.own.newest();
        loop {
            tokio::select! {
                changed = newest.changed() => if changed.is_err() { return },
                () = self.feed.reported() => {}
            }
            self.save().await;
            tokio::time::sleep(SAVE_EVERY).await;
        }
    }

    pub(crate) async fn save(&self) {
        let saver = self.clone();
        if let Err(error) = blocking(move || save_in_turn(&saver.feed, &saver.file, || saver.payload())).await {
            warn_unsaved(self.file.path(), &error);
        }
    }

    fn payload(&self) -> Vec<u8> {
        let instance = self.own.instance();
        let source = own_source(&self.node);
        let own = self.own.kept();
        let own = own.iter().map(|event| EventRecord::of(event, instance, &source));
        let (earlier, reported) = self.feed.read(|archive| {
            let reported = archive.of(Section::Reported).rev().take(REPORTED_SAVED_MAX);
            (
                Vec::from_iter(archive.of(Section::Earlier).cloned()),
                Vec::from_iter(reported.cloned()),
            )
        });
        // The events of this process are the earlier events of the next process. Passing both through an archive limits
        // their number.
        let mut kept = Archive::default();
        for record in earlier.into_iter().chain(own) {
            kept.add(Section::Earlier, record);
        }
        let records = kept
            .of(Section::Earlier)
            .cloned()
            .chain(reported.into_iter().rev())
            .collect();
        encode(records, self.node.me().id)
    }
}

/// Saves the events, one save at a time. The last save of a stopping controller can meet a periodic one. The two share
/// a temporary file, and the newer one must win.
fn save_in_turn(feed: &EventFeed, file: &SideFile, payload: impl FnOnce() -> Vec<u8>) -> io::Result<()> {
    let _turn = feed.saving.lock();
    file.save(&payload())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

    use super::*;
    use pilothouse_ops::events::{Event, NumberedEvent};

    fn record(number: u64, phase: Phase, finding: Event) -> EventRecord {
        let at = Duration::from_secs(number);
        EventRecord::of(
            &NumberedEvent {
                number,
                at,
                phase,
                event: finding,
            },
            7,
            "controller 1",
        )
    }

    #[tokio::test]
    async fn the_newest_of_overlapping_saves_stays() {
        let folder = tempfile::tempdir().unwrap();
        let file = SideFile::events(folder.path());
        let feed = EventFeed::new(Archive::default(), Vec::new());
        let saves = AtomicU8::new(0);
        std::thread::scope(|threads| {
            for _ in 0..16 {
                threads.spawn(|| save_in_turn(&feed, &file, || vec![saves.fetch_add(1, SeqCst)]).unwrap());
            }
        });
        assert_eq!(file.load().unwrap(), Some(vec![15]));
    }

    #[test]
    fn conditions_end_with_the_process_except_those_of_members() {
        let controller = ControllerId::new(3).unwrap();
        let down = record(
            2,
            Phase::Started,
            Event::MemberDown {
                controller,
                urgent: true,
            },
        );
        let mut earlier = vec![
            record(1, Phase::Started, Event::DiskHangs),
            down.clone(),
            record(3, Phase::Started, Event::DescriptorsShort { open: 9, limit: 10 }),
            record(4, Phase::Resolved, Event::DescriptorsShort { open: 9, limit: 10 }),
        ];
        let members = end_conditions(&mut earlier, Duration::from_secs(9));
        assert_eq!(members, std::slice::from_ref(&down));
        assert_eq!(member_of(&down), Some((controller, true)));
        let ended: Vec<_> = earlier[4..]
            .iter()
            .map(|record| (record.code.as_str(), record.phase, record.at.as_secs()))
            .collect();
        assert_eq!(ended, [("disk_hangs", Phase::Resolved, 9)]);
        assert_eq!(end_conditions(&mut earlier, Duration::from_secs(10)).len(), 1);
        assert_eq!(earlier.len(), 5, "they end only once");
    }

    #[test]
    fn appended_entries_are_merged_by_time_and_only_once() {
        let folder = tempfile::tempdir().unwrap();
        let mut files = Files::of(folder.path());
        let entries = |numbers: [u64; 2]| numbers.map(|number| record(number, Phase::Occurred, Event::DiskHangs));
        files.audit.all.save(&encode(entries([1, 3]).into(), None)).unwrap();
        files.audit.newest.clear().unwrap();
        files
            .audit
            .newest
            .append(&encode(entries([1, 2]).into(), None))
            .unwrap();
        let archive = files.load().archive;
        assert!(archive.of(Section::Audit).map(|entry| entry.number).eq([1, 2, 3]));
    }

    #[test]
    fn ignores_damaged_files() {
        let folder = tempfile::tempdir().unwrap();
        let files = Files::of(folder.path());
        assert_eq!(files.load().archive.after(0, 9).count(), 0);
        std::fs::write(files.events.path(), "nonsense").unwrap();
        files.audit.all.save(b"\xff\xff nonsense").unwrap();
        assert_eq!(files.load().archive.after(0, 9).count(), 0);
    }
}
