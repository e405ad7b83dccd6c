//! Puts the choice of a client's server into words, for the router's log.
//!
//! The reasons follow the fields of `Preference`, by which a forwarder orders its servers.
//!
//! Terms: sticky in `balancer/rules/forwarding.rs`.

use super::{Candidate, Mode, Preference};
use pilothouse_domain::ids::Zone;

impl Mode {
    /// Says why [`Self::order`] has put the candidate at index `first` before the others.
    pub fn explain(&self, candidates: &[Candidate<'_>], zone: Option<&Zone>, first: usize) -> String {
        if self.primary_index(candidates) == Some(first) {
            let reason = if candidates[first].fails() {
                "it is the last known primary; it fails its health check, but no other server has taken over"
            } else {
                "it is the primary"
            };
            return reason.to_owned();
        }
        let best = candidates[first].preference(zone);
        // This count includes the chosen server itself.
        let mut equals = 0;
        let mut avoided = Vec::new();
        for candidate in candidates {
            match candidate.preference(zone).drawback_against(best) {
                Some(drawback) => avoided.push(format!("{} {drawback}", candidate.backend.address)),
                None => equals += 1,
            }
        }
        let mut reasons = Vec::new();
        if best.fails {
            // A drained server may be healthy, but the list leaves it out.
            reasons.push("all servers in the router's list fail their health check".to_owned());
        }
        reasons.push(match equals {
            1 if avoided.is_empty() => "it is the only server in the router's list".to_owned(),
            1 => "it is the best server".to_owned(),
            _ => format!("it is next in turn among {equals} equal servers"),
        });
        reasons.extend(avoided);
        reasons.join("; ")
    }
}

impl Preference {
    /// The gravest point in which this server is worse than the best one; `None` if they are equal.
    fn drawback_against(self, best: Self) -> Option<&'static str> {
        let points = [
            (self.fails != best.fails, "fails its health check"),
            (self.is_down != best.is_down, "accepts no connections"),
            (self.is_on_drained_host != best.is_on_drained_host, "is drained"),
            (self.lacks_verdict != best.lacks_verdict, "has not been checked yet"),
            (self.is_mute != best.is_mute, "does not answer its clients"),
            (self.is_in_other_zone != best.is_in_other_zone, "is in another zone"),
            (self.affinity != best.affinity, "is not this router's sticky server"),
        ];
        let gravest = points.into_iter().find(|(differs, _)| *differs);
        gravest.map(|(_, drawback)| drawback)
    }
}
