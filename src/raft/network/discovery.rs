//! Requests to controllers that need not be members: `Identify` and `Enlist`. Each uses its own connection.
//!
//! `Identify` asks a controller who it is. `Enlist` assigns a cluster and an id to a blank controller, which is one
//! whose data directory belongs to no cluster yet.

use std::sync::Arc;
use std::time::Duration;

use tonic::transport::Channel;
use tonic::{Code, Status};

use super::peer_record::PeerRecord;
use crate::errors::PeerError;
use crate::peers::dial;
use crate::peers::dial::{DIAL_MS_MAX, Dial};
use pilothouse_domain::access::Denial;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::release::SOFTWARE_VERSION;
use pilothouse_net::DialError;
use pilothouse_proto::peer::{EnlistRequest, Header, IdentifyRequest};

const IDENTIFY_MS_MAX: u64 = 2_000;
/// Timeout of `Enlist`, which the controller answers after an fsync.
const ENLIST_MS_MAX: u64 = 5_000;

/// Asks the controller at an address for its record. With TLS, its certificate must be that of `expected`, if given.
pub(crate) async fn identify(
    dialer: &Arc<dyn Dial>,
    expected: Option<ControllerId>,
    at: &Endpoint,
) -> Result<PeerRecord, PeerError> {
    let mut client = super::client_with_limits(connected(dialer, expected, at).await?);
    let answer = ask_within(IDENTIFY_MS_MAX, at, client.identify(IdentifyRequest {})).await?;
    PeerRecord::from_wire(answer.into_inner()).map_err(|what| PeerError::Unusable { at: at.clone(), what })
}

/// Why [`probe`] has no record.
pub(crate) enum NoRecord {
    /// The host accepts the connection, and its process says nothing.
    Hangs,
    Absent,
}

/// Like [`identify`], for a caller that must tell a stalled process from a missing one.
pub(crate) async fn probe(
    dialer: &Arc<dyn Dial>,
    expected: ControllerId,
    at: &Endpoint,
) -> Result<PeerRecord, NoRecord> {
    let channel = match dial::connected(dialer, Some(expected), at)
        .await
        .map_err(|error| error.downcast::<DialError>())
    {
        Ok(channel) => channel,
        Err(Ok(error)) if error.hangs() => return Err(NoRecord::Hangs),
        Err(_) => return Err(NoRecord::Absent),
    };
    let mut client = super::client_with_limits(channel);
    match tokio::time::timeout(Duration::from_millis(DIAL_MS_MAX), client.identify(IdentifyRequest {})).await {
        Ok(Ok(answer)) => PeerRecord::from_wire(answer.into_inner()).map_err(|_| NoRecord::Absent),
        Ok(Err(_)) => Err(NoRecord::Absent),
        Err(_) => Err(NoRecord::Hangs),
    }
}

/// Asks these addresses one after the other, and returns the first record, or else the last error.
pub(crate) async fn identify_any(
    dialer: &Arc<dyn Dial>,
    expected: ControllerId,
    addresses: &[Endpoint],
) -> Result<PeerRecord, PeerError> {
    let mut last_error = PeerError::Unreachable {
        at: "the controller".to_owned(),
        reason: "it has no address".to_owned(),
    };
    for at in addresses {
        match identify(dialer, Some(expected), at).await {
            Ok(record) => return Ok(record),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Assigns an id and a cluster to the blank controller at an address. Returns once both are on its disk.
pub(crate) async fn enlist(
    dialer: &Arc<dyn Dial>,
    expected: ControllerId,
    at: &Endpoint,
    header: Header,
) -> Result<(), PeerError> {
    let mut client = super::client_with_limits(connected(dialer, Some(expected), at).await?);
    let request = EnlistRequest {
        header: Some(header),
        software_version: SOFTWARE_VERSION.to_owned(),
    };
    ask_within(ENLIST_MS_MAX, at, client.enlist(request)).await.map(drop)
}

async fn connected(
    dialer: &Arc<dyn Dial>,
    expected: Option<ControllerId>,
    at: &Endpoint,
) -> Result<Channel, PeerError> {
    dial::connected(dialer, expected, at)
        .await
        .map_err(|reason| PeerError::Unreachable {
            at: at.to_string(),
            reason: reason.to_string(),
        })
}

async fn ask_within<T>(
    ms_max: u64,
    at: &Endpoint,
    question: impl Future<Output = Result<T, Status>>,
) -> Result<T, PeerError> {
    let at = at.to_string();
    match tokio::time::timeout(Duration::from_millis(ms_max), question).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(status)) if is_retired(&status) => Err(PeerError::Retired {
            at,
            reason: super::reason(&status),
        }),
        Ok(Err(status)) if matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied) => {
            Err(PeerError::Refused {
                at,
                reason: super::reason(&status),
            })
        }
        // The other ports of a controller do not serve this protocol.
        Ok(Err(status)) if status.code() == Code::Unimplemented => Err(PeerError::OtherPort { at }),
        Ok(Err(status)) => Err(PeerError::Unreachable {
            at,
            reason: super::reason(&status),
        }),
        Err(_) => Err(PeerError::Unreachable {
            at,
            reason: format!("no answer within {ms_max} ms"),
        }),
    }
}

/// Whether the other controller rejects this controller because its cluster has removed it.
fn is_retired(status: &Status) -> bool {
    let reason = status.metadata().get(pilothouse_proto::REASON_KEY);
    reason.is_some_and(|reason| reason == Denial::Retired.code())
}
