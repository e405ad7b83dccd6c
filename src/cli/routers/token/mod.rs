//! `token …`: creates, lists and revokes join tokens.
//!
//! A join token is the secret that a router exchanges for its certificate. It also holds addresses of controllers, and
//! the fingerprints (*pins*) of the CA certificates that the router is to trust.

pub(crate) mod arguments;
mod pins;
mod request;
mod standing;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use self::arguments::{TokenCommand, TokenCreate};
use super::render_fleet::{expiry, tokens, tokens_json};
use pilothouse_console::files::private_file::PrivateFile;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::input::word;
use pilothouse_console::output::console::{Console, Tone};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::staleness;
use pilothouse_console::output::text::json;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{request, resolve_destination};
use pilothouse_console::restoring::notes::{self, Fact, RestoreNotes};
use pilothouse_domain::clocks::FOLLOWED_MS_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::text::time_span;
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::since_1970;
use pilothouse_ops::host::files::text;
use pilothouse_proto::admin::{CreateTokenRequest, CreateTokenResponse, ListTokensRequest, RevokeTokenRequest};
use pilothouse_rpc::join_token::{CONTROLLERS_IN_TOKEN_MAX, JOIN_TOKEN_CHARS_MAX, JoinToken, PREFIX};

/// Most addresses from `--seed` in a token, so that it has room for those of the present controllers.
const SEEDS_IN_TOKEN_MAX: usize = CONTROLLERS_IN_TOKEN_MAX / 2;
/// A file with a token is shorter, also as JSON or in UTF-16.
const TOKEN_FILE_BYTES_MAX: u64 = 4 * JOIN_TOKEN_CHARS_MAX as u64;
const LASTING_REVOKED: &str = "note: forgotten routers, and those from before a recovery, are not listed, but keep their \
                               certificates too; `pilothouse events --audit` shows the recent enrollments\n\
                               note: the cluster no longer forgets the routers of this token by itself";
const NO_SEED: &str = "note: the token names only the present controllers; to outlast them, create it with --seed and a \
                       DNS name, or give `router run` that --seed";

pub(crate) async fn dispatch(command: TokenCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        TokenCommand::Create(creation) if creation.standing => Ok(standing::provide(creation, console).await),
        TokenCommand::Create(creation) => create(creation, console).await,
        TokenCommand::List(reach) => {
            let found = request(&reach, async |mut client| {
                client.list_tokens(ListTokensRequest {}).await
            })
            .await?;
            let view = View::of(&found);
            staleness::warn(&view, console);
            console.data(&match reach.output.output {
                Output::Json => json(&serde_json::json!({ "tokens": tokens_json(&found.tokens), "view": view })),
                Output::Table => tokens(&found.tokens, console.style()),
            })?;
            Ok(ExitStatus::Done)
        }
        TokenCommand::Revoke { id, reach } => {
            let revoke = RevokeTokenRequest { id: id.to_string() };
            let revoked = request(&reach, async |mut client| client.revoke_token(revoke).await).await?;
            if !revoked.existed {
                return Err(Failure::new(format!("token {id} is unknown")).hint("`pilothouse token list` shows all"));
            }
            notes::note_change(Fact::revocation(id), &reach, console).await;
            console.data(&match reach.output.output {
                Output::Json => json(&serde_json::json!({ "revoked": id, "users": revoked.users })),
                Output::Table if revoked.users.is_empty() && revoked.omits_forgotten => {
                    format!("token {id} was revoked\n")
                }
                Output::Table if revoked.users.is_empty() => format!("token {id} was revoked; it was not used\n"),
                Output::Table => format!(
                    "token {id} was revoked; these keep their certificates unless you ban or remove them:\n{}\n",
                    revoked.users.join("\n")
                ),
            })?;
            if revoked.omits_forgotten {
                console.note(LASTING_REVOKED);
            }
            Ok(ExitStatus::Done)
        }
    }
}

/// Fails if `--out` names a file with anything but an earlier token, such as a key or a snapshot.
fn refuse_other_file(path: &Path) -> Result<(), Failure> {
    if !path.is_file() {
        return Ok(());
    }
    if read_token_text(path).is_ok_and(|token| token.is_empty() || token.starts_with(PREFIX)) {
        return Ok(());
    }
    Err(
        Failure::new(format!("{} already exists, and is no token", path.display()))
            .hint("no token was created; give --out another file, or delete that one first"),
    )
}

/// Reads a file that `token create` has written, in either format.
fn read_token_text(path: &Path) -> std::io::Result<String> {
    let content = text::read(File::open(path)?.take(TOKEN_FILE_BYTES_MAX))?;
    let report: serde_json::Value = serde_json::from_str(&content).unwrap_or_default();
    Ok(word(report["token"].as_str().unwrap_or(&content)))
}

async fn ask_for_token(asked: &CreateTokenRequest, reach: &Reach) -> Result<CreateTokenResponse, Failure> {
    request(reach, async |mut client| Ok(client.create_token(asked.clone()).await?)).await
}

/// `token create --from`: stores a token again that the cluster has lost.
async fn restore(path: &Path, flags: &TokenCreate, console: Console) -> Result<ExitStatus, Failure> {
    let text = read_token_text(path);
    let text = text.map_err(|why| Failure::from(why).doing(format!("cannot read the token in {}", path.display())))?;
    let known: JoinToken = text.parse().map_err(|why| Failure::usage(format!("the token {why}")))?;
    let asked = request::from_flags(flags, Some(&known))?;
    // The cluster may have been restored from a snapshot that is older than the revocation.
    if notes::is_revoked(&RestoreNotes::of(&flags.reach).read().0, known.id) {
        return Err(Failure::new(format!("you have revoked token {}", known.id)).hint("create a new token instead"));
    }
    let made = ask_for_token(&asked, &flags.reach).await?;
    console.data(&match flags.reach.output.output {
        Output::Json => json(&serde_json::json!({
            "role": asked.role,
            "token_id": made.token_id,
            "id": request::subject(&asked),
            "expires_ms": expiry(made.expires_ms),
        })),
        Output::Table => format!("token {} is valid again, {}\n", made.token_id, request::terms(&asked)),
    })?;
    if let Some(fate) = request::fate(&asked) {
        console.note(&fate);
    }
    Ok(ExitStatus::Done)
}

async fn create(flags: TokenCreate, console: Console) -> Result<ExitStatus, Failure> {
    if let Some(path) = &flags.from {
        return restore(path, &flags, console).await;
    }
    if flags.seeds.len() > SEEDS_IN_TOKEN_MAX {
        return Err(Failure::usage(format!("a token has at most {SEEDS_IN_TOKEN_MAX} seeds")).hint("give one name"));
    }
    let asked = request::from_flags(&flags, None)?;
    let TokenCreate {
        role,
        seeds,
        out,
        reach,
        ..
    } = flags;
    let asked_at_ms = millis(since_1970());
    let has_seeds = !seeds.is_empty();
    // A path that cannot be written must not leave a valid token behind.
    out.as_deref().map(refuse_other_file).transpose()?;
    let out = out.map(PrivateFile::create).transpose()?;
    let mut made = ask_for_token(&asked, &reach).await?;
    made.token = finish_or_revoke_token(&made, seeds, &reach, console).await?;
    if asked.uses == 0 {
        // This is the cluster's time, by which the router's new certificate will be dated.
        let created_s = made.expires_ms.saturating_sub(asked.ttl_ms) / 1_000;
        notes::note_token(&asked.id, created_s, &reach, console).await;
    }
    let text = match reach.output.output {
        Output::Json => json(&serde_json::json!({
            "token": made.token,
            "role": role.to_string(),
            "token_id": made.token_id,
            "id": request::subject(&asked),
            "expires_ms": expiry(made.expires_ms),
        })),
        Output::Table => format!("{}\n", made.token),
    };
    let written = match out {
        Some(file) => file.write(&text),
        None => console.secret(&text),
    };
    written.map_err(|why| unwritten(why, &made.token_id))?;
    console.note(&format!(
        "this secret token is valid {}, and is not shown again\n\
         on the host of the {role}, run: pilothouse router run --token-file FILE --forward SERVICE=127.0.0.1:PORT",
        request::terms(&asked)
    ));
    if let Some(fate) = request::fate(&asked) {
        console.note(&fate);
        if !has_seeds {
            console.note(NO_SEED);
        }
    }
    if let Some(warning) = early_end(made.expires_ms, asked_at_ms.saturating_add(asked.ttl_ms)) {
        console.note(&format!("{} {warning}", console.err_paint(Tone::Doubtful, "warning:")));
    }
    Ok(ExitStatus::Done)
}

/// Revokes a token whose secret is never shown. If that fails, the token stays unused.
async fn revoke_unseen(made: &CreateTokenResponse, reach: &Reach) {
    let revoke = RevokeTokenRequest {
        id: made.token_id.clone(),
    };
    _ = request(reach, async |mut client| client.revoke_token(revoke).await).await;
}

/// The leader's token with `seeds` before its addresses, and without the pins that the operator does not trust. If no
/// pin is left, this revokes the token and fails.
async fn finish_or_revoke_token(
    made: &CreateTokenResponse,
    seeds: Vec<Endpoint>,
    reach: &Reach,
    console: Console,
) -> Result<String, Failure> {
    let (_, _, security) = resolve_destination(reach)?;
    if seeds.is_empty() && security.store().is_none() {
        return Ok(made.token.clone());
    }
    let mut token: JoinToken = made
        .token
        .parse()
        .map_err(|why| Failure::new(format!("the token {why}")))?;
    token.controllers.splice(..0, seeds);
    token.controllers.truncate(CONTROLLERS_IN_TOKEN_MAX);
    if let Some(own) = security.store()
        && let Err(failure) = pins::drop_untrusted_pins(&mut token, own, &made.anchors, console)
    {
        revoke_unseen(made, reach).await;
        return Err(failure);
    }
    Ok(token.to_string())
}

/// The warning if the cluster has dated the end of a token much earlier than this host's clock would.
fn early_end(expires_ms: u64, expected_ms: u64) -> Option<String> {
    let behind_ms = expected_ms.saturating_sub(expires_ms);
    (behind_ms > FOLLOWED_MS_MAX.unsigned_abs()).then(|| {
        format!(
            "the token may end early, because the cluster's time is {} behind this host's clock; after a suspend, \
             controllers hold their time back for ten minutes: use the token at once, or create it after that",
            time_span(behind_ms)
        )
    })
}

pub(crate) fn unwritten(why: std::io::Error, token_id: &str) -> Failure {
    let failure = Failure::from(why).doing("the secret was created, but could not be written");
    failure.hint(format!(
        "run `pilothouse token revoke {token_id}`, and create another one"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_if_the_cluster_is_more_than_a_minute_behind() {
        assert_eq!(early_end(0, 60_000), None);
        assert_eq!(early_end(3_600_000, 0), None);
        assert!(early_end(0, 60_001).unwrap().contains("may end early"));
    }
}
