//! Prints the result of `router enroll`.

use std::path::PathBuf;

use serde::Serialize;

use super::locations::RouterPaths;
use super::validity;
use pilothouse_console::flags::Output;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::{instant, json};
use pilothouse_domain::principal::Principal;
use pilothouse_domain::text::counted;
use pilothouse_router::status::HeldStatus;
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::enrolment::identity;

/// The result, as `-o json` prints it. Field names are stable.
#[derive(Debug, Serialize)]
struct EnrolmentReport {
    router: String,
    identity: String,
    /// When the certificate expires.
    until: String,
    tls_dir: PathBuf,
    data_dir: PathBuf,
    config: PathBuf,
    /// `EPOCH.INDEX`.
    list_version: String,
    /// Ids of the controllers in that list.
    controllers: Vec<u64>,
}

pub(super) fn report(
    token: &JoinToken,
    principal: &Principal,
    places: RouterPaths,
    held: HeldStatus,
    output: Output,
    console: Console,
) -> Result<(), Failure> {
    let enrolled = EnrolmentReport {
        router: token.router.to_string(),
        identity: principal.to_string(),
        until: instant(validity(&identity::certificate(&places.tls_dir))?.end),
        list_version: held.version_text,
        controllers: held.controllers.iter().map(|id| id.get()).collect(),
        tls_dir: places.tls_dir,
        data_dir: places.data_dir,
        config: places.config,
    };
    console.data(&match output {
        Output::Json => json(&enrolled),
        Output::Table => format!(
            "{} in {}  valid until {}\nlist {} with {} in {}\n",
            enrolled.identity,
            enrolled.tls_dir.display(),
            enrolled.until,
            enrolled.list_version,
            counted(enrolled.controllers.len(), "controller"),
            enrolled.data_dir.display()
        ),
    })?;
    Ok(())
}
