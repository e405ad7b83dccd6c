//! Decides which registrations of routers are accepted. A delayed or repeated registration must not replace a newer
//! one.
//!
//! Two fields order a router's registrations. The *sequence number* keeps increasing across restarts, for as long as
//! the router's data directory exists.
//!
//! Terms: register in `guide/concepts.md`; boot id in `domain/replicated/state/router_record.rs`.

use super::{ClusterState, ROUTERS_MAX, RouterHistory, RouterRecord, SUPERSEDED_BOOTS_MAX};
use crate::identity::ids::BootId;
use crate::list::controller_list::{KEY_BYTES_MAX, KEYS_PER_CONTROLLER_MAX};
use crate::replicated::command::{LABEL_BYTES_MAX, LABELS_MAX, Registration, RegistrationEffect, RegistrationRefusal};
use crate::replicated::feature::{FeatureLevel, SOFTWARE_VERSION_BYTES_MAX};

/// The first sequence number of a router with a new data directory.
const FIRST_SEQUENCE: u64 = 1;

impl ClusterState {
    /// Checks whether [`Change::Register`](crate::command::Change::Register) would accept this registration now. The
    /// leader checks this before it proposes an entry, so that a repeated registration needs no entry.
    ///
    /// # Errors
    /// Returns the [`RegistrationRefusal`] that applying the command would return.
    pub fn judge(&self, registration: &Registration) -> Result<RegistrationEffect, RegistrationRefusal> {
        self.judge_within(registration, ROUTERS_MAX)
    }

    /// Like [`ClusterState::judge`], with another limit for the number of routers.
    pub(crate) fn judge_within(
        &self,
        registration: &Registration,
        routers_max: usize,
    ) -> Result<RegistrationEffect, RegistrationRefusal> {
        self.judge_against(
            registration,
            self.routers.get(&registration.router).as_ref(),
            routers_max,
        )
    }

    /// Judges a registration. `known` is the stored record of the same router.
    fn judge_against(
        &self,
        registration: &Registration,
        known: Option<&RouterRecord<'_>>,
        routers_max: usize,
    ) -> Result<RegistrationEffect, RegistrationRefusal> {
        let router = &registration.router;
        if self.banned.contains(router) {
            return Err(RegistrationRefusal::Banned { router: router.clone() });
        }
        check_limits(registration)?;
        if self.level >= Some(FeatureLevel::FOUR) && registration.labels.len() > LABELS_MAX {
            return Err(over_limit(registration, "the number of labels", LABELS_MAX));
        }
        let Some(known) = known else {
            if self.routers.len() >= routers_max {
                return Err(RegistrationRefusal::Full { limit: routers_max });
            }
            return Ok(RegistrationEffect::New);
        };
        if known.history.superseded_boots.contains(&registration.boot) {
            return Err(RegistrationRefusal::Stale { router: router.clone() });
        }
        // A router stores its sequence number and continues with it after a restart. So a registration with another
        // boot id and no higher number is a delayed one. Only a router with a new data directory starts at 1 again.
        let has_new_data_directory = known.boot != registration.boot && registration.sequence == FIRST_SEQUENCE;
        if has_new_data_directory || known.sequence < registration.sequence {
            return Ok(RegistrationEffect::Updated);
        }
        if known.boot != registration.boot || known.sequence > registration.sequence {
            return Err(RegistrationRefusal::Stale { router: router.clone() });
        }
        if known.registration() == *registration {
            Ok(RegistrationEffect::Unchanged)
        } else {
            Err(RegistrationRefusal::Conflict { router: router.clone() })
        }
    }

    /// Judges a registration, and stores it unless it is rejected or unchanged.
    pub(super) fn register(&mut self, registration: &Registration) -> Result<RegistrationEffect, RegistrationRefusal> {
        let before = self.routers.get(&registration.router);
        let registered = self.judge_against(registration, before.as_ref(), ROUTERS_MAX)?;
        if registered == RegistrationEffect::Unchanged {
            return Ok(registered);
        }
        // The notes are what controllers have observed of the router, and outlast a new registration. A router that
        // registers counts as knowing the present members, up to the highest id.
        let mut notes = before.as_ref().map(|before| before.notes).unwrap_or_default();
        if self.takes_notes() {
            notes.newest_controller = self.newest_controller();
        }
        let history = RouterHistory {
            registered_ms: before
                .as_ref()
                .map_or(self.time_ms, |before| before.history.registered_ms),
            updated_ms: self.time_ms,
            superseded_boots: before.map_or_else(Vec::new, |before| superseded_boots(before, registration.boot)),
        };
        self.routers.insert_with(registration, &history, &notes);
        Ok(registered)
    }
}

/// Returns the earlier boot ids of a router, after it has registered with `boot`.
fn superseded_boots(record: RouterRecord<'_>, boot: BootId) -> Vec<BootId> {
    let mut boots = record.history.superseded_boots;
    if record.boot != boot {
        boots.push(record.boot);
    }
    let excess = boots.len().saturating_sub(SUPERSEDED_BOOTS_MAX);
    boots.split_off(excess)
}

fn check_limits(registration: &Registration) -> Result<(), RegistrationRefusal> {
    let label_bytes: usize = registration
        .labels
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if label_bytes > LABEL_BYTES_MAX {
        return Err(over_limit(registration, "the size of the labels", LABEL_BYTES_MAX));
    }
    if registration.keys.len() > KEYS_PER_CONTROLLER_MAX {
        return Err(over_limit(
            registration,
            "the number of public keys",
            KEYS_PER_CONTROLLER_MAX,
        ));
    }
    if registration.keys.iter().any(|key| key.bytes.len() > KEY_BYTES_MAX) {
        return Err(over_limit(registration, "the size of a public key", KEY_BYTES_MAX));
    }
    if registration.software_version.len() > SOFTWARE_VERSION_BYTES_MAX {
        return Err(over_limit(
            registration,
            "the software version",
            SOFTWARE_VERSION_BYTES_MAX,
        ));
    }
    Ok(())
}

fn over_limit(registration: &Registration, what: &'static str, limit: usize) -> RegistrationRefusal {
    RegistrationRefusal::OverLimit {
        router: registration.router.clone(),
        what,
        limit,
    }
}
