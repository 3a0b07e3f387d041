//! Tests that a client agent's certificate does not make a server, although `verify_server_hostname` is not set.

use std::path::Path;

use lictor_tests::agent::Signal;
use lictor_tests::{Agent, binary, cluster, require, until};
use serde_json::{Value, json};

use super::Authority;
use crate::audit::wait_for_status;
use crate::releases::{LATEST, unpack};
use crate::upgrade::files;

const SERVER: &str = "dc1-server-consul-0";
const CLIENT: &str = "dc1-client-consul-0";
const SECRET: &str = "hunter2";
const REFUSED: &str = "as a server, because its TLS certificate lacks the name server.dc1.consul. Install a";

/// A CA with a server's and a client agent's certificate, whose directory also holds the agents' data.
struct Site(Authority);

impl Site {
    fn new() -> Self {
        let authority = Authority::new();
        authority.run(&["cert", "create", "-server"]);
        authority.run(&["cert", "create", "-client"]);
        Self(authority)
    }

    /// Writes the configuration of an agent that requires TLS, and returns the option that loads it.
    fn configure(&self, name: &str, certificate: &str, settings: &Value) -> String {
        let mut all = json!({ "verify_incoming": true, "verify_outgoing": true });
        all.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        self.0.config(&format!("{name}.json"), certificate, &all)
    }

    /// Returns the options of a client agent, or with `expect`, of a server.
    fn options(&self, name: &str, expect: Option<usize>, certificate: &str, settings: &Value) -> Vec<String> {
        let mut options = cluster::client(name, &self.0.path(""));
        options.push(self.configure(name, certificate, settings));
        options.extend(expect.map(|_| "-server".to_owned()));
        options.extend(expect.filter(|count| *count > 0).map(|count| format!("-bootstrap-expect={count}")));
        options
    }

    fn has_secret(&self, name: &str) -> bool {
        let contains = |bytes: &Vec<u8>| bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes());
        files(&self.0.path(name).join("raft")).values().any(contains)
    }

    fn wait_for_decision(&self, name: &str) {
        until("the decision is stored", || self.0.path(name).join("agent/server-names").exists().then_some(()));
    }
}

fn wait_for_write(agent: &Agent, target: &str) {
    until("a write succeeds", || (agent.ask("PUT", target, SECRET.as_bytes()).status == 200).then_some(()));
}

fn reload(agent: &Agent) -> String {
    agent.ask("PUT", "/v1/agent/reload", b"").text().to_owned()
}

#[test]
fn server_with_a_client_certificate_is_refused_until_it_gets_a_servers() {
    let site = Site::new();
    let first = Agent::start(&site.options("s1", Some(1), SERVER, &json!({})));
    wait_for_write(&first, "/v1/kv/a");
    let unverified = json!({ "verify_server_hostname": false });
    let second = Agent::start(&cluster::joining(site.options("s2", Some(0), CLIENT, &unverified), &first));
    first.wait_for_output("not adding server \"s2\"");
    second.wait_for_output(REFUSED);
    wait_for_status(&first, &format!("s2 {REFUSED}"));
    let client = Agent::start(&cluster::joining(site.options("c", None, CLIENT, &json!({})), &second));
    site.wait_for_decision("c");
    wait_for_write(&client, "/v1/kv/b");
    assert!(site.has_secret("s1") && !site.has_secret("s2"));

    site.configure("s1", CLIENT, &json!({}));
    assert!(reload(&first).contains("or set verify_server_hostname to false on all agents first"));

    site.configure("s2", SERVER, &json!({}));
    assert_eq!(reload(&second), "");
    cluster::wait_for_voters(&first, &[&first, &second]);
}

#[test]
fn explicit_false_lets_a_server_without_the_name_join() {
    let site = Site::new();
    let first = Agent::start(&site.options("s1", Some(1), SERVER, &json!({})));
    let second = cluster::joining(site.options("s2", Some(0), CLIENT, &json!({})), &first);
    site.wait_for_decision("s1");
    let second = Agent::start(&second);
    second.wait_for_output(REFUSED);

    for (name, certificate, agent) in [("s2", CLIENT, &second), ("s1", SERVER, &first)] {
        site.configure(name, certificate, &json!({ "verify_server_hostname": false }));
        assert_eq!(reload(agent), "");
    }
    cluster::wait_for_voters(&first, &[&first, &second]);
}

#[test]
fn mixed_certificates_work_and_are_verified_once_all_have_the_name() {
    let site = Site::new();
    let first = Agent::start(&site.options("s1", Some(2), SERVER, &json!({})));
    let second = Agent::start(&cluster::joining(site.options("s2", Some(2), CLIENT, &json!({})), &first));
    let client = Agent::start(&cluster::joining(site.options("c", None, CLIENT, &json!({})), &first));
    cluster::wait_for_voters(&first, &[&first, &second]);
    wait_for_write(&client, "/v1/kv/a");
    assert!(!site.0.path("s1/agent/server-names").exists());

    site.configure("s2", SERVER, &json!({}));
    assert_eq!(reload(&second), "");
    ["s1", "s2", "c"].into_iter().for_each(|name| site.wait_for_decision(name));
    wait_for_write(&client, "/v1/kv/b");
}

#[test]
fn other_datacenter_needs_server_certificates_only_once_it_has_had_them() {
    let site = Site::new();
    site.0.run(&["cert", "create", "-server", "-dc=dc2"]);
    let addresses = [(); 3].map(|()| cluster::own_address());
    let start = |number: usize, certificate: &str, settings: &Value| {
        let mut options = site.options(&format!("s{number}"), Some(1), certificate, settings);
        options.extend([addresses[number - 1].clone(), "-serf-wan-port=8302".to_owned()]);
        options.extend((number > 1).then(|| addresses[0].replace("-bind", "-retry-join-wan")));
        Agent::start(&options)
    };
    let first = start(1, SERVER, &json!({}));
    let dc2 = json!({ "datacenter": "dc2" });
    let second = start(2, CLIENT, &dc2);
    wait_for_write(&first, "/v1/kv/a?dc=dc2");
    wait_for_write(&second, "/v1/kv/a?dc=dc1");

    site.configure("s2", "dc2-server-consul-0", &dc2);
    assert_eq!(reload(&second), "");
    let decisions = site.0.path("s1/agent/server-names");
    until("dc1 knows the decision of dc2", || {
        std::fs::read(&decisions).ok().filter(|bytes| bytes.windows(3).any(|window| window == b"dc2"))
    });

    // A restart ends the connections that were opened with the earlier certificate.
    second.end(Signal::TERM);
    let second = start(2, "dc2-server-consul-0", &dc2);
    wait_for_write(&first, "/v1/kv/b?dc=dc2");
    wait_for_write(&second, "/v1/kv/b?dc=dc1");

    let unverified = json!({ "datacenter": "dc2", "verify_server_hostname": false });
    let impostor = start(3, CLIENT, &unverified);
    until("the impostor is refused", || {
        assert_ne!(impostor.get("/v1/kv/a?dc=dc1").status, 200);
        first.output().contains("only servers may send messages from another datacenter").then_some(())
    });
}

#[test]
fn upgraded_cluster_refuses_an_old_server_with_a_client_certificate_and_can_be_rolled_back() {
    let Some(released) = require("released-binaries", unpack(LATEST)) else { return };
    let site = Site::new();
    let options = [site.options("s1", Some(1), SERVER, &json!({})), vec!["-max-protocol=14".to_owned()]].concat();
    let start = |binary: &Path| {
        let server = Agent::start_build(binary, &options);
        wait_for_write(&server, "/v1/kv/a");
        server
    };
    start(&released).end(Signal::TERM);

    // An old server reports nothing about its certificate, so only the connection reveals it.
    let server = start(binary::lictor());
    let old = cluster::joining(site.options("s2", Some(0), CLIENT, &json!({})), &server);
    let old = Agent::start_build(&released, &old);
    server.wait_for_output("not for server.dc1.consul");
    assert!(site.has_secret("s1") && !site.has_secret("s2"));

    old.end(Signal::KILL);
    server.end(Signal::TERM);
    start(&released);
}
