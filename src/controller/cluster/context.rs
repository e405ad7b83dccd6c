//! The handles that the services and tasks of a controller share.

use std::sync::Arc;
use std::time::Duration;

use super::certificates::Certificates;
use super::serving::Serving;
use crate::balancing::Applications;
use crate::config::ControllerConfig;
use crate::list_publisher::ListPublisher;

/// Clones share everything. A struct that has the context keeps no second copy of these handles.
#[derive(Clone)]
pub(crate) struct ControllerContext {
    pub(crate) serving: Serving,
    pub(crate) publisher: Arc<ListPublisher>,
    pub(crate) config: Arc<ControllerConfig>,
    pub(crate) certificates: Certificates,
    /// This controller's services and health checks, and what its routers report about the servers.
    pub(crate) applications: Arc<Applications>,
    /// A router without a session counts as lost after this time.
    pub(crate) lost_after: Duration,
}
