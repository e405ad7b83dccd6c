//! The router of a host that knows no controller to ask. On such a host, `check` and `debug bundle` are about that
//! router.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::cluster::render_daemon::{router_problems, usable_sessions};
use pilothouse_console::flags::Reach;
use pilothouse_console::host::homes;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::{ANSWER_MAX, knows_no_controller, within};
use pilothouse_daemon::config::arguments::DaemonKind;
use pilothouse_daemon::config::detect_role;
use pilothouse_daemon::health::{has_router_variables, router_api};
use pilothouse_domain::text::shell_word;
use pilothouse_ops::Findings;
use pilothouse_ops::events::Severity;

pub(super) struct LoneRouter {
    /// `None` if variables configure the router.
    pub(super) config: Option<PathBuf>,
}

impl LoneRouter {
    /// The router whose file `--config` names, or else this host's router if the command knows no controller.
    pub(super) fn find(reach: &Reach) -> Option<Self> {
        if let Some(file) = &reach.config {
            // A pipe is not examined, because it can be read only once.
            let is_of_router = file.is_file() && matches!(detect_role(Some(file)), Ok(DaemonKind::Router));
            let config = Some(file.clone());
            return is_of_router.then_some(Self { config });
        }
        if !knows_no_controller(reach) {
            return None;
        }
        let config = homes::config(homes::ROUTER);
        (config.is_some() || has_router_variables()).then_some(Self { config })
    }

    /// Checks the host and the running router.
    pub(super) async fn check(&self, reach: &Reach) -> Result<Findings, Failure> {
        let mut findings = pilothouse_daemon::router::check(self.config.clone(), Vec::new()).await?;
        // The router's own problems repeat these lines.
        findings.checks.retain(|line| line.code != "sessions");
        match status(self.config.as_deref(), reach).await {
            Ok(own) => judge(&own, &show_more(reach), &mut findings),
            Err(failure) => {
                let (problem, hint) = failure.into_texts();
                let hint = format!("{hint}; to test only the host before a start, add --pre");
                findings.push(Severity::Error, "router", &problem, &hint);
            }
        }
        Ok(findings)
    }
}

/// The hint that leads to the status of the router that this command checks.
fn show_more(reach: &Reach) -> String {
    match &reach.config {
        Some(file) => format!("`pilothouse status --config {}` shows more", shell_word(file.display())),
        None => "`pilothouse status` shows more".to_owned(),
    }
}

fn judge(own: &Value, hint: &str, findings: &mut Findings) {
    if usable_sessions(own) == 0 {
        findings.push(
            Severity::Error,
            "sessions",
            "the router has no session with a controller",
            hint,
        );
    }
    let good = "it runs, and reports no problem";
    findings.expect_none("router", good, router_problems(own), Severity::Warning, hint);
}

/// The status of a running router, with its `conditions` added.
pub(super) async fn status(config: Option<&Path>, reach: &Reach) -> Result<Value, Failure> {
    let asking = async {
        tokio::try_join!(
            router_api(config, "/api/v1/status"),
            router_api(config, "/api/v1/conditions")
        )
    };
    let (mut own, conditions) = within(reach.deadline_or(ANSWER_MAX), asking).await?;
    if let Some(own) = own.as_object_mut() {
        own.insert("conditions".to_owned(), conditions);
    }
    Ok(own)
}
