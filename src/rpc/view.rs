//! How current a response to an operator is, given the role of the controller that responded.
//!
//! A response states its *view*: which controller's knowledge it shows, that controller's role, and the time since its
//! last contact with the leader.

use pilothouse_domain::text::time_span;
use pilothouse_proto::admin;

/// The role of the controller that responded, in order of increasing reliability.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Respondent {
    /// It has not joined a cluster.
    Blank,
    /// It was removed, so its state ends at that time.
    Removed,
    /// It has no contact with a leader, so its state may be outdated.
    WithoutLeader,
    /// It states no role, or one that this build does not know.
    Unstated,
    /// It has contact with the leader but could not ask it, so the latest changes may be missing.
    Follower,
    /// It is the leader, which a majority confirmed.
    Leader,
}

impl Respondent {
    /// Stable code. New ones are added; existing ones never change.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The role with this code; [`Respondent::Unstated`] if it is unknown.
    pub fn from_name(name: &str) -> Self {
        name.parse().unwrap_or(Self::Unstated)
    }

    /// Whether the controller is the leader, or has contact with it. A follower's response may still lack the latest
    /// changes.
    pub const fn is_current(self) -> bool {
        matches!(self, Self::Follower | Self::Leader)
    }

    /// A warning that the response of this controller may be outdated; `None` for the leader, and for an unstated role.
    /// `leader_heard_ms` is the time since the controller's last contact with a leader, or `None` if it had none.
    pub fn warning(self, controller: Option<u64>, leader_heard_ms: Option<u64>) -> Option<String> {
        let who = match controller {
            None | Some(0) => "the controller that responded".to_owned(),
            Some(id) => format!("controller {id}"),
        };
        let heard = match leader_heard_ms {
            None => "no contact since its start".to_owned(),
            Some(ms) => format!("last contact {} ago", time_span(ms)),
        };
        Some(match self {
            Self::Leader | Self::Unstated => return None,
            Self::Follower => format!("{who} could not reach its leader: the latest changes may be missing"),
            Self::WithoutLeader => format!("{who} has no leader ({heard}): its data may be outdated"),
            Self::Removed => format!("{who} was removed from the cluster: it shows the state from before its removal"),
            Self::Blank => format!("{who} is blank: it has not joined a cluster yet"),
        })
    }
}

/// A response with the state of the cluster.
pub trait HasView {
    fn respondent(&self) -> Respondent {
        self.view()
            .map_or(Respondent::Unstated, |view| Respondent::from_name(&view.respondent))
    }

    /// The last log entry that the responding controller has applied; 0 if the response does not say.
    fn applied_index(&self) -> u64 {
        0
    }

    /// Whether the responding controller tries to form the cluster, and so knows best what prevents that.
    fn is_founding(&self) -> bool {
        false
    }

    /// The view as it was stated.
    fn view(&self) -> Option<&admin::View>;
}

pub(crate) fn warning_of(answer: &impl HasView) -> Option<String> {
    let view = answer.view().cloned().unwrap_or_default();
    answer.respondent().warning(Some(view.controller), view.leader_heard_ms)
}

impl HasView for admin::StatusResponse {
    fn applied_index(&self) -> u64 {
        let own = self.members.iter().find(|member| member.id == self.answered_by);
        own.map_or(0, |member| member.applied_index)
    }

    fn is_founding(&self) -> bool {
        self.founding_obstacle
            .as_ref()
            .is_some_and(|obstacle| obstacle.from_first_founder)
    }

    fn view(&self) -> Option<&admin::View> {
        self.view.as_ref()
    }
}

impl HasView for admin::ListRoutersResponse {
    fn view(&self) -> Option<&admin::View> {
        self.view.as_ref()
    }
}

impl HasView for admin::UpgradeResponse {
    fn view(&self) -> Option<&admin::View> {
        self.view.as_ref()
    }
}

impl HasView for admin::RouterSummary {
    fn view(&self) -> Option<&admin::View> {
        self.view.as_ref()
    }
}

impl HasView for admin::ListTokensResponse {
    fn view(&self) -> Option<&admin::View> {
        self.view.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn respondents_are_ordered_by_reliability() {
        let names = ["blank", "removed", "without_leader", "unstated", "follower", "leader"];
        let respondents = names.map(Respondent::from_name);
        assert!(respondents.is_sorted());
        assert_eq!(respondents.map(Respondent::as_str), names);
        assert_eq!(Respondent::from_name("of a later build"), Respondent::Unstated);
    }
}
