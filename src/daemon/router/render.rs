//! Output of `router list`: the lists in a router's data directory.
//!
//! The output has these terms:
//!
//! - `endorsed`: how the list in use is signed by controllers.
//! - `floor`: the version of the last accepted list. The router refuses a lower one, unless it is better endorsed.
//! - `set aside`: the files that were unusable or replaced.
//! - `kept`: the services whose last servers the router still uses.
//! - `reserve`: the file with former controllers.
//!
//! Terms: floor, reserve in `guide/concepts.md`; kept in `domain/list/controller_list/catalog.rs`; set aside in
//! `router/list_store/mod.rs`.

use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::{Table, facts};
use pilothouse_console::output::text::endorsement;
use pilothouse_console::output::text::listed;
use pilothouse_domain::controller_list::Catalog;
use pilothouse_router::list_store::{FileState, FileView, Inspection};

/// Formats the list in use and the state of each file.
pub(crate) fn list(inspection: &Inspection, style: Style) -> String {
    let in_use = inspection.in_use();
    let version = in_use.map(|held| held.list.version().to_string());
    let cluster = inspection.cluster.map(|cluster| cluster.to_string());
    let floor = inspection.floor.map(|floor| floor.to_string());
    let mut text = facts(
        style,
        &[
            ("data directory", inspection.data_dir.display().to_string()),
            ("cluster", cluster.unwrap_or_else(|| "none yet".into())),
            (
                "list",
                version.unwrap_or_else(|| "none: only the configured seeds are known".into()),
            ),
            (
                "endorsed",
                in_use.map_or_else(|| "-".into(), |held| endorsement(held.rank.as_str(), &held.signers)),
            ),
            ("floor", floor.unwrap_or_else(|| "none".into())),
            ("retired controllers", listed(&inspection.retired)),
            ("set aside", listed(&inspection.set_aside)),
        ],
    );
    if let Some(held) = in_use {
        let mut controllers = Table::new(&["ID", "NAME", "ROLE", "ENDPOINTS"]);
        for controller in held.list.controllers() {
            let cells = vec![
                controller.id.to_string(),
                controller.name.to_string(),
                controller.role.to_string(),
                listed(&controller.endpoints),
            ];
            controllers.row(Tone::Plain, cells);
        }
        text = text + "\n" + &controllers.render(style);
        let catalog = Catalog::of(&held.list);
        let mut services = Table::new(&["SERVICE", "ADDRESSES"]);
        for (name, backends) in catalog.iter() {
            let kept = if held.list.kept_services().get(name).is_some() {
                " (kept)"
            } else {
                ""
            };
            let addresses: Vec<_> = backends.iter().map(|backend| &backend.address).collect();
            services.row(Tone::Plain, vec![format!("{name}{kept}"), listed(&addresses)]);
        }
        if !catalog.is_empty() {
            text = text + "\n" + &services.render(style);
        }
    }
    let mut files = Table::new(&["FILE", "STATE"]);
    for file in &inspection.lists {
        files.row(tone(file), vec![file.name.into(), state(file)]);
    }
    files.row(
        tone(&inspection.floor_file),
        vec![inspection.floor_file.name.into(), state(&inspection.floor_file)],
    );
    files.row(
        tone(&inspection.reserve),
        vec![inspection.reserve.name.into(), state(&inspection.reserve)],
    );
    text + "\n" + &files.render(style)
}

fn tone<T>(file: &FileView<T>) -> Tone {
    match file.state {
        FileState::Unusable(_) => Tone::Bad,
        FileState::Absent | FileState::Valid(_) => Tone::Plain,
    }
}

fn state<T>(file: &FileView<T>) -> String {
    match &file.state {
        FileState::Absent => "absent".into(),
        FileState::Valid(_) => "valid".into(),
        FileState::Unusable(why) => format!("unusable: {why}"),
    }
}
