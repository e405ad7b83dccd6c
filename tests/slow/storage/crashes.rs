//! A writing process is killed again and again at random moments. Everything that it acknowledged, as recorded outside
//! of it, is still there each time.

use std::io::{BufRead as _, BufReader};
use std::process::Child;
use std::time::{Duration, Instant};

use pilothouse_storage::{Directory, MetaKey};

use super::writer::{entry, say, start, term};

/// Number of kills, unless the variable `KILLS` has another one. `.ci/long` takes 200.
const KILLS: usize = 25;
/// Longest life of the process after its first acknowledgement, in milliseconds.
const LIFE_MS_MAX: u64 = 40;

/// What was acknowledged, according to the process output.
#[derive(Default)]
struct Acknowledged {
    last: u64,
    vote: u64,
    count: u64,
}

impl Acknowledged {
    fn note(&mut self, line: &str) {
        let Some((what, number)) = line.split_once(' ') else {
            return;
        };
        let Ok(number) = number.parse() else { return };
        match what {
            "ack" => self.last = self.last.max(number),
            "vote" => self.vote = self.vote.max(number),
            _ => return,
        }
        self.count += 1;
    }
}

#[test]
fn no_acknowledged_entry_is_missing_after_many_kills() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("data");
    let mut acknowledged = Acknowledged::default();
    let seed: u64 = rand::random();
    println!("seed {seed}");
    let kills = std::env::var("KILLS").map_or(KILLS, |kills| kills.parse().unwrap());
    for kill in 0..kills {
        // The process runs until its first output, and a random moment longer.
        let (mut child, mut lines, first) = start_writer(&directory);
        acknowledged.note(&first);
        let life = Duration::from_millis((seed ^ (kill as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)) % LIFE_MS_MAX);
        let born = Instant::now();
        while born.elapsed() < life {
            let line = lines.next().expect("it runs until it is killed");
            acknowledged.note(&line);
        }
        child.kill().unwrap();
        // Output from before its death still counts.
        lines.for_each(|line| acknowledged.note(&line));
        child.wait().unwrap();
        check(&directory, &acknowledged, kill);
    }
    let Acknowledged { count, last, .. } = acknowledged;
    say(&format!(
        "{kills} kills, {count} acknowledgements, the last entry is {last}: nothing is missing"
    ));
}

/// A writer after its first line of output.
fn start_writer(directory: &std::path::Path) -> (Child, impl Iterator<Item = String> + use<>, String) {
    let mut child = start("for ever", directory);
    let mut lines = BufReader::new(child.stderr.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let mut said = Vec::new();
    let first = lines.find(|line| {
        said.push(line.clone());
        line.starts_with("ack")
    });
    let Some(first) = first else {
        panic!("it ended by itself: {}", said.join("\n"))
    };
    (child, lines, first)
}

fn check(directory: &std::path::Path, acknowledged: &Acknowledged, kill: usize) {
    let opened = Directory::open(directory).unwrap_or_else(|why| panic!("after kill {kill}: {why}"));
    let log = opened.log();
    let last = log.last_index().expect("the first entry was acknowledged");
    assert!(
        last >= acknowledged.last,
        "after kill {kill}: entry {} is missing, the last is {last}",
        acknowledged.last
    );
    let vote = log.load(MetaKey::Vote).unwrap().map_or(0, |vote| term(&vote));
    assert!(
        vote >= acknowledged.vote,
        "after kill {kill}: vote {} is missing, the last is {vote}",
        acknowledged.vote
    );
    let first = log.purged().map_or(0, |purged| purged.index + 1);
    let mut expected = first;
    while expected <= last {
        let records = log.range(expected, last + 1, 1024 * 1024).unwrap();
        for record in records {
            assert_eq!(record, entry(expected), "after kill {kill}");
            expected += 1;
        }
    }
}
