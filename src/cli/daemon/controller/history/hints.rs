//! What an operator can do about a controller that has no data, or was removed. Tests run these commands.

use std::path::Path;

use super::Home;
use crate::cluster::setup::host;
use crate::shell::homes::{self, CONTROLLER, HISTORY};
use crate::shell::output::text::shell_word;
use pilothouse_storage::recovery::starts_blank;

pub(super) const MOVED_DATA: &str = "if its data was only moved or is not mounted, put it back";
pub(super) const STARTING_OVER: &str = "if no other founder has data, a new, empty cluster forms, which enrolled routers \
    refuse; to keep the former cluster, stop this controller, and put its data back or run `pilothouse controller restore` \
    as `pilothouse help recovery` describes";

impl Home {
    /// The hint of a refused start. `likeliest` is the remedy that loses nothing.
    pub(super) fn remedies(&self, likeliest: &str) -> String {
        format!(
            "{likeliest}\n\
             if its data is lost and the cluster has a leader, let this host join as a new controller:\n  {}\n\
             if most controllers have lost their data, recover or restore the cluster: `pilothouse help recovery`\n\
             only to give the cluster up and start an empty one, stop all its controllers, and run `rm {}`",
            self.steps_to_join().join("\n  "),
            shell_word(&self.path.join(HISTORY))
        )
    }

    /// The same steps in one line, for the log of a running controller.
    pub(super) fn how_to_join(&self) -> String {
        format!(
            "to let this host join as a new controller, stop this process; {}",
            self.steps_to_join().join("; ")
        )
    }

    fn steps_to_join(&self) -> Vec<String> {
        let authority = self.peer.authority();
        let address = shell_word(Path::new(authority.strip_suffix(":7001").unwrap_or(&authority)));
        let id = self.id;
        // The operator may still have the first invitation, under the name of the host.
        let invitation = format!("{}-after-{id}.invitation", host::name(&self.peer));
        let mut steps = vec![
            format!(
                "on your machine, run `pilothouse cluster remove {id} --if-needed`, but keep this host's disk and address"
            ),
            format!("then `pilothouse cluster invite {address} --out {invitation}`"),
            "copy that file to this host, and delete the old invitation here".to_owned(),
        ];
        let config = homes::config_in(&self.path, CONTROLLER);
        if config.exists() {
            steps.push(self.step_to_set_aside(&config));
        }
        if !starts_blank(&self.config.data_dir) {
            steps.push(self.step_to_set_aside(&self.config.data_dir));
        }
        steps.push(format!(
            "here, run `pilothouse controller run --invitation {invitation} --home {}`",
            shell_word(&self.path)
        ));
        steps
    }

    /// Nothing is deleted, because the operator may need own settings from the configuration.
    fn step_to_set_aside(&self, path: &Path) -> String {
        let aside = path.with_added_extension(format!("of-{}", self.id));
        format!("here, run `mv {} {}`", shell_word(path), shell_word(&aside))
    }
}
