//! Runs the command of a check.

use std::ffi::OsStr;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::response::Response;
use pilothouse_balancer_rules::checks::CheckOutcome;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::host::command::{CommandError, run_contained};

/// Most commands that are starting at once, so that they starve neither Raft nor each other.
const STARTING_MAX: usize = 4;
/// After this time a command probably waits for its server, and makes room for the next.
const STARTING_TIMEOUT: Duration = Duration::from_millis(250);
/// The shell's exit codes for a program that it cannot execute, or cannot find.
const CANNOT_RUN: [i32; 2] = [126, 127];
/// Characters at the end of a command's output that a reason has room for.
const OUTPUT_CHARS_MAX: usize = 120;
/// A word of a command that contains one of these is taken to precede a secret. A variable whose name does is taken to
/// hold one.
const SECRET_MARKS: [&str; 6] = ["pass", "pwd", "token", "secret", "auth", "bearer"];

/// The limit belongs to the process, as the CPU does.
static STARTING: Semaphore = Semaphore::const_new(STARTING_MAX);

/// Runs a command for at most `within`. The wait for a turn to start does not count towards that time.
pub(super) async fn run(line: &str, service: &ServiceName, address: &Address, within: Duration) -> Response {
    let endpoint = address.endpoint();
    let host = endpoint.host().trim_matches(['[', ']']);
    let values = [
        service.as_str(),
        &endpoint.authority(),
        host,
        &endpoint.port().to_string(),
    ]
    .map(str::to_owned);
    let names = ["SERVICE_NAME", "SERVICE_ADDRESS", "SERVICE_HOST", "SERVICE_PORT"];
    let variables: Vec<_> = names.into_iter().zip(values.iter().map(OsStr::new)).collect();
    // The command keeps its turn until it ends or `STARTING_TIMEOUT` has passed. After that, it runs on without a turn.
    let turn = STARTING.acquire().await;
    let mut running = pin!(run_contained(line, within, &variables));
    let early = timeout(STARTING_TIMEOUT, &mut running).await;
    drop(turn);
    let ended = match early {
        Ok(ended) => ended,
        Err(_) => running.await,
    };
    let Err((error, output)) = ended else {
        return Response::of(CheckOutcome::Passed, "");
    };
    let reason = format!("{error}{}", end_of(&output, line));
    match error {
        CommandError::TooSlow(_) => Response::Silence(reason),
        CommandError::Failed(status) if !status.code().is_some_and(|code| CANNOT_RUN.contains(&code)) => {
            Response::of(CheckOutcome::Rejected, reason)
        }
        _ => Response::of(CheckOutcome::CannotRun, reason),
    }
}

/// The end of a command's output on one line, after a colon, or nothing if there is no output. Whatever looks like a
/// secret in the command `line` or in the environment is hidden.
fn end_of(output: &str, line: &str) -> String {
    let mut output = output.trim().to_owned();
    for secret in possible_secrets(line) {
        output = output.replace(&secret, "(hidden)");
    }
    if output.is_empty() {
        return output;
    }
    match output.char_indices().rev().nth(OUTPUT_CHARS_MAX) {
        Some((start, _)) => format!(": …{}", excerpt(&output[start..], usize::MAX)),
        None => format!(": {}", excerpt(&output, usize::MAX)),
    }
}

/// The words of a command line, and the values in this process's environment, that may be secrets.
fn possible_secrets(line: &str) -> Vec<String> {
    let words: Vec<_> = line
        .split([' ', '\t', '\n', '=', '"', '\'', '&', ';'])
        .filter(|word| !word.is_empty())
        .collect();
    // A secret may follow a marked word, `-a` or `-u`, be the password in `user:password@host`, or be attached to `-p`.
    let announced = words
        .windows(2)
        .filter(|pair| has_secret_mark(pair[0]) || ["-a", "-u"].contains(&pair[0]))
        .map(|pair| pair[1]);
    let in_urls = words
        .iter()
        .filter_map(|word| Some(word.rsplit_once('@')?.0.rsplit_once(':')?.1));
    let attached = words.iter().filter_map(|word| word.strip_prefix("-p"));
    let mut secrets: Vec<_> = announced.chain(in_urls).chain(attached).map(str::to_owned).collect();
    for (name, value) in std::env::vars_os() {
        if name != "PWD"
            && has_secret_mark(&name.to_string_lossy())
            && let Ok(value) = value.into_string()
        {
            secrets.push(value);
        }
    }
    secrets.retain(|secret| secret.len() > 2);
    secrets
}

fn has_secret_mark(word: &str) -> bool {
    SECRET_MARKS.iter().any(|mark| word.to_lowercase().contains(mark))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_has_no_secret_of_the_command() {
        for line in [
            "redis-cli -a hunter2 ping",
            "PGPASSWORD='hunter2' psql",
            "mysql -phunter2",
            "curl http://me:hunter2@$SERVICE_HOST",
            "curl -H \"Authorization: Bearer hunter2\"",
            "curl 'http://h/?a=1&token=hunter2'",
        ] {
            assert_eq!(end_of("wrong:\nhunter2\n", line), ": wrong: (hidden)", "{line}");
        }
    }
}
