//! How planned changes wait: for the end of another change, and for any obstacle that may go away with time.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::announced;
use pilothouse_console::reach::{CHANGE_MAX, REPEAT_EVERY, request};
use pilothouse_domain::retry::spread;
use pilothouse_domain::text::is_unprintable;
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_rpc::status::CHANGE_IN_PROGRESS;

/// The response of a controller that was reached.
pub(crate) enum Reply<T> {
    Done(T),
    /// The code of the reason, and the failure to report.
    Refused(String, Failure),
}

impl<T> Reply<T> {
    pub(super) fn or_fail(self) -> Result<T, Failure> {
        match self {
            Self::Done(response) => Ok(response),
            Self::Refused(_, failure) => Err(failure),
        }
    }
}

/// Makes a call, and repeats it while the leader is busy with another change, up to a deadline. A refusal is returned
/// as `Reply::Refused`, so that the caller can act on its reason. Any other error is a `Failure`.
pub(super) async fn in_turn<T>(
    reach: &Reach,
    call: impl AsyncFn(AdminClient) -> Result<T, ClientError>,
) -> Result<Reply<T>, Failure> {
    announced(
        "waiting for the leader, which tries the servers or finishes another change",
        repeat_while_busy(reach, call),
    )
    .await
}

async fn repeat_while_busy<T>(
    reach: &Reach,
    call: impl AsyncFn(AdminClient) -> Result<T, ClientError>,
) -> Result<Reply<T>, Failure> {
    let deadline = Instant::now() + reach.deadline_or(CHANGE_MAX);
    loop {
        let error = match request(reach, async |client| Ok(call(client).await)).await? {
            Ok(response) => return Ok(Reply::Done(response)),
            Err(error) => error,
        };
        match &error {
            ClientError::Refused { reason, .. } if reason == CHANGE_IN_PROGRESS && Instant::now() < deadline => {}
            ClientError::Refused { reason, .. } => return Ok(Reply::Refused(reason.clone(), error.into())),
            _ => return Err(error.into()),
        }
        sleep(spread(REPEAT_EVERY, rand::random())).await;
    }
}

/// Paces a polling loop up to a deadline. It prints the reason for the wait whenever that reason changes.
pub(super) struct Wait {
    deadline: Instant,
    /// The line that was printed last.
    said: String,
    console: Console,
    /// A text that is printed before the first reason.
    context: Option<String>,
}

impl Wait {
    pub(super) fn new(within: Duration, console: Console) -> Self {
        Self {
            deadline: Instant::now() + within,
            said: String::new(),
            console,
            context: None,
        }
    }

    pub(super) fn with_context(self, context: String) -> Self {
        Self {
            context: Some(context),
            ..self
        }
    }

    /// The context, unless it has been printed.
    pub(super) fn into_context(self) -> Option<String> {
        self.context
    }

    /// Prints the obstacle as the reason for the wait, and sleeps before the next attempt. After the deadline it fails
    /// with the obstacle instead.
    pub(super) async fn because(&mut self, obstacle: Failure) -> Result<(), Failure> {
        let (reason, hint) = obstacle.into_texts();
        let line = format!("waiting, because {reason}");
        self.saying(line, Failure::new(reason).hint(hint)).await
    }

    /// As [`Wait::because`], but prints `line` instead of the obstacle.
    pub(super) async fn saying(&mut self, line: String, obstacle: Failure) -> Result<(), Failure> {
        if Instant::now() >= self.deadline {
            return Err(obstacle);
        }
        if line != self.said {
            if let Some(context) = self.context.take() {
                self.console.note(&context);
            }
            self.console.note(&line.replace(is_unprintable, " "));
            self.said = line;
        }
        sleep(REPEAT_EVERY).await;
        Ok(())
    }
}

/// The same way to the cluster without `--timeout`, for the single requests of a wait. A short timeout would otherwise
/// end a request, and hide the reason for the wait.
pub(super) fn patient(reach: &Reach) -> Reach {
    Reach {
        timeout: None,
        ..reach.clone()
    }
}
