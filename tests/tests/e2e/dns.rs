//! Tests the DNS interface with `dig` (Debian: `bind9-dnsutils`), both directly and through `dnsmasq` (Debian:
//! `dnsmasq-base`).

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{client, joining, leader, server_of, wait_for_voters};
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, require, require_program, uninterrupted, until};
use serde_json::json;

/// A recursor timeout that allows for a busy machine. With the default of 2 s, a delayed recursor causes a SERVFAIL.
const RECURSOR_TIMEOUT: &str = r#"-hcl=dns_config { recursor_timeout = "5s" }"#;

/// Returns the port on which an agent serves DNS.
pub(crate) fn port(agent: &Agent) -> String {
    let output = agent.output();
    let port = output.split_once("DNS: ").and_then(|(_, rest)| rest.split(')').next());
    port.unwrap_or_else(|| panic!("no port for DNS: {output}")).to_owned()
}

/// Queries an agent with `dig`, and returns the full output.
pub(crate) fn dig(agent: &Agent, arguments: &str) -> String {
    dig_at(&port(agent), arguments)
}

/// Queries the DNS server on a local port with `dig`, and returns the full output.
fn dig_at(port: &str, arguments: &str) -> String {
    let mut command = Command::new("dig");
    command.args(["@127.0.0.1", "-p", port, "+tries=2", "+time=10", "+nocookie"]).args(arguments.split(' '));
    let output = command.output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the data of all answer records, as printed by `dig +short`.
fn short(agent: &Agent, arguments: &str) -> BTreeSet<String> {
    dig(agent, &format!("+short {arguments}")).lines().map(str::to_owned).collect()
}

fn set(lines: &[&str]) -> BTreeSet<String> {
    lines.iter().map(|line| (*line).to_owned()).collect()
}

/// Registers a service instance on a separate node.
pub(crate) fn register(agent: &Agent, service: &str, number: usize, status: &str) {
    let [high, low] = [number / 250, number % 250 + 1];
    let node = format!("{service}-{number}");
    let registration = json!({
        "Node": node, "Address": format!("10.1.{high}.{low}"), "NodeMeta": { "rack": "7" },
        "Service": { "Service": service, "Port": 8000 + number, "Tags": ["canary"] },
        "Check": { "Name": "alive", "CheckID": "alive", "ServiceID": service, "Status": status }
    });
    agent.put("/v1/catalog/register", registration.to_string().as_bytes());
}

#[test]
fn names_of_the_cluster_are_answered_on_servers_and_clients() {
    if !require_program("dig") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut options = server_of(1, "s0", directory.path());
    options.push("-dns-port=0".to_owned());
    let server = Agent::start(&options);
    server.wait_for_leader();
    let mut options = client("c0", directory.path());
    options.push("-dns-port=0".to_owned());
    let member = Agent::start(&joining(options, &server));
    member.wait_for_leader();
    for (number, status) in [(1, "passing"), (2, "warning"), (3, "critical")] {
        register(&server, "web", number, status);
    }
    (0..50).for_each(|number| register(&server, "many", number, "passing"));
    (0..500).for_each(|number| register(&server, "most", number, "passing"));
    for agent in [&server, &member] {
        until("the catalog is known", || (short(agent, "web.service.consul").len() == 2).then_some(()));
        assert_eq!(short(agent, "web.service.consul"), set(&["10.1.0.2", "10.1.0.3"]), "the critical one is left out");
        assert_eq!(short(agent, "canary.web.service.dc1.consul A"), set(&["10.1.0.2", "10.1.0.3"]));
        assert_eq!(short(agent, "other.web.service.consul"), set(&[]));
        let hosts = set(&["1 1 8001 web-1.node.dc1.consul.", "1 1 8002 web-2.node.dc1.consul."]);
        assert_eq!(short(agent, "_web._tcp.service.consul SRV"), hosts);
        assert!(dig(agent, "web.service.consul SRV").contains("ADDITIONAL: 3"), "the addresses, and EDNS");
        assert_eq!(short(agent, "WEB-1.Node.Consul"), set(&["10.1.0.2"]));
        assert_eq!(short(agent, "web-1.node.consul TXT"), set(&["\"rack=7\""]));
        let names = set(&["many-1.node.dc1.consul.", "most-1.node.dc1.consul.", "web-1.node.dc1.consul."]);
        assert_eq!(short(agent, "-x 10.1.0.2"), names);
        assert_eq!(short(agent, "0a010002.addr.consul"), set(&["10.1.0.2"]));
        assert!(short(agent, "consul NS").iter().all(|name| name == "s0.node.dc1.consul."));
        // The service has 50 instances. Without EDNS, three of them are returned. All are returned if the response size
        // allows it.
        assert_eq!(short(agent, "+noedns +ignore many.service.consul").len(), 3);
        assert_eq!(short(agent, "many.service.consul").len(), 50);
        assert_eq!(short(agent, "+tcp many.service.consul SRV").len(), 50);
        let fitting = short(agent, "+bufsize=4096 +ignore most.service.consul").len();
        assert!((200..300).contains(&fitting), "{fitting} of 500 addresses fit into 4096 bytes");
        assert_eq!(short(agent, "+bufsize=8192 +ignore most.service.consul").len(), 500);
        // 500 SRV records need more than 8 KiB, which is the limit even if the client accepts more.
        let records = |size: u16| short(agent, &format!("+bufsize={size} +ignore most.service.consul SRV")).len();
        let (small, large, largest) = (records(4096), records(8192), records(32_000));
        assert!(large > small * 3 / 2 && largest.abs_diff(large) < 10, "{small}, {large} and {largest} records");
        assert_eq!(short(agent, "+tcp most.service.consul").len(), 500);
        // The response includes an SOA record if the name has no record of this type or does not exist.
        let other_type = dig(agent, "web.service.consul AAAA");
        assert!(other_type.contains("NOERROR") && other_type.contains("SOA"), "{other_type}");
        for missing in ["nosuch.service.consul", "nosuch.node.consul", "web.service.nowhere.consul", "web.consul"] {
            let answer = dig(agent, missing);
            assert!(answer.contains("NXDOMAIN") && answer.contains("SOA"), "{missing}: {answer}");
        }
        assert!(dig(agent, "example.com").contains("REFUSED"));
    }
    let own = br#"{"Name": "own", "Port": 1, "Address": "10.9.9.9"}"#;
    assert_eq!(server.ask("PUT", "/v1/agent/service/register", own).status, 200);
    let wait_for_own =
        || until("the service is known", || (short(&member, "own.service.consul").len() == 1).then_some(()));
    wait_for_own();
    assert_eq!(short(&member, "-x 10.9.9.9"), set(&["own.service.dc1.consul."]));
    assert_eq!(server.ask("PUT", "/v1/agent/service/maintenance/own?enable=true", b"").status, 200);
    until("a service in maintenance is left out", || short(&member, "own.service.consul").is_empty().then_some(()));
    assert_eq!(server.ask("PUT", "/v1/agent/service/maintenance/own?enable=false", b"").status, 200);
    wait_for_own();
    assert_eq!(server.ask("PUT", "/v1/agent/maintenance?enable=true", b"").status, 200);
    until("a node in maintenance is left out", || short(&member, "own.service.consul").is_empty().then_some(()));

    let query = server.ask(
        "POST",
        "/v1/query",
        br#"{"Name": "canaries", "Service": {"Service": "web"}, "DNS": {"TTL": "9s"}}"#,
    );
    assert_eq!(query.status, 200);
    let answer = dig(&member, "+noall +answer canaries.query.consul");
    assert!(answer.lines().count() == 2 && answer.contains("\t9\tIN\tA\t10.1.0."), "{answer}");
}

#[test]
fn other_domains_are_forwarded_to_recursors() {
    if !require_program("dig") {
        return;
    }
    let other = Agent::start(&["-dev", "-domain=other.example", "-dns-port=0", "-node=far"]);
    other.wait_for_leader();
    let recursor = format!("-recursor=127.0.0.1:{}", port(&other));
    // The first recursor does not respond.
    let agent = Agent::start(&["-dev", "-dns-port=0", RECURSOR_TIMEOUT, "-recursor=127.0.0.1:1", &recursor]);
    agent.wait_for_leader();
    until("the other node is known", || (!short(&other, "far.node.other.example").is_empty()).then_some(()));
    for way in ["", "+tcp "] {
        assert_eq!(short(&agent, &format!("{way}far.node.other.example")), set(&["127.0.0.1"]));
    }
    assert!(dig(&agent, "+norecurse far.node.other.example").contains("REFUSED"));
    agent.signal(Signal::USR1);
    until("questions are counted", || {
        agent.output().contains("'consul.dns.elsewhere.refused': Count: 1 ").then_some(())
    });
}

/// Starts a recursor that answers every query with SERVFAIL, as if its upstream servers were down.
fn failing_recursor() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            buffer[2] |= 0x80;
            buffer[3] = SERVFAIL;
            let _ = socket.send_to(&buffer[..length], from);
        }
    });
    address
}

#[test]
fn cname_targets_are_resolved_to_addresses() {
    if !require_program("dig") {
        return;
    }
    let other = Agent::start(&["-dev", "-domain=other.example", "-dns-port=0", "-node=far"]);
    other.wait_for_leader();
    until("the other node is known", || (!short(&other, "far.node.other.example").is_empty()).then_some(()));
    let recursors = [failing_recursor().to_string(), format!("127.0.0.1:{}", port(&other))];
    let recursors = recursors.map(|recursor| format!("-recursor={recursor}"));
    let agent = Agent::start(&["-dev", "-dns-port=0", "-node=near", RECURSOR_TIMEOUT, &recursors[0], &recursors[1]]);
    agent.wait_for_leader();
    for (node, address, service) in [
        ("ext", "far.node.other.example", "search"),
        ("alias", "search.service.consul", "find"),
        ("own", "near.node.consul", "local"),
    ] {
        let registration = json!({ "Node": node, "Address": address, "Service": { "Service": service, "Port": 80 } });
        agent.put("/v1/catalog/register", registration.to_string().as_bytes());
    }
    until("the own node is known", || (!short(&agent, "near.node.consul").is_empty()).then_some(()));
    for way in ["", "+tcp "] {
        let ask = |question: &str| short(&agent, &format!("{way}{question}"));
        let far = ["far.node.other.example.", "127.0.0.1"];
        assert_eq!(ask("search.service.consul"), set(&far));
        assert_eq!(ask("ext.node.consul"), set(&far));
        assert_eq!(ask("find.service.consul"), set(&["search.service.consul.", far[0], far[1]]));
        assert_eq!(ask("local.service.consul"), set(&["near.node.consul.", "127.0.0.1"]));
        let hosts = dig(&agent, &format!("{way}+noall +additional search.service.consul SRV"));
        assert!(hosts.contains("CNAME\tfar.node.other.example.") && hosts.contains("A\t127.0.0.1"), "{hosts}");
    }
    assert_eq!(short(&agent, "+norecurse search.service.consul"), set(&["far.node.other.example."]));
}

#[test]
fn stalled_datacenter_does_not_block_failover() {
    if !require_program("dig") {
        return;
    }
    let start = |number: usize| {
        let options = [
            "-dev".to_owned(),
            format!("-node=n{number}"),
            format!("-datacenter=dc{number}"),
            format!("-bind=127.0.71.{number}"),
            "-server-port=8300".to_owned(),
            "-serf-wan-port=8302".to_owned(),
            "-dns-port=0".to_owned(),
            "-retry-join-wan=127.0.71.1".to_owned(),
            "-retry-interval-wan=1s".to_owned(),
        ];
        Agent::start(&options)
    };
    let [here, paused, far] = [1, 2, 3].map(start);
    for agent in [&here, &paused, &far] {
        agent.wait_for_leader();
        let known = || agent.get("/v1/catalog/datacenters").json().as_array().map(Vec::len);
        until("all datacenters know each other", || (known() == Some(3)).then_some(()));
    }
    register(&far, "web", 1, "passing");
    let query =
        json!({ "Name": "web", "Service": { "Service": "web", "Failover": { "Datacenters": ["dc2", "dc3"] } } });
    assert_eq!(here.ask("POST", "/v1/query", query.to_string().as_bytes()).status, 200);
    until("the other datacenter is asked", || (short(&here, "web.query.consul") == set(&["10.1.0.2"])).then_some(()));
    paused.signal(Signal::STOP);
    let begun = Instant::now();
    assert_eq!(short(&here, "web.query.consul"), set(&["10.1.0.2"]));
    // Resolvers time out after 5 s.
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    paused.signal(Signal::CONT);
}

/// Builds a DNS query with the ID `number`, in the format that is sent over UDP.
pub(crate) fn question(number: u16, name: &str, kind: u8) -> Vec<u8> {
    // The header sets the "recursion desired" flag and declares one question.
    let mut message = [&number.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in name.split('.') {
        message.push(u8::try_from(label.len()).unwrap());
        message.extend(label.as_bytes());
    }
    message.extend([0, 0, kind, 0, 1]);
    message
}

pub(crate) const A: u8 = 1;
const SRV: u8 = 33;
const SERVFAIL: u8 = 2;

/// Returns a UDP socket that is connected to the agent's DNS port.
fn client_of(agent: &Agent) -> UdpSocket {
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    client.connect(format!("127.0.0.1:{}", port(agent))).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client
}

#[test]
fn silent_recursors_do_not_exhaust_file_descriptors() {
    const FILES: u32 = 256;
    const QUESTIONS: u16 = 120;
    let recursor = UdpSocket::bind("127.0.0.1:0").unwrap();
    recursor.set_read_timeout(Some(TIMEOUT)).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut options = server_of(1, "s0", directory.path());
    options.extend(["-dns-port=0".to_owned(), format!("-recursor={}", recursor.local_addr().unwrap())]);
    options.push("-hcl=dns_config { recursor_timeout = \"1h\" }".to_owned());
    let agent = Agent::start_with_files(FILES, &options);
    agent.wait_for_catalog("");
    let client = client_of(&agent);
    for number in 0..QUESTIONS {
        client.send(&question(number, &format!("n{number}.example.com"), A)).unwrap();
    }
    // Some queries wait for the recursor, each on a separate port. All others fail immediately.
    let mut buffer = [0; 512];
    let mut ports = BTreeSet::new();
    let mut refused = 0;
    recursor.set_nonblocking(true).unwrap();
    until("each question is asked or refused", || {
        while let Ok((_, from)) = recursor.recv_from(&mut buffer) {
            assert!(ports.insert(from.port()), "a port is used twice");
        }
        client.set_nonblocking(true).unwrap();
        while let Ok(length) = client.recv(&mut buffer) {
            assert_eq!((length > 12, buffer[3] & 0xf), (true, SERVFAIL));
            refused += 1;
        }
        (ports.len() + refused == usize::from(QUESTIONS)).then_some(())
    });
    assert!((1..=FILES as usize / 8).contains(&ports.len()), "{} wait", ports.len());
    agent.put("/v1/kv/a", b"written");
    client.set_nonblocking(false).unwrap();
    client.send(&question(QUESTIONS, "consul.service.consul", A)).unwrap();
    uninterrupted(|| client.recv(&mut buffer)).unwrap();
    assert_eq!((&buffer[..2], buffer[7]), (&QUESTIONS.to_be_bytes()[..], 1), "names of the cluster are answered");
}

/// A mock recursor that resolves every name to one address, unless `is_silent` is set.
#[derive(Default)]
struct Recursor {
    is_silent: AtomicBool,
    /// The number of queries received.
    asked: AtomicUsize,
}

impl Recursor {
    fn start(self, address: [u8; 4]) -> (Arc<Self>, SocketAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (recursor, bound) = (Arc::new(self), socket.local_addr().unwrap());
        let own = Arc::clone(&recursor);
        std::thread::spawn(move || {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                own.asked.fetch_add(1, Ordering::Relaxed);
                if own.is_silent.load(Ordering::Relaxed) {
                    continue;
                }
                // Echo the question and append a record for its name: type A, class IN, a TTL of one minute, and four
                // bytes of data.
                let mut answer = buffer[..length].to_vec();
                (answer[2], answer[7]) = (answer[2] | 0x80, 1);
                answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
                answer.extend(address);
                let _ = socket.send_to(&answer, from);
            }
        });
        (recursor, bound)
    }
}

#[test]
fn silent_recursor_delays_one_query_and_is_preferred_again_after_recovery() {
    const QUESTIONS: u16 = 20;
    let (first, first_address) = Recursor { is_silent: true.into(), ..Recursor::default() }.start([10, 0, 0, 1]);
    let (_, second_address) = Recursor::default().start([10, 0, 0, 2]);
    let recursors = [first_address, second_address].map(|address| format!("-recursor={address}"));
    let agent = Agent::start(&["-dev", "-dns-port=0", RECURSOR_TIMEOUT, &recursors[0], &recursors[1]]);
    let client = client_of(&agent);
    let ask = |number: u16| {
        let mut buffer = [0; 512];
        client.send(&question(number, "www.ext.example", A)).unwrap();
        let length = uninterrupted(|| client.recv(&mut buffer)).unwrap();
        buffer[length - 1]
    };
    assert!((0..QUESTIONS).all(|number| ask(number) == 2));
    // The silent recursor receives only the first query and occasional probes.
    let asked = first.asked.load(Ordering::Relaxed);
    assert!((1..usize::from(QUESTIONS) / 2).contains(&asked), "it was asked {asked} times");
    first.is_silent.store(false, Ordering::Relaxed);
    until("the first recursor is asked first", || (ask(QUESTIONS) == 1).then_some(()));
}

#[test]
fn silent_tcp_connections_make_room_for_a_query() {
    let agent = Agent::start_with_files(1024, &["-dev", "-dns-port=0"]);
    agent.wait_for_leader();
    let connect = || TcpStream::connect(format!("127.0.0.1:{}", port(&agent))).unwrap();
    let _leaked: Vec<_> = (0..60).map(|_| connect()).collect();

    let mut connection = connect();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let question = question(7, "consul.service.consul", A);
    connection.write_all(&[&(question.len() as u16).to_be_bytes()[..], &question].concat()).unwrap();
    let mut start = [0; 4];
    connection.read_exact(&mut start).unwrap();
    assert_eq!(start[2..], 7_u16.to_be_bytes());
}

#[tokio::test]
async fn waiting_tcp_connections_block_no_other_address() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    // A recursor that never answers keeps connections busy. The agent accepts 32 connections.
    let recursor = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("-recursor={}", recursor.local_addr().unwrap());
    let patience = r#"-hcl=dns_config { recursor_timeout = "10s" }"#;
    let agent = Agent::start_with_files(1024, &["-dev", "-dns-port=0", &address, patience]);
    agent.wait_for_leader();
    let to: SocketAddr = format!("127.0.0.1:{}", port(&agent)).parse().unwrap();
    let connect = async |last: u8| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, last], 0).into()).unwrap();
        socket.connect(to).await.unwrap()
    };
    let ask = async |last: u8, name: &str| {
        let mut connection = connect(last).await;
        let question = question(7, name, A);
        connection.write_u16(question.len() as u16).await.unwrap();
        connection.write_all(&question).await.unwrap();
        connection
    };

    let mut busy = Vec::new();
    let mut others = Vec::new();
    for _ in 0..20 {
        busy.push(ask(20, "example.com").await);
        others.push(timeout(TIMEOUT, recursor.accept()).await.unwrap().unwrap().0);
    }
    // Twelve unused connections fill the table. Twelve more of the busiest address exceed the room for waiting ones.
    for last in [[21; 12], [20; 12]].concat() {
        others.push(connect(last).await);
    }

    let mut newcomer = ask(30, "consul.service.consul").await;
    assert!(timeout(TIMEOUT, newcomer.read_u16()).await.unwrap().unwrap() > 0);
    let first = busy.swap_remove(0).into_std().unwrap();
    let is_still_busy = first.peek(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
    assert!(is_still_busy, "the new address has waited until a busy connection was finished");
}

#[test]
fn small_queries_do_not_wait_behind_large_responses() {
    const LONG: u16 = 10;
    let agent = Agent::start(&["-dev", "-dns-port=0"]);
    agent.wait_for_leader();
    (0..600).for_each(|number| register(&agent, "many", number, "passing"));
    register(&agent, "few", 1, "passing");
    let mut connections = [(); 2].map(|()| TcpStream::connect(format!("127.0.0.1:{}", port(&agent))).unwrap());
    for connection in &mut connections {
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        for number in 0..LONG {
            let question = question(number, "many.service.consul", SRV);
            connection.write_all(&[&(question.len() as u16).to_be_bytes()[..], &question].concat()).unwrap();
        }
    }
    let client = client_of(&agent);
    let mut buffer = [0; 512];
    for number in 0..100 {
        client.send(&question(number, "few.service.consul", A)).unwrap();
        let length = uninterrupted(|| client.recv(&mut buffer)).unwrap();
        // The response has one answer record, which ends with the address.
        assert_eq!(
            (&buffer[..2], buffer[7], &buffer[length - 4..length]),
            (&number.to_be_bytes()[..], 1, &[10, 1, 0, 2][..])
        );
    }
    for connection in &mut connections {
        for number in 0..LONG {
            let mut length = [0; 2];
            connection.read_exact(&mut length).unwrap();
            let mut answer = vec![0; usize::from(u16::from_be_bytes(length))];
            connection.read_exact(&mut answer).unwrap();
            let count = |at: usize| u16::from_be_bytes([answer[at], answer[at + 1]]);
            // Each SRV record comes with an additional record for its host's address.
            assert_eq!((count(0), count(6), count(10)), (number, 600, 600));
        }
    }
}

#[test]
fn names_are_answered_while_there_is_no_leader() {
    if !require_program("dig") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut servers: Vec<Agent> = Vec::new();
    for name in ["s0", "s1", "s2"] {
        let mut options = server_of(3, name, directory.path());
        options.push("-dns-port=0".to_owned());
        servers.push(Agent::start(&servers.first().map_or(options.clone(), |first| joining(options, first))));
    }
    wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());
    register(&servers[0], "web", 1, "passing");
    let is_known = |server: &Agent| (short(server, "web.service.consul") == set(&["10.1.0.2"])).then_some(());
    servers.iter().for_each(|server| until("the catalog is known", || is_known(server)));
    let first = until("there is a leader", || leader(&servers[0], &servers));
    servers.remove(first).end(Signal::KILL);
    let last = servers.pop().unwrap();
    servers.pop().unwrap().end(Signal::KILL);
    until("nobody leads", || (last.get("/v1/status/leader").text() == "\"\"").then_some(()));
    assert_eq!(last.get("/v1/catalog/nodes").status, 500);
    assert!(is_known(&last).is_some(), "it answers with what it knows");
}

/// Runs `dnsmasq` with the configuration line from `docs/guide/dns.md`, and returns the process and its port. Prints
/// the reason and returns `None` if `dnsmasq` cannot run on this machine.
fn dnsmasq(agent: &Agent) -> Option<(Process, String)> {
    for _ in 0..3 {
        // Another process may take the port before dnsmasq binds it. In that case dnsmasq exits and the loop retries.
        let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        let mut command = Command::new("dnsmasq");
        command.arg(format!("--server=/consul/127.0.0.1#{}", self::port(agent)));
        // Ignore this machine's configuration, and do not switch users, which would require privileges.
        command.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--log-queries"]);
        command.args(["--address=/ready.example/127.0.0.9", "--listen-address=127.0.0.1", "--bind-interfaces"]);
        command.args(["--port", &port]);
        let process = Process::run(command);
        let start = Instant::now();
        while !process.has_ended() && start.elapsed() < TIMEOUT / 2 {
            if dig_at(&port, "+short ready.example") == "127.0.0.9\n" {
                return Some((process, port));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        println!("dnsmasq does not answer: {}", process.output());
    }
    require("dnsmasq-privileges", Err("dnsmasq is installed, but does not start on this machine"))
}

#[test]
fn dnsmasq_forwards_queries_to_the_agent() {
    if !require_program("dig") || !require_program("dnsmasq") {
        return;
    }
    let agent = Agent::start(&["-dev", "-dns-port=0"]);
    agent.wait_for_leader();
    register(&agent, "web", 1, "passing");
    let Some((_resolver, port)) = dnsmasq(&agent) else { return };
    let through = |question: &str| dig_at(&port, &format!("+short {question}"));
    until("dnsmasq passes questions on", || (through("web.service.consul") == "10.1.0.2\n").then_some(()));
    assert_eq!(through("_web._tcp.service.consul SRV"), "1 1 8001 web-1.node.dc1.consul.\n");
    assert!(dig_at(&port, "nosuch.service.consul").contains("NXDOMAIN"));
}

#[test]
fn negative_answers_have_the_configured_soa() {
    if !require_program("dig") {
        return;
    }
    let agent = Agent::start(&["-dev", "-dns-port=0", "-hcl=dns_config { soa { min_ttl = 42 retry = 7 } }"]);
    agent.wait_for_leader();

    let answer = dig(&agent, "+noall +authority nosuch.service.consul");
    let fields: Vec<_> = answer.split_whitespace().collect();
    assert_eq!(fields[1], "42", "{answer}");
    assert_eq!(fields[7..], ["3600", "7", "86400", "42"], "{answer}");
}
