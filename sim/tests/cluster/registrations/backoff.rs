//! Tests that a backoff of anti-entropy lasts as long as its cause.

use lictor_core::api::agent::Request;
use lictor_core::api::storage::Settings;
use lictor_core::io::{Input, Notice};
use lictor_core::registrations::RegistrationEvent;
use lictor_core::rpc::Body;
use lictor_sim::Cluster;
use lictor_sim::cluster::{client, peer_id};

use super::service;
use crate::support::{DONE, SECOND, run_inspected};

const CLIENT: u64 = 9;

fn register(id: &str) -> Request {
    Request::RegisterService(Box::new(service(id, id)))
}

fn is_listed(cluster: &Cluster, host: u64, id: &str) -> bool {
    cluster.leader().is_some_and(|leader| cluster.agent(leader).store().service(&format!("n{host}"), id).is_some())
}

fn start(seed: u64) -> Cluster {
    let mut cluster = Cluster::servers_with(seed, 3, |_| {});
    cluster.start(client(CLIENT));
    cluster.join(CLIENT, 1);
    cluster.run(SECOND * 5);
    cluster
}

/// Returns the number of anti-entropy's events that satisfy `is_wanted`.
fn events(cluster: &Cluster, is_wanted: fn(&RegistrationEvent) -> bool) -> usize {
    cluster.notices().iter().filter(|(_, notice)| matches!(notice, Notice::Local(event) if is_wanted(event))).count()
}

fn failures(cluster: &Cluster) -> usize {
    events(cluster, |event| matches!(event, RegistrationEvent::ServersUnreachable { .. }))
}

#[test]
#[ignore = "slow"]
fn pending_changes_arrive_within_a_second_of_an_outage() {
    for (seed, is_server) in [(1, false), (2, true)] {
        let mut cluster = start(seed);
        let host = if is_server { cluster.follower() } else { CLIENT };
        assert_eq!(cluster.ask(host, register("old")), DONE);

        cluster.drop_rpc(host);
        assert_eq!(cluster.ask(host, register("new")), DONE);
        assert_eq!(cluster.ask(host, Request::DeregisterService { id: "old".to_owned() }), DONE);
        cluster.run(SECOND * 9);
        assert_eq!(failures(&cluster), 1);

        cluster.heal();
        let is_current = |cluster: &Cluster| is_listed(cluster, host, "new") && !is_listed(cluster, host, "old");
        assert!(cluster.run_until(SECOND, is_current), "host {host}");
    }
}

#[test]
#[ignore = "slow"]
fn agent_without_changes_keeps_its_backoff_until_it_has_one() {
    let mut cluster = start(3);
    cluster.drop_rpc(CLIENT);
    assert!(cluster.run_until(SECOND * 140, |cluster| failures(cluster) == 1));
    cluster.heal();

    cluster.run(SECOND);
    cluster.record_messages();
    cluster.run(SECOND * 5);
    let asks = |body: &Body| matches!(body, Body::Forward(forward) if forward.call.request.read_options().is_some());
    assert!(!cluster.take_messages().iter().any(|(_, sent)| sent.from == peer_id(CLIENT) && asks(&sent.body)));

    cluster.call(CLIENT, register("web"));
    assert!(cluster.run_until(SECOND, |cluster| is_listed(cluster, CLIENT, "web")));
}

#[test]
fn refused_registration_waits_for_room_in_the_quota() {
    let set_quota = |cluster: &mut Cluster, bytes| {
        let mut settings = Settings::default();
        settings.quota = Some(bytes);
        (1..=3).for_each(|server| cluster.input(server, Input::Quota(settings)));
    };
    let mut cluster = start(4);
    set_quota(&mut cluster, 100);
    run_inspected(&mut cluster, 3);

    assert_eq!(cluster.ask(CLIENT, register("web")), DONE);
    run_inspected(&mut cluster, 8);
    assert_eq!(events(&cluster, |event| matches!(event, RegistrationEvent::Refused { .. })), 1);

    set_quota(&mut cluster, 1 << 30);
    run_inspected(&mut cluster, 4);
    assert!(is_listed(&cluster, CLIENT, "web"));
}
