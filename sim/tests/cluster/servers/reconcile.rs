//! Tests reconciliation, in which the leader updates the raft membership and the catalog to match the gossip pool.

use std::collections::BTreeMap;

use lictor_core::api::agent::{self, ServiceDefinition};
use lictor_core::api::catalog::{self, Node, Registration};
use lictor_core::config::Config;
use lictor_core::gossip::{Member, Status};
use lictor_core::io::ServerEvent;
use lictor_core::rng::Rng;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;
use lictor_tests::sweep;

use crate::quiet::{client, expecting_server, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND};

fn nodes(servers: &[u64], clients: &[u64]) -> BTreeMap<String, (String, bool)> {
    let node = |n: &u64, serves| (format!("n{n}"), ("passing".to_owned(), serves));
    servers.iter().map(|n| node(n, true)).chain(clients.iter().map(|n| node(n, false))).collect()
}

#[test]
fn late_server_is_promoted_and_departed_server_is_removed() {
    let mut cluster = three_servers(1);
    cluster.start(expecting_server(4, 3));
    cluster.start(client(9));
    cluster.join(4, 1);
    cluster.join(9, 2);
    assert!(cluster.run_until(SECOND * 3, |cluster| cluster.members() == (vec![1, 2, 3], vec![4])), "not added");
    assert!(cluster.run_until(SECOND * 15, |cluster| cluster.members().0 == [1, 2, 3, 4]), "not promoted");
    assert_eq!(cluster.catalog(), nodes(&[1, 2, 3, 4], &[9]));
    let leaver = cluster.follower();
    cluster.call(leaver, agent::Request::Leave);
    cluster.run(SECOND * 12);
    cluster.power_off(leaver);
    let stay: Vec<u64> = (1..=4).filter(|n| *n != leaver).collect();
    assert!(cluster.run_until(SECOND * 20, |cluster| cluster.leader().is_some() && cluster.members().0 == stay));
    assert_eq!(cluster.catalog(), nodes(&stay, &[9]));
    assert_eq!(cluster.put_at(9, "a", "1"), DONE);
}

#[test]
fn failed_agent_is_critical_until_it_recovers() {
    let mut cluster = three_servers(1);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 3);
    let failing = cluster.follower();
    for n in [failing, 9] {
        let name = format!("n{n}");
        cluster.isolate(n);
        let is = |state: &'static str| {
            let name = name.clone();
            move |cluster: &Cluster| cluster.leader().is_some_and(|_| cluster.catalog()[&name].0 == state)
        };
        assert!(cluster.run_until(SECOND * 40, is("critical")), "{name} is {:?}", cluster.catalog());
        assert_eq!(cluster.members().0, [1, 2, 3], "autopilot decides about that");
        cluster.heal();
        assert!(cluster.run_until(SECOND * 60, is("passing")), "{name} is {:?}", cluster.catalog());
    }
}

#[test]
fn second_bootstrap_server_is_not_added() {
    let mut cluster = Cluster::new(1);
    for n in [1, 2] {
        let mut config = expecting_server(n, 0);
        config.settings.bootstrap = true;
        if n == 1 {
            config.bootstrap = Some(lictor_core::raft::Configuration::new([(config.id, config.address)]));
        }
        cluster.start(config);
    }
    cluster.run(SECOND);
    cluster.join(2, 1);
    cluster.run(SECOND * 150);
    assert_eq!(cluster.members(), (vec![1], vec![]));
    let second = ServerEvent::SecondBootstrap { name: "n2".into() };
    assert_eq!(cluster.server_events().filter(|told| *told == (1, &second)).count(), 1);
}

/// Checks that a wiped server can rejoin at its old address with a new ID. The new ID must replace the old ID in the
/// raft configuration.
#[test]
fn wiped_server_replaces_its_old_id() {
    let mut cluster = three_servers(1);
    let wiped = cluster.follower();
    cluster.wipe(wiped);
    cluster.run(SECOND * 3);
    let mut replacement = expecting_server(wiped, 3);
    replacement.id = peer_id(7);
    cluster.start(replacement);
    cluster.join(wiped, cluster.leader().unwrap());
    let mut want: Vec<u64> = (1..=3).filter(|n| *n != wiped).collect();
    want.push(7);
    assert!(cluster.run_until(SECOND * 120, |cluster| cluster.leader().is_some() && cluster.members().0 == want));
    assert_eq!(cluster.catalog().len(), 3);
}

/// Checks that a wiped server can return at its old address with a new name and ID. The leader must add it as soon as
/// the old member is marked as failed, without waiting for the next full reconciliation.
#[test]
fn wiped_server_that_moves_at_once_is_found_at_its_new_address() {
    let mut cluster = three_servers(1);
    cluster.run(SECOND * 5);
    let (leader, wiped) = (cluster.leader().unwrap(), cluster.follower());
    cluster.wipe(wiped);
    cluster.start(expecting_server(wiped, 3));
    let moved = cluster.move_host(wiped);
    cluster.join(wiped, leader);
    cluster.wait_for("the leader uses the new address", SECOND * 20, |cluster| {
        cluster.leading_agent().raft().members().address(peer_id(wiped)).is_some_and(|known| known.ip() == moved.ip())
    });
}

/// Starts three servers, of which one is dead. Another answers the leader, but gossip reports that it has left. Returns
/// the leader, the dead server and the needed one.
fn with_needed_voter_that_has_left(seed: u64) -> (Cluster, [u64; 3]) {
    let mut cluster = three_servers(seed);
    let leader = cluster.run_until_leader();
    let [dead, needed] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.drop_gossip(needed);
    cluster.run(SECOND * 5);
    cluster.power_off(dead);
    cluster.run(SECOND * 5);

    let name = format!("n{needed}");
    cluster.wait_for("gossip reports the failure", SECOND * 120, |cluster| {
        cluster.agent(leader).gossip().member(&name).is_some_and(|member| member.status() == Status::Failed)
    });
    cluster.ask(leader, agent::Request::ForceLeave { node: name, prune: false }).unwrap();
    cluster.run(SECOND * 10);
    assert_eq!(cluster.members().0, [1, 2, 3]);
    assert_eq!(cluster.put_at(leader, "a", "1"), DONE);
    (cluster, [leader, dead, needed])
}

#[test]
fn removal_of_a_needed_voter_waits_until_the_others_have_a_quorum() {
    let (mut cluster, [_, dead, needed]) = with_needed_voter_that_has_left(1);
    cluster.power_on(dead);
    let others: Vec<u64> = (1..=3).filter(|n| *n != needed).collect();
    assert!(cluster.run_until(SECOND * 5, |cluster| cluster.leader().is_some() && cluster.members().0 == others));
}

#[test]
fn deferred_removal_does_not_block_a_replacement() {
    let (mut cluster, [leader, ..]) = with_needed_voter_that_has_left(2);
    cluster.start(expecting_server(4, 3));
    cluster.join(4, leader);
    assert!(cluster.run_until(SECOND * 60, |cluster| cluster.leader().is_some() && cluster.members().0 == [leader, 4]));
    assert_eq!(cluster.put_at(leader, "a", "2"), DONE);
}

#[test]
fn renamed_server_takes_over_its_address() {
    let mut cluster = three_servers(1);
    let wiped = cluster.follower();
    cluster.wipe(wiped);
    let mut replacement = expecting_server(wiped, 3);
    (replacement.id, replacement.name) = (peer_id(7), "n7".to_owned());
    cluster.start(replacement);
    cluster.join(wiped, cluster.leader().unwrap());
    let mut want: Vec<u64> = (1..=3).filter(|n| *n != wiped).collect();
    want.push(7);
    assert!(cluster.run_until(SECOND * 40, |cluster| cluster.leader().is_some() && cluster.members().0 == want));
}

/// Checks that the leader adds a pruned server back to raft when it rejoins, without waiting for the next full
/// reconciliation.
///
/// This case is easy to miss. The leader remembers the gossip message that pruned the server, so the server rejoins
/// with the status "leaving". The server then refutes that message, but gossip emits no event for the refutation.
#[test]
#[ignore = "slow"]
fn pruned_server_is_added_again_after_a_restart() {
    let mut rejoined_as_leaving = 0;
    for seed in 0..4 {
        let mut cluster = three_servers(seed);
        let (leader, pruned) = (cluster.leader().unwrap(), cluster.follower());
        let name = format!("n{pruned}");
        let status = |cluster: &Cluster| cluster.agent(leader).gossip().member(&name).map(Member::status);
        let is_in_raft = |cluster: &Cluster| cluster.agent(leader).raft().members().is_member(peer_id(pruned));

        cluster.power_off(pruned);
        cluster.wait_for("the server has failed", SECOND * 40, |cluster| status(cluster) == Some(Status::Failed));
        assert_eq!(cluster.ask(leader, agent::Request::ForceLeave { node: name.clone(), prune: true }), DONE);
        cluster.run(SECOND * 5);
        assert_eq!((status(&cluster), is_in_raft(&cluster)), (None, false), "seed {seed}");

        cluster.power_on(pruned);
        cluster.join(pruned, leader);
        assert!(cluster.run_until(SECOND * 5, |cluster| status(cluster).is_some()), "seed {seed}: no rejoin");
        rejoined_as_leaving += u32::from(status(&cluster) == Some(Status::Leaving));
        assert!(cluster.run_until(SECOND * 5, is_in_raft), "seed {seed}: the server was not added to raft");
    }
    assert!(rejoined_as_leaving > 0, "the server never rejoined with the status leaving");
}

/// After any sequence of joins and failures, the catalog matches the gossip pool and the log stops growing.
#[test]
#[ignore = "slow"]
fn catalog_converges_and_then_stops_changing() {
    for seed in 0..sweep(1, 4) {
        let mut rng = Rng::seeded(seed);
        let mut cluster = three_servers(seed);
        for n in 10..14 {
            cluster.start(client(n));
            cluster.join(n, 1 + rng.below(3));
        }
        for _ in 0..sweep(6, 12) {
            cluster.run(rng.duration(SECOND / 10, SECOND * 8));
            let n = 10 + rng.below(4);
            match rng.below(4) {
                0 => drop(cluster.is_running(n).then(|| cluster.call(n, agent::Request::Leave))),
                1 => cluster.isolate(n),
                2 => cluster.heal(),
                _ => {
                    cluster.wipe(n);
                    cluster.run(SECOND);
                    cluster.start(client(n));
                    cluster.join(n, 1 + rng.below(3));
                }
            }
        }
        cluster.heal();
        cluster.run(SECOND * sweep(60, 120));
        let leader = cluster.leader().expect("there is a leader");
        let pool = cluster.agent(leader).gossip().members().filter(|member| member.status() != Status::Left);
        let want: BTreeMap<String, (String, bool)> = pool
            .map(|member| {
                let state = if member.status().is_live() { "passing" } else { "critical" };
                (member.name.to_string(), (state.to_owned(), member.tags["role"] == "consul"))
            })
            .collect();
        assert_eq!(cluster.catalog(), want, "seed {seed}");
        let index = cluster.last_index();
        cluster.run(SECOND * sweep(65, 130));
        assert!(cluster.log_after(index).is_empty(), "seed {seed}: {:?}", cluster.log_after(index));
    }
}

/// Checks that the departed member `Web` does not affect the catalog entry of the live member `web`. The catalog
/// ignores case, so both names refer to one node. The gossip pool treats them as two members, and still remembers the
/// departed member.
#[test]
#[ignore = "slow"]
fn departed_node_does_not_affect_one_whose_name_differs_in_case() {
    for leaves in [true, false] {
        let mut cluster = three_servers(1);
        cluster.start(Config { name: "Web".into(), ..client(8) });
        cluster.join(8, 1);
        cluster.run(SECOND * 3);
        assert_eq!(cluster.catalog()["Web"].0, "passing");
        if leaves {
            cluster.call(8, agent::Request::Leave);
            cluster.run(SECOND * 12);
        } else {
            cluster.power_off(8);
            cluster.run(SECOND * 30);
            assert_eq!(cluster.catalog()["Web"].0, "critical");
        }
        cluster.start(Config { name: "web".into(), ..client(9) });
        cluster.join(9, 1);
        cluster.run(SECOND * 3);
        for _ in 0..sweep(65, 200) {
            let nodes = cluster.catalog();
            assert_eq!(nodes.len(), 4, "{nodes:?}");
            assert_eq!(nodes["web"].0, "passing", "it is there, even if another has left: {leaves}");
            cluster.run(SECOND);
        }
    }
}

/// Returns the first registration that an agent sends for its node. The node has no serf check yet.
fn first_registration(n: u64) -> catalog::Request {
    let (name, address) = (format!("n{n}"), format!("10.0.0.{n}"));
    let node = Node { name, id: peer_id(n).0.to_string(), address, ..Node::default() };
    catalog::Request::Register(Box::new(Registration { node, service: None, checks: Vec::new() }))
}

/// Checks that the leader fails an agent's catalog node if only the saved member lists have that agent. To reach this
/// state, all hosts lose power right after the agent first registers, and the agent's disk is wiped.
#[test]
#[ignore = "slow"]
fn node_of_an_agent_unknown_to_gossip_is_failed() {
    let mut cluster = three_servers(1);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 3);
    let leader = cluster.leader().unwrap();
    let nothing = catalog::Deregistration { node: "n9".into(), ..catalog::Deregistration::default() };
    assert_eq!(cluster.ask(leader, catalog::Request::Deregister(nothing)), DONE);
    assert_eq!(cluster.ask(leader, first_registration(9)), DONE);
    cluster.wipe(9);
    for n in 1..=3 {
        cluster.power_off(n);
    }
    for n in 1..=3 {
        cluster.restart(n);
    }
    assert!(
        cluster.run_until(SECOND * 10, |cluster| cluster.leader().is_some() && cluster.catalog().contains_key("n9"))
    );
    assert!(
        cluster.run_until(SECOND * 45, |cluster| cluster.catalog()["n9"].0 == "critical"),
        "{:?}",
        cluster.catalog()
    );
}

/// Checks that a delayed registration cannot bring back a node whose agent has left. The registration recreates the
/// node at first, but the leader must remove the node again.
#[test]
fn late_registration_does_not_revive_a_departed_node() {
    let mut cluster = three_servers(1);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 3);
    cluster.call(9, agent::Request::Leave);
    assert!(cluster.run_until(SECOND * 10, |cluster| !cluster.is_running(9)), "it does not leave");
    assert!(cluster.run_until(SECOND * 10, |cluster| !cluster.catalog().contains_key("n9")), "it was not removed");
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.ask(leader, first_registration(9)), DONE);
    assert!(cluster.catalog().contains_key("n9"));
    assert!(cluster.run_until(SECOND * 10, |cluster| !cluster.catalog().contains_key("n9")), "{:?}", cluster.catalog());
}

/// Checks that an agent discards its unsynced registrations if it leaves while there is no leader. They must not reach
/// the catalog later.
#[test]
fn departed_agent_does_not_sync_unsent_changes() {
    let mut cluster = three_servers(1);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 3);
    cluster.partition(&[1], &[2, 3]);
    cluster.partition(&[2], &[3]);
    assert!(cluster.run_until(SECOND * 10, |cluster| cluster.leader().is_none()), "somebody still leads");
    let service = ServiceDefinition { name: "web".into(), ..ServiceDefinition::default() };
    assert_eq!(cluster.ask(9, agent::Request::RegisterService(Box::new(service))), DONE);
    cluster.run(SECOND);
    let index = cluster.agent(1).raft().log().last().index;
    cluster.call(9, agent::Request::Leave);
    cluster.heal();
    assert!(cluster.run_until(SECOND * 15, |cluster| !cluster.is_running(9) && cluster.leader().is_some()));
    cluster.run(SECOND * 3);
    let said = cluster.log_after(index);
    assert!(!said.iter().any(|command| command.contains("web")), "{said:?}");
    assert!(said.iter().any(|command| command.contains("n9")), "it was not removed: {said:?}");
}
