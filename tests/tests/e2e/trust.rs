//! Tests which hosts an agent accepts as peers, on machines with private and public addresses.

use std::io::Read as _;
use std::net::TcpStream;

use lictor_tests::netns::Net;
use lictor_tests::until;
use serde_json::json;

use super::machine::{Machine, default_deny, server, server_certificate};

const KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const PRIVATE: &str = "10.77.0.0/24";

/// Asserts that the agent at `address` closes the connections from a node to all ports between agents.
fn assert_ports_are_closed(net: &Net, from: usize, address: &str) {
    for port in [8300, 8301, 8302] {
        let mut stream = net.node(from).within(|| TcpStream::connect((address, port))).unwrap();
        assert_eq!(lictor_tests::uninterrupted(|| stream.read(&mut [0])).ok(), Some(0), "{port}");
    }
}

#[test]
fn unprotected_agent_prefers_and_accepts_only_private_addresses() {
    let Some(net) = Net::require(2) else { return };
    let public = [0, 1].map(|number| net.add_public_address(number));
    let mut first = Machine::new(&net, 0, &server(1));
    first.set(&json!({ "advertise_addr": public[0] }));
    first.assert_refused("cannot advertise 203.0.113.1");
    first.set(&json!({ "advertise_addr": null, "advertise_addr_wan": public[0] }));
    first.assert_refused("advertise_addr_wan");

    first.set(&json!({ "advertise_addr_wan": null }));
    first.start();
    assert_eq!(first.members(), [Net::address(0)]);
    assert_ports_are_closed(&net, 1, &public[0]);
    first.wait_for_log("from 203.0.113.2");
    first.wait_for_log("the address is public");

    let mut second = Machine::new(&net, 1, &json!({ "retry_join": [Net::address(0)] }));
    second.start();
    second.write("private");
}

#[test]
fn key_admits_public_addresses_and_the_directory_keeps_its_address() {
    let Some(net) = Net::require(2) else { return };
    let public = [0, 1].map(|number| net.add_public_address(number));
    let mut machines =
        [Machine::new(&net, 0, &server(1)), Machine::new(&net, 1, &json!({ "retry_join": [public[0]] }))];
    for (machine, address) in machines.iter_mut().zip(&public) {
        machine.set(&json!({ "advertise_addr": address, "encrypt": KEY, "encrypt_verify_incoming": false }));
        machine.assert_refused("cannot advertise");
        machine.set(&json!({ "encrypt_verify_incoming": null }));
        machine.start();
    }
    machines[1].write("public");

    // The stored keyring protects the agent without the setting.
    machines[0].wait_for_file("serf/local.keyring", KEY);
    machines[0].set(&json!({ "advertise_addr": null, "encrypt": null }));
    machines[0].start();
    assert_eq!(machines[0].members()[0], public[0]);
    machines[1].read("public");
}

#[test]
fn list_of_networks_guards_every_port() {
    let Some(net) = Net::require(2) else { return };
    let mut first = Machine::new(&net, 0, &server(1));
    first.set(&json!({ "serf_lan_allowed_cidrs": [Net::address(0)] }));
    first.start();
    assert_ports_are_closed(&net, 1, &Net::address(0));
    first.wait_for_log("port 8300: the address is not in serf_lan_allowed_cidrs");
}

#[test]
fn lone_server_serves_client_agents_and_admits_no_server() {
    let Some(net) = Net::require(3) else { return };
    let mut lone = Machine::new(&net, 0, &server(1));
    lone.set(&default_deny());
    lone.start();
    let mut client = Machine::new(&net, 1, &json!({ "retry_join": [Net::address(0)] }));
    client.set(&default_deny());
    client.start();
    client.write("secret");

    // The stranger joins through the client agent, which cannot know that its server is alone.
    let mut stranger = Machine::new(&net, 2, &json!({ "server": true, "retry_join": [Net::address(1)] }));
    stranger.start();
    lone.wait_for_log("ignoring the agent at 10.77.0.3: under the default ACL policy deny");
    assert_eq!(lone.members(), [0, 1].map(Net::address));
    assert_eq!(lone.ask("GET", "/v1/status/peers", "").json(), json!(["10.77.0.1:8300"]));
    let refused = lone.ask("PUT", "/v1/agent/join/10.77.0.3?wan=1", "");
    assert!(refused.text().contains("serf_wan_allowed_cidrs"), "{refused:?}");

    // The stranger cannot keep the server from restarting, but a list lets the operator add it.
    lone.start();
    client.read("secret");
    lone.set(&json!({ "serf_lan_allowed_cidrs": [PRIVATE] }));
    lone.start();
    stranger.set(&json!({ "retry_join": [Net::address(0)] }));
    stranger.start();
    stranger.read("secret");
}

#[test]
fn server_that_expects_others_needs_a_reason_under_default_deny() {
    let Some(net) = Net::require(1) else { return };
    for (expectation, cause) in [
        (server(3), "serf_lan_allowed_cidrs"),
        (json!({ "server": true }), "serf_lan_allowed_cidrs"),
        (json!({ "server": true, "bootstrap": true, "retry_join_wan": ["10.77.0.9"] }), "other datacenters"),
        (json!({ "server": true, "bootstrap": true, "primary_datacenter": "dc2" }), "other datacenters"),
    ] {
        let mut machine = Machine::new(&net, 0, &expectation);
        machine.set(&default_deny());
        machine.assert_refused(cause);
        machine.set(&json!({ "bind_addr": "127.0.0.1" }));
        machine.start();
    }
}

#[test]
fn reload_enforces_tls_and_cannot_remove_the_last_reason() {
    let Some(net) = Net::require(2) else { return };
    let certificates = tempfile::tempdir().unwrap();
    let certificate = server_certificate(certificates.path());
    let mut servers = [0, 1].map(|number| Machine::new(&net, number, &server(2)));
    for machine in &mut servers {
        machine.set(&default_deny());
        machine.set(&certificate);
        machine.set(&json!({ "retry_join": [Net::address(0)], "verify_outgoing": true }));
        machine.start();
    }
    servers[0].write("pending");
    until("status warns", || servers[0].status().contains("set verify_incoming to true").then_some(()));

    for machine in &mut servers {
        machine.set(&json!({ "verify_incoming_rpc": true }));
        assert_eq!(machine.reload().status, 200);
    }
    until("the warning ends", || {
        Some(servers[0].status()).filter(|it| it.contains("HEALTHY") && !it.contains("verify_incoming"))
    });

    let without_tls = ["ca_file", "cert_file", "key_file", "verify_outgoing", "verify_incoming_rpc"];
    servers[0].set(&without_tls.into_iter().map(|key| (key, json!(null))).collect());
    let refused = servers[0].reload();
    assert!(refused.text().contains("any host could join as a server"), "{refused:?}");
    servers[1].write("enforced");
}
