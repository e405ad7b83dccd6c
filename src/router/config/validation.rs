//! Validates a router's configuration and reports all problems at once.
//!
//! Each helper checks the key of its name, and adds what is wrong to `problems`. It may still return the invalid value,
//! because `validate` builds a configuration only if there is no problem.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::NO_CONTROLLER_AFTER;
use super::{
    HttpListen, NO_CONTROLLER_AFTER_MS, ON_CHANGE_BYTES_MAX, Output, OutputFile, RouterConfig, RouterFile, SEEDS_MAX,
    SESSIONS_DEFAULT, SESSIONS_MAX,
};
use pilothouse_domain::command::LABEL_BYTES_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, RouterId};
use pilothouse_domain::principal::RoleKind;
use pilothouse_ops::config::{InvalidConfig, Problems, check_socket};
use pilothouse_tls::TlsConfig;

pub(super) fn validate(file: RouterFile) -> Result<RouterConfig, InvalidConfig> {
    let mut problems = Problems::default();
    let id = id(file.id, &mut problems);
    let data_dir = data_dir(file.data_dir, &mut problems);
    let tls = file.tls.resolve(RoleKind::Router, &mut problems);
    let seeds = seeds(&file.seeds, tls.as_ref(), &mut problems);
    let cluster = file.cluster.and_then(|text| cluster(&text, &mut problems));
    let sessions = sessions(file.sessions, &mut problems);
    let no_controller_after = no_controller_after(file.no_controller_after_ms, &mut problems);
    let renew_certificate = renew_certificate(file.renew_certificate, tls.as_ref(), &mut problems);
    labels(&file.labels, &mut problems);
    let output = output(file.output, data_dir.as_deref(), &mut problems);
    let http = file.http.and_then(|text| http(&text, &mut problems));
    if http.is_some() && !cfg!(feature = "http") {
        lacks_feature("http", "http", &mut problems);
    }
    let zone = pilothouse_ops::config::zone(file.zone, &mut problems);
    let alerts = file.alerts.resolve(&mut problems);
    if !alerts.is_empty() && !cfg!(feature = "alerts") {
        lacks_feature("alerts.url", "alerts", &mut problems);
    }
    let log = file.log.resolve(&mut problems);
    match (id, data_dir, tls) {
        (Some(id), Some(data_dir), Some(tls)) if problems.is_empty() => {
            let labels = file.labels;
            Ok(RouterConfig {
                id,
                data_dir,
                seeds,
                cluster,
                sessions,
                no_controller_after,
                renew_certificate,
                allow_trust_reset: file.allow_trust_reset.unwrap_or_default(),
                labels,
                output,
                http,
                tls,
                zone,
                alerts,
                log,
            })
        }
        _ => Err(problems.into_invalid()),
    }
}

fn id(id: Option<String>, problems: &mut Problems) -> Option<RouterId> {
    let Some(id) = id else {
        problems.add(
            "id",
            "is missing, and there is no default",
            "give this router an id that no other router has, as in id = \"edge-7\"",
        );
        return None;
    };
    RouterId::new(id)
        .map_err(|why| problems.add("id", why.to_string(), "write it as in id = \"edge-7\""))
        .ok()
}

fn data_dir(data_dir: Option<PathBuf>, problems: &mut Problems) -> Option<PathBuf> {
    let data_dir = data_dir.filter(|dir| !dir.as_os_str().is_empty());
    if data_dir.is_none() {
        problems.add("data_dir", "is missing", "name a directory that only this router uses");
    }
    data_dir
}

fn seeds(written: &[String], tls: Option<&TlsConfig>, problems: &mut Problems) -> Vec<Endpoint> {
    if written.is_empty() {
        problems.add(
            "seeds",
            "names no controller",
            "give the router endpoint of at least one, as in seeds = [\"https://10.0.0.1:7002\"]",
        );
    }
    if written.len() > SEEDS_MAX {
        problems.add(
            "seeds",
            format!("names {}, the limit is {SEEDS_MAX}", written.len()),
            "name fewer",
        );
    }
    let mut seeds: Vec<Endpoint> = Vec::new();
    for (place, text) in written.iter().enumerate() {
        let key = format!("seeds[{place}]");
        match text.parse::<Endpoint>() {
            Err(why) => problems.add(key, format!("{text:?} {why}"), "write it as https://HOST:PORT"),
            Ok(seed) if seeds.contains(&seed) => problems.add(key, format!("{seed} is listed twice"), "remove one"),
            Ok(seed) => {
                if let Some(tls) = tls {
                    tls.check(&key, &seed, problems);
                }
                seeds.push(seed);
            }
        }
    }
    seeds
}

fn cluster(text: &str, problems: &mut Problems) -> Option<ClusterId> {
    text.parse::<ClusterId>()
        .map_err(|why| problems.add("cluster", why.to_string(), "copy it from `pilothouse cluster status`"))
        .ok()
}

fn sessions(written: Option<usize>, problems: &mut Problems) -> usize {
    let sessions = written.unwrap_or(SESSIONS_DEFAULT);
    if !(1..=SESSIONS_MAX).contains(&sessions) {
        problems.add(
            "sessions",
            format!("is {sessions}"),
            format!("choose 1 to {SESSIONS_MAX}; the default is {SESSIONS_DEFAULT}: one active, one warm"),
        );
    }
    sessions
}

fn no_controller_after(written: Option<u64>, problems: &mut Problems) -> Duration {
    let after = written.map_or(NO_CONTROLLER_AFTER, Duration::from_millis);
    if let Some(ms) = written.filter(|ms| !NO_CONTROLLER_AFTER_MS.contains(ms)) {
        problems.add(
            "no_controller_after_ms",
            format!("is {ms}"),
            "choose 1000 to 3600000; the default is 30000",
        );
    }
    after
}

fn renew_certificate(written: Option<bool>, tls: Option<&TlsConfig>, problems: &mut Problems) -> Option<bool> {
    if written == Some(true) && matches!(tls, Some(TlsConfig::Insecure { .. })) {
        problems.add(
            "renew_certificate",
            "is set beside tls.insecure",
            "remove one of them: plain text uses no certificate",
        );
    }
    written
}

fn labels(labels: &BTreeMap<String, String>, problems: &mut Problems) {
    let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > LABEL_BYTES_MAX {
        problems.add(
            "labels",
            format!("has {bytes} bytes, the limit is {LABEL_BYTES_MAX}"),
            "shorten it",
        );
    }
}

fn output(file: OutputFile, data_dir: Option<&Path>, problems: &mut Problems) -> Output {
    let json_file = file.json_file.filter(|path| !path.as_os_str().is_empty());
    if let (Some(json), Some(data_dir)) = (&json_file, data_dir)
        && json.parent() == Some(data_dir)
    {
        problems.add(
            "output.json_file",
            format!("{} is inside data_dir", json.display()),
            "choose another directory: only the router may write to data_dir",
        );
    }
    let on_change = file.on_change.filter(|command| !command.trim().is_empty());
    if let Some(command) = on_change.as_ref().filter(|command| command.len() > ON_CHANGE_BYTES_MAX) {
        problems.add(
            "output.on_change",
            format!("has {} bytes, the limit is {ON_CHANGE_BYTES_MAX}", command.len()),
            "put the command into a script",
        );
    }
    if !file.template.is_empty() && !cfg!(feature = "templates") {
        lacks_feature("output.template", "templates", problems);
    }
    Output {
        forward: super::outputs::forwards(file.forward, problems),
        template: super::outputs::templates(file.template, [data_dir, json_file.as_deref()], problems),
        json_file,
        on_change,
    }
}

fn http(text: &str, problems: &mut Problems) -> Option<HttpListen> {
    let remedy = "write 127.0.0.1:PORT, [::1]:PORT or unix:/PATH: only this host may reach the API";
    if let Some(path) = text.strip_prefix("unix:") {
        if path.starts_with('/') {
            check_socket("http", Path::new(path), problems);
            return Some(HttpListen::Unix(path.into()));
        }
        problems.add("http", format!("{text:?} is not an absolute path"), remedy);
        return None;
    }
    match text.parse::<std::net::SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => return Some(HttpListen::Tcp(address)),
        Ok(address) => problems.add("http", format!("{address} is not a loopback address"), remedy),
        Err(_) => problems.add("http", format!("{text:?} is not ADDRESS:PORT"), remedy),
    }
    None
}

/// Refuses a key that this build would otherwise ignore.
fn lacks_feature(key: &str, feature: &str, problems: &mut Problems) {
    let reason = format!("needs the cargo feature {feature:?} of pilothouse-router, which this program lacks");
    problems.add(key, reason, "remove the key, or build the program with the feature");
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_tls::TlsFile;

    fn file() -> RouterFile {
        RouterFile {
            id: Some("edge-7".into()),
            data_dir: Some("/var/lib/pilothouse".into()),
            seeds: vec!["http://10.0.0.1:7002".into(), "http://10.0.0.2:7002".into()],
            tls: TlsFile::plain(),
            ..RouterFile::default()
        }
    }

    fn problem(change: impl FnOnce(&mut RouterFile)) -> String {
        let mut file = file();
        change(&mut file);
        let invalid = file.validate().expect_err("the configuration must be refused");
        assert_eq!(invalid.problems.len(), 1, "{invalid}");
        invalid.problems[0].to_string()
    }

    #[test]
    fn minimal_configuration_uses_defaults() {
        let config = file().validate().unwrap();
        assert_eq!(
            (config.id.as_str(), config.sessions, config.seeds.len()),
            ("edge-7", 2, 2)
        );
        assert_eq!((config.output, config.http), (Output::default(), None));
    }

    #[test]
    fn an_id_is_required_and_has_no_default() {
        let message = problem(|file| file.id = None);
        assert!(
            message.contains("id: is missing, and there is no default; give this router an id"),
            "{message}"
        );
        assert!(problem(|file| file.id = Some(String::new())).contains("empty"));
        assert!(problem(|file| file.id = Some("x".repeat(10 * 1024))).contains("10240 bytes"));
        assert!(problem(|file| file.id = Some("edge 7".into())).contains("' '"));
    }

    #[test]
    fn at_least_one_seed_and_each_usable() {
        assert!(problem(|file| file.seeds.clear()).contains("names no controller"));
        assert!(problem(|file| file.seeds[1] = "10.0.0.2:7002".into()).contains("seeds[1]"));
        assert!(problem(|file| file.seeds[1] = "HTTP://x".to_lowercase()).contains("no port"));
        assert!(problem(|file| file.seeds[1] = file.seeds[0].clone()).contains("twice"));
        assert!(problem(|file| file.seeds[1] = "https://10.0.0.2:7002".into()).contains("TLS"));
        assert!(problem(|file| file.seeds[1] = "http://[fe80::1%eth0]:7002".into()).contains("with a zone"));
        let many = |file: &mut RouterFile| file.seeds = (0..=SEEDS_MAX).map(|i| format!("http://c{i}:1")).collect();
        assert!(problem(many).contains("the limit is 64"));
    }

    #[test]
    fn limits_and_relations_are_checked() {
        assert!(problem(|file| file.data_dir = Some(PathBuf::new())).contains("data_dir"));
        assert!(problem(|file| file.cluster = Some("mine".into())).contains("is not a UUID"));
        assert!(problem(|file| file.sessions = Some(0)).contains("choose 1 to 4"));
        assert!(problem(|file| file.sessions = Some(SESSIONS_MAX + 1)).contains("choose 1 to 4"));
        assert!(problem(|file| file.no_controller_after_ms = Some(999)).contains("choose 1000 to 3600000"));
        assert!(problem(|file| file.no_controller_after_ms = Some(3_600_001)).contains("is 3600001"));
        assert!(problem(|file| file.renew_certificate = Some(true)).contains("beside tls.insecure"));
        let labels = [("site".to_owned(), "x".repeat(LABEL_BYTES_MAX))].into();
        assert!(problem(|file| file.labels = labels).contains("the limit is 4096"));
        assert!(problem(|file| file.http = Some("0.0.0.0:80".into())).contains("not a loopback address"));
        assert!(problem(|file| file.http = Some("unix:run.sock".into())).contains("absolute"));
        assert!(problem(|file| file.http = Some("here".into())).contains("ADDRESS:PORT"));
        assert!(problem(|file| file.log.format = Some("xml".into())).contains("log.format"));
        assert!(problem(|file| file.output.on_change = Some("x".repeat(5000))).contains("script"));
        let inside = Some("/var/lib/pilothouse/list.json".into());
        assert!(problem(|file| file.output.json_file = inside).contains("is inside data_dir"));
    }

    #[cfg(feature = "http")]
    #[test]
    fn the_path_of_a_socket_has_a_limit() {
        let long = format!("unix:/{}", "s".repeat(94));
        assert!(problem(|file| file.http = Some(long)).contains("has 95 bytes, the limit for a socket is 94"));
    }

    #[cfg(not(feature = "http"))]
    #[test]
    fn refuses_an_http_address_without_the_feature() {
        let message = problem(|file| file.http = Some("127.0.0.1:7080".into()));
        assert!(
            message.starts_with("http: needs the cargo feature \"http\""),
            "{message}"
        );
    }

    #[cfg(not(feature = "alerts"))]
    #[test]
    fn refuses_a_webhook_without_the_feature() {
        let message = problem(|file| file.alerts.url = Some("http://127.0.0.1:9093".into()));
        assert!(
            message.starts_with("alerts.url: needs the cargo feature \"alerts\""),
            "{message}"
        );
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let problems = RouterFile::default().validate().unwrap_err().problems;
        let keys: Vec<_> = problems.iter().map(|problem| problem.key.as_str()).collect();
        assert_eq!(keys, ["id", "data_dir", "tls", "seeds"]);
    }

    #[test]
    fn unknown_keys_are_errors() {
        let error = serde_json::from_str::<RouterFile>(r#"{"ids": "edge-7"}"#).unwrap_err();
        assert!(error.to_string().contains("unknown field `ids`"), "{error}");
    }
}
