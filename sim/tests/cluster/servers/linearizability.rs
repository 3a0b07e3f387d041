//! Tests reads and writes on three servers under random faults. The cluster's checkers verify that the calls are
//! linearizable. After the faults end, every call must get a reply.

use bytes::Bytes;
use lictor_core::api::{Consistency, ReadOptions, kv};
use lictor_core::config::{Limits, Snapshots};
use lictor_core::id::Index;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::initial_servers;
use lictor_tests::sweep;

use crate::support::SECOND;

const SERVERS: u64 = 3;
const KEYS: [&str; 2] = ["a", "b"];

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Starts three servers with a disk latency of a few milliseconds.
fn small_servers(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    cluster.set_latency(ms(1)..ms(10));
    cluster.disks().log_latency = ms(1)..ms(8);
    cluster.disks().task_latency = ms(5)..ms(5);
    for mut config in initial_servers(SERVERS) {
        // Small limits make snapshots frequent.
        config.snapshots = Snapshots { entries: 40, trailing_entries: 10, piece_bytes: 100, ..Snapshots::default() };
        config.limits = Limits { max_wait: SECOND * 60, ..Limits::default() };
        cluster.start(config);
    }
    cluster
}

fn put(key: &'static str, value: Bytes) -> kv::Request {
    kv::Request::Put { key: key.into(), value, flags: 0, mode: kv::PutMode::Set }
}

/// Starts three servers on a lossy network, with disks that stall and run out of space.
fn faulty_servers(seed: u64) -> Cluster {
    let mut cluster = small_servers(seed);
    cluster.set_packet_loss(2);
    cluster.set_packet_duplication(10);
    cluster.set_packet_delay(5);
    cluster.disks().stall_percent = 3;
    cluster.disks().no_room_percent = 3;
    cluster
}

/// Performs one random action: usually a call, sometimes a fault. Each write stores the step number, so that its value
/// is unique.
fn take_step(cluster: &mut Cluster, step: u32) {
    let rng = cluster.rng();
    let (n, other) = (1 + rng.below(SERVERS), 1 + rng.below(SERVERS));
    let (key, kind) = (KEYS[usize::try_from(rng.below(2)).unwrap()], rng.below(200));
    // Stalling an agent makes it process its inputs in batches.
    let busy = rng.duration(Duration::ZERO, ms(40));
    cluster.stall(other, busy);
    match kind {
        0..=1 => cluster.power_off(n),
        2..=5 if !cluster.is_running(n) => cluster.power_on(n),
        6 => cluster.cut(n, other),
        7 => cluster.isolate(n),
        8..=10 => cluster.heal(),
        _ if !cluster.is_running(n) => {}
        11..=90 => drop(cluster.call(n, put(key, step.to_string().into()))),
        _ => {
            let rng = cluster.rng();
            let consistency = if kind % 4 == 0 { Consistency::Consistent } else { Consistency::Default };
            let index = if kind % 5 == 0 { Index(rng.below(200)) } else { Index(0) };
            let wait = Some(rng.duration(ms(1), SECOND * 20));
            cluster.call(n, kv::Request::Get { key: key.into(), read: ReadOptions { consistency, index, wait } });
        }
    }
}

#[test]
#[ignore = "slow"]
fn operations_are_linearizable_under_faults() {
    for seed in 0..sweep(1, 15) {
        let mut cluster = faulty_servers(seed);
        for step in 0..400 {
            let pause = cluster.rng().duration(ms(1), ms(120));
            cluster.run(pause);
            take_step(&mut cluster, step);
        }
        cluster.end_faults();
        (1..=SERVERS).for_each(|n| cluster.power_on(n));
        cluster.run(SECOND * 40);
        assert_eq!(cluster.open_calls(), [], "seed {seed}: calls hang");
        let leader = cluster.agent(cluster.leader().expect("there is a leader"));
        for (n, agent) in cluster.agents() {
            assert_eq!(agent.open_calls(), (0, 0), "seed {seed}: n{n} has open calls");
            assert!(
                agent.store() == leader.store(),
                "seed {seed}: n{n} differs from the leader: {}",
                agent.raft_status()
            );
        }
    }
}

/// Checks that a new leader serves reads even though all disks are full. The leader must still find space for its first
/// log entry, because it cannot answer any call without that entry.
#[test]
fn new_leader_serves_reads_with_full_disks() {
    let mut cluster = small_servers(1);
    cluster.run(SECOND * 5);
    cluster.disks().full = true;
    // Large writes are rejected while there is still space for smaller ones.
    for size in [200 << 10, 10 << 10, 500, 1] {
        let is_refused = |cluster: &mut Cluster| {
            let call = cluster.call(cluster.leader().unwrap(), put("a", vec![0; size].into()));
            cluster.run(ms(100));
            cluster.take_reply(call).is_some_and(|(_, reply)| reply.is_err())
        };
        assert!((0..500).any(|_| is_refused(&mut cluster)), "the disks are never full");
    }
    cluster.power_off(cluster.leader().unwrap());
    cluster.run(SECOND * 5);
    let leader = cluster.leader().unwrap();
    for consistency in [Consistency::Default, Consistency::Consistent] {
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        let call = cluster.call(leader, kv::Request::Get { key: "a".into(), read });
        cluster.run(ms(500));
        let reply = cluster.take_reply(call);
        assert!(matches!(reply, Some((_, Ok(_)))), "{consistency:?}: {reply:?}");
    }
}
