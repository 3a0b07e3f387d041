//! Bootstrap: servers that find each other form one cluster, and never two.

use lictor_core::api::agent;
use lictor_core::io::{Input, ServerEvent};
use lictor_core::raft::Configuration;
use lictor_core::rpc::{Body, BootstrapMessage, Envelope};

use crate::world::{DONE, SECOND, World, address, expecting_server, peer_id, put};

/// The file that holds a server's promise to be an initial member of a cluster.
const PLEDGE: &str = "agent/founding";

/// How often a cluster was bootstrapped.
fn bootstraps(world: &World) -> usize {
    world.server_events().filter(|(_, event)| matches!(event, ServerEvent::Bootstrapped { .. })).count()
}

/// A virtual machine was cloned. The copy has the log, and so finds the others by itself.
#[test]
fn copy_of_a_server_does_not_take_its_place() {
    for seed in 0..4 {
        let mut world = World::three_servers(seed);
        let (leader, follower) = (world.leader().unwrap(), world.follower());
        for original in [follower, leader] {
            world.start_copy(original, 9);
            world.join(9, 1);
            world.wait_for("the copy goes", SECOND * 60, |world| !world.is_running(9));
            world.run(SECOND * 5);
            assert_eq!(world.agent(leader).store().node("n9"), None, "seed {seed}");
            assert!((1..=3).all(|n| world.is_running(n)), "seed {seed}: an original went");
            let members = world.agent(world.leader().unwrap()).raft().members().clone();
            assert_eq!(members.address(peer_id(original)), Some(address(original)), "seed {seed}");
        }
        // The original counts.
        let third = (1..=3).find(|n| ![leader, follower].contains(n)).unwrap();
        world.crash(third);
        world.run(SECOND * 5);
        assert_eq!(world.put(follower, "a", "1"), DONE, "seed {seed}");
    }
}

#[test]
fn copy_of_a_client_agent_leaves_no_node_in_the_catalog() {
    for seed in 0..8 {
        let mut world = World::three_servers(seed);
        world.start(crate::world::client(4));
        world.join(4, 1);
        world.run(SECOND * 10);
        world.start_copy(4, 9);
        world.join(9, 1 + seed % 4);
        world.wait_for("the copy stops", SECOND * 60, |world| {
            assert_eq!(world.agent(1).store().node("n9"), None, "seed {seed}");
            !world.is_running(9)
        });
        world.run(SECOND * 5);
        let names: Vec<_> = world.agent(1).store().nodes().map(|node| node.name.clone()).collect();
        assert_eq!(names, ["n1", "n2", "n3", "n4"], "seed {seed}");
    }
}

#[test]
fn copy_with_the_same_name_leaves_the_original_node_alone() {
    for seed in 0..8 {
        let mut world = World::three_servers(seed);
        world.start(crate::world::client(4));
        world.join(4, 1);
        world.run(SECOND * 70);
        let original = world.agent(1).store().node("n4").unwrap().clone();
        world.start_copy_as(4, 9, "n4");
        world.join(9, 1 + seed % 4);
        world.wait_for("the copy stops", SECOND * 60, |world| !world.is_running(9));
        world.run(SECOND * 5);
        assert_eq!(world.agent(1).store().node("n4"), Some(&original), "seed {seed}");
    }
}

#[test]
fn renamed_agent_leaves_no_node_with_its_former_name() {
    let mut world = World::three_servers(1);
    world.start(crate::world::client(4));
    world.join(4, 1);
    world.run(SECOND * 10);
    world.crash(4);
    world.start(lictor_core::config::Config { name: "renamed".to_owned(), ..crate::world::client(4) });
    world.join(4, 1);
    world.wait_for("only the new name is in the catalog", SECOND * 90, |world| {
        ["n4", "renamed"].map(|name| world.agent(1).store().node(name).is_some()) == [false, true]
    });
}

#[test]
fn candidate_gets_the_vote_of_a_server_that_does_not_know_it() {
    let mut world = World::three_servers(1);
    let (leader, behind) = (world.leader().unwrap(), world.follower());
    let third = (1..=3).find(|n| ![leader, behind].contains(n)).unwrap();
    // It stays a member, and learns nothing of the new one.
    world.network.cut(leader, behind);
    world.start(expecting_server(4, 3));
    world.join(4, leader);
    world.wait_for("the new server votes", SECOND * 60, |world| world.members().0.len() == 4);
    world.run(SECOND);
    world.crash(behind);
    // Only the new server gets this entry, so it votes for none of the others.
    world.crash(third);
    world.call(leader, put("a", "1"));
    world.run(SECOND / 10);
    world.crash(leader);
    world.restart(behind);
    world.restart(third);
    assert!(!world.agent(behind).raft().members().is_member(peer_id(4)));
    world.wait_for("the new server leads", SECOND * 30, |world| world.leader() == Some(4));
}

#[test]
fn three_servers_bootstrap_once_all_have_met() {
    let mut world = World::new(1);
    (1..=3).for_each(|n| world.start(expecting_server(n, 3)));
    world.join(2, 1);
    world.run(SECOND * 20);
    assert!(world.agents().all(|(_, agent)| agent.raft().is_blank()), "two are not three");
    world.join(3, 2);
    assert!(world.run_until(SECOND * 5, |world| world.leader().is_some()), "no leader");
    world.run(SECOND * 2);
    assert_eq!((bootstraps(&world), world.members()), (1, (vec![1, 2, 3], vec![])));
    assert_eq!(world.put(3, "a", "1"), DONE);
    assert!((1..=3).all(|n| !world.files(n).contains(PLEDGE)), "the log says it now");
}

#[test]
fn server_expecting_one_bootstraps_alone() {
    let mut world = World::new(1);
    world.start(expecting_server(1, 1));
    assert!(world.run_until(SECOND, |world| world.leader().is_some() && world.catalog().len() == 1));
    assert!(world.now < lictor_core::time::Instant::from_millis(100), "at once");
}

#[test]
fn lossy_network_only_delays_bootstrap() {
    for seed in 0..8 {
        let mut world = World::new(seed);
        world.network.drop_rate = 33;
        (1..=3).for_each(|n| world.start(expecting_server(n, 3)));
        world.join(2, 1);
        world.join(3, 1);
        for _ in 0..20 {
            if world.run_until(SECOND * 5, |world| world.leader().is_some()) {
                break;
            }
            world.join(2, 1);
            world.join(3, 1);
        }
        assert_eq!((bootstraps(&world), world.clusters().len()), (1, 1), "seed {seed}");
    }
}

/// Two groups see each other only through server 3, which both count on.
#[test]
fn partial_views_never_bootstrap_two_clusters() {
    for seed in 0..8 {
        let mut world = World::new(seed);
        (1..=5).for_each(|n| world.start(expecting_server(n, 3)));
        world.network.partition(&[1, 2], &[4, 5]);
        world.network.drop_rate = 25;
        for (n, other) in [(1, 2), (4, 5), (3, 1), (3, 4), (2, 3), (5, 3)] {
            world.join(n, other);
        }
        world.run(SECOND * 10);
        assert!(world.clusters().len() <= 1, "seed {seed}: {:?}", world.clusters());
        world.network.heal();
        world.network.drop_rate = 0;
        world.join(1, 4);
        world.join(2, 5);
        assert!(world.run_until(SECOND * 90, |world| world.leader().is_some()), "seed {seed}: no cluster");
        world.run(SECOND * 90);
        assert_eq!((bootstraps(&world), world.clusters().len()), (1, 1), "seed {seed}");
        assert_eq!(world.members().0, [1, 2, 3, 4, 5], "seed {seed}");
    }
}

#[test]
fn mismatched_expectations_prevent_bootstrap() {
    let mut world = World::new(1);
    world.start(expecting_server(1, 3));
    world.start(expecting_server(2, 3));
    world.start(expecting_server(3, 2));
    world.join(2, 1);
    world.join(3, 1);
    world.run(SECOND * 30);
    assert_eq!(bootstraps(&world), 0);
    let mismatches = world.server_events().filter(|(_, event)| matches!(event, ServerEvent::ExpectMismatch { .. }));
    assert_eq!(mismatches.count(), 3, "{:?}", world.notices);
    let mut alone = expecting_server(4, 0);
    alone.settings.bootstrap = true;
    world.start(alone);
    world.join(4, 1);
    world.run(SECOND * 5);
    assert_eq!(bootstraps(&world), 0);
}

/// The bootstrapper crashes, and may or may not have bootstrapped the cluster.
#[test]
fn pledge_lasts_until_its_bootstrapper_is_forced_out() {
    let mut world = World::new(1);
    (1..=3).for_each(|n| world.start(expecting_server(n, 3)));
    // Server 2 receives the proposal, but its answer is lost.
    world.network.cut(2, 1);
    world.join(2, 3);
    world.join(1, 3);
    assert!(world.run_until(SECOND * 20, |world| world.files(2).contains(PLEDGE)));
    world.crash(1);
    world.network.heal();
    world.restart(2);
    world.start(expecting_server(4, 3));
    world.join(2, 3);
    world.join(4, 3);
    world.run(SECOND * 60);
    assert_eq!(world.clusters().len(), 0);
    assert!(world.files(2).contains(PLEDGE));
    let gone = agent::Request::ForceLeave { node: "n1".into(), prune: false };
    assert_eq!(world.ask(3, gone), DONE);
    assert!(world.run_until(SECOND * 20, |world| world.leader().is_some()), "{:?}", world.notices);
    world.run(SECOND * 2);
    assert_eq!((bootstraps(&world), world.members().0), (1, vec![2, 3, 4]));
}

#[test]
fn restarted_bootstrapper_starts_over() {
    let mut world = World::new(1);
    (1..=3).for_each(|n| world.start(expecting_server(n, 3)));
    world.network.cut(2, 1);
    world.join(2, 3);
    world.join(1, 3);
    assert!(world.run_until(SECOND * 20, |world| world.files(2).contains(PLEDGE)));
    world.restart(1);
    world.network.heal();
    world.join(1, 3);
    assert!(world.run_until(SECOND * 90, |world| world.leader().is_some()), "{:?}", world.notices);
    world.run(SECOND * 2);
    assert_eq!((bootstraps(&world), world.members().0), (1, vec![1, 2, 3]));
}

#[test]
fn existing_cluster_prevents_bootstrap() {
    let mut world = World::three_servers(1);
    // Server 4 has the lowest ID of the new ones, and does not see the cluster at first.
    (4..=6).for_each(|n| world.start(expecting_server(n, 3)));
    world.network.partition(&[4, 5], &[1, 2, 3]);
    world.join(6, 1);
    world.run(SECOND * 2);
    world.join(4, 6);
    world.join(5, 6);
    world.run(SECOND * 20);
    world.network.heal();
    assert!(world.run_until(SECOND * 120, |world| world.leader().is_some() && world.members().0.len() == 6));
    assert_eq!((bootstraps(&world), world.clusters().len()), (1, 1));
}

/// A proposal that was withdrawn long ago may arrive late.
#[test]
fn pledge_survives_an_outdated_proposal() {
    let mut world = World::new(1);
    (1..=3).for_each(|n| world.start(expecting_server(n, 3)));
    world.network.partition(&[1], &[3]);
    world.join(2, 1);
    world.join(3, 2);
    assert!(world.run_until(SECOND * 20, |world| world.files(2).contains(PLEDGE)), "no pledge");
    world.run(SECOND);
    let members = (1..=3).map(|n| (peer_id(n), address(n)));
    let late = Envelope {
        from: peer_id(1),
        to: peer_id(2),
        address: address(1),
        cluster: lictor_core::wire::cluster_tag("dc1"),
        body: Body::Bootstrap(BootstrapMessage::Proposed { number: 77, configuration: Configuration::new(members) }),
        knows: lictor_core::protocol::Protocol::default(),
        reads: lictor_core::protocol::Protocol::default(),
    };
    world.input(2, Input::Message(late));
    for _ in 0..30 {
        assert!(world.files(2).contains(PLEDGE), "the bootstrapper still counts on it");
        world.run(SECOND / 10);
    }
    world.network.heal();
    assert!(world.run_until(SECOND * 20, |world| world.leader().is_some()), "no cluster");
}
