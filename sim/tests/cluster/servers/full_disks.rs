//! Tests of servers whose disks are full or slow.

use lictor_core::api::{Consistency, Error, Reply};
use lictor_core::identity::NotReady;
use lictor_core::io::Notice;
use lictor_core::wal;
use lictor_sim::Cluster;
use lictor_sim::cluster::client;

use crate::support::{ClusterExt as _, SECOND, get, value};

const SEGMENT_BYTES: usize = 64 << 10;

/// The size of a large value. Such a value fills a log segment except for about 5 KiB.
const LARGE_BYTES: usize = SEGMENT_BYTES - (5 << 10);

/// The size of a medium value. Such a value does not fit into the same log segment as a value of `LARGE_BYTES`.
const MEDIUM_BYTES: usize = 10 << 10;

fn servers_with_small_segments(count: u32) -> Cluster {
    Cluster::servers_with(1, count, |config| {
        config.wal = wal::Options {
            segment_bytes: SEGMENT_BYTES as u64,
            first_quantum: 16 << 10,
            min_quantum: 4 << 10,
            emergency_bytes: 2 << 10,
            ..wal::Options::default()
        };
    })
}

/// Makes `host` run out of disk space right after it starts a new log segment.
///
/// Fills the disk, and then writes an entry that takes up almost all of the new segment. The server now needs space in
/// the following segment, but cannot reserve it until the entry is durable.
fn run_out_of_space_in_new_segment(cluster: &mut Cluster, host: u64) {
    cluster.put("first", &"a".repeat(MEDIUM_BYTES)).unwrap();
    cluster.run(SECOND);
    cluster.fill_disk(host, true);
    cluster.put("second", &"b".repeat(LARGE_BYTES)).unwrap();
    let is_full = |cluster: &Cluster| cluster.notices().contains(&(host, Notice::DiskFull));
    assert!(cluster.run_until(SECOND, is_full), "the server did not report its full disk");
}

#[test]
fn follower_catches_up_after_its_disk_was_full_in_a_new_segment() {
    let mut cluster = servers_with_small_segments(3);
    let follower = cluster.follower();
    run_out_of_space_in_new_segment(&mut cluster, follower);
    cluster.put("third", &"c".repeat(MEDIUM_BYTES)).unwrap();
    cluster.run(SECOND * 3);
    let last = cluster.last_index();
    let has_caught_up = |cluster: &Cluster| cluster.agent(follower).raft().log().last().index >= last;
    assert!(!has_caught_up(&cluster), "the follower accepted an entry while its disk was full");

    cluster.fill_disk(follower, false);
    assert!(cluster.run_until(SECOND * 5, has_caught_up), "the follower did not catch up");
}

#[test]
fn follower_that_cannot_apply_is_stale_and_unready() {
    let mut cluster = servers_with_small_segments(3);
    let follower = cluster.follower();
    let last_contact = |cluster: &mut Cluster| {
        cluster.ask(follower, get("third", Consistency::Stale)).unwrap().meta_mut().unwrap().last_contact
    };
    let readiness = |cluster: &Cluster| cluster.agent(follower).view().readiness(cluster.clock_of(follower));
    run_out_of_space_in_new_segment(&mut cluster, follower);
    cluster.run(SECOND * 3);
    assert!(last_contact(&mut cluster) < SECOND / 2, "a full disk alone does not make a follower stale");

    cluster.put("third", &"c".repeat(MEDIUM_BYTES)).unwrap();
    cluster.run(SECOND * 3);
    assert!(last_contact(&mut cluster) > SECOND * 5 / 2);
    assert_eq!(readiness(&cluster), Err(NotReady::CatchingUp));

    cluster.fill_disk(follower, false);
    cluster.wait_for("the follower is ready", SECOND * 5, |cluster| readiness(cluster).is_ok());
    assert!(last_contact(&mut cluster) <= SECOND);
}

#[test]
fn restarted_follower_does_not_claim_to_be_current() {
    let mut cluster = servers_with_small_segments(3);
    let follower = cluster.follower();
    cluster.isolate(follower);
    cluster.run(SECOND * 10);
    cluster.restart(follower);

    let mut response = cluster.ask(follower, get("key", Consistency::Stale)).unwrap();
    assert!(response.meta_mut().unwrap().last_contact >= SECOND * 10);
}

#[test]
fn leader_accepts_writes_after_its_disk_was_full_in_a_new_segment() {
    let mut cluster = servers_with_small_segments(1);
    run_out_of_space_in_new_segment(&mut cluster, 1);
    assert_eq!(cluster.put("third", &"c".repeat(MEDIUM_BYTES)), Err(Error::DiskFull));

    cluster.fill_disk(1, false);
    cluster.run(SECOND * 2);
    assert_eq!(cluster.put("fourth", &"d".repeat(MEDIUM_BYTES)), Ok(()));
}

#[test]
fn leader_reports_a_failure_as_soon_as_its_disk_has_space() {
    // The leader also repeats a rejected correction every five seconds, which at least one of these delays misses.
    for delay in [SECOND, SECOND * 3] {
        let mut cluster = servers_with_small_segments(1);
        cluster.start(client(6));
        cluster.join(6, 1);
        cluster.run(SECOND * 5);
        run_out_of_space_in_new_segment(&mut cluster, 1);
        while cluster.put("filler", "").is_ok() {}
        cluster.kill(6);
        cluster.run(SECOND * 30 + delay);
        assert_eq!(cluster.catalog()["n6"].0, "passing");

        cluster.fill_disk(1, false);
        cluster.wait_for("the node fails", SECOND * 5 / 4, |cluster| cluster.catalog()["n6"].0 == "critical");
    }
}

/// Writes until the followers' disks are full, or only one of them. Then restarts the leader and a full follower without
/// the third server.
fn restarted_with_full_disk(are_both_full: bool) -> Cluster {
    let mut cluster = servers_with_small_segments(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.put("a", "1").unwrap();
    cluster.fill_disk(follower, true);
    cluster.fill_disk(6 - leader - follower, are_both_full);
    let has_failed = (0..4).any(|_| cluster.put("large", &"b".repeat(LARGE_BYTES)).is_err());
    assert_eq!(has_failed, are_both_full);
    cluster.run(SECOND * 2);
    (1..=3).for_each(|host| cluster.power_off(host));
    cluster.power_on(leader);
    cluster.power_on(follower);
    cluster.run(SECOND * 10);
    cluster
}

fn read_at_follower(cluster: &mut Cluster) -> Reply {
    let (follower, _) = cluster.agents().find(|(_, agent)| !agent.raft().is_leader()).unwrap();
    cluster.ask(follower, get("a", Consistency::Consistent))
}

#[test]
fn new_leader_with_a_committed_log_serves_reads_despite_full_disks() {
    assert_eq!(value(&read_at_follower(&mut restarted_with_full_disk(false))).as_deref(), Some("1"));
}

#[test]
#[ignore = "slow"]
fn new_leader_with_undecided_entries_names_the_full_disks() {
    let error = read_at_follower(&mut restarted_with_full_disk(true)).unwrap_err();
    assert!(matches!(error, Error::CannotCommit { is_in_log: false, .. }), "{error}");
}

#[test]
#[ignore = "slow"]
fn new_leader_with_undecided_entries_steps_aside_for_a_quorum_of_full_followers() {
    let mut cluster = restarted_with_full_disk(true);
    cluster.power_on((1..=3).find(|host| !cluster.is_running(*host)).unwrap());
    cluster.wait_for("reads work again", SECOND * 60, |cluster| read_at_follower(cluster).is_ok());
}

#[test]
fn leader_is_elected_although_syncs_outlast_the_election_timeout() {
    let mut cluster = Cluster::servers(3);
    let leader = cluster.leader().unwrap();
    (1..=3).for_each(|host| cluster.delay_disk(host, SECOND * 3));
    cluster.power_off(leader);
    cluster
        .wait_for("a new leader", SECOND * 60, |cluster| cluster.agents().any(|(_, agent)| agent.raft().is_leader()));
}
