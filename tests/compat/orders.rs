//! The orders in which an operator may upgrade, stop halfway and go back. After each step a new list has to reach all
//! controllers and routers. Meanwhile routers register, and monitors record violations.

use super::builds::{self, Build};
use super::mixed::Mixed;

/// Frequent snapshots and a short log, so that a controller that was stopped for a moment needs a snapshot.
const SNAPSHOTS: &str = "snapshot_every_entries = 100\n";
/// A controller that lacks this many entries gets a snapshot: the leader no longer has them in its log.
const AWAY_ENTRIES: u64 = 300;

/// Runs the steps on a cluster of the previous release. `play` gets that build and this one.
async fn run(order: &str, raft: &str, play: impl AsyncFn(&mut Mixed, &Build, &Build)) {
    let _alone = super::ALONE.lock().await;
    let older = builds::previous();
    let mut mixed = Mixed::all_older(&older, raft).await;
    let newer = mixed.newer.clone();
    play(&mut mixed, &older, &newer).await;
    mixed.end(&format!("{order}, from {}", older.version)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_first_and_the_leader_last() {
    run("controllers first, the leader last", "", async |mixed, _, newer| {
        // Old routers connect to new controllers, and an old leader replicates to new followers.
        let (leader, followers) = mixed.leader_and_others().await;
        for place in followers {
            mixed.replace_controller(place, newer).await;
            mixed.transfer_to(leader).await;
        }
        mixed.replace_controller(leader, newer).await;
        mixed.replace_routers(newer).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routers_first_and_then_the_leader() {
    run("routers first, then the leader", "", async |mixed, _, newer| {
        // New routers connect to old controllers, and a new leader replicates to old followers.
        mixed.replace_routers(newer).await;
        let (leader, followers) = mixed.leader_and_others().await;
        mixed.replace_controller(leader, newer).await;
        mixed.transfer_to(leader).await;
        mixed.change_the_list().await;
        mixed.done(&["routers", "ban", "edge-9"]).await;
        mixed.done(&["routers", "unban", "edge-9"]).await;
        for place in followers {
            mixed.replace_controller(place, newer).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_half_way_and_taken_back() {
    run("half-way, and back", "", async |mixed, older, newer| {
        let (leader, followers) = mixed.leader_and_others().await;
        mixed.replace_controller(followers[0], newer).await;
        mixed.replace_routers(newer).await;
        mixed.replace_controller(leader, newer).await;
        mixed.transfer_to(followers[0]).await;
        mixed.change_the_list().await;
        // Older controllers and routers have to read the files of the newer ones.
        for place in [followers[0], leader] {
            mixed.replace_controller(place, older).await;
        }
        mixed.replace_routers(older).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgraded_as_a_whole_and_taken_back() {
    run("all of it, and back", SNAPSHOTS, async |mixed, older, newer| {
        let (leader, followers) = mixed.leader_and_others().await;
        let places = [followers[0], followers[1], leader];
        for place in places {
            mixed.replace_controller(place, newer).await;
        }
        mixed.replace_routers(newer).await;
        // Each controller makes a snapshot with entries of newer builds, and an older build has to start from it.
        let before = places.map(|place| mixed.newest_snapshot(place));
        mixed.entries_later(AWAY_ENTRIES).await;
        for (place, before) in places.into_iter().zip(before) {
            assert!(
                mixed.newest_snapshot(place) > before,
                "controller {} made no snapshot",
                place + 1
            );
            mixed.replace_controller(place, older).await;
        }
        mixed.replace_routers(older).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_of_both_builds_are_killed_half_way() {
    run("leaders are killed half-way", "", async |mixed, older, newer| {
        let (leader, followers) = mixed.leader_and_others().await;
        mixed.replace_controller(followers[0], newer).await;
        // One build takes over the leadership from the other, with its log.
        for (place, build) in [(followers[0], newer), (leader, older)] {
            mixed.transfer_to(place).await;
            mixed.kill_controller(place).await;
            mixed.change_the_list().await;
            mixed.start_controller(place, build).await;
        }
        for place in [leader, followers[1]] {
            mixed.replace_controller(place, newer).await;
        }
        mixed.replace_routers(newer).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_go_from_old_to_new_and_from_new_to_old() {
    run("snapshots both ways", SNAPSHOTS, async |mixed, older, newer| {
        let (leader, followers) = mixed.leader_and_others().await;
        // From an old leader to a new follower.
        let before = mixed.snapshots_received(followers[0]);
        mixed.stop_controller(followers[0]).await;
        let lacks_after = mixed.entries_later(0).await;
        mixed.entries_later(AWAY_ENTRIES).await;
        mixed.log_begins_after(leader, lacks_after).await;
        mixed.start_controller(followers[0], newer).await;
        assert!(
            mixed.snapshots_received(followers[0]) > before,
            "the new one caught up without a snapshot"
        );
        mixed.change_the_list().await;
        // From a new leader to an old follower.
        mixed.transfer_to(followers[0]).await;
        let before = mixed.snapshots_received(followers[1]);
        mixed.stop_controller(followers[1]).await;
        let lacks_after = mixed.entries_later(0).await;
        mixed.entries_later(AWAY_ENTRIES).await;
        mixed.log_begins_after(followers[0], lacks_after).await;
        mixed.start_controller(followers[1], older).await;
        assert!(
            mixed.snapshots_received(followers[1]) > before,
            "the old one caught up without a snapshot"
        );
        mixed.change_the_list().await;
        for place in [leader, followers[1]] {
            mixed.replace_controller(place, newer).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_of_either_build_join_and_leave() {
    run("both builds join and leave", "", async |mixed, older, newer| {
        let (leader, followers) = mixed.leader_and_others().await;
        // A new one joins under an old leader, an old one leaves.
        let joined = mixed.join(newer).await;
        mixed.leave(followers[0]).await;
        assert_eq!(
            mixed.leader_and_others().await.0,
            leader,
            "the leader is still an old one"
        );
        // An old one joins under a new leader, another old one leaves.
        mixed.transfer_to(joined).await;
        let late = mixed.join(older).await;
        mixed.leave(followers[1]).await;
        mixed.replace_controller(leader, newer).await;
        mixed.replace_controller(late, newer).await;
        mixed.replace_routers(newer).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_finalizing_only_the_newer_build_can_run() {
    run("finalized", "", async |mixed, older, newer| {
        if older.levels.1 == newer.levels.1 {
            println!("{} supports every level: there is nothing to finalize", older.version);
            return;
        }
        let (leader, followers) = mixed.leader_and_others().await;
        mixed.replace_controller(followers[0], newer).await;
        mixed.transfer_to(followers[0]).await;
        let (min, max) = older.levels;
        let reads = format!("runs {}, which reads feature levels {min} to {max}", older.version);
        mixed.finalizing_is_refused(followers[0], &reads).await;
        mixed.replace_controller(followers[1], newer).await;
        mixed.replace_controller(leader, newer).await;
        mixed.finalize().await;
        // Older routers are still served, but older controllers can neither start nor join.
        mixed.change_the_list().await;
        mixed.stop_controller(followers[0]).await;
        mixed.start_is_refused(followers[0], older).await;
        mixed.start_controller(followers[0], newer).await;
        mixed.joining_is_refused(older).await;
        mixed.replace_routers(newer).await;
    })
    .await;
}
