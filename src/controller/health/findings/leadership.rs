//! Reports a missing leader: a follower without contact to a leader, or a leader without contact to a majority.

use std::time::Duration;

use super::Patience;
use crate::cluster::context::ControllerContext;
use crate::cluster::serving::Serving;
use crate::transport::peers::count_request;
use pilothouse_domain::debounce::{Debounce, DebounceDelays};
use pilothouse_domain::ids::ControllerId;
use pilothouse_ops::events::Event;

/// Whether a leader is missing.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    missing: Debounce,
    /// Members that did not respond when the leader was found missing.
    silent: Vec<ControllerId>,
}

impl Leadership {
    pub(super) async fn look(
        &mut self,
        serving: &Serving,
        context: &ControllerContext,
        now: Duration,
        patience: &Patience,
    ) -> Option<Event> {
        // This controller has lost a file of its log, and takes no part in Raft. The others may well have a leader, and
        // the finding's advice to start controllers would be dangerous.
        if serving.node().lost_file().is_some() {
            return None;
        }
        let me = serving.node().me();
        // A controller that belongs to no cluster, or was removed, needs no leader.
        let by = me.id.filter(|_| me.cluster.is_some() && !serving.is_removed())?;
        // A leader names itself as the leader only while a majority responds to it.
        let missing = serving.leader().leader.is_none();
        let delays = DebounceDelays {
            begins_after: patience.no_leader,
            ends_after: Duration::ZERO,
        };
        let was_reported = self.missing.lasts();
        // `look` records this observation, and returns whether the leader has been missing for long enough.
        if !self.missing.look(missing, now, delays) {
            return None;
        }
        if !was_reported {
            let answers = context.ask_members(count_request()).await;
            self.silent = answers
                .into_iter()
                .filter(|(_, answer)| answer.is_none())
                .map(|(id, _)| id)
                .collect();
        }
        let silent = self.silent.clone();
        let leads = serving.node().status().leads();
        Some(if leads {
            Event::QuorumLost { silent }
        } else {
            Event::NoLeader { by, silent }
        })
    }
}
