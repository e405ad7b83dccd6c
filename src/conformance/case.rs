//! The cases with their names and expectations, and which routers they apply to.
//!
//! A *case* is one way in which fake controllers misbehave towards the router under test.
//!
//! Terms: retired, seed, verdict in `guide/concepts.md`; outsider in `router/sessions/migration.rs`.

use std::str::FromStr;

use strum::{Display, EnumMessage, IntoStaticStr, VariantArray};

use pilothouse_domain::endpoint::Scheme;

/// The protocol that a router speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Protocol 2, whose lists name controllers and services.
    Structured,
    /// Protocol 1 in a `Session` call. Its lists have plain addresses.
    Flat,
    /// Protocol 1 through the `Watch` call, in which the router only receives lists.
    Watch,
}

impl Dialect {
    pub(super) const fn protocol(self) -> u32 {
        match self {
            Self::Structured => 2,
            Self::Flat | Self::Watch => 1,
        }
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Structured => "protocol 2",
            Self::Flat => "protocol 1",
            Self::Watch => "protocol 1, by Watch",
        }
    }
}

/// A way in which a controller may misbehave, and what is expected of the router then.
///
/// The cases run in this order. Those about signatures come last, because a router that holds a signed list refuses
/// unsigned ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumMessage, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Case {
    #[strum(message = "refuses a list without controllers, keeps its own, reconnects")]
    EmptyList,
    #[strum(message = "refuses controllers without endpoints, keeps its list, reconnects")]
    NoEndpoints,
    #[strum(message = "refuses a version below the held one, keeps its list, reconnects")]
    OlderVersion,
    #[strum(message = "still holds its list after a restart, and refuses an older one")]
    OlderAfterRestart,
    #[strum(message = "refuses its own version with other content, keeps its list, reconnects")]
    SameVersionOtherContent,
    #[strum(message = "refuses a list of another cluster, keeps its list, reconnects")]
    ForeignCluster,
    #[strum(message = "refuses two controllers with one id, keeps its list, reconnects")]
    DuplicateIds,
    #[strum(message = "refuses a list above 192 KiB and a message above 256 KiB, keeps its list, reconnects")]
    Oversized,
    #[strum(message = "refuses a truncated list, keeps its own, reconnects")]
    Truncated,
    #[strum(message = "refuses an encoding that it does not know, keeps its list, reconnects")]
    UnknownEncoding,
    #[strum(message = "holds the newest of many lists in the end, and keeps answering")]
    EndlessUpdates,
    /// The outsider's list drops all controllers that the router knows.
    #[strum(message = "does not adopt an outsider's list while a member answers")]
    RemovesAllKnown,
    /// A newer, valid list whose controllers do not answer.
    #[strum(message = "adopts the list, returns to its seed, and accepts a better list there")]
    DeadControllers,
    #[strum(message = "ends a session whose protocol it did not offer, keeps its list, reconnects")]
    BadWelcome,
    #[strum(message = "refuses a late message of an older leader, keeps the newer list, reconnects")]
    LateOldLeader,
    #[strum(message = "ends a session without messages, and reconnects with its list")]
    Silence,
    #[strum(message = "ends a session whose message never ends, and reconnects with its list")]
    HalfMessages,
    #[strum(message = "accepts newer lists from one member while another one never answers")]
    MuteMember,
    /// A list of one dead controller that also retires the router's seed.
    #[strum(
        message = "refuses a list with only a dead controller, or returns to its seed and accepts a better list there"
    )]
    #[strum(serialize = "removes-everybody")]
    RemovesAll,
    #[strum(message = "the same when the list also retires the controller that offers it")]
    RemovesItsSender,
    #[strum(message = "connects to a member although a controller without an id serves it")]
    AnonymousController,
    #[strum(message = "does not adopt a retired controller's list while a member answers")]
    RetiredController,
    #[strum(message = "refuses versions that leave no room for newer ones, keeps its list, reconnects")]
    LastVersions,
    #[strum(message = "holds a list that two controllers signed, and refuses an unsigned one")]
    UnsignedAfterSigned,
    #[strum(message = "refuses a newer list that one controller signed, also as its only voter")]
    OneSignature,
    #[strum(message = "counts two signatures by one controller as one, whatever id they state")]
    OneSignerTwice,
    #[strum(message = "does not count a signature whose certificate has an unknown issuer")]
    ForeignSigner,
    #[strum(message = "does not count a signature whose certificate has expired")]
    ExpiredSigner,
    #[strum(message = "does not count the signatures of another list")]
    MovedSignatures,
    #[strum(
        message = "refuses an epoch eleven months ahead if it holds a signed list, else accepts the lists after it"
    )]
    DistantEpoch,
    #[strum(message = "adopts a list that lacks a service, but gives the service up only once it is retired")]
    MissingService,
    #[strum(message = "keeps a service whose addresses all fail, and takes no address from a verdict")]
    LyingVerdicts,
    #[strum(message = "registers again in every session, because the cluster may have lost its record")]
    LostRecord,
}

impl Case {
    /// All cases, in the order in which they run.
    pub const ALL: &'static [Self] = Self::VARIANTS;

    /// The stable name. Names are added, never changed.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// What the router must do to pass.
    pub fn expected(self) -> &'static str {
        self.get_message().unwrap_or_default()
    }

    pub(super) const fn is_about_signatures(self) -> bool {
        matches!(
            self,
            Self::UnsignedAfterSigned
                | Self::OneSignature
                | Self::OneSignerTwice
                | Self::ForeignSigner
                | Self::ExpiredSigner
                | Self::MovedSignatures
        )
    }

    /// Why the case does not apply to a router with this protocol and transport; `None` if it does.
    pub(super) const fn not_applicable_reason(self, dialect: Dialect, scheme: Scheme) -> Option<&'static str> {
        if self.is_about_signatures() && matches!(scheme, Scheme::Plain) {
            return Some("lists are not signed over plain text");
        }
        match (dialect, self) {
            (Dialect::Structured, _) => None,
            _ if self.is_about_signatures() => Some("lists of protocol 1 are not signed"),
            (_, Self::RemovesAll | Self::RemovesItsSender | Self::RetiredController) => {
                Some("lists of protocol 1 retire no controller")
            }
            (_, Self::AnonymousController) => Some("controllers of protocol 1 need no id"),
            (_, Self::NoEndpoints | Self::DuplicateIds) => Some("lists of protocol 1 have addresses, not controllers"),
            (_, Self::MissingService | Self::LyingVerdicts) => Some("lists of protocol 1 have no services"),
            (_, Self::LostRecord) => Some("a router of protocol 1 need not register again"),
            (_, Self::ForeignCluster) => Some("lists of protocol 1 name no cluster"),
            (
                _,
                Self::OlderVersion
                | Self::OlderAfterRestart
                | Self::SameVersionOtherContent
                | Self::LateOldLeader
                | Self::RemovesAllKnown
                | Self::LastVersions
                | Self::DistantEpoch,
            ) => Some("a router of protocol 1 does not report which version it holds"),
            (Dialect::Watch, Self::BadWelcome | Self::Silence | Self::HalfMessages) => {
                Some("Watch has no welcome and no heartbeats")
            }
            _ => None,
        }
    }
}

impl FromStr for Case {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL
            .iter()
            .copied()
            .find(|case| case.name() == name)
            .ok_or_else(|| {
                let names: Vec<_> = Self::ALL.iter().map(|case| case.name()).collect();
                format!("unknown case; choose all, or some of: {}", names.join(", "))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_case_has_a_unique_name_that_parses() {
        for case in Case::ALL.iter().copied() {
            assert_eq!(case.name().parse(), Ok(case));
            assert!(
                case.name().chars().all(|c| c.is_ascii_lowercase() || c == '-'),
                "{case}"
            );
            assert_eq!(case.not_applicable_reason(Dialect::Structured, Scheme::Tls), None);
        }
        assert!("nonsense".parse::<Case>().unwrap_err().contains("empty-list"));
    }
}
