//! Membership: joining, failing, leaving, rejoining, and conflicts of names.

use lictor_core::api::agent::{Member, MemberStatus, Request};
use lictor_core::api::operator::Request as Operator;
use lictor_core::api::{Consistency, Error, ReadOptions, Reply, Response, coordinate, event};
use lictor_core::config::{Config, Gossip};
use lictor_core::io::{Notice, PoolEvent};

use crate::world::{DONE, SECOND, World, gossip_address, initial_servers, server};

/// Agents on so many hosts, which do not know of each other.
fn strangers(count: u64) -> World {
    let mut world = World::new(1);
    (1..=count).for_each(|n| world.start(server(n)));
    world
}

/// The same, once they all have joined the first one.
fn pool(count: u64) -> World {
    let mut world = strangers(count);
    for n in 2..=count {
        assert_eq!(world.join_all(n, &["10.0.0.1"]), Ok(Response::Joined(1)));
    }
    world.wait_for("all know each other", SECOND * 20, |world| {
        (1..=count).all(|n| world.pool_members(n).len() as u64 == count)
    });
    world.notices.clear();
    world
}

impl World {
    /// Has an agent join others, and waits for the result.
    fn join_all(&mut self, n: u64, addresses: &[&str]) -> Reply {
        let addresses = addresses.iter().map(|text| (*text).to_owned()).collect();
        self.ask(n, Request::Join { addresses, wan: false })
    }

    fn pool_members(&mut self, n: u64) -> Vec<Member> {
        match self.ask(n, Request::Members { wan: false }) {
            Ok(Response::Members(members)) => members,
            other => panic!("{other:?}"),
        }
    }

    fn status(&mut self, n: u64, name: &str) -> Option<MemberStatus> {
        self.pool_members(n).into_iter().find(|member| member.name == name).map(|member| member.status)
    }

    /// Whether a member has this status in the view of all these agents.
    fn all_see(&mut self, observers: &[u64], name: &str, expected: Option<MemberStatus>) -> bool {
        observers.iter().all(|n| self.status(*n, name) == expected)
    }
}

fn force_leave(node: &str, prune: bool) -> Request {
    Request::ForceLeave { node: node.to_owned(), prune }
}

#[test]
fn agents_form_a_pool_through_one_address() {
    let mut world = strangers(3);
    assert_eq!(world.join_all(2, &["10.0.0.1"]), Ok(Response::Joined(1)));
    assert_eq!(world.join_all(3, &["10.0.0.1:8301"]), Ok(Response::Joined(1)));
    world.run(SECOND * 5);
    for n in 1..=3 {
        let members = world.pool_members(n);
        let seen: Vec<_> = members.iter().map(|member| (member.name.as_str(), member.status)).collect();
        assert_eq!(seen, ["n1", "n2", "n3"].map(|name| (name, MemberStatus::Alive)));
        assert_eq!((members[1].address, members[1].port), (gossip_address(2).ip(), 8301));
        assert_eq!(members[1].tags["role"], "consul");
        assert_eq!(members[1].tags["port"], "8300");
    }
    let joined = PoolEvent::Joined { name: "n3".into(), address: gossip_address(3) };
    assert_eq!(world.pool_events(2).iter().filter(|news| **news == joined).count(), 1);
    let Ok(Response::Members(wan)) = world.ask(1, Request::Members { wan: true }) else { panic!("no members") };
    assert_eq!(wan.iter().map(|member| (member.name.as_str(), member.port)).collect::<Vec<_>>(), [("n1.dc1", 8302)]);
}

#[test]
fn failed_join_names_each_address_and_reason() {
    let mut world = strangers(2);
    world.names.insert("two.example".into(), vec![gossip_address(9).ip(), gossip_address(2).ip()]);
    let mut error = |addresses: &[&str]| world.join_all(1, addresses).unwrap_err().to_string();
    assert_eq!(
        error(&["10.0.0.9"]),
        "1 error(s) occurred:\n\n* Failed to join 10.0.0.9: dial tcp 10.0.0.9:8301: connect: connection refused"
    );
    assert_eq!(
        error(&["not an address", "nowhere:99"]),
        "2 error(s) occurred:\n\n* Failed to resolve not an address: lookup not an address: no such host\n\
         * Failed to resolve nowhere:99: lookup nowhere: no such host"
    );
    assert_eq!(error(&[""]), "1 error(s) occurred:\n\n* Failed to resolve : lookup : no such host");
    // Joining oneself works, and one agent that answers is enough.
    assert_eq!(world.join_all(1, &["10.0.0.1", "10.0.0.9"]), Ok(Response::Joined(1)));
    assert_eq!(world.join_all(1, &["two.example"]), Ok(Response::Joined(1)));
    assert_eq!(world.pool_members(2).len(), 2);
    let reply = world.ask(1, Request::Join { addresses: vec!["10.0.0.2".into()], wan: true });
    assert_eq!(reply, Err(Error::NoWan));
}

#[test]
fn left_member_does_not_rejoin_by_itself() {
    let mut world = pool(3);
    assert_eq!(world.ask(2, Request::Leave), DONE);
    assert_eq!(world.notices.last(), Some(&(2, Notice::Left)));
    assert!(!world.is_running(2));
    world.run(SECOND * 2);
    assert!(world.all_see(&[1, 3], "n2", Some(MemberStatus::Left)));
    world.restart(2);
    world.run(SECOND * 60);
    assert_eq!(world.pool_members(2).len(), 1);
    assert!(world.all_see(&[1, 3], "n2", Some(MemberStatus::Left)));
    // Unless it is configured to.
    let mut config = server(2);
    config.gossip.rejoin_after_leave = true;
    world.start(config);
    world.wait_for("it is back", SECOND * 5, |world| world.all_see(&[1, 2, 3], "n2", Some(MemberStatus::Alive)));
}

#[test]
fn silent_member_fails_and_can_be_forced_out() {
    let mut world = pool(4);
    // Long enough for the members to be persisted.
    world.run(SECOND * 5);
    world.crash(4);
    world.wait_for("n4 fails", SECOND * 40, |world| world.all_see(&[1, 2, 3], "n4", Some(MemberStatus::Failed)));
    let failed = PoolEvent::Failed { name: "n4".into(), address: gossip_address(4) };
    assert!((1..=3).all(|n| world.pool_events(n).contains(&failed)));
    assert_eq!(world.ask(1, force_leave("nobody", false)), DONE);
    assert_eq!(world.ask(1, force_leave("n4", false)), DONE);
    world.wait_for("n4 has left", SECOND * 3, |world| world.all_see(&[1, 2, 3], "n4", Some(MemberStatus::Left)));
    assert_eq!(world.ask(2, force_leave("n4", true)), DONE);
    world.wait_for("n4 is forgotten", SECOND * 3, |world| world.all_see(&[1, 2, 3], "n4", None));
    // No member that missed the news brings it back.
    world.run(SECOND * 120);
    assert!(world.all_see(&[1, 2, 3], "n4", None));
    world.restart(4);
    world.wait_for("it may come back", SECOND * 5, |world| {
        world.all_see(&[1, 2, 3, 4], "n4", Some(MemberStatus::Alive))
    });
}

#[test]
fn live_member_refutes_a_forced_leave() {
    let mut world = pool(3);
    assert_eq!(world.ask(1, force_leave("n2", true)), DONE);
    world.run(SECOND * 5);
    assert!(world.all_see(&[1, 2, 3], "n2", Some(MemberStatus::Alive)));
}

#[test]
fn retry_join_continues_until_an_agent_answers() {
    let mut world = World::new(1);
    let mut first = server(1);
    first.gossip.retry_join = vec!["10.0.0.1".into(), "10.0.0.2".into()];
    world.start(first);
    world.run(SECOND * 100);
    let attempts: Vec<u32> = (world.pool_events(1).into_iter())
        .filter_map(|news| if let PoolEvent::RetryFailed { attempt, .. } = news { Some(attempt) } else { None })
        .collect();
    assert_eq!(attempts, [1, 2, 3, 4], "that it is among those who are named does not count");
    world.start(server(2));
    world.wait_for("they meet", SECOND * 31, |world| world.pool_members(2).len() == 2);
    assert_eq!(world.pool_events(1).last(), Some(&PoolEvent::RetrySucceeded { contacted: 2 }));
    world.notices.clear();
    world.run(SECOND * 100);
    assert_eq!(world.notices, []);
}

#[test]
fn retry_join_goes_on_if_those_who_joined_us_are_gone() {
    let mut world = World::new(1);
    let mut first = server(1);
    (first.gossip.retry_join, first.gossip.retry_max) = (vec!["10.0.0.2".into()], 2);
    world.start(first);
    world.start(server(3));
    assert_eq!(world.join_all(3, &["10.0.0.1"]), Ok(Response::Joined(1)));
    world.run(SECOND * 31);
    assert_eq!(world.pool_events(1).last(), Some(&PoolEvent::RetrySucceeded { contacted: 0 }));
    world.crash(3);
    world.run(SECOND * 200);
    let is_failure = |event: &&PoolEvent| matches!(event, PoolEvent::RetryFailed { .. });
    assert_eq!(world.pool_events(1).iter().filter(is_failure).count(), 2, "one for each time that it was alone");
    world.start(server(2));
    world.wait_for("they meet", SECOND * 31, |world| world.status(2, "n1") == Some(MemberStatus::Alive));
    assert_eq!(world.pool_events(1).last(), Some(&PoolEvent::RetrySucceeded { contacted: 1 }));
}

/// Two clients keep each other company, which does not help them.
#[test]
fn clients_find_the_servers_that_have_replaced_theirs() {
    let mut world = World::new(1);
    world.start(server(1));
    for n in [2, 3] {
        let mut client = Config { server: false, ..server(n) };
        client.gossip.retry_join = vec!["10.0.0.1".into(), "10.0.0.4".into()];
        world.start(client);
    }
    world.wait_for("they know the server and each other", SECOND * 40, |world| world.pool_members(2).len() == 3);
    world.crash(1);
    world.run(SECOND * 60);
    world.start(server(4));
    world.wait_for("both have found the new server", SECOND * 40, |world| {
        world.all_see(&[2, 3], "n4", Some(MemberStatus::Alive))
    });
}

#[test]
fn retry_join_gives_up_after_retry_max() {
    let mut world = World::new(1);
    let mut lonely = server(1);
    (lonely.gossip.retry_join, lonely.gossip.retry_max) = (vec!["10.0.0.2".into()], 3);
    world.start(lonely);
    world.run(SECOND * 59);
    assert!(world.is_running(1));
    world.run(SECOND * 2);
    assert!(!world.is_running(1));
    let Some(PoolEvent::GaveUp { attempts: 3, reason }) = world.pool_events(1).last().cloned() else {
        panic!("{:?}", world.notices)
    };
    assert!(reason.contains("10.0.0.2:8301"), "{reason}");
}

#[test]
fn restarted_agent_rejoins_its_pool() {
    let mut world = pool(4);
    world.run(SECOND * 10);
    assert!(world.files(2).contains("agent/members"));
    // Only one of its former members is still running.
    for n in [1, 2, 4] {
        world.crash(n);
    }
    world.restart(2);
    world.wait_for("it is back", SECOND * 10, |world| world.status(2, "n3") == Some(MemberStatus::Alive));
    assert!(world.pool_events(2).contains(&PoolEvent::Rejoined { address: gossip_address(3) }));
    // Once all are gone, it retries as long as it is alone.
    world.crash(2);
    world.crash(3);
    world.notices.clear();
    world.restart(2);
    world.run(SECOND * 45);
    assert_eq!(world.pool_events(2).len(), 1, "{:?}", world.notices);
    assert!(matches!(world.pool_events(2)[0], PoolEvent::RejoinFailed { .. }));
    world.restart(3);
    world.wait_for("they meet again", SECOND * 31, |world| world.status(2, "n3") == Some(MemberStatus::Alive));
}

#[test]
fn halves_that_restart_while_they_are_apart_meet_again() {
    let mut world = pool(4);
    world.run(SECOND * 5);
    world.network.partition(&[1, 2], &[3, 4]);
    let has_failed = |world: &mut World, n, names: [&str; 2]| {
        names.iter().all(|name| world.status(n, name) == Some(MemberStatus::Failed))
    };
    world.wait_for("each half takes the other for failed", SECOND * 120, |world| {
        (1..=4).all(|n| has_failed(world, n, if n <= 2 { ["n3", "n4"] } else { ["n1", "n2"] }))
    });
    world.run(SECOND * 5);
    (1..=4).for_each(|n| world.crash(n));
    (1..=4).for_each(|n| world.restart(n));
    world.run(SECOND * 100);
    assert!((1..=4).all(|n| world.pool_members(n).len() == 2));
    world.network.heal();
    world.wait_for("all know each other", SECOND * 120, |world| (1..=4).all(|n| world.pool_members(n).len() == 4));
}

/// Two of three members find each other again, then look for the third, whose disk was erased.
#[test]
fn wiped_agent_is_found_by_its_former_pool() {
    let mut world = pool(3);
    world.run(SECOND * 5);
    (1..=3).for_each(|n| world.crash(n));
    world.restart(1);
    world.restart(2);
    world.wait_for("two meet again", SECOND * 60, |world| {
        world.pool_members(1).len() == 2 && world.pool_members(2).len() == 2
    });
    world.run(SECOND * 5);
    // They remember it over another restart, too.
    world.crash(1);
    world.restart(1);
    world.run(SECOND * 5);
    world.wipe(3);
    world.restart(3);
    world.wait_for("all know each other", SECOND * 120, |world| (1..=3).all(|n| world.pool_members(n).len() == 3));
}

#[test]
fn rejoined_agent_does_not_receive_old_events() {
    let mut world = pool(2);
    let event = event::Event { name: "deploy".into(), ..event::Event::default() };
    assert!(world.ask(1, event::Request::Fire(event)).is_ok());
    world.run(SECOND * 2);
    assert_eq!(world.heard(2).len(), 1);
    assert_eq!(world.ask(2, Request::Leave), DONE);
    world.restart(2);
    assert_eq!(world.join_all(2, &["10.0.0.1"]), Ok(Response::Joined(1)));
    world.run(SECOND * 60);
    assert_eq!(world.pool_members(2).len(), 2);
    assert_eq!(world.heard(2).len(), 0);
}

#[test]
fn restarted_agent_receives_only_missed_events() {
    let mut world = pool(2);
    let event = event::Event { name: "deploy".into(), ..event::Event::default() };
    assert!(world.ask(1, event::Request::Fire(event.clone())).is_ok());
    world.run(SECOND * 2);
    assert_eq!((world.heard(1).len(), world.heard(2).len()), (1, 1));
    world.restart(2);
    world.wait_for("it is back", SECOND * 10, |world| world.pool_members(2).len() == 2);
    world.run(SECOND * 60);
    assert_eq!(world.heard(2).len(), 0, "what an earlier life has seen does not come again");
    world.crash(2);
    assert!(world.ask(1, event::Request::Fire(event)).is_ok());
    world.restart(2);
    world.wait_for("what it has missed comes", SECOND * 60, |world| world.heard(2).len() == 1);
}

#[test]
fn foreign_datacenter_is_kept_out() {
    let mut world = pool(2);
    let stranger = Config { datacenter: "dc2".into(), ..server(3) };
    let stranger = Config { gossip: Gossip::new(gossip_address(3), "dc2"), ..stranger };
    world.start(stranger);
    let error = world.join_all(3, &["10.0.0.1"]).unwrap_err().to_string();
    assert!(error.contains("10.0.0.1:8301"), "{error}");
    assert!(world.join_all(3, &["10.0.0.1"]).is_err());
    assert_eq!((world.pool_members(1).len(), world.pool_members(3).len()), (2, 1));
    assert!(world.agent(1).gossip().counters().foreign >= 2);
    assert_eq!(world.pool_events(1), [PoolEvent::ForeignAgent { from: gossip_address(3).ip() }]);
}

#[test]
fn agent_with_a_taken_name_stops() {
    for (members, through) in [(1, "10.0.0.1"), (2, "10.0.0.2"), (4, "10.0.0.3")] {
        let mut world = pool(members);
        world.start(Config { name: "n1".into(), ..server(9) });
        let _ = world.join_all(9, &[through]);
        world.wait_for("the latecomer goes", SECOND * 60, |world| !world.is_running(9));
        let lost = PoolEvent::NameLost { name: "n1".into(), holder: gossip_address(1) };
        assert_eq!(world.pool_events(9).last(), Some(&lost), "in a pool of {members}");
        world.run(SECOND * 60);
        assert!(world.is_running(1));
        for n in 1..=members {
            assert!(world.all_see(&[n], "n1", Some(MemberStatus::Alive)), "n{n} of {members}");
            assert_eq!(world.pool_members(n).len() as u64, members);
        }
    }
}

#[test]
fn moved_agent_keeps_its_name() {
    let mut world = pool(4);
    world.crash(4);
    world.start(Config { name: "n4".into(), ..server(14) });
    assert_eq!(world.join_all(14, &["10.0.0.1"]), Ok(Response::Joined(1)));
    world.wait_for("they know where it is", SECOND * 90, |world| {
        (1..=3).all(|n| world.pool_members(n)[3].address == gossip_address(14).ip())
    });
    world.run(SECOND * 60);
    assert!(world.is_running(14));
    assert!(world.all_see(&[1, 2, 3, 14], "n4", Some(MemberStatus::Alive)));
}

/// Initial members of one cluster, in one pool, with a leader.
fn cluster(count: u64) -> World {
    let mut world = World::new(1);
    for mut config in initial_servers(count) {
        config.gossip.retry_join = vec!["10.0.0.1".into()];
        config.gossip.retry_interval = SECOND;
        world.start(config);
    }
    world.wait_for("all know each other, and a leader", SECOND * 30, |world| {
        (1..=count).all(|n| world.pool_members(n).len() as u64 == count && world.agent(n).raft().leader().is_some())
    });
    world.run(SECOND * 2);
    world
}

#[test]
fn leaving_leader_transfers_leadership() {
    let mut world = cluster(3);
    let old = world.leader().unwrap();
    let others: Vec<u64> = (1..=3).filter(|n| *n != old).collect();
    assert_eq!(world.ask(old, Request::Leave), DONE);
    assert!(!world.is_running(old));
    let new = world.leader().expect("somebody leads already when it goes");
    assert!(others.contains(&new));
    world.run(SECOND * 2);
    assert!(world.all_see(&others, &format!("n{old}"), Some(MemberStatus::Left)));
}

#[test]
fn servers_are_listed_with_their_node_names() {
    let mut world = cluster(3);
    let leader = world.leader().unwrap();
    for n in 1..=3 {
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let Ok(Response::RaftConfiguration(raft)) = world.ask(n, Operator::RaftConfiguration { read }) else {
            panic!("no configuration")
        };
        let names: Vec<_> = raft.servers.iter().map(|server| server.node.as_deref()).collect();
        assert_eq!(names, [Some("n1"), Some("n2"), Some("n3")]);
        let Ok(Response::AgentInfo(itself)) = world.ask(n, Request::AgentInfo) else { panic!("no self") };
        assert_eq!(itself.member.name, format!("n{n}"));
        assert_eq!((itself.member.address, itself.member.port), (gossip_address(n).ip(), 8301));
        assert_eq!(itself.stats["serf_lan"]["members"], "3");
        assert_eq!(itself.stats["serf_wan"]["members"], "1");
        assert!(itself.coordinate.error < 1.5, "it has learnt where it is");
    }
    let Ok(Response::Health(health)) = world.ask(leader, Operator::AutopilotHealth) else { panic!("no health") };
    assert!(health.servers.iter().all(|server| server.node.is_some() && !server.dead));
    // Autopilot reports a server as dead as soon as gossip does.
    let dead = (1..=3).find(|n| *n != leader).unwrap();
    world.crash(dead);
    world.wait_for("gossip knows", SECOND * 29, |world| {
        world.status(leader, &format!("n{dead}")) == Some(MemberStatus::Failed)
    });
    let Ok(Response::Health(health)) = world.ask(leader, Operator::AutopilotHealth) else { panic!("no health") };
    let dead: Vec<bool> = health.servers.iter().map(|server| server.dead).collect();
    assert_eq!(dead.iter().filter(|dead| **dead).count(), 1);
}

#[test]
fn servers_learn_all_coordinates() {
    let mut world = cluster(3);
    world.wait_for("all have told", SECOND * 40, |world| {
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let nodes = coordinate::Request::Nodes { read };
        let Ok(Response::NodeCoordinates(read)) = world.ask(1, nodes) else { return false };
        read.value.len() == 3
    });
}
