//! This controller as a member: its leader, its peers, and the lists that they sign together.
//!
//! | module | what it does |
//! |---|---|
//! | `context` | holds the handles that the services and tasks share |
//! | `leader` | finds the leader, and forwards requests to it |
//! | `serving` | decides whether this controller serves routers |
//! | `view` | tells an operator how current this controller's response is |
//! | `following` | reports new leaders and applied changes, and notices when this controller has caught up |
//! | `removal` | finds out whether this controller was removed while it was offline |
//! | `dialing` | tests which members can connect to which |
//! | `endorsing` | signs lists, exchanges the signatures, and publishes the lists |
//! | `certificates` | notes the certificates of routers, and replaces this controller's own |
//! | `decisions` | carries out bans, tokens and other simple requests on the leader |
//! | `member_reports` | asks the members about their load, problems and sessions, and answers for this one |
//! | `all_sessions`, `presence` | collect the routers' sessions from all members, and join them by router |
//! | `crowding` | redirects routers when this controller has too many |
//! | `maintenance` | drains a controller, and checks that routers can do without it |
//! | `host_guard`, `trials` | try the servers of services, and check that the services can do without a member |
//! | `drained_use`, `draining` | count the routers that still use drained servers |

pub(crate) mod all_sessions;
pub(crate) mod certificates;
pub(crate) mod context;
pub(crate) mod crowding;
pub(crate) mod decisions;
pub(crate) mod dialing;
mod drained_use;
pub(crate) mod draining;
pub(crate) mod endorsing;
pub(crate) mod following;
pub(crate) mod holders;
pub(crate) mod host_guard;
pub(crate) mod leader;
pub(crate) mod maintenance;
pub(crate) mod member_reports;
pub(crate) mod presence;
pub(crate) mod removal;
pub(crate) mod serving;
pub(crate) mod trials;
pub(crate) mod view;
