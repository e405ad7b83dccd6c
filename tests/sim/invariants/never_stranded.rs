//! P5: once the faults have ended, every router gets a session with a member and the committed list.

use pilothouse_proto::admin::StatusResponse;
use serde_json::Value;

use crate::record::{Record, version};

/// At any moment, a later list than the held one must be possible.
pub(super) fn check(record: &Record) {
    for (router, held) in record.all_held() {
        assert!(
            held.version.0 < u32::MAX,
            "P5 never stranded: no recovery can outrank {held:?} of {router}"
        );
    }
}

pub(crate) fn has_session(router: &Value, cluster: &StatusResponse) -> Result<(), String> {
    let mut open = router["sessions"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|session| session["state"] != "connecting");
    let found = open.any(|session| cluster.members.iter().any(|member| session["controller"] == member.id));
    found.then_some(()).ok_or(format!(
        "{} has no session with a member: {}",
        router["router"], router["sessions"]
    ))
}

pub(crate) fn has_list(router: &Value, cluster: &StatusResponse, record: &Record) -> Result<(), String> {
    let held = router["held"]["digest"]
        .as_str()
        .and_then(|digest| record.lists.get(digest));
    let committed = (cluster.epoch, cluster.list_index);
    let is_current = held.is_some_and(|list| version(list) == committed);
    is_current.then_some(()).ok_or(format!(
        "{} holds {} instead of {committed:?}",
        router["router"], router["held"]
    ))
}
