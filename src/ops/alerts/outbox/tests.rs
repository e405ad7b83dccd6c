//! Tests of the outbox: when alerts are posted, repeated and resolved, and its limits.

use super::*;

const WALL: Duration = Duration::from_secs(1_000_000);
const MINUTE_MS: u64 = 60_000;

fn alert(name: &str) -> Alert {
    let labels = [("alertname".to_owned(), name.to_owned())].into();
    Alert {
        labels,
        annotations: BTreeMap::new(),
        starts_at: WALL,
    }
}

fn worded(name: &str, words: &str) -> Alert {
    Alert {
        annotations: [("summary".to_owned(), words.to_owned())].into(),
        ..alert(name)
    }
}

fn names(batch: &[AlertPayload]) -> Vec<&str> {
    batch
        .iter()
        .map(|payload| payload.labels["alertname"].as_str())
        .collect()
}

fn posted(outbox: &mut Outbox, now_ms: u64) -> Vec<AlertPayload> {
    let batch = outbox.batch(now_ms, WALL + Duration::from_millis(now_ms));
    outbox.acked(&batch, now_ms);
    batch
}

#[test]
fn posts_events_once_with_their_latest_annotations() {
    let mut outbox = Outbox::default();
    outbox.push_event(worded("a", "first"), 0);
    outbox.push_event(alert("b"), 0);
    outbox.push_event(worded("a", "second"), 0);
    let batch = posted(&mut outbox, 0);
    assert_eq!(names(&batch), ["a", "b"]);
    assert_eq!(batch[0].annotations["summary"], "second");
    assert_eq!(batch[0].ends_at, rfc3339(WALL + EVENT_FIRES_FOR));
    assert_eq!(
        (posted(&mut outbox, 10 * MINUTE_MS), outbox.waiting(), outbox.next_ms()),
        (vec![], 0, None)
    );
}

#[test]
fn reposts_active_alerts_and_posts_the_end_once() {
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("a")], 0, WALL);
    assert_eq!(posted(&mut outbox, 0)[0].ends_at, rfc3339(WALL + EXPIRES_AFTER));
    outbox.set_active(vec![alert("a")], 1, WALL);
    assert_eq!(
        (posted(&mut outbox, MINUTE_MS - 1), outbox.next_ms()),
        (vec![], Some(MINUTE_MS))
    );
    assert_eq!(names(&posted(&mut outbox, MINUTE_MS)), ["a"]);
    // A changed annotation is posted immediately.
    outbox.set_active(vec![worded("a", "worse")], MINUTE_MS + 1, WALL);
    assert_eq!(posted(&mut outbox, MINUTE_MS + 1)[0].annotations["summary"], "worse");
    let over = WALL + Duration::from_secs(90);
    // The alert has fired long enough, so its end is posted immediately.
    outbox.set_active(vec![], MINUTE_MS + 2, over);
    assert_eq!(posted(&mut outbox, MINUTE_MS + 2)[0].ends_at, rfc3339(over));
    assert_eq!((posted(&mut outbox, 9 * MINUTE_MS), outbox.waiting()), (vec![], 0));
}

#[test]
fn an_alert_fires_for_the_shortest_time_before_it_is_resolved() {
    assert!(FIRING_MIN < EXPIRES_AFTER && RESEND_INTERVAL < EXPIRES_AFTER);
    let seen_ms = millis(FIRING_MIN);
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("a")], 0, WALL);
    posted(&mut outbox, 5);
    let over = WALL + Duration::from_millis(6);
    outbox.set_active(vec![], 6, over);
    outbox.set_active(vec![], 7, WALL + Duration::from_millis(7));
    assert_eq!(
        (posted(&mut outbox, 4 + seen_ms), outbox.next_ms()),
        (vec![], Some(5 + seen_ms))
    );
    assert_eq!(
        posted(&mut outbox, 5 + seen_ms)[0].ends_at,
        rfc3339(over),
        "and as it was"
    );
    assert_eq!((posted(&mut outbox, 9 * MINUTE_MS), outbox.waiting()), (vec![], 0));
}

#[test]
fn an_alert_that_restarts_before_its_end_was_posted_stays_active() {
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("a")], 0, WALL);
    posted(&mut outbox, 0);
    outbox.set_active(vec![], 1, WALL);
    outbox.set_active(vec![alert("a")], 2, WALL);
    posted(&mut outbox, 2);
    // The alert has fired long enough since its first start, so it ends immediately.
    outbox.set_active(vec![], 3 * MINUTE_MS, WALL + Duration::from_secs(180));
    assert_eq!(
        posted(&mut outbox, 3 * MINUTE_MS)[0].ends_at,
        rfc3339(WALL + Duration::from_secs(180))
    );
}

#[test]
fn a_released_alert_is_not_resolved() {
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("a"), alert("b")], 0, WALL);
    outbox.push_event(alert("c"), 0);
    assert_eq!(posted(&mut outbox, 0).len(), 3);
    outbox.push_event(alert("c"), 1);
    for name in ["a", "c", "unknown"] {
        outbox.release(&alert(name).labels);
    }
    outbox.set_active(vec![alert("b")], 1, WALL);
    assert_eq!(
        names(&posted(&mut outbox, MINUTE_MS)),
        ["b", "c"],
        "what happened is posted all the same"
    );
}

#[test]
fn a_condition_that_ends_before_its_first_post_causes_no_alert() {
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("a")], 0, WALL);
    outbox.set_active(vec![], 1, WALL);
    assert_eq!((posted(&mut outbox, 1), outbox.waiting()), (vec![], 0));
    outbox.set_active(vec![alert("a")], 2, WALL);
    posted(&mut outbox, 2);
    outbox.set_active(vec![], 3, WALL);
    outbox.set_active(vec![alert("a")], 4, WALL);
    assert_eq!(
        posted(&mut outbox, 4)[0].ends_at,
        rfc3339(WALL + Duration::from_millis(4) + EXPIRES_AFTER)
    );
}

#[test]
fn limits_the_rate_of_one_alert() {
    let mut outbox = Outbox::default();
    for _ in 0..RATE_PER_ALERT.burst {
        outbox.push_event(alert("a"), 0);
        assert_eq!(posted(&mut outbox, 0).len(), 1);
    }
    outbox.push_event(alert("a"), 0);
    outbox.push_event(alert("b"), 0);
    assert_eq!(names(&posted(&mut outbox, 0)), ["b"], "another one is not held up");
    assert_eq!(outbox.next_ms(), Some(RATE_PER_ALERT.every_ms));
    outbox.push_event(worded("a", "latest"), 1);
    assert_eq!(posted(&mut outbox, RATE_PER_ALERT.every_ms - 1), []);
    assert_eq!(
        posted(&mut outbox, RATE_PER_ALERT.every_ms)[0].annotations["summary"],
        "latest"
    );
}

#[test]
fn limits_the_size_of_a_batch_and_the_total_rate() {
    let mut outbox = Outbox::default();
    for number in 0..ALERTS_WAITING_MAX {
        assert_eq!(outbox.push_event(alert(&format!("{number:03}")), 0), 0);
    }
    assert_eq!(posted(&mut outbox, 0).len(), ALERTS_PER_POST_MAX);
    assert_eq!(posted(&mut outbox, 0).len(), ALERTS_PER_POST_MAX);
    assert_eq!(
        (posted(&mut outbox, 0), outbox.next_ms()),
        (vec![], Some(RATE_TOTAL.every_ms))
    );
    assert_eq!(
        names(&posted(&mut outbox, RATE_TOTAL.every_ms)),
        ["128"],
        "in the order in which they came"
    );
    assert_eq!(outbox.waiting(), ALERTS_WAITING_MAX - 129);
}

#[test]
fn a_full_outbox_drops_the_oldest_event_and_no_active_alert() {
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("lasts")], 0, WALL);
    for number in 0..ALERTS_WAITING_MAX - 1 {
        outbox.push_event(alert(&format!("{number:03}")), 0);
    }
    assert_eq!(outbox.push_event(alert("new"), 0), 1);
    assert_eq!(outbox.waiting(), ALERTS_WAITING_MAX);
    assert_eq!(names(&outbox.batch(0, WALL))[..2], ["lasts", "001"]);
    let many: Vec<_> = (0..2 * ALERTS_WAITING_MAX)
        .map(|number| alert(&format!("lasts-{number}")))
        .collect();
    outbox.set_active(many, 1, WALL);
    assert_eq!(outbox.waiting(), ALERTS_WAITING_MAX);
    assert_eq!(outbox.push_event(alert("newer"), 0), 1);
    assert_eq!(outbox.waiting(), ALERTS_WAITING_MAX);
}

#[test]
fn retries_failed_batches_and_isolates_rejected_alerts() {
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("a")], 0, WALL);
    outbox.push_event(alert("b"), 0);
    for _ in 0..10 * RATE_PER_ALERT.burst {
        let batch = outbox.batch(0, WALL);
        assert_eq!(names(&batch), ["a", "b"]);
        outbox.failed(&batch, 0, false);
    }
    let both = outbox.batch(0, WALL);
    outbox.failed(&both, 0, true);
    // One of them is rejected again, and the other one arrives.
    for name in ["a", "b"] {
        let batch = outbox.batch(0, WALL);
        assert_eq!(names(&batch), [name]);
        outbox.failed(&batch, 0, true);
    }
    assert_eq!(
        (outbox.batch(1, WALL), outbox.waiting()),
        (vec![], 1),
        "what lasts is tried again later"
    );
    assert_eq!(outbox.next_ms(), Some(MINUTE_MS));
}

#[test]
fn times_have_the_format_of_the_alertmanager() {
    assert_eq!(
        rfc3339(Duration::from_millis(1_700_000_000_250)),
        "2023-11-14T22:13:20.25Z"
    );
    let mut outbox = Outbox::default();
    outbox.set_active(vec![alert("a")], 0, WALL);
    posted(&mut outbox, 0);
    outbox.set_active(vec![], MINUTE_MS, Duration::ZERO);
    assert_eq!(
        posted(&mut outbox, MINUTE_MS)[0].ends_at,
        rfc3339(WALL + Duration::from_millis(1))
    );
}
