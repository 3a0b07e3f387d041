//! Tests membership changes under a steady write load. No acknowledged write may be lost, and writes may pause only
//! briefly.

use std::time::Duration;

use crate::harness::{Cluster, agent_info, eventually, id, members, operate};
use crate::load::Load;
use lictor_core::api::operator::{Autopilot, Peer, Request};
use lictor_core::config::Config;
use lictor_core::raft;
use lictor_test_require::sweep;

/// The longest pause in writes that a membership change may cause.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Applies the production raft timing.
fn as_in_production(config: &mut Config) {
    config.raft = raft::Options::default();
}

/// Applies the production raft timing and aggressive log compaction, so that a new server needs a snapshot.
fn with_short_log(config: &mut Config) {
    as_in_production(config);
    config.snapshots.entries = sweep(40, 200);
    config.snapshots.trailing_entries = sweep(10, 50);
    config.snapshots.kept_bytes = 0;
    config.snapshots.piece_bytes = sweep(1 << 10, 4 << 10);
}

/// Shortens the stabilization time, so that new servers are quickly promoted to voters.
async fn promote_soon(cluster: &Cluster) {
    let settings = Autopilot { server_stabilization_time: Duration::from_millis(200), ..Autopilot::default() };
    operate(&cluster.handle(0), Request::SetAutopilotConfiguration { settings, cas: None }).await;
}

/// Adds a server to the cluster, and waits until that server is a voter. `new` is the server to add, and `via` is the
/// server that receives the request.
async fn join(cluster: &Cluster, new: usize, via: usize) {
    let handle = cluster.handle(via);
    operate(&handle, Request::AddPeer { id: id(new), address: cluster.address(new) }).await;
    eventually("the new server gets a vote", || async {
        members(&handle).await.iter().any(|server| server.id == id(new) && server.voter).then_some(())
    })
    .await;
}

/// Removes a server from the cluster, and then stops it. `old` is the server to remove, and `via` is the server that
/// receives the request.
async fn remove(cluster: &mut Cluster, load: &Load, old: usize, via: usize) {
    let handle = cluster.handle(via);
    operate(&handle, Request::RemovePeer(Peer::Address(cluster.address(old).to_string()))).await;
    let left = members(&handle).await;
    assert!(left.iter().all(|server| server.id != id(old)), "{left:?}");
    // The removed server keeps running for a while and must not disrupt the others. This step is slow, because the
    // writes to that server time out.
    load.wait_for_writes(sweep(4, 20)).await;
    load.set_servers(cluster.up().into_iter().filter(|n| *n != old).map(|n| cluster.handle(n)).collect());
    load.wait_for_progress().await;
    cluster.stop(old).await;
}

/// Adds a fourth server with an empty disk, removes one of the original servers, and then removes the leader.
async fn members_change_under_load(mut cluster: Cluster) {
    promote_soon(&cluster).await;
    let handles = |cluster: &Cluster| cluster.up().into_iter().map(|n| cluster.handle(n)).collect();
    let load = Load::start(6, handles(&cluster)).await;
    while load.count() < sweep(200, 1000) {
        load.wait_for_progress().await;
    }

    let new = cluster.start_another();
    join(&cluster, new, 0).await;
    load.set_servers(handles(&cluster));
    load.wait_for_progress().await;

    remove(&mut cluster, &load, 1, 0).await;
    let leader = cluster.leader().await;
    let other = cluster.up().into_iter().find(|n| *n != leader).unwrap();
    remove(&mut cluster, &load, leader, other).await;
    assert_ne!(cluster.leader().await, leader);
    load.wait_for_progress().await;

    let outcome = load.stop().await;
    // Check every remaining server, including the new one, because any of them may have been the leader.
    for n in cluster.up() {
        outcome.assert_applied_on(&cluster.handle(n)).await;
        assert_eq!(members(&cluster.handle(n)).await.len(), 2);
    }
    let pause = outcome.longest_pause;
    println!("{} writes, the longest pause {pause:?}", outcome.acknowledged.len());
    assert!(pause < LONGEST_PAUSE, "nothing was acknowledged for {pause:?}");

    // The writes must also survive a crash of all servers.
    let left = cluster.up();
    for n in &left {
        cluster.kill(*n).await;
    }
    for n in left {
        cluster.restart(n).await;
    }
    for n in cluster.up() {
        outcome.assert_applied_on(&cluster.handle(n)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_without_loss_or_long_pause() {
    members_change_under_load(Cluster::start_tuned(3, as_in_production).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_by_snapshot_without_loss_or_long_pause() {
    members_change_under_load(Cluster::start_tuned(3, with_short_log).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_server_does_not_disturb_the_cluster() {
    // The members get long timeouts, so that a slow disk does not change the term. The unknown server keeps short ones.
    let mut cluster = Cluster::start_tuned(3, |config| {
        if config.bootstrap.is_some() {
            config.raft = raft::Options::with_multiplier(10);
        }
    })
    .await;
    let leader = cluster.leader().await;
    let load = Load::start(2, vec![cluster.handle(leader)]).await;
    let foreign = cluster.start_another();
    load.wait_for_progress().await;
    let term = |agent_info: &lictor_core::api::agent::AgentInfo| agent_info.stats["raft"]["term"].clone();
    let before = term(&agent_info(&cluster.handle(leader)).await);
    load.wait_for_progress().await;
    load.stop().await;
    assert_eq!(term(&agent_info(&cluster.handle(leader)).await), before);
    assert_eq!(agent_info(&cluster.handle(foreign)).await.stats["raft"]["last_log_index"], "0");
}
