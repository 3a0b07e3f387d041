//! Tests the sessions and nodes of agents that are replaced under their name, or do not return after a power cut.

use lictor_core::api::agent::{self, MemberStatus};
use lictor_core::api::catalog::{self, Node, Registration};
use lictor_core::api::{Response, operator, session};
use lictor_core::config::Config;
use lictor_core::id::SessionId;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;
use lictor_tests::sweep;
use uuid::Uuid;

use super::restores::{restore, save};
use crate::quiet::{client, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND};

/// Creates a default session as soon as the agent can.
pub(super) fn create_session(cluster: &mut Cluster, host: u64) -> SessionId {
    for _ in 0..200 {
        match cluster.ask(host, session::Request::Create(session::NewSession::default())) {
            Ok(Response::SessionCreated(id)) => return id,
            _ => cluster.run(SECOND / 10),
        }
    }
    panic!("host {host} cannot create a session");
}

/// Starts three servers and the client agent `n9`, which has a session.
pub(super) fn with_holder(seed: u64) -> (Cluster, SessionId) {
    let mut cluster = three_servers(seed);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 3);
    let id = create_session(&mut cluster, 9);
    (cluster, id)
}

/// Starts an agent with the name `n9` and another ID.
pub(super) fn start_namesake(cluster: &mut Cluster, host: u64) {
    cluster.start(Config { name: "n9".into(), id: peer_id(8), ..client(host) });
    cluster.join(host, 1);
}

fn restart_servers(cluster: &mut Cluster) {
    (1..=3).for_each(|host| cluster.power_off(host));
    (1..=3).for_each(|host| cluster.power_on(host));
    cluster.run_until_leader();
}

pub(super) fn write_node_id(cluster: &mut Cluster, id: String) {
    let node = Node { id, ..Node::clone(cluster.leading_agent().store().node("n9").unwrap()) };
    let registration = Registration { node, ..Registration::default() };
    assert_eq!(cluster.ask(1, catalog::Request::Register(Box::new(registration))), DONE);
}

pub(super) fn status_at(cluster: &mut Cluster, host: u64) -> Option<MemberStatus> {
    let Ok(Response::Members(members)) = cluster.ask(host, agent::Request::Members { wan: false }) else {
        panic!("no members")
    };
    members.iter().find(|member| member.name == "n9").map(|member| member.status)
}

#[test]
#[ignore = "slow"]
fn replacement_ends_only_the_sessions_that_depend_on_the_old_agent() {
    // The three low bits of the seed select the variant. The short form has each bit set once and clear once.
    for seed in sweep(vec![2, 5], (0..24).collect()) {
        let (mut cluster, old) = with_holder(seed);
        let unbound = session::NewSession { checks: Some(Vec::new()), ..session::NewSession::default() };
        let Ok(Response::SessionCreated(unbound)) = cluster.ask(9, session::Request::Create(unbound)) else {
            panic!("no session")
        };
        if seed & 4 != 0 {
            write_node_id(&mut cluster, String::new());
        }

        let host = 8 + seed % 2;
        cluster.wipe(9);
        start_namesake(&mut cluster, host);
        let new = create_session(&mut cluster, host);
        assert!(cluster.session_is_gone(old), "seed {seed}");

        if seed & 2 != 0 {
            cluster.restart(cluster.leader().unwrap());
        }
        cluster.run(SECOND * 70);
        assert!(!cluster.session_is_gone(new) && !cluster.session_is_gone(unbound), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn replaced_server_loses_its_sessions_soon_after_gossip_admits_the_newcomer() {
    for seed in 0..sweep(2, 12) {
        let mut cluster = three_servers(seed);
        let leader = cluster.leader().unwrap();
        let host = leader % 3 + 1;
        let old = create_session(&mut cluster, host);
        let name = format!("n{host}");
        cluster.wipe(host);
        cluster.start(Config { name: name.clone(), server: true, ..client(8) });
        cluster.join(8, leader);

        let id = peer_id(8).0.to_string();
        let is_admitted = |cluster: &Cluster| cluster.agent(leader).gossip().member(&name).unwrap().id() == Some(&id);
        for _ in 0..60 {
            if !is_admitted(&cluster) {
                cluster.run(SECOND);
            }
        }
        cluster.run(SECOND * 3);
        assert!(is_admitted(&cluster) && cluster.session_is_gone(old), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn successor_that_leads_at_once_ends_the_old_sessions() {
    for seed in 0..sweep(2, 12) {
        let mut cluster = three_servers(seed);
        let leader = cluster.leader().unwrap();
        let settings = operator::Autopilot { server_stabilization_time: Duration::ZERO, ..Default::default() };
        assert_eq!(cluster.ask(leader, operator::Request::SetAutopilotConfiguration { settings, cas: None }), DONE);
        let host = leader % 3 + 1;
        let old = create_session(&mut cluster, host);
        let healthy = create_session(&mut cluster, leader);

        cluster.wipe(host);
        cluster.start(Config { name: format!("n{host}"), server: true, ..client(8) });
        cluster.join(8, leader);
        for _ in 0..3000 {
            if cluster.leader() == Some(8) {
                break;
            }
            let _ = cluster.ask(leader, operator::Request::TransferLeader { to: Some(peer_id(8)) });
            cluster.run(SECOND / 50);
        }
        assert_eq!(cluster.leader(), Some(8), "seed {seed}");

        let new = create_session(&mut cluster, 8);
        cluster.wait_for("the old session ends", SECOND * 5, |cluster| cluster.session_is_gone(old));
        cluster.run(SECOND * 5);
        assert!(!cluster.session_is_gone(new) && !cluster.session_is_gone(healthy), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn newcomer_that_reaches_only_followers_ends_the_old_sessions() {
    for seed in 0..sweep(1, 12) {
        let (mut cluster, old) = with_holder(seed);
        let leader = cluster.leader().unwrap();
        cluster.wipe(9);
        cluster.start(Config { name: "n9".into(), ..client(8) });
        cluster.partition(&[8], &[leader]);
        cluster.join(8, leader % 3 + 1);

        let new = create_session(&mut cluster, 8);
        assert!(cluster.session_is_gone(old), "seed {seed}");
        cluster.heal();
        cluster.run(SECOND * 30);
        assert!(!cluster.session_is_gone(new), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn id_from_a_client_ends_the_old_sessions_once_gossip_confirms_it() {
    for host in [8, 9] {
        let (mut cluster, old) = with_holder(1);
        let second = create_session(&mut cluster, 9);
        write_node_id(&mut cluster, peer_id(8).0.to_string());
        cluster.run(SECOND * 3);
        assert!(!cluster.session_is_gone(old));

        cluster.wipe(9);
        start_namesake(&mut cluster, host);
        let new = create_session(&mut cluster, host);
        cluster.run(SECOND * 30);
        assert_eq!([old, second, new].map(|id| cluster.session_is_gone(id)), [true, true, false], "host {host}");
    }
}

#[test]
#[ignore = "slow"]
fn restore_before_gossip_admits_the_newcomer_keeps_its_session() {
    let (mut cluster, _) = with_holder(1);
    cluster.wipe(9);
    start_namesake(&mut cluster, 8);
    let new = create_session(&mut cluster, 8);

    let steps = save(&mut cluster);
    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    cluster.run(SECOND * 30);
    assert!(!cluster.session_is_gone(new));
}

#[test]
#[ignore = "slow"]
fn replacement_without_a_quorum_is_remembered_across_restarts() {
    let (mut cluster, old) = with_holder(1);
    cluster.power_off(3);
    cluster.power_off(2);
    cluster.run(SECOND * 3);
    cluster.wipe(9);
    start_namesake(&mut cluster, 9);
    cluster.run(SECOND * 10);

    cluster.restart(1);
    cluster.power_on(2);
    cluster.run_until_leader();
    let new = create_session(&mut cluster, 9);
    cluster.run(SECOND * 10);
    assert!(cluster.session_is_gone(old) && !cluster.session_is_gone(new));
}

#[test]
#[ignore = "slow"]
fn id_from_a_client_and_wipe_with_the_same_id_end_no_session() {
    let (mut cluster, id) = with_holder(1);
    write_node_id(&mut cluster, peer_id(7).0.to_string());
    restart_servers(&mut cluster);
    cluster.run(SECOND * 65);
    assert_eq!(cluster.leading_agent().store().node("n9").unwrap().id, peer_id(9).0.to_string());

    cluster.wipe(9);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 20);
    assert!(!cluster.session_is_gone(id));
}

#[test]
#[ignore = "slow"]
fn duplicate_that_cannot_reach_the_holder_ends_no_session() {
    let (mut cluster, id) = with_holder(1);
    cluster.start(Config { name: "n9".into(), ..client(8) });
    cluster.partition(&[8], &[9]);
    cluster.join(8, 1);
    cluster.run(SECOND * 40);
    assert!(!cluster.session_is_gone(id));
}

#[test]
#[ignore = "slow"]
fn duplicate_that_restarted_servers_meet_first_ends_no_session() {
    for seed in 0..sweep(1, 12) {
        let (mut cluster, id) = with_holder(seed);
        (1..=3).for_each(|host| cluster.power_off(host));
        cluster.isolate(9);
        (1..=3).for_each(|host| cluster.power_on(host));
        start_namesake(&mut cluster, 8);
        cluster.run_until_leader();
        cluster.heal();
        cluster.partition(&[8], &[9]);
        cluster.run(SECOND * 3);

        cluster.power_off(8);
        cluster.run(SECOND * 60);
        assert!(!cluster.session_is_gone(id), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn agent_has_35_seconds_to_return_after_a_power_cut() {
    for returns in [true, false] {
        let (mut cluster, id) = with_holder(1);
        cluster.power_off(9);
        restart_servers(&mut cluster);
        assert_eq!(status_at(&mut cluster, 1), Some(MemberStatus::None));
        // The next leader continues the wait.
        cluster.run(SECOND * 24);
        cluster.call(1, operator::Request::TransferLeader { to: None });
        cluster.run(SECOND * 10);
        assert!(!cluster.session_is_gone(id));

        if returns {
            cluster.power_on(9);
        }
        cluster.run(SECOND * 4);
        assert_eq!(cluster.session_is_gone(id), !returns);
        assert_eq!(status_at(&mut cluster, 1), Some(if returns { MemberStatus::Alive } else { MemberStatus::Failed }));
    }
}

#[test]
fn agent_that_never_knew_an_unseen_member_can_force_it_to_leave() {
    let (mut cluster, id) = with_holder(1);
    cluster.power_off(9);
    restart_servers(&mut cluster);
    cluster.start(client(8));
    cluster.join(8, 1);
    cluster.run(SECOND * 2);

    assert_eq!(cluster.ask(8, agent::Request::ForceLeave { node: "n9".into(), prune: false }), DONE);
    cluster.run(SECOND * 3);
    assert!(cluster.session_is_gone(id) && !cluster.catalog().contains_key("n9"));
    assert!((1..=3).all(|host| status_at(&mut cluster, host) == Some(MemberStatus::Left)));

    cluster.power_on(9);
    cluster.wait_for("the agent is back", SECOND * 5, |cluster| status_at(cluster, 1) == Some(MemberStatus::Alive));
}
