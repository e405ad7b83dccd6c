//! Monitors every router: it must always have a usable list.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

use super::lists::Version;
use support::http;

/// Interval between two checks of a router.
const EVERY: Duration = Duration::from_millis(50);
/// The only acceptable refusal: another session delivered a newer list first.
const MAY_REFUSE: &str = "stale";

/// The monitors of all routers. They stop when this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    wrong: Arc<Mutex<Vec<String>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Held {
    /// Monitors the routers with these HTTP ports. Each of them already holds a list.
    pub(crate) fn watch(ports: impl IntoIterator<Item = u16>) -> Self {
        let wrong = Arc::default();
        let tasks = ports
            .into_iter()
            .map(|port| tokio::spawn(watch(port, Arc::clone(&wrong))))
            .collect();
        Self { wrong, tasks }
    }

    /// All violations so far.
    pub(crate) fn wrong(&self) -> Vec<String> {
        self.wrong.lock().unwrap().clone()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

async fn watch(port: u16, wrong: Arc<Mutex<Vec<String>>>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut newest = (0, 0);
    loop {
        ticks.tick().await;
        // A restarting router does not respond. The test that restarts it checks the list on its disk.
        let Ok(status) = http::get_json(port, "/api/v1/status").await else {
            continue;
        };
        match judged(&status, newest) {
            Ok(version) => newest = version,
            Err(why) => wrong.lock().unwrap().push(format!("the router at {port}: {why}")),
        }
    }
}

/// The version of the list that a router holds, or the violation.
fn judged(status: &Value, newest: Version) -> Result<Version, String> {
    let refused: BTreeMap<String, u64> =
        serde_json::from_value(status["offers"]["refused"].clone()).map_err(|error| error.to_string())?;
    if let Some((reason, _)) = refused.iter().find(|(reason, _)| *reason != MAY_REFUSE) {
        return Err(format!("it refused a list: {reason}"));
    }
    if status["held"]["controllers"].as_array().is_none_or(Vec::is_empty) {
        return Err(format!("it holds no list: {}", status["held"]));
    }
    let version = version(&status["held"]["version_text"]).ok_or("its list has no version")?;
    if version < newest {
        return Err(format!("it holds {version:?} after {newest:?}"));
    }
    Ok(version)
}

/// Parses `EPOCH.INDEX`.
pub(crate) fn version(text: &Value) -> Option<Version> {
    let (epoch, index) = text.as_str()?.split_once('.')?;
    Some((epoch.parse().ok()?, index.parse().ok()?))
}

/// Number of controllers in the list with which a router would start, from the output of `router list -o json`.
pub(crate) fn on_disk(inspection: &Value) -> Result<usize, String> {
    let usable = |list: &&Value| list["state"] == "valid";
    let list = inspection["lists"]
        .as_array()
        .and_then(|lists| lists.iter().find(usable));
    let count = list
        .and_then(|list| list["content"]["list"]["controllers"].as_array())
        .map_or(0, Vec::len);
    if count > 0 {
        Ok(count)
    } else {
        Err(format!("no usable list: {inspection}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_router_without_a_usable_list_is_a_violation() {
        let status = |controllers: Value, version: &str, refused: Value| {
            let held = json!({ "controllers": controllers, "version_text": version });
            json!({ "held": held, "offers": { "refused": refused } })
        };
        assert_eq!(
            judged(&status(json!([1]), "1.7", json!({ "stale": 2 })), (1, 7)),
            Ok((1, 7))
        );
        for bad in [
            status(json!([]), "1.7", json!({})),
            status(json!([1]), "1.6", json!({})),
            status(json!([1]), "", json!({})),
            status(json!([1]), "1.7", json!({ "conflict": 1 })),
            json!({ "held": null, "offers": { "refused": {} } }),
            json!({}),
        ] {
            assert!(judged(&bad, (1, 7)).is_err(), "{bad}");
        }
    }

    #[test]
    fn files_without_a_usable_list_are_a_violation() {
        let list = |state: &str, controllers: Value| {
            let content = json!({ "list": { "controllers": controllers } });
            json!({ "lists": [{ "state": "absent" }, { "state": state, "content": content }] })
        };
        assert_eq!(on_disk(&list("valid", json!([1, 2]))), Ok(2));
        for bad in [
            list("valid", json!([])),
            list("unusable", json!([1])),
            json!({ "lists": [] }),
            json!({}),
        ] {
            assert!(on_disk(&bad).is_err(), "{bad}");
        }
    }
}
