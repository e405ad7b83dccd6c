//! A router that starts before its cluster logs the wait as information, and warns only if the wait lasts.

use support::fleet::Fleet;
use support::ports::free_port;

/// The level of the first log line with these words.
fn level<'a>(log: &'a str, words: &str) -> &'a str {
    let line = log.lines().find(|line| line.contains(words)).unwrap();
    let mut levels = line.split_whitespace();
    levels.find(|word| ["INFO", "WARN", "ERROR"].contains(word)).unwrap()
}

#[tokio::test]
async fn missing_controllers_are_information_before_they_are_a_warning() {
    let mut fleet = Fleet::found(1).await;
    fleet.controllers[0].1.kill().await;
    fleet.router("early");
    fleet.routers[0].1.says("no controller responds; no list").await;
    let log = fleet.routers[0].1.log();
    assert_eq!(level(&log, "no controller responds"), "INFO", "{log}");
    assert_eq!(level(&log, "no controller responds; no list"), "WARN", "{log}");
}

#[tokio::test]
async fn service_that_never_enters_the_first_list_is_an_error_in_the_end() {
    let mut fleet = Fleet::found(1).await;
    let forward = format!("output.forward = [{{ service = 'api', listen = '{}' }}]", free_port());
    fleet.router_with("early", &forward);
    fleet.routers[0].1.says("no such service").await;
    fleet.routers[0].1.says("output_stale").await;
    let log = fleet.routers[0].1.log();
    assert_eq!(level(&log, "no such service"), "INFO", "{log}");
    assert_eq!(level(&log, "output_stale"), "ERROR", "{log}");
}
