//! Waits for a condition with a deadline. A demo never sleeps for a fixed time.

use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, timeout_at};

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Polls until `look` succeeds.
///
/// # Errors
/// The last error of `look`, after the deadline.
pub(crate) async fn until<T>(
    deadline: Duration,
    mut look: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let end = Instant::now() + deadline;
    let mut last = anyhow::anyhow!("no result yet");
    loop {
        match timeout_at(end, look()).await {
            Ok(Ok(seen)) => return Ok(seen),
            Ok(Err(error)) => last = error,
            Err(_) => bail!("not within {deadline:?}: {last:#}"),
        }
        if Instant::now() >= end {
            bail!("not within {deadline:?}: {last:#}");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waits_for_success_and_reports_the_last_error() {
        let mut looks = 0;
        let seen = until(Duration::from_secs(5), async || {
            looks += 1;
            anyhow::ensure!(looks == 3, "only {looks}");
            Ok(looks)
        });
        assert_eq!(seen.await.unwrap(), 3);
        let error = until(Duration::from_millis(1), async || {
            bail!("no leader") as anyhow::Result<()>
        })
        .await;
        assert!(error.unwrap_err().to_string().contains("no leader"));
    }
}
