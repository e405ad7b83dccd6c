//! `routers watch`: follows the stream `WatchRouters` from controller to controller, and prints how the routers change.

mod copy;
mod printer;

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use tokio::time::Instant;
use tonic::Code;

use self::copy::{FleetCopy, Update};
use self::printer::Printer;
use super::selection::RouterSelection;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::{ANSWER_MAX, connect, within};
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_proto::admin::{RouterChanges, RouterEntry, RouterFilter};
use pilothouse_rpc::client::{ClientError, OTHER_CLUSTER, RouterStream};
use pilothouse_rpc::status::FOREIGN_CURSOR;

/// How often the cluster is asked which routers meet the conditions on sessions.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Why there is no stream.
enum Interruption {
    /// Another attempt may work.
    Passing(Failure),
    Final(Failure),
}

struct Watch<'a> {
    selection: &'a RouterSelection,
    reach: &'a Reach,
    copy: FleetCopy,
    /// Empty until the copy has been complete once.
    cursor: String,
    /// Whether `synced` is newer than `stale`.
    is_synced: bool,
    printer: Printer,
}

/// Runs until stdout is closed. It gives up only if it gets no first list, or if the cluster refuses it.
pub(super) async fn watch(selection: &RouterSelection, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    let mut watch = Watch {
        selection,
        reach,
        copy: FleetCopy::default(),
        cursor: String::new(),
        is_synced: false,
        printer: Printer::new(reach.output.output, console),
    };
    if needs_sessions(&selection.filter) {
        watch.copy.admit(matching_ids(selection, reach).await?, |_| {});
    }
    tokio::select! {
        ended = watch.run() => ended?,
        () = console.closed() => {}
    }
    Ok(ExitStatus::Done)
}

impl Watch<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let first_list_by = Instant::now() + self.reach.deadline_or(ANSWER_MAX);
        let mut failures = 0_u32;
        loop {
            let failure = match self.follow().await {
                Ok(()) => return Ok(()),
                Err(Interruption::Final(failure)) => return Err(failure),
                Err(Interruption::Passing(failure)) => failure,
            };
            if self.cursor.is_empty() && Instant::now() >= first_list_by {
                return Err(failure);
            }
            if self.is_synced {
                self.is_synced = false;
                failures = 0;
                self.printer.stale(&failure.into_texts().0);
                self.printer.flush()?;
            }
            tokio::time::sleep(delay(Backoff::DIAL, failures, rand::random())).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Follows one controller. Returns `Ok` once stdout is closed.
    async fn follow(&mut self) -> Result<(), Interruption> {
        let mut messages = pin!(messages(self.open().await?));
        let mut matches = pin!(polled_matches(self.selection, self.reach));
        let mut update = Update::default();
        loop {
            tokio::select! {
                Some(message) = messages.next() => self.receive(message?, &mut update),
                Some(ids) = matches.next() => self.copy.admit(ids, |event| self.printer.event(&event)),
            }
            if !self.printer.flush().map_err(|why| Interruption::Final(why.into()))? {
                return Ok(());
            }
        }
    }

    async fn open(&self) -> Result<RouterStream, Interruption> {
        let connecting = within(self.reach.deadline_or(ANSWER_MAX), Box::pin(connect(self.reach)));
        let mut client = match connecting.await {
            Ok(client) => client,
            // At the start, this is most likely a mistake in the flags.
            Err(failure) if self.cursor.is_empty() => return Err(Interruption::Final(failure)),
            Err(failure) => return Err(Interruption::Passing(failure)),
        };
        Ok(client.watch_routers(self.cursor.clone()).await?)
    }

    fn receive(&mut self, mut message: RouterChanges, update: &mut Update) {
        let cursor = std::mem::take(&mut message.cursor);
        update.add(message, |router| is_selected(self.selection, router));
        if cursor.is_empty() {
            return;
        }
        self.cursor = cursor;
        self.copy
            .apply(std::mem::take(update), |event| self.printer.event(&event));
        if !self.is_synced {
            self.is_synced = true;
            self.printer.synced(self.copy.shown());
        }
    }
}

impl From<ClientError> for Interruption {
    fn from(error: ClientError) -> Self {
        use Code::{InvalidArgument, PermissionDenied, Unauthenticated, Unimplemented};
        match error {
            ClientError::Refused {
                code: InvalidArgument | PermissionDenied | Unauthenticated | Unimplemented,
                ..
            } => Self::Final(error.into()),
            ClientError::Refused { ref reason, .. } if [FOREIGN_CURSOR, OTHER_CLUSTER].contains(&reason.as_str()) => {
                Self::Final(error.into())
            }
            ClientError::Broken { at, .. } => Self::Passing(Failure::new(format!("the connection to {at} broke"))),
            _ => Self::Passing(error.into()),
        }
    }
}

/// The messages of one controller, whose end is an error too.
fn messages(stream: RouterStream) -> impl Stream<Item = Result<RouterChanges, Interruption>> {
    stream::try_unfold(stream, async |mut stream| match stream.next().await? {
        Some(message) => Ok(Some((message, stream))),
        None => Err(Interruption::Passing(Failure::new(
            "the controller has ended the stream",
        ))),
    })
}

fn is_selected(selection: &RouterSelection, router: &RouterEntry) -> bool {
    let version = &selection.filter.software_version;
    selection.matches_name(&router.id, &router.labels) && (version.is_empty() || *version == router.software_version)
}

/// Whether the filter has a condition that a record cannot answer.
fn needs_sessions(filter: &RouterFilter) -> bool {
    let has_text = [&filter.state, &filter.held, &filter.source]
        .iter()
        .any(|text| !text.is_empty());
    has_text || filter.controller != 0 || filter.silent_ms != 0
}

/// The ids that match the filter, again and again. It is empty if the stream suffices, and skips a failed request.
fn polled_matches(selection: &RouterSelection, reach: &Reach) -> impl Stream<Item = BTreeSet<String>> {
    let rounds = stream::repeat(()).take_while(|()| std::future::ready(needs_sessions(&selection.filter)));
    rounds.filter_map(move |()| async move {
        tokio::time::sleep(POLL_INTERVAL).await;
        matching_ids(selection, reach).await.ok()
    })
}

async fn matching_ids(selection: &RouterSelection, reach: &Reach) -> Result<BTreeSet<String>, Failure> {
    let mut ids = BTreeSet::new();
    selection.scan(reach, |router| _ = ids.insert(router.id)).await?;
    Ok(ids)
}
