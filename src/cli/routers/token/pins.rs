//! Checks the pins of a token: the SHA-256 fingerprints of the CA certificates (issuers of controllers) that the token
//! makes a router trust. The leader proposes them, but the operator's host decides, because any member can make itself
//! the leader.
//!
//! Terms: anchor in `guide/concepts.md`.

use sha2::{Digest as _, Sha256};

use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::CredentialStore;
use pilothouse_tls::rotation::{Statement, Update};

/// Drops the pins that are not among the operator's anchors, and fails if none is left. It also gives the token the
/// operator's trust domain.
///
/// `statement` is the CA's signed list of anchors, as the leader has it. If a pin is unknown, and the statement is
/// valid and newer than the operator's, this uses its anchors, and tries to save them in the operator's files.
pub(super) fn drop_untrusted_pins(
    token: &mut JoinToken,
    own: &CredentialStore,
    statement: &[u8],
    console: Console,
) -> Result<(), Failure> {
    let mut anchors: Vec<_> = own.current().controller_anchors().map(<[u8]>::to_vec).collect();
    // Another operator may have replaced the issuer.
    if !token.ca_sha256.iter().all(|pin| is_among(pin, &anchors))
        && let Some(statement) = Statement::from_bytes(statement)
        && let Some(stated) = own.current().anchors_after(&statement)
    {
        anchors = stated;
        // The files may be read-only.
        _ = own.install(&Update::Anchors(statement));
    }
    let proposed = token.ca_sha256.len();
    token.ca_sha256.retain(|pin| is_among(pin, &anchors));
    token.trust_domain = own.current().domain().clone();
    let file = own.files().ca_controllers.display();
    if token.ca_sha256.is_empty() {
        return Err(Failure::new(format!("the leader trusts none of the issuers in {file}"))
            .hint("get that file again from the host of the CA"));
    }
    if token.ca_sha256.len() < proposed {
        console.note(&format!(
            "warning: the leader trusts an issuer that {file} lacks, so the token leaves it out; run `pilothouse check`"
        ));
    }
    Ok(())
}

fn is_among(pin: &[u8; 32], anchors: &[Vec<u8>]) -> bool {
    anchors.iter().any(|anchor| Sha256::digest(anchor)[..] == *pin)
}
