//! Health checks against OpenSSL's server, and as process 1.

use std::process::Command;

use support::fleet::{Ports, founder, run};
use support::ports::free_port;
use support::process::{Process, binary, command};
use support::{SOON, eventually, expect};

const CERTIFICATES: &str = "
    new() { name=$1; curve=$2; shift 2; openssl req -nodes -newkey ec -pkeyopt ec_paramgen_curve:$curve -keyout $name.key -subj /CN=x $@; }
    new named P-256 -x509 -addext subjectAltName=DNS:api.example -addext basicConstraints=CA:FALSE -out named.pem
    new p521 P-521 -x509 -out p521.pem
    new v1 P-256 -new -out v1.csr
    openssl x509 -req -in v1.csr -signkey v1.key -out v1.pem";

fn sole_controller(folder: &std::path::Path) -> String {
    let ports = Ports::free();
    founder(
        folder,
        1,
        &[format!("http://127.0.0.1:{}", ports.peer)],
        ports,
        "insecure = true",
    )
}

#[tokio::test]
async fn checks_accept_the_tls_servers_that_people_have() {
    let folder = tempfile::tempdir().unwrap();
    let made = Command::new("sh")
        .args(["-ec", CERTIFICATES])
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    for (name, options, keys, expected) in [
        (
            "named",
            "-tls1_2",
            "ca = 'named.pem', server_name = 'api.example'",
            "passes",
        ),
        ("named", "-tls1_3", "ca = 'named.pem'", "set server_name"),
        ("p521", "-tls1_3", "insecure = true", "passes"),
        (
            "v1",
            "-tls1_2 -Verify 1",
            "insecure = true, cert = 'v1.pem', key = 'v1.key'",
            "passes",
        ),
        ("v1", "-tls1_3", "ca = 'named.pem'", "fails: TLS"),
    ] {
        let at = format!("127.0.0.1:{}", free_port());
        let line = format!("s_server -www -accept {at} -cert {name}.pem -key {name}.key {options}");
        let _server = Process::of(
            command("openssl".as_ref()).args(line.split(' ')).current_dir(&folder),
            &folder.path().join("log"),
        );
        let config = folder.path().join("controller.toml");
        let tables = format!("[services]\napi = '{at}'\n[checks]\napi = {{ url = 'https://{{address}}', {keys} }}");
        std::fs::write(&config, sole_controller(folder.path()) + &tables).unwrap();
        eventually(&line, SOON, async || {
            let checked = run(&["controller", "check", "--config", config.to_str().unwrap()], &[]).await;
            expect(checked.out.contains(expected), || format!("{checked:?}"))
        })
        .await;
    }
}

#[tokio::test]
async fn a_killed_pipeline_leaves_no_zombie_under_process_1() {
    let folder = tempfile::tempdir().unwrap();
    let tables = "[services]\napi = '127.0.0.1:1'\n[checks]\n\
                  api.command = 'grep -ls zombie /proc/*/status | wc -l >> zombies; sleep 600 | sleep 600'";
    std::fs::write(folder.path().join("config"), sole_controller(folder.path()) + tables).unwrap();
    let mut unshare = command("unshare".as_ref());
    unshare.args(["--user", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]);
    unshare
        .args([binary(), "controller", "run", "--config", "config"])
        .current_dir(&folder);
    let _controller = Process::of(&mut unshare, &folder.path().join("log"));
    eventually(
        "a later check finds at most the zombies of the last one",
        SOON,
        async || {
            let counts = std::fs::read_to_string(folder.path().join("zombies")).unwrap_or_default();
            expect(
                counts.lines().skip(4).any(|count| count.parse::<u32>().unwrap() <= 2),
                || counts.clone(),
            )
        },
    )
    .await;
}
