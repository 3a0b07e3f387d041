//! Servers join and leave under a steady load: no acknowledged write is lost, and writes hardly pause.

use std::time::Duration;

use crate::harness::{Cluster, eventually, id, itself, keys_on, members, operate};
use crate::load::Load;
use lictor_core::api::operator::{Autopilot, Peer, Request};
use lictor_core::config::Config;
use lictor_core::raft;

/// Longest pause that a membership change may cause.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Sets the raft timing of production.
fn as_in_production(config: &mut Config) {
    config.raft = raft::Options::default();
}

/// Sets the raft timing of production, and short logs, so that a late server needs a snapshot.
fn with_short_memory(config: &mut Config) {
    as_in_production(config);
    config.snapshots.entries = 200;
    config.snapshots.trailing_entries = 50;
    config.snapshots.kept_bytes = 0;
    config.snapshots.piece_bytes = 4 << 10;
}

/// Makes new servers voters soon.
async fn promote_soon(cluster: &Cluster) {
    let settings = Autopilot { server_stabilization_time: Duration::from_millis(200), ..Autopilot::default() };
    operate(&cluster.handle(0), Request::SetAutopilotConfiguration { settings, cas: None }).await;
}

/// Adds a server through another one, and waits until it has a vote.
async fn join(cluster: &Cluster, new: usize, by_way_of: usize) {
    let handle = cluster.handle(by_way_of);
    operate(&handle, Request::AddPeer { id: id(new), address: cluster.address(new) }).await;
    eventually("the new server gets a vote", || async {
        members(&handle).await.iter().any(|server| server.id == id(new) && server.voter).then_some(())
    })
    .await;
}

/// Removes a server through another one, and stops it.
async fn remove(cluster: &mut Cluster, load: &Load, old: usize, by_way_of: usize) {
    let handle = cluster.handle(by_way_of);
    operate(&handle, Request::RemovePeer(Peer::Address(cluster.address(old).to_string()))).await;
    let left = members(&handle).await;
    assert!(left.iter().all(|server| server.id != id(old)), "{left:?}");
    // The removed server runs on for a while, and must not disturb the others.
    load.goes_on().await;
    load.turn_to(cluster.up().into_iter().filter(|n| *n != old).map(|n| cluster.handle(n)).collect());
    load.goes_on().await;
    cluster.stop(old).await;
}

/// Adds a fourth server with an empty disk, then removes an old one, and then the leader itself.
async fn members_change_under_load(mut cluster: Cluster) {
    promote_soon(&cluster).await;
    let handles = |cluster: &Cluster| cluster.up().into_iter().map(|n| cluster.handle(n)).collect();
    let load = Load::start(6, handles(&cluster)).await;
    while load.count() < 1000 {
        load.goes_on().await;
    }

    let new = cluster.start_another();
    join(&cluster, new, 0).await;
    load.turn_to(handles(&cluster));
    load.goes_on().await;

    remove(&mut cluster, &load, 1, 0).await;
    let leader = cluster.leader().await;
    let other = cluster.up().into_iter().find(|n| *n != leader).unwrap();
    remove(&mut cluster, &load, leader, other).await;
    assert_ne!(cluster.leader().await, leader);
    load.goes_on().await;

    let outcome = load.stop().await;
    // Any server may have led, the new one too.
    for n in cluster.up() {
        outcome.is_all_on(&cluster.handle(n)).await;
        assert_eq!(members(&cluster.handle(n)).await.len(), 2);
    }
    let pause = outcome.longest_pause;
    println!("{} writes, the longest pause {pause:?}", outcome.acknowledged.len());
    assert!(pause < LONGEST_PAUSE, "nothing was acknowledged for {pause:?}");

    // The writes are on the disks, too.
    let left = cluster.up();
    for n in &left {
        cluster.kill(*n).await;
    }
    for n in left {
        cluster.restart(n).await;
    }
    for n in cluster.up() {
        outcome.is_all_on(&cluster.handle(n)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_without_loss_or_long_pause() {
    members_change_under_load(Cluster::start_tuned(3, as_in_production).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_by_snapshot_without_loss_or_long_pause() {
    members_change_under_load(Cluster::start_tuned(3, with_short_memory).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_server_does_not_disturb_the_cluster() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let load = Load::start(2, vec![cluster.handle(leader)]).await;
    let foreign = cluster.start_another();
    load.goes_on().await;
    let term = |itself: &lictor_core::api::agent::AgentInfo| itself.stats["raft"]["term"].clone();
    let before = term(&itself(&cluster.handle(leader)).await);
    load.goes_on().await;
    load.stop().await;
    assert_eq!(term(&itself(&cluster.handle(leader)).await), before);
    assert!(keys_on(&cluster.handle(foreign), "").await.is_empty());
}
