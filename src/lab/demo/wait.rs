//! Polls for a condition with a deadline, so that the steps of a demo need not sleep for a fixed time.

use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, timeout_at};

/// Longest wait for the result of a step, with elections and restarts on a busy machine.
pub(crate) const STEP_DEADLINE: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Polls until `look` succeeds.
///
/// # Errors
/// The last error of `look`, after [`STEP_DEADLINE`].
pub(crate) async fn until<T>(mut look: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let end = Instant::now() + STEP_DEADLINE;
    let mut last = anyhow::anyhow!("no result yet");
    loop {
        match timeout_at(end, look()).await {
            Ok(Ok(seen)) => return Ok(seen),
            Ok(Err(error)) => last = error,
            Err(_) => bail!("not within {STEP_DEADLINE:?}: {last:#}"),
        }
        if Instant::now() >= end {
            bail!("not within {STEP_DEADLINE:?}: {last:#}");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_for_success_and_reports_the_last_error() {
        let mut looks = 0;
        let seen = until(async || {
            looks += 1;
            anyhow::ensure!(looks == 3, "only {looks}");
            Ok(looks)
        });
        assert_eq!(seen.await.unwrap(), 3);
        let error = until(async || bail!("no leader") as anyhow::Result<()>).await;
        assert!(error.unwrap_err().to_string().contains("no leader"));
    }
}
