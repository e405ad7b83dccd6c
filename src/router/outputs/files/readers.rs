//! Lets the users and groups that can read a file also read the file that replaces it. If the new file cannot have the
//! old owner or group, that owner or group gets an entry in the new file's access control list (ACL).

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{XattrFlags, fsetxattr, getxattr};

const ACL: &str = "system.posix_acl_access";
const LABEL: &str = "security.selinux";
/// Largest attribute that Linux has.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;
const ACL_VERSION: [u8; 4] = 2_u32.to_le_bytes();
/// The tags of entries, in their order.
const OWNER: u16 = 1;
const USER: u16 = 2;
const OWNING_GROUP: u16 = 4;
const GROUP: u16 = 8;
const MASK: u16 = 16;
const OTHERS: u16 = 32;
/// The id of an entry that names no particular user or group.
const NO_ID: u32 = u32::MAX;
const READ: u16 = 4;

/// Permissions by tag and id.
type Acl = BTreeMap<(u16, u32), u16>;

/// Lets everyone read `new` who can read `model`, if that exists.
pub(super) fn keep(model: &Path, new: &File) -> io::Result<()> {
    let Ok(old) = std::fs::metadata(model) else {
        return Ok(());
    };
    new.set_permissions(old.permissions())?;
    if let Some(label) = attribute(model, LABEL) {
        // The policy may forbid it, and the directory's label usually fits.
        let _ = fsetxattr(new, LABEL, &label, XattrFlags::empty());
    }
    let written = attribute(model, ACL);
    let mut acl = written.as_deref().map_or_else(|| of_mode(old.mode()), decode);
    let now = new.metadata()?;
    let permissions = acl.clone();
    // A missing entry restricts nothing. An ACL without named users or groups need not have a mask.
    let reads = |tag| permissions.get(&(tag, NO_ID)).is_none_or(|allowed| allowed & READ != 0);
    // The old owner or group loses access if the new file has another one, and is not readable by all. An old owner
    // that is root can read it anyway.
    let loses_owner = ![0, now.uid()].contains(&old.uid()) && reads(OWNER) && !reads(OTHERS);
    let loses_group = now.gid() != old.gid() && reads(OWNING_GROUP) && reads(MASK) && !reads(OTHERS);
    if loses_owner {
        acl.insert((USER, old.uid()), READ);
    }
    if loses_group {
        acl.insert((GROUP, old.gid()), READ);
    }
    if loses_owner || loses_group {
        // The mask limits the entries of named users and groups, so it must allow reading too.
        *acl.entry((MASK, NO_ID)).or_insert(permissions[&(OWNING_GROUP, NO_ID)]) |= READ;
    } else if written.is_none() {
        return Ok(());
    }
    match fsetxattr(new, ACL, &encode(&acl), XattrFlags::empty()) {
        // The error is ignored if the owner stays and the old group is root's, because root can read any file. Users
        // that only an ACL of the old file names then lose their access.
        Err(error) if loses_owner || old.gid() != 0 => Err(io::Error::other(format!(
            "its readers would lose access ({error}): let all read it, or give it the router's user and group"
        ))),
        _ => Ok(()),
    }
}

fn attribute(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = getxattr(path, name, &mut value[..]).ok()?;
    value.truncate(length);
    Some(value)
}

fn of_mode(mode: u32) -> Acl {
    let entry = |(tag, shift): (u16, u32)| ((tag, NO_ID), (mode >> shift & 7) as u16);
    [(OWNER, 6), (OWNING_GROUP, 3), (OTHERS, 0)].map(entry).into()
}

/// Decodes the attribute. After its version, each entry has two bytes for the tag, two for the permissions and four for
/// the id, all little-endian.
fn decode(bytes: &[u8]) -> Acl {
    let entry = |&[tag, _, allowed, _, id @ ..]: &[u8; 8]| ((tag.into(), u32::from_le_bytes(id)), allowed.into());
    let entries = bytes.get(ACL_VERSION.len()..).unwrap_or_default();
    entries.as_chunks().0.iter().map(entry).collect()
}

fn encode(acl: &Acl) -> Vec<u8> {
    let mut bytes = ACL_VERSION.to_vec();
    for ((tag, id), allowed) in acl {
        bytes.extend(tag.to_le_bytes());
        bytes.extend(allowed.to_le_bytes());
        bytes.extend(id.to_le_bytes());
    }
    bytes
}
