//! `controller recover` and `controller restore`: make this stopped controller the only member of its cluster after a
//! disaster, and print how to add the others.
//!
//! A recovery starts from the controller's own data or backups, and a restore from a snapshot. Both first compute a `Plan`, which
//! changes nothing: `plan.from` is the old state, and `plan.recovered` the new one. Carrying the plan out raises the
//! epoch, so that routers count the new lists as newer than all earlier ones.
//!
//! Terms: epoch in `guide/concepts.md`.

use std::path::{Path, PathBuf};

use crate::arguments::{ControllerFlags, ControllerRecover, ControllerRestore};
use pilothouse_console::host::homes;
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::restoring::snapshots;
use pilothouse_console::settings::configured::{configured, layered, moved_home};
use pilothouse_controller::config::{ControllerConfig, ControllerFile};
use pilothouse_controller::lifecycle::recovering::{
    Accepted, Plan, RecoveryError, RecoveryOutcome, plan_recovery, plan_restore, survey,
};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::membership::next_id;
use pilothouse_domain::text::{counted, shell_word};
use pilothouse_tls::TlsConfig;

pub(crate) async fn recover(asked: ControllerRecover, console: Console) -> Result<ExitStatus, Failure> {
    let accepted = Accepted {
        loss: asked.accept_loss,
        answers: asked.despite_answers,
    };
    // A survey only prints how complete the data in each directory is, so that the operator can choose one.
    if !asked.survey.is_empty() {
        let mut found = Vec::new();
        for named in &asked.survey {
            let data_dir = data_in(named);
            let surveyed = survey(&data_dir, backups_beside(&data_dir).as_deref(), accepted).map_err(Failure::of)?;
            if let Some(backup) = &surveyed.backup {
                console.note(&format!(
                    "the row of {} shows the backup {}, which is newer than the data",
                    named.display(),
                    backup.display()
                ));
            }
            found.push((named.as_path(), surveyed.id, surveyed.state));
        }
        console.data(&snapshots::survey(found, console.style()))?;
        console
            .note("survey every host, and recover the controller with the most complete state; here it is the first");
        return Ok(ExitStatus::Done);
    }
    let config = read_config(&asked.flags, console)?;
    let plan = plan_recovery(&config, accepted).await.map_err(refused)?;
    if let Some(damage) = plan.damage() {
        console.note(&format!(
            "{damage}\nall writes after the log index below are lost, even acknowledged ones"
        ));
    }
    let source = match &plan.backup {
        Some(backup) => {
            let path = backup.display();
            console.note(&format!(
                "the backup {path} is newer than the data, so the recovery takes it"
            ));
            "that backup"
        }
        None => plan.damage().map_or("this data", |_| "the salvaged log"),
    };
    console.note(&to_repeat(&plan, source));
    carry_out(plan, &config.tls, asked.yes, console).await
}

/// The data directory for a path that an operator names. That path may be a controller's home, which has the data in
/// `data`, or the data directory itself, which is recognized by its `log`.
fn data_in(dir: &Path) -> PathBuf {
    let data = dir.join("data");
    let is_home = data.is_dir() && !dir.join("log").exists();
    if is_home { data } else { dir.to_owned() }
}

/// The folder of backups of the home that holds this data directory; `None` if there is no such home.
fn backups_beside(data_dir: &Path) -> Option<PathBuf> {
    let home = std::path::absolute(data_dir).ok()?.parent()?.to_owned();
    let file = homes::config_in(&home, homes::CONTROLLER);
    let config = configured::<ControllerFile>(Some(file), Vec::new()).ok()?;
    Some(config.backup?.dir)
}

fn refused(why: RecoveryError) -> Failure {
    match why {
        RecoveryError::Answering(_) => {
            Failure::of(why).hint("to leave these former members behind, use --despite-answers")
        }
        why => Failure::of(why),
    }
}

/// Tells the operator which changes are missing from the old state, and must be repeated. `source` is the phrase for
/// that state's origin, such as "the snapshot".
fn to_repeat(plan: &Plan, source: &str) -> String {
    let id = plan.member.id;
    let next = next_id(&plan.recovered.used_ids);
    let mut text = format!(
        "the last change in {source} is from {}; all later changes are lost, so afterwards:\n  \
         repeat the bans and the `routers forget` commands that you have run since then\n  \
         create new tokens, because all join tokens are dropped ({})\n  \
         give new controllers ids from {next} on, because routers reject the id of a removed controller",
        snapshots::age(&plan.from),
        counted(plan.from.unrevoked_token_count(), "token"),
    );
    // The old state does not know this id, but a lost change may have used it, because a higher id is in use.
    let may_have_been_used = !plan.from.used_ids.contains(&id) && id.get() + 1 < next.get();
    if may_have_been_used {
        text += &format!("; if a controller has ever had the id {id}, use {next} for this controller");
    }
    if plan.from.level < Some(FeatureLevel::SUPPORTED) {
        text += "\n  run `pilothouse cluster upgrade finalize` if you had run it since then: routers may reject the lists until then";
    }
    text
}

pub(crate) async fn restore(asked: ControllerRestore, console: Console) -> Result<ExitStatus, Failure> {
    let config = read_config(&asked.flags, console)?;
    let plan = plan_restore(&config, snapshots::source(&asked.from), asked.despite_answers).await;
    let plan = plan.map_err(refused)?;
    console.note(&to_repeat(&plan, "the snapshot"));
    let lacks_issuer = lacks_router_issuer(&plan, &config.tls);
    let restored = carry_out(plan, &config.tls, asked.yes, console).await?;
    if lacks_issuer {
        let what = "the issuer of routers: until a controller has router-issuer.pem and router-issuer-key.pem in its tls.dir, \
         routers cannot enroll or renew their certificates";
        console.note(&format!("missing on this controller: {what}"));
    }
    Ok(restored)
}

/// Whether the lost cluster enrolled routers, and this controller cannot. It needs the issuer, the CA certificate and
/// key that sign the routers' certificates, which snapshots do not contain.
fn lacks_router_issuer(plan: &Plan, tls: &TlsConfig) -> bool {
    let TlsConfig::Files(files) = tls else {
        return false;
    };
    let enrols = !plan.from.routers.is_empty() || !plan.from.tokens.is_empty();
    enrols && files.router_issuer.is_none()
}

/// Prints what a plan does to the members, the services and the routers.
pub(super) fn explain(plan: &Plan, tls: &TlsConfig, console: Console) {
    console.note(&describe(plan));
    for lost in plan.from.services().lost_in(&plan.recovered.services()) {
        console.note(&format!(
            "the service {lost} loses all its servers; routers keep using them until you define the service again, \
             or retire it"
        ));
    }
    for address in plan.recovered.definitions.drained.keys() {
        console.note(&format!(
            "{address} stays drained until `pilothouse cluster services undrain {}`",
            shell_word(address)
        ));
    }
    if !plan.from.definitions.services.is_empty() {
        console.note(
            "later changes of stored services are lost: check `cluster services show`, and repeat them before you add a second voter",
        );
    }
    if matches!(tls, TlsConfig::Files(_)) && plan.from.used_ids.len() > 1 {
        console.note(
            "routers may keep their old lists until you invite or promote a second voter, because they expect two signatures",
        );
    }
}

/// Explains the plan, asks for confirmation unless `yes` is set, and replaces the controller's data.
async fn carry_out(plan: Plan, tls: &TlsConfig, yes: bool, console: Console) -> Result<ExitStatus, Failure> {
    explain(&plan, tls, console);
    if !yes {
        confirm(console)?;
    }
    let RecoveryOutcome { state, id, kept } = plan.carry_out().await.map_err(Failure::of)?;
    let epoch = state.identity.map_or(0, |identity| identity.epoch.get());
    console.data(&format!("controller {id} continues alone in epoch {epoch}\n"))?;
    if let Some(kept) = kept {
        console.note(&format!("its old data is kept in {}", kept.display()));
    }
    console.note(
        "next steps, which `pilothouse help recovery` explains:\n  1. start it\n  \
         2. repeat the changes that were lost\n  \
         3. add two controllers: run `pilothouse controller reset` on a former host, and `pilothouse cluster invite HOST`; \
         or after a manual setup, start them without data, and use `pilothouse cluster add --peer https://HOST:PORT --wait` and `pilothouse cluster promote ID`",
    );
    if matches!(tls, TlsConfig::Files(_)) {
        console.note(pilothouse_console::lifetimes::KEYS_LEFT_BEHIND);
    }
    Ok(ExitStatus::Done)
}

fn describe(plan: &Plan) -> String {
    let members = plan
        .from
        .membership
        .iter()
        .flat_map(|applied| applied.membership.members());
    let gone: Vec<_> = members
        .filter(|member| member.id != plan.member.id)
        .map(|member| member.id.to_string())
        .collect();
    let last = plan.from.applied.map_or(0, |applied| applied.index);
    let member = &plan.member;
    let routers = counted(plan.from.routers.len(), "router");
    let mut text = format!(
        "controller {} ({}) will continue alone with the state up to log index {last} and {routers}",
        member.id, member.name
    );
    if !gone.is_empty() {
        let noun = if gone.len() == 1 { "controller" } else { "controllers" };
        text += &format!(
            "\n{noun} {} will be removed forever; data that only they have is lost",
            gone.join(", ")
        );
    }
    text
}

/// Reads the configuration. In a copied home, its paths still lead to the original, which the command would then
/// change. So this warns of such a home.
fn read_config(flags: &ControllerFlags, console: Console) -> Result<ControllerConfig, Failure> {
    if flags.file().is_none()
        && layered::<ControllerFile>(None, flags.values())?
            .written
            .data_dir
            .is_none()
    {
        return Err(
            Failure::new(format!("this host has no controller in {}", flags.home().display())).hint(
                "run this on the controller's host; if its files are elsewhere, name them with --home or --config",
            ),
        );
    }
    if let Some(moved) = moved_home::<ControllerFile>(flags.file(), flags.values()) {
        console.note(&format!("warning: {}", moved.message()));
    }
    configured::<ControllerFile>(flags.file(), flags.values())
}
