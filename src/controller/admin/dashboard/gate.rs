//! Decides who may use the dashboard. A browser presents its certificate for any page that asks it to, so the
//! certificate alone does not show that the operator wants a request. The gate therefore also checks the headers `Host`
//! and `Origin`, and requires a token for *actions*, the requests that may change something.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Response};
use http::header::{self, HeaderMap, HeaderValue};
use http::uri::Authority;
use http::{Extensions, StatusCode};
use sha2::{Digest, Sha256};

use super::api_error::ApiError;
use crate::transport::guard::caller;
use pilothouse_domain::access::{self, Access, Denial};
use pilothouse_raft::Node;

const TOKEN_HEADER: &str = "x-pilothouse-token";
/// This policy allows no inline script or style, nothing from other hosts, and no frame around the page.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const NO_CERTIFICATE: &str = "<!doctype html><html lang=en><title>Pilothouse</title>\
    <h1>This dashboard needs a certificate</h1><p>Run <code>pilothouse dashboard</code> where you run the other \
    commands. It opens this page with their certificate, and your browser needs none.";

pub(super) struct Gate {
    node: Node,
    /// The accepted host names: the configured `dashboard_hosts`, this controller's advertised hosts, and `localhost`.
    hosts: Vec<String>,
    /// Actions must repeat this secret, which pages of other origins cannot read.
    token: String,
}

impl Gate {
    pub(super) fn new(node: Node, mut hosts: Vec<String>) -> Self {
        let own = node.settings();
        hosts.extend(
            own.peer
                .iter()
                .chain(&own.router)
                .chain(&own.admin)
                .map(|at| at.host().to_owned()),
        );
        hosts.push("localhost".to_owned());
        Self {
            node,
            hosts,
            token: format!("{:032x}", rand::random::<u128>()),
        }
    }

    /// The token for actions, if the caller may act.
    pub(super) fn token_for(&self, extensions: &Extensions) -> Option<&str> {
        self.grant(Access::Admin, extensions).ok().map(|_| self.token.as_str())
    }

    /// Checks that the caller has this access. The replicated state is read because it may ban the caller's identity.
    fn grant(&self, access: Access, extensions: &Extensions) -> Result<Access, Denial> {
        let caller = caller(extensions);
        let status = match caller.role() {
            Some(role) => self.node.read(|state| state.identity_status(role, caller.made_s())),
            None => Default::default(),
        };
        access::grant(access, &caller, status)
    }

    /// Whether the `Host` header is an IP address or a name of this controller. The owner of any other name could point
    /// that name at this controller, and then read the dashboard from a page of their own.
    fn is_own_host(&self, host: &str) -> bool {
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || self.hosts.iter().any(|own| own.eq_ignore_ascii_case(host))
    }

    fn check(&self, request: &Request) -> Result<(), ApiError> {
        let host = header_text(request.headers(), "host").unwrap_or_default();
        if !host
            .parse::<Authority>()
            .is_ok_and(|authority| self.is_own_host(authority.host()))
        {
            return Err(forbidden(
                "wrong_host",
                "this controller does not know this host name",
                "add it to dashboard_hosts",
            ));
        }
        if header_text(request.headers(), "origin")
            .is_some_and(|origin| origin.split_once("://").is_none_or(|(_, from)| from != host))
        {
            return Err(forbidden(
                "wrong_origin",
                &format!("a page of another site sent this request: its Origin is not {host}"),
                "use the dashboard itself; a reverse proxy must pass the Host header unchanged, with its port",
            ));
        }
        let acts = !request.method().is_safe();
        self.grant(if acts { Access::Admin } else { Access::Viewer }, request.extensions())
            .map_err(|why| {
                forbidden(
                    why.code(),
                    &why.to_string(),
                    "`pilothouse help monitoring` shows how to get access",
                )
            })?;
        // Hashes are compared, so that the time reveals nothing about the token.
        if acts && header_text(request.headers(), TOKEN_HEADER).map(Sha256::digest) != Some(Sha256::digest(&self.token))
        {
            return Err(forbidden(
                "wrong_token",
                "the request lacks the token of /api/v1/session",
                "reload the page",
            ));
        }
        Ok(())
    }
}

fn forbidden(reason: &str, message: &str, hint: &str) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, reason, message, hint)
}

fn header_text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

fn is_browser_without_certificate(request: &Request) -> bool {
    let wants_page = header_text(request.headers(), "accept").is_some_and(|kinds| kinds.starts_with("text/html"));
    wants_page && caller(request.extensions()).is_stranger()
}

/// The middleware of every route of the dashboard. It checks the request, and adds security headers to the response.
pub(super) async fn admit(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let mut response = match gate.check(&request) {
        Ok(()) => next.run(request).await,
        Err(_) if is_browser_without_certificate(&request) => {
            (StatusCode::FORBIDDEN, Html(NO_CERTIFICATE)).into_response()
        }
        Err(problem) => problem.into_response(),
    };
    let headers = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
