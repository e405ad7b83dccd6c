//! Lists the routers as targets, in the format of Prometheus's HTTP service discovery.

use std::collections::BTreeMap;

use serde::Serialize;
use tonic::Status;

use super::connections::{self, Connected};
use super::{Registry, check_current};
use pilothouse_domain::state::{RouterRecord, RouterTable};

#[derive(Serialize)]
struct TargetGroup<'a> {
    targets: [&'a str; 1],
    labels: BTreeMap<String, &'a str>,
}

impl Registry {
    /// The JSON of all routers that have this label, whose value is the address to scrape. A controller that is not
    /// current fails, because Prometheus keeps its targets after an error, but not after a shorter list.
    pub(crate) async fn targets(&self, address_label: String) -> Result<Vec<u8>, Status> {
        check_current(&self.context.serving)?;
        let turn = self.discoveries.clone().acquire_owned().await;
        let connected = connections::newest(&mut self.connections.subscribe()).await;
        let routers = self.context.serving.node().read(|state| state.routers.clone());
        let encoding = tokio::task::spawn_blocking(move || {
            // The blocking task holds the permit, because it continues if the caller is cancelled.
            let _turn = turn;
            encode(&routers, &connected, &address_label)
        });
        let encoded = encoding.await;
        Ok(encoded.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())))
    }
}

fn encode(routers: &RouterTable, connected: &Connected, address_label: &str) -> Vec<u8> {
    let groups = routers
        .iter()
        .filter_map(|record| target(&record, connected, address_label));
    let mut json = Vec::new();
    serde::Serializer::collect_seq(&mut serde_json::Serializer::new(&mut json), groups).expect("it is plain text");
    json
}

fn target<'a>(record: &RouterRecord<'a>, connected: &Connected, address_label: &str) -> Option<TargetGroup<'a>> {
    let (_, address) = record
        .labels()
        .find(|(name, value)| *name == address_label && !value.is_empty())?;
    let is_connected = if connected.ids.contains(record.router) {
        "true"
    } else {
        "false"
    };
    let mut labels = BTreeMap::from([
        ("__meta_pilothouse_id".to_owned(), record.router),
        ("__meta_pilothouse_version".to_owned(), record.software_version),
        ("__meta_pilothouse_connected".to_owned(), is_connected),
    ]);
    for (name, value) in record.labels() {
        // One invalid name would make Prometheus refuse the target.
        let name = name.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
        labels.insert(format!("__meta_pilothouse_label_{name}"), value);
    }
    let targets = [address];
    Some(TargetGroup { targets, labels })
}
