//! Tests snapshots with real sockets and disks, servers that change their address, and recovery from a lost quorum.

use std::collections::BTreeSet;
use std::path::Path;

use crate::harness::{
    Cluster, agent_info, eventually, get, get_call, id, keys_on, leader_known_to, members, put, read, try_put, value,
};
use lictor_core::api::Consistency;
use lictor_core::config::Config;
use lictor_core::id::Index;
use lictor_runtime::{Handle, StartError};

/// Configures frequent snapshots, small snapshot chunks and short log segments.
fn with_short_log(config: &mut Config) {
    config.snapshots.entries = 40;
    config.snapshots.trailing_entries = 10;
    config.snapshots.kept_bytes = 0;
    config.snapshots.piece_bytes = 2 << 10;
    config.wal.segment_bytes = 64 << 10;
    config.wal.first_quantum = 16 << 10;
    config.wal.min_quantum = 4 << 10;
    config.wal.max_quantum = 16 << 10;
}

async fn fill(handle: &Handle, prefix: &str, count: usize) -> BTreeSet<String> {
    let large = "v".repeat(500);
    let mut keys = BTreeSet::new();
    for n in 0..count {
        let key = format!("{prefix}/{n:04}");
        put(handle, &key, &format!("{key} {large}")).await;
        keys.insert(key);
    }
    keys
}

async fn has_all(handle: &Handle, keys: &BTreeSet<String>) {
    eventually("a server has all keys", || async { keys.is_subset(&keys_on(handle, "").await).then_some(()) }).await;
    for key in keys {
        let found = read(handle, get_call(key, Consistency::Stale, Index(0))).await.unwrap();
        assert!(value(&found).is_some_and(|value| value.starts_with(&format!("{key} "))), "{key} holds something else");
    }
}

/// Returns the sorted names of the files in the `raft` subdirectory that start with `prefix`.
fn files(directory: &Path, prefix: &str) -> Vec<String> {
    let entries = std::fs::read_dir(directory.join("raft")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut found: Vec<_> = names.filter(|name| name.starts_with(prefix)).collect();
    found.sort();
    found
}

/// Writes keys until the server has two snapshots and has compacted its log. Returns the keys.
async fn fill_until_compacted(handle: &Handle, directory: &Path, prefix: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for round in 0.. {
        keys.extend(fill(handle, &format!("{prefix}/{round}"), 100).await);
        let first = files(directory, "wal-").first().cloned();
        let forgot = first.is_some_and(|first| first != "wal-00000000000000000001");
        if forgot && files(directory, "snapshot-").len() == 2 {
            break;
        }
        assert!(round < 50, "the log was never compacted on disk");
    }
    keys
}

async fn snapshot_index(handle: &Handle) -> u64 {
    agent_info(handle).await.stats["raft"]["last_snapshot_index"].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_server_installs_snapshot_and_restarts_from_it() {
    let mut cluster = Cluster::start_tuned(3, with_short_log).await;
    let leader = cluster.leader().await;
    let mut keys = fill(&cluster.handle(leader), "before", 20).await;
    let victim = (leader + 1) % 3;
    cluster.kill(victim).await;
    let missed = agent_info(&cluster.handle(leader)).await.stats["raft"]["last_log_index"].parse::<u64>().unwrap();
    keys.extend(fill_until_compacted(&cluster.handle(leader), &cluster.directory(leader), "during").await);
    assert!(snapshot_index(&cluster.handle(leader)).await > missed);

    cluster.restart(victim).await;
    has_all(&cluster.handle(victim), &keys).await;
    assert!(snapshot_index(&cluster.handle(victim)).await > missed, "the server caught up without a snapshot");

    // When restarted without its peers, the server must recover from the snapshot and the log entries after it.
    let leader = cluster.leader().await;
    keys.extend(fill(&cluster.handle(leader), "after", 5).await);
    has_all(&cluster.handle(victim), &keys).await;
    for n in cluster.up() {
        cluster.kill(n).await;
    }
    assert!(files(&cluster.directory(victim), "snapshot.received").is_empty(), "the received snapshot was not renamed");
    cluster.restart(victim).await;
    assert!(snapshot_index(&cluster.handle(victim)).await > missed);
    for n in (0..3).filter(|n| *n != victim) {
        cluster.restart(n).await;
    }
    put(&cluster.handle(victim), "last", "last one").await;
    keys.insert("last".to_owned());
    for n in cluster.up() {
        has_all(&cluster.handle(n), &keys).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_snapshot_is_skipped_or_refused() {
    let mut cluster = Cluster::start_tuned(1, with_short_log).await;
    let directory = cluster.directory(0);
    let keys = fill_until_compacted(&cluster.handle(0), &directory, "key").await;
    cluster.stop(0).await;
    // There are three snapshots if the server stopped before it could remove the oldest.
    let newest = files(&directory, "snapshot-").pop().unwrap();
    let damage = |name: &str| {
        let path = directory.join("raft").join(name);
        let mut bytes = std::fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    };
    // If the newest snapshot is corrupt, the older snapshot and the log reproduce the same state.
    damage(&newest);
    cluster.restart(0).await;
    has_all(&cluster.handle(0), &keys).await;
    assert!(!files(&directory, "snapshot-").contains(&newest), "the damaged one is kept");
    cluster.stop(0).await;
    for name in files(&directory, "snapshot-") {
        damage(&name);
    }
    let error = cluster.try_restart(0).await.unwrap_err();
    let said = error.to_string();
    assert!(matches!(error, StartError::Refused { .. }), "{said}");
    assert!(said.contains(directory.to_str().unwrap()) && said.contains("raft/snapshot-"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_recovers_with_peers_file() {
    let mut cluster = Cluster::start_tuned(3, with_short_log).await;
    cluster.leader().await;
    let mut keys = fill(&cluster.handle(0), "key", 100).await;
    let survivor = cluster.follower().await;
    has_all(&cluster.handle(survivor), &keys).await;
    for n in (0..3).filter(|n| *n != survivor) {
        cluster.kill(n).await;
        std::fs::remove_dir_all(cluster.directory(n)).unwrap();
    }
    cluster.kill(survivor).await;
    let peers = cluster.directory(survivor).join("raft/peers.json");
    std::fs::write(&peers, format!("[\"{}\"]", cluster.address(survivor))).unwrap();
    cluster.restart(survivor).await;

    let handle = cluster.handle(survivor);
    assert_eq!(cluster.leader().await, survivor);
    keys.extend(fill(&handle, "alone", 10).await);
    has_all(&handle, &keys).await;
    let alone = members(&handle).await;
    assert!(alone.len() == 1 && alone[0].id == id(survivor) && alone[0].voter, "{alone:?}");
    eventually("the operator's file is removed", || async { (!peers.exists()).then_some(()) }).await;
    // The forced configuration must persist after `peers.json` has been removed.
    cluster.kill(survivor).await;
    cluster.restart(survivor).await;
    assert_eq!(cluster.leader().await, survivor);
    has_all(&cluster.handle(survivor), &keys).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_rejoin_after_changing_their_address() {
    let mut cluster = Cluster::start(3).await;
    // Move the servers one at a time, starting with the leader.
    let leader = cluster.leader().await;
    for moves in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        cluster.kill(moves).await;
        let stays = cluster.up()[0];
        put(&cluster.handle(stays), &format!("away/{moves}"), "x").await;
        cluster.restart_elsewhere(moves);
        let key = format!("back/{moves}");
        put(&cluster.handle(stays), &key, "x").await;
        let moved = cluster.handle(moves);
        eventually("it is found again", || get(&moved, &key, Consistency::Stale)).await;
        for n in 0..3 {
            wait_for_addresses(&cluster, n).await;
            eventually("a write is forwarded", || async { try_put(&cluster.handle(n), "any", "x").await.ok() }).await;
        }
    }
}

/// Waits until server `n` reports the current addresses of all raft members, including the leader. The server may
/// answer from its own state or forward the request to the leader.
async fn wait_for_addresses(cluster: &Cluster, n: usize) {
    let handle = cluster.handle(n);
    let expected: BTreeSet<_> = (0..3).map(|n| (id(n), cluster.address(n))).collect();
    eventually("the members' list has all the new addresses", || async {
        let found: BTreeSet<_> = members(&handle).await.iter().map(|server| (server.id, server.address)).collect();
        (found == expected).then_some(())
    })
    .await;
    let leader = cluster.address(cluster.leader().await);
    eventually("the leader's new address is known", || async {
        (leader_known_to(&handle).await == Some(leader)).then_some(())
    })
    .await;
}
