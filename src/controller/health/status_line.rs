//! The one-line status of a controller, for its service manager.

use crate::cluster::serving::Serving;
use crate::list_publisher::ListPublisher;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::text::counted;
use pilothouse_raft::RaftRole;

/// The state of a controller at one moment.
#[derive(Debug, Clone)]
struct Summary {
    member: bool,
    removed: bool,
    role: RaftRole,
    leader: Option<ControllerId>,
    list: Option<ListVersion>,
    voters: usize,
    sessions: usize,
}

pub(crate) fn line(serving: &Serving, publisher: &ListPublisher) -> String {
    let node = serving.node();
    if node.have_files_returned() && !serving.is_removed() {
        return "running from memory only, until it is restarted".to_owned();
    }
    if node.lost_file().is_some() && !serving.is_removed() {
        return "running from memory only, because its data is lost".to_owned();
    }
    let voters = node.read(|state| {
        state
            .membership
            .as_ref()
            .map_or(0, |applied| applied.membership.voters().len())
    });
    let summary = Summary {
        member: node.me().cluster.is_some(),
        removed: serving.is_removed(),
        role: node.status().role,
        leader: serving.leader().leader,
        list: publisher.newest().map(|newest| newest.held().list.version()),
        voters,
        sessions: publisher.session_count(),
    };
    summary.to_string()
}

impl std::fmt::Display for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.removed {
            return f.write_str("removed from its cluster; it can be stopped");
        }
        if !self.member {
            return f.write_str("blank: belongs to no cluster yet");
        }
        f.write_str(self.role.as_str())?;
        match (self.role, self.leader) {
            (RaftRole::Leader, _) => {}
            (_, Some(leader)) => write!(f, " of controller {leader}")?,
            (_, None) => f.write_str(", no leader known")?,
        }
        match self.list {
            Some(version) => write!(f, ", list {version}")?,
            None => f.write_str(", no list yet")?,
        }
        write!(
            f,
            ", {}, {}",
            counted(self.voters, "voter"),
            counted(self.sessions, "session")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::controller_list::Epoch;

    #[test]
    fn shows_role_leader_list_and_session_counts() {
        let version = ListVersion {
            epoch: Epoch::FIRST,
            index: 7,
        };
        let summary = Summary {
            member: true,
            removed: false,
            role: RaftRole::Follower,
            leader: ControllerId::new(2),
            list: Some(version),
            voters: 3,
            sessions: 1,
        };
        assert_eq!(
            summary.to_string(),
            "follower of controller 2, list 1.7, 3 voters, 1 session"
        );
        let leads = Summary {
            role: RaftRole::Leader,
            leader: ControllerId::new(1),
            sessions: 0,
            ..summary.clone()
        };
        assert_eq!(leads.to_string(), "leader, list 1.7, 3 voters, 0 sessions");
        let alone = Summary {
            role: RaftRole::Candidate,
            leader: None,
            list: None,
            ..summary.clone()
        };
        assert_eq!(
            alone.to_string(),
            "candidate, no leader known, no list yet, 3 voters, 1 session"
        );
        assert_eq!(
            Summary {
                member: false,
                ..summary.clone()
            }
            .to_string(),
            "blank: belongs to no cluster yet"
        );
        assert!(
            Summary {
                removed: true,
                ..summary
            }
            .to_string()
            .starts_with("removed")
        );
    }
}
