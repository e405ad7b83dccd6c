//! The forms of a check in files and flags, and the mistakes that would turn one off without a word.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::checks::{finds, shows};
use super::cli;
use support::application::application;
use support::cli::pilothouse;
use support::fleet::{Fleet, run};
use support::ports::free_port;
use support::process::{Process, binary, command};

#[test]
fn files_and_flags_take_the_same_forms() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("config.toml");
    for (role, key, text, shown_key, expected) in [
        (
            "controller",
            "checks.api",
            "'http://{address}'",
            "checks.api.url",
            json!("http://{address}"),
        ),
        (
            "controller",
            "services.api",
            "'[::1]:1,b:2'",
            "services.api",
            json!(["[::1]:1", "b:2"]),
        ),
        (
            "router",
            "output.forward",
            "[{ service = 'api', listen = 1 }]",
            "output.forward",
            json!([{ "service": "api", "listen": "1" }]),
        ),
    ] {
        fs::write(&file, format!("{key} = {text}")).unwrap();
        let flag = format!("{key}={}", text.trim_matches('\''));
        for source in [["--config", file.to_str().unwrap()], ["--set", &flag]] {
            let shown = pilothouse(&[&["config", "show", "--role", role, "-o", "json"], &source[..]].concat()).json();
            let setting = shown["settings"]
                .as_array()
                .unwrap()
                .iter()
                .find(|setting| setting["key"] == shown_key);
            assert_eq!(setting.expect(shown_key)["value"], expected, "{source:?}");
        }
    }
    fs::write(&file, "checks.api.fall = 3").unwrap();
    let unknown = pilothouse(&["controller", "check", "--config", file.to_str().unwrap()]).is(1, "fall");
    assert!(!format!("{unknown:?}").contains("did you mean"), "{unknown:?}");
}

#[tokio::test]
async fn a_reload_names_the_flag_that_hides_the_file() {
    let mut fleet = Fleet::found(1).await;
    fleet.controllers[0].1.kill().await;
    let config = fleet.controllers[0].1.config.to_str().unwrap();
    // As a shell leaves it of a table whose quotes were not protected.
    let flags = [
        "controller",
        "run",
        "--config",
        config,
        "--check",
        "api={url=http://{address}/a,primary=true}",
    ];
    let _controller = Process::of(command(binary().as_ref()).args(flags), &fleet.data("controller-1.log"));
    fleet.controllers[0].1.says("there is no service with this name").await;
    let before = fs::read_to_string(config).unwrap();
    for (check, code, words) in [
        (
            "'https://{address}'",
            0,
            "checks.api.url of the file is hidden by the flag --check",
        ),
        (
            "{ url = 'https://{address}', insecure = true }",
            1,
            "merged with the flag --check",
        ),
    ] {
        fs::write(config, format!("{before}[checks]\napi = {check}")).unwrap();
        run(&["controller", "reload", "--config", config], &[])
            .await
            .is(code, words);
    }
}

#[tokio::test]
async fn a_port_for_replicas_is_green_and_useless_checks_are_not() {
    let at = free_port();
    let _applications = [1, 2].map(|number| application(number, at));
    let services = ["api", "db", "fixed", "lacking"].map(|name| format!("{name} = '127.0.0.1:{at},127.0.0.2:{at}'\n"));
    let checks = "[checks]
        api = { command = 'test $SERVICE_HOST = 127.0.0.2', timeout_s = 20 }
        db = { command = 'test $SERVICE_HOST = 127.0.0.1', timeout_s = 20, primary = true }
        fixed = { command = 'true 127.0.0.1', timeout_s = 20 }
        lacking = { command = 'no-such-program $SERVICE_HOST', timeout_s = 20 }";
    let fleet = Fleet::found_by(
        Path::new(binary()),
        &format!("[services]\n{}{checks}", services.concat()),
        1,
    )
    .await;
    shows(&fleet, "state", ["standby", "working"].into()).await;
    finds(&fleet, "cannot run the check of lacking").await;
    let found = cli(&fleet, "check").await.out;
    assert!(
        found.contains("same for all addresses")
            && !found.contains("address_failing")
            && !found.contains("service_down"),
        "{found}"
    );
    cli(&fleet, "cluster services")
        .await
        .is(0, "same for all addresses")
        .is(0, "exit status: 1");
}
