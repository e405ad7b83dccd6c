//! `router enroll`, the built binary, against clusters with TLS: the files that it writes, and when it can be repeated.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::RoleKind;
use pilothouse_proto::admin::{CreateTokenRequest, ListRoutersRequest};
use pilothouse_router::list_store::{HostDisk, ListStore, inspect};
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::authority::describe;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::controllers::audit_trail::entries;
use support::cli::pilothouse;
use support::controllers::cluster::{Cluster, eventually};
use support::fleet::{Answer, run};
use support::ports::free_port;
use support::process::Process;

/// A host that is to become a router.
pub(super) struct Host(TempDir);

impl Host {
    pub(super) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(super) fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn data_dir(&self) -> PathBuf {
        self.at("data")
    }

    pub(super) fn config(&self) -> PathBuf {
        self.at("router.toml")
    }

    /// `router enroll` with a token in a file. Its output never contains the secret.
    pub(super) async fn enroll(&self, token: &JoinToken, more: &[&str]) -> Answer {
        let text = token.to_string();
        let file = self.at("token");
        fs::write(&file, format!("{text}\n")).unwrap();
        let (data, file) = (self.data_dir().display().to_string(), file.display().to_string());
        let fixed = ["router", "enroll", "--data-dir", &data, "--token-file", &file];
        let answer = run(&[&fixed[..], more].concat(), &[]).await;
        for output in [&answer.out, &answer.err] {
            assert!(
                !output.contains(&text[5..40]) && !output.contains("PRIVATE KEY"),
                "{output}"
            );
        }
        answer
    }

    pub(super) fn names(&self, directory: &str) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.at(directory)) else {
            return Vec::new();
        };
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    fn mode(&self, name: &str) -> u32 {
        fs::metadata(self.at(name)).unwrap().permissions().mode() & 0o777
    }

    /// The number of controllers in the list that a start would use.
    fn listed(&self) -> Option<usize> {
        let inspection = inspect(&self.data_dir()).ok()?;
        inspection.in_use().map(|held| held.list.controllers().len())
    }
}

pub(super) async fn token(cluster: &Cluster, controller: usize, router: &str) -> JoinToken {
    let request = CreateTokenRequest {
        role: "router".into(),
        id: router.into(),
        ttl_ms: 3_600_000,
        prefix: String::new(),
        uses: 0,
        ..Default::default()
    };
    let made = cluster.admin_of(controller).await.create_token(request).await.unwrap();
    made.token.parse().unwrap()
}

fn dead() -> Endpoint {
    format!("https://127.0.0.1:{}", free_port()).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enrolled_router_connects_and_later_starts_without_controllers() {
    let mut cluster = Cluster::secure(3).await;
    let follower = cluster.follower().await;
    let mut token = token(&cluster, follower, "edge-7").await;
    assert_eq!(token.controllers.len(), 3);
    // The command tries endpoints in random order: some are dead, and one never responds.
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = cluster.at(mute.local_addr().unwrap());
    let living = cluster.at(cluster.controllers[follower].router);
    token.controllers = vec![dead(), silent, living, dead()];

    let host = Host::new();
    let answer = host.enroll(&token, &["-o", "json"]).await;
    assert_eq!(answer.code, 0, "{}", answer.err);
    assert!(
        answer.err.contains("next: pilothouse router run --config"),
        "{}",
        answer.err
    );
    let json: serde_json::Value = serde_json::from_str(&answer.out).unwrap();
    assert_eq!(
        (&json["router"], &json["identity"]),
        (&"edge-7".into(), &"spiffe://test.example/router/edge-7".into())
    );
    assert_eq!(json["controllers"], serde_json::json!([1, 2, 3]));
    assert_eq!(host.names("tls"), ["ca-controllers.pem", "certificate.pem", "key.pem"]);
    assert_eq!(
        (
            host.mode("tls"),
            host.mode("tls/key.pem"),
            host.mode("tls/certificate.pem")
        ),
        (0o700, 0o600, 0o644)
    );
    assert_eq!(host.listed(), Some(3));
    let written = fs::read_to_string(host.config()).unwrap();
    for controller in &cluster.controllers {
        assert!(
            written.contains(&cluster.at(controller.router).to_string()),
            "{written}"
        );
    }
    let audit = entries(cluster.admin_of(follower).await).await;
    let audit: Vec<_> = audit
        .iter()
        .map(|[_, subject, action, by, ..]| [subject, action, by].map(String::as_str))
        .collect();
    let alice = "spiffe://test.example/admin/alice";
    let used = ["router edge-7", "use_token", "the holder of a join token"];
    assert_eq!(audit, [["router edge-7", "create_token", alice], used]);
    // A repeated run keeps the certificate and the configuration.
    let again = host.enroll(&token, &[]).await;
    assert_eq!(again.code, 0, "{}", again.err);
    assert!(
        again.err.contains("only the list is fetched") && again.err.contains("stays unchanged"),
        "{}",
        again.err
    );
    assert_eq!(fs::read_to_string(host.config()).unwrap(), written);

    connects_and_restarts_without_controllers(&mut cluster, follower, &host).await;
}

async fn connects_and_restarts_without_controllers(cluster: &mut Cluster, follower: usize, host: &Host) {
    let mut router = Process::run("router", &host.config(), &host.at("log"));
    eventually("the router has sessions", async || {
        let page = ListRoutersRequest {
            only: "edge-7".into(),
            ..Default::default()
        };
        let routers = cluster.admin_of(follower).await.list_routers(page).await.ok()?.routers;
        routers
            .first()
            .filter(|router| router.controllers.len() == 2)
            .map(|_| ())
    })
    .await;
    router.kill().await;
    for controller in 0..3 {
        cluster.stop(controller).await;
    }
    let mut router = Process::run("router", &host.config(), &host.at("log-2"));
    eventually("the router starts from its list", async || {
        fs::read_to_string(host.at("log-2"))
            .ok()?
            .contains("starting from the newest saved list")
            .then_some(())
    })
    .await;
    assert!(router.is_running());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_works_again_after_a_lost_answer_but_for_no_other_host() {
    let cluster = Cluster::secure(1).await;
    // The hint differs if a router with this id runs on the machine, as `edge-7` does in other tests.
    let token = token(&cluster, 0, "edge-lost-answer").await;
    let first = Host::new();
    assert_eq!(first.enroll(&token, &[]).await.code, 0);
    let key = fs::read_to_string(first.at("tls/key.pem")).unwrap();

    let second = Host::new();
    let answer = second.enroll(&token, &[]).await;
    assert_eq!((answer.code, answer.out.as_str()), (1, ""));
    assert!(
        answer.err.contains("(token_used)") && answer.err.contains("\nhint: a second router"),
        "{}",
        answer.err
    );
    assert_eq!(
        second.names("tls"),
        ["key.pem"],
        "its key can be used with the next token"
    );
    assert!(!second.config().exists() && second.listed().is_none());

    // The same state as after a lost answer.
    for lost in ["tls/certificate.pem", "tls/ca-controllers.pem", "router.toml"] {
        fs::remove_file(first.at(lost)).unwrap();
    }
    let answer = first.enroll(&token, &[]).await;
    assert_eq!(answer.code, 0, "{}", answer.err);
    assert_eq!(fs::read_to_string(first.at("tls/key.pem")).unwrap(), key);

    // The certificate of another router is not overwritten, and the token stays unused.
    let other = self::token(&cluster, 0, "edge-8").await;
    let answer = first.enroll(&other, &[]).await;
    assert_eq!(answer.code, 1);
    assert!(
        answer
            .err
            .contains("certificate.pem belongs to router edge-lost-answer, not to edge-8"),
        "{}",
        answer.err
    );
    // Neither is a configuration.
    let third = Host::new();
    fs::write(third.config(), "# mine").unwrap();
    let answer = third.enroll(&other, &[]).await;
    assert_eq!(answer.code, 1);
    assert!(answer.err.contains("router.toml already exists"), "{}", answer.err);
    let moved = third.at("other.toml").display().to_string();
    assert_eq!(
        third.enroll(&other, &["--config-out", &moved]).await.code,
        0,
        "the token is still unused"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namesake_in_another_cluster_does_not_block_an_enrolment() {
    let other_cluster = Cluster::secure(1).await;
    let namesake = Host::new();
    let other_token = token(&other_cluster, 0, "edge-7").await;
    namesake.enroll(&other_token, &[]).await.is(0, "");
    let _running = Process::run("router", &namesake.config(), &namesake.at("log"));
    let config = namesake.config().display().to_string();
    eventually("the namesake takes commands", async || {
        let reloaded = run(&["router", "reload", "--config", &config], &[]).await;
        (reloaded.code == 0).then_some(())
    })
    .await;

    let cluster = Cluster::secure(1).await;
    let token = token(&cluster, 0, "edge-7").await;
    let host = Host::new();
    host.enroll(&token, &[]).await.is(0, "");
    for lost in ["tls/certificate.pem", "tls/ca-controllers.pem", "router.toml"] {
        fs::remove_file(host.at(lost)).unwrap();
    }
    host.enroll(&token, &[]).await.is(0, "issued a certificate");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enrolling_again_warns_if_it_replaces_every_trusted_issuer() {
    let cluster = Cluster::secure(1).await;
    let host = Host::new();
    host.enroll(&token(&cluster, 0, "edge-7").await, &[]).await.is(0, "");
    // As while the router runs.
    let _locked = ListStore::open(&host.data_dir(), Arc::new(HostDisk)).unwrap();
    let answer = host.enroll(&token(&cluster, 0, "edge-7").await, &["--again"]).await;
    assert!(answer.code == 0 && !answer.err.contains("warning"), "{answer:?}");

    let other_cluster = Cluster::secure(1).await;
    let other_token = token(&other_cluster, 0, "edge-7").await;
    host.enroll(&other_token, &["--again"]).await.is(0, "replaced every CA");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enrolment_without_a_list_can_be_repeated() {
    let cluster = Cluster::secure(1).await;
    let token = token(&cluster, 0, "edge-7").await;
    let host = Host::new();
    let locked = ListStore::open(&host.data_dir(), Arc::new(HostDisk)).unwrap();
    let answer = host.enroll(&token, &[]).await;
    assert_eq!(answer.code, 1);
    let said = [
        "has its certificate, but no list yet",
        "in use by another process",
        "\nhint: repeat this command",
    ];
    assert!(said.iter().all(|words| answer.err.contains(words)), "{}", answer.err);
    assert!(host.at("tls/certificate.pem").exists() && host.config().exists());
    drop(locked);
    let answer = host.enroll(&token, &[]).await;
    assert_eq!((answer.code, host.listed()), (0, Some(1)), "{}", answer.err);
}

/// An init container runs this at every start: the first run enrolls the router, later runs need neither token nor
/// controller.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_needed_enrolls_only_once() {
    let mut cluster = Cluster::secure(1).await;
    let host = Host::new();
    let given = token(&cluster, 0, "edge-7").await;
    let answer = host.enroll(&given, &["--if-needed"]).await;
    assert_eq!((answer.code, host.listed()), (0, Some(1)), "{}", answer.err);
    let key = fs::read_to_string(host.at("tls/key.pem")).unwrap();

    cluster.stop(0).await;
    fs::remove_file(host.at("token")).unwrap();
    let again = async |tls_dir: PathBuf| {
        let [data, token, tls] = [host.data_dir(), host.at("token"), tls_dir].map(|path| path.display().to_string());
        let fixed = [
            "router",
            "enroll",
            "--if-needed",
            "--data-dir",
            &data,
            "--token-file",
            &token,
            "--tls-dir",
            &tls,
        ];
        run(&fixed, &[]).await
    };
    let answer = again(host.at("tls")).await;
    assert_eq!((answer.code, answer.out.as_str()), (0, ""), "{}", answer.err);
    let said = [
        "spiffe://test.example/router/edge-7",
        "valid until",
        "skipping the enrollment",
        "router enroll --again",
    ];
    assert!(said.iter().all(|words| answer.err.contains(words)), "{}", answer.err);
    assert_eq!(fs::read_to_string(host.at("tls/key.pem")).unwrap(), key);

    // Without a certificate the token is required, and a certificate of another identity does not count.
    let answer = again(host.at("tls-2")).await;
    assert_eq!(answer.code, 1);
    assert!(answer.err.contains("cannot read the token in"), "{}", answer.err);
    fs::create_dir(host.at("tls-3")).unwrap();
    fs::copy(host.at("tls/ca-controllers.pem"), host.at("tls-3/certificate.pem")).unwrap();
    let answer = again(host.at("tls-3")).await;
    assert_eq!(answer.code, 1);
    assert!(answer.err.contains("does not belong to a router"), "{}", answer.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_a_first_list_of_another_cluster() {
    let (one, other) = (Cluster::secure(1).await, Cluster::secure(1).await);
    let host = Host::new();
    assert_eq!(host.enroll(&token(&one, 0, "edge-7").await, &[]).await.code, 0);
    let [tls, config] = [host.at("tls-2"), host.at("router-2.toml")].map(|path| path.display().to_string());
    let more = ["--tls-dir", &tls, "--config-out", &config, "--timeout", "5"];
    let answer = host.enroll(&token(&other, 0, "edge-7").await, &more).await;
    assert_eq!((answer.code, answer.out.as_str()), (1, ""));
    let said = [
        "no list yet",
        "no controller provided a usable list within 5 s: ",
        "pilothouse router trust",
    ];
    assert!(said.iter().all(|words| answer.err.contains(words)), "{}", answer.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enrolment_saves_only_the_issuers_that_the_token_pins() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let before = token(&cluster, 0, "edge-7").await;
    pki.replace_issuer(RoleKind::Controller);
    pki.trust(&pki.directory("controller/1"));
    let during = eventually("the controller trusts both", async || {
        Some(token(&cluster, 0, "edge-8").await).filter(|token| token.ca_sha256.len() == 2)
    })
    .await;
    for (token, pinned) in [(before, 1), (during, 2)] {
        let host = Host::new();
        let answer = host.enroll(&token, &[]).await;
        assert_eq!(answer.code, 0, "{}", answer.err);
        let trusted = describe(&fs::read_to_string(host.at("tls/ca-controllers.pem")).unwrap()).unwrap();
        assert_eq!(trusted.len(), pinned);
    }
}

#[test]
fn rejects_malformed_tokens_without_quoting_them() {
    let host = Host::new();
    let data = host.data_dir().display().to_string();
    for text in ["secret-but-no-token", "pht1_secret", "pht1_se cret"] {
        let answer = pilothouse(&["router", "enroll", "--data-dir", &data, "--token", text]);
        assert_eq!((answer.code, answer.out.as_str()), (2, ""));
        assert!(
            answer.err.contains("the token ") && !answer.err.contains(text),
            "{}",
            answer.err
        );
    }
    // Standard input is empty in this test.
    let answer = pilothouse(&["router", "enroll", "--data-dir", &data, "--token", "-"]);
    assert!(
        answer.code == 2 && answer.err.contains("is not a join token"),
        "{}",
        answer.err
    );
    assert_eq!(pilothouse(&["router", "enroll", "--data-dir", &data]).code, 2);
    assert!(!Path::new(&data).exists());
}
