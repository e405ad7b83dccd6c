//! Access control: one table with every RPC of every service. RPCs that are not in the table are rejected.
//!
//! The transport has verified the [`Caller`] before. Whether a router or a controller sends messages only in its own
//! name depends on the message: see [`Caller::may_speak_for_router`], and `raft::identity` for headers between
//! controllers.

use super::certificates::Lapsed;
use crate::identity::ids::{ControllerId, RouterId};
use crate::identity::principal::{Principal, Role};

/// The verified identity of the other side of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// Plain text, if the configuration allows it. The caller is not verified and may call everything.
    Plain,
    /// The unix socket, which only the controller's own user can open, with the user id that the system reports.
    Local(u32),
    /// TLS without a client certificate.
    Anonymous,
    /// TLS with a verified certificate: its identity and its issue time in seconds since 1970.
    Verified(Principal, u64),
    /// TLS with a router's certificate that has expired, or whose issuer was replaced. It has no role.
    Lapsed(Box<Lapsed>),
}

/// Identifies a certificate. A router can have several, and a ban may reject only the older ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bearer {
    /// The identity in the certificate.
    pub role: Role,
    /// Issue time in seconds since 1970.
    pub made_s: u64,
}

impl Caller {
    /// The verified certificate, if there is one.
    pub fn bearer(&self) -> Option<Bearer> {
        match self {
            Self::Verified(principal, made_s) => Some(Bearer {
                role: principal.role.clone(),
                made_s: *made_s,
            }),
            Self::Plain | Self::Local(_) | Self::Anonymous | Self::Lapsed(_) => None,
        }
    }

    /// The role of a verified certificate.
    pub const fn role(&self) -> Option<&Role> {
        match self {
            Self::Verified(principal, _) => Some(&principal.role),
            Self::Plain | Self::Local(_) | Self::Anonymous | Self::Lapsed(_) => None,
        }
    }

    /// The issue time of a verified certificate, in seconds since 1970.
    pub const fn made_s(&self) -> Option<u64> {
        match self {
            Self::Verified(_, made_s) => Some(*made_s),
            Self::Plain | Self::Local(_) | Self::Anonymous | Self::Lapsed(_) => None,
        }
    }

    /// Whether the caller came over TLS without a valid certificate.
    pub const fn is_stranger(&self) -> bool {
        matches!(self, Self::Anonymous | Self::Lapsed(_))
    }

    /// Whether the caller may send messages in the name of this router.
    pub fn may_speak_for_router(&self, router: &RouterId) -> bool {
        match self {
            Self::Plain => true,
            Self::Verified(
                Principal {
                    role: Role::Router(own),
                    ..
                },
                _,
            ) => own == router,
            _ => false,
        }
    }

    /// Whether the caller may send messages in the name of this controller.
    pub fn may_speak_for_controller(&self, id: ControllerId) -> bool {
        match self {
            Self::Plain => true,
            Self::Verified(
                Principal {
                    role: Role::Controller(own),
                    ..
                },
                _,
            ) => *own == id,
            _ => false,
        }
    }
}

impl std::fmt::Display for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Plain => f.write_str("a plain-text caller"),
            Self::Local(uid) => write!(f, "uid {uid}"),
            Self::Anonymous => f.write_str("a caller without a certificate"),
            Self::Verified(principal, _) => principal.fmt(f),
            Self::Lapsed(lapsed) => write!(f, "router {} with a lapsed certificate", lapsed.router),
        }
    }
}

/// The callers that may use an RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Every caller, even without a certificate: for enrolment and health checks.
    Anyone,
    /// Callers with any verified certificate, and the local socket.
    Identified,
    /// Routers, each in its own name.
    Router,
    /// Controllers, each under its own id, even if it is unknown here: a controller that was offline must accept a
    /// leader that was added meanwhile.
    Controller,
    /// Controllers that are members according to the state that is applied here.
    Member,
    /// Operators, the local socket, and controllers that forward an operator's request.
    Admin,
    /// The callers of `Admin`, and viewers: for RPCs that change nothing.
    Viewer,
}

/// The only RPC for routers that a lapsed certificate may call.
const RENEW: &str = "/pilothouse.enrolment.v1.Enrolment/Renew";

/// Every RPC and its access rule.
pub const TABLE: &[(&str, Access)] = &[
    ("/pilothouse.router.v1.RouterControl/Register", Access::Router),
    ("/pilothouse.router.v1.RouterControl/Session", Access::Router),
    ("/pilothouse.router.v1.RouterControl/Watch", Access::Router),
    ("/pilothouse.enrolment.v1.Enrolment/Trust", Access::Anyone),
    ("/pilothouse.enrolment.v1.Enrolment/Enroll", Access::Anyone),
    ("/pilothouse.enrolment.v1.Enrolment/Accept", Access::Anyone),
    (RENEW, Access::Router),
    ("/pilothouse.peer.v1.RaftPeer/Identify", Access::Controller),
    ("/pilothouse.peer.v1.RaftPeer/Enlist", Access::Controller),
    ("/pilothouse.peer.v1.RaftPeer/Append", Access::Controller),
    ("/pilothouse.peer.v1.RaftPeer/Vote", Access::Controller),
    ("/pilothouse.peer.v1.RaftPeer/PreVote", Access::Controller),
    ("/pilothouse.peer.v1.RaftPeer/TransferLeader", Access::Controller),
    ("/pilothouse.peer.v1.RaftPeer/SnapshotPiece", Access::Controller),
    ("/pilothouse.relay.v1.Relay/Register", Access::Member),
    ("/pilothouse.relay.v1.Relay/Sessions", Access::Member),
    ("/pilothouse.relay.v1.Relay/Removed", Access::Controller),
    ("/pilothouse.relay.v1.Relay/RedeemToken", Access::Member),
    ("/pilothouse.relay.v1.Relay/Checkpoints", Access::Member),
    ("/pilothouse.relay.v1.Relay/TryLevel", Access::Member),
    ("/pilothouse.relay.v1.Relay/Events", Access::Member),
    ("/pilothouse.relay.v1.Relay/Endorse", Access::Member),
    ("/pilothouse.relay.v1.Relay/Membership", Access::Controller),
    ("/pilothouse.relay.v1.Relay/ResetTrust", Access::Member),
    ("/pilothouse.relay.v1.Relay/TryService", Access::Member),
    ("/pilothouse.relay.v1.Relay/Dial", Access::Member),
    ("/pilothouse.relay.v1.Relay/ExchangeChecks", Access::Member),
    ("/pilothouse.relay.v1.Relay/RegisterMany", Access::Member),
    ("/pilothouse.admin.v1.Admin/Status", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/Change", Access::Admin),
    ("/pilothouse.admin.v1.Admin/Transfer", Access::Admin),
    ("/pilothouse.admin.v1.Admin/ListRouters", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/ForgetRouter", Access::Admin),
    ("/pilothouse.admin.v1.Admin/AllowRouter", Access::Admin),
    ("/pilothouse.admin.v1.Admin/BanAdmin", Access::Admin),
    ("/pilothouse.admin.v1.Admin/CreateToken", Access::Admin),
    ("/pilothouse.admin.v1.Admin/Upgrade", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/FinalizeUpgrade", Access::Admin),
    ("/pilothouse.admin.v1.Admin/Events", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/ResetTime", Access::Admin),
    ("/pilothouse.admin.v1.Admin/SaveSnapshot", Access::Admin),
    ("/pilothouse.admin.v1.Admin/ResetTrust", Access::Admin),
    ("/pilothouse.admin.v1.Admin/FindRouters", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/SummarizeRouters", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/WatchRouters", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/DiagnoseRouter", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/ListTokens", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/Inspect", Access::Viewer),
    ("/pilothouse.admin.v1.Admin/ForgetRouters", Access::Admin),
    ("/pilothouse.admin.v1.Admin/PlanChange", Access::Admin),
    ("/pilothouse.admin.v1.Admin/Drain", Access::Admin),
    ("/pilothouse.admin.v1.Admin/DefineService", Access::Admin),
    ("/pilothouse.admin.v1.Admin/RetireService", Access::Admin),
    ("/pilothouse.admin.v1.Admin/MoveSessions", Access::Admin),
    ("/pilothouse.admin.v1.Admin/RevokeToken", Access::Admin),
    ("/pilothouse.admin.v1.Admin/SetLogFilter", Access::Admin),
    ("/pilothouse.admin.v1.Admin/InstallCertificates", Access::Admin),
    ("/grpc.health.v1.Health/Check", Access::Anyone),
    ("/grpc.health.v1.Health/Watch", Access::Identified),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Access::Identified,
    ),
    (
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        Access::Identified,
    ),
];

/// The access rule of an RPC, given its path (`/package.Service/Method`).
pub fn access(path: &str) -> Option<Access> {
    TABLE
        .iter()
        .find(|(known, _)| *known == path)
        .map(|(_, access)| *access)
}

/// Why a call is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum Denial {
    /// The table does not contain the RPC.
    #[error("this port has no such RPC")]
    #[strum(serialize = "unknown_rpc")]
    Unknown,
    /// The RPC requires a certificate.
    #[error("this RPC requires a client certificate")]
    NoCertificate,
    /// The certificate has the wrong role.
    #[error("this RPC is for {} certificates", role_name(*.0))]
    WrongRole(Access),
    /// The controller was removed from the cluster.
    #[error("this controller was removed from the cluster, so its certificate is no longer accepted")]
    Retired,
    /// The router or the operator was banned.
    #[error("the owner of this certificate is banned from the cluster")]
    Banned,
    /// The router was banned, and has a newer certificate.
    #[error("this certificate is older than the ban of its router and is no longer accepted")]
    Replaced,
    /// The controller has not joined the cluster yet.
    #[error("this controller is not a member of the cluster yet")]
    NotAMember,
    /// The certificate is only good for its own renewal.
    #[error("this certificate has expired or is not valid yet, or its CA was replaced")]
    Lapsed,
}

impl Denial {
    /// Stable code. New ones are added; existing ones never change.
    pub fn code(self) -> &'static str {
        self.into()
    }

    /// What the caller or the operator can do.
    pub const fn hint(self) -> &'static str {
        match self {
            Self::Unknown => "check the port: the peer, router and admin services use different ports",
            Self::NoCertificate => {
                "present a certificate; `pilothouse pki issue` or `pilothouse router enroll` makes one"
            }
            Self::WrongRole(_) => "use a certificate of the right role, or another port",
            Self::Retired => "add it again as a new controller, under a new id and with a new certificate",
            Self::NotAMember => "an invited controller joins by itself; add any other with `pilothouse cluster add`",
            Self::Lapsed => "a router with renew_certificate = true renews it by itself; enroll any other again",
            Self::Banned => {
                "if it was stolen, get a new one (`pilothouse help security`); else ask for `pilothouse routers unban` \
                 or `admins unban`"
            }
            Self::Replaced => {
                "if this is the right router, create a new token, and run `pilothouse router enroll --again` on its host"
            }
        }
    }
}

const fn role_name(access: Access) -> &'static str {
    match access {
        Access::Router => "router",
        Access::Controller | Access::Member => "controller",
        Access::Admin => "admin",
        Access::Viewer => "admin or viewer",
        Access::Anyone | Access::Identified => "verified",
    }
}

/// Reasons in the applied state to reject an identity. An unknown identity is not rejected, because a controller that
/// was offline must accept a leader that was added meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IdentityStatus {
    /// The id of a removed controller.
    pub retired: bool,
    /// The id of a controller that was never a member according to the state that is applied here. It may be joining.
    pub joining: bool,
    /// A banned router or operator.
    pub banned: bool,
    /// A router's certificate from before its ban, if the router has a newer one.
    pub replaced: bool,
}

/// Decides whether a caller may call an RPC, and returns the RPC's rule. `status` is what the applied state says about
/// the caller's identity.
pub fn judge(path: &str, caller: &Caller, status: IdentityStatus) -> Result<Access, Denial> {
    // The renewal itself checks for a ban, in `grace::Policy::renews`.
    if matches!(caller, Caller::Lapsed(_)) && path == RENEW {
        return Ok(Access::Router);
    }
    grant(access(path).ok_or(Denial::Unknown)?, caller, status)
}

/// Decides whether a caller meets an access rule.
pub fn grant(access: Access, caller: &Caller, status: IdentityStatus) -> Result<Access, Denial> {
    if status.retired {
        return Err(Denial::Retired);
    }
    if status.banned {
        return Err(Denial::Banned);
    }
    if status.replaced {
        return Err(Denial::Replaced);
    }
    let role = match (access, caller) {
        (Access::Anyone, _) | (_, Caller::Plain) => return Ok(access),
        (Access::Identified | Access::Admin | Access::Viewer, Caller::Local(_)) => return Ok(access),
        (_, Caller::Anonymous) => return Err(Denial::NoCertificate),
        (_, Caller::Lapsed(_)) => return Err(Denial::Lapsed),
        (_, Caller::Local(_)) => return Err(Denial::WrongRole(access)),
        (_, Caller::Verified(principal, _)) => &principal.role,
    };
    if status.joining && matches!(access, Access::Member | Access::Admin | Access::Viewer) {
        return Err(Denial::NotAMember);
    }
    let allowed = match access {
        Access::Anyone | Access::Identified => true,
        Access::Router => matches!(role, Role::Router(_)),
        Access::Controller | Access::Member => matches!(role, Role::Controller(_)),
        Access::Admin => matches!(role, Role::Admin(_) | Role::Controller(_)),
        Access::Viewer => !matches!(role, Role::Router(_)),
    };
    if allowed {
        Ok(access)
    } else {
        Err(Denial::WrongRole(access))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verified(text: &str) -> Caller {
        Caller::Verified(text.parse().unwrap(), 0)
    }

    #[test]
    fn table_contains_each_rpc_once() {
        for (at, (path, _)) in TABLE.iter().enumerate() {
            assert!(TABLE[at + 1..].iter().all(|(other, _)| other != path), "{path}");
        }
    }

    #[test]
    fn each_access_rule_admits_only_its_callers() {
        let of = |wanted: Access| TABLE.iter().find(|(_, access)| *access == wanted).unwrap().0;
        let callers = [
            verified("spiffe://x/controller/1"),
            verified("spiffe://x/router/r"),
            verified("spiffe://x/admin/a"),
            Caller::Local(0),
            Caller::Anonymous,
            Caller::Plain,
        ];
        let allowed = |access| {
            callers
                .each_ref()
                .map(|caller| judge(of(access), caller, IdentityStatus::default()).is_ok())
        };
        assert_eq!(allowed(Access::Anyone), [true; 6]);
        assert_eq!(allowed(Access::Identified), [true, true, true, true, false, true]);
        assert_eq!(allowed(Access::Router), [false, true, false, false, false, true]);
        assert_eq!(allowed(Access::Controller), [true, false, false, false, false, true]);
        assert_eq!(allowed(Access::Member), [true, false, false, false, false, true]);
        assert_eq!(allowed(Access::Admin), [true, false, true, true, false, true]);
        assert_eq!(allowed(Access::Viewer), [true, false, true, true, false, true]);
        assert_eq!(
            judge("/x.Y/Z", &Caller::Plain, IdentityStatus::default()),
            Err(Denial::Unknown)
        );
    }

    #[test]
    fn removed_and_banned_callers_may_call_nothing() {
        for (path, _) in TABLE {
            let retired = IdentityStatus {
                retired: true,
                ..IdentityStatus::default()
            };
            assert_eq!(
                judge(path, &verified("spiffe://x/controller/1"), retired),
                Err(Denial::Retired)
            );
            let banned = IdentityStatus {
                banned: true,
                ..IdentityStatus::default()
            };
            assert_eq!(
                judge(path, &verified("spiffe://x/router/r"), banned),
                Err(Denial::Banned)
            );
            let replaced = IdentityStatus {
                replaced: true,
                ..IdentityStatus::default()
            };
            assert_eq!(
                judge(path, &verified("spiffe://x/router/r"), replaced),
                Err(Denial::Replaced)
            );
        }
    }

    #[test]
    fn lapsed_certificate_adds_only_its_renewal_to_what_anyone_may_call() {
        let certificate = crate::replicated::certificates::RouterCertificate::new([1; 32], 1, 2, 3);
        let lapsed = Caller::Lapsed(Lapsed::new(RouterId::new("r").unwrap(), certificate, false).into());
        for (path, access) in TABLE {
            let is_allowed = judge(path, &lapsed, IdentityStatus::default()).is_ok();
            assert_eq!(is_allowed, *access == Access::Anyone || *path == RENEW, "{path}");
        }
    }

    #[test]
    fn joining_controller_may_call_only_what_it_needs() {
        let joining = IdentityStatus {
            joining: true,
            ..IdentityStatus::default()
        };
        for (path, access) in TABLE {
            let expected = match access {
                Access::Member | Access::Admin | Access::Viewer => Err(Denial::NotAMember),
                Access::Router => Err(Denial::WrongRole(Access::Router)),
                access => Ok(*access),
            };
            assert_eq!(
                judge(path, &verified("spiffe://x/controller/9"), joining),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn caller_may_speak_only_for_itself() {
        let (own, other) = (RouterId::new("r").unwrap(), RouterId::new("s").unwrap());
        let router = verified("spiffe://x/router/r");
        assert!(router.may_speak_for_router(&own) && !router.may_speak_for_router(&other));
        let (one, two) = (ControllerId::new(1).unwrap(), ControllerId::new(2).unwrap());
        let controller = verified("spiffe://x/controller/1");
        assert!(controller.may_speak_for_controller(one) && !controller.may_speak_for_controller(two));
        assert!(!controller.may_speak_for_router(&own) && !router.may_speak_for_controller(one));
        for caller in [Caller::Anonymous, Caller::Local(0), verified("spiffe://x/admin/r")] {
            assert!(!caller.may_speak_for_router(&own) && !caller.may_speak_for_controller(one));
        }
    }

    #[test]
    fn plain_text_caller_may_speak_for_any_identity() {
        assert!(Caller::Plain.may_speak_for_router(&RouterId::new("r").unwrap()));
        assert!(Caller::Plain.may_speak_for_controller(ControllerId::new(1).unwrap()));
    }
}
