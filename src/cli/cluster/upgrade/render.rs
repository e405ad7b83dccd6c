//! Output of `cluster upgrade …`. The JSON field names are stable.
//!
//! Finalizing raises the feature level to the `target`. If the cluster finalizes automatically, it first needs
//! `soak_ms` without a blocker, of which `soaked_ms` have passed. In each of the `trials`, a controller writes a copy
//! of its state at the target level, and reads it back.
//!
//! Terms: feature level in `guide/concepts.md`; blocker in `controller/admin/upgrade/finalizing.rs`.

use serde::Serialize;

use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::{Table, facts};
use pilothouse_console::output::text::object;
use pilothouse_console::output::text::{known, listed, or_hyphen};
use pilothouse_console::output::view::View;
use pilothouse_proto::admin::{UpgradePlan, UpgradeResponse};

/// State of an upgrade, as `cluster upgrade status -o json` prints it.
pub(crate) fn as_json(answer: &UpgradeResponse) -> impl Serialize {
    object! {
        feature_level: answer.feature_level,
        target: answer.target,
        finalized: is_finalized(answer),
        leader: known(&answer.leader),
        answered_by: answer.answered_by,
        view: View::of(answer),
        controllers: answer.builds.iter().map(|build| object! {
            id: build.id,
            name: &build.name,
            version: known(&build.software_version),
            running: build.running,
            reads: known_range(build.level_min, build.level_max),
            serves: known_range(build.protocol_min, build.protocol_max),
            state: &build.state,
            compared_at: known(&build.compared_at),
        }).collect::<Vec<_>>(),
        blockers: answer.blockers.iter().map(|blocker| object! {
            reason: &blocker.reason,
            controller: known(&blocker.controller),
            message: &blocker.message,
            hint: &blocker.hint,
        }).collect::<Vec<_>>(),
        routers: answer.router_builds.iter().map(|kind| object! {
            version: &kind.software_version,
            speaks: range(kind.protocol_min, kind.protocol_max),
            count: kind.count,
        }).collect::<Vec<_>>(),
        soak_ms: answer.soak_ms,
        soaked_ms: answer.soaked_ms,
        // Null except for `cluster upgrade plan`.
        plan: answer.plan.as_ref().map(plan_json),
    }
}

fn plan_json(plan: &UpgradePlan) -> impl Serialize {
    object! {
        serves: range(plan.protocol_min, plan.protocol_max),
        serves_then: range(plan.protocol_min_then, plan.protocol_max_then),
        refused: plan.refused,
        changed: plan.changed,
        routers: plan.routers.iter().map(|router| object! {
            id: &router.id,
            version: &router.software_version,
            from: known(&router.from),
            to: known(&router.to),
        }).collect::<Vec<_>>(),
        trials: plan.trials.iter().map(|trial| object! {
            id: trial.id,
            bytes: trial.bytes,
            failure: known(&trial.failure),
        }).collect::<Vec<_>>(),
    }
}

fn range(min: u32, max: u32) -> String {
    if min == max {
        min.to_string()
    } else {
        format!("{min} to {max}")
    }
}

fn known_range(min: u32, max: u32) -> Option<String> {
    (max > 0).then(|| range(min, max))
}

const fn is_finalized(answer: &UpgradeResponse) -> bool {
    answer.feature_level >= answer.target
}

/// Whether the plan found no blocker, no router that would be refused, and no failed trial.
pub(crate) fn is_harmless(answer: &UpgradeResponse) -> bool {
    let succeeds = |plan: &UpgradePlan| plan.refused == 0 && plan.trials.iter().all(|trial| trial.failure.is_empty());
    answer.blockers.is_empty() && answer.plan.as_ref().is_none_or(succeeds)
}

fn when_finalized(answer: &UpgradeResponse) -> String {
    let seconds = |ms: u64| format!("{} s", ms / 1_000);
    match (answer.soak_ms, answer.soaked_ms) {
        _ if is_finalized(answer) => "already".into(),
        (None, _) => "when an operator runs `pilothouse cluster upgrade finalize`".into(),
        (Some(needed), None) => format!("automatically, {} after the last blocker is gone", seconds(needed)),
        (Some(needed), Some(soaked)) => format!("automatically, in {}", seconds(needed.saturating_sub(soaked))),
    }
}

pub(crate) fn upgrade(answer: &UpgradeResponse, style: Style) -> String {
    let target = if is_finalized(answer) {
        format!("{} (finalized)", answer.target)
    } else {
        format!("{} (not finalized: a downgrade is still possible)", answer.target)
    };
    let routers = answer.router_builds.iter().map(|kind| {
        let speaks = range(kind.protocol_min, kind.protocol_max);
        format!("{} run {} (protocol {speaks})", kind.count, kind.software_version)
    });
    let mut text = facts(
        style,
        &[
            ("feature level", answer.feature_level.to_string()),
            ("newest level", target),
            ("finalized", when_finalized(answer)),
            ("routers", listed(&routers.collect::<Vec<_>>())),
        ],
    );
    text.push('\n');
    text += &controllers(answer, style);
    if let Some(plan) = &answer.plan {
        text += &planned(plan, answer.target, style);
    }
    for blocker in &answer.blockers {
        text += &format!("\nblocked: {}\n  hint: {}\n", blocker.message, blocker.hint);
    }
    if answer.blockers.is_empty() && !is_finalized(answer) {
        text += "\nnothing blocks the upgrade\n";
    }
    text
}

fn controllers(answer: &UpgradeResponse, style: Style) -> String {
    let mut table = Table::new(&[
        "ID",
        "NAME",
        "LEADER",
        "STATE",
        "VERSION",
        "READS LEVELS",
        "PROTOCOLS",
        "REPLICATED STATE",
    ]);
    for build in &answer.builds {
        // `state` says whether the member's replicated state equals that of the responding controller, and
        // `compared_at` is the log index of that comparison.
        let replicated = match (build.state.as_str(), build.compared_at) {
            _ if build.id == answer.answered_by => "(reference)".to_owned(),
            ("unknown", _) | (_, 0) => "not compared yet".to_owned(),
            (state, index) => format!("{state} at log index {index}"),
        };
        let tone = match (build.state.as_str(), build.running) {
            ("differs", _) => Tone::Bad,
            (_, false) => Tone::Bad,
            _ => Tone::Plain,
        };
        let cells = vec![
            build.id.to_string(),
            build.name.clone(),
            if build.id == answer.leader { "yes" } else { "-" }.into(),
            if build.running { "up" } else { "down" }.into(),
            or_hyphen(known(&build.software_version)),
            or_hyphen(known_range(build.level_min, build.level_max)),
            or_hyphen(known_range(build.protocol_min, build.protocol_max)),
            replicated,
        ];
        table.row(tone, cells);
    }
    table.render(style)
}

fn planned(plan: &UpgradePlan, level: u32, style: Style) -> String {
    let mut text = format!("\nraising the feature level to {level}\n");
    let now = range(plan.protocol_min, plan.protocol_max);
    let then = range(plan.protocol_min_then, plan.protocol_max_then);
    let protocols = if now == then {
        format!("{now} (unchanged)")
    } else {
        format!("{then} instead of {now}")
    };
    text += &facts(
        style,
        &[
            ("router protocols", protocols),
            ("routers refused", plan.refused.to_string()),
            ("routers that change", plan.changed.to_string()),
        ],
    );
    if !plan.routers.is_empty() {
        let mut table = Table::new(&["ROUTER", "VERSION", "PROTOCOL"]);
        for router in &plan.routers {
            // These are the router's protocol versions now and at the target level. 0 means that it has none in common
            // with the cluster.
            let change = match (router.from, router.to) {
                (0, _) | (_, 0) => "refused: no common protocol".to_owned(),
                (from, to) => format!("{from} -> {to}"),
            };
            let tone = if router.to > 0 { Tone::Plain } else { Tone::Bad };
            table.row(tone, vec![router.id.clone(), router.software_version.clone(), change]);
        }
        text.push('\n');
        text += &table.render(style);
    }
    let mut table = Table::new(&["CONTROLLER", "TRIAL ON A COPY OF ITS STATE"]);
    for trial in &plan.trials {
        let (tone, outcome) = match trial.failure.as_str() {
            "" => (Tone::Plain, format!("written and read back, {} bytes", trial.bytes)),
            failure => (Tone::Bad, failure.to_owned()),
        };
        table.row(tone, vec![trial.id.to_string(), outcome]);
    }
    text.push('\n');
    text + &table.render(style)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::golden;
    use pilothouse_console::output::text::json;
    use pilothouse_proto::admin;

    fn build(id: u64, version: &str, level_max: u32, state: &str) -> admin::Build {
        admin::Build {
            id,
            name: format!("controller-{id}"),
            software_version: version.into(),
            running: id != 3,
            level_min: 1,
            level_max,
            protocol_min: u32::from(level_max > 0),
            protocol_max: if level_max > 0 { 2 } else { 0 },
            state: state.into(),
            compared_at: if state == "unknown" { 0 } else { 812 },
        }
    }

    fn answer() -> UpgradeResponse {
        let blocker = |reason: &str, controller, message: &str, hint: &str| admin::Blocker {
            reason: reason.into(),
            controller,
            message: message.into(),
            hint: hint.into(),
        };
        let kind = |version: &str, protocol_max, count| admin::RouterBuilds {
            software_version: version.into(),
            protocol_min: 1,
            protocol_max,
            count,
        };
        UpgradeResponse {
            feature_level: 2,
            target: 3,
            answered_by: 1,
            leader: 1,
            builds: vec![
                build(1, "0.2.0", 3, "equal"),
                build(2, "0.1.0", 2, "unknown"),
                build(3, "", 0, "unknown"),
            ],
            blockers: vec![
                blocker(
                    "cannot_read",
                    2,
                    "controller 2 runs 0.1.0, which reads feature levels 1 to 2",
                    "install the newer version there and restart it",
                ),
                blocker("down", 3, "controller 3 does not answer", "start it"),
            ],
            router_builds: vec![kind("0.1.0", 2, 41), kind("0.2.0", 2, 1)],
            soak_ms: Some(3_600_000),
            soaked_ms: None,
            plan: None,
            view: None,
        }
    }

    fn planned() -> UpgradeResponse {
        let router = |id: &str, from, to| admin::AffectedRouter {
            id: id.into(),
            software_version: "0.1.0".into(),
            from,
            to,
        };
        let plan = UpgradePlan {
            protocol_min: 1,
            protocol_max: 2,
            protocol_min_then: 2,
            protocol_max_then: 3,
            refused: 1,
            changed: 1,
            routers: vec![router("edge-1", 0, 0), router("edge-2", 2, 3)],
            trials: vec![
                admin::Trial {
                    id: 1,
                    bytes: 2_048,
                    failure: String::new(),
                },
                admin::Trial {
                    id: 2,
                    bytes: 0,
                    failure: "its version knows no upgrades yet".into(),
                },
            ],
        };
        UpgradeResponse {
            plan: Some(plan),
            ..answer()
        }
    }

    #[test]
    fn formats_an_upgrade_for_people_and_as_json() {
        golden("upgrade.txt", &upgrade(&answer(), Style::PLAIN));
        golden("upgrade-plan.txt", &upgrade(&planned(), Style::PLAIN));
        golden("upgrade.json", &json(&as_json(&planned())));
    }

    #[test]
    fn blockers_refused_routers_and_failed_trials_make_a_plan_harmful() {
        let clean = || {
            let mut answer = planned();
            answer.blockers.clear();
            let plan = answer.plan.as_mut().unwrap();
            (plan.refused, plan.trials[1].failure) = (0, String::new());
            answer
        };
        assert!(is_harmless(&clean()));
        let blocked = UpgradeResponse {
            blockers: answer().blockers,
            ..clean()
        };
        assert!(!is_harmless(&blocked));
        let with = |change: fn(&mut UpgradePlan)| {
            let mut answer = clean();
            change(answer.plan.as_mut().unwrap());
            is_harmless(&answer)
        };
        assert!(!with(|plan| plan.refused = 1));
        assert!(!with(|plan| plan.trials[0].failure = "no room".into()));
    }
}
