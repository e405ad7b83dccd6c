//! Runs each seed in its own namespaces, one on each core, and adds up the results.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::time::Instant;
use std::{env, thread};

use crate::plan::Choices;

/// Real time after which a seed counts as hung, for example in a loop that never waits.
const SEED_TIMEOUT: &str = "15m";
const ISOLATE: &str = "unshare --map-root-user --net --pid --mount-proc --kill-child";
const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sim");
const OUTPUT: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/sim");

/// Simulates clusters with faults, and checks the promises
#[derive(clap::Parser)]
pub(crate) struct Arguments {
    /// The first seed; alone, it replays that seed and keeps its log
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds [default: 100 and the regressions, or 1 with --seed]
    #[arg(long)]
    seeds: Option<u64>,
    /// Run each seed twice, and require identical logs
    #[arg(long, conflicts_with = "real")]
    twice: bool,
    /// Start no more seeds after a violation
    #[arg(long)]
    fail_fast: bool,
    #[command(flatten)]
    pub(crate) choices: Choices,
    /// Play this seed in the present namespaces
    #[arg(long, hide = true)]
    pub(crate) inside: Option<u64>,
}

type Counts = BTreeMap<String, u64>;

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let first = arguments.seed.unwrap_or(1);
    let last = first
        + arguments
            .seeds
            .unwrap_or(if arguments.seed.is_some() { 1 } else { 100 })
        - 1;
    println!("seeds {first} to {last}");
    let regressions = include_str!("regressions")
        .lines()
        .filter_map(|line| line.split(' ').next()?.parse().ok());
    let regressions = regressions.filter(|seed| arguments.seed.or(arguments.seeds).is_none() && *seed > last);
    let seeds = Mutex::new(regressions.chain(first..=last));
    let probe = Command::new("sh")
        .args(["-c", &format!("{ISOLATE} setarch -R true")])
        .status()
        .unwrap();
    assert!(
        probe.success(),
        "the simulation needs Linux namespaces: allow them for this user, or run it as root"
    );
    let (kernel, began) = (build_kernel(), Instant::now());
    let totals = Mutex::new(Counts::from([("violations".to_owned(), 0)]));
    let failed = || totals.lock().unwrap()["violations"] > 0;
    let next = || {
        seeds
            .lock()
            .unwrap()
            .next()
            .filter(|_| !(arguments.fail_fast && failed()))
    };
    // The second tier runs these modes side by side, with the same seeds.
    let mode = match (arguments.twice, arguments.choices.real) {
        (true, _) => "twice-",
        (_, true) => "real-",
        _ => "",
    };
    let work = |core| {
        while let Some(seed) = next() {
            let log = Path::new(OUTPUT).join(format!("{mode}{seed}.log"));
            let result = check(arguments, &kernel, seed, core, &log);
            match &result {
                Ok(_) if first == last => println!("log: {}", log.display()),
                Ok(_) => fs::remove_file(&log).unwrap(),
                Err(why) => println!(
                    "seed {seed} FAILED: {why}\n  replay: the same options and --seed {seed}; log: {}",
                    log.display()
                ),
            }
            let counts = result.unwrap_or_else(|_| [("violations".to_owned(), 1)].into());
            for (name, count) in counts.into_iter().chain([("seeds".to_owned(), 1)]) {
                *totals.lock().unwrap().entry(name).or_default() += count;
            }
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..cores).for_each(|core| drop(scope.spawn(move || work(core)))));
    let hours = totals.lock().unwrap().remove("ms").unwrap_or(0) as f64 / 3.6e6;
    totals
        .lock()
        .unwrap()
        .iter()
        .for_each(|(name, count)| println!("{count:8}  {name}"));
    println!("{hours:8.2}  hours of the clusters, in {:.0?}", began.elapsed());
    ExitCode::from(u8::from(failed()))
}

fn build_kernel() -> tempfile::TempPath {
    fs::create_dir_all(OUTPUT).unwrap();
    let library = tempfile::NamedTempFile::new_in(OUTPUT).unwrap().into_temp_path();
    let sources = ["scheduler", "sockets", "files"].map(|name| format!("{SOURCES}/kernel/{name}.c"));
    let built = Command::new("gcc")
        .args(["-O2", "-Wall", "-shared", "-fPIC", "-o"])
        .arg(&library)
        .args(sources)
        .status();
    assert!(built.expect("gcc is installed").success());
    library
}

fn check(arguments: &Arguments, kernel: &Path, seed: u64, core: usize, log: &Path) -> Result<Counts, String> {
    let counts = play(&arguments.choices, kernel, seed, core, log)?;
    // Routers survive a panic, and so would a controller with an excuse. Forged entries may break what openraft asserts.
    let text = String::from_utf8_lossy(&fs::read(log).unwrap()).into_owned();
    let mut lines = text
        .lines()
        .take_while(|line| !line.ends_with("EPISODE forged_entries"));
    if let Some(panic) = lines.find(|line| line.contains("panicked")) {
        return Err(panic.to_owned());
    }
    if arguments.twice {
        let again = log.with_extension("again.log");
        play(&arguments.choices, kernel, seed, core, &again)?;
        if fs::read(log).unwrap() != fs::read(&again).unwrap() {
            return Err(format!("the second run differs: {}", again.display()));
        }
        fs::remove_file(again).unwrap();
    }
    Ok(counts)
}

/// The namespaces give each run the same paths, ports and process ids, and end all its processes with it.
fn play(choices: &Choices, kernel: &Path, seed: u64, core: usize, log: &Path) -> Result<Counts, String> {
    let network = if choices.real { "ip link set lo up" } else { "true" };
    let absolute = |path: &PathBuf| {
        path.canonicalize()
            .unwrap_or_else(|why| panic!("{}: {why}", path.display()))
    };
    let output = Command::new("setpriv")
        .args([
            "--pdeathsig=ALRM",
            "timeout",
            "--foreground",
            "--signal=KILL",
            SEED_TIMEOUT,
        ])
        .args(ISOLATE.split(' '))
        .args(["sh", "-c"])
        .arg(format!(
            "{network} && mount -t tmpfs sim /dev/shm && cd /dev/shm && exec setarch -R env -i \"$@\""
        ))
        .args([
            "-",
            "TMPDIR=/dev/shm",
            &format!("SIM_SEED={seed}"),
            &format!("SIM_CORE={core}"),
        ])
        .args((!choices.real).then(|| format!("LD_PRELOAD={}", kernel.display())))
        .arg(env::current_exe().unwrap())
        .arg(format!("--inside={seed}"))
        .arg(format!("--binary={}", absolute(&choices.binary).display()))
        .args(
            choices
                .older
                .iter()
                .map(|older| format!("--older={}", absolute(older).display())),
        )
        .args(choices.only.iter().map(|step| format!("--only={step}")))
        .args(choices.real.then_some("--real"))
        .arg(format!("--log={}", choices.log))
        .stderr(File::create(log).unwrap())
        .output()
        .expect("util-linux is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    match text.trim() {
        "" => Err(format!(
            "no result ({}): {:?}",
            output.status,
            fs::read_to_string(log).unwrap().lines().last()
        )),
        result => serde_json::from_str(result).map_err(|_| result.to_owned()),
    }
}
