//! Tests clusters that form and shrink without an operator: passive servers, the last voter, and ephemeral agents.

use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::api::operator::Autopilot;
use lictor_core::gossip::Status;
use lictor_sim::Cluster;
use lictor_tests::sweep;

use crate::quiet::{client, expecting_server, servers_with, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND};

/// Starts and joins servers with these values of `bootstrap_expect`.
fn expecting(values: &[u32]) -> Cluster {
    let mut cluster = Cluster::new(1);
    for (n, value) in (1..).zip(values) {
        cluster.start(expecting_server(n, *value));
    }
    (2..=values.len() as u64).for_each(|n| cluster.join(n, 1));
    cluster.run(SECOND * 12);
    cluster
}

/// Returns a cluster with the voters 1 to `count`, and as many non-voters that autopilot would not promote for an hour.
fn with_non_voters(seed: u64, count: u32) -> Cluster {
    let autopilot = Autopilot { server_stabilization_time: SECOND * 3_600, ..Autopilot::default() };
    let mut cluster = servers_with(seed, count, |config| config.autopilot = Some(autopilot.clone()));
    for n in (count + 1..=count * 2).map(u64::from) {
        cluster.start(expecting_server(n, 0));
        cluster.join(n, 1);
    }
    cluster.run(SECOND * 5);
    assert_eq!(cluster.members().1.len(), count as usize);
    cluster
}

/// Returns three servers with the client agent 8, and the client agent 9 with a reconnect timeout of ten seconds.
fn with_ephemeral_agent() -> Cluster {
    let mut cluster = three_servers(1);
    (8..=9).for_each(|n| cluster.start(client(n)));
    cluster.restart_with_reconnect_timeout(9, SECOND * 10);
    (8..=9).for_each(|n| cluster.join(n, 1));
    cluster.run(SECOND * 10);
    cluster
}

fn is_removed(cluster: &Cluster) -> bool {
    let mut others = cluster.agents().filter(|(n, _)| *n != 9);
    others.all(|(_, agent)| agent.gossip().listed_member("n9").is_none() && agent.store().node("n9").is_none())
}

#[test]
fn one_value_is_enough_for_a_full_count() {
    for (values, clusters) in [([3, 0, 0], 1), ([0, 0, 3], 1), ([0, 4, 0], 0), ([0, 0, 0], 0), ([3, 4, 0], 0)] {
        assert_eq!(expecting(&values).clusters().len(), clusters, "{values:?}");
    }
}

#[test]
fn new_servers_found_nothing_beside_a_passive_survivor() {
    let mut cluster = expecting(&[3, 0, 0]);
    (1..=2).for_each(|n| cluster.power_off(n));
    cluster.run(SECOND * 30);
    for node in ["n1", "n2"] {
        assert_eq!(cluster.ask(3, Request::ForceLeave { node: node.into(), prune: true }), DONE);
    }
    for (n, value) in [(4, 3), (5, 0), (6, 0)] {
        cluster.start(expecting_server(n, value));
        cluster.join(n, 3);
    }
    cluster.run(SECOND * 20);
    assert!((4..=6).all(|n| cluster.agent(n).raft().is_blank()));
}

#[test]
fn passive_leader_removes_spare_dead_voters() {
    let mut cluster = expecting(&[3, 0, 0, 0, 0]);
    assert!(cluster.run_until(SECOND * 30, |cluster| cluster.members().0.len() == 5));
    (1..=2).for_each(|n| cluster.power_off(n));
    assert!(cluster.run_until(SECOND * 60, |cluster| cluster.leader().is_some() && cluster.members().0 == [3, 4, 5]));
}

#[test]
#[ignore = "slow"]
fn voters_that_leave_together_or_in_turn_promote_a_successor() {
    for seed in 0..sweep(1, 6) {
        for pause in sweep(vec![0, 12], vec![0, 1, 12, 40]).into_iter().map(|tenths| SECOND * tenths / 10) {
            let mut cluster = with_non_voters(seed, 3);
            for n in 1..=3 {
                cluster.call(1 + (n + seed) % 3, Request::Leave);
                cluster.run(pause);
            }
            assert!(cluster.run_until(SECOND * 12, |cluster| (1..=3).all(|n| !cluster.is_running(n))));
            cluster.run(SECOND * 3);
            assert_eq!(cluster.put_at(4, "a", "1"), DONE, "seed {seed}, {pause:?}");
        }
    }
}

#[test]
fn last_voter_stays_until_a_non_voter_catches_up() {
    let mut cluster = with_non_voters(1, 1);
    cluster.drop_rpc(2);
    let refusal = cluster.ask(1, Request::Leave).unwrap_err().to_string();
    assert!(refusal.contains("last voter") && refusal.contains("n2"), "{refusal}");
    assert_eq!(cluster.put_at(1, "a", "1"), DONE);

    cluster.heal();
    assert_eq!(cluster.ask(1, Request::Leave), DONE);
    assert_eq!(cluster.put_at(2, "a", "2"), DONE);
}

#[test]
fn voters_and_non_voters_can_all_leave_together() {
    let mut cluster = with_non_voters(1, 3);
    for n in 1..=6 {
        cluster.call(n, Request::Leave);
    }
    assert!(cluster.run_until(SECOND * 14, |cluster| cluster.agents().count() == 0));
}

#[test]
#[ignore = "slow"]
fn ephemeral_agent_is_removed_after_its_timeout_and_returns_by_itself() {
    let mut cluster = with_ephemeral_agent();
    cluster.isolate(9);
    assert!(cluster.run_until(SECOND * 30, |cluster| cluster.catalog()["n9"].0 == "critical"));
    assert!(!cluster.run_until(SECOND * 9, |cluster| !cluster.catalog().contains_key("n9")));
    assert!(cluster.run_until(SECOND * 5, is_removed));

    cluster.run(SECOND * sweep(30, 90));
    cluster.heal();
    assert!(cluster.run_until(SECOND * 45, |cluster| {
        cluster.catalog().get("n9").is_some_and(|node| node.0 == "passing")
            && cluster.agent(1).gossip().member("n9").is_some_and(|member| member.status() == Status::Alive)
    }));
}

#[test]
#[ignore = "slow"]
fn paused_agent_registers_its_services_again_soon_after_its_removal() {
    let mut cluster = with_ephemeral_agent();
    let service = ServiceDefinition { name: "web".to_owned(), ..ServiceDefinition::default() };
    cluster.ask(9, Request::RegisterService(Box::new(service))).unwrap();
    cluster.run(SECOND);
    cluster.pause(9, SECOND * 30);
    cluster.run(SECOND * 29);
    assert!(is_removed(&cluster));
    assert!(cluster.run_until(SECOND * 10, |cluster| cluster.agent(1).store().services_of("n9").count() == 1));
}

#[test]
#[ignore = "slow"]
fn agent_that_was_down_during_a_removal_forgets_the_member_too() {
    let mut cluster = with_ephemeral_agent();
    (8..=9).for_each(|n| cluster.power_off(n));
    assert!(cluster.run_until(SECOND * 45, is_removed));
    cluster.run(SECOND * 10);
    assert!(cluster.catalog().contains_key("n8"), "an agent without the setting stays");
    cluster.power_on(8);
    assert!(cluster.run_until(SECOND * 65, is_removed));
}

#[test]
#[ignore = "slow"]
fn leader_without_gossip_removes_no_ephemeral_agent() {
    let mut cluster = with_ephemeral_agent();
    (1..=3).for_each(|n| cluster.drop_gossip(n));
    assert!(!cluster.run_until(SECOND * sweep(60, 300), |cluster| cluster.agent(1).store().node("n9").is_none()));
}
