//! `token create --standing`: keeps a working token in a file. Compose runs it at every start.

use std::time::Duration;

use super::arguments::{Lifetime, TokenCreate};
use super::{create, read_token_text};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::request;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::timing::millis;
use pilothouse_domain::token::{NEVER_MS, TOKEN_TTL_MS_MAX};
use pilothouse_ops::events::since_1970;
use pilothouse_proto::admin::{ListTokensRequest, TokenStatus};
use pilothouse_rpc::join_token::JoinToken;

/// A token with less time left is replaced. Routers enroll right after a start, so a day is plenty.
const TIME_LEFT_MS_MIN: u64 = 24 * 60 * 60 * 1000;

/// A failure is only reported, because the routers that have enrolled must start even without a majority.
pub(super) async fn provide(flags: TokenCreate, console: Console) -> ExitStatus {
    if let Err(failure) = keep_or_create(flags, console).await {
        console.note(&format!(
            "warning: new routers may lack a token until you repeat this: {}",
            failure.summary()
        ));
    }
    ExitStatus::Done
}

async fn keep_or_create(mut flags: TokenCreate, console: Console) -> Result<(), Failure> {
    let (level, tokens) = request(&flags.reach, async |mut client| {
        let status = client.status().await?;
        let listed = client.list_tokens(ListTokensRequest {}).await?;
        Ok((status.feature_level, listed.tokens))
    })
    .await?;
    let can_last = level >= FeatureLevel::TEN.get();
    if let Some(id) = saved_id(&flags)
        && let Some(token) = tokens.iter().find(|token| token.id == id)
        && is_worth_keeping(token, can_last, millis(since_1970()))
    {
        console.note(&format!("token {id} still works, and stays"));
        return Ok(());
    }
    if can_last {
        flags.ttl = Some(Lifetime::Unlimited);
    } else {
        flags.ttl = Some(Lifetime::Limited(Duration::from_millis(TOKEN_TTL_MS_MAX)));
        flags.forget_after = None;
    }
    create(flags, console).await?;
    Ok(())
}

/// The id of the token in `--out`; `None` if the file is missing or damaged.
fn saved_id(flags: &TokenCreate) -> Option<String> {
    let text = read_token_text(flags.out.as_ref()?).ok()?;
    let token: JoinToken = text.parse().ok()?;
    Some(token.id.to_string())
}

/// `can_last` says whether the cluster's feature level allows tokens that never end.
fn is_worth_keeping(token: &TokenStatus, can_last: bool, now_ms: u64) -> bool {
    if token.ended_by_rotation {
        return false;
    }
    if token.expires_ms == NEVER_MS {
        return true;
    }
    let has_time = token.expires_ms.saturating_sub(now_ms) >= TIME_LEFT_MS_MIN;
    // Such a token never gets a use back, and this start may add many routers.
    let has_room = token.used <= token.uses / 2;
    !can_last && has_time && has_room
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(expires_ms: u64, used: u32) -> TokenStatus {
        TokenStatus {
            expires_ms,
            used,
            uses: 10,
            ..TokenStatus::default()
        }
    }

    #[test]
    fn lasting_token_stays_until_its_issuer_is_replaced() {
        let mut lasting = token(NEVER_MS, 10);
        assert!(is_worth_keeping(&lasting, true, 0));
        lasting.ended_by_rotation = true;
        assert!(!is_worth_keeping(&lasting, true, 0));
    }

    #[test]
    fn limited_token_stays_only_with_time_room_and_no_better_kind() {
        assert!(is_worth_keeping(&token(TIME_LEFT_MS_MIN, 5), false, 0));
        assert!(!is_worth_keeping(&token(TIME_LEFT_MS_MIN, 5), false, 1));
        assert!(!is_worth_keeping(&token(TIME_LEFT_MS_MIN, 6), false, 0));
        assert!(!is_worth_keeping(&token(TIME_LEFT_MS_MIN, 5), true, 0));
    }
}
