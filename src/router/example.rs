//! A program with an embedded router, which prints each list of controllers: `follow ROUTER.TOML`

use std::error::Error;
use std::io::{self, Write};

use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts, HeldList};

/// Reads the `router.toml` that `pilothouse router enroll` has written.
pub fn enrolled(path: &str) -> Result<RouterFile, Box<dyn Error>> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    Ok(toml_edit::de::from_str(&text)?)
}

/// Starts a router agent, and applies each list of controllers that it accepts.
pub async fn follow(config: RouterFile, mut apply: impl FnMut(&HeldList)) -> Result<(), Box<dyn Error>> {
    let agent = Agent::start(config.validate()?, AgentParts::default()).await?;
    let mut lists = agent.lists();
    loop {
        // The last list stays in use while no controller responds, and after a restart.
        let held = lists.borrow_and_update().clone();
        if let Some(held) = held {
            apply(&held);
        }
        lists.changed().await?;
    }
}

fn print(held: &HeldList) {
    let mut line = format!("list {}:", held.list.version());
    for controller in held.list.controllers().iter() {
        for endpoint in &controller.endpoints {
            line += &format!(" {endpoint}");
        }
    }
    // Unlike `println!`, this does not end the router when the reader of its output has gone.
    _ = writeln!(io::stdout(), "{line}");
}

async fn run() -> Result<(), Box<dyn Error>> {
    let path = std::env::args().nth(1).ok_or("usage: follow ROUTER.TOML")?;
    follow(enrolled(&path)?, print).await
}

#[tokio::main]
async fn main() {
    if let Err(error) = run().await {
        _ = writeln!(io::stderr(), "{error}");
        std::process::exit(1);
    }
}
