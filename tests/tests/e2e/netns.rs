//! Tests of agents in separate network namespaces, with packet loss, partitions and recovery.
//!
//! These tests need Linux, permission to create network namespaces, and the tools `ip` and `tc`. The high-latency link
//! also needs `vde_switch` and `wirefilter`. If a prerequisite is missing, a test reports that and is skipped.

use std::net::UdpSocket;
use std::path::Path;
use std::time::{Duration, Instant};

use lictor_tests::cluster::{client, server_of, status, wait_for_voters};
use lictor_tests::netns::Net;
use lictor_tests::wait::until_within;
use lictor_tests::{Agent, require, require_program, sweep, uninterrupted, until};

/// A generous timeout, because packet loss slows everything down.
const LONG: Duration = Duration::from_secs(90);

/// A set of agents on one network, each with its own address. The first three are servers, and the rest are client
/// agents.
struct Agents {
    // Declared before `net`, so that the agents stop before their network is removed.
    all: Vec<Agent>,
    net: Net,
    names: Vec<String>,
}

impl Agents {
    /// Starts `number` agents. Reports the reason and returns `None` if the network cannot be created on this machine.
    fn start(number: usize, directory: &Path) -> Option<Self> {
        let net = Net::require(number)?;
        // Each agent has its own namespace, so all of them can use the default ports.
        let names: Vec<_> = (0..number).map(|n| if n < 3 { format!("s{n}") } else { format!("c{n}") }).collect();
        let mut all = Vec::new();
        for (n, name) in names.iter().enumerate() {
            let mut options = if n < 3 { server_of(3, name, directory) } else { client(name, directory) };
            options.push(format!("-bind={}", Net::address(n)));
            options.extend(["-http-port=8500", "-server-port=8300", "-serf-lan-port=8301"].map(str::to_owned));
            if n > 0 {
                options.push(format!("-join={}", Net::address(0)));
            }
            all.push(Agent::start_in(net.node(n), &options));
        }
        let agents = Self { all, net, names };
        for agent in &agents.all {
            agents.wait_for(agent, "alive", 0..number);
            agent.wait_for_leader();
        }
        wait_for_voters(&agents.all[number - 1], &agents.all[..3].iter().collect::<Vec<_>>());
        Some(agents)
    }

    /// Waits until `agent` sees all of the given members with the status `wanted`.
    fn wait_for(&self, agent: &Agent, wanted: &str, whom: impl IntoIterator<Item = usize>) {
        for name in whom.into_iter().map(|n| &self.names[n]) {
            until_within(LONG, &format!("{name} is {wanted}"), || (status(agent, name) == Some(wanted)).then_some(()));
        }
    }

    /// Returns the total number of member failures that the agents have logged.
    fn failures(&self) -> usize {
        self.all.iter().map(|agent| agent.output().matches("EventMemberFailed").count()).sum()
    }
}

fn write(agent: &Agent, key: &str) {
    until_within(LONG, &format!("{key} is written"), || {
        (agent.ask("PUT", &format!("/v1/kv/{key}"), b"x").status == 200).then_some(())
    });
}

#[test]
fn twenty_percent_packet_loss_causes_no_member_failures() {
    let writes = sweep(8, 30);
    let at_least = Duration::from_secs(sweep(8, 15));
    let directory = tempfile::tempdir().unwrap();
    let Some(agents) = Agents::start(5, directory.path()) else { return };
    let Some(()) = require("packet-loss", agents.net.lose(20)) else { return };
    assert_packet_loss(&agents.net);
    // Each member is probed about once per second. Run long enough for some of the probes to be lost.
    let (start, mut written, mut slowest) = (Instant::now(), 0, Duration::ZERO);
    while written < writes || start.elapsed() < at_least {
        let before = Instant::now();
        write(&agents.all[3 + written % 2], &format!("lossy/{written}"));
        slowest = slowest.max(before.elapsed());
        written += 1;
        // Pace the writes, because this test is about membership and not about TCP retransmissions.
        agents.all[4].http().is_silent(Duration::from_millis(sweep(400, 100)));
    }
    println!("{written} writes in {:?} with a fifth lost, the slowest in {slowest:?}", start.elapsed());
    assert_eq!(agents.failures(), 0, "a live member was taken for dead");
    for agent in &agents.all {
        agents.wait_for(agent, "alive", 0..5);
    }
}

/// Checks that the network really drops a fifth of the packets. Otherwise the test would prove nothing.
fn assert_packet_loss(net: &Net) {
    const SENT: usize = 200;
    let bind = |n: usize| net.node(n).within(|| UdpSocket::bind((Net::address(n).as_str(), 0)).unwrap());
    let (from, to) = (bind(0), bind(1));
    to.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    let target = to.local_addr().unwrap();
    for _ in 0..SENT {
        from.send_to(b"x", target).unwrap();
    }
    let mut arrived = 0;
    while arrived < SENT && uninterrupted(|| to.recv(&mut [0; 8])).is_ok() {
        arrived += 1;
    }
    // The expected count is 160. Allow five standard deviations on each side.
    assert!((132..=188).contains(&arrived), "{arrived} of {SENT} arrived");
}

#[test]
fn partitioned_cluster_recovers_after_healing() {
    let directory = tempfile::tempdir().unwrap();
    let Some(agents) = Agents::start(5, directory.path()) else { return };
    write(&agents.all[3], "before");
    // The smaller side has one server and one client agent.
    let (smaller, larger) = ([0, 4], [1, 2, 3]);
    let start = Instant::now();
    agents.net.cut_off(&smaller);
    write(&agents.all[3], "meanwhile");
    println!("the larger side wrote {:?} after the cut", start.elapsed());
    for n in larger {
        agents.wait_for(&agents.all[n], "failed", smaller);
    }
    for n in smaller {
        agents.wait_for(&agents.all[n], "failed", larger);
    }
    println!("both sides had failed for each other {:?} after the cut", start.elapsed());
    let refused = agents.all[4].ask("PUT", "/v1/kv/smaller", b"x");
    assert_eq!(refused.status, 500, "{refused:?}");

    let start = Instant::now();
    agents.net.heal(&smaller);
    for agent in &agents.all {
        agents.wait_for(agent, "alive", 0..5);
    }
    println!("all were alive again {:?} after the cut was healed", start.elapsed());
    wait_for_voters(&agents.all[4], &agents.all[..3].iter().collect::<Vec<_>>());
    write(&agents.all[4], "after");
    for key in ["before", "meanwhile", "after"] {
        until("everybody reads it", || {
            let read = |agent: &Agent| agent.get(&format!("/v1/kv/{key}?stale&raw")).text() == "x";
            agents.all.iter().all(read).then_some(())
        });
    }
    assert_eq!(agents.all[3].get("/v1/kv/smaller").status, 404, "what was refused has not happened");
}

/// Checks that two datacenters communicate over a link with a round-trip time of 100 ms, and recover from a partition.
/// Each datacenter has three servers and a client agent.
#[test]
fn distant_datacenters_communicate_and_survive_a_partition() {
    const ONE_WAY: Duration = Duration::from_millis(50);
    if !require_program("vde_switch") || !require_program("wirefilter") {
        return;
    }
    let Some(mut net) = Net::require(8) else { return };
    let Some(()) = require("tap-devices", net.lay_line(ONE_WAY)) else { return };
    net.cut_off(&[4, 5, 6, 7]);
    let directory = tempfile::tempdir().unwrap();
    let agents: Vec<Agent> = (0..8)
        .map(|n| {
            let (name, datacenter) = (format!("n{}", n % 4), n / 4);
            let data = directory.path().join(format!("dc{datacenter}"));
            let mut options = if n % 4 < 3 { server_of(3, &name, &data) } else { client(&name, &data) };
            options.extend([
                format!("-datacenter=dc{datacenter}"),
                format!("-bind={}", Net::address(n)),
                format!("-retry-join={}", Net::address(datacenter * 4)),
                format!("-retry-join-wan={}", Net::address(0)),
            ]);
            let ports = ["-http-port=8500", "-server-port=8300", "-serf-lan-port=8301", "-serf-wan-port=8302"];
            options.extend(ports.map(str::to_owned));
            Agent::start_in(net.node(n), &options)
        })
        .collect();
    let (here, there) = (&agents[3], &agents[7]);
    let reads = |agent: &Agent, key: &str, datacenter: &str, value: &str| {
        let what = format!("{key} is read in {datacenter}");
        until_within(LONG, &what, || {
            (agent.get(&format!("/v1/kv/{key}?raw&dc={datacenter}")).text() == value).then_some(())
        });
    };
    until_within(LONG, "all servers know each other", || {
        let members = agents[1].get("/v1/agent/members?wan=1").json();
        (members.as_array()?.iter().filter(|member| member["Status"] == 1).count() == 6).then_some(())
    });
    until_within(LONG, "dc1 can be written to from dc0", || {
        (here.ask("PUT", "/v1/kv/k?dc=dc1", b"old").status == 200).then_some(())
    });
    reads(there, "k", "dc1", "old");
    // The requests so far needed a leader only in dc1.
    here.wait_for_leader();
    assert_eq!(here.get("/v1/kv/k").status, 404, "it is not here");

    let index = here.get("/v1/kv/k?dc=dc1").index();
    let mut blocked = here.http();
    blocked.send("GET", &format!("/v1/kv/k?raw&dc=dc1&index={index}"), b"").unwrap();
    assert!(blocked.is_silent(Duration::from_secs(1)), "it waits for a change");
    let written = Instant::now();
    write(there, "k");
    assert_eq!(blocked.read().unwrap().text(), "x");
    println!("a blocked query of the other datacenter woke {:?} after the write", written.elapsed());
    assert!(written.elapsed() >= ONE_WAY / 2, "the line is slow");

    net.cut_line(true);
    let cut = Instant::now();
    let lost = here.get("/v1/kv/k?dc=dc1");
    assert_eq!(lost.status, 500);
    assert!(lost.text().contains("dc1"), "{}", lost.text());
    println!("the cut was told after {:?}", cut.elapsed());
    assert!(cut.elapsed() < Duration::from_secs(10), "{:?}", cut.elapsed());
    write(here, "apart");
    write(there, "apart");

    net.cut_line(false);
    let healed = Instant::now();
    reads(here, "apart", "dc1", "x");
    reads(there, "apart", "dc0", "x");
    println!("both reached each other {:?} after the cut was mended", healed.elapsed());
}
