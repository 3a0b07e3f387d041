//! Tests a leader that cannot commit. The leader must fail writes with an error that names the cause, and keep serving
//! reads. It must also be reported as unhealthy.

use lictor_core::api::operator::{Health, Problem, Request, Writes};
use lictor_core::api::{Consistency, Error, Reply, Response};
use lictor_core::error::CommitFailure;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;
use lictor_tests::sweep;

use crate::quiet::{client, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND, get, put, value};

const CLIENT: u64 = 4;

/// Starts three servers and a client agent, and writes the key `k`. Returns the cluster, the leader and the followers.
fn start_cluster(seed: u64) -> (Cluster, u64, [u64; 2]) {
    let mut cluster = three_servers(seed);
    cluster.start(client(CLIENT));
    cluster.join(CLIENT, 1);
    cluster.run(SECOND * 15);
    assert_eq!(cluster.put_at(CLIENT, "k", "1"), DONE);
    let leader = cluster.leader().unwrap();
    (cluster, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

fn health(cluster: &mut Cluster) -> Health {
    match cluster.ask(CLIENT, Request::AutopilotHealth) {
        Ok(Response::Health(health)) => health,
        other => panic!("{other:?}"),
    }
}

/// Writes large values until a write fails, to use up the disk space that the servers have reserved. Panics if a write
/// hangs.
fn write_until_failure(cluster: &mut Cluster) -> Reply {
    let large: &'static str = "x".repeat(400_000).leak();
    for _ in 0..500 {
        let start = cluster.now();
        let reply = cluster.ask(CLIENT, put("large", large));
        assert!(cluster.now().since(start) < SECOND * 10, "a write hangs: {reply:?}");
        reply?;
    }
    panic!("all writes succeed");
}

fn wait_for_writes(cluster: &mut Cluster) {
    cluster.wait_for("writes work again", SECOND * 60, |cluster| cluster.put_at(CLIENT, "k", "2") == DONE);
    cluster.wait_for("the cluster is healthy", SECOND * 60, |cluster| health(cluster).healthy);
}

#[test]
#[ignore = "slow"]
fn writes_fail_with_the_cause_when_most_disks_are_full() {
    for seed in 0..sweep(2, 4) {
        let (mut cluster, leader, followers) = start_cluster(seed);
        let full = if seed % 2 == 0 { followers } else { [leader, followers[0]] };
        full.into_iter().for_each(|n| cluster.fill_disk(n, true));
        write_until_failure(&mut cluster).unwrap_err();
        cluster.run(SECOND * 10);
        let error = write_until_failure(&mut cluster).unwrap_err();
        assert!(error.to_string().contains("no space left"), "seed {seed}: {error}");
        let verdict = health(&mut cluster);
        assert_eq!((verdict.healthy, verdict.writes()), (false, Writes::Failing), "seed {seed}");

        // Reads continue, also after a restart of the leader.
        let leader = cluster.leader().unwrap();
        cluster.power_off(leader);
        cluster.restart(leader);
        cluster.wait_for("reads work", SECOND * 30, |cluster| {
            value(&cluster.ask(CLIENT, get("k", Consistency::Default))).as_deref() == Some("1")
        });

        full.into_iter().for_each(|n| cluster.fill_disk(n, false));
        wait_for_writes(&mut cluster);
    }
}

#[test]
#[ignore = "slow"]
fn writes_fail_when_the_disks_of_all_followers_hang() {
    let (mut cluster, _, followers) = start_cluster(1);
    followers.into_iter().for_each(|n| cluster.delay_disk(n, SECOND * 40));
    let error = write_until_failure(&mut cluster).unwrap_err();
    assert!(matches!(error, Error::CannotCommit { cause: CommitFailure::Stalled(_), is_in_log: true }), "{error:?}");
    assert_eq!(health(&mut cluster).writes(), Writes::Failing);
    assert!(!cluster.put_at(CLIENT, "k", "3").unwrap_err().is_outcome_unknown(), "further writes are refused at once");
    followers.into_iter().for_each(|n| cluster.delay_disk(n, Duration::ZERO));
    wait_for_writes(&mut cluster);
}

#[test]
fn follower_that_does_not_replicate_is_unhealthy() {
    let (mut cluster, _, [stuck, _]) = start_cluster(2);
    cluster.delay_disk(stuck, SECOND * 40);
    assert_eq!(cluster.put_at(CLIENT, "k", "3"), DONE);
    cluster.run(SECOND * 15);
    let verdict = health(&mut cluster);
    assert_eq!((verdict.healthy, verdict.failure_tolerance, verdict.writes()), (false, 0, Writes::Working));
    let problem = verdict.servers.iter().find(|server| server.id == peer_id(stuck)).unwrap().problem;
    assert!(matches!(problem, Some(Problem::DiskSlow | Problem::NotReplicating)), "{problem:?}");
}
