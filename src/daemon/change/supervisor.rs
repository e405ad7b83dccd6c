//! Decides whether this process may hand its work to a successor, the new process that `router upgrade` starts. This
//! process exits afterwards, and most supervisors would take that for the end of the service.
//!
//! A session in this file is a Unix process session. Container runtimes and systemd give a service a session of its
//! own. So the ancestors in this process's session are the entry scripts that end with it. A plain unit is a systemd
//! service without `NOTIFY_SOCKET`, which cannot tell systemd about a new main process.

use std::fs::read_to_string;
use std::time::Duration;

use tokio::process::Command;

/// The process names of supervisors, as the kernel shortens them.
const SUPERVISORS: &str =
    "catatonit docker-init dumb-init runsv s6-supervise supervise supervise-daemo supervisord tini";
const ANCESTORS_MAX: usize = 32;
/// Like the other results of [`Surroundings::supervisor`], this begins the sentence of [`objection`].
const PLAIN_UNIT: &str = "its unit lacks Type=notify, so systemd";
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(3);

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

    /// A process, followed by its ancestors.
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
    /// The id of the main process of that service; `None` without such a service, or if `systemctl` did not name it.
    main: Option<u32>,
}

impl Surroundings {
    fn observe(caller: Option<i32>, is_in_plain_unit: bool, main: Option<u32>) -> Self {
        Self {
            main,
            lineage: Process::lineage("self"),
            callers: caller.map(Process::lineage).unwrap_or_default(),
            is_in_plain_unit,
        }
    }

    /// Names who would end the service when this process exits; `None` if no such supervisor is found.
    fn supervisor(&self) -> Option<&str> {
        self.supervisor_of(&self.lineage)
    }

    /// As `supervisor`, for the first process of `lineage`.
    fn supervisor_of<'a>(&self, lineage: &'a [Process]) -> Option<&'a str> {
        let own = lineage.first()?;
        let in_session = lineage
            .iter()
            .take_while(|process| process.session == own.session)
            .count();
        // `session_root` is the oldest process of the lineage in this session, and `starter` is its parent.
        let session_root = &lineage[in_session - 1];
        let starter = lineage.get(in_session);
        if let Some(parent) = lineage.get(1).filter(|parent| parent.is_supervisor()) {
            return Some(&parent.name);
        }
        // The shell that has started the router outlives it if it has job control, or if it runs the upgrade too.
        let is_job = own.has_terminal && own.group != session_root.group && !session_root.is_supervisor();
        let mut callers = self.callers.iter().take_while(|caller| caller.session == own.session);
        if is_job || callers.any(|caller| caller.id == session_root.id) {
            return None;
        }
        // In a forking unit, a wrapper such as `runuser` or a script becomes the main process.
        if lineage[..in_session]
            .iter()
            .any(|process| Some(process.id) == self.main)
        {
            return Some(PLAIN_UNIT);
        }
        // These start a session for their command, but end with it.
        if starter.is_some_and(|starter| ["su", "runuser"].contains(&starter.name.as_str())) {
            return self.supervisor_of(&lineage[in_session..]);
        }
        let is_started_by_systemd =
            session_root.parent == 1 || starter.is_some_and(|starter| starter.name == "systemd");
        if let Some(known) = lineage
            .iter()
            .take(in_session + 1)
            .find(|process| process.is_supervisor())
        {
            Some(&known.name)
        } else if session_root.id == 1 {
            Some("process 1 has started it, so its container")
        } else if self.is_in_plain_unit && session_root.id == own.session && is_started_by_systemd {
            Some(PLAIN_UNIT)
        } else {
            None
        }
    }
}

/// A systemd service that this process belongs to, and cannot notify.
struct PlainUnit {
    name: String,
    /// Whether a user's systemd runs the unit, and not that of the system.
    is_of_user: bool,
}

impl PlainUnit {
    fn observe() -> Option<Self> {
        if std::env::var_os("NOTIFY_SOCKET").is_some() {
            return None;
        }
        let groups = read_to_string("/proc/self/cgroup").ok()?;
        let mut of_systemd = groups
            .lines()
            .filter(|line| line.starts_with("0::") || line.contains(":name=systemd:"));
        let (parent, name) = of_systemd.find(|line| line.ends_with(".service"))?.rsplit_once('/')?;
        Some(Self {
            name: name.to_owned(),
            is_of_user: parent.contains("/user@"),
        })
    }

    /// Asks systemd for the id of the unit's main process. The process of a forking unit looks like a process under
    /// `nohup`, and only systemd can tell them apart.
    async fn main_process(&self) -> Option<u32> {
        let manager = if self.is_of_user { "--user" } else { "--system" };
        let mut command = Command::new("systemctl");
        command
            .args([manager, "show", "--property=MainPID", "--", &self.name])
            .kill_on_drop(true);
        let output = tokio::time::timeout(SYSTEMCTL_TIMEOUT, command.output())
            .await
            .ok()?
            .ok()?;
        str::from_utf8(&output.stdout)
            .ok()?
            .trim()
            .strip_prefix("MainPID=")?
            .parse()
            .ok()
    }
}

/// Fails if an upgrade would end the service, and returns a warning if that is unknown. `caller` is the process id of
/// the command.
pub(super) async fn consent(exits_with_parent: bool, caller: Option<i32>) -> Result<Option<String>, String> {
    if std::process::id() == 1 {
        return Err(objection("it is process 1, so its container"));
    }
    // supervisord sets this variable for its children.
    if exits_with_parent || std::env::var_os("SUPERVISOR_ENABLED").is_some() {
        return Err(objection("its supervisor"));
    }
    let unit = PlainUnit::observe();
    let main = match &unit {
        Some(unit) => unit.main_process().await,
        None => None,
    };
    if let Some(who) = Surroundings::observe(caller, unit.is_some(), main).supervisor() {
        return Err(objection(who));
    }
    let Some(unit) = unit else { return Ok(None) };
    match main {
        Some(main) if main == std::process::id() => Err(objection(PLAIN_UNIT)),
        Some(_) => Ok(None),
        None => Ok(Some(format!(
            "systemctl did not name the main process of {}: check that the router still runs",
            unit.name
        ))),
    }
}

fn objection(who: &str) -> String {
    format!("{who} would end the service when this process leaves: reload it, or restart it")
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
    fn refuses_below_a_wrapper_that_is_the_main_process() {
        for (processes, is_refused) in [
            ("r:9:4:4 runuser:5:4:4 systemd:1:1:1", true),
            ("r:9:9:9 su:5:4:4 systemd:1:1:1", true),
            ("r:9:8:8 sh:8:8:8 cron:5:5:5 systemd:1:1:1", false),
        ] {
            let surroundings = Surroundings {
                lineage: lineage(processes),
                is_in_plain_unit: true,
                main: Some(5),
                ..Surroundings::default()
            };
            assert_eq!(surroundings.supervisor().is_some(), is_refused, "{processes}");
        }
    }

    #[test]
    fn looks_through_su() {
        for (processes, is_refused) in [
            ("r:9:9:9 su:5:1:1 sh:1:1:1", true),
            ("r:9:9:9 su:8:8:7 bash:7:7:7 init:1:1:1", false),
        ] {
            let surroundings = Surroundings {
                lineage: lineage(processes),
                ..Surroundings::default()
            };
            assert_eq!(surroundings.supervisor().is_some(), is_refused, "{processes}");
        }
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
                main: None,
                is_in_plain_unit,
            };
            assert_eq!(surroundings.supervisor().is_some(), is_refused, "{what}");
        }
    }
}
