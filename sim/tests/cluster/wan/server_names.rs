//! Tests the decision to verify the name in the servers' certificates, within a datacenter and between two.

use lictor_core::api::agent::Request;
use lictor_core::io::NameSettings;
use lictor_core::status::Kind;
use lictor_sim::Cluster;
use lictor_sim::cluster::{in_datacenter, peer_id};

use super::{Datacenters as _, joined_datacenters, unjoined_datacenters};
use crate::quiet::expecting_server;
use crate::support::SECOND;

fn settings(has_name: bool) -> NameSettings {
    NameSettings { domain: "consul".to_owned(), has_name: Some(has_name), is_disabled: false }
}

/// Gives the servers in `named` a certificate with the name, and the `others` one without.
fn certify(cluster: &mut Cluster, named: &[u64], others: &[u64]) {
    for host in named.iter().chain(others) {
        cluster.set_name_settings(*host, settings(named.contains(host)));
    }
}

fn verified(cluster: &Cluster, host: u64) -> Vec<&str> {
    cluster.agent(host).verified_datacenters().iter().map(String::as_str).collect()
}

fn wait_for(cluster: &mut Cluster, hosts: &[u64], expected: &[&str]) {
    cluster.wait_for("the decision has spread", SECOND * 30, |cluster| {
        hosts.iter().all(|host| verified(cluster, *host) == expected)
    });
}

fn assert_undecided(cluster: &mut Cluster, hosts: &[u64]) {
    cluster.run(SECOND * 15);
    for host in hosts {
        assert!(verified(cluster, *host).is_empty(), "{host}");
    }
}

#[test]
#[ignore = "slow"]
fn each_datacenter_decides_for_itself_and_every_agent_remembers() {
    let mut cluster = joined_datacenters(1, |_| {});
    certify(&mut cluster, &[1, 2, 3, 11, 12], &[4, 13, 14]);
    wait_for(&mut cluster, &[1, 2, 3, 4, 11, 12, 13], &["dc1"]);
    assert_undecided(&mut cluster, &[14]);

    certify(&mut cluster, &[13], &[]);
    wait_for(&mut cluster, &[1, 2, 3, 11, 12, 13], &["dc1", "dc2"]);
    wait_for(&mut cluster, &[14], &["dc2"]);

    cluster.run(SECOND);
    for (host, expected) in [(4, &["dc1"][..]), (11, &["dc1", "dc2"])] {
        cluster.isolate(host);
        cluster.restart(host);
        assert_eq!(verified(&cluster, host), expected);
    }
}

#[test]
#[ignore = "slow"]
fn explicit_false_holds_back_the_decision_and_erases_it() {
    let mut cluster = unjoined_datacenters(2, |_| {});
    let disabled = |has_name| NameSettings { is_disabled: true, ..settings(has_name) };
    cluster.set_name_settings(3, disabled(true));
    certify(&mut cluster, &[1, 2], &[4]);
    assert_undecided(&mut cluster, &[1, 2, 3, 4]);

    certify(&mut cluster, &[3], &[]);
    wait_for(&mut cluster, &[1, 2, 3, 4], &["dc1"]);

    (1..=4).for_each(|host| cluster.set_name_settings(host, disabled(false)));
    cluster.run(SECOND * 5);
    certify(&mut cluster, &[], &[1, 2, 3, 4]);
    (1..=4).for_each(|host| cluster.restart(host));
    assert_undecided(&mut cluster, &[1, 2, 3, 4]);
}

#[test]
#[ignore = "slow"]
fn agent_with_another_domain_does_not_expect_a_name_that_the_servers_lack() {
    let mut cluster = joined_datacenters(3, |_| {});
    let elsewhere = NameSettings { domain: "example".to_owned(), ..settings(false) };
    certify(&mut cluster, &[1, 2, 3], &[4]);
    cluster.set_name_settings(11, elsewhere.clone());
    wait_for(&mut cluster, &[1, 2, 3, 4], &["dc1"]);

    cluster.set_name_settings(4, elsewhere);
    assert_undecided(&mut cluster, &[4, 11]);
}

#[test]
fn server_without_the_name_can_return_after_it_has_left() {
    let mut cluster = unjoined_datacenters(4, |_| {});
    certify(&mut cluster, &[1, 2], &[3, 4]);
    cluster.run(SECOND * 5);
    assert!(cluster.ask(3, Request::Leave).is_ok());
    cluster.power_off(3);
    assert_undecided(&mut cluster, &[1, 2, 4]);
    assert!(!cluster.agent(1).raft().members().is_member(peer_id(3)));

    cluster.power_on(3);
    cluster.join(3, 1);
    cluster.wait_for("the server votes again", SECOND * 60, |cluster| {
        cluster.has_leader(0) && cluster.agent(1).raft().members().is_voter(peer_id(3))
    });
}

#[test]
#[ignore = "slow"]
fn later_server_is_refused_until_it_has_the_name() {
    let mut cluster = unjoined_datacenters(5, |_| {});
    certify(&mut cluster, &[1, 2, 3], &[4]);
    wait_for(&mut cluster, &[1, 2, 3, 4], &["dc1"]);

    cluster.start(in_datacenter("dc1", expecting_server(5, 3)));
    cluster.set_name_settings(5, NameSettings { is_disabled: true, ..settings(false) });
    cluster.join(5, 1);
    cluster.run(SECOND * 15);
    let is_member = |cluster: &Cluster| cluster.agent(1).raft().members().is_member(peer_id(5));
    let is_warned = |cluster: &mut Cluster| {
        cluster.inspect();
        cluster.agent(5).conditions().iter().any(|condition| condition.kind == Kind::ServerName)
    };
    assert!(!is_member(&cluster) && is_warned(&mut cluster));

    certify(&mut cluster, &[5], &[]);
    cluster.wait_for("the server is added", SECOND * 30, |cluster| is_member(cluster));
    assert!(!is_warned(&mut cluster));
}
