//! Converts requests for membership changes.

use std::collections::BTreeSet;

use super::InvalidRequest;
use crate::session::TEXT_CHARS_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Request;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin as wire;
use pilothouse_proto::admin::change_request::Change;

/// A validated request. To add a controller, the operator only states its address, and the controller itself provides
/// the rest of its record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedChange {
    /// Add the controller that listens at this address.
    Add { peer: Endpoint },
    /// Any other change, which needs no further information.
    Change(Request),
}

pub fn from_wire(request: wire::ChangeRequest) -> Result<RequestedChange, InvalidRequest> {
    let change = request.change.ok_or(InvalidRequest::Missing { what: "the change" })?;
    Ok(match change {
        Change::Add(add) => RequestedChange::Add {
            peer: endpoint(&add.peer)?,
        },
        Change::Promote(id) => RequestedChange::Change(Request::Promote(controller(id)?)),
        Change::PromoteAll(learners) => {
            let mut ids = learners
                .ids
                .into_iter()
                .map(controller)
                .collect::<Result<BTreeSet<_>, _>>()?;
            let first = ids.pop_first().ok_or(InvalidRequest::ControllerId)?;
            RequestedChange::Change(Request::PromoteAll(first, ids))
        }
        Change::Demote(id) => RequestedChange::Change(Request::Demote(controller(id)?)),
        Change::Remove(id) => RequestedChange::Change(Request::Remove(controller(id)?)),
        Change::Readdress(readdress) => RequestedChange::Change(Request::Readdress {
            id: controller(readdress.id)?,
            peer: endpoints(&readdress.peer)?,
            router: endpoints(&readdress.router)?,
            admin: endpoints(&readdress.admin)?,
        }),
    })
}

/// Converts a controller id, where 0 means "absent".
pub fn controller(id: u64) -> Result<ControllerId, InvalidRequest> {
    ControllerId::new(id).ok_or(InvalidRequest::ControllerId)
}

/// An empty list means that addresses of this kind do not change.
fn endpoints(texts: &[String]) -> Result<Option<Vec<Endpoint>>, InvalidRequest> {
    if texts.is_empty() {
        return Ok(None);
    }
    texts
        .iter()
        .map(|text| endpoint(text))
        .collect::<Result<_, _>>()
        .map(Some)
}

fn endpoint(text: &str) -> Result<Endpoint, InvalidRequest> {
    text.parse().map_err(|reason| InvalidRequest::Endpoint {
        text: excerpt(text, TEXT_CHARS_MAX),
        reason,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(change: Option<Change>) -> Result<RequestedChange, InvalidRequest> {
        from_wire(wire::ChangeRequest {
            change,
            wait: false,
            accept_stranded_routers: false,
            voters_min: 0,
        })
    }

    #[test]
    fn every_change_has_its_request() {
        let three = ControllerId::new(3).unwrap();
        assert_eq!(
            asked(Some(Change::Promote(3))),
            Ok(RequestedChange::Change(Request::Promote(three)))
        );
        assert_eq!(
            asked(Some(Change::Demote(3))),
            Ok(RequestedChange::Change(Request::Demote(three)))
        );
        assert_eq!(
            asked(Some(Change::Remove(3))),
            Ok(RequestedChange::Change(Request::Remove(three)))
        );
        let peer: Endpoint = "http://127.0.0.1:7".parse().unwrap();
        let add = Change::Add(wire::AddMember { peer: peer.to_string() });
        assert_eq!(asked(Some(add)), Ok(RequestedChange::Add { peer: peer.clone() }));
        let readdress = wire::Readdress {
            id: 3,
            peer: vec![peer.to_string()],
            ..Default::default()
        };
        let request = Request::Readdress {
            id: three,
            peer: Some(vec![peer]),
            router: None,
            admin: None,
        };
        assert_eq!(
            asked(Some(Change::Readdress(readdress))),
            Ok(RequestedChange::Change(request))
        );
    }

    #[test]
    fn invalid_request_is_rejected_with_a_reason() {
        assert_eq!(asked(None), Err(InvalidRequest::Missing { what: "the change" }));
        assert_eq!(asked(Some(Change::Remove(0))), Err(InvalidRequest::ControllerId));
        let add = Change::Add(wire::AddMember {
            peer: "localhost".into(),
        });
        assert!(asked(Some(add)).unwrap_err().to_string().contains("https://HOST:PORT"));
    }
}
