//! A data plane that follows the controllers of its cluster: `follow ID DATA_DIR SEED…`

use std::error::Error;
use std::io::{self, Write};

use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts, TlsFile};

/// Starts a router agent, and applies each list of controllers that it accepts.
pub async fn follow(config: RouterFile, mut apply: impl FnMut(Vec<String>)) -> Result<(), Box<dyn Error>> {
    let agent = Agent::start(config.validate()?, AgentParts::default()).await?;
    let mut lists = agent.lists();
    loop {
        // The last list stays in use while no controller responds, and after a restart.
        let held = lists.borrow_and_update().clone();
        if let Some(held) = held {
            let endpoints = held
                .list
                .controllers()
                .iter()
                .flat_map(|controller| &controller.endpoints);
            apply(endpoints.map(ToString::to_string).collect());
        }
        lists.changed().await?;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let config = RouterFile {
        id: arguments.next(),
        data_dir: arguments.next().map(Into::into),
        seeds: arguments.collect(),
        tls: TlsFile::plain(),
        ..RouterFile::default()
    };
    let apply = |endpoints: Vec<String>| _ = writeln!(io::stdout(), "{}", endpoints.join(" "));
    follow(config, apply).await
}
