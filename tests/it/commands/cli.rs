//! The command line as a shell sees it: exit codes, stdout and stderr, and the resulting configuration.

use std::path::Path;

use serde_json::Value;

use support::cli::{passes_but_for_disk_speed, pilothouse, with_environment};
use support::ports::free_port;

fn written(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn wrong_usage_ends_with_2_and_says_so_on_stderr() {
    for arguments in [
        &["--nonsense"][..],
        &["cluster"],
        &["cluster", "status", "--endpoint", "127.0.0.1:1"],
        &["cluster", "promote", "0"],
        &["cluster", "set-address", "1"],
        &["routers", "show", "not a name"],
        &["controller", "check", "--set", "nothing"],
        &[],
    ] {
        let answer = pilothouse(arguments);
        assert_eq!(
            (answer.code, answer.out.as_str()),
            (2, ""),
            "{arguments:?}: {}",
            answer.err
        );
        assert!(!answer.err.is_empty());
    }
}

#[test]
fn help_and_version_are_answers() {
    let help = pilothouse(&["--help"]);
    assert_eq!((help.code, help.err.as_str()), (0, ""));
    for command in ["controller", "cluster", "routers", "config", "pki", "completions"] {
        assert!(help.out.contains(command), "{command}: {}", help.out);
    }
    let cluster = pilothouse(&["cluster", "--help"]);
    for command in [
        "status",
        "members",
        "add",
        "promote",
        "demote",
        "remove",
        "set-address",
        "transfer",
    ] {
        assert!(
            cluster.out.contains(&format!("  {command} ")),
            "{command}: {}",
            cluster.out
        );
    }
    assert_eq!(
        pilothouse(&["--version"]).out,
        format!("pilothouse {}\n", env!("CARGO_PKG_VERSION"))
    );
    assert!(pilothouse(&["completions", "bash"]).out.contains("_pilothouse()"));
}

#[test]
fn unreachable_endpoint_is_named_on_stderr_with_a_hint() {
    let endpoint = format!("http://127.0.0.1:{}", free_port());
    for command in [
        &["cluster", "status"][..],
        &["cluster", "promote", "2", "--wait"],
        &["routers", "list", "-o", "json"],
    ] {
        let answer = with_environment(
            command,
            &[("PILOTHOUSE_ENDPOINT", &endpoint), ("PILOTHOUSE_INSECURE", "yes")],
        );
        assert_eq!((answer.code, answer.out.as_str()), (1, ""), "{command:?}");
        assert!(
            answer.err.contains(&endpoint) && answer.err.contains("\nhint: "),
            "{}",
            answer.err
        );
        assert!(!answer.err.contains('\x1b'), "no colour outside of a terminal");
    }
}

#[test]
fn unknown_command_gets_a_tip_from_another_group() {
    let answer = pilothouse(&["drain", "2"]);
    assert_eq!(answer.code, 2);
    assert!(answer.err.contains("'pilothouse cluster drain'"), "{}", answer.err);
}

#[test]
fn check_on_a_routers_host_points_to_the_router_and_no_new_cluster() {
    let state = tempfile::tempdir().unwrap();
    let variables = [("XDG_STATE_HOME", state.path().to_str().unwrap())];
    let elsewhere = with_environment(&["check"], &variables);
    assert!(elsewhere.out.contains("cluster init"), "{}", elsewhere.out);

    std::fs::create_dir_all(state.path().join("pilothouse/router")).unwrap();
    written(state.path(), "pilothouse/router/router.toml", "id = \"edge-1\"\n");
    let of_router = ["check"].as_slice();
    let of_cluster = ["check", "--routers"].as_slice();
    for (arguments, expected) in [(of_router, "data_dir: is missing"), (of_cluster, "`pilothouse status`")] {
        let answer = with_environment(arguments, &variables);
        assert_eq!(answer.code, 1, "{}", answer.err);
        assert!(answer.out.contains(expected), "{}", answer.out);
        assert!(!answer.out.contains("cluster init"), "{}", answer.out);
    }
}

#[test]
fn rejects_insecure_with_a_tls_endpoint() {
    let answer = pilothouse(&["cluster", "status", "--insecure", "--endpoint", "https://127.0.0.1:1"]);
    assert_eq!(answer.code, 2, "{}", answer.err);
    assert!(
        answer.err.contains("uses TLS, which --insecure turns off"),
        "{}",
        answer.err
    );
}

#[test]
fn the_deadline_holds_against_a_controller_that_never_answers() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", silent.local_addr().unwrap());
    let answer = pilothouse(&[
        "cluster",
        "status",
        "--timeout",
        "1",
        "--insecure",
        "--endpoint",
        &endpoint,
    ]);
    assert_eq!(answer.code, 1, "{}", answer.err);
    assert!(answer.err.contains("hint: "), "{}", answer.err);
}

#[test]
fn configuration_errors_name_their_key() {
    let folder = tempfile::tempdir().unwrap();
    let typo = written(
        folder.path(),
        "typo.toml",
        "name = \"c\"\n[listen]\npeeer = \"127.0.0.1:1\"\n",
    );
    let answer = pilothouse(&["controller", "check", "--config", &typo]);
    assert_eq!(answer.code, 1);
    assert!(
        answer.err.contains("\"listen.peeer\"") && answer.err.contains("typo.toml:3"),
        "{}",
        answer.err
    );
    assert!(answer.err.contains("did you mean \"listen.peer\"?"), "{}", answer.err);

    let both = "name = \"c\"\ndata_dir = \"/tmp/x\"\nid = 1\njoin = true\ninitial_members = []\ntls.insecure = true\n";
    let both = written(folder.path(), "both.toml", both);
    let answer = pilothouse(&["controller", "check", "--config", &both]);
    assert_eq!(answer.code, 1);
    assert!(
        answer.err.contains("both.toml:4") && answer.err.contains("initial_members"),
        "{}",
        answer.err
    );
}

#[test]
fn config_show_says_where_each_value_came_from() {
    let folder = tempfile::tempdir().unwrap();
    let file = written(
        folder.path(),
        "c.toml",
        "name = \"file\"\ndata_dir = \"file\"\n[listen]\npeer = \"127.0.0.1:9001\"\nrouter = \"127.0.0.1:9002\"\n[tls]\ninsecure = true\n",
    );
    let arguments = [
        "config",
        "show",
        "--origin",
        "--config",
        &file,
        "--data-dir",
        "flag",
        "--set",
        "raft.heartbeat_ms=150",
    ];
    let environment = [
        ("PILOTHOUSE_LISTEN__ROUTER", "127.0.0.1:9999"),
        ("PILOTHOUSE_ENDPOINT", "http://127.0.0.1:1"),
    ];

    let table = with_environment(&arguments, &environment);
    assert_eq!((table.code, table.err.as_str()), (0, ""));
    let json = with_environment(&[&arguments[..], &["-o", "json"]].concat(), &environment);
    let json: Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(json["role"], "controller");
    for (key, value, origin) in [
        ("name", Value::from("file"), format!("{file}:1")),
        ("data_dir", "flag".into(), "flag --data-dir".into()),
        ("listen.peer", "127.0.0.1:9001".into(), format!("{file}:4")),
        (
            "listen.router",
            "127.0.0.1:9999".into(),
            "environment PILOTHOUSE_LISTEN__ROUTER".into(),
        ),
        ("listen.http", "127.0.0.1:7004".into(), "default".into()),
        ("raft.heartbeat_ms", 150.into(), "flag --set".into()),
        ("admin_socket", Value::Null, "default".into()),
    ] {
        let shown = json["settings"]
            .as_array()
            .unwrap()
            .iter()
            .find(|shown| shown["key"] == key)
            .expect(key);
        assert_eq!(
            (&shown["value"], &shown["origin"]),
            (&value, &origin.clone().into()),
            "{key}"
        );
        let line = table
            .out
            .lines()
            .find(|line| line.starts_with(&format!("{key} ")))
            .expect(key);
        assert!(line.ends_with(&origin), "{line}");
    }
}

#[test]
fn printed_example_configurations_are_valid() {
    let folder = tempfile::tempdir().unwrap();
    let example = pilothouse(&["controller", "example-config"]);
    assert_eq!((example.code, example.err.as_str()), (0, ""));
    let file = written(folder.path(), "controller.toml", &example.out);
    let shown = pilothouse(&["config", "show", "--config", &file]);
    assert_eq!(shown.code, 0, "{}", shown.err);
    assert!(shown.out.contains("name = \"controller-1\"\n"), "{}", shown.out);
}

#[test]
fn check_finds_startup_errors_without_changing_anything() {
    let folder = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let data = folder.path().join("data");
    let text = format!(
        "name = \"c\"\njoin = true\ndata_dir = \"{}\"\n[listen]\npeer = \"127.0.0.1:0\"\nrouter = \"127.0.0.1:0\"\nadmin = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n[tls]\ninsecure = true\n",
        data.display()
    );
    let file = written(folder.path(), "c.toml", &text);
    let good = pilothouse(&["controller", "check", "--config", &file]);
    passes_but_for_disk_speed(&good);
    assert!(good.out.contains("will be created at the first start"), "{}", good.out);

    let admin = taken.local_addr().unwrap().to_string();
    let bad = pilothouse(&["controller", "check", "--config", &file, "--listen-admin", &admin]);
    assert_eq!(bad.code, 1);
    let line = bad.out.lines().find(|line| line.contains("admin port")).unwrap();
    assert!(line.starts_with("fail") && line.contains(&admin), "{}", bad.out);
    assert!(!data.exists(), "a check creates nothing");
}

#[test]
fn router_check_finds_an_ignored_proxy_and_another_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().display().to_string();
    let run = |command: &[&str], more: &[&str]| {
        let router = ["--id", "edge-1", "--data-dir", &data, "--seed", "http://127.0.0.1:1"];
        let arguments = [command, &router, &["--set", "tls.insecure=true"], more].concat();
        with_environment(&arguments, &[("ALL_PROXY", "socks5://127.0.0.1:1080")])
    };
    let checked = run(&["router", "check"], &[]);
    assert!(
        checked.code == 0 && checked.out.contains("ALL_PROXY is ignored"),
        "{}{}",
        checked.out,
        checked.err
    );

    let [one, two] = [1, 2].map(|last| format!("9b2f6c1e-4d3a-4f0b-8e57-1c6a2d9f7b4{last}"));
    let trusted = run(&["router", "trust", "--cluster", &one], &[]);
    assert_eq!(trusted.code, 0, "{}", trusted.err);
    let checked = run(&["router", "check"], &["--set", &format!("cluster={two}")]);
    assert!(
        checked.code == 1 && checked.out.contains(&format!("belongs to cluster {one}")),
        "{}",
        checked.out
    );
}

#[test]
fn ignores_empty_variables_and_those_of_the_compose_files() {
    let empty = [
        "PILOTHOUSE_LOG__LEVEL",
        "PILOTHOUSE_ADMIN_SOCKET",
        "PILOTHOUSE_TIMEOUT",
        "PILOTHOUSE_CONFIG",
    ];
    let environment = [&empty.map(|name| (name, ""))[..], &[("PILOTHOUSE_IMAGE", "x")]].concat();
    for command in [
        &["controller", "check"][..],
        &["cluster", "status", "--insecure", "--endpoint", "http://127.0.0.1:1"],
    ] {
        assert_eq!(with_environment(command, &environment).err, pilothouse(command).err);
    }
}

#[test]
fn config_show_has_the_timeouts_of_the_profile_and_reads_values_of_version_0_2() {
    let show = |role: &str, sets: &[&str], keys: &[&str]| {
        let sets = sets.iter().flat_map(|set| ["--set", set]);
        let arguments: Vec<_> = ["config", "show", "-o", "json", "--role", role]
            .into_iter()
            .chain(sets)
            .collect();
        let shown = pilothouse(&arguments).is(0, "").json();
        let settings = shown["settings"].as_array().unwrap();
        let value = |key: &&str| settings.iter().find(|setting| setting["key"] == *key).unwrap()["value"].clone();
        keys.iter().map(value).collect::<Value>()
    };
    let timeouts = ["raft.heartbeat_ms", "raft.election_min_ms", "raft.election_max_ms"];
    assert_eq!(show("controller", &[], &timeouts), serde_json::json!([100, 400, 500]));
    let far = show(
        "controller",
        &["raft.profile=far", "raft.election_max_ms=4_000"],
        &timeouts,
    );
    assert_eq!(far, serde_json::json!([600, 1_800, 4_000]));
    let router = show(
        "router",
        &["id=10_20", "seeds=[http://a:1]", "sessions=02"],
        &["id", "seeds", "sessions"],
    );
    assert_eq!(router, serde_json::json!(["10_20", ["http://a:1"], 2]));
}
