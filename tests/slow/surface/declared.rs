//! The surface that needs no cluster: commands, flags, variables, configuration keys and events.

use clap::CommandFactory as _;
use pilothouse_cli::arguments::Arguments;
use pilothouse_ops::events::Kind;
use strum::VariantArray as _;

use super::Surface;
use support::cli::pilothouse;

/// Adds a command and those below it, under each of their names.
fn add_command(surface: &mut Surface, name: &str, command: &clap::Command) {
    let mut words = Vec::new();
    for argument in command.get_arguments() {
        let longs = argument
            .get_long()
            .into_iter()
            .chain(argument.get_all_aliases().unwrap_or_default());
        let mut names: Vec<_> = longs.map(|long| format!("--{long}")).collect();
        names.extend(argument.get_short().map(|short| format!("-{short}")));
        names.extend(argument.get_index().map(|index| format!("<{index}>")));
        for name in names {
            let takes = if argument.get_action().takes_values() { "=" } else { "" };
            let values = argument.get_possible_values().into_iter().filter(|_| !takes.is_empty());
            words.extend(values.map(|value| format!("{name}={}", value.get_name())));
            // A flag that becomes required loses its word in brackets.
            words.push(format!("{name}{takes}"));
            words.extend((!argument.is_required_set()).then(|| format!("[{name}]")));
        }
        words.extend(argument.get_env().map(|variable| format!("${}", variable.display())));
    }
    for below in command.get_subcommands().filter(|below| below.get_name() != "help") {
        for alias in below.get_all_aliases().chain([below.get_name()]) {
            words.push(alias.to_owned());
            add_command(surface, &format!("{name} {alias}"), below);
        }
    }
    surface.add(name, words);
}

#[test]
fn commands_flags_and_variables_stay() {
    let (mut surface, mut command) = (Surface::default(), Arguments::command());
    command.build();
    add_command(&mut surface, "pilothouse", &command);
    surface.keeps("commands");
}

#[test]
fn configuration_keys_stay() {
    let mut surface = Surface::default();
    for role in ["controller", "router"] {
        let shown = pilothouse(&["config", "show", "--role", role, "-o", "json"]).json();
        let settings = shown["settings"].as_array().unwrap();
        surface.add(role, settings.iter().map(|setting| setting["key"].as_str().unwrap()));
        let with_default = settings.iter().filter(|setting| !setting["value"].is_null());
        surface.add(
            &format!("{role} defaults"),
            with_default.map(|setting| setting["key"].as_str().unwrap()),
        );
    }
    surface.keeps("configuration");
}

#[test]
fn events_stay() {
    let mut surface = Surface::default();
    surface.add("events", Kind::VARIANTS.iter().map(|kind| kind.as_str()));
    surface.keeps("events");
}

/// A metric with labels is absent from `/metrics` until it has counted something, so a healthy cluster hides some.
#[test]
fn metrics_of_rare_faults_stay() {
    let mut surface = Surface::default();
    for metric in super::reference::metrics().iter().flat_map(|(_, all)| all) {
        surface.add(metric.name, [metric.kind.as_str()].iter().chain(metric.labels));
    }
    surface.keeps("metrics");
}
