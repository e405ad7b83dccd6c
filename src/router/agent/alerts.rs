//! Sends this router's alerts to the configured webhook.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::config::RouterConfig;
use crate::reporting::status::AgentStatus;
use pilothouse_ops::alerts::{AlertMetrics, AlertSender, POST_TIMEOUT, Reporter};
use pilothouse_ops::host::side_tasks::SideTasks;
use pilothouse_tls::connections::webhook_tls;

/// Starts a task for each configured webhook. They are independent of the agent's other parts.
pub(crate) fn send(
    config: &RouterConfig,
    status: watch::Receiver<AgentStatus>,
    tasks: &SideTasks,
    registry: &mut Registry,
) {
    if config.alerts.is_empty() {
        return;
    }
    let cluster = Arc::new(move || status.borrow().cluster.map(|cluster| cluster.to_string()));
    let reporter = Reporter {
        instance: format!("router {}", config.id),
        cluster,
    };
    let metrics = AlertMetrics::new(registry);
    for alerts in config.alerts.clone() {
        let dial = webhook_tls::alert_dialer(&alerts);
        let metrics = metrics.clone();
        let reporter = reporter.clone();
        let events = tasks.events.clone();
        let random = Arc::clone(&tasks.random);
        tasks.spawn("alerts", move || {
            let sender = AlertSender {
                config: alerts.clone(),
                reporter: reporter.clone(),
                events: events.clone(),
                remote: None,
                dial: dial.clone(),
                metrics: metrics.clone(),
                random: random.clone(),
                within: POST_TIMEOUT,
            };
            sender.run()
        });
    }
}
