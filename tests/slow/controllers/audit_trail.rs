//! Reads the audit trail of an in-process cluster.

use pilothouse_proto::admin::EventsResponse;
use pilothouse_rpc::client::AdminClient;

/// The audit entries of a controller: source, subject, action, operator, asked controller and outcome of each.
pub(crate) async fn entries(mut client: AdminClient) -> Vec<[String; 6]> {
    let mut stream = client.events(false).await.unwrap();
    let mut all = EventsResponse::default();
    while let Some(page) = stream.next().await.unwrap() {
        all.events.extend(page.events);
    }
    let audit = all
        .events
        .into_iter()
        .filter_map(|event| Some((event.source, event.told?)));
    let audit = audit.filter(|(_, event)| event.code == "audit").map(|(source, event)| {
        let fact = |name| event.facts.iter().find(|fact| fact.name == name).unwrap().value.clone();
        [
            source,
            event.subject.clone(),
            fact("action"),
            fact("operator"),
            fact("through"),
            fact("outcome"),
        ]
    });
    audit.collect()
}
