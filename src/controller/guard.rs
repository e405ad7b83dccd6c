//! Checks every call before it reaches a service: the transport has verified the caller, and
//! [`access::TABLE`](pilothouse_domain::access::TABLE) defines which RPCs it may call.

use std::sync::Arc;

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use tonic::service::Routes;
use tonic::{Code, Extensions, Status};

use super::call_limits::{CallCountLayer, ConnectionInfo};
use pilothouse_domain::access::{Caller, Denied};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::KeyedLogThrottle;
use pilothouse_rpc::status::refusal;

/// Rejected calls are counted, but logged once per minute and reason, so that clients cannot fill the log.
static LOG_LIMIT: KeyedLogThrottle = KeyedLogThrottle::new();
/// Most characters of a path that are logged.
const PATH_CHARS_MAX: usize = 100;

/// Decides whether a caller may currently call an RPC, given its path.
pub(super) type Judge = Arc<dyn Fn(&str, &Caller) -> Result<(), Denied> + Send + Sync>;

/// Adds the check to all routes, including unknown paths.
pub(super) fn guarded(routes: Routes, judge: Judge) -> Routes {
    let check = move |request: Request, next: Next| {
        let judge = Arc::clone(&judge);
        async move { check(&judge, request, next).await }
    };
    routes.into_axum_router().layer(from_fn(check)).layer(CallCountLayer).into()
}

async fn check(judge: &Judge, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let caller = of(request.extensions().get::<ConnectionInfo>(), request.extensions().get::<Caller>());
    match judge(path, &caller) {
        Ok(()) => next.run(request).await,
        Err(why) => {
            if let Some(count) = LOG_LIMIT.allow(why.code()) {
                let path = excerpt(path, PATH_CHARS_MAX);
                tracing::warn!(%caller, path, reason = why.code(), count, "refused a call");
            }
            denied(why).into_http()
        }
    }
}

/// The caller that the transport verified.
pub(super) fn caller(extensions: &Extensions) -> Caller {
    of(extensions.get::<ConnectionInfo>(), extensions.get::<Caller>())
}

/// A connection without a caller would be a bug of the accept loop. It is treated as anonymous.
fn of(connection: Option<&ConnectionInfo>, caller: Option<&Caller>) -> Caller {
    connection
        .map(|connection| &connection.caller)
        .or(caller)
        .cloned()
        .unwrap_or(Caller::Anonymous)
}

/// The response to a rejected call.
fn denied(why: Denied) -> Status {
    let code = match why {
        Denied::Unknown => Code::Unimplemented,
        Denied::NoCertificate => Code::Unauthenticated,
        Denied::WrongRole(_) | Denied::Retired | Denied::Banned | Denied::Replaced | Denied::NotAMember => {
            Code::PermissionDenied
        }
    };
    refusal(code, why.code(), why.to_string(), why.hint())
}

/// The response to a caller that uses the id of another router or controller.
pub(super) fn wrong_identity(caller: &Caller, name: &str) -> Status {
    let message = format!("{caller} may not speak for {name}");
    refusal(Code::PermissionDenied, "wrong_identity", message, "use the certificate of that id")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tower::Service;

    use super::super::call_limits::{CALLS_PER_CONNECTION, CallLimits};
    use super::*;

    #[tokio::test]
    async fn rejected_calls_are_counted() {
        let closed = Arc::new(AtomicBool::new(false));
        let close = Arc::clone(&closed);
        let call_limits = Arc::new(CallLimits::new(CALLS_PER_CONNECTION, move || close.store(true, Ordering::Relaxed)));
        let mut routes = guarded(Routes::default(), Arc::new(|_, _| Err(Denied::Unknown)));
        for _ in 0..2 * CALLS_PER_CONNECTION.burst {
            let mut request = axum::http::Request::new(tonic::body::Body::empty());
            request
                .extensions_mut()
                .insert(ConnectionInfo { caller: Caller::Plain, call_limits: Arc::clone(&call_limits) });
            routes.call(request).await.unwrap();
        }
        assert!(closed.load(Ordering::Relaxed));
    }
}
