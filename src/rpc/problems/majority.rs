//! Why a cluster has no leader, and what to do about it.

use super::{conditions, is_reported};
use crate::convert::status::MemberState;
use crate::status::SAVE_FIRST;
use pilothouse_domain::text::counted;
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::{MemberStatus, StatusResponse};

/// Describes a cluster without a leader.
pub fn message(status: &StatusResponse) -> String {
    format!(
        "{}, so the cluster has no leader and accepts no changes; routers keep forwarding",
        cause(status)
    )
}

/// Why there is no leader, as in `only 1 of 3 voters is up`.
pub fn cause(status: &StatusResponse) -> String {
    shortage(status).unwrap_or_else(|| "an election is pending".to_owned())
}

pub fn hint(status: &StatusResponse) -> &str {
    let taken_address = conditions(status).find(|condition| condition.code == Kind::AddressTaken.as_str());
    if status.members.iter().any(has_lost_its_data) {
        SAVE_FIRST
    } else if status.members.iter().any(has_withdrawn) {
        "restart each controller for which `pilothouse check` reports storage_returned"
    } else if let Some(taken_address) = taken_address {
        &taken_address.hint
    } else if is_reported(status, Kind::MemberTlsFailed) {
        "TLS fails between some controllers: compare the clocks of their hosts, and run `pilothouse check`"
    } else if shortage(status).is_some() {
        "first start the missing controllers, or repair the network to them; only if they are lost for good, follow \
         `pilothouse help recovery`"
    } else {
        "an election takes a few seconds; if this lasts, check the controllers' logs and the network between them"
    }
}

/// Whether a file of the member's log was deleted or replaced while it runs, and is not back.
pub fn has_lost_its_data(member: &MemberStatus) -> bool {
    member
        .conditions
        .iter()
        .any(|condition| condition.code == Kind::StorageLost.as_str())
}

/// Whether a controller has stopped voting because its data was gone, even if the data is back.
pub fn has_withdrawn(member: &MemberStatus) -> bool {
    let mut conditions = member.conditions.iter();
    has_lost_its_data(member) || conditions.any(|condition| condition.code == Kind::StorageReturned.as_str())
}

/// Describes a voter set in which no majority can vote; `None` if there is none. There are two sets while the voters
/// change, and each needs a majority.
fn shortage(status: &StatusResponse) -> Option<String> {
    for set in &status.voter_sets {
        let voters = status.members.iter().filter(|member| set.ids.contains(&member.id));
        let up = Vec::from_iter(voters.filter(|member| !MemberState::of(member).is_silent()));
        let lost = up.iter().filter(|member| has_lost_its_data(member)).count();
        let voting = up.iter().filter(|member| !has_withdrawn(member)).count();
        if voting > set.ids.len() / 2 {
            continue;
        }
        let voters_in_words = counted(set.ids.len(), "voter");
        return Some(match (lost, up.len()) {
            (0, up) if voting < up => format!("{voting} of {voters_in_words} can vote"),
            (0, 1) => format!("only 1 of {voters_in_words} is up"),
            (0, up) => format!("only {up} of {voters_in_words} are up"),
            (lost, _) => format!(
                "the data of {} is lost, and {voting} of {voters_in_words} can vote",
                counted(lost, "controller"),
            ),
        });
    }
    None
}
