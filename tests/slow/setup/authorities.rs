//! Which CA a `pki` command uses when the operator has two clusters.

use std::fs;

use super::Site;
use support::fleet::Answer;

const FIRST: &str = "config/pilothouse/ca";
const SECOND: &str = "second/ca";

impl Site {
    async fn with_two_clusters() -> Self {
        let site = Self::prepared(1).await;
        let init = format!("cluster init {} --home second", site.host(2));
        site.run(&init).await.is(0, "PILOTHOUSE_CONFIG");
        site
    }

    async fn run_with(&self, config: &str, line: &str) -> Answer {
        let mut command = tokio::process::Command::from(self.command(line));
        command.env("PILOTHOUSE_CONFIG", config).output().await.unwrap().into()
    }

    fn read(&self, folder: &str, file: &str) -> String {
        fs::read_to_string(self.at(folder).join(file)).unwrap()
    }

    fn has_trust_of(&self, folder: &str, authority: &str) -> bool {
        self.read(folder, "ca-controllers.pem") == self.read(authority, "ca-controllers.pem")
    }
}

#[tokio::test]
async fn pki_commands_use_the_ca_beside_the_configuration() {
    let site = Site::with_two_clusters().await;
    let config = "second/client.toml";
    site.run_with(config, "pki issue router a --out a").await.is(0, "");
    assert!(site.has_trust_of("a", SECOND));
    site.run_with(config, "pki renew --in a").await.is(0, "");
    assert!(site.has_trust_of("a", SECOND));

    let first_before = site.read(FIRST, "ca-routers.pem");
    let second_before = site.read(SECOND, "ca-routers.pem");
    site.run_with(config, "pki renew --issuer routers").await.is(0, "");
    assert_eq!(site.read(FIRST, "ca-routers.pem"), first_before);
    assert_ne!(site.read(SECOND, "ca-routers.pem"), second_before);

    site.run_with("", "pki issue router b --out b").await.is(0, "");
    assert!(site.has_trust_of("b", FIRST), "an empty variable counts as unset");
}

#[tokio::test]
async fn explicit_dir_wins_even_if_it_names_the_default_ca() {
    let site = Site::with_two_clusters().await;
    let dir = site.at(FIRST).display().to_string();
    let config = "second/client.toml";
    let issue = format!("pki issue router a --out a --dir {dir}");
    site.run_with(config, &issue).await.is(0, "");
    assert!(site.has_trust_of("a", FIRST));
    let operator = format!("pki operator bob --out bob --timeout 1 --dir {dir}");
    site.run_with(config, &operator).await;
    assert!(site.has_trust_of("bob/tls", FIRST));
}

#[tokio::test]
async fn default_ca_is_refused_unless_the_configuration_trusts_it() {
    let site = Site::with_two_clusters().await;
    fs::copy(site.at("second/client.toml"), site.at("other.toml")).unwrap();
    let before = site.read(FIRST, "ca-routers.pem");
    for line in [
        "pki issue router a --out a",
        "pki renew --issuer routers",
        "pki rotate --issuer routers",
        "pki operator bob --out bob",
        "cluster invite 127.0.0.9",
    ] {
        let refusal = site.run_with("other.toml", line).await;
        refusal.is(1, "does not trust the CA").is(1, "--dir");
        site.run_with("mistyped.toml", line).await.is(1, "cannot tell which CA");
    }
    assert_eq!(site.read(FIRST, "ca-routers.pem"), before);

    fs::copy(site.at("config/pilothouse/client.toml"), site.at("own.toml")).unwrap();
    site.run_with("own.toml", "pki issue router a --out a").await.is(0, "");
    assert!(site.has_trust_of("a", FIRST));
}
