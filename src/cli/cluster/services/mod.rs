//! `cluster services …`.

mod check_flag;
pub(super) mod define;
pub(super) mod drain;
pub(super) mod hosts;
mod list;
pub(super) mod primaries;
pub(super) mod show;

use serde_json::json;

use super::arguments::{ClusterServices, ServicesCommand};
use crate::shell::flags::{Output, Reach};
use crate::shell::output::confirm::confirm;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::text::json;
use crate::shell::reach::request;
use pilothouse_domain::services::ServiceName;
use pilothouse_proto::admin::RetireServiceRequest;

pub(crate) async fn dispatch(asked: ClusterServices, console: Console) -> Result<ExitStatus, Failure> {
    match asked.command {
        None => list::show(&asked.reach, console).await?,
        Some(ServicesCommand::List(reach)) => list::show(&reach, console).await?,
        Some(ServicesCommand::Retire { name, yes, reach }) => {
            // Routers may keep a service that the list has lost, so an unknown name is confirmed too.
            if !yes {
                console.note(&format!(
                    "routers will stop forwarding to {name}, and remove it from their files"
                ));
                confirm(console)?;
            }
            retire(&name, false, &reach, console).await?;
        }
        Some(ServicesCommand::Unretire { name, reach }) => retire(&name, true, &reach, console).await?,
        Some(ServicesCommand::Set(asked)) => define::set(&asked, console).await?,
        Some(ServicesCommand::Unset { name, flags }) => define::unset(&name, &flags, console).await?,
        Some(ServicesCommand::Show(reach)) => show::run(&reach, console).await?,
        Some(ServicesCommand::Drain { address, flags }) => drain::begin(&address, &flags, console).await?,
        Some(ServicesCommand::Undrain { address, flags }) => drain::end(&address, &flags, console).await?,
    }
    Ok(ExitStatus::Done)
}

async fn retire(name: &ServiceName, lift: bool, reach: &Reach, console: Console) -> Result<(), Failure> {
    let asked = RetireServiceRequest {
        name: name.to_string(),
        lift,
    };
    let changed = request(reach, async |mut client| client.retire_service(asked).await)
        .await?
        .changed;
    let state = match (lift, changed) {
        (false, true) => "is retired; `pilothouse cluster services unretire` takes that back",
        (false, false) => "was already retired",
        (true, true) => "is not retired any more",
        (true, false) => "was not retired",
    };
    console.data(&match reach.output.output {
        Output::Json => json(&json!({ "service": name, "retired": !lift, "changed": changed })),
        Output::Table => format!("the service {name} {state}\n"),
    })?;
    Ok(())
}
