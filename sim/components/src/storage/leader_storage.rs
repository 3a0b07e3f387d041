//! Checks when a leader takes a snapshot, releases a snapshot transfer, and hands over because of its disk.

use lictor_core::api::{Call, history};
use lictor_core::id::Index;
use lictor_core::io::{Input, Notice, ServerEvent, SnapshotEvent};
use lictor_core::raft::{Message, MessageKind};
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{bytes, put};
use crate::harness::{CheckOutcome, RngExt as _};

/// Advances the clock and wakes `host`. The deadlines in this module have no timers of their own.
fn wake_after(cluster: &mut Cluster, host: usize, time: Duration) {
    cluster.run(time);
    cluster.feed(host, Input::Timeout);
}

fn count_notices(cluster: &Cluster, is_wanted: fn(&Notice) -> bool) -> usize {
    cluster.notices.iter().filter(|(.., notice)| is_wanted(notice)).count()
}

/// Checks that a leader keeps the store of a snapshot transfer until the transfer is complete, or until the follower
/// has been silent for ten election timeouts.
pub(super) fn transfers(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "snapshots/transfer";
    let (piece_bytes, window) = (rng.between(300, 900) as usize, rng.between(1, 8) as u32);
    let cluster = &mut Cluster::start(rng, Shape::of(3, 0), |config| {
        let options = &mut config.snapshots;
        (options.entries, options.trailing_entries, options.kept_bytes) = (50, 0, 0);
        (options.piece_bytes, options.inflight_pieces) = (piece_bytes, window);
    })?;
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    let timeout = cluster.agents[leader].view().config().raft.election_timeout * 10;
    let started =
        |cluster: &Cluster| count_notices(cluster, |it| matches!(it, Notice::Snapshot(SnapshotEvent::Sending { .. })));
    let counts =
        |cluster: &Cluster| (started(cluster), cluster.discards.iter().filter(|host| **host == leader).count());
    cluster.silent = Some(follower);
    (0..50).try_for_each(|key| cluster.must(leader, put(&format!("k{key}"), 200)).map(drop))?;
    cluster.discards.clear();
    cluster.silent = None;
    cluster.drops =
        Some(|body| matches!(body, Body::Raft(Message { kind: MessageKind::Piece(piece), .. }) if piece.number == 3));
    cluster.wait_until("a snapshot transfer starts", |cluster| started(cluster) > 0)?;

    let is_abandoned = rng.one_in(2);
    if is_abandoned {
        cluster.silent = Some(follower);
        wake_after(cluster, leader, timeout - TICK);
        same!(RULE, counts(cluster), (1, 0), "the started and released transfers before the idle timeout");
        wake_after(cluster, leader, TICK);
        same!(RULE, counts(cluster), (1, 1), "the started and released transfers at the idle timeout");
    } else {
        cluster.run(millis(rng.below(3_000)));
        same!(RULE, counts(cluster), (1, 0), "the started and released transfers while a chunk is lost");
    }
    cluster.silent = None;
    cluster.drops = None;
    cluster.wait_until("the follower installs the snapshot", |cluster| {
        count_notices(cluster, |it| matches!(it, Notice::Snapshot(SnapshotEvent::Installed { .. }))) > 0
    })?;
    wake_after(cluster, leader, TICK);
    let total = 1 + usize::from(is_abandoned);
    same!(RULE, counts(cluster), (total, total), "the started and released transfers after the installation");
    Ok(())
}

/// Checks that a leader hands over after its disk has been full or slow for one election timeout without interruption.
/// A disk is not slow if the followers' disks lag as well.
pub(super) fn unhealthy_disk(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "leader/unhealthy-disk";
    let cluster = &mut Cluster::start(rng, Shape::of(3, 0), |_| {})?;
    let leader = cluster.leader();
    let timeout = cluster.agents[leader].view().config().raft.election_timeout;
    let state = |cluster: &Cluster| {
        let handovers = count_notices(cluster, |it| matches!(it, Notice::Servers(ServerEvent::HandsOver { .. })));
        (cluster.agents[leader].raft().is_unfit_to_lead(), handovers)
    };
    cluster.is_holding = true;
    cluster.send(leader, Call::new(put("k", 1)));
    wake_after(cluster, leader, timeout);
    same!(RULE, state(cluster), (false, 0), "the unfit flag and the handovers while all disks lag");
    cluster.release();

    for recovers in [true, false] {
        if rng.one_in(2) {
            cluster.feed(leader, Input::DiskSpace { is_available: false });
        } else {
            cluster.slow_disk = Some(leader);
            cluster.send(leader, Call::new(put("k", 2 + usize::from(recovers))));
            wake_after(cluster, leader, timeout - TICK);
            same!(RULE, state(cluster), (false, 0), "the unfit flag and the handovers before a write is overdue");
            wake_after(cluster, leader, TICK);
        }
        wake_after(cluster, leader, timeout - TICK);
        same!(RULE, state(cluster), (true, 0), "the unfit flag and the handovers before the deadline");
        if recovers {
            cluster.release();
            cluster.feed(leader, Input::DiskSpace { is_available: true });
        }
        wake_after(cluster, leader, TICK);
        same!(
            RULE,
            state(cluster),
            (!recovers, usize::from(!recovers)),
            "the unfit flag and the handovers at the deadline"
        );
    }
    Ok(())
}

/// Returns the index and the size of the latest snapshot.
fn latest_snapshot(cluster: &Cluster) -> (Index, u64) {
    let latest = cluster.notices.iter().rev().find_map(|(.., notice)| match notice {
        Notice::Snapshot(SnapshotEvent::Taken { position, bytes }) => Some((position.index, *bytes)),
        _ => None,
    });
    latest.unwrap_or((Index(0), 0))
}

/// Checks that the log must grow by half of the last snapshot before the next one. With key history, the log must also
/// grow by twice the last snapshot or by the configured size.
pub(super) fn snapshot_spacing(rng: &mut Rng) -> CheckOutcome {
    let (threshold, has_history) = (rng.between(1_000, 12_000), !rng.one_in(3));
    let cluster =
        &mut Cluster::start(rng, Shape::LONE, |it| (it.snapshots.entries, it.snapshots.bytes) = (1, threshold))?;
    if has_history {
        cluster.must(0, history::Request::Enable { prefix: bytes("k/"), settings: history::Settings::default() })?;
    }
    for key in 0..50 {
        let (index, size) = latest_snapshot(cluster);
        cluster.must(0, put(&format!("k/{key}"), rng.below(600) as usize))?;
        let growth: u64 = cluster.agents[0].raft().log().from(index.next()).map(|entry| entry.size() as u64).sum();
        let is_due = growth >= size / 2 && (!has_history || growth >= 2 * size || growth >= threshold);
        let is_taken = latest_snapshot(cluster).0 > index;
        same!("snapshots/due", is_taken, is_due, "a new snapshot after one of {size} bytes and {growth} bytes of log");
    }
    Ok(())
}
