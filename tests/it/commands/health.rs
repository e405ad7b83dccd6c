//! `health`, as a container runtime runs it: against a daemon that is ready, one that is not yet, one that is gone,
//! and one of another cluster. Certificates in these tests name `localhost`.

use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use support::fleet::{Answer, Ports, Unit, founder, run};
use support::pki::Pki;
use support::{SOON, eventually, expect, ports};

/// Longest duration of `health` when nothing responds.
const DEADLINE: Duration = Duration::from_secs(20);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

async fn health(arguments: &[&str]) -> Answer {
    run(&[&["health"][..], arguments].concat(), &[]).await
}

async fn healthy(arguments: &[&str]) -> Answer {
    eventually("it is ready", SOON, || async {
        let answer = health(arguments).await;
        expect(answer.code == 0, || format!("{}: {}", answer.code, answer.err)).map(|()| answer)
    })
    .await
}

/// A controller that forms a cluster of its own over TLS.
fn controller(folder: &Path, ports: Ports, tls: &Path) -> Unit {
    let peer = format!("https://127.0.0.1:{}", ports.peer);
    let config = founder(folder, 1, &[peer], ports, &format!("dir = {tls:?}"));
    let http = |host: &str| format!("http = \"{host}:{}\"", ports.http);
    let config = config.replace(&http("127.0.0.1"), &http("0.0.0.0"));
    Unit::start("controller", folder, "controller-1", &config)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_rejects_a_controller_of_another_authority() {
    let (folder, pki, other, listening) = (TempDir::new().unwrap(), Pki::new(), Pki::new(), Ports::free());
    let tls = pki.directory("controller/1");
    let mut unit = controller(folder.path(), listening, &tls);
    let config = unit.config.display().to_string();
    let ready = healthy(&["--config", &config]).await;
    assert_eq!((ready.out.as_str(), ready.err.as_str()), ("ready\n", ""));

    let url = format!("https://localhost:{}", listening.http);
    let ca = |dir: &Path| dir.join("ca-controllers.pem").display().to_string();
    assert_eq!(health(&["--url", &url, "--ca", &ca(&tls)]).await.code, 0);
    let theirs = other.directory("controller/1");
    let distrusted = health(&["--url", &url, "--ca", &ca(&theirs)]).await;
    assert_eq!(distrusted.code, 1, "{}", distrusted.out);

    // The same port, with the TLS files of another authority.
    let text = std::fs::read_to_string(&unit.config).unwrap();
    let mistaken = folder.path().join("mistaken.toml");
    std::fs::write(&mistaken, text.replace(tls.to_str().unwrap(), theirs.to_str().unwrap())).unwrap();
    let imposter = health(&["--config", mistaken.to_str().unwrap()]).await;
    assert_eq!((imposter.code, imposter.out.as_str()), (1, ""));
    assert!(
        imposter.err.contains("does not respond") && imposter.err.contains("\nhint: "),
        "{}",
        imposter.err
    );

    unit.kill().await;
    let gone = health(&["--config", &config]).await;
    assert!(gone.code == 1 && gone.err.contains("refused"), "{}", gone.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_with_an_expired_certificate_is_alive_but_not_ready() {
    let (folder, pki, listening) = (TempDir::new().unwrap(), Pki::new(), Ports::free());
    let tls = pki.directory("controller/1");
    pki.issue_aged("controller/1", 20 * DAY, 10 * DAY);
    let unit = controller(folder.path(), listening, &tls);
    let config = unit.config.display().to_string();
    let alive = ["--alive", "--config", &config];
    eventually("it is alive", SOON, || async {
        let answer = health(&alive).await;
        expect(answer.code == 0, || answer.err)
    })
    .await;
    let ready = health(&alive[1..]).await;
    assert!(ready.code == 1 && ready.err.contains("xpired"), "{}", ready.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn router_without_a_list_is_unhealthy_with_a_reason() {
    let (folder, http, dead) = (TempDir::new().unwrap(), ports::free_port(), ports::free_port());
    let config = format!(
        "id = \"edge-1\"\ndata_dir = \"{}\"\nseeds = [\"http://127.0.0.1:{dead}\"]\nhttp = \"127.0.0.1:{http}\"\n\
         [tls]\ninsecure = true\n",
        folder.path().join("data").display()
    );
    let router = Unit::start("router", folder.path(), "edge-1", &config);
    let config = router.config.display().to_string();
    eventually("it names what is missing", SOON, || async {
        let answer = health(&["--config", &config]).await;
        let right = answer.code == 1 && answer.err.contains("is not ready") && answer.err.contains("[-] list failed");
        expect(right && answer.err.contains(&format!("{dead}: ")), || answer.err)
    })
    .await;
    let checked = support::cli::pilothouse(&["router", "check", "--config", &config]);
    assert!(checked.out.contains(&format!("{dead}, last attempt: ")), "{checked:?}");
    let alive = health(&["--config", &config, "--alive"]).await;
    assert_eq!(
        alive.code, 0,
        "it is alive, and a restart would not help: {}",
        alive.err
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_times_out_without_an_answer() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let asked = ["--url", &url, "--timeout", "1"];
    let answer = tokio::time::timeout(DEADLINE, health(&asked)).await.expect("it ends");
    assert!(
        answer.code == 1 && answer.err.contains("did not respond within 1 s"),
        "{}",
        answer.err
    );
}
