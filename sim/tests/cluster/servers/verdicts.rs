//! Tests that the leader fails a node only on current evidence.

use lictor_core::api::{agent, operator};
use lictor_core::gossip::Status;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;
use lictor_tests::sweep;

use crate::quiet::{client, three_servers};
use crate::support::{ClusterExt as _, SECOND};

const CLIENTS: [u64; 4] = [6, 7, 8, 9];

fn with_clients(seed: u64) -> Cluster {
    let mut cluster = three_servers(seed);
    for host in CLIENTS {
        cluster.start(client(host));
        cluster.join(host, 1);
    }
    cluster.run(SECOND * 5);
    cluster
}

fn sees(cluster: &Cluster, observer: u64, host: u64, status: Status) -> bool {
    cluster.agent(observer).gossip().member(&format!("n{host}")).is_some_and(|member| member.status() == status)
}

fn is_critical(cluster: &Cluster, host: u64) -> bool {
    cluster.leader().is_some() && cluster.catalog().get(&format!("n{host}")).is_none_or(|node| node.0 == "critical")
}

/// Transfers the leadership as soon as possible, and checks that no client agent leaves discovery afterwards.
fn lead_without_harm(cluster: &mut Cluster, server: u64) {
    let leader = cluster.leader().unwrap();
    cluster.wait_for("the server has caught up", SECOND * 5, |cluster| {
        cluster.agent(server).store().index() == cluster.last_index()
    });
    cluster.call(leader, operator::Request::TransferLeader { to: Some(peer_id(server)) });
    cluster.wait_for("the server leads", SECOND * 5, |cluster| cluster.leader() == Some(server));

    let has_harmed = |cluster: &Cluster| CLIENTS.iter().any(|host| is_critical(cluster, *host));
    assert!(!cluster.run_until(SECOND * 10, has_harmed), "{:?}", cluster.catalog());
}

#[test]
#[ignore = "slow"]
fn returned_server_does_not_fail_healthy_agents() {
    for seed in 0..sweep(1, 3) {
        let mut cluster = with_clients(seed);
        let server = cluster.follower();
        cluster.isolate(server);
        cluster.wait_for("the server lists all clients as failed", SECOND * 200, |cluster| {
            CLIENTS.iter().all(|host| sees(cluster, server, *host, Status::Failed))
        });
        cluster.heal();
        lead_without_harm(&mut cluster, server);
        assert!(CLIENTS.iter().all(|host| sees(&cluster, server, *host, Status::Alive)));
    }
}

#[test]
#[ignore = "slow"]
fn returned_server_does_not_deregister_an_agent_that_has_rejoined() {
    let mut cluster = with_clients(1);
    let leader = cluster.leader().unwrap();
    let server = cluster.follower();
    cluster.call(9, agent::Request::Leave);
    cluster.wait_for("the agent has left", SECOND * 15, |cluster| sees(cluster, server, 9, Status::Left));
    cluster.isolate(server);
    cluster.run(SECOND * 10);
    cluster.restart(9);
    cluster.join(9, leader);
    cluster.run(SECOND * 10);
    assert!(!is_critical(&cluster, 9));

    cluster.heal();
    lead_without_harm(&mut cluster, server);
}

#[test]
#[ignore = "slow"]
fn real_failures_are_confirmed_together_within_a_second() {
    let mut cluster = with_clients(2);
    let leader = cluster.leader().unwrap();
    for host in CLIENTS {
        cluster.power_off(host);
    }
    let mut verdicts = [None; CLIENTS.len()];
    for _ in 0..sweep(3_000, 6_000) {
        cluster.run(Duration::from_millis(10));
        for (host, verdict) in CLIENTS.into_iter().zip(&mut verdicts) {
            if sees(&cluster, leader, host, Status::Failed) && !is_critical(&cluster, host) {
                let since = *verdict.get_or_insert(cluster.now());
                assert!(cluster.now().since(since) < SECOND, "n{host} is still passing");
            }
        }
    }
    assert!(CLIENTS.iter().all(|host| is_critical(&cluster, *host)));
}

#[test]
fn server_that_returns_as_a_client_agent_loses_its_vote_and_its_service() {
    let mut cluster = three_servers(1);
    let former = cluster.follower();
    cluster.wipe(former);
    cluster.start(client(former));
    cluster.join(former, cluster.leader().unwrap());

    cluster.wait_for("the server is only a client agent", SECOND * 10, |cluster| {
        !cluster.members().0.contains(&former) && cluster.catalog()[&format!("n{former}")] == ("passing".into(), false)
    });
}
