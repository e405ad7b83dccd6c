//! `cluster services …`: defines services in the cluster, drains their servers, and shows their health.

mod check_flag;
pub(super) mod define;
pub(super) mod drain;
pub(super) mod hosts;
mod list;
pub(super) mod primaries;
mod removal;
pub(super) mod show;

use super::arguments::{ClusterServices, ServicesCommand};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;

pub(crate) async fn dispatch(asked: ClusterServices, console: Console) -> Result<ExitStatus, Failure> {
    match asked.command {
        None => list::show(&asked.reach, console).await?,
        Some(ServicesCommand::List(reach)) => list::show(&reach, console).await?,
        Some(ServicesCommand::Remove { name, yes, reach }) => removal::remove(&name, yes, &reach, console).await?,
        Some(ServicesCommand::Retire { name, yes, reach }) => removal::retire(&name, yes, &reach, console).await?,
        Some(ServicesCommand::Unretire { name, reach }) => removal::unretire(&name, &reach, console).await?,
        Some(ServicesCommand::Set(asked)) => define::set(&asked, console).await?,
        Some(ServicesCommand::Unset { name, flags }) => define::unset(&name, &flags, console).await?,
        Some(ServicesCommand::Show(reach)) => show::run(&reach, console).await?,
        Some(ServicesCommand::Drain { address, flags }) => drain::begin(&address, &flags, console).await?,
        Some(ServicesCommand::Undrain { address, flags }) => drain::end(&address, &flags, console).await?,
    }
    Ok(ExitStatus::Done)
}
