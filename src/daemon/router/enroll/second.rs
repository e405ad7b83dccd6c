//! Tells a user who starts a second router on a host what it needs: a directory and an id of its own.

use std::path::{Path, PathBuf};

use super::{refused, token};
use crate::change::socket;
use pilothouse_console::host::homes::{self, ROUTER};
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::text::shell_word;
use pilothouse_domain::token::TokenRefusal;
use pilothouse_router::enrolling::{EnrollError, principal};
use pilothouse_rpc::join_token::JoinToken;

/// The search for an unused directory ends here. No host has this many routers.
const SUGGESTED_NUMBER_MAX: u32 = 100;

/// The flags with which the user tried to start a router.
pub(crate) struct StartFlags<'a> {
    pub(crate) data_dir: &'a Path,
    pub(crate) token_file: Option<&'a Path>,
    pub(crate) id: Option<&'a RouterId>,
}

impl StartFlags<'_> {
    /// The hint for an attempt in the directory of the router `taken`.
    pub(crate) fn hint_for_taken_home(&self, taken: &str) -> String {
        let home = self.data_dir.parent().unwrap_or(self.data_dir);
        let mut number = 2;
        while numbered(home, number).exists() && number < SUGGESTED_NUMBER_MAX {
            number += 1;
        }
        self.hint(taken, &numbered(home, number), number)
    }

    /// Suggests all flags at once, because each of them alone leads to another refusal. `taken` is the first router's
    /// id, `home` the directory to suggest, and `number` the suffix for a new id and a new token file.
    fn hint(&self, taken: &str, home: &Path, number: u32) -> String {
        let needs = format!("the id {taken} is taken, and a second router needs a directory and an --id of its own");
        let home = shell_word(home.display());
        let wanted = self.id.map(RouterId::as_str).filter(|id| *id != taken);
        let suggested = format!("{taken}-{number}");
        match self.token() {
            // This token is for several routers, whose ids must begin with `token.router`.
            Some(token) if token.is_prefix => {
                let prefix = token.router.as_str();
                let id = wanted.unwrap_or(&suggested);
                let id = id.strip_prefix(prefix).unwrap_or(id);
                format!("{needs}: give it `--home {home} --id {prefix}{id}`")
            }
            Some(token) if token.router.as_str() != taken => {
                format!("{needs}: give it `--home {home} --id {}`", token.router)
            }
            _ => {
                let id = wanted.unwrap_or(&suggested);
                format!(
                    "{needs}: save a new token with `pilothouse token create --id {id} --out token-{number}`, and give it \
                     `--home {home} --id {id} --token-file token-{number}`"
                )
            }
        }
    }

    /// Reads the token file again, to get the id or prefix that the token was created for. Returns `None` if the token
    /// is not in a regular file, because a pipe cannot be read a second time.
    fn token(&self) -> Option<JoinToken> {
        let file = self.token_file.filter(|file| file.is_file())?;
        token(None, Some(file.to_owned())).ok()
    }

    /// Turns the error of an enrollment into a failure that names the ids involved, because controllers send a fixed
    /// text for each reason. `used` is the token with the id that this router has asked for.
    pub(super) fn explain(&self, error: EnrollError, used: &JoinToken) -> Failure {
        let refusal = match &error {
            EnrollError::Refused { reason, .. } => TokenRefusal::from_public_code(reason),
            _ => None,
        };
        let id = used.router.as_str();
        let failure = refused(error);
        match (refusal, self.token()) {
            (Some(TokenRefusal::Used | TokenRefusal::IdTaken), _) if runs_here(used) => {
                let home = self.data_dir.parent().unwrap_or(self.data_dir);
                let failure = failure.doing(format!("router {id} already runs on this host"));
                failure.hint(self.hint(id, home, 2))
            }
            (Some(TokenRefusal::Used | TokenRefusal::IdTaken), _) => {
                let (reason, hint) = failure.into_texts();
                let failure = Failure::new(reason).doing(format!("the id {id} is taken"));
                failure.hint(format!("{hint}\nbut {}", homes::of_another_user(ROUTER)))
            }
            (Some(TokenRefusal::Unknown), _) => {
                let (reason, hint) = failure.into_texts();
                Failure::new(reason).hint(format!(
                    "{hint}\nif the token is new and complete, another cluster may answer at its addresses: run \
                     `pilothouse check` where the token was created"
                ))
            }
            (Some(TokenRefusal::WrongSubject), Some(token)) if token.is_prefix => {
                let prefix = token.router;
                failure.hint(format!(
                    "this token is for ids that begin with {prefix}, as in `--id {prefix}{id}`"
                ))
            }
            (Some(TokenRefusal::WrongSubject), Some(token)) => failure.hint(format!(
                "this token is only for {}; create one for {id} with `pilothouse token create --id {id}`",
                token.router
            )),
            _ => failure,
        }
    }
}

/// The directory beside `home` for the router with this number, such as `router-2`.
fn numbered(home: &Path, number: u32) -> PathBuf {
    let mut name = home.as_os_str().to_owned();
    name.push(format!("-{number}"));
    name.into()
}

fn runs_here(used: &JoinToken) -> bool {
    principal(used).is_ok_and(|identity| !socket::processes_of(ROUTER, &identity.to_string()).is_empty())
}
