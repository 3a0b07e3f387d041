//! Tests bootstrapping: servers that discover each other must form exactly one cluster.

use lictor_core::api::agent;
use lictor_core::api::operator::Autopilot;
use lictor_core::id::Index;
use lictor_core::io::{Input, ServerEvent};
use lictor_core::raft::Configuration;
use lictor_core::rpc::{Body, BootstrapMessage, Envelope};
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, peer_id};
use lictor_tests::sweep;

use crate::quiet::{client, expecting_server, servers_with, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND, put};

/// The file that holds a server's pledge. A pledge is a promise to be an initial member of a cluster.
const PLEDGE: &str = "agent/founding";

/// The file that lists the pledges that no longer bind a server.
const PAST_PLEDGES: &str = "agent/promised";

/// Returns the number of times that a cluster was bootstrapped.
fn bootstraps(cluster: &Cluster) -> usize {
    cluster.server_events().filter(|(_, event)| matches!(event, ServerEvent::Bootstrapped { .. })).count()
}

/// Checks that a clone of a server's virtual machine does not replace the original server. The clone knows the other
/// servers' addresses from its copy of the raft log.
#[test]
fn clone_of_a_server_does_not_replace_the_original() {
    for seed in 0..sweep(1, 4) {
        let mut cluster = three_servers(seed);
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        for original in [follower, leader] {
            cluster.start_copy(original, 9, "n9");
            cluster.join(9, 1);
            cluster.wait_for("the copy goes", SECOND * 60, |cluster| !cluster.is_running(9));
            cluster.run(SECOND * 5);
            assert_eq!(cluster.agent(leader).store().node("n9"), None, "seed {seed}");
            assert!((1..=3).all(|n| cluster.is_running(n)), "seed {seed}: an original went");
            let members = cluster.agent(cluster.leader().unwrap()).raft().members().clone();
            assert_eq!(members.address(peer_id(original)), Some(address(original)), "seed {seed}");
        }
        // The original still counts towards the quorum.
        let third = (1..=3).find(|n| ![leader, follower].contains(n)).unwrap();
        cluster.power_off(third);
        cluster.run(SECOND * 5);
        assert_eq!(cluster.put_at(follower, "a", "1"), DONE, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn clone_of_a_client_agent_leaves_no_node_in_the_catalog() {
    for seed in 0..sweep(2, 8) {
        let mut cluster = three_servers(seed);
        cluster.start(client(4));
        cluster.join(4, 1);
        cluster.run(SECOND * 10);
        cluster.start_copy(4, 9, "n9");
        cluster.join(9, 1 + seed % 4);
        cluster.wait_for("the copy stops", SECOND * 60, |cluster| {
            assert_eq!(cluster.agent(1).store().node("n9"), None, "seed {seed}");
            !cluster.is_running(9)
        });
        cluster.run(SECOND * 5);
        let names: Vec<_> = cluster.agent(1).store().nodes().map(|node| node.name.clone()).collect();
        assert_eq!(names, ["n1", "n2", "n3", "n4"], "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn clone_with_the_same_name_does_not_change_the_original_node() {
    for seed in 0..sweep(1, 8) {
        let mut cluster = three_servers(seed);
        cluster.start(client(4));
        cluster.join(4, 1);
        cluster.run(SECOND * 70);
        let original = cluster.agent(1).store().node("n4").unwrap().clone();
        cluster.start_copy(4, 9, "n4");
        cluster.join(9, 1 + seed % 4);
        cluster.wait_for("the copy stops", SECOND * 60, |cluster| !cluster.is_running(9));
        cluster.run(SECOND * 5);
        assert_eq!(cluster.agent(1).store().node("n4"), Some(&original), "seed {seed}");
    }
}

/// Restarts all servers, which meet the clone n9 before its original n4. Returns after the election, with n4 still cut off,
/// and with the index at which its node was created.
fn elect_leader_that_knows_only_the_clone(seed: u64) -> (Cluster, Option<Index>) {
    let mut cluster = three_servers(seed);
    cluster.start(client(4));
    cluster.join(4, 1);
    cluster.run(SECOND * 70);
    let created = node_created(&cluster, "n4");
    assert!(created.is_some(), "seed {seed}");

    cluster.isolate(4);
    (1..=3).for_each(|n| cluster.power_off(n));
    cluster.start_copy(4, 9, "n9");
    cluster.power_on(1);
    cluster.wait_for("the clone joins", SECOND * 10, |cluster| cluster.agent(1).gossip().member("n9").is_some());
    (2..=3).for_each(|n| cluster.power_on(n));
    let leader = cluster.run_until_leader();
    assert!(cluster.agent(leader).gossip().member("n9").is_some(), "seed {seed}");
    (cluster, created)
}

fn node_created(cluster: &Cluster, name: &str) -> Option<Index> {
    cluster.agent(cluster.leader().unwrap()).store().node(name).map(|node| node.create_index)
}

#[test]
#[ignore = "slow"]
fn leader_that_meets_a_clone_first_keeps_the_node_of_the_original() {
    for seed in 0..sweep(2, 8) {
        let (mut cluster, created) = elect_leader_that_knows_only_the_clone(seed);
        cluster.power_off(9);
        cluster.run(SECOND / 5);
        cluster.heal();
        cluster.run(SECOND * 70);
        assert_eq!(node_created(&cluster, "n4"), created, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn former_node_of_an_agent_that_was_renamed_and_moved_goes_soon_after_a_restart() {
    for seed in 0..sweep(2, 8) {
        let (mut cluster, _) = elect_leader_that_knows_only_the_clone(seed);
        cluster.power_off(4);
        cluster.run(SECOND * 2);
        assert_eq!(["n4", "n9"].map(|name| node_created(&cluster, name).is_some()), [false, true], "seed {seed}");
    }
}

#[test]
fn renamed_agent_leaves_no_node_with_its_former_name() {
    let mut cluster = three_servers(1);
    cluster.start(client(4));
    cluster.join(4, 1);
    cluster.run(SECOND * 10);
    cluster.power_off(4);
    cluster.start(lictor_core::config::Config { name: "renamed".to_owned(), ..client(4) });
    cluster.join(4, 1);
    cluster.wait_for("only the new name is in the catalog", SECOND * 90, |cluster| {
        ["n4", "renamed"].map(|name| cluster.agent(1).store().node(name).is_some()) == [false, true]
    });
}

#[test]
fn candidate_gets_the_vote_of_a_server_that_does_not_know_it() {
    // Autopilot would otherwise remove the silent server before it promotes the new one.
    let autopilot = Autopilot { cleanup_dead_servers: false, ..Autopilot::default() };
    let mut cluster = servers_with(1, 3, |config| config.autopilot = Some(autopilot.clone()));
    let (leader, behind) = (cluster.leader().unwrap(), cluster.follower());
    let third = (1..=3).find(|n| ![leader, behind].contains(n)).unwrap();
    // The server `behind` stays a member, but never learns about the new server.
    cluster.cut(leader, behind);
    cluster.start(expecting_server(4, 3));
    cluster.join(4, leader);
    cluster.wait_for("the new server votes", SECOND * 60, |cluster| cluster.members().0.len() == 4);
    cluster.run(SECOND);
    cluster.power_off(behind);
    // Only the new server receives this entry, so it will refuse to vote for any other server.
    cluster.power_off(third);
    cluster.call(leader, put("a", "1"));
    cluster.run(SECOND / 10);
    cluster.power_off(leader);
    cluster.restart(behind);
    cluster.restart(third);
    assert!(!cluster.agent(behind).raft().members().is_member(peer_id(4)));
    cluster.wait_for("the new server leads", SECOND * 30, |cluster| cluster.leader() == Some(4));
}

#[test]
fn three_servers_bootstrap_once_all_have_joined() {
    let mut cluster = Cluster::new(1);
    (1..=3).for_each(|n| cluster.start(expecting_server(n, 3)));
    cluster.join(2, 1);
    cluster.run(SECOND * 20);
    assert!(cluster.agents().all(|(_, agent)| agent.raft().is_blank()), "two are not three");
    cluster.join(3, 2);
    assert!(cluster.run_until(SECOND * 5, |cluster| cluster.leader().is_some()), "no leader");
    cluster.run(SECOND * 2);
    assert_eq!((bootstraps(&cluster), cluster.members()), (1, (vec![1, 2, 3], vec![])));
    assert_eq!(cluster.put_at(3, "a", "1"), DONE);
    assert!((1..=3).all(|n| !cluster.has_file(n, PLEDGE)), "the log says it now");
}

#[test]
fn server_expecting_one_bootstraps_alone() {
    let mut cluster = Cluster::new(1);
    cluster.start(expecting_server(1, 1));
    assert!(cluster.run_until(SECOND, |cluster| cluster.leader().is_some() && cluster.catalog().len() == 1));
    assert!(cluster.now() < lictor_core::time::Instant::from_millis(100), "at once");
}

#[test]
fn lossy_network_only_delays_bootstrap() {
    for seed in 0..sweep(2, 8) {
        let mut cluster = Cluster::new(seed);
        cluster.set_packet_loss(33);
        (1..=3).for_each(|n| cluster.start(expecting_server(n, 3)));
        cluster.join(2, 1);
        cluster.join(3, 1);
        for _ in 0..20 {
            if cluster.run_until(SECOND * 5, |cluster| cluster.leader().is_some()) {
                break;
            }
            cluster.join(2, 1);
            cluster.join(3, 1);
        }
        assert_eq!((bootstraps(&cluster), cluster.clusters().len()), (1, 1), "seed {seed}");
    }
}

/// Checks that a partial partition never bootstraps two clusters. Two pairs of servers are cut off from each other, but
/// both can reach server 3. Either pair reaches the expected count of three servers by including server 3.
#[test]
#[ignore = "slow"]
fn partial_views_never_bootstrap_two_clusters() {
    for seed in 0..sweep(1, 8) {
        let mut cluster = Cluster::new(seed);
        (1..=5).for_each(|n| cluster.start(expecting_server(n, 3)));
        cluster.partition(&[1, 2], &[4, 5]);
        cluster.set_packet_loss(25);
        for (n, other) in [(1, 2), (4, 5), (3, 1), (3, 4), (2, 3), (5, 3)] {
            cluster.join(n, other);
        }
        cluster.run(SECOND * 10);
        assert!(cluster.clusters().len() <= 1, "seed {seed}: {:?}", cluster.clusters());
        cluster.heal();
        cluster.set_packet_loss(0);
        cluster.join(1, 4);
        cluster.join(2, 5);
        assert!(cluster.run_until(SECOND * 90, |cluster| cluster.leader().is_some()), "seed {seed}: no cluster");
        cluster.run(SECOND * sweep(45, 90));
        assert_eq!((bootstraps(&cluster), cluster.clusters().len()), (1, 1), "seed {seed}");
        assert_eq!(cluster.members().0, [1, 2, 3, 4, 5], "seed {seed}");
    }
}

#[test]
fn mismatched_expectations_prevent_bootstrap() {
    let mut cluster = Cluster::new(1);
    cluster.start(expecting_server(1, 3));
    cluster.start(expecting_server(2, 3));
    cluster.start(expecting_server(3, 2));
    cluster.join(2, 1);
    cluster.join(3, 1);
    cluster.run(SECOND * 30);
    assert_eq!(bootstraps(&cluster), 0);
    let mismatches = cluster.server_events().filter(|(_, event)| matches!(event, ServerEvent::ExpectMismatch { .. }));
    assert_eq!(mismatches.count(), 3, "{:?}", cluster.notices());
    let mut alone = expecting_server(4, 0);
    alone.settings.bootstrap = true;
    cluster.start(alone);
    cluster.join(4, 1);
    cluster.run(SECOND * 5);
    assert_eq!(bootstraps(&cluster), 0);
}

/// Checks that a server keeps its promise to join a proposed cluster after the proposer has crashed. The server cannot
/// know whether the cluster was bootstrapped before the crash. The promise therefore holds until the proposer is
/// removed with `force-leave`.
#[test]
fn pledge_lasts_until_its_bootstrapper_is_forced_out() {
    let mut cluster = Cluster::new(1);
    (1..=3).for_each(|n| cluster.start(expecting_server(n, 3)));
    // Server 2 receives the proposal, but its reply is lost.
    cluster.cut(2, 1);
    cluster.join(2, 3);
    cluster.join(1, 3);
    assert!(cluster.run_until(SECOND * 20, |cluster| cluster.has_file(2, PLEDGE)));
    cluster.power_off(1);
    cluster.heal();
    cluster.restart(2);
    cluster.start(expecting_server(4, 3));
    cluster.join(2, 3);
    cluster.join(4, 3);
    cluster.run(SECOND * 60);
    assert_eq!(cluster.clusters().len(), 0);
    assert!(cluster.has_file(2, PLEDGE));
    let gone = agent::Request::ForceLeave { node: "n1".into(), prune: false };
    assert_eq!(cluster.ask(3, gone), DONE);
    assert!(cluster.run_until(SECOND * 20, |cluster| cluster.leader().is_some()), "{:?}", cluster.notices());
    cluster.run(SECOND * 2);
    assert_eq!((bootstraps(&cluster), cluster.members().0), (1, vec![2, 3, 4]));
}

/// Checks that a cluster survives the loss of its proposer although one founder has no log entry yet.
#[test]
fn founder_without_a_log_still_votes_after_the_bootstrapper_is_gone() {
    let mut cluster = Cluster::new(1);
    (1..=3).for_each(|n| cluster.start(expecting_server(n, 3)));
    cluster.join(2, 1);
    cluster.join(3, 1);
    assert!(cluster.run_until(SECOND * 20, |cluster| bootstraps(cluster) == 1));
    cluster.isolate(3);
    let leader = cluster.run_until_leader();
    assert_eq!(cluster.put_at(leader, "a", "1"), DONE);

    cluster.power_off(2);
    cluster.power_off(1);
    cluster.heal();
    cluster.run(SECOND * 60);
    assert_eq!(cluster.ask(3, agent::Request::ForceLeave { node: "n1".into(), prune: false }), DONE);
    cluster.wait_for("the pledge ends", SECOND * 60, |cluster| !cluster.has_file(3, PLEDGE));
    cluster.run(SECOND);
    cluster.restart(3);
    assert!(cluster.agent(3).raft().is_blank() && cluster.has_file(3, PAST_PLEDGES));

    cluster.power_on(2);
    cluster.wait_for("the founders elect a leader", SECOND * 60, |cluster| cluster.leader() == Some(2));
    assert_eq!(cluster.get("a"), Ok(Some("1".to_owned())));
    cluster.wait_for("the log replaces the pledges", SECOND * 5, |cluster| !cluster.has_file(3, PAST_PLEDGES));
    assert_eq!(bootstraps(&cluster), 1);
}

#[test]
fn restarted_bootstrapper_starts_over() {
    let mut cluster = Cluster::new(1);
    (1..=3).for_each(|n| cluster.start(expecting_server(n, 3)));
    cluster.cut(2, 1);
    cluster.join(2, 3);
    cluster.join(1, 3);
    assert!(cluster.run_until(SECOND * 20, |cluster| cluster.has_file(2, PLEDGE)));
    cluster.restart(1);
    cluster.heal();
    cluster.join(1, 3);
    assert!(cluster.run_until(SECOND * 90, |cluster| cluster.leader().is_some()), "{:?}", cluster.notices());
    cluster.run(SECOND * 2);
    assert_eq!((bootstraps(&cluster), cluster.members().0), (1, vec![1, 2, 3]));
}

#[test]
#[ignore = "slow"]
fn existing_cluster_prevents_bootstrap() {
    let mut cluster = three_servers(1);
    // Server 4 has the lowest ID of the new servers, and cannot reach the existing cluster at first.
    (4..=6).for_each(|n| cluster.start(expecting_server(n, 3)));
    cluster.partition(&[4, 5], &[1, 2, 3]);
    cluster.join(6, 1);
    cluster.run(SECOND * 2);
    cluster.join(4, 6);
    cluster.join(5, 6);
    cluster.run(SECOND * 20);
    cluster.heal();
    assert!(cluster.run_until(SECOND * 120, |cluster| cluster.leader().is_some() && cluster.members().0.len() == 6));
    assert_eq!((bootstraps(&cluster), cluster.clusters().len()), (1, 1));
}

/// Checks that a server keeps its pledge (its promise to join a proposed cluster) when an old, withdrawn proposal
/// arrives late.
#[test]
fn pledge_survives_an_outdated_proposal() {
    let mut cluster = Cluster::new(1);
    (1..=3).for_each(|n| cluster.start(expecting_server(n, 3)));
    cluster.partition(&[1], &[3]);
    cluster.join(2, 1);
    cluster.join(3, 2);
    assert!(cluster.run_until(SECOND * 20, |cluster| cluster.has_file(2, PLEDGE)), "no pledge");
    cluster.run(SECOND);
    let members = (1..=3).map(|n| (peer_id(n), address(n)));
    let late = Envelope {
        from: peer_id(1),
        to: peer_id(2),
        address: address(1),
        cluster: lictor_core::wire::cluster_tag("dc1"),
        body: Body::Bootstrap(BootstrapMessage::Proposed { number: 77, configuration: Configuration::new(members) }),
        knows: lictor_core::protocol::Protocol::NEWEST,
        reads: lictor_core::protocol::Protocol::NEWEST,
    };
    cluster.input(2, Input::Packet(late.into()));
    for _ in 0..30 {
        assert!(cluster.has_file(2, PLEDGE), "the bootstrapper still counts on it");
        cluster.run(SECOND / 10);
    }
    cluster.heal();
    assert!(cluster.run_until(SECOND * 20, |cluster| cluster.leader().is_some()), "no cluster");
}
