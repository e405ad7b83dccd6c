//! Waits until the committed list has spread among the routers.

use tokio::time::Instant;

use super::render_fleet::spread;
use super::selection::count;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{CHANGE_MAX, REPEAT_EVERY};
use pilothouse_proto::admin::{RouterFilter, RouterSummary};
use pilothouse_rpc::fleet::RouterState;

/// Whether this share of the routers holds the committed list, which only a confirmed leader knows. Disconnected
/// routers count as behind if a controller did not report, because they may be connected to it, and if no router at all
/// is connected.
fn has_converged(summary: &RouterSummary, percent: f64) -> bool {
    let in_doubt = !summary.unreachable.is_empty() || summary.connected == 0;
    // A departed router is expected to be gone, unless its controller is the one that does not report.
    let may_be_connected = |state: &str| match state.parse() {
        Ok(RouterState::Disconnected) => true,
        Ok(RouterState::Departed) => !summary.unreachable.is_empty(),
        _ => false,
    };
    let missing = summary
        .by_state
        .iter()
        .filter(|group| in_doubt && may_be_connected(&group.name))
        .map(|group| group.count)
        .sum::<u64>();
    View::of(summary).current && summary.current as f64 * 100.0 >= (summary.connected + missing) as f64 * percent
}

fn name_disconnected(summary: &RouterSummary, console: Console) {
    for group in summary
        .by_state
        .iter()
        .filter(|group| group.name == RouterState::Disconnected.as_str())
    {
        console.note(&format!(
            "note: no session with {}",
            super::render_fleet::some_routers(group)
        ));
    }
}

/// Waits until this share of the connected routers has applied the committed list.
pub(crate) async fn converge(percent: f64, reach: &Reach, console: Console) -> Result<RouterSummary, Failure> {
    let deadline = Instant::now() + reach.deadline_or(CHANGE_MAX);
    let progress = Progress::begin(console, "counting routers …");
    loop {
        match count(&RouterFilter::default(), reach).await {
            Ok(summary) if has_converged(&summary, percent) => {
                drop(progress);
                name_disconnected(&summary, console);
                return Ok(summary);
            }
            last if Instant::now() >= deadline => {
                drop(progress);
                let last = last?;
                name_disconnected(&last, console);
                let message = format!(
                    "{percent} % of the routers were not confirmed in time: {}",
                    spread(&last)
                );
                return Err(Failure::new(message).hint("`pilothouse check --routers` shows why"));
            }
            last => progress.waiting(last.map_or_else(|why| why.into_texts().0, |summary| spread(&summary))),
        }
        tokio::time::sleep(REPEAT_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_proto::admin::{self, RouterGroup};

    #[test]
    fn what_is_unknown_has_not_converged() {
        let by = |respondent: &str| {
            Some(admin::View {
                respondent: respondent.into(),
                ..Default::default()
            })
        };
        let by_state = vec![RouterGroup {
            name: "disconnected".into(),
            count: 5,
            ..Default::default()
        }];
        let known = RouterSummary {
            current: 95,
            connected: 100,
            by_state,
            view: by("leader"),
            ..Default::default()
        };
        assert!(has_converged(&known, 95.0) && !has_converged(&known, 95.1));
        assert!(!has_converged(
            &RouterSummary {
                view: by("follower"),
                ..known.clone()
            },
            95.0
        ));
        assert!(!has_converged(
            &RouterSummary {
                unreachable: vec![3],
                ..known.clone()
            },
            95.0
        ));
        assert!(!has_converged(
            &RouterSummary {
                current: 0,
                connected: 0,
                ..known
            },
            95.0
        ));
    }
}
