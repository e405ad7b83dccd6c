//! The public Rust paths. This file does not compile if one of the last release disappears.
#![allow(deprecated, unused_imports, reason = "an alias keeps a path")]

use pilothouse::{cli, conformance, controller, domain, guide, net, ops, proto, raft, router, rpc, storage, tls};

macro_rules! items {
    ($($($module:ident)::+ { $($name:ident)* })*) => { $(use pilothouse::$($module)::+::{$($name as _),*};)* };
}

macro_rules! methods {
    ($($type:path { $($name:ident)* })*) => { const _: fn() = || { $($(_ = <$type>::$name;)*)* }; };
}

include!("../../data/surface/items.txt");
include!("../../data/surface/methods.txt");

const _: fn() = || {
    fn is_key<T: Eq + std::hash::Hash>() {}
    is_key::<proto::router::Hello>();
    is_key::<proto::relay::LiveSession>();
};

/// Written against version 0.2, with the names of its documentation.
#[tokio::test]
async fn program_of_version_0_2_embeds_a_router() {
    use ops::supervisor::Supervisor;
    use router::config::RouterFile;
    use router::generations::{Generations, HostDisk, Loaded};
    use router::instruments::Instruments;
    use router::{Agent, AgentError, Parts};

    let folder = tempfile::tempdir().unwrap();
    let file = RouterFile {
        id: Some("edge-1".to_owned()),
        data_dir: Some(folder.path().join("data")),
        seeds: vec!["http://127.0.0.1:1".to_owned()],
        tls: tls::TlsFile::plain(),
        ..RouterFile::default()
    };
    let config = file.validate().unwrap();
    let parts = Parts {
        disk: std::sync::Arc::new(HostDisk),
        ..Parts::default()
    };
    let agent = Agent::start(config.clone(), parts).await.unwrap();
    let (surface, vitals): (ops::Surface, ops::Vitals) = (agent.surface(), agent.vitals());
    assert!(surface.alive.is_some() && !(vitals.status)().is_empty());

    let stop = tokio_util::sync::CancellationToken::new();
    let (ready, attended) = Supervisor::of_this_process().attend(stop.clone());
    match router::agent::run(config, ready, stop).await.unwrap_err() {
        AgentError::Open(_) => attended.ended().await,
        other @ (AgentError::Listen { .. }
        | AgentError::Tls(_)
        | AgentError::OtherCertificate { .. }
        | AgentError::Ended) => {
            panic!("a second router got the directory: {other}")
        }
    }
    agent.stop().await;
}
