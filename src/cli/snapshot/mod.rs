//! `snapshot …`: downloads and checks snapshots of the cluster.

pub(crate) mod arguments;
mod target;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::arguments::{SnapshotCommand, SnapshotSave};
use pilothouse_console::flags::Output;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::text::json;
use pilothouse_console::reach::{connect, within};
use pilothouse_console::restoring::snapshots::source;
use pilothouse_console::restoring::snapshots::{KEPT_BESIDE, as_json, summary, table};
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_proto::admin::SaveSnapshotRequest;
use pilothouse_raft::recovery::{UnfinishedSnapshot, state_in};
use pilothouse_rpc::client::{AdminClient, ClientError};

/// Default timeout of a save.
const SAVE_MAX: Duration = Duration::from_secs(600);
/// A download ends after this many lost connections in a row without progress. A controller keeps its copy of the
/// snapshot for a minute, so that the download can resume.
const RESUMES_MAX: u32 = 12;
const MIB: u64 = 1024 * 1024;

pub(crate) async fn dispatch(command: SnapshotCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        SnapshotCommand::Save(asked) => save(*asked, console).await,
        SnapshotCommand::Verify { files } => verify(&files, console),
        SnapshotCommand::Inspect { file, output } => inspect(&file, output.output, console),
    }
}

async fn save(asked: SnapshotSave, console: Console) -> Result<ExitStatus, Failure> {
    let SnapshotSave { file, stale, reach } = asked;
    let progress = Progress::begin(console, "requesting a snapshot");
    // It yields the description of the snapshot, or `None` if the snapshot went to stdout or into a pipe.
    let saving = async {
        if let Some(mut stream) = target::open_stream(&file, console).await? {
            download(&mut connect(&reach).await?, stale, &mut stream, &progress).await?;
            return Ok(None);
        }
        // A file that must not be replaced is refused before the download.
        target::has_snapshot(&file)?;
        let mut client = connect(&reach).await?;
        let mut unfinished = UnfinishedSnapshot::begin(&file).map_err(Failure::of)?;
        download(&mut client, stale, &mut unfinished, &progress).await?;
        progress.so_far("checking the snapshot".to_owned());
        let read = unfinished.verify().map_err(Failure::of)?;
        target::make_room(unfinished.target(), read.as_ref().map(|(_, state)| state), console)?;
        unfinished.commit().map_err(Failure::of)?;
        Ok(Some(match read {
            Some((saved, state)) => table(&saved, &state, console.style()),
            None => {
                console.note(
                    "warning: the cluster is newer than this command, which has checked only the checksum: upgrade it",
                );
                String::new()
            }
        }))
    };
    let saved = within(reach.deadline_or(SAVE_MAX), saving).await?;
    drop(progress);
    if let Some(saved) = saved {
        console.data(&saved)?;
        console.note(&format!("saved {}; {KEPT_BESIDE}", file.display()));
    }
    Ok(ExitStatus::Done)
}

/// Downloads a snapshot, and resumes after lost connections. With `stale`, a controller without a leader may send it.
async fn download(
    client: &mut AdminClient,
    stale: bool,
    to: &mut impl Write,
    progress: &Progress,
) -> Result<(), Failure> {
    let mut request = SaveSnapshotRequest {
        stale,
        ..Default::default()
    };
    let mut total_bytes = 0;
    let mut failures = 0;
    loop {
        let offset_before = request.offset;
        let read = read_pieces(client, &mut request, &mut total_bytes, to, progress).await?;
        let Err(broken) = read else { return Ok(to.flush()?) };
        failures = if request.offset > offset_before {
            1
        } else {
            failures + 1
        };
        // There is no copy to resume from: the controller runs an older build, or the first response was lost.
        if request.copy.is_empty() || failures > RESUMES_MAX {
            return Err(broken.into());
        }
        progress.step(&format!("{broken}; resuming after {} MiB", request.offset / MIB));
        tokio::time::sleep(delay(Backoff::DIAL, failures, rand::random())).await;
    }
}

/// Writes pieces until the last one. The inner error means that the connection broke and the download can resume.
///
/// After each piece it updates `request`, so that sending it again resumes the download: `offset` counts the bytes
/// received, and `copy` names the controller's copy of the snapshot. It also sets `total_bytes` to the size of the
/// whole snapshot.
async fn read_pieces(
    client: &mut AdminClient,
    request: &mut SaveSnapshotRequest,
    total_bytes: &mut u64,
    to: &mut impl Write,
    progress: &Progress,
) -> Result<Result<(), ClientError>, Failure> {
    let mut pieces = match client.snapshot(request.clone()).await {
        Ok(pieces) => pieces,
        Err(error) if is_lost_connection(&error) => return Ok(Err(error)),
        Err(error) => return Err(error.into()),
    };
    loop {
        match pieces.next().await {
            Ok(Some(piece)) => {
                to.write_all(&piece.content)?;
                request.offset += piece.content.len() as u64;
                request.copy = piece.copy;
                *total_bytes = piece.total_bytes;
                progress.so_far(format!(
                    "{} of {} MiB",
                    request.offset / MIB,
                    piece.total_bytes.div_ceil(MIB)
                ));
            }
            // A resumed stream has no piece if the last one arrived before the connection broke.
            Ok(None) if request.offset > 0 && request.offset == *total_bytes => return Ok(Ok(())),
            // A controller that shuts down ends its streams without an error, also in the middle of a snapshot.
            Ok(None) => {
                let ended = Failure::new(format!(
                    "the snapshot ended after {} of {total_bytes} bytes",
                    request.offset
                ));
                return Err(ended.hint("save it again"));
            }
            Err(error) if is_lost_connection(&error) => return Ok(Err(error)),
            Err(error) => return Err(error.into()),
        }
    }
}

fn is_lost_connection(error: &ClientError) -> bool {
    matches!(error, ClientError::Broken { .. } | ClientError::Unreachable { .. })
}

fn verify(files: &[PathBuf], console: Console) -> Result<ExitStatus, Failure> {
    let mut damaged = 0;
    for path in files {
        match state_in(source(path)) {
            Ok((file, state)) => console.data(&format!("{}: {}\n", path.display(), summary(&file, &state)))?,
            Err(why) => {
                damaged += 1;
                console.note(&Failure::of(why).rendered(str::to_owned));
            }
        }
    }
    if damaged == 0 {
        return Ok(ExitStatus::Done);
    }
    Err(
        Failure::new(format!("{damaged} of {} snapshots cannot be restored", files.len()))
            .hint("save a new one now; if the cluster is lost, use an older one"),
    )
}

fn inspect(path: &Path, output: Output, console: Console) -> Result<ExitStatus, Failure> {
    let (file, state) = state_in(source(path)).map_err(Failure::of)?;
    console.data(&match output {
        Output::Json => json(&as_json(&file, &state)),
        Output::Table => table(&file, &state, console.style()),
    })?;
    if output == Output::Table {
        console.note(KEPT_BESIDE);
    }
    Ok(ExitStatus::Done)
}
