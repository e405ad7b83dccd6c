//! Turns the flags of `token create` into a request, and describes the token that results.

use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::arguments::{Lifetime, TokenCreate};
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::lasting;
use pilothouse_domain::text::counted;
use pilothouse_domain::timing::millis;
use pilothouse_domain::token::{FORGET_AFTER_MS_MIN, NEVER_MS};
use pilothouse_proto::admin::{CreateTokenRequest, KnownToken};
use pilothouse_rpc::join_token::JoinToken;

/// Short, because a token is a secret that is copied to many places.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(3_600);

/// `known` is the token of `--from`. If that never ends, it supplies what the flags leave out.
pub(super) fn from_flags(flags: &TokenCreate, known: Option<&JoinToken>) -> Result<CreateTokenRequest, Failure> {
    let rule = known.and_then(|known| known.lasting);
    let ttl_ms = match flags.ttl.or(rule.map(|_| Lifetime::Unlimited)) {
        Some(Lifetime::Unlimited) => NEVER_MS,
        // A huge number of days must not mean "never".
        Some(Lifetime::Limited(time)) => millis(time).min(NEVER_MS - 1),
        None => millis(DEFAULT_LIFETIME),
    };
    let rule = rule.unwrap_or_default();
    let kept_forget_after_ms = if ttl_ms == NEVER_MS { rule.forget_after_ms } else { 0 };
    let prefix = known.map(|known| &known.router).or(flags.prefix.as_ref());
    let request = CreateTokenRequest {
        role: flags.role.to_string(),
        id: flags.id.as_ref().map(ToString::to_string).unwrap_or_default(),
        ttl_ms,
        prefix: prefix.map(ToString::to_string).unwrap_or_default(),
        uses: flags.uses.map_or(rule.uses, u32::from),
        invite: None,
        forget_after_ms: flags.forget_after.map_or(kept_forget_after_ms, millis),
        known: known.map(|known| KnownToken {
            id: known.id.to_bytes().into(),
            secret_sha256: Sha256::digest(known.secret.bytes()).to_vec(),
            ca_sha256: known.ca_sha256.iter().map(Vec::from).collect(),
            created_ms: rule.created_ms,
        }),
    };
    if let Some(known) = known {
        check_known(flags, known, &request)?;
    }
    check_lasting(flags, &request)?;
    Ok(request)
}

fn check_known(flags: &TokenCreate, known: &JoinToken, request: &CreateTokenRequest) -> Result<(), Failure> {
    let subject = &known.router;
    if !known.is_prefix {
        return Err(
            Failure::usage("--from needs a token with a prefix, and this one is for a single id")
                .hint(format!("create a new one: `pilothouse token create --id {subject}`")),
        );
    }
    if flags.prefix.as_ref().is_some_and(|prefix| prefix != subject) {
        return Err(Failure::usage(format!("this token has the prefix {subject}")).hint("leave out --prefix"));
    }
    if request.uses == 0 {
        return Err(
            Failure::usage("a token with a lifetime does not say how often it may be used")
                .hint("add --uses, and --ttl unless an hour is enough"),
        );
    }
    Ok(())
}

fn check_lasting(flags: &TokenCreate, request: &CreateTokenRequest) -> Result<(), Failure> {
    let never_ends = request.ttl_ms == NEVER_MS;
    if never_ends && request.uses == 0 {
        return Err(Failure::usage("a token for one id must end").hint("give --ttl a time, or use --prefix and --uses"));
    }
    match flags.forget_after {
        Some(_) if !never_ends => {
            Err(Failure::usage("--forget-after needs a token that never ends").hint("add --ttl never"))
        }
        Some(time) if millis(time) < FORGET_AFTER_MS_MIN => Err(Failure::usage("--forget-after must be at least 1m")
            .hint("choose a time that is longer than any outage that you expect, such as 6h")),
        _ => Ok(()),
    }
}

/// The router's id, or the prefix with a star.
pub(super) fn subject(request: &CreateTokenRequest) -> String {
    match request.uses {
        0 => request.id.clone(),
        _ => format!("{}*", request.prefix),
    }
}

/// Continues the words "the token is valid".
pub(super) fn terms(request: &CreateTokenRequest) -> String {
    let subject = subject(request);
    if request.ttl_ms != NEVER_MS {
        let certificates = match request.uses {
            0 => "one certificate".to_owned(),
            uses => counted(uses, "certificate"),
        };
        let lifetime = lasting(Duration::from_millis(request.ttl_ms));
        return format!("for {certificates} for {} {subject} within {lifetime}", request.role);
    }
    format!(
        "for {} {subject} at a time until you revoke it",
        counted(request.uses, "router")
    )
}

/// Says what becomes of the routers of a token that never ends; `None` for other tokens.
pub(super) fn fate(request: &CreateTokenRequest) -> Option<String> {
    let fate = match request.forget_after_ms {
        0 => "a router keeps its use until you forget it".to_owned(),
        ms => format!(
            "the cluster forgets each of its routers after {} without a session",
            lasting(Duration::from_millis(ms))
        ),
    };
    (request.ttl_ms == NEVER_MS).then_some(fate)
}
