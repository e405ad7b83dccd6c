//! A data plane that follows the controllers of its cluster: `follow ID HOME SEED…`

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;

use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts, TlsFile};

/// The settings for the files that `pilothouse router enroll --home HOME` has written.
pub fn enrolled(id: &str, home: &Path, seeds: &[String]) -> RouterFile {
    RouterFile {
        id: Some(id.to_owned()),
        data_dir: Some(home.join("data")),
        seeds: seeds.to_vec(),
        renew_certificate: Some(true),
        tls: TlsFile {
            dir: Some(home.join("tls")),
            ..TlsFile::default()
        },
        ..RouterFile::default()
    }
}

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
    let arguments: Vec<String> = std::env::args().collect();
    let [_, id, home, seeds @ ..] = &arguments[..] else {
        return Err("usage: follow ID HOME SEED…".into());
    };
    let config = enrolled(id, home.as_ref(), seeds);
    let apply = |endpoints: Vec<String>| _ = writeln!(io::stdout(), "{}", endpoints.join(" "));
    follow(config, apply).await
}
