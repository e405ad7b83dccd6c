//! The issuers that a token makes a router trust. The leader proposes them, and the operator's host decides: any member can
//! make itself the leader.

use sha2::{Digest as _, Sha256};

use crate::shell::output::console::Console;
use crate::shell::output::failure::Failure;
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::CredentialStore;
use pilothouse_tls::rotation::{Statement, Update};

/// Drops the pins that are not among the operator's anchors. `statement` is the leader's.
pub(super) fn keep_own(
    token: &mut JoinToken,
    own: &CredentialStore,
    statement: &[u8],
    console: Console,
) -> Result<(), Failure> {
    let is_own = |pin: &[u8; 32]| {
        own.current()
            .controller_anchors()
            .any(|one| Sha256::digest(one)[..] == *pin)
    };
    if !token.ca_sha256.iter().all(is_own)
        && let Some(statement) = Statement::from_bytes(statement)
    {
        // Another operator may have replaced the issuer. This takes effect only if a trusted one has signed that.
        _ = own.install(&Update::Anchors(statement));
    }
    let proposed = token.ca_sha256.len();
    token.ca_sha256.retain(is_own);
    token.trust_domain = own.current().domain().clone();
    let file = own.files().ca_controllers.display();
    if token.ca_sha256.is_empty() {
        return Err(Failure::new(format!("the leader trusts none of the issuers in {file}"))
            .hint("get that file again from the host of the authority"));
    }
    if token.ca_sha256.len() < proposed {
        console.note(&format!(
            "warning: the leader trusts an issuer that {file} lacks, so the token leaves it out; run `pilothouse check`"
        ));
    }
    Ok(())
}
