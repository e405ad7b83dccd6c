//! Checks every call before it reaches a service: the transport has verified the caller, and
//! [`access::TABLE`](pilothouse_domain::access::TABLE) defines which RPCs it may call.

use std::sync::Arc;

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use tonic::service::Routes;
use tonic::{Code, Extensions, Status};

use pilothouse_domain::access::{Caller, Denial};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::KeyedLogThrottle;
use pilothouse_rpc::status::refusal;

/// Rejected calls are counted, but logged once per minute and reason, so that clients cannot fill the log.
static LOG_LIMIT: KeyedLogThrottle = KeyedLogThrottle::new();
/// Most characters of a path that are logged.
const PATH_CHARS_MAX: usize = 100;

/// Decides whether a caller may currently call an RPC, given its path.
pub(crate) type Judge = Arc<dyn Fn(&str, &Caller) -> Result<(), Denial> + Send + Sync>;

/// Adds the check to all routes, including unknown paths.
pub(crate) fn guarded(routes: Routes, judge: Judge) -> Routes {
    let layer = from_fn(move |request: Request, next: Next| {
        let checked = check(&judge, request.uri().path(), &caller(request.extensions()));
        async move {
            match checked {
                Ok(()) => next.run(request).await,
                Err(denied) => denied.into_http(),
            }
        }
    });
    routes.into_axum_router().layer(layer).into()
}

/// Asks `judge` about one call, and turns a denial into the response. The router port calls this directly for
/// `RouterControl`, whose calls bypass the routes of `guarded`.
pub(crate) fn check(judge: &Judge, path: &str, caller: &Caller) -> Result<(), Status> {
    judge(path, caller).map_err(|why| {
        if let Some(count) = LOG_LIMIT.allow(why.code()) {
            let path = excerpt(path, PATH_CHARS_MAX);
            tracing::warn!(%caller, path, reason = why.code(), count, "refused a call");
        }
        denied(why)
    })
}

/// The caller that the transport verified. A request without one would be a bug of the server, and counts as anonymous.
pub(crate) fn caller(extensions: &Extensions) -> Caller {
    extensions.get().cloned().unwrap_or(Caller::Anonymous)
}

/// The response to a rejected call.
fn denied(why: Denial) -> Status {
    let code = match why {
        Denial::Unknown => Code::Unimplemented,
        Denial::NoCertificate | Denial::Lapsed => Code::Unauthenticated,
        Denial::WrongRole(_) | Denial::Retired | Denial::Banned | Denial::Replaced | Denial::NotAMember => {
            Code::PermissionDenied
        }
    };
    refusal(code, why.code(), why.to_string(), why.hint())
}

/// The response to a caller that uses the id of another router or controller.
pub(crate) fn wrong_identity(caller: &Caller, name: &str) -> Status {
    let message = format!("{caller} may not speak for {name}");
    refusal(
        Code::PermissionDenied,
        "wrong_identity",
        message,
        "use the certificate of that id",
    )
}
