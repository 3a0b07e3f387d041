//! Tests the handover of a leader without gossip, and that warnings blame the right port or server.

use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::{Response, operator};
use lictor_core::identity::NotReady;
use lictor_core::status::{Kind, Level};
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, gossip_address, initial_servers, peer_id};
use lictor_tests::sweep;

use crate::quiet::{client, expecting_server, three_servers};
use crate::support::{ClusterExt as _, SECOND, readiness, run_inspected, warnings};

const HEALTHY: u64 = 6;
const DYING: u64 = 7;

fn with_clients() -> Cluster {
    let mut cluster = three_servers(1);
    for host in [HEALTHY, DYING] {
        cluster.start(client(host));
        cluster.join(host, 1);
    }
    cluster.run(SECOND * 5);
    cluster
}

fn term(cluster: &Cluster) -> u64 {
    cluster.leading_agent().raft_status().term.0
}

fn is_critical(cluster: &Cluster, host: u64) -> bool {
    cluster.leader().is_some() && cluster.catalog()[&format!("n{host}")].0 == "critical"
}

#[test]
#[ignore = "slow"]
fn dead_node_fails_while_any_voter_has_gossip() {
    // The deaf servers are counted from the leader.
    let cases = [(&[0][..], 1), (&[1], 0), (&[0, 1], 1), (&[1, 2], 0)];
    for &(deaf, transfers) in sweep(&cases[..2], &cases[..]) {
        let mut cluster = with_clients();
        let leader = cluster.leader().unwrap();
        let before = term(&cluster);
        for offset in deaf {
            cluster.drop_gossip((leader - 1 + offset) % 3 + 1);
        }
        cluster.kill(DYING);

        cluster.run(SECOND * 10);
        assert_eq!(term(&cluster), before, "{deaf:?}");
        cluster.run(SECOND * 5);
        assert_eq!(term(&cluster), before + transfers, "{deaf:?}");

        assert!(!cluster.run_until(SECOND * 30, |cluster| is_critical(cluster, HEALTHY)), "{deaf:?}");
        assert!(is_critical(&cluster, DYING), "{deaf:?}");
        assert_eq!(term(&cluster), before + transfers, "{deaf:?}");
    }
}

#[test]
#[ignore = "slow"]
fn deaf_servers_keep_their_leader_and_name_the_port() {
    let mut cluster = with_clients();
    let before = term(&cluster);
    let ttl = Ttl { text: "15s".to_owned(), nanos: 15_000_000_000 };
    let reply = cluster.ask(HEALTHY, session::Request::Create(NewSession { ttl, ..NewSession::default() }));
    let Ok(Response::SessionCreated(session)) = reply else { panic!("no session: {reply:?}") };

    (1..=3).for_each(|host| cluster.drop_gossip(host));
    run_inspected(&mut cluster, 45);
    assert!(cluster.session_is_gone(session));
    assert!(!is_critical(&cluster, HEALTHY));
    for host in 1..=3 {
        let warning = warnings(&cluster, host).remove(0);
        assert_eq!((warning.level, warning.kind), (Level::Failing, Kind::GossipPort));
        assert!(warning.text.contains(&gossip_address(host).to_string()), "{warning:?}");
    }

    cluster.heal();
    run_inspected(&mut cluster, 10);
    assert_eq!(warnings(&cluster, 1), []);
    assert_eq!(term(&cluster), before);
}

#[test]
#[ignore = "slow"]
fn leader_that_restarted_deaf_hands_over() {
    let mut cluster = with_clients();
    let deaf = cluster.follower();
    cluster.run(SECOND * 10);
    cluster.drop_gossip(deaf);
    cluster.restart(deaf);
    cluster.run(SECOND * 3);
    cluster.call(HEALTHY, operator::Request::TransferLeader { to: Some(peer_id(deaf)) });
    cluster.wait_for("the deaf server leads", SECOND * 5, |cluster| cluster.leader() == Some(deaf));
    cluster.wait_for("it hands over", SECOND * 15, |cluster| cluster.leader().is_some_and(|host| host != deaf));
    assert!(!is_critical(&cluster, HEALTHY));
}

#[test]
#[ignore = "slow"]
fn client_agent_behind_a_firewall_is_named_and_not_ready() {
    let mut cluster = three_servers(1);
    cluster.start(client(HEALTHY));
    cluster.drop_rpc(HEALTHY);
    cluster.join(HEALTHY, 1);
    run_inspected(&mut cluster, 25);
    assert_eq!(readiness(&cluster, HEALTHY), Err(NotReady::NoAnswer));
    let warning = warnings(&cluster, 1).remove(0);
    assert_eq!((warning.level, warning.kind), (Level::Warning, Kind::CatalogSync));
    assert!(warning.nodes == ["n6"] && warning.text.contains(&address(1).to_string()), "{warning:?}");

    cluster.heal();
    run_inspected(&mut cluster, 10);
    assert_eq!(warnings(&cluster, 1), []);

    cluster.drop_rpc(HEALTHY);
    run_inspected(&mut cluster, 15);
    assert_eq!(readiness(&cluster, HEALTHY), Ok(()));
}

#[test]
fn client_agent_is_ready_and_silent_without_a_leader() {
    let mut cluster = Cluster::new(1);
    cluster.start(expecting_server(1, 3));
    cluster.start(client(HEALTHY));
    cluster.join(HEALTHY, 1);
    cluster.run(SECOND / 2);
    assert_eq!(readiness(&cluster, HEALTHY), Ok(()));

    run_inspected(&mut cluster, 30);
    assert_eq!(warnings(&cluster, 1), []);
}

#[test]
#[ignore = "slow"]
fn blocked_server_is_named_but_a_dead_one_is_not() {
    let mut cluster = with_clients();
    let follower = cluster.follower();
    cluster.drop_rpc(follower);
    run_inspected(&mut cluster, 25);
    let shown = warnings(&cluster, HEALTHY);
    assert!(shown.iter().all(|warning| warning.kind == Kind::ServerPort), "{shown:?}");
    assert!(shown.iter().any(|warning| warning.text.contains(&address(follower).to_string())), "{shown:?}");

    cluster.kill(follower);
    run_inspected(&mut cluster, 15);
    assert_eq!(warnings(&cluster, HEALTHY), []);
}

#[test]
fn stalled_leader_blames_only_a_dead_follower() {
    let mut cluster = three_servers(1);
    let leader = cluster.leader().unwrap();
    let count_unhealthy = |cluster: &mut Cluster| {
        cluster.pause(leader, SECOND * 6 / 10);
        let reply = cluster.ask(leader, operator::Request::AutopilotHealth);
        let Ok(Response::Health(health)) = reply else { panic!("no report: {reply:?}") };
        cluster.run(SECOND / 20);
        health.servers.iter().filter(|server| !server.healthy).count()
    };
    assert!((0..5).all(|_| count_unhealthy(&mut cluster) == 0));

    cluster.kill(cluster.follower());
    assert!((0..5).any(|_| count_unhealthy(&mut cluster) == 1));
}

#[test]
#[ignore = "slow"]
fn only_server_names_its_gossip_port_while_no_agent_answers() {
    let mut cluster = Cluster::new(1);
    for config in initial_servers(1) {
        cluster.start(config);
    }
    for host in 2..=9 {
        cluster.start(client(host));
        cluster.join(host, 1);
    }
    cluster.run(SECOND * 5);

    cluster.kill(DYING);
    run_inspected(&mut cluster, 10);
    assert_eq!(warnings(&cluster, 1), []);

    cluster.drop_gossip(1);
    run_inspected(&mut cluster, 35);
    let warning = warnings(&cluster, 1).remove(0);
    assert_eq!((warning.level, warning.kind), (Level::Warning, Kind::GossipPort));

    cluster.heal();
    run_inspected(&mut cluster, 20);
    assert_eq!(warnings(&cluster, 1), []);
}
