//! Reads an invitation, and explains why an invitation or a token cannot be read.
//!
//! A token is the secret that a router exchanges for its certificate.
//!
//! Terms: invitation in `guide/concepts.md`.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;

use crate::output::failure::Failure;
use pilothouse_ops::host::files::text;
use pilothouse_tls::enrolment::invitation::{INVITATION_CHARS_MAX, InvalidInvitation, InvitationFile};

pub fn read_invitation(path: &Path) -> Result<InvitationFile, Failure> {
    let file = File::open(path).map_err(unreadable)?;
    let text = match text::read(file.take(INVITATION_CHARS_MAX as u64)) {
        // A binary file, such as a snapshot, was given by mistake.
        Err(why) if why.kind() == ErrorKind::InvalidData => Err(InvalidInvitation::Other),
        read => Ok(read.map_err(unreadable)?),
    };
    let invitation = text.and_then(|text| crate::input::word(&text).parse());
    invitation.map_err(|why| Failure::new(format!("it {why}")))
}

/// The failure to read an invitation or a token. In a container, the daemon's user is seldom the file's owner.
pub fn unreadable(why: std::io::Error) -> Failure {
    let user = nix::unistd::geteuid();
    Failure::from(why).hint(format!(
        "check the path, and that it is a file that user {user} may read"
    ))
}
