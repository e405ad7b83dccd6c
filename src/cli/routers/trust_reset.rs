//! `routers trust-reset`: asks routers to accept the cluster's list although they hold a newer one, as after a recovery.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::bulk::{CHANGED_AT_ONCE, select_for_change};
use super::selection::{Range, RouterSelection};
use pilothouse_console::flags::Reach;
use pilothouse_console::input::selector::Selector;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::{ANSWER_MAX, connect, within};
use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::RouterStatus;

/// Time to wait for routers to accept a list. They respond at once, and controllers report that within a second.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// Fails if some of the routers do not use the cluster's list afterwards.
pub(super) async fn trust_reset(
    named: Vec<RouterId>,
    selectors: Vec<Selector>,
    reach: &Reach,
    console: Console,
) -> Result<ExitStatus, Failure> {
    let selection = RouterSelection::by_labels(selectors);
    let mut ids = Vec::from_iter(named.into_iter().map(String::from));
    ids.sort();
    ids.dedup();
    if ids.is_empty() {
        select_for_change(&selection, reach, |router| ids.push(router.id)).await?;
    }
    if ids.is_empty() {
        return Err(Failure::new("no router has these labels").hint("`pilothouse routers list -o json` shows them"));
    }
    let selection = selection.around(&ids);
    let offered = offer(&ids, reach).await?;
    await_followers(&selection, &offered, reach).await?;
    // A router is `current` once it holds and uses the cluster's list. An id that the cluster does not know stays behind.
    let mut behind = ids.len();
    let is_asked = |router: &RouterStatus| {
        let is_asked = ids.binary_search(&router.id).is_ok();
        behind -= usize::from(is_asked && router.current);
        is_asked
    };
    selection.print(&Range::default(), is_asked, reach, console).await?;
    if behind == 0 {
        return Ok(ExitStatus::Done);
    }
    let message = format!("{behind} of {} routers do not hold the cluster's list", ids.len());
    Err(Failure::new(message).hint(
        "a router needs a session with a controller, and `allow_trust_reset = true` in its configuration; otherwise \
         stop it and run `pilothouse router trust --cluster UUID --reset-floor` on its host",
    ))
}

/// Returns the routers that have a session, and so were offered the list.
async fn offer(ids: &[String], reach: &Reach) -> Result<BTreeSet<String>, Failure> {
    let deadline = reach.deadline_or(ANSWER_MAX);
    let mut client = within(deadline, connect(reach)).await?;
    let mut offered = BTreeSet::new();
    for batch in ids.chunks(CHANGED_AT_ONCE) {
        let answer = within(deadline, async { Ok(client.reset_trust(batch.to_vec()).await?) }).await?;
        offered.extend(answer.offered);
    }
    Ok(offered)
}

/// Waits up to `FOLLOWS_WITHIN` until the routers that were offered the list use it.
async fn await_followers(
    selection: &RouterSelection,
    offered: &BTreeSet<String>,
    reach: &Reach,
) -> Result<(), Failure> {
    let until = Instant::now() + FOLLOWS_WITHIN;
    let mut is_waiting = !offered.is_empty();
    while is_waiting && Instant::now() < until {
        tokio::time::sleep(LOOK_EVERY).await;
        is_waiting = false;
        let look = |router: RouterStatus| is_waiting |= !router.current && offered.contains(&router.id);
        selection.scan(reach, look).await?;
    }
    Ok(())
}
