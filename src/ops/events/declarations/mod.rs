//! Declares each event once, in the file of its subject. [`Event`], [`Kind`] and the page `event-kinds` of the manual
//! are generated from these entries:
//!
//! ```text
//! /// A member has not answered for 60 s. Ends when …          the row in the manual
//! MemberDown = 50 { controller: ControllerId, urgent: bool } => {
//!     reporter: Cluster,                                       who reports it
//!     nature: Measured,                                        whether it lasts
//!     severity: Warning, but Error if *urgent,
//!     subject: Subject::Controller(controller.to_string()),
//!     facts: [controller, urgent],                             or `name = expression`
//!     message: ("controller {controller} takes no part …"),    the arguments of `format!`
//!     hint: "run `pilothouse check` …",
//! }
//! ```
//!
//! Each line is required, in this order. The expressions see the fields by reference. Facts are values for programs, and
//! `../kinds.rs` explains the reporters and natures. Some entries have a further line:
//!
//! - `occasion` follows `nature: Once` if several controllers report the event. It is a number that is the same on all of
//!   them, such as a log index.
//! - `optional_fact` follows `facts`, and names a field that is a fact if it is `Some`.
//!
//! The number fixes the order of the kinds, on which programs may depend. A new kind takes the one after the last number
//! in `tests/data/events.txt`, and a gap does not compile. Add a sample to `src/ops/events/tests/samples.rs`, and run
//! `BLESS=1 cargo test --lib reference`. [`super::Events`] has the methods that raise and resolve an event.

#[macro_use]
mod generate;

#[macro_use]
mod certificates;
#[macro_use]
mod consensus;
#[macro_use]
mod disks;
#[macro_use]
mod lists;
#[macro_use]
mod members;
#[macro_use]
mod network;
mod phrases;
#[macro_use]
mod primaries;
#[macro_use]
mod processes;
#[macro_use]
mod routers;
#[macro_use]
mod services;

use std::fmt;
use std::time::Duration;

use self::phrases::*;
use super::kinds::{Nature, Reporter, Row};
use super::severity::Severity;
use super::subject::Subject;
use pilothouse_domain::acceptance::RefusalKind;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ClusterId, ControllerId, ControllerName};
use pilothouse_domain::text::{counted, routers_that};

/// The code of `TokenRefusal::Unknown`.
const UNKNOWN_TOKEN: &str = "token_unknown";

collect! { [lists routers members consensus network disks certificates processes services primaries] {} {} }

/// Whether a refusal means that controllers contradict each other, which does not resolve by itself.
fn disagrees(reason: &str) -> bool {
    reason.parse().is_ok_and(RefusalKind::is_contradiction)
}
