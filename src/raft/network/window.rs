//! Finds a running controller whose release is from before the [window](Release::PREVIOUS).
//!
//! Only a response counts. A stored announcement may be outdated, and a cluster that was stopped as a whole must start.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::discovery::identify;
use super::peer_record::PeerRecord;
use crate::errors::OldPeer;
use crate::peers::dial::Dial;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
#[cfg(doc)]
use pilothouse_domain::release::Release;
use pilothouse_domain::release::check_window;

/// The longest time by which silent peers can delay a start.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

impl OldPeer {
    /// Asks all these peer addresses at once. If `cluster` is given, controllers of other clusters are ignored.
    pub async fn find(dialer: &Arc<dyn Dial>, addresses: &[Endpoint], cluster: Option<ClusterId>) -> Option<Self> {
        let asked = addresses.iter().map(async |address| {
            let asking = identify(dialer, None, address);
            let record = tokio::time::timeout(RESPONSE_TIMEOUT, asking).await.ok()?.ok()?;
            if let (Some(own), Some((theirs, _))) = (cluster, record.cluster)
                && own != theirs
            {
                return None;
            }
            Self::of(&record)
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    pub(crate) fn of(record: &PeerRecord) -> Option<Self> {
        let too_old = check_window(&record.software_version).err()?;
        let name = record.name.clone();
        Some(Self { name, too_old })
    }
}
