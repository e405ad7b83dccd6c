//! Measures what is done for each offer, registration and log entry, and fails if it became much slower.
//!
//! Machines differ, so each budget is a multiple of a calibration that is measured in the same run: a fixed amount of
//! computation, or one write with `fdatasync` of the same size on the same disk.

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use criterion::{BatchSize, Criterion};
use pilothouse_domain::acceptance::{Held, Offerer, Verdict, decide};
use pilothouse_domain::command::{Change, Command, Registration};
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::fixtures::{Draft, held, offer, offered};
use pilothouse_domain::ids::{BootId, RouterId};
use pilothouse_domain::negotiation::{ProtocolRange, ProtocolVersion};
use pilothouse_domain::state::{ClusterState, LogPosition};
use pilothouse_rpc::list_codec;
use pilothouse_storage::{JournalSettings, JournaledLog, Log, Record, SledLog};

/// What is measured, the calibration, and the most that it may take as a multiple of it: about twice what was measured
/// when it was set.
const BUDGETS: [(&str, &str, f64); 6] = [
    ("decide: adopt a newer list", "computation", 6.0),
    ("decide: reject an older list", "computation", 6.0),
    ("encode a list of five controllers", "computation", 4.0),
    ("decode a list of five controllers", "computation", 6.0),
    ("apply 64 registrations", "computation", 56.0),
    ("append 16 KiB to the log and sync", "write and sync", 5.0),
];
/// Steps of the computation, which takes some microseconds.
const STEPS: u64 = 1_000;
/// Size of a log entry with 64 registrations.
const ENTRY_BYTES: usize = 16 * 1024;
/// Routers in the state before others are registered.
const ROUTERS: u64 = 10_000;

fn main() -> ExitCode {
    let results = tempfile::tempdir().expect("a folder for the results");
    let mut criterion = Criterion::default()
        .output_directory(results.path())
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2));
    calibrate(&mut criterion);
    decisions(&mut criterion);
    registrations(&mut criterion);
    log(&mut criterion);
    let exceeded = BUDGETS.iter().filter(|(what, base, most)| {
        let times = median_ns(results.path(), what) / median_ns(results.path(), base);
        println!("{what}: {times:.2} x {base}, at most {most}");
        times > *most
    });
    if exceeded.count() == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// The median that criterion has written, in nanoseconds.
fn median_ns(results: &Path, what: &str) -> f64 {
    // criterion replaces characters that a file name may not have.
    let folder = what.replace([':', '/'], "_");
    let file = results.join(folder).join("new/estimates.json");
    let text = std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let estimates: serde_json::Value = serde_json::from_str(&text).expect("criterion writes JSON");
    estimates["median"]["point_estimate"].as_f64().expect("it has a median")
}

fn calibrate(criterion: &mut Criterion) {
    criterion.bench_function("computation", |bencher| {
        bencher.iter(|| {
            (0..STEPS).fold(1_u64, |hash, step| {
                black_box((hash ^ step).wrapping_mul(0x100_0000_01b3))
            })
        });
    });
    let file = tempfile::tempfile().expect("a file for the calibration");
    let (entry, mut place) = (vec![7; ENTRY_BYTES], 0);
    file.write_all_at(&vec![0; 1024 * ENTRY_BYTES], 0)
        .expect("the disk has space");
    criterion.bench_function("write and sync", |bencher| {
        bencher.iter(|| {
            write_and_sync(&file, &entry, place % 1024);
            place += 1;
        });
    });
}

fn write_and_sync(file: &File, entry: &[u8], place: u64) {
    file.write_all_at(entry, place * entry.len() as u64)
        .expect("it was allocated");
    file.sync_data().expect("the disk works");
}

fn list(index: u64) -> ControllerList {
    Draft::new(&[&[1, 2, 3, 4, 5]], &[]).version(1, index).list()
}

fn decisions(criterion: &mut Criterion) {
    let newer = offer(offered(&list(20)), Offerer::Unidentified);
    let older = offer(offered(&list(5)), Offerer::Unidentified);
    let now = Held::of(held(&list(10)));
    assert!(
        matches!(decide(&now, &newer), Verdict::Adopt(_)),
        "{}",
        decide(&now, &newer)
    );
    assert!(
        matches!(decide(&now, &older), Verdict::Refuse(_)),
        "{}",
        decide(&now, &older)
    );
    criterion.bench_function("decide: adopt a newer list", |bencher| {
        bencher.iter(|| decide(&now, &newer))
    });
    criterion.bench_function("decide: reject an older list", |bencher| {
        bencher.iter(|| decide(&now, &older))
    });

    let (list, protocol) = (list(10), ProtocolVersion::STRUCTURED);
    let bytes = list_codec::encode(&list, protocol);
    criterion.bench_function("encode a list of five controllers", |b| {
        b.iter(|| list_codec::encode(&list, protocol))
    });
    criterion.bench_function("decode a list of five controllers", |bencher| {
        bencher.iter(|| list_codec::decode(protocol.get(), &bytes, None));
    });
}

fn registrations(criterion: &mut Criterion) {
    let registration = |router: u64, sequence| {
        Arc::new(Registration {
            router: RouterId::new(format!("edge-{router:08}")).expect("it is valid"),
            boot: BootId::from_u128(1),
            sequence,
            software_version: "1.0.0".to_owned(),
            protocols: ProtocolRange::SUPPORTED,
            labels: [("site".to_owned(), format!("site-{}", router % 100))]
                .into_iter()
                .collect(),
            keys: Vec::new(),
        })
    };
    let position = LogPosition { term: 1, index: 1 };
    let (mut state, mut sequence) = (ClusterState::default(), 1);
    let all = (0..ROUTERS).map(|router| registration(router, sequence)).collect();
    state.apply(
        position,
        &Command {
            time_ms: 1,
            change: Change::Register(all),
        },
    );
    let mut newer = || {
        sequence += 1;
        let routers = (0..64).map(|router| registration(150 * router, sequence)).collect();
        Command {
            time_ms: sequence,
            change: Change::Register(routers),
        }
    };
    criterion.bench_function("apply 64 registrations", |bencher| {
        bencher.iter_batched(
            &mut newer,
            |command| state.apply(position, &command),
            BatchSize::SmallInput,
        );
    });
}

fn log(criterion: &mut Criterion) {
    let folder = tempfile::tempdir().expect("a folder for the log");
    let store = Arc::new(SledLog::open(folder.path()).expect("it is empty"));
    let log = JournaledLog::open(folder.path(), store, true, JournalSettings::default()).expect("it is empty");
    let (entry, mut index) = (vec![7; ENTRY_BYTES], 0);
    criterion.bench_function("append 16 KiB to the log and sync", |bencher| {
        bencher.iter(|| {
            log.append(&[Record {
                index,
                bytes: entry.clone().into(),
            }])
            .expect("the disk has space");
            log.sync().expect("the disk works");
            index += 1;
        });
    });
}
