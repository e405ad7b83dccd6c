//! Whether this process may leave its work to another. Most supervisors would take that for the end of the service.
//!
//! Container runtimes and systemd give a service a session of its own. So the ancestors in this process's session are
//! the entry scripts that end with it.

use std::fs::read_to_string;

/// Names of their processes, as the kernel shortens them.
const SUPERVISORS: &str =
    "catatonit docker-init dumb-init runsv s6-supervise supervise supervise-daemo supervisord tini";
const ANCESTORS_MAX: usize = 32;

#[derive(Debug, Clone, Default)]
struct Process {
    id: u32,
    name: String,
    parent: u32,
    group: u32,
    session: u32,
    has_terminal: bool,
}

impl Process {
    /// Returns `None` if the process is gone, hidden, or outside of this container.
    fn read(id: impl std::fmt::Display) -> Option<Self> {
        let stat = read_to_string(format!("/proc/{id}/stat")).ok()?;
        let (id, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let mut fields = rest.split(' ').skip(1);
        Some(Self {
            id: id.parse().ok()?,
            name: name.to_owned(),
            parent: fields.next()?.parse().ok()?,
            group: fields.next()?.parse().ok()?,
            session: fields.next()?.parse().ok()?,
            has_terminal: fields.next()? != "0",
        })
    }

    fn lineage(id: impl std::fmt::Display) -> Vec<Self> {
        let all = std::iter::successors(Self::read(id), |child| Self::read(child.parent));
        all.take(ANCESTORS_MAX).collect()
    }

    fn is_supervisor(&self) -> bool {
        SUPERVISORS.split(' ').any(|name| name == self.name)
    }
}

#[derive(Debug, Default)]
struct Surroundings {
    /// This process, then its ancestors.
    lineage: Vec<Process>,
    /// The command that asks for the upgrade, then its ancestors.
    callers: Vec<Process>,
    /// This process belongs to a systemd service, and cannot name a new main process.
    is_in_plain_unit: bool,
}

impl Surroundings {
    fn observe(caller: Option<i32>) -> Self {
        let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
        let mut of_systemd = groups
            .lines()
            .filter(|line| line.starts_with("0::") || line.contains(":name=systemd:"));
        let is_in_unit = of_systemd.any(|line| line.ends_with(".service"));
        Self {
            lineage: Process::lineage("self"),
            callers: caller.map(Process::lineage).unwrap_or_default(),
            is_in_plain_unit: is_in_unit && std::env::var_os("NOTIFY_SOCKET").is_none(),
        }
    }

    /// Who would end the service.
    fn supervisor(&self) -> Option<&str> {
        let own = self.lineage.first()?;
        let in_session = self
            .lineage
            .iter()
            .take_while(|process| process.session == own.session)
            .count();
        let first = &self.lineage[in_session - 1];
        let starter = self.lineage.get(in_session);
        if let Some(parent) = self.lineage.get(1).filter(|parent| parent.is_supervisor()) {
            return Some(&parent.name);
        }
        // The shell that has started the router outlives it if it has job control, or if it runs the upgrade too.
        let is_job = own.has_terminal && own.group != first.group && !first.is_supervisor();
        let mut callers = self.callers.iter().take_while(|caller| caller.session == own.session);
        if is_job || callers.any(|caller| caller.id == first.id) {
            return None;
        }
        let is_started_by_systemd = first.parent == 1 || starter.is_some_and(|starter| starter.name == "systemd");
        if let Some(known) = self
            .lineage
            .iter()
            .take(in_session + 1)
            .find(|process| process.is_supervisor())
        {
            Some(&known.name)
        } else if first.id == 1 {
            Some("process 1 has started it, so its container")
        } else if self.is_in_plain_unit && first.id == own.session && is_started_by_systemd {
            Some("its unit lacks Type=notify, so systemd")
        } else {
            None
        }
    }
}

/// Returns why an upgrade would end the service. `caller` is the process id of the command.
pub(super) fn objection(exits_with_parent: bool, caller: Option<i32>) -> Option<String> {
    let surroundings = Surroundings::observe(caller);
    let who = if std::process::id() == 1 {
        "it is process 1, so its container"
    } else if exits_with_parent || std::env::var_os("SUPERVISOR_ENABLED").is_some() {
        "its supervisor"
    } else {
        surroundings.supervisor()?
    };
    Some(format!(
        "{who} would end the service when this process leaves: reload it, or restart it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each process is `NAME:ID:GROUP:SESSION`, the router first. Session 7 has a terminal.
    fn lineage(text: &str) -> Vec<Process> {
        let mut all = Vec::<Process>::new();
        for word in text.split(' ').rev() {
            let fields = Vec::from_iter(word.split(':'));
            let [id, group, session] = [1, 2, 3].map(|index| fields[index].parse().unwrap());
            let parent = all.first().map_or(0, |parent| parent.id);
            all.insert(
                0,
                Process {
                    id,
                    name: fields[0].into(),
                    parent,
                    group,
                    session,
                    has_terminal: session == 7,
                },
            );
        }
        all
    }

    #[test]
    fn refuses_only_where_the_service_ends_with_this_process() {
        for (what, processes, is_in_plain_unit, callers, is_refused) in [
            ("entry script", "r:9:1:1 sh:1:1:1", false, "c:20:20:20", true),
            (
                "entry script under tini",
                "r:9:5:1 sh:5:5:1 tini:1:1:1",
                false,
                "c:20:20:20",
                true,
            ),
            (
                "script under runit",
                "r:9:3:3 sh:5:3:3 runsv:3:3:3 init:1:1:1",
                false,
                "c:20:20:20",
                true,
            ),
            ("plain unit", "r:9:9:9 systemd:1:1:1", true, "c:20:20:20", true),
            (
                "script in a user's unit",
                "r:9:5:5 sh:5:5:5 systemd:3:3:3 systemd:1:1:1",
                true,
                "c:20:20:20",
                true,
            ),
            (
                "unit that notifies",
                "r:9:9:9 systemd:1:1:1",
                false,
                "c:20:20:20",
                false,
            ),
            (
                "terminal",
                "r:9:9:7 bash:7:7:7 systemd:1:1:1",
                true,
                "c:20:20:20",
                false,
            ),
            ("nohup", "r:9:5:5 systemd:1:1:1", true, "c:20:20:20", false),
            (
                "cron",
                "r:9:5:5 sh:5:5:5 cron:3:3:3 systemd:1:1:1",
                true,
                "c:20:20:20",
                false,
            ),
            (
                "script that upgrades it too",
                "r:9:1:1 sh:1:1:1",
                false,
                "c:20:1:1 sh:1:1:1",
                false,
            ),
            (
                "sessions outside the namespace",
                "r:9:0:0 sh:1:0:0",
                false,
                "c:20:0:0",
                true,
            ),
        ] {
            let surroundings = Surroundings {
                lineage: lineage(processes),
                callers: lineage(callers),
                is_in_plain_unit,
            };
            assert_eq!(surroundings.supervisor().is_some(), is_refused, "{what}");
        }
    }
}
