//! What an operator can do about a controller that has no data, or was removed. Tests run these commands.

use super::Home;
use pilothouse_console::host::homes::{self, CONTROLLER, HISTORY};
use pilothouse_console::peer_address;
use pilothouse_domain::text::shell_word;

pub(super) const MOVED_DATA: &str = "if its data was only moved or is not mounted, put it back";
/// For a founder, one of the controllers of `cluster init`, that has lost its data and is allowed to start.
pub(super) const STARTING_OVER: &str = "if no other founder has data, a new, empty cluster forms, which enrolled routers \
    refuse; to keep the former cluster, stop this controller, and put its data back or run `pilothouse cluster restore` \
    as `pilothouse help recovery` describes";
pub(super) const AFTER_A_RESET: &str = "this invitation is used up, and a new cluster needs new ones from `pilothouse cluster \
    init`; if the reset was a mistake, move the files back from the folder before-reset-TIME";

impl Home {
    /// The hint of a refused start. `likeliest` is the remedy that loses nothing.
    pub(super) fn remedies(&self, likeliest: &str) -> String {
        format!(
            "{likeliest}\n\
             if its data is lost and the cluster has a leader, let this host join as a new controller:\n  {}\n\
             if most controllers have lost their data, recover or restore the cluster: `pilothouse help recovery`\n\
             only to give the cluster up and start an empty one, stop all its controllers, and run `rm {}`",
            self.steps_to_join().join("\n  "),
            shell_word(self.path.join(HISTORY).display())
        )
    }

    pub(crate) fn remedies_for_older_data(&self) -> String {
        format!(
            "if the disk with its data is not mounted, mount it\n\
             if the newer data is lost and the cluster has a leader, let this host join as a new controller:\n  {}\n\
             if no controller has newer data, go on with the newest data or backup of this host: run `pilothouse \
             controller recover --home {}`, as `pilothouse help recovery` describes",
            self.steps_to_join().join("\n  "),
            shell_word(self.path.display())
        )
    }

    /// The steps by which this host joins as a new controller, in one line for the log of a running controller.
    pub(super) fn how_to_join(&self) -> String {
        format!(
            "to let this host join as a new controller, stop this process; {}",
            self.steps_to_join().join("; ")
        )
    }

    fn steps_to_join(&self) -> Vec<String> {
        let address = peer_address::argument(&self.peer);
        let home = shell_word(self.path.display());
        let id = self.id;
        // The operator may still have the first invitation, under the name of the host.
        let invitation = shell_word(format!("{}-after-{id}.invitation", peer_address::name(&self.peer)));
        let mut steps = vec![
            format!(
                "on your machine, run `pilothouse cluster remove {id} --if-needed`, but keep this host's disk and address"
            ),
            format!("then `pilothouse cluster invite {address} --out {invitation}`"),
            "copy that file to this host, and delete the old invitation here".to_owned(),
        ];
        if homes::config_in(&self.path, CONTROLLER).exists() {
            steps.push(format!("here, run `pilothouse controller reset --home {home}`"));
        }
        steps.push(format!(
            "here, run `pilothouse controller run --invitation {invitation} --home {home}`, with your other flags"
        ));
        steps
    }
}
