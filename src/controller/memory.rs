//! Saves events and the audit trail in two files of the data directory. A controller starts even without them, and only
//! audit entries wait for the disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use super::event_feed::{EventFeed, SavedEvents, own_source, router_of};
use pilothouse_domain::ids::ControllerId;
use pilothouse_ops::LogThrottle;
use pilothouse_ops::events::{Archive, CLUSTER, EventRecord, Events, Kind, Phase, Section, since_1970};
use pilothouse_proto::store::KeptEvents;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::events::{kept, to_admin};
use pilothouse_storage::SideFile;

/// Most reported events that are saved; these are the newest.
const REPORTED_SAVED_MAX: usize = 256;
/// Time between two writes of the events.
const SAVE_EVERY: Duration = Duration::from_secs(5);
/// Offset between the number of a condition's start and that of its end, if the process did not see the end.
const UNSEEN_END: u64 = 1 << 32;

/// Limits how often failed writes are logged.
static SAVE_FAILURES: LogThrottle = LogThrottle::new();

#[derive(Debug, Clone)]
pub(super) struct Files {
    pub(super) events: SideFile,
    pub(super) audit: SideFile,
}

impl Files {
    pub(super) fn of(data_dir: &Path) -> Self {
        Self {
            events: SideFile::events(data_dir),
            audit: SideFile::audit(data_dir),
        }
    }

    /// Reads both files. Blocks on the disk.
    pub(super) fn load(&self) -> SavedEvents {
        let (reported, mut earlier): (Vec<_>, Vec<_>) = read(&self.events)
            .into_iter()
            .partition(|record| router_of(&record.source).is_some());
        let members = end_conditions(&mut earlier, since_1970());
        let sections = [
            (Section::Earlier, earlier),
            (Section::Reported, reported),
            (Section::Audit, read(&self.audit)),
        ];
        let mut archive = Archive::default();
        for (section, records) in sections {
            records.into_iter().for_each(|record| _ = archive.add(section, record));
        }
        SavedEvents { archive, members }
    }
}

fn read(file: &SideFile) -> Vec<EventRecord> {
    let payload = match file.load() {
        Ok(payload) => payload.unwrap_or_default(),
        Err(error) => {
            tracing::warn!(file = %file.path().display(), %error, "cannot read earlier events; ignoring them");
            return Vec::new();
        }
    };
    KeptEvents::decode(payload.as_slice())
        .unwrap_or_default()
        .events
        .into_iter()
        .filter_map(kept)
        .collect()
}

/// Ends the conditions that were active when the process ended; one that persists starts again. Returns those that this
/// controller continues to watch instead: members that were down or behind.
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
    let watched = |record: &EventRecord| record.source == CLUSTER && member_of(record).is_some();
    let (members, ended): (Vec<_>, Vec<_>) = lasting.into_values().partition(watched);
    let end = |record: EventRecord| EventRecord {
        phase: Phase::Resolved,
        at: now,
        number: record.number.saturating_add(UNSEEN_END),
        ..record
    };
    earlier.extend(ended.into_iter().map(end));
    members
}

/// The member that a condition of the cluster concerns, and whether it is down rather than behind.
pub(super) fn member_of(record: &EventRecord) -> Option<(ControllerId, bool)> {
    let down = record.code == Kind::MemberDown.as_str();
    let id = record.subject.strip_prefix("controller ")?.parse().ok()?;
    (down || record.code == Kind::MemberBehind.as_str()).then_some((id, down))
}

/// Writes a file in the background.
pub(super) async fn save(file: &SideFile, records: Vec<EventRecord>, me: Option<ControllerId>) {
    let me = me.map_or(0, ControllerId::get);
    let events = records.into_iter().map(|record| to_admin(record, me)).collect();
    let payload = KeptEvents { events }.encode_to_vec();
    let written = file.clone();
    let saved = tokio::task::spawn_blocking(move || written.save(&payload)).await;
    let saved = saved.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()));
    if let Err(error) = &saved
        && SAVE_FAILURES.allow()
    {
        tracing::warn!(file = %file.path().display(), %error, "cannot save events; a restart will lose the newest");
    }
}

/// Saves the newest events that a controller knows.
#[derive(Clone)]
pub(super) struct EventSaver {
    pub(super) node: Node,
    pub(super) own: Events,
    pub(super) feed: Arc<EventFeed>,
    pub(super) file: SideFile,
}

impl EventSaver {
    /// Saves new events every few seconds, until the controller stops.
    pub(super) async fn follow(self) {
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

    pub(super) async fn save(&self) {
        let (instance, source) = (self.own.instance(), own_source(&self.node));
        let own = self.own.kept();
        let own = own.iter().map(|event| EventRecord::of(event, instance, &source));
        let (earlier, reported) = self.feed.read(|archive| {
            let reported = archive.of(Section::Reported).rev().take(REPORTED_SAVED_MAX);
            (
                Vec::from_iter(archive.of(Section::Earlier).cloned()),
                Vec::from_iter(reported.cloned()),
            )
        });
        let mut kept = Archive::default();
        earlier
            .into_iter()
            .chain(own)
            .for_each(|record| _ = kept.add(Section::Earlier, record));
        let records = kept
            .of(Section::Earlier)
            .cloned()
            .chain(reported.into_iter().rev())
            .collect();
        save(&self.file, records, self.node.me().id).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_ops::events::{Finding, NumberedEvent};

    fn record(number: u64, phase: Phase, finding: Finding) -> EventRecord {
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

    #[test]
    fn conditions_end_with_the_process_except_those_of_members() {
        let controller = ControllerId::new(3).unwrap();
        let down = record(
            2,
            Phase::Started,
            Finding::MemberDown {
                controller,
                urgent: true,
            },
        );
        let mut earlier = vec![
            record(1, Phase::Started, Finding::DiskHangs),
            down.clone(),
            record(3, Phase::Started, Finding::DescriptorsShort { open: 9, limit: 10 }),
            record(4, Phase::Resolved, Finding::DescriptorsShort { open: 9, limit: 10 }),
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
    fn ignores_damaged_files() {
        let folder = tempfile::tempdir().unwrap();
        let files = Files::of(folder.path());
        assert_eq!(files.load().archive.after(0, 9).count(), 0);
        std::fs::write(files.events.path(), "nonsense").unwrap();
        files.audit.save(b"\xff\xff nonsense").unwrap();
        assert_eq!(files.load().archive.after(0, 9).count(), 0);
    }
}
