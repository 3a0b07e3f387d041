//! Tests the readiness probe, and the replacement of servers at its pace.

use std::fs;
use std::net::UdpSocket;
use std::time::Duration;

use lictor_tests::agent::Signal;
use lictor_tests::client::Client;
use lictor_tests::cluster::{client, joining, own_address, server_of};
use lictor_tests::load::{Background, Load};
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, sweep, uninterrupted, until};
use serde_json::json;

use super::acl::configured;
use super::dns;
use super::replace::assert_no_write_lost;

pub(super) fn wait_until_ready(agent: &Agent) {
    assert_eq!(agent.run(&["ready", "-wait=90s"]), (true, "Ready\n".to_owned()));
}

#[test]
fn probe_follows_the_quorum_and_ignores_tokens_and_rate_limits() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let config = json!({
        "acl": { "enabled": true, "default_policy": "deny" },
        "limits": { "rpc_rate": 1, "rpc_max_burst": 1, "request_limits": { "mode": "enforcing", "read_rate": 1 } },
    });
    let start = |options| Agent::start(&configured(directory, options, &config));
    let assert_not_ready = |agent: &Agent| {
        let answer = agent.get("/v1/agent/ready");
        assert_eq!(answer.status, 503);
        assert_eq!(agent.run(&["ready", "-wait=100ms"]), (false, format!("Not ready: {}", answer.text())));
        assert!(!agent.output().contains("agent/ready"), "a failed probe is not logged");
    };
    let other = start(client("c1", directory));
    assert_not_ready(&other);
    let first = start(joining(server_of(2, "s1", directory), &other));
    assert_not_ready(&first);
    let second = start(joining(server_of(2, "s2", directory), &first));
    for agent in [&first, &second, &other] {
        wait_until_ready(agent);
        assert!((0..30).all(|_| agent.get("/v1/agent/ready?token=unknown").status == 200));
    }
    assert_eq!(first.ask("PUT", "/v1/agent/ready", b"").status, 405);

    second.signal(Signal::STOP);
    let (is_ready, output) = second.run(&["ready"]);
    assert!(!is_ready && output.contains("timeout"), "{output}");
    until("the quorum is lost", || (first.get("/v1/agent/ready").status == 503).then_some(()));
}

/// Keeps looking up the service `web` and the key `present`, and counts the DNS answers. A lookup may fail, but must not
/// report that the name does not exist.
fn look_up(agent: &Agent) -> Background<u32> {
    const SERVFAIL: u8 = 2;
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(format!("127.0.0.1:{}", dns::port(agent))).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut http = Client::new(agent);
    Background::start(Duration::from_millis(sweep(200, 20)), 0, move |found| {
        let mut reply = [0; 512];
        socket.send(&dns::question(1, "web.service.consul", dns::A)).unwrap();
        uninterrupted(|| socket.recv(&mut reply)).unwrap();
        match (reply[3] & 15, reply[7]) {
            (0, 1) => *found += 1,
            (code, records) => assert_eq!(code, SERVFAIL, "with {records} records"),
        }
        http.ask("GET", "/v1/kv/present?stale", b"");
        assert!(http.errors().keys().all(|error| error.text.starts_with('5')), "{:?}", http.errors());
    })
}

#[test]
#[ignore = "slow"]
fn servers_lose_their_disks_and_addresses_at_the_pace_of_the_probe() {
    const NAMES: [&str; 3] = ["s0", "s1", "s2"];
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let with_dns = |name| [client(name, directory), vec!["-dns-port=0".to_owned()]].concat();
    let first = Agent::start(&with_dns("c0"));
    let second = Agent::start(&joining(with_dns("c1"), &first));
    let start = |name| {
        let mut options = server_of(3, name, directory);
        options.extend([own_address(), format!("-retry-join={}", first.gossip()), "-retry-interval=1s".to_owned()]);
        options.push(r#"-hcl=autopilot { server_stabilization_time = "1s" }"#.to_owned());
        Agent::start(&options)
    };
    let mut servers = Vec::from(NAMES.map(start));
    servers.iter().chain([&first, &second]).for_each(wait_until_ready);
    dns::register(&first, "web", 1, "passing");
    first.put("/v1/kv/present", b"yes");
    for server in &servers {
        until("the data is replicated", || (server.get("/v1/kv/present?stale").status == 200).then_some(()));
    }

    let load = Load::start(&second);
    let lookups = [&first, &second].map(look_up);
    // The second replacement loses the quorum if the probe has passed too early after the first.
    for name in NAMES.into_iter().take(sweep(2, NAMES.len())) {
        servers.remove(0).end(Signal::KILL);
        fs::remove_dir_all(directory.join(name)).unwrap();
        servers.push(start(name));
        wait_until_ready(&servers[2]);
        assert_eq!(servers[2].get("/v1/status/peers").json().as_array().unwrap().len(), 3);
    }
    let written = load.stop();
    let found = lookups.map(Background::stop);
    println!("{} writes, longest pause {:?}, {found:?} lookups", written.acknowledged.len(), written.longest_pause);
    assert!(
        written.acknowledged.len() > sweep(4, 20) && found.iter().all(|count| *count > sweep(2, 10)),
        "there was no load"
    );
    for server in &servers {
        assert_no_write_lost(server, &written);
    }
}
