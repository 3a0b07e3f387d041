//! Tests of membership: joining, failing, leaving, rejoining, and name conflicts.

use lictor_core::api::agent::{Member, MemberStatus, Request};
use lictor_core::api::operator::Request as Operator;
use lictor_core::api::{Consistency, Error, ReadOptions, Reply, Response, coordinate, event};
use lictor_core::config::{Config, Gossip};
use lictor_core::io::{Notice, PoolEvent};
use lictor_sim::Cluster;
use lictor_sim::cluster::{gossip_address, initial_servers, server};

use crate::support::{ClusterExt as _, DONE, SECOND};

/// Starts agents that have not joined each other.
fn unjoined_agents(count: u64) -> Cluster {
    let mut cluster = Cluster::new(1);
    (1..=count).for_each(|n| cluster.start(server(n)));
    cluster
}

/// Starts agents and joins all of them to the first one.
fn pool(count: u64) -> Cluster {
    let mut cluster = unjoined_agents(count);
    for n in 2..=count {
        assert_eq!(cluster.join_all(n, &["10.0.0.1"]), Ok(Response::Joined(1)));
    }
    cluster.wait_for("all know each other", SECOND * 20, |cluster| {
        (1..=count).all(|n| cluster.pool_members(n).len() as u64 == count)
    });
    cluster.clear_notices();
    cluster
}

/// Helpers for calls that concern the LAN pool.
trait Membership {
    /// Makes agent `n` join `addresses`, and waits for the result.
    fn join_all(&mut self, n: u64, addresses: &[&str]) -> Reply;

    fn pool_members(&mut self, n: u64) -> Vec<Member>;

    fn status(&mut self, n: u64, name: &str) -> Option<MemberStatus>;

    /// Returns whether all observers see a member with the expected status.
    fn all_see(&mut self, observers: &[u64], name: &str, expected: Option<MemberStatus>) -> bool;
}

impl Membership for Cluster {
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

    fn all_see(&mut self, observers: &[u64], name: &str, expected: Option<MemberStatus>) -> bool {
        observers.iter().all(|n| self.status(*n, name) == expected)
    }
}

fn force_leave(node: &str, prune: bool) -> Request {
    Request::ForceLeave { node: node.to_owned(), prune }
}

#[test]
fn agents_form_a_pool_through_one_address() {
    let mut cluster = unjoined_agents(3);
    assert_eq!(cluster.join_all(2, &["10.0.0.1"]), Ok(Response::Joined(1)));
    assert_eq!(cluster.join_all(3, &["10.0.0.1:8301"]), Ok(Response::Joined(1)));
    cluster.run(SECOND * 5);
    for n in 1..=3 {
        let members = cluster.pool_members(n);
        let seen: Vec<_> = members.iter().map(|member| (member.name.as_str(), member.status)).collect();
        assert_eq!(seen, ["n1", "n2", "n3"].map(|name| (name, MemberStatus::Alive)));
        assert_eq!((members[1].address, members[1].port), (gossip_address(2).ip(), 8301));
        assert_eq!(members[1].tags["role"], "consul");
        assert_eq!(members[1].tags["port"], "8300");
    }
    let joined = PoolEvent::Joined { name: "n3".into(), address: gossip_address(3) };
    assert_eq!(cluster.pool_events(2).iter().filter(|event| **event == joined).count(), 1);
    let Ok(Response::Members(wan)) = cluster.ask(1, Request::Members { wan: true }) else { panic!("no members") };
    assert_eq!(wan.iter().map(|member| (member.name.as_str(), member.port)).collect::<Vec<_>>(), [("n1.dc1", 8302)]);
}

#[test]
fn failed_join_names_each_address_and_reason() {
    let mut cluster = unjoined_agents(2);
    cluster.set_host_name("two.example", vec![gossip_address(9).ip(), gossip_address(2).ip()]);
    let mut error = |addresses: &[&str]| cluster.join_all(1, addresses).unwrap_err().to_string();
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
    // An agent can join itself, and a join succeeds if any one address responds.
    assert_eq!(cluster.join_all(1, &["10.0.0.1", "10.0.0.9"]), Ok(Response::Joined(1)));
    assert_eq!(cluster.join_all(1, &["two.example"]), Ok(Response::Joined(1)));
    assert_eq!(cluster.pool_members(2).len(), 2);
    let reply = cluster.ask(1, Request::Join { addresses: vec!["10.0.0.2".into()], wan: true });
    assert_eq!(reply, Err(Error::NoWan));
}

#[test]
fn left_member_does_not_rejoin_by_itself() {
    let mut cluster = pool(3);
    assert_eq!(cluster.ask(2, Request::Leave), DONE);
    assert_eq!(cluster.notices().last(), Some(&(2, Notice::Left)));
    assert!(!cluster.is_running(2));
    cluster.run(SECOND * 2);
    assert!(cluster.all_see(&[1, 3], "n2", Some(MemberStatus::Left)));
    cluster.restart(2);
    cluster.run(SECOND * 60);
    assert_eq!(cluster.pool_members(2).len(), 1);
    assert!(cluster.all_see(&[1, 3], "n2", Some(MemberStatus::Left)));
    // With `rejoin_after_leave`, the agent rejoins.
    let mut config = server(2);
    config.gossip.rejoin_after_leave = true;
    cluster.start(config);
    cluster.wait_for("it is back", SECOND * 5, |cluster| cluster.all_see(&[1, 2, 3], "n2", Some(MemberStatus::Alive)));
}

#[test]
#[ignore = "slow"]
fn silent_member_fails_and_can_be_forced_out() {
    let mut cluster = pool(4);
    // This is long enough for the agents to persist their member lists.
    cluster.run(SECOND * 5);
    cluster.power_off(4);
    cluster.wait_for("n4 fails", SECOND * 40, |cluster| cluster.all_see(&[1, 2, 3], "n4", Some(MemberStatus::Failed)));
    let failed = PoolEvent::Failed { name: "n4".into(), address: gossip_address(4) };
    assert!((1..=3).all(|n| cluster.pool_events(n).contains(&failed)));
    assert_eq!(cluster.ask(1, force_leave("nobody", false)), DONE);
    assert_eq!(cluster.ask(1, force_leave("n4", false)), DONE);
    cluster.wait_for("n4 has left", SECOND * 3, |cluster| cluster.all_see(&[1, 2, 3], "n4", Some(MemberStatus::Left)));
    assert_eq!(cluster.ask(2, force_leave("n4", true)), DONE);
    cluster.wait_for("n4 is forgotten", SECOND * 3, |cluster| cluster.all_see(&[1, 2, 3], "n4", None));
    // A member that missed the update does not bring the agent back.
    cluster.run(SECOND * 120);
    assert!(cluster.all_see(&[1, 2, 3], "n4", None));
    cluster.restart(4);
    cluster.wait_for("it may come back", SECOND * 5, |cluster| {
        cluster.all_see(&[1, 2, 3, 4], "n4", Some(MemberStatus::Alive))
    });
}

#[test]
fn live_member_refutes_a_forced_leave() {
    let mut cluster = pool(3);
    assert_eq!(cluster.ask(1, force_leave("n2", true)), DONE);
    cluster.run(SECOND * 5);
    assert!(cluster.all_see(&[1, 2, 3], "n2", Some(MemberStatus::Alive)));
}

#[test]
#[ignore = "slow"]
fn retry_join_continues_until_an_agent_answers() {
    let mut cluster = Cluster::new(1);
    let mut first = server(1);
    first.gossip.retry_join = vec!["10.0.0.1".into(), "10.0.0.2".into()];
    cluster.start(first);
    cluster.run(SECOND * 100);
    let attempts: Vec<u32> = (cluster.pool_events(1).into_iter())
        .filter_map(|event| if let PoolEvent::RetryFailed { attempt, .. } = event { Some(attempt) } else { None })
        .collect();
    assert_eq!(
        attempts,
        [1, 2, 3, 4, 5, 6, 7, 8],
        "at 0, 1, 3, 7, 15, 31, 61 and 91 s: its own address does not count"
    );
    cluster.start(server(2));
    cluster.wait_for("they meet", SECOND * 31, |cluster| cluster.pool_members(2).len() == 2);
    assert_eq!(cluster.pool_events(1).last(), Some(&PoolEvent::RetrySucceeded { contacted: 2 }));
    cluster.clear_notices();
    cluster.run(SECOND * 100);
    assert_eq!(cluster.notices(), []);
}

#[test]
fn retry_join_resumes_after_all_other_members_fail() {
    let mut cluster = Cluster::new(1);
    let mut first = server(1);
    (first.gossip.retry_join, first.gossip.retry_max) = (vec!["10.0.0.2".into()], 2);
    cluster.start(first);
    cluster.start(server(3));
    assert_eq!(cluster.join_all(3, &["10.0.0.1"]), Ok(Response::Joined(1)));
    cluster.run(SECOND * 31);
    assert_eq!(cluster.pool_events(1).last(), Some(&PoolEvent::RetrySucceeded { contacted: 0 }));
    cluster.power_off(3);
    cluster.run(SECOND * 200);
    let is_failure = |event: &&PoolEvent| matches!(event, PoolEvent::RetryFailed { .. });
    assert_eq!(cluster.pool_events(1).iter().filter(is_failure).count(), 2, "one for each time that it was alone");
    cluster.start(server(2));
    cluster.wait_for("they meet", SECOND * 31, |cluster| cluster.status(2, "n1") == Some(MemberStatus::Alive));
    assert_eq!(cluster.pool_events(1).last(), Some(&PoolEvent::RetrySucceeded { contacted: 1 }));
}

/// Checks that two client agents keep looking for a server after the only server fails, even though they can still
/// reach each other.
#[test]
fn client_agents_find_replacement_servers() {
    let mut cluster = Cluster::new(1);
    cluster.start(server(1));
    for n in [2, 3] {
        let mut client = Config { server: false, ..server(n) };
        client.gossip.retry_join = vec!["10.0.0.1".into(), "10.0.0.4".into()];
        cluster.start(client);
    }
    cluster.wait_for("they know the server and each other", SECOND * 40, |cluster| cluster.pool_members(2).len() == 3);
    cluster.power_off(1);
    cluster.run(SECOND * 60);
    cluster.start(server(4));
    cluster.wait_for("both have found the new server", SECOND * 40, |cluster| {
        cluster.all_see(&[2, 3], "n4", Some(MemberStatus::Alive))
    });
}

#[test]
fn retry_join_gives_up_after_retry_max() {
    let mut cluster = Cluster::new(1);
    let mut lonely = server(1);
    (lonely.gossip.retry_join, lonely.gossip.retry_max) = (vec!["10.0.0.2".into()], 3);
    cluster.start(lonely);
    cluster.run(SECOND * 59);
    assert!(cluster.is_running(1));
    cluster.run(SECOND * 2);
    assert!(!cluster.is_running(1));
    let Some(PoolEvent::GaveUp { attempts: 3, reason }) = cluster.pool_events(1).last().cloned() else {
        panic!("{:?}", cluster.notices())
    };
    assert!(reason.contains("10.0.0.2:8301"), "{reason}");
}

#[test]
fn members_are_saved_once_a_full_disk_has_space() {
    let mut cluster = unjoined_agents(2);
    cluster.run(SECOND);
    cluster.fill_disk(2, true);
    assert_eq!(cluster.join_all(2, &["10.0.0.1"]), Ok(Response::Joined(1)));
    // The first period covers the failed write, and the second one covers the retry.
    cluster.run(SECOND * 10);
    cluster.fill_disk(2, false);
    cluster.run(SECOND * 10);
    cluster.restart(2);
    cluster.wait_for("the agent rejoins through the saved member", SECOND * 10, |cluster| {
        cluster.pool_events(2).contains(&PoolEvent::Rejoined { address: gossip_address(1) })
    });
}

#[test]
fn restarted_agent_rejoins_its_pool() {
    let mut cluster = pool(4);
    cluster.run(SECOND * 10);
    assert!(cluster.has_file(2, "agent/members"));
    // Only one of the agent's former peers is still running.
    for n in [1, 2, 4] {
        cluster.power_off(n);
    }
    cluster.restart(2);
    cluster.wait_for("it is back", SECOND * 10, |cluster| cluster.status(2, "n3") == Some(MemberStatus::Alive));
    assert!(cluster.pool_events(2).contains(&PoolEvent::Rejoined { address: gossip_address(3) }));
    // If all former peers are down, the agent keeps retrying until it finds one.
    cluster.power_off(2);
    cluster.power_off(3);
    cluster.clear_notices();
    cluster.restart(2);
    cluster.run(SECOND * 45);
    assert_eq!(cluster.pool_events(2).len(), 1, "{:?}", cluster.notices());
    assert!(matches!(cluster.pool_events(2)[0], PoolEvent::RejoinFailed { .. }));
    cluster.restart(3);
    cluster.wait_for("they meet again", SECOND * 31, |cluster| cluster.status(2, "n3") == Some(MemberStatus::Alive));
}

#[test]
#[ignore = "slow"]
fn partitioned_halves_reconnect_after_restarting() {
    let mut cluster = pool(4);
    cluster.run(SECOND * 5);
    cluster.partition(&[1, 2], &[3, 4]);
    let has_failed = |cluster: &mut Cluster, n, names: [&str; 2]| {
        names.iter().all(|name| cluster.status(n, name) == Some(MemberStatus::Failed))
    };
    cluster.wait_for("each half takes the other for failed", SECOND * 120, |cluster| {
        (1..=4).all(|n| has_failed(cluster, n, if n <= 2 { ["n3", "n4"] } else { ["n1", "n2"] }))
    });
    cluster.run(SECOND * 5);
    (1..=4).for_each(|n| cluster.power_off(n));
    (1..=4).for_each(|n| cluster.restart(n));
    cluster.run(SECOND * 100);
    assert!((1..=4).all(|n| cluster.agent(n).gossip().live() == 2));
    cluster.heal();
    cluster.wait_for("all know each other", SECOND * 120, |cluster| {
        (1..=4).all(|n| cluster.agent(n).gossip().live() == 4)
    });
}

/// Checks that a pool finds a former member whose disk was wiped. All three members restart, and the two with intact
/// disks reconnect first. Those two must keep looking for the third.
#[test]
fn wiped_agent_is_found_by_its_former_pool() {
    let mut cluster = pool(3);
    cluster.run(SECOND * 5);
    (1..=3).for_each(|n| cluster.power_off(n));
    cluster.restart(1);
    cluster.restart(2);
    cluster.wait_for("two meet again", SECOND * 60, |cluster| {
        cluster.agent(1).gossip().live() == 2 && cluster.agent(2).gossip().live() == 2
    });
    cluster.run(SECOND * 5);
    // The agents remember the third member across another restart.
    cluster.power_off(1);
    cluster.restart(1);
    cluster.run(SECOND * 5);
    cluster.wipe(3);
    cluster.restart(3);
    cluster.wait_for("all know each other", SECOND * 120, |cluster| {
        (1..=3).all(|n| cluster.agent(n).gossip().live() == 3)
    });
}

#[test]
fn rejoined_agent_does_not_receive_old_events() {
    let mut cluster = pool(2);
    let event = event::Event { name: "deploy".into(), ..event::Event::default() };
    assert!(cluster.ask(1, event::Request::Fire(event)).is_ok());
    cluster.run(SECOND * 2);
    assert_eq!(cluster.heard(2).len(), 1);
    assert_eq!(cluster.ask(2, Request::Leave), DONE);
    cluster.restart(2);
    assert_eq!(cluster.join_all(2, &["10.0.0.1"]), Ok(Response::Joined(1)));
    cluster.run(SECOND * 60);
    assert_eq!(cluster.pool_members(2).len(), 2);
    assert_eq!(cluster.heard(2).len(), 0);
}

#[test]
fn restarted_agent_receives_only_missed_events() {
    let mut cluster = pool(2);
    let event = event::Event { name: "deploy".into(), ..event::Event::default() };
    assert!(cluster.ask(1, event::Request::Fire(event.clone())).is_ok());
    cluster.run(SECOND * 2);
    assert_eq!((cluster.heard(1).len(), cluster.heard(2).len()), (1, 1));
    cluster.restart(2);
    cluster.wait_for("it is back", SECOND * 10, |cluster| cluster.pool_members(2).len() == 2);
    cluster.run(SECOND * 60);
    assert_eq!(cluster.heard(2).len(), 0, "what an earlier life has seen does not come again");
    cluster.power_off(2);
    assert!(cluster.ask(1, event::Request::Fire(event)).is_ok());
    cluster.restart(2);
    cluster.wait_for("what it has missed comes", SECOND * 60, |cluster| cluster.heard(2).len() == 1);
}

#[test]
fn agent_from_another_datacenter_cannot_join() {
    let mut cluster = pool(2);
    let outsider = Config { datacenter: "dc2".into(), ..server(3) };
    let outsider = Config { gossip: Gossip::new(gossip_address(3), "dc2"), ..outsider };
    cluster.start(outsider);
    let error = cluster.join_all(3, &["10.0.0.1"]).unwrap_err().to_string();
    assert!(error.contains("10.0.0.1:8301"), "{error}");
    assert!(cluster.join_all(3, &["10.0.0.1"]).is_err());
    assert_eq!((cluster.pool_members(1).len(), cluster.pool_members(3).len()), (2, 1));
    assert!(cluster.agent(1).gossip().counters().foreign >= 2);
    assert_eq!(cluster.pool_events(1), [PoolEvent::ForeignAgent { from: gossip_address(3).ip() }]);
}

#[test]
#[ignore = "slow"]
fn agent_with_a_duplicate_name_stops() {
    for (members, through) in [(1, "10.0.0.1"), (2, "10.0.0.2"), (4, "10.0.0.3")] {
        let mut cluster = pool(members);
        cluster.start(Config { name: "n1".into(), ..server(9) });
        let _ = cluster.join_all(9, &[through]);
        cluster.wait_for("the latecomer goes", SECOND * 60, |cluster| !cluster.is_running(9));
        let lost = PoolEvent::NameLost { name: "n1".into(), holder: gossip_address(1) };
        assert_eq!(cluster.pool_events(9).last(), Some(&lost), "in a pool of {members}");
        cluster.run(SECOND * 60);
        assert!(cluster.is_running(1));
        for n in 1..=members {
            assert!(cluster.all_see(&[n], "n1", Some(MemberStatus::Alive)), "n{n} of {members}");
            assert_eq!(cluster.pool_members(n).len() as u64, members);
        }
    }
}

#[test]
fn moved_agent_keeps_its_name() {
    let mut cluster = pool(4);
    cluster.power_off(4);
    cluster.start(Config { name: "n4".into(), ..server(14) });
    assert_eq!(cluster.join_all(14, &["10.0.0.1"]), Ok(Response::Joined(1)));
    cluster.wait_for("they know where it is", SECOND * 90, |cluster| {
        (1..=3).all(|n| cluster.pool_members(n)[3].address == gossip_address(14).ip())
    });
    cluster.run(SECOND * 60);
    assert!(cluster.is_running(14));
    assert!(cluster.all_see(&[1, 2, 3, 14], "n4", Some(MemberStatus::Alive)));
}

/// Starts the initial members of a cluster in one pool, and runs until they have a leader.
fn start_cluster(count: u64) -> Cluster {
    let mut cluster = Cluster::new(1);
    for mut config in initial_servers(count) {
        config.gossip.retry_join = vec!["10.0.0.1".into()];
        config.gossip.retry_interval = SECOND;
        cluster.start(config);
    }
    cluster.wait_for("all know each other, and a leader", SECOND * 30, |cluster| {
        (1..=count).all(|n| cluster.pool_members(n).len() as u64 == count && cluster.agent(n).raft().leader().is_some())
    });
    cluster.run(SECOND * 2);
    cluster
}

#[test]
fn leaving_leader_transfers_leadership() {
    let mut cluster = start_cluster(3);
    let old = cluster.leader().unwrap();
    let others: Vec<u64> = (1..=3).filter(|n| *n != old).collect();
    assert_eq!(cluster.ask(old, Request::Leave), DONE);
    assert!(!cluster.is_running(old));
    let new = cluster.leader().expect("somebody leads already when it goes");
    assert!(others.contains(&new));
    cluster.run(SECOND * 2);
    assert!(cluster.all_see(&others, &format!("n{old}"), Some(MemberStatus::Left)));
}

#[test]
fn servers_are_listed_with_their_node_names() {
    let mut cluster = start_cluster(3);
    let leader = cluster.leader().unwrap();
    for n in 1..=3 {
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let Ok(Response::RaftConfiguration(raft)) = cluster.ask(n, Operator::RaftConfiguration { read }) else {
            panic!("no configuration")
        };
        let names: Vec<_> = raft.servers.iter().map(|server| server.node.as_deref()).collect();
        assert_eq!(names, [Some("n1"), Some("n2"), Some("n3")]);
        let Ok(Response::AgentInfo(itself)) = cluster.ask(n, Request::AgentInfo) else { panic!("no self") };
        assert_eq!(itself.member.name, format!("n{n}"));
        assert_eq!((itself.member.address, itself.member.port), (gossip_address(n).ip(), 8301));
        assert_eq!(itself.stats["serf_lan"]["members"], "3");
        assert_eq!(itself.stats["serf_wan"]["members"], "1");
        assert!(itself.coordinate.error < 1.5, "it has learnt where it is");
    }
    let Ok(Response::Health(health)) = cluster.ask(leader, Operator::AutopilotHealth) else { panic!("no health") };
    assert!(health.servers.iter().all(|server| server.node.is_some() && !server.dead));
    // Autopilot reports a server as dead as soon as gossip does.
    let dead = (1..=3).find(|n| *n != leader).unwrap();
    cluster.power_off(dead);
    cluster.wait_for("gossip knows", SECOND * 29, |cluster| {
        cluster.status(leader, &format!("n{dead}")) == Some(MemberStatus::Failed)
    });
    let Ok(Response::Health(health)) = cluster.ask(leader, Operator::AutopilotHealth) else { panic!("no health") };
    let dead: Vec<bool> = health.servers.iter().map(|server| server.dead).collect();
    assert_eq!(dead.iter().filter(|dead| **dead).count(), 1);
}

#[test]
fn servers_learn_all_coordinates() {
    let mut cluster = start_cluster(3);
    cluster.wait_for("all have told", SECOND * 40, |cluster| {
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let nodes = coordinate::Request::Nodes { read };
        let Ok(Response::NodeCoordinates(read)) = cluster.ask(1, nodes) else { return false };
        read.value.len() == 3
    });
}
