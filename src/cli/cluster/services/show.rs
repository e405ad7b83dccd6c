//! `cluster services show`: prints the stored definitions of services as commands. Each `set` line spells out its
//! flags, so that it also undoes later changes of that service. `cluster replace` uses the same lines in its hints.

use serde_json::json;

use super::check_flag;
use super::define::call;
use crate::cluster::status;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::staleness;
use pilothouse_console::output::text::json;
use pilothouse_console::output::view::View;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::text::shell_word;
use pilothouse_proto::admin::{DefineServiceRequest, Definition};

const COMMAND: &str = "pilothouse cluster services";

pub(super) async fn run(reach: &Reach, console: Console) -> Result<(), Failure> {
    // A request without a change only reads the definitions.
    let response = call(&DefineServiceRequest::default(), reach).await?.or_fail()?;
    let definitions = response.definitions.unwrap_or_default();
    let cluster = status::ask(reach).await?;
    staleness::warn(&View::of(&cluster), console);
    let retired = cluster.retired_services;
    let mut lines = Vec::new();
    let mut unprinted_retired = retired.clone();
    for definition in &definitions.services {
        lines.push(command_for(definition, cluster.feature_level));
        // A new definition lifts a retirement, so the line that retires the service must follow it.
        lines.extend(
            unprinted_retired
                .extract_if(.., |name| *name == definition.name)
                .map(|name| retire_line(&name)),
        );
    }
    lines.extend(unprinted_retired.iter().map(|name| retire_line(name)));
    lines.extend(definitions.drained.keys().map(|address| drain_line(address)));
    console.data(&match reach.output.output {
        Output::Json => {
            json(&json!({ "definitions": definitions.services, "drained_since_ms": definitions.drained, "retired": retired }))
        }
        Output::Table => lines.into_iter().map(|line| line + "\n").collect(),
    })?;
    Ok(())
}

/// The `set` command for a definition. `level` is the feature level of the cluster.
fn command_for(definition: &Definition, level: u32) -> String {
    let check = match &definition.check {
        Some(check) => format!("--check {}", check_flag::text(check)),
        None => "--no-check".to_owned(),
    };
    let backups = backup_flags(&definition.backups);
    let primary = match definition.primary {
        // Older versions lack `--no-backup`, and the line must still work after a rollback.
        true if level < FeatureLevel::NINE.get() => "--primary".to_owned(),
        true if backups.is_empty() => "--primary --no-backup".to_owned(),
        true if definition.failback => format!("--primary{backups} --failback"),
        true if level < FeatureLevel::TEN.get() => format!("--primary{backups}"),
        true => format!("--primary{backups} --no-failback"),
        false => "--no-primary".to_owned(),
    };
    format!(
        "{} {check} {primary}",
        set_line(&definition.name, &definition.addresses)
    )
}

pub(crate) fn set_line(name: &str, addresses: &[impl ToString]) -> String {
    let addresses: Vec<_> = addresses
        .iter()
        .map(|address| shell_word(address.to_string()))
        .collect();
    format!("{COMMAND} set {name} {}", addresses.join(" "))
}

/// The flag `--backup` for each address. Each flag begins with a space.
pub(crate) fn backup_flags(backups: &[impl ToString]) -> String {
    backups
        .iter()
        .map(|address| format!(" --backup {}", shell_word(address.to_string())))
        .collect()
}

pub(crate) fn drain_line(address: &str) -> String {
    format!("{COMMAND} drain {}", shell_word(address))
}

/// The command that waits until a server is ready.
pub(crate) fn wait_line(address: &str) -> String {
    format!("{COMMAND} undrain {} --wait", shell_word(address))
}

fn retire_line(name: &str) -> String {
    format!("{COMMAND} retire {name} --yes")
}
