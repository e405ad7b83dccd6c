//! Tests of the layers with a small configuration type, and of all error messages.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::*;

#[derive(Debug, Default, Serialize, Deserialize, PartialEq)]
#[serde(deny_unknown_fields, default)]
struct File {
    name: Option<String>,
    sessions: u8,
    seeds: Vec<String>,
    members: Option<Vec<Member>>,
    listen: Listen,
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Serialize, Deserialize, PartialEq)]
#[serde(deny_unknown_fields, default)]
struct Listen {
    peer: Option<String>,
    http: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
struct Member {
    id: u64,
}

impl RawConfig for File {
    fn defaults() -> Self {
        Self {
            sessions: 2,
            listen: Listen {
                http: Some("h".into()),
                peer: None,
            },
            ..Self::default()
        }
    }
}

struct Case {
    _folder: tempfile::TempDir,
    layers: Layers,
}

fn written(toml: &str) -> Case {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("c.toml");
    std::fs::write(&path, toml).unwrap();
    Case {
        layers: Layers {
            file: Some(path),
            ..Layers::default()
        },
        _folder: folder,
    }
}

impl Case {
    fn env(mut self, variable: &str, value: &str) -> Self {
        self.layers.environment.push((variable.into(), value.into()));
        self
    }

    fn flag(mut self, key: &str, flag: &str, value: impl Into<Value>) -> Self {
        self.layers.flags.push(FlagValue::new(key, flag, value));
        self
    }

    fn load(&self) -> Result<MergedConfig<File>, LoadError> {
        load(&self.layers)
    }

    /// The error with its hint, without the name of the temporary folder.
    fn refused(&self) -> String {
        let error = self.load().expect_err("it must be refused");
        let folder = self
            .layers
            .file
            .as_ref()
            .unwrap()
            .parent()
            .unwrap()
            .display()
            .to_string();
        format!("{error}\n{}", error.hint()).replace(&format!("{folder}/"), "")
    }
}

#[test]
fn each_layer_overrides_the_lower_one_and_origins_are_recorded() {
    let case = written("name = \"file\"\nseeds = [\"a\"]\n[listen]\npeer = \"file\"\n")
        .env("PILOTHOUSE_LISTEN__PEER", "environment")
        .env("PILOTHOUSE_NAME", "environment")
        .env("PILOTHOUSE_SEEDS", "[\"b\", \"c\"]")
        .flag("name", "--name", "flag");
    let loaded = case.load().unwrap();
    assert_eq!(loaded.written.name.as_deref(), Some("flag"));
    assert_eq!(loaded.written.seeds, ["b", "c"]);
    assert_eq!(loaded.written.sessions, 2);

    let origins: Vec<_> = loaded
        .settings
        .iter()
        .map(|s| format!("{} {}", s.key, s.origin))
        .collect();
    assert_eq!(
        origins,
        [
            "listen.http default",
            "listen.peer environment PILOTHOUSE_LISTEN__PEER",
            "members default",
            "name flag --name",
            "seeds environment PILOTHOUSE_SEEDS",
            "sessions default"
        ]
    );
}

#[test]
fn a_value_from_the_file_has_its_line_as_origin() {
    let loaded = written("# first\n[listen]\n\npeer = \"x\"\n[labels]\nzone = \"a\"\n")
        .load()
        .unwrap();
    assert!(loaded.origins.of("listen.peer").to_string().ends_with("c.toml:4"));
    assert!(loaded.origins.of("labels.zone").to_string().ends_with("c.toml:6"));
}

#[test]
fn finds_lines_of_keys_tables_inline_tables_and_lists() {
    let text = "name = \"c\"\n\nlabels = { zone = \"a\" }\n[listen]\n# why\npeer = \"x\"\n[[members]]\nid = 1\n[[members]]\n\nid = 2\n";
    let origins = written(text).load().unwrap().origins;
    let keys = [
        "name",
        "labels.zone",
        "listen.peer",
        "members",
        "members[0].id",
        "members[1].id",
    ];
    for (key, line) in keys.into_iter().zip([1, 3, 6, 7, 8, 11]) {
        assert!(
            origins.of(key).to_string().ends_with(&format!("c.toml:{line}")),
            "{key}: {}",
            origins.of(key)
        );
    }
}

#[test]
fn unknown_key_error_names_its_line_and_the_nearest_key() {
    assert_eq!(
        written("name = \"c\"\n[listen]\nhtpp = \"x\"\n").refused(),
        "unknown key \"listen.htpp\" (c.toml:3)\ndid you mean \"listen.http\"?"
    );
    assert_eq!(
        written("peer = \"x\"\n").refused(),
        "unknown key \"peer\" (c.toml:1)\ndid you mean \"listen.peer\"?"
    );
    assert_eq!(
        written("[[members]]\nid = 1\nnmae = 2\n").refused(),
        "unknown key \"members[0].nmae\" (c.toml:3)\nknown keys there: members[0].id"
    );
    assert_eq!(
        written("").env("PILOTHOUSE_SESIONS", "1").refused(),
        "unknown key \"sesions\" (environment PILOTHOUSE_SESIONS)\ndid you mean \"sessions\"? (or unset PILOTHOUSE_SESIONS)"
    );
}

#[test]
fn unknown_variable_of_a_kubernetes_service_has_its_own_hint() {
    for variable in [
        "PILOTHOUSE_PORT",
        "PILOTHOUSE_PORT_7002_TCP_ADDR",
        "PILOTHOUSE_SERVICE_HOST",
    ] {
        let error = written("").env(variable, "tcp://10.0.0.1:7002").refused();
        assert!(
            error.contains(variable) && error.contains("enableServiceLinks"),
            "{error}"
        );
    }
}

#[test]
fn bad_value_error_names_key_value_and_origin() {
    assert_eq!(
        written("\nsessions = \"many\"\n").refused(),
        "sessions = \"many\" (c.toml:2): invalid type: string \"many\", expected u8\n`pilothouse config show --origin` shows the source of each value"
    );
    assert!(
        written("sessions = 300\n")
            .refused()
            .starts_with("sessions = 300 (c.toml:1): invalid value")
    );
    let number = written("").env("PILOTHOUSE_NAME", "7").refused();
    assert!(number.starts_with("name = 7 (environment PILOTHOUSE_NAME)"), "{number}");
    assert!(number.contains("PILOTHOUSE_NAME='\"123\"'"), "{number}");
    let table = written("listen = 3\n").refused();
    assert!(table.starts_with("listen = 3 (c.toml:1)"), "{table}");
}

#[test]
fn rejects_a_missing_invalid_or_oversized_file() {
    let mut case = written("");
    case.layers.file = Some(case.layers.file.unwrap().with_file_name("absent.toml"));
    assert!(case.refused().starts_with("cannot read absent.toml"));
    assert!(
        written("name = \n")
            .refused()
            .starts_with("c.toml is not TOML: TOML parse error at line 1")
    );
    assert!(written("name = \"c\"\nsessions = = 1\n").refused().contains("line 2"));
    let large = "#".repeat(usize::try_from(FILE_BYTES_MAX).unwrap() + 1);
    assert!(written(&large).refused().starts_with("c.toml has"));
}

#[test]
fn variables_of_operator_commands_are_ignored() {
    assert!(
        written("")
            .env("PILOTHOUSE_ENDPOINT", "http://127.0.0.1:7003")
            .load()
            .is_ok()
    );
}

#[test]
fn a_value_that_does_not_fit_as_toml_is_read_as_in_version_0_2() {
    let case = written("")
        .env("PILOTHOUSE_SEEDS", "[https://a:7002,https://b:7002]")
        .env("PILOTHOUSE_LABELS", "{rack=a7}")
        .env("PILOTHOUSE_NAME", "10_20")
        .env("PILOTHOUSE_SESSIONS", "03")
        .flag("members", "--set", "[{id=01}]");
    let expected = json!({
        "name": "10_20", "sessions": 3, "seeds": ["https://a:7002", "https://b:7002"], "members": [{ "id": 1 }],
        "listen": { "peer": null, "http": "h" }, "labels": { "rack": "a7" },
    });
    let loaded = case.load().unwrap();
    assert_eq!(json!(loaded.written), expected);
    assert_eq!(
        loaded.origins.of("labels.rack").to_string(),
        "environment PILOTHOUSE_LABELS"
    );
}

#[test]
fn a_value_that_fits_as_toml_keeps_that_meaning() {
    let case = written("")
        .env("PILOTHOUSE_NAME", "[a,b]")
        .env("PILOTHOUSE_LISTEN__PEER", "'a b'")
        .env("PILOTHOUSE_LISTEN__HTTP", "01")
        .flag("sessions", "--set", "0x1f");
    let File {
        name, listen, sessions, ..
    } = case.load().unwrap().written;
    assert_eq!(
        json!([name, listen.peer, listen.http, sessions]),
        json!(["[a,b]", "a b", "01", 31])
    );
}
