//! Metrics about the process itself: its build, and its use of CPU, memory and file descriptors.

use std::fmt;
use std::fs;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use crate::events::since_1970;
use crate::host::descriptors;

/// Registers `pilothouse_build_info` and the standard `process_…` metrics.
pub fn register(registry: &mut Registry) {
    let build = Info::new(vec![("version", env!("CARGO_PKG_VERSION"))]);
    registry.register("pilothouse_build", "Version of this build", build);
    registry.register_collector(Box::new(Process {
        started_s: since_1970().as_secs_f64(),
    }));
}

#[derive(Debug)]
struct Process {
    started_s: f64,
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let used = getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| {
            usage.user_time().num_microseconds() + usage.system_time().num_microseconds()
        });
        let cpu = ConstCounter::new(used as f64 / 1e6);
        let (name, help) = ("process_cpu_seconds", "User and system time spent in seconds");
        cpu.encode(encoder.encode_descriptor(name, help, None, cpu.metric_type())?)?;
        let resident_kib = fs::read_to_string("/proc/self/status")
            .ok()
            .and_then(|status| resident_kib(&status));
        let open = crate::host::descriptors::open().unwrap_or(0);
        let runtime = tokio::runtime::Handle::try_current().map(|runtime| runtime.metrics());
        let (tasks, queued) = runtime.map_or((0, 0), |runtime| {
            (runtime.num_alive_tasks(), runtime.global_queue_depth())
        });
        for (name, help, value) in [
            (
                "pilothouse_runtime_tasks",
                "Async tasks that have not ended",
                tasks as f64,
            ),
            (
                "pilothouse_runtime_queued_tasks",
                "Async tasks in the queue that all threads share",
                queued as f64,
            ),
            (
                "process_start_time_seconds",
                "Start time of the process since 1970 in seconds",
                self.started_s,
            ),
            (
                "process_resident_memory_bytes",
                "Resident memory in bytes",
                resident_kib.unwrap_or(0) as f64 * 1_024.0,
            ),
            ("process_open_fds", "Open file descriptors", open as f64),
            (
                "process_max_fds",
                "Most open file descriptors",
                descriptors::limit() as f64,
            ),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}

fn resident_kib(status: &str) -> Option<u64> {
    status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn exports_the_build_and_the_resource_usage() {
        let mut registry = Registry::default();
        register(&mut registry);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let value = |name: &str| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .unwrap_or_else(|| panic!("{name}: {text}"));
            line.trim().parse::<f64>().unwrap()
        };
        assert_eq!(
            value(&format!(
                "pilothouse_build_info{{version=\"{}\"}}",
                env!("CARGO_PKG_VERSION")
            )),
            1.0
        );
        for name in [
            "process_start_time_seconds ",
            "process_resident_memory_bytes ",
            "process_open_fds ",
        ] {
            assert!(value(name) > 0.0, "{text}");
        }
        assert!(value("process_cpu_seconds_total ") >= 0.0 && value("process_max_fds ") >= value("process_open_fds "));
    }
}
