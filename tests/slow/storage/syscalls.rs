//! System calls recorded by strace: a successful fdatasync precedes the acknowledgement of each append and each vote,
//! and nothing else waits for the disk.

use super::writer::command;

#[test]
fn no_append_and_no_vote_is_acknowledged_before_its_fdatasync() {
    let folder = tempfile::tempdir().unwrap();
    let trace = folder.path().join("trace");
    let trace_to = trace.display().to_string();
    let calls = "trace=write,fdatasync,fsync,?rename,?renameat,?renameat2";
    let under = ["strace", "-f", "-e", calls, "-o", &trace_to];
    let ended = command(&under, "a few", &folder.path().join("data"))
        .output()
        .expect("strace");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    let (mut begun, mut synced, mut acknowledged, mut all) = (None, 0, 0, 0);
    for line in std::fs::read_to_string(&trace).unwrap().lines() {
        if line.contains("fdatasync") && line.trim_end().ends_with("= 0") {
            synced += 1;
        } else if line.contains("journal-reaches") {
            // This file records how far the store has progressed. It is written when the process is idle, and nothing
            // waits for it.
        } else if line.contains("rename") && !line.contains("resumed>") {
            // strace splits a call that another thread interrupts, and only the first part names the file.
            assert_eq!(begun, None, "a file is replaced before the acknowledgement: {line}");
        } else if let Some(what) = said(line, "begin ") {
            (begun, synced) = (Some(what), 0);
        } else if let Some(what) = said(line, "ack ") {
            assert_eq!(begun.take().as_deref(), Some(what.as_str()), "{line}");
            assert!(
                synced > 0,
                "the acknowledgement of the {what} came before its fdatasync"
            );
            (acknowledged, all) = (acknowledged + 1, all + synced);
        }
    }
    assert_eq!(acknowledged, 40, "20 appends and 20 votes were seen");
    // Once a second, a background fdatasync may occur as well.
    assert!(
        all < 2 * acknowledged,
        "{all} fdatasyncs for {acknowledged} acknowledgements"
    );
    println!("{acknowledged} acknowledgements, each after its fdatasync");
}

#[test]
fn the_name_of_a_new_directory_is_synced() {
    let folder = tempfile::tempdir().unwrap();
    let mut strace = std::process::Command::new("strace");
    strace.args(["-fy", "-e", "trace=fsync", env!("CARGO_BIN_EXE_pilothouse")]);
    strace
        .args(["pki", "init", "--trust-domain", "test.example", "--dir"])
        .arg(folder.path().join("new"));
    let ended = strace.output().expect("strace");
    let calls = String::from_utf8_lossy(&ended.stderr);
    assert!(calls.contains(&format!("<{}>", folder.path().display())), "{calls}");
}

/// The text after this word in a line that the process wrote to stderr.
fn said(line: &str, word: &str) -> Option<String> {
    let text = line.split_once("write(2, \"")?.1.strip_prefix(word)?;
    Some(text.split(['\\', '"']).next().unwrap_or_default().to_owned())
}
