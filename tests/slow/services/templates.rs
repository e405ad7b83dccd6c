//! Templates: what is written, which commands run, and what a failure leaves.

use std::fs::{read_to_string, write};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use serde_json::{Value, json};

use super::{applied, cli, on_router, reconfigure, router_shows, serving};
use support::fleet::Fleet;
use support::{SOON, eventually, expect};

const SOURCE: &str = "{% for one in services.api %}{{ one.address }}\n{% endfor %}";

/// The table of a template that is rendered to the file `name`, with its commands in the fleet's folder.
fn table(fleet: &Fleet, name: &str, check: &str) -> String {
    let [folder, source, destination] = ["", "source", name].map(|name| fleet.data(name).display().to_string());
    write(&source, SOURCE).unwrap();
    let commands = format!("check = 'cd {folder}; {check}', reload = 'cd {folder}; echo >>{name}.reloads'");
    format!("{{ source = '{source}', destination = '{destination}', {commands} }}")
}

async fn add_member(fleet: &mut Fleet) {
    let peer = fleet.newcomer().await;
    cli(fleet, &format!("cluster add --peer {peer} --wait")).await.is(0, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_check_puts_the_previous_file_back() {
    let mut fleet = serving(1, 9).await;
    let [link, file, broken, reloads] = ["out", "real", "broken", "out.reloads"].map(|name| fleet.data(name));
    write(&file, "by hand").unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
    symlink(&file, &link).unwrap();
    let template = table(
        &fleet,
        "out",
        "test ! -e broken || { seq 999; echo bad line >&2; exit 1; }",
    );
    fleet.router_with("edge", &format!("output.template = [{template}]"));
    applied(&fleet).await;
    assert!(link.is_symlink() && file.metadata().unwrap().permissions().mode() & 0o777 == 0o640);

    // Neither another list nor a restart changes the bytes.
    cli(&fleet, "cluster services retire other --yes")
        .await
        .is(0, "is retired");
    applied(&fleet).await;
    fleet.routers[0].1.kill().await;
    fleet.routers[0].1.run();
    router_shows(&fleet, "status", |own| own["outputs"][0]["applied"].is_string()).await;
    assert_eq!(read_to_string(&reloads).unwrap(), "\n");

    write(&broken, "").unwrap();
    add_member(&mut fleet).await;
    router_shows(&fleet, "conditions", |all| all.to_string().contains("998 999 bad line")).await;
    eventually("the previous file between two attempts", SOON, || async {
        expect(read_to_string(&file).unwrap() == "127.0.0.1:9\n", String::new)
    })
    .await;
    assert_eq!(read_to_string(&reloads).unwrap(), "\n");
    std::fs::remove_file(broken).unwrap();
    applied(&fleet).await;
    assert_eq!(read_to_string(&file).unwrap(), "127.0.0.1:9\n127.0.0.2:9\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_command_delays_no_other_output_and_runs_again_after_a_kill() {
    let mut fleet = serving(1, 9).await;
    let [hang, json, began] = ["hang", "list.json", "began"].map(|name| fleet.data(name));
    write(&hang, "").unwrap();
    let waits = format!("while test -e {}; do sleep 0.1; done", hang.display());
    let (slow, quick) = (
        table(&fleet, "slow", &format!("touch began; {waits}")),
        table(&fleet, "quick", "true"),
    );
    fleet.router_with(
        "edge",
        &format!("output = {{ json_file = {json:?}, on_change = '{waits}', template = [{slow}, {quick}] }}"),
    );
    eventually("the check", SOON, || async { expect(began.exists(), String::new) }).await;
    add_member(&mut fleet).await;
    for file in [json, fleet.data("quick")] {
        eventually("the new address", SOON, || async {
            expect(
                read_to_string(&file).is_ok_and(|text| text.contains("127.0.0.2:9")),
                String::new,
            )
        })
        .await;
    }
    // The list goes back to the bytes that are in place, but were never reloaded.
    cli(&fleet, "cluster remove 2 --yes --accept-risk strand-routers")
        .await
        .is(0, "removed");
    router_shows(&fleet, "controllers", |list| list["services"]["api"][1].is_null()).await;
    fleet.routers[0].1.kill().await;
    std::fs::remove_file(hang).unwrap();
    fleet.routers[0].1.run();
    eventually("the reload", SOON, || async {
        expect(fleet.data("slow.reloads").exists(), String::new)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_that_ignores_reloads_while_it_loads_gets_the_last_list() {
    let mut fleet = serving(3, 9).await;
    let [source, out, loaded] = ["source", "out", "loaded"].map(|name| fleet.data(name));
    write(&source, "{{ 'drained' if services.api[2].drained else 'serving' }}").unwrap();
    let is_loading = format!("find {} -newermt -1second | grep .", loaded.display());
    let reload = format!("{is_loading} || cp {} {}", out.display(), loaded.display());
    let template = format!("{{ source = {source:?}, destination = {out:?}, reload = {reload:?} }}");
    fleet.router_with("edge", &format!("output.template = [{template}]"));
    let has_loaded = async |wanted: &str| {
        eventually(wanted, SOON, || async {
            expect(read_to_string(&loaded).is_ok_and(|text| text == wanted), String::new)
        })
        .await;
    };
    has_loaded("serving").await;
    cli(&fleet, "cluster drain 3 --yes").await.is(0, "is drained");
    has_loaded("drained").await;
    cli(&fleet, "cluster undrain 3").await.is(0, "");
    has_loaded("serving").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renders_built_in_templates_and_names_the_line_of_an_error() {
    let mut fleet = serving(3, 9).await;
    let [source, destination] = ["source", "out"].map(|name| fleet.data(name));
    let template = table(&fleet, "out", "true");
    write(&source, "\n{{ services.typo | default([]) }}").unwrap();
    write(&destination, "by hand").unwrap();
    cli(&fleet, "cluster drain 3 --yes").await.is(0, "is drained");
    fleet.router_with("edge", &format!("output.template = [{template}]"));
    router_shows(&fleet, "controllers", |list| list["controllers"][2]["drained"] == true).await;
    router_shows(&fleet, "conditions", |all| {
        all.to_string().contains("source:2: the list has no service")
    })
    .await;
    for (text, reason) in [
        ("\n\n{% for %}", "source:3: "),
        (
            "{{ services.api[0].adress }}",
            "source:1: undefined value, in `{{ services.api[0].adress }}`",
        ),
        (
            "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}",
            "fuel",
        ),
        (" \n", "source:1: the template is empty"),
        (
            "\n{{ services.api | map(attribute='adress') | join }}",
            "source:2: there is no attribute \"adress\"",
        ),
        (
            "{{ controllers | rejectattr('drain') | length }}",
            "source:1: there is no attribute",
        ),
        ("\n{{ none }}", "source:2: it prints a null"),
        ("{{ services.items() }}", "write `services | items`"),
        ("{{ 'x' * 5000000 }}", "more than 4194304 bytes"),
        (&"x".repeat(300_000), "more than 262144 bytes"),
    ] {
        write(fleet.data("source"), text).unwrap();
        on_router(&fleet, "router render").await.is(1, reason);
    }
    assert!(read_to_string(destination).unwrap() == "by hand" && !fleet.data("out.reloads").exists());

    let rendered = async |name| {
        on_router(&fleet, &format!("router render builtin:{name}"))
            .await
            .is(0, "")
            .out
    };
    let upstream =
        "upstream api {\n    server 127.0.0.1:9;\n    server 127.0.0.2:9;\n    server 127.0.0.3:9 backup;\n}\n";
    assert!(rendered("nginx").await.ends_with(upstream));
    assert!(
        rendered("haproxy")
            .await
            .ends_with("127.0.0.3:9 check init-addr libc,none backup\n")
    );
    assert!(rendered("hosts").await.ends_with(".\n127.0.0.1 api\n127.0.0.2 api\n"));
    let targets: Value = serde_json::from_str(&rendered("prometheus").await).unwrap();
    let labels = json!({ "service": "api", "controller": "controller-3", "zone": "",
        "__meta_pilothouse_kind": "plain", "__meta_pilothouse_primary": "false" });
    assert_eq!(targets[2], json!({ "targets": ["127.0.0.3:9"], "labels": labels }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn printed_null_is_an_error_except_for_a_zone() {
    let mut fleet = serving(1, 9).await;
    reconfigure(&mut fleet, 0, |config| config.replace("127.0.0.1:9'", "localhost:9'")).await;
    let template = table(&fleet, "out", "true");
    fleet.router_with("edge", &format!("output.template = [{template}]"));
    router_shows(&fleet, "controllers", |list| {
        list["services"]["api"][0]["host"] == "localhost"
    })
    .await;
    applied(&fleet).await;
    for (text, code, words) in [
        ("{{ one.ip }}", 1, "source:1: it prints a null"),
        ("{{ one.ip ~ ':' ~ one.port }}", 1, "it prints a null"),
        (
            "{{ services.api | map(attribute='ip') | join(',') }}",
            1,
            "it prints a null",
        ),
        (
            "{{ one.ip or one.host }} {{ one.zone }} {{ one.ip is none }}",
            0,
            "localhost None True",
        ),
        ("{{ one.weight | default(3) }} {{ one.size is defined }}", 0, "3 False"),
        (
            r#"{{ one["x"] | default(1) }} {{ 'y' in one }} {{ [one] | map(attribute="z", default=2) | first }}"#,
            0,
            "1 False 2",
        ),
        (
            "{{ one | tojson }} {{ one.resolved | join(' ') }}",
            0,
            "} 127.0.0.1:9 [::1]:9",
        ),
    ] {
        write(fleet.data("source"), format!("{{% set one = services.api[0] %}}{text}")).unwrap();
        on_router(&fleet, "router render").await.is(code, words);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn templates_of_one_program_are_reloaded_and_taken_back_together() {
    let mut fleet = serving(1, 9).await;
    let [folder, source, loads, json] = ["", "source", "loads", "list.json"].map(|name| fleet.data(name));
    write(&source, SOURCE).unwrap();
    // The program rejects the second address.
    let reload = format!("cd {}; echo $(cat a b) >>loads; ! grep -q 0.2:9 b", folder.display());
    let table = |name| {
        format!(
            "{{ source = {source:?}, destination = {:?}, reload = {reload:?} }}",
            fleet.data(name)
        )
    };
    let tables = format!(
        "output = {{ json_file = {json:?}, template = [{}, {}] }}",
        table("a"),
        table("b")
    );
    fleet.router_with("edge", &tables);
    applied(&fleet).await;
    let (old, new) = (
        "127.0.0.1:9 127.0.0.1:9",
        "127.0.0.1:9 127.0.0.2:9 127.0.0.1:9 127.0.0.2:9",
    );
    assert_eq!(read_to_string(&loads).unwrap().trim(), old);

    std::fs::remove_file(&json).unwrap();
    eventually("the deleted file", SOON, || async {
        expect(json.exists(), String::new)
    })
    .await;
    add_member(&mut fleet).await;
    eventually(
        "a retry, which does not reload the previous files again",
        SOON,
        || async {
            let seen = read_to_string(&loads).unwrap();
            expect(
                seen.lines().take(4).eq([old, new, old, new]) && seen.lines().nth(4) == Some(new),
                || seen.clone(),
            )
        },
    )
    .await;
    eventually("the previous files", SOON, || async {
        let files = ["a", "b"].map(|name| read_to_string(fleet.data(name)).unwrap());
        expect(files == ["127.0.0.1:9\n"; 2], || format!("{files:?}"))
    })
    .await;
}
