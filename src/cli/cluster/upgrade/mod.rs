//! `cluster upgrade …`: shows, simulates and finalizes upgrades.
//!
//! Finalizing cannot be undone. In a request, the level 0 stands for the highest level that a member supports.
//!
//! Terms: feature level, finalize in `guide/concepts.md`.

pub(crate) mod arguments;
pub(crate) mod render;

use std::time::Duration;

use self::arguments::{UpgradeCommand, UpgradeFinalize};
use self::render::{as_json, is_harmless, upgrade};
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::staleness;
use pilothouse_console::output::text::json;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{ANSWER_MAX, CHANGE_MAX, connect, within};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_proto::admin::{FinalizeUpgradeRequest, UpgradeRequest, UpgradeResponse};

/// Default timeout with `--wait`: a little longer than the leader waits for blockers to disappear.
const FINALIZE_WAIT_MAX: Duration = Duration::from_secs(660);

pub(crate) async fn dispatch(command: UpgradeCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        UpgradeCommand::Status(reach) => show(UpgradeRequest::default(), ANSWER_MAX, &reach, console)
            .await
            .map(|_| ExitStatus::Done),
        UpgradeCommand::Plan { to, reach } => {
            let request = UpgradeRequest {
                level: to.map_or(0, FeatureLevel::get),
                plan: true,
            };
            let shown = show(request, CHANGE_MAX, &reach, console).await?;
            if is_harmless(&shown) {
                return Ok(ExitStatus::Done);
            }
            Err(Failure::new(format!(
                "raising the feature level to {} would cause problems",
                shown.target
            ))
            .hint("they are listed above; nothing was changed"))
        }
        UpgradeCommand::Finalize(finalizing) => finalize(finalizing, console).await,
    }
}

/// Asks for the state of the upgrade, prints it, and returns it. `answer_max` is the default time limit.
async fn show(
    request: UpgradeRequest,
    answer_max: Duration,
    reach: &Reach,
    console: Console,
) -> Result<UpgradeResponse, Failure> {
    let asking = async { Ok(connect(reach).await?.within(answer_max).upgrade(request).await?) };
    let shown = within(reach.deadline_or(answer_max), asking).await?;
    staleness::warn(&View::of(&shown), console);
    console.data(&match reach.output.output {
        Output::Json => json(&as_json(&shown)),
        Output::Table => upgrade(&shown, console.style()),
    })?;
    Ok(shown)
}

async fn finalize(
    UpgradeFinalize { to, wait, reach }: UpgradeFinalize,
    console: Console,
) -> Result<ExitStatus, Failure> {
    let deadline = reach.deadline_or(if wait { FINALIZE_WAIT_MAX } else { CHANGE_MAX });
    let request = FinalizeUpgradeRequest {
        level: to.map_or(0, FeatureLevel::get),
        wait,
    };
    let progress = Progress::begin(console, "finalize …");
    let outcome = within(deadline, finalize_and_report(request, &reach, &progress)).await;
    drop(progress);
    let level = outcome?;
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "feature_level": level })),
        Output::Table => {
            format!("the cluster now has feature level {level}; versions that do not support it are refused\n")
        }
    })?;
    Ok(ExitStatus::Done)
}

/// Prints the steps of the finalization, and returns the new feature level.
async fn finalize_and_report(
    request: FinalizeUpgradeRequest,
    reach: &Reach,
    progress: &Progress,
) -> Result<u32, Failure> {
    let mut steps = connect(reach).await?.finalize_upgrade(request).await?;
    while let Some(step) = steps.next().await? {
        if step.done {
            return Ok(step.feature_level);
        }
        progress.step(&step.message);
    }
    Err(Failure::new("the connection ended before the upgrade was finalized")
        .hint("check `pilothouse cluster upgrade status`; repeating the command is safe"))
}
