//! Calls the subcommand of `controller` or `router` that the arguments name.

use super::arguments::{ControllerCommand, RouterCommand};
use super::controller::join::join;
use super::controller::{self, recovering};
use super::router::enroll::enroll;
use super::router::prepare::prepare;
use super::router::{self, templates};
use super::{change, reset};
use pilothouse_console::host::homes;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::report::report;
use pilothouse_console::process::runtime::wait_for;
use pilothouse_router::list_store::FloorPolicy;

pub fn for_controller(command: ControllerCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        ControllerCommand::Run(asked) => controller::run(&asked, console),
        ControllerCommand::Check(flags) => {
            wait_for(async { report(&controller::check(flags.file(), flags.values()).await?, None, console) })
        }
        ControllerCommand::Reload(asked) => change::ask(homes::CONTROLLER, change::RELOAD, asked, console),
        ControllerCommand::Reset(asked) => reset::controller(&asked, console),
        ControllerCommand::Join(asked) => join(&asked, console),
        ControllerCommand::Recover(asked) => wait_for(recovering::recover(*asked, console)),
        ControllerCommand::Restore(asked) => wait_for(recovering::restore(*asked, console)),
        ControllerCommand::ExampleConfig => {
            console.data(controller::EXAMPLE)?;
            Ok(ExitStatus::Done)
        }
    }
}

pub fn for_router(command: RouterCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        RouterCommand::Run(flags) if flags.take_over => router::take_over(&flags, console),
        RouterCommand::Run(flags) => router::run(&flags, None, console),
        RouterCommand::Reload(asked) => change::ask(homes::ROUTER, change::RELOAD, asked, console),
        RouterCommand::Upgrade(asked) => change::ask(homes::ROUTER, change::UPGRADE, asked, console),
        RouterCommand::Reset(asked) => reset::router(&asked, console),
        RouterCommand::Check(flags) => {
            wait_for(async { report(&router::check(flags.file(), flags.values()).await?, None, console) })
        }
        RouterCommand::Enroll(asked) => wait_for(enroll(*asked, console)),
        RouterCommand::Prepare(asked) => prepare(&asked, console),
        RouterCommand::List { flags, output } => router::show_saved_list(&flags, output.output, console),
        RouterCommand::Trust {
            cluster,
            reset_floor,
            flags,
        } => {
            let floors = if reset_floor {
                FloorPolicy::Reset
            } else {
                FloorPolicy::Kept
            };
            router::trust_cluster(&flags, cluster, floors, console)?;
            Ok(ExitStatus::Done)
        }
        RouterCommand::ExampleConfig => {
            console.data(router::EXAMPLE)?;
            Ok(ExitStatus::Done)
        }
        RouterCommand::Render { source, flags } => {
            let config = router::configured_router(&flags)?;
            wait_for(async {
                templates::render(source, &config, console).await?;
                Ok(ExitStatus::Done)
            })
        }
    }
}
