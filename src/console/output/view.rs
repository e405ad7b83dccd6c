//! States how current a response is. It depends on the controller that responded. The JSON field names are stable.

use serde::Serialize;

use pilothouse_rpc::view::{HasView, Respondent};

/// The field `view` in every JSON output that shows the cluster.
#[derive(Debug, Clone, Serialize)]
pub struct View {
    /// Id of the controller that responded; `null` if it has none or runs an older build.
    pub controller: Option<u64>,
    /// State of that controller: `leader`, `follower` (its leader did not respond), `without_leader`, `removed` or
    /// `blank` (it has not joined a cluster); `unstated` if it runs an older build.
    pub respondent: &'static str,
    /// Milliseconds since its last contact with the leader (of a leader: with a majority); `null` if it had none since
    /// its start.
    pub leader_heard_ms: Option<u64>,
    /// Whether the response came from the leader, and a majority confirmed that leader at that moment.
    pub current: bool,
}

impl View {
    pub fn of(answer: &impl HasView) -> Self {
        let respondent = answer.respondent();
        let stated = answer.view();
        Self {
            controller: stated.map(|view| view.controller).filter(|id| *id > 0),
            respondent: respondent.as_str(),
            leader_heard_ms: stated.and_then(|view| view.leader_heard_ms),
            current: respondent == Respondent::Leader,
        }
    }

    /// A warning that the data may be outdated; `None` if it is current.
    pub(crate) fn warning(&self) -> Option<String> {
        Respondent::from_name(self.respondent).warning(self.controller, self.leader_heard_ms)
    }

    /// Whether the controller that responded is not a member of a cluster.
    pub fn is_outside(&self) -> bool {
        matches!(
            Respondent::from_name(self.respondent),
            Respondent::Blank | Respondent::Removed
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_proto::admin;

    #[test]
    fn warns_unless_a_confirmed_leader_or_an_older_build_responded() {
        let of = |respondent: &str| {
            let view = admin::View {
                controller: 2,
                respondent: respondent.into(),
                leader_heard_ms: Some(12_000),
            };
            View::of(&admin::ListRoutersResponse {
                view: Some(view),
                ..Default::default()
            })
        };
        assert!(of("leader").warning().is_none() && of("leader").current);
        let older = View::of(&admin::ListRoutersResponse::default());
        assert!(older.warning().is_none() && !older.current);
        for (respondent, expected) in [
            ("follower", "controller 2 could not reach its leader"),
            ("without_leader", "controller 2 has no leader (last contact 12 s ago)"),
            ("removed", "controller 2 was removed from the cluster"),
            ("blank", "controller 2 is blank"),
        ] {
            let view = of(respondent);
            assert!(
                view.warning().unwrap().starts_with(expected) && !view.current,
                "{view:?}"
            );
            assert_eq!(view.is_outside(), ["removed", "blank"].contains(&respondent));
        }
    }
}
