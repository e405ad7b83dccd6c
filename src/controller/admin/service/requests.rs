//! Validates some requests of operators: those that select routers by a page, a filter or a list of ids, and the
//! request to retire a service.

use tonic::Status;

use crate::admin::fleet::{ROUTERS_PER_PAGE_MAX, RouterPage};
use crate::events::audit::Action;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::services::ADDRESSES_PER_CONTROLLER_MAX;
use pilothouse_domain::services::ServiceName;
use pilothouse_proto::admin::{FindRoutersRequest, ListRoutersRequest, RetireServiceRequest, RouterFilter};
use pilothouse_rpc::convert::InvalidRequest;
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::fleet::RouterState;

/// Parses the request for one page of routers. A limit of 0 asks for the largest page. An empty `after` starts at the
/// first router, and a non-empty `only` selects the one router with that id.
pub(super) fn page(request: ListRoutersRequest) -> Result<RouterPage, InvalidRequest> {
    let limit = match usize::try_from(request.limit).unwrap_or(ROUTERS_PER_PAGE_MAX) {
        0 => ROUTERS_PER_PAGE_MAX,
        limit => limit.min(ROUTERS_PER_PAGE_MAX),
    };
    Ok(RouterPage {
        after: optional_id(request.after)?,
        limit,
        only: optional_id(request.only)?,
        filter: RouterFilter::default(),
    })
}

fn optional_id(text: String) -> Result<Option<RouterId>, InvalidRequest> {
    if text.is_empty() {
        return Ok(None);
    }
    Ok(Some(RouterId::new(text)?))
}

pub(super) fn filtered_page(request: FindRoutersRequest) -> Result<RouterPage, Status> {
    let FindRoutersRequest { filter, after, limit } = request;
    let only = String::new();
    Ok(RouterPage {
        filter: checked_filter(filter.unwrap_or_default())?,
        ..page(ListRoutersRequest { after, limit, only })?
    })
}

/// The routers that a request names, at most one page of them.
pub(super) fn router_ids(ids: &[String]) -> Result<Vec<RouterId>, Status> {
    if ids.len() > ROUTERS_PER_PAGE_MAX {
        let reason = format!("it names more than {ROUTERS_PER_PAGE_MAX} routers");
        return Err(invalid("the request", reason).into());
    }
    let routers: Result<_, _> = ids.iter().map(RouterId::new).collect();
    Ok(routers.map_err(InvalidRequest::from)?)
}

pub(super) fn checked_filter(filter: RouterFilter) -> Result<RouterFilter, AdminError> {
    if filter
        .drain
        .as_ref()
        .is_some_and(|query| query.servers.len() > ADDRESSES_PER_CONTROLLER_MAX)
    {
        return Err(invalid(
            "the drain",
            format!("name at most {ADDRESSES_PER_CONTROLLER_MAX} servers"),
        ));
    }
    if filter.state.is_empty() || RouterState::NAMES.contains(&filter.state.as_str()) {
        return Ok(filter);
    }
    Err(invalid(
        "the state",
        format!("choose one of {}", RouterState::NAMES.join(", ")),
    ))
}

pub(super) fn invalid(what: &'static str, reason: impl ToString) -> AdminError {
    AdminError::Invalid {
        what,
        reason: reason.to_string(),
    }
}

/// Returns the service that a request retires, and the request's entry in the audit trail. With `lift`, the request
/// undoes the retirement, so that the service is published again.
pub(super) fn retirement(request: &RetireServiceRequest) -> Result<(ServiceName, Action), AdminError> {
    let name: ServiceName = request.name.parse().map_err(|why| invalid("the name", why))?;
    let (action, verb) = if request.lift {
        ("unretire_service", "unretire")
    } else {
        ("retire_service", "retire")
    };
    let action = Action::new(action, format!("service {name}"), format!("{verb} the service {name}"));
    Ok((name, action))
}
