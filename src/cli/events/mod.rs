//! `events`: prints the events of the cluster, and follows new ones.
//!
//! One controller gathers the events of all members, and sends them as a stream of responses. A *gap* is a controller
//! whose events are missing.
//!
//! Terms: condition in `guide/concepts.md`.

pub(crate) mod arguments;
pub(crate) mod render;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;

use self::arguments::EventsArguments;
use self::render::{MergedEvents, SourcedEvent, as_json, event_json, line, merge, table};
use pilothouse_console::flags::Output;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::{json, json_line};
use pilothouse_console::reach::{ANSWER_MAX, connect, within};
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::since_1970;
use pilothouse_ops::events::{CLUSTER, Phase};
use pilothouse_proto::admin::EventsResponse;
use pilothouse_proto::router::ReportedEvent;
use pilothouse_rpc::client::{ClientError, EventStream as Stream};
use pilothouse_rpc::convert::events::concerns;

/// `--follow` fails if no controller provides events again within this time.
const FOLLOW_AGAIN_MAX: Duration = Duration::from_secs(60);
/// Number of printed events to remember. Five controllers together keep fewer.
const SHOWN_MAX: usize = 16_384;

pub(crate) async fn dispatch(arguments: EventsArguments, console: Console) -> Result<ExitStatus, Failure> {
    let deadline = arguments.reach.deadline_or(ANSWER_MAX);
    let asking = async { Ok(connect(&arguments.reach).await?.events(arguments.follow).await?) };
    let mut stream = within(deadline, asking).await?;
    if arguments.follow {
        return print_as_they_arrive(stream, &arguments, console).await;
    }
    let responses = within(deadline, all(&mut stream)).await?;
    let mut merged = merge(responses, arguments.severity.into());
    let mut shown = PrintedEvents::default();
    merged
        .events
        .retain(|event| shown.record_if_new(event) && is_wanted(event, &arguments));
    console.data(&match arguments.reach.output.output {
        Output::Json => json(&as_json(&merged)),
        Output::Table => table(&merged.events, console.style()),
    })?;
    if merged.events.is_empty() && arguments.reach.output.output == Output::Table {
        console.note("the controllers have no such events");
    }
    warn_of_gaps(&merged, console);
    Ok(ExitStatus::Done)
}

fn is_wanted(event: &SourcedEvent, arguments: &EventsArguments) -> bool {
    let since_ms = arguments
        .since
        .map_or(0, |since| millis(since_1970().saturating_sub(since)));
    event.is_audit() == arguments.audit
        && concerns(
            &event.source,
            &event.record,
            arguments.router.as_ref().map(RouterId::as_str),
            since_ms,
        )
}

/// Reads a stream to its end, so the stream must have been opened without `follow`.
pub(crate) async fn all(stream: &mut Stream) -> Result<Vec<EventsResponse>, Failure> {
    let mut responses = Vec::new();
    while let Some(more) = stream.next().await? {
        responses.push(more);
    }
    Ok(responses)
}

/// Prints events until stdout is closed. If the connection ends, it continues with any controller that responds, and
/// fails if there is none.
async fn print_as_they_arrive(
    mut stream: Stream,
    arguments: &EventsArguments,
    console: Console,
) -> Result<ExitStatus, Failure> {
    let mut shown = PrintedEvents::default();
    let mut gaps = None;
    loop {
        let ended = loop {
            let next = tokio::select! {
                next = stream.next() => next,
                () = console.closed() => return Ok(ExitStatus::Done),
            };
            match next {
                Ok(Some(response)) => {
                    let mut merged = merge(vec![response], arguments.severity.into());
                    merged
                        .events
                        .retain(|event| shown.record_if_new(event) && is_wanted(event, arguments));
                    if !print(&merged, arguments, console)? {
                        return Ok(ExitStatus::Done);
                    }
                    // Each response repeats the gaps, so they are reported when they change, or together with evicted
                    // events.
                    let missing = Some(merged.not_asked.clone());
                    if gaps != missing || merged.dropped > 0 {
                        gaps = missing;
                        warn_of_gaps(&merged, console);
                    }
                }
                Ok(None) => break "it ended the stream".to_owned(),
                Err(error) if is_final(&error) => return Err(error.into()),
                Err(ClientError::Broken { at, .. }) => break format!("the connection to {at} broke"),
                Err(error) => break error.to_string(),
            }
        };
        console.note(&format!(
            "the controller no longer sends events ({ended}): reconnecting"
        ));
        stream = reconnect(arguments).await?;
    }
}

/// Prints events as they arrive; returns false once stdout is closed.
fn print(merged: &MergedEvents, arguments: &EventsArguments, console: Console) -> Result<bool, Failure> {
    let style = console.style();
    let lines = merged.events.iter().map(|event| match arguments.reach.output.output {
        Output::Json => json_line(&event_json(event)),
        Output::Table => line(event, style),
    });
    Ok(console.more_data(&lines.collect::<String>())?)
}

/// Connects to any controller that responds, with retries until the deadline.
async fn reconnect(arguments: &EventsArguments) -> Result<Stream, Failure> {
    let deadline = Instant::now() + arguments.reach.deadline_or(FOLLOW_AGAIN_MAX);
    for attempt in 0.. {
        tokio::time::sleep(delay(Backoff::DIAL, attempt, rand::random())).await;
        // An error comes with whether it is final.
        let asking = async {
            match connect(&arguments.reach).await {
                Ok(mut client) => client
                    .events(true)
                    .await
                    .map_err(|error| (is_final(&error), error.into())),
                Err(why) => Err((false, why)),
            }
        };
        match tokio::time::timeout_at(deadline, asking).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err((ends, why))) if ends || Instant::now() >= deadline => return Err(why),
            Ok(Err(_)) => {}
            Err(_) => break,
        }
    }
    Err(Failure::new("no controller sends events any more")
        .hint("check `pilothouse cluster status`; name several controllers with --endpoint"))
}

/// Whether another controller or another attempt would get the same error.
fn is_final(error: &ClientError) -> bool {
    use Code::{InvalidArgument, PermissionDenied, Unauthenticated, Unimplemented};
    let same = [InvalidArgument, PermissionDenied, Unauthenticated, Unimplemented];
    matches!(error, ClientError::Refused { code, .. } if same.contains(code))
}

/// Remembers the received events, including those that `is_wanted` then hides, to skip duplicates: after a reconnect, a
/// controller sends all the events that it keeps, and several controllers may report the same event of the cluster.
#[derive(Debug, Default)]
struct PrintedEvents {
    names: HashSet<EventKey>,
    order: VecDeque<EventKey>,
    /// Active conditions of the cluster by code and subject, with their severities.
    lasting: BTreeMap<(String, String), String>,
}

/// Unique name of an event: its source, the instance of the source's process, and the number there.
type EventKey = (String, u64, u64);

impl PrintedEvents {
    /// Returns whether an event is new, and remembers it. Events must arrive in order of time.
    fn record_if_new(&mut self, event: &SourcedEvent) -> bool {
        if !self.insert_key(event) {
            return false;
        }
        let ReportedEvent {
            code,
            subject,
            phase,
            severity,
            ..
        } = &event.record;
        if event.source != CLUSTER {
            return true;
        }
        // Several controllers report a condition of the cluster, each under its own key. So a start is new if the
        // condition was not active or had another severity, and a resolution is new if the condition was active.
        let condition = (code.clone(), subject.clone());
        match Phase::from_name(phase) {
            Some(Phase::Started) => self.lasting.insert(condition, severity.clone()).as_ref() != Some(severity),
            Some(Phase::Resolved) => self.lasting.remove(&condition).is_some(),
            _ => true,
        }
    }

    /// Remembers the event's key, and returns whether that key was unknown.
    fn insert_key(&mut self, event: &SourcedEvent) -> bool {
        let name = (event.source.clone(), event.instance, event.record.number);
        if !self.names.insert(name.clone()) {
            return false;
        }
        self.order.push_back(name);
        if self.order.len() > SHOWN_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.names.remove(&oldest);
        }
        true
    }
}

fn warn_of_gaps(merged: &MergedEvents, console: Console) {
    for gap in &merged.not_asked {
        console.note(&format!(
            "events of controller {} are missing: {}",
            gap.controller, gap.why
        ));
    }
    if merged.dropped > 0 {
        console.note(&format!("{} older events were evicted", merged.dropped));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(number: u64) -> SourcedEvent {
        let record = ReportedEvent {
            number,
            ..ReportedEvent::default()
        };
        SourcedEvent {
            source: "router edge-1".into(),
            instance: 0,
            reported_by: 1,
            record,
        }
    }

    #[test]
    fn shows_a_cluster_condition_once_from_several_controllers() {
        let mut shown = PrintedEvents::default();
        let mut shows = |reported_by, number, phase: &str, severity: &str| {
            let record = ReportedEvent {
                phase: phase.into(),
                severity: severity.into(),
                ..event(number).record
            };
            shown.record_if_new(&SourcedEvent {
                source: CLUSTER.into(),
                instance: reported_by,
                reported_by,
                record,
            })
        };
        let begins = [
            shows(1, 1, "began", "warning"),
            shows(2, 7, "began", "warning"),
            shows(2, 8, "began", "error"),
        ];
        assert_eq!(begins, [true, false, true]);
        assert_eq!(
            [shows(1, 2, "over", "warning"), shows(2, 9, "over", "error")],
            [true, false]
        );
        assert!(
            !shows(1, 1, "began", "warning"),
            "another controller sends its events again"
        );
        assert!(shows(1, 3, "began", "warning"), "it began again");
    }

    #[test]
    fn an_event_is_new_only_once_and_memory_is_bounded() {
        let mut shown = PrintedEvents::default();
        assert!(shown.record_if_new(&event(1)) && !shown.record_if_new(&event(1)));
        let from_another = SourcedEvent {
            reported_by: 2,
            ..event(1)
        };
        assert!(!shown.record_if_new(&from_another), "any controller may report it");
        let restarted = SourcedEvent {
            instance: 1,
            ..event(1)
        };
        assert!(shown.record_if_new(&restarted));
        for number in 2..=SHOWN_MAX as u64 + 1 {
            assert!(shown.record_if_new(&event(number)));
        }
        assert_eq!((shown.names.len(), shown.order.len()), (SHOWN_MAX, SHOWN_MAX));
    }
}
