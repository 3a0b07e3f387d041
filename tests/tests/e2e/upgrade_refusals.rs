//! Tests the settings that stop an upgrade from the latest release. Each test starts from a directory of that release, sees
//! the refusal, follows the changelog's step, and reads the old data.

use std::path::PathBuf;

use lictor_tests::netns::Net;
use lictor_tests::{require, until};
use serde_json::{Value, json};

use super::machine::{Machine, default_deny, server, server_certificate};
use super::releases::{LATEST, unpack};

fn prerequisites(nodes: usize) -> Option<(Net, PathBuf)> {
    Net::require(nodes).zip(require("released-binaries", unpack(LATEST)))
}

/// Upgrades a single server with `settings`, which must be refused because of `cause` until `step` is applied. The upgraded
/// directory then takes the original settings only if `is_valid_later`.
fn upgrade_one(settings: &Value, cause: &str, step: &Value, is_valid_later: bool) {
    let Some((net, released)) = prerequisites(1) else { return };
    let mut machine = Machine::new(&net, 0, &server(1));
    machine.set(settings);
    machine.start_build(&released);
    machine.write("old");
    machine.assert_refused(cause);

    let original = machine.settings.clone();
    machine.set(step);
    machine.start();
    machine.read("old");

    machine.settings = original;
    assert_eq!(machine.is_valid(), is_valid_later);
}

#[test]
fn acl_datacenter_needs_an_explicit_enforcement() {
    let legacy = json!({ "acl_datacenter": "dc1", "acl_default_policy": "deny", "acl_master_token": super::acl::ROOT });
    for is_enforced in [false, true] {
        upgrade_one(&legacy, "acl_enforce_version_8", &json!({ "acl_enforce_version_8": is_enforced }), true);
    }
}

#[test]
fn ca_path_must_not_add_a_ca() {
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut settings = server_certificate(own.path());
    server_certificate(other.path());
    let trusted = own.path().join("trusted");
    std::fs::create_dir(&trusted).unwrap();
    std::fs::copy(other.path().join("consul-agent-ca.pem"), trusted.join("other.pem")).unwrap();
    settings["ca_path"] = json!(trusted);

    let both = own.path().join("both.pem");
    let authorities = [&own, &other].map(|it| std::fs::read(it.path().join("consul-agent-ca.pem")).unwrap());
    std::fs::write(&both, authorities.concat()).unwrap();
    upgrade_one(&settings, "ca_path", &json!({ "ca_file": both, "ca_path": null }), true);
}

#[test]
fn port_of_zero_needs_the_intended_port() {
    upgrade_one(&json!({ "ports": { "http": 0 } }), "ports.http", &json!({ "ports": { "http": 8500 } }), true);
}

#[test]
fn clashing_port_needs_its_own_number() {
    let step = json!({ "ports": { "server": 8600, "dns": -1 } });
    upgrade_one(&json!({ "ports": { "server": 8600 } }), "ports.dns", &step, false);
}

#[test]
fn empty_client_addr_needs_the_intended_address() {
    upgrade_one(&json!({ "client_addr": "" }), "client_addr", &json!({ "client_addr": "127.0.0.1" }), true);
}

#[test]
fn auto_encrypt_needs_a_guard() {
    let certificates = tempfile::tempdir().unwrap();
    let mut settings = server_certificate(certificates.path());
    settings["verify_server_hostname"] = json!(true);
    settings["auto_encrypt"] = json!({ "allow_tls": true });
    // A key that is not enforced guards nothing.
    settings["encrypt"] = json!("pUqJrVyVRj5jsiYEkM/tFQ==");
    settings["encrypt_verify_incoming"] = json!(false);
    upgrade_one(&settings, "auto_encrypt.allow_tls", &json!({ "serf_lan_allowed_cidrs": ["10.77.0.0/24"] }), false);
}

#[test]
fn public_peers_need_a_list_and_keep_their_addresses() {
    let Some((net, released)) = prerequisites(2) else { return };
    let public = [0, 1].map(|number| net.add_public_address(number));
    let mut machines =
        [Machine::new(&net, 0, &server(1)), Machine::new(&net, 1, &json!({ "retry_join": [public[0]] }))];
    machines.iter_mut().for_each(|machine| machine.start_build(&released));
    machines[1].write("old");
    machines[0].wait_for_file("agent/members", "n1");
    machines[1].wait_for_file("agent/members", "n0");

    for (machine, peer) in machines.iter_mut().zip(public.iter().rev()) {
        machine.assert_refused(&format!("the peer at {peer} would now be refused"));
        machine.set(&json!({ "serf_lan_allowed_cidrs": ["203.0.113.0/24"] }));
        machine.start();
        machine.read("old");
    }
    assert_eq!(machines[1].members(), public);
}

#[test]
fn remote_servers_outside_the_lan_list_need_a_wan_list() {
    let Some((net, released)) = prerequisites(2) else { return };
    let mut machines = [0, 1].map(|number| Machine::new(&net, number, &server(1)));
    machines[0].set(&json!({ "serf_lan_allowed_cidrs": [Net::address(0)] }));
    machines[1].set(&json!({ "datacenter": "dc2", "retry_join_wan": [Net::address(0)] }));
    machines.iter_mut().for_each(|machine| machine.start_build(&released));
    let write_across = |from: &Machine| {
        until("a write crosses the WAN", || (from.ask("PUT", "/v1/kv/a?dc=dc1", "").status == 200).then_some(()));
    };
    write_across(&machines[1]);
    // The file is written only once it has a server.
    machines[0].wait_for_file("agent/wan", "");

    machines[0].assert_refused("serf_wan_allowed_cidrs");
    machines[0].set(&json!({ "serf_wan_allowed_cidrs": ["10.77.0.0/24"] }));
    machines[0].start();
    write_across(&machines[1]);
}

#[test]
fn servers_under_default_deny_enable_a_key_in_steps() {
    let Some((net, released)) = prerequisites(2) else { return };
    let mut servers = [0, 1].map(|number| Machine::new(&net, number, &server(2)));
    for machine in &mut servers {
        machine.set(&default_deny());
        machine.set(&json!({ "retry_join": [Net::address(0)] }));
        machine.start_build(&released);
    }
    servers[0].write("old");

    // The log's mark alone shows that this server has a peer. The mark is written shortly after the log.
    servers[0].set(&json!({ "bootstrap_expect": null }));
    until("the mark shows the peer", || (!servers[0].is_valid()).then_some(()));
    servers[0].assert_refused("any host could join as a server");

    let key = "pUqJrVyVRj5jsiYEkM/tFQ==";
    for (outgoing, incoming) in [(false, false), (true, false), (true, true)] {
        for machine in &mut servers {
            machine.set(
                &json!({ "encrypt": key, "encrypt_verify_outgoing": outgoing, "encrypt_verify_incoming": incoming }),
            );
            machine.start();
            machine.read("old");
        }
        until("status warns until the key is enforced", || {
            let status = servers[0].status();
            (status.contains("HEALTHY") && status.contains("encrypt_verify_incoming") != incoming).then_some(())
        });
    }
}
