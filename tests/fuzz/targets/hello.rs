//! What a router sends to a controller: its hello, the later messages of its session, and its registration.

use std::collections::BTreeSet;
use std::time::Duration;

use super::oracle::{MIB, Outcome, Refused, within};
use super::transport::receive;
use pilothouse_controller::routers::service::ROUTER_MESSAGE_BYTES_MAX;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolSupport, ProtocolVersion, negotiate};
use pilothouse_proto::router::router_message::Kind;
use pilothouse_proto::router::{Hello, RouterMessage};
use pilothouse_rpc::convert::{events, registration, session};
use pilothouse_rpc::list_codec::{held_from_wire, held_to_wire};
use pilothouse_rpc::session::LiveSession;

const ALLOCATED_BYTES_MAX: usize = 8 * MIB;
const NOW: Duration = Duration::from_secs(1_800_000_000);

/// Kinds: 0 is a message of a session, 1 a registration.
pub(super) fn decode(kind: u8, bytes: &[u8]) -> Outcome {
    within(ALLOCATED_BYTES_MAX, || match kind % 2 {
        0 => message(receive(bytes, ROUTER_MESSAGE_BYTES_MAX)?),
        _ => {
            let parsed = registration::from_wire(receive(bytes, ROUTER_MESSAGE_BYTES_MAX)?).map_err(Refused::of)?;
            assert_eq!(registration::from_wire(registration::to_wire(&parsed)), Ok(parsed));
            Ok(())
        }
    })
}

fn message(message: RouterMessage) -> Outcome {
    let reported = match message.kind {
        Some(Kind::Hello(first)) => return hello(first),
        Some(Kind::Events(report)) => events::reported(report, "router edge", NOW),
        Some(Kind::Heartbeat(mut heartbeat)) => {
            let conditions = heartbeat.conditions.take().unwrap_or_default();
            let live = LiveSession::new(
                RouterId::new("edge").unwrap(),
                None,
                "",
                ProtocolVersion::STRUCTURED,
                None,
            );
            session::record_heartbeat(&live, heartbeat);
            events::conditions_from_wire(conditions, "router edge", NOW)
        }
        Some(Kind::Ack(_) | Kind::Nack(_)) | None => return Ok(()),
    };
    assert!(reported.len() <= events::EVENTS_PER_REPORT_MAX);
    assert!(reported.iter().all(|event| event.number > 0 && event.at <= NOW));
    Ok(())
}

fn hello(hello: Hello) -> Outcome {
    let opening = session::opening(hello).map_err(Refused::of)?;
    assert_eq!(
        opening.held.and_then(|held| held_from_wire(&held_to_wire(held))),
        opening.held
    );
    let capabilities = [session::PACED, events::CAPABILITY].map(str::to_owned).into();
    let ours = ProtocolSupport {
        protocols: ProtocolRange::SUPPORTED,
        capabilities,
        needs: BTreeSet::new(),
    };
    let agreed = negotiate(&ours, &opening.support).map_err(|why| Refused::new(why.code(), why))?;
    for side in [&ours, &opening.support] {
        assert!((side.protocols.min()..=side.protocols.max()).contains(&agreed.protocol));
        assert!(agreed.capabilities.is_subset(&side.capabilities));
    }
    assert!(opening.support.needs.is_subset(&ours.capabilities));
    Ok(())
}
