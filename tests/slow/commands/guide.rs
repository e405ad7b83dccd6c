//! The pages of the guide: their commands have the effects that the text promises.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Output;

use pilothouse_guide::PAGES;

use support::fleet::{Answer, Fleet, steady_variables};
use support::process::binary;

/// The tests that run the other blocks of `recovery.md`, with TLS and on separate hosts.
const OTHER_RECOVERY_TESTS: [&str; 5] = [
    include_str!("../../python/recovery/test_keep_the_defaults.py"),
    include_str!("../../python/support/fleet_on_hosts.py"),
    include_str!("../../python/recovery/test_restore.py"),
    include_str!("../../python/deployment/test_docker_run.py"),
    include_str!("../../../.ci/packages.sh"),
];
const BY_HAND: &str = include_str!("../../../src/guide/by-hand.md");

/// The command blocks of a page, by the name in the marker before each.
struct Commands {
    blocks: BTreeMap<&'static str, String>,
    folder: tempfile::TempDir,
}

impl Commands {
    fn of(topic: &str) -> Self {
        let page = PAGES.iter().find(|page| page.topic == topic).unwrap();
        let mut blocks = BTreeMap::new();
        for block in page.text.split("<!-- run: ").skip(1) {
            let (name, rest) = block
                .split_once(" -->\n```sh\n")
                .expect("each block of commands has a marker");
            blocks.insert(name, rest.split_once("```").unwrap().0.to_owned());
        }
        assert_eq!(
            blocks.len(),
            page.text.matches("```sh").count(),
            "each block has a marker of its own"
        );
        let folder = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(binary(), folder.path().join("pilothouse")).unwrap();
        Self { blocks, folder }
    }

    /// Runs a block unchanged, except for the host names of the reader, and expects every command to succeed.
    async fn run(&mut self, name: &str, own: &[(&str, &str)]) -> Answer {
        let mut script = self
            .blocks
            .remove(name)
            .unwrap_or_else(|| panic!("{name} was run already, or is not there"));
        for (theirs, ours) in own {
            assert!(script.contains(theirs), "{name} does not say {theirs}");
            script = script.replace(theirs, ours);
        }
        let path = format!("{}:{}", self.folder.path().display(), std::env::var("PATH").unwrap());
        let mut shell = tokio::process::Command::new("bash");
        shell.args(["-euxc", &script]).current_dir(self.folder.path());
        shell.env("PATH", path).env("PILOTHOUSE_CONFIG", "operator.toml");
        let answer = Answer::from(shell.output().await.unwrap());
        assert_eq!(answer.code, 0, "{name}: {answer:?}");
        answer
    }

    /// Sets the controllers that the operator's commands contact.
    fn ask(&self, fleet: &Fleet) {
        let admins = fleet
            .controllers
            .iter()
            .map(|(ports, _)| format!("\"http://127.0.0.1:{}\"", ports.admin));
        let endpoints = admins.collect::<Vec<_>>().join(", ");
        let file = format!("endpoints = [{endpoints}]\n[tls]\ninsecure = true\n");
        std::fs::write(self.folder.path().join("operator.toml"), file).unwrap();
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_the_recovery_guide_work() {
    let mut fleet = Fleet::found(3).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let mut guide = Commands::of("recovery");
    let backup = guide.folder.path().join("newest.snapshot");
    let newest = ("/backup/newest.snapshot", text(&backup));

    // One of three controllers is lost and replaced.
    fleet.controllers[2].1.kill().await;
    let new_host = fleet.newcomer().await;
    guide.ask(&fleet);
    assert!(guide.run("ask", &[]).await.out.contains("controller-1"));
    // This fleet has no TLS, so it follows the manual setup.
    let by_hand = script_of(BY_HAND, "## Add a controller", "## Restore");
    let invite = (
        "pilothouse cluster invite 10.0.0.3 --out 10.0.0.3.invitation",
        by_hand.as_str(),
    );
    let name = ("remove 10.0.0.3", "remove controller-3");
    guide
        .run("invite", &[name, invite, ("https://127.0.0.1:7041", &new_host)])
        .await;
    fleet.routers_are_current().await;
    guide.run("save", &[newest]).await;
    guide.run("stale", &[]).await.is(0, "saved last.snapshot");

    // Two of three are lost, and the third continues alone.
    for lost in [0, 1, 3] {
        fleet.controllers[lost].1.kill().await;
    }
    let (data, config) = (fleet.data("controller-4"), fleet.controllers[3].1.config.clone());
    // An invitation puts the data into `data`, but an unrelated folder of that name does not mislead.
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(data.join("data")).unwrap();
    std::os::unix::fs::symlink(&data, home.path().join("data")).unwrap();
    let both = format!("{} {}", text(&data), text(home.path()));
    let survey = guide.run("survey", &[("/var/lib/pilothouse/controller", &both)]).await;
    assert_eq!(survey.out.matches("1,2,4").count(), 2, "{survey:?}");
    let yes = format!("controller recover --yes --config {}", text(&config));
    let recovered = guide.run("recover", &[("controller recover", &yes)]).await;
    recovered.is(0, "join tokens are dropped").is(0, "ids from 101 on");
    fleet.controllers[3].1.run();
    fleet.settled(1).await;
    fleet.routers_are_current().await;
    assert!(guide.run("follow", &[]).await.out.contains("recovered"));
    guide.run("reset", &[]).await;

    // A router forgets the list of the lost cluster.
    let cluster = fleet.status().await["cluster_id"].as_str().unwrap().to_owned();
    let router = &mut fleet.routers[0].1;
    router.kill().await;
    let config = router.config.clone();
    guide
        .run("trust", &[("router.toml", text(&config)), ("$CLUSTER", &cluster)])
        .await;
    fleet.routers[0].1.run();
    fleet.routers_are_current().await;

    for name in guide.blocks.keys() {
        let marks = [format!("\"{name}\""), format!("recovery_block {name}")];
        let is_run = |test: &str| marks.iter().any(|mark| test.contains(mark));
        assert!(OTHER_RECOVERY_TESTS.into_iter().any(is_run), "no test runs {name}");
    }
}

/// The commands of a page between two headings, as a script. An empty `to` stands for the end of the page.
fn script_of(page: &str, from: &str, to: &str) -> String {
    let mut part = page.split_once(from).unwrap().1;
    if !to.is_empty() {
        part = part.split_once(to).unwrap().0;
    }
    let commands = |block: &str| match block.split_once('\n').unwrap() {
        ("sh", commands) => commands.to_owned(),
        ("text", _) => String::new(),
        _ => block.replace("\\\n", "").split("\n$ ").skip(1).map(checked).collect(),
    };
    part.split("```").skip(1).step_by(2).map(commands).collect()
}

/// The command of an example with output. It must succeed, or fail with the hint that the example shows.
fn checked(example: &str) -> String {
    let command = example.lines().next().unwrap();
    match example.lines().find(|line| line.starts_with("hint: ")) {
        Some(hint) => format!("{command} 2> refusal && exit 1\ncat refusal\ngrep -qF '{hint}' refusal\n"),
        None => format!("{command}\n"),
    }
}

/// Replaces what a reader fills in, or waits for.
fn edited(mut script: String, edits: &[(&str, &str)]) -> String {
    for (typed, run) in edits {
        assert_eq!(script.matches(typed).count(), 1, "{typed}");
        script = script.replace(typed, run);
    }
    script
}

/// Waits for the cluster and for its router, which a reader gets by typing slowly.
const STARTUP_WAITS: [(&str, &str); 2] = [
    (
        "\npilothouse cluster status",
        "\nuntil pilothouse cluster status | grep '^failure tolerance  1'; do sleep 0.2; done",
    ),
    (
        "edge-1.log &",
        "edge-1.log &\nuntil pilothouse routers list | grep '^edge-1 .* newest'; do sleep 0.2; done",
    ),
];

/// Runs a script beside the cluster of `by-hand.md`, with its ports.
async fn run_beside_a_cluster(script: &str) {
    let setup = edited(
        script_of(BY_HAND, "# Manual setup", "stops all of them"),
        &STARTUP_WAITS,
    );
    // Commands without `--dir` look for the CA where `cluster init` puts it.
    let link_ca = "mkdir -p config/pilothouse\nln -s \"$PWD/ca\" config/pilothouse/ca\n";
    run_script(&format!("{link_ca}{setup}{script}")).await;
}

/// Runs a script in an empty directory, with this build on the path.
async fn run_script(script: &str) {
    let script = format!("trap 'kill $(jobs -p) || true; wait' EXIT\n{script}");
    // With the default timeouts, a stall of the machine causes an election in the middle of a command.
    let timing = steady_variables().map(|(name, value)| format!("{name}={value}"));
    let start = "pilothouse controller run";
    let script = script.replace(start, &format!("{} {start}", timing.join(" ")));
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(binary(), folder.path().join("pilothouse")).unwrap();
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
    let mut shell = tokio::process::Command::new("timeout");
    shell
        .args(["--foreground", "180", "bash", "-euxc", &script])
        .current_dir(folder.path())
        .env("XDG_CONFIG_HOME", folder.path().join("config"))
        .env("XDG_STATE_HOME", folder.path().join("state"))
        .env("PATH", path);
    let Output { status, stdout, stderr } = shell.output().await.unwrap();
    let said = [stdout, stderr].concat();
    assert!(status.success(), "{}", String::from_utf8_lossy(&said));
}

/// The commands of this program in the `sh` blocks of some pages.
fn own_commands(topics: &[&str]) -> String {
    let pages = topics
        .iter()
        .map(|topic| PAGES.iter().find(|page| page.topic == *topic).unwrap().text);
    let blocks = pages
        .flat_map(|page| page.split("```sh\n").skip(1))
        .map(|block| block.split_once("```").unwrap().0);
    blocks
        .flat_map(|block| block.split_inclusive('\n'))
        .filter(|line| line.starts_with("pilothouse "))
        .collect()
}

/// The life of the controllers and of the routers, with loopback addresses for the hosts of the pages.
fn lives_of_controllers_and_routers() -> String {
    let page = include_str!("../../../src/guide/controllers.md");
    // `test_undo_mistakes.py` runs the steps of a renumbering, on separate hosts.
    let controllers = script_of(page, "# Run", "## Renumber all") + &script_of(page, "## Where the files are", "");
    let start = |n: u8| format!("pilothouse controller run --invitation 10.0.0.{n}.invitation");
    let until_up = |id: u8| format!("until pilothouse cluster status | grep '^{id} .* up '; do sleep 0.2; done");
    let move_port = "sed -i s/14:7001/14:7005/ c4/controller.toml; kill $fourth; wait $fourth; start 4";
    let set_address = "pilothouse cluster set-address 4 --peer https://10.0.0.4:7005 --wait";
    let controllers = edited(
        controllers,
        &[
            STARTUP_WAITS[0],
            (&start(1), "start 1; start 2; start 3"),
            (&start(4), "start 4; fourth=$!"),
            (&start(5), &format!("start 5; {}", until_up(5))),
            ("cluster replace 1", "cluster replace 1 --yes"),
            (
                set_address,
                &format!("pilothouse cluster transfer --to 2\n{set_address} &\nchange=$!; {move_port}; wait $change"),
            ),
        ],
    );
    let routers = edited(
        script_of(include_str!("../../../src/guide/routers.md"), "# Run", ""),
        &[
            (
                "--forward api=127.0.0.1:6443",
                "--id edge-7 2> edge-7.log &\nuntil pilothouse routers list | grep '^edge-7 .* newest'; do sleep 0.2; done",
            ),
            ("$INSTANCE_ID", "i-0a1b"),
            (
                "--forward api=8080",
                "--home auto 2> auto.log &\nuntil pilothouse routers list | grep '^auto-i-0a1b '; do sleep 0.2; done",
            ),
            (
                "token revoke ID",
                "token revoke $(pilothouse token create --id spare -o json | grep -oP 'token_id\": \"\\K[^\"]+')",
            ),
        ],
    );
    let helper = "start() { pilothouse controller run --home c$1 --invitation 127.0.0.1$1.invitation 2> $1.log & }";
    format!("{helper}\n{controllers}{routers}").replace("10.0.0.", "127.0.0.1")
}

/// One test, because the pages have fixed ports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_the_readme_and_the_other_guides_work() {
    run_script(&lives_of_controllers_and_routers()).await;

    let others = own_commands(&[
        "alerts",
        "monitoring",
        "upgrades",
        "certificates",
        "security",
        "configuration",
    ]);
    let bench = script_of(include_str!("../../../src/guide/lab.md"), "## Benchmark a cluster", "");
    let edits = [
        ("--clients 100 --for 30s", "--clients 2 --for 1s"),
        ("--clients 1000", "--clients 10"),
        (
            "pilothouse events --follow",
            "timeout 1 pilothouse events --follow || [ $? = 124 ]",
        ),
        ("pilothouse dashboard", "timeout 2 pilothouse dashboard || [ $? = 124 ]"),
        ("--in DIR", "--in tls/bob"),
        (
            "pilothouse router enroll --token-file token    #",
            "pilothouse token create --id edge-2 > token\npilothouse router enroll --token-file token --data-dir data #",
        ),
        (
            "admin --endpoint https://10.0.0.1:7003,https://10.0.0.2:7003",
            "admin --out rebuilt",
        ),
        ("routers ban ID", "routers ban edge-1"),
        ("cluster remove ID", "cluster remove 3 --yes"),
        ("admins ban NAME", "admins ban bob"),
    ];
    run_beside_a_cluster(&edited(bench + &others, &edits)).await;
}
