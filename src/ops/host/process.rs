//! Metrics about the process itself: its build, and its use of CPU, memory and file descriptors.

use std::fs;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use tokio::runtime::{Handle, RuntimeMetrics};

use crate::events::since_1970;
use crate::host::descriptors;
use crate::measuring::table::{Declared, Scraped, register_scraped};
use crate::{declared, scraped};

const BUILD: Declared = declared!(Info[version] "pilothouse_build_info", "Version of this build");

/// The metrics that are read at each scrape. Their argument is the start of the process, in seconds since 1970.
const PROCESS: &[Scraped<f64>] = scraped! {
    Counter "process_cpu_seconds_total", "User and system time spent in seconds" => |_| cpu_s();
    Gauge "pilothouse_runtime_tasks", "Async tasks that have not ended" => |_| of_runtime(RuntimeMetrics::num_alive_tasks);
    Gauge "pilothouse_runtime_queued_tasks", "Async tasks in the queue that all threads share"
        => |_| of_runtime(RuntimeMetrics::global_queue_depth);
    Gauge "process_start_time_seconds", "Start time of the process since 1970 in seconds" => |started_s| *started_s;
    Gauge "process_resident_memory_bytes", "Resident memory in bytes" => |_| resident_bytes();
    Gauge "process_open_fds", "Open file descriptors" => |_| descriptors::open().unwrap_or(0) as f64;
    Gauge "process_max_fds", "Most open file descriptors" => |_| descriptors::limit() as f64;
};

/// Registers `pilothouse_build_info` and the standard `process_…` metrics.
pub fn register(registry: &mut Registry) {
    let build = Info::new(vec![(BUILD.labels[0], env!("CARGO_PKG_VERSION"))]);
    registry.register(BUILD.stem(), BUILD.help, build);
    register_scraped(registry, since_1970().as_secs_f64(), PROCESS);
}

/// The declarations of the metrics that `register` adds, for the manual.
pub fn declared_metrics() -> Vec<Declared> {
    PROCESS.iter().map(|(declared, _)| *declared).chain([BUILD]).collect()
}

fn cpu_s() -> f64 {
    let used_us = getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| {
        usage.user_time().num_microseconds() + usage.system_time().num_microseconds()
    });
    used_us as f64 / 1e6
}

fn of_runtime(count: fn(&RuntimeMetrics) -> usize) -> f64 {
    Handle::try_current().map_or(0, |runtime| count(&runtime.metrics())) as f64
}

fn resident_bytes() -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    resident_kib(&status).unwrap_or(0) as f64 * 1_024.0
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
