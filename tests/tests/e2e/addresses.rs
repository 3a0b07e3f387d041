//! Tests which addresses an agent listens on, connects from and joins, and which URLs reach it.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Output};

use lictor_tests::binary::lictor;
use lictor_tests::cluster::{client, joining, wait_for_members};
use lictor_tests::netns::Net;
use lictor_tests::{Agent, Http, until};
use serde_json::{Value, json};

/// Writes a configuration file, and returns the option that loads it.
fn config_file(directory: &Path, settings: &Value) -> String {
    let file = directory.join("agent.json");
    fs::write(&file, settings.to_string()).unwrap();
    format!("-config-file={}", file.display())
}

/// Waits for a connection to `listener`, and returns the address that it comes from.
fn source_of_connection(listener: &TcpListener) -> String {
    listener.set_nonblocking(true).unwrap();
    until("the agent connects", || listener.accept().ok()).1.ip().to_string()
}

#[cfg(target_os = "linux")]
#[test]
fn agent_is_admitted_by_its_bind_address() {
    // The system prefers 127.0.0.1 as the source of connections to other loopback addresses.
    let allowed = "-serf-lan-allowed-cidrs=127.0.73.0/24";
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&["-dev", "-node=s", "-bind=127.0.73.1", allowed]);
    let mut options = client("c", directory.path());
    options.extend(["-bind=127.0.73.2".to_owned(), allowed.to_owned()]);
    let _client = Agent::start(&joining(options, &server));
    wait_for_members(&server, &["c", "s"]);
}

#[cfg(target_os = "linux")]
#[test]
fn joins_go_from_the_bound_address_to_the_listening_port() {
    let directory = tempfile::tempdir().unwrap();
    let advertised = json!({ "advertise_addrs": { "serf_lan": "127.0.73.3:1", "serf_wan": "127.0.73.4:2" } });
    let file = config_file(directory.path(), &advertised);
    let agent = Agent::start(&["-dev", "-bind=127.0.73.3", "-serf-wan-bind=127.0.73.4", "-serf-wan-port=0", &file]);
    let ports = agent.get("/v1/agent/self").json()["Config"]["Ports"].clone();

    for (port, query, source) in [("SerfLan", "", "127.0.73.3"), ("SerfWan", "?wan=1", "127.0.73.4")] {
        let peer = TcpListener::bind(format!("127.0.73.5:{}", ports[port])).unwrap();
        let mut http = agent.http();
        http.send("PUT", &format!("/v1/agent/join/127.0.73.5{query}"), b"").unwrap();
        assert_eq!(source_of_connection(&peer), source, "{port}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn join_without_a_port_tries_the_advertised_port_next() {
    let directory = tempfile::tempdir().unwrap();
    let peer = TcpListener::bind("127.0.73.7:0").unwrap();
    let port = peer.local_addr().unwrap().port();
    let advertised = json!({ "advertise_addrs": { "serf_lan": format!("127.0.73.6:{port}") } });
    let agent = Agent::start(&["-dev", "-bind=127.0.73.6", &config_file(directory.path(), &advertised)]);

    // An address with a port is tried only at that port.
    let refused = agent.ask("PUT", "/v1/agent/join/127.0.73.7:1", b"");
    assert!(refused.text().starts_with("1 error"), "{refused:?}");

    let mut http = agent.http();
    http.send("PUT", "/v1/agent/join/127.0.73.7", b"").unwrap();
    assert_eq!(source_of_connection(&peer), "127.0.73.6");
}

#[test]
fn client_addr_serves_the_families_that_it_names() {
    // A namespace has the default ports free, and keeps the wildcard addresses off the machine's networks.
    let Some(net) = Net::require(1) else { return };
    let namespace = net.node(0);
    for (addresses, ipv4, ipv6) in [("127.0.0.1 ::", true, true), ("0.0.0.0 ::", true, true), ("0.0.0.0", true, false)]
    {
        let client_addr = format!("-client={addresses}");
        let _agent = Agent::start_in(namespace, &["-dev", &client_addr, "-http-port=8500", "-dns-port=8600"]);
        for (ip, expected) in [(Ipv4Addr::LOCALHOST.into(), ipv4), (Ipv6Addr::LOCALHOST.into(), ipv6)] {
            let served = namespace.within(move || {
                let at = |port| SocketAddr::new(ip, port);
                [
                    Http::connect(at(8500)).is_ok(),
                    TcpStream::connect(at(8600)).is_ok(),
                    UdpSocket::bind(at(8600)).is_err(),
                ]
            });
            assert_eq!(served, [expected; 3], "{ip} with {addresses}");
        }
    }
}

#[test]
fn responses_say_whether_addresses_are_translated() {
    let directory = tempfile::tempdir().unwrap();
    for (translates, expected) in [(true, Some("true")), (false, None)] {
        let file = config_file(directory.path(), &json!({ "translate_wan_addrs": translates }));
        let answer = Agent::start(&["-dev", &file]).get("/v1/agent/self");
        assert_eq!(answer.header("x-consul-translate-addresses"), expected);
    }
}

fn list_datacenters(address: &str) -> Output {
    Command::new(lictor())
        .args(["catalog", "datacenters"])
        .env_clear()
        .env("CONSUL_HTTP_ADDR", address)
        .output()
        .unwrap()
}

#[test]
fn commands_and_the_client_keep_the_path_of_a_url() {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}/behind/proxy/", proxy.local_addr().unwrap());
    let requests = std::thread::spawn(move || {
        [(); 2].map(|()| {
            let (mut stream, _) = proxy.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\nConnection: close\r\n\r\n[\"dc1\"]").unwrap();
            head[0].clone()
        })
    });

    assert_eq!(list_datacenters(&address).stdout, b"dc1\n");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let datacenters = runtime.block_on(async { lictor_client::Client::new(&address).catalog().datacenters().await });
    assert_eq!(datacenters.unwrap(), ["dc1"]);
    assert_eq!(requests.join().unwrap(), ["GET /behind/proxy/v1/catalog/datacenters HTTP/1.1"; 2]);
}

#[test]
fn failed_connection_to_a_url_without_a_port_suggests_443() {
    // Nothing listens in a new namespace.
    let Some(net) = Net::require(1) else { return };
    let error = String::from_utf8(net.node(0).within(|| list_datacenters("https://127.0.0.1")).stderr).unwrap();
    assert!(error.contains("127.0.0.1:8501") && error.contains("use https://127.0.0.1:443"), "{error}");
}

#[test]
fn only_private_address_is_advertised_without_a_default_route() {
    let Some(net) = Net::require(1) else { return };
    let agent = Agent::start_in(net.node(0), &["-dev", "-bind=0.0.0.0"]);
    assert_eq!(agent.gossip().ip().to_string(), Net::address(0));

    // With a second address, the next start would fail.
    assert!(net.node(0).command("ip").args(["addr", "add", "10.78.0.1/24", "dev", "eth0"]).status().unwrap().success());
    let directory = tempfile::tempdir().unwrap();
    let mut check = net.node(0).command(lictor());
    check.args(["migrate", "check", "-format=json", &config_file(directory.path(), &json!({}))]);
    let output = check.arg(format!("-http-addr={}", agent.address())).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["Problems"].to_string().contains("cannot start on this machine"), "{report}");
}
