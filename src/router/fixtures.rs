//! Lists, updates and disks for the tests of the router.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};

pub(super) use pilothouse_domain::fixtures::id;

use super::list_store::{Disk, Generation, HostDisk};
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::fixtures::{self, Draft, ids};
use pilothouse_domain::membership::{Member, Membership};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_proto::router::ListUpdate;
use pilothouse_rpc::list_codec;

pub(super) const CLUSTER: u128 = 7;

/// `controller-N` at `10.0.0.N`.
pub(super) fn member(n: &u64) -> Member {
    let at = |port: u16| vec![format!("http://10.0.0.{n}:{port}").parse().unwrap()];
    Member {
        peer: at(7001),
        router: at(7002),
        admin: at(7003),
        ..fixtures::member(*n)
    }
}

pub(super) fn draft(voters: &[u64]) -> Draft {
    let membership = Membership::new(vec![ids(voters)], voters.iter().map(member));
    Draft {
        membership,
        ..Draft::new(&[], &[])
    }
    .cluster(CLUSTER)
}

/// The list of these controllers at this log index. All ids up to the highest count as used, so those that are not
/// listed are retired.
pub(super) fn list_of(cluster: u128, log_index: u64, members: &[u64]) -> ControllerList {
    let retired = (1..=*members.iter().max().unwrap()).collect();
    Draft {
        log_index,
        retired,
        ..draft(members)
    }
    .cluster(cluster)
    .list()
}

/// An unsigned list of these controllers, in the form in which the router saves it.
pub(super) fn generation(log_index: u64, members: &[u64]) -> Generation {
    let list = list_of(CLUSTER, log_index, members);
    let bytes = list_codec::encode(&list, ProtocolVersion::STRUCTURED);
    let held = HeldList::unsigned(Arc::new(list), list_codec::digest(&bytes));
    Generation {
        held,
        protocol: ProtocolVersion::STRUCTURED,
        bytes,
        adopted_ms: 1_000,
        offered_by: None,
        with_primary: Default::default(),
    }
}

/// The message in which a controller offers this list, without signatures.
pub(super) fn update(list: &ControllerList) -> ListUpdate {
    let bytes = list_codec::encode(list, ProtocolVersion::STRUCTURED);
    let digest = Some(list_codec::digest_to_wire(list_codec::digest(&bytes)));
    ListUpdate {
        nonce: 1,
        protocol: ProtocolVersion::STRUCTURED.get(),
        list: bytes,
        digest,
        ..ListUpdate::default()
    }
}

/// A disk that performs a given number of writes, renames, removals and directory syncs, and is full from then on.
#[derive(Debug)]
pub(super) struct FailingDisk {
    left: AtomicUsize,
}

impl FailingDisk {
    pub(super) fn after(steps: usize) -> Arc<Self> {
        Arc::new(Self {
            left: AtomicUsize::new(steps),
        })
    }

    /// Number of steps that will still succeed.
    pub(super) fn left(&self) -> usize {
        self.left.load(Ordering::SeqCst)
    }

    pub(super) fn fill(&self) {
        self.left.store(0, Ordering::SeqCst);
    }

    pub(super) fn repair(&self) {
        self.left.store(usize::MAX, Ordering::SeqCst);
    }

    fn step(&self) -> io::Result<()> {
        let left = self.left.load(Ordering::SeqCst);
        if left == 0 {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        self.left.store(left - 1, Ordering::SeqCst);
        Ok(())
    }
}

impl Disk for FailingDisk {
    fn write_synced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        if let Err(full) = self.step() {
            // A full disk leaves a part of the file behind.
            HostDisk.write_synced(path, &bytes[..bytes.len() / 2])?;
            return Err(full);
        }
        HostDisk.write_synced(path, bytes)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.step()?;
        HostDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.step()?;
        HostDisk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.step()?;
        HostDisk.sync_dir(dir)
    }
}

/// A disk whose writes block while it hangs.
#[derive(Debug, Default)]
pub(super) struct HangingDisk {
    hangs: Mutex<bool>,
    changed: Condvar,
}

impl HangingDisk {
    pub(super) fn hang(&self, hangs: bool) {
        *self.hangs.lock().unwrap() = hangs;
        self.changed.notify_all();
    }
}

impl Disk for HangingDisk {
    fn write_synced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        drop(
            self.changed
                .wait_while(self.hangs.lock().unwrap(), |hangs| *hangs)
                .unwrap(),
        );
        HostDisk.write_synced(path, bytes)
    }
}
