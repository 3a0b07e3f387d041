//! Tests DNS lookups through the C library and through real resolvers. Some of these resolvers use QNAME minimization
//! (RFC 9156) and assume that nothing exists below a nonexistent name. Everything runs in an isolated network
//! namespace. On Debian, the tests need `dnsmasq-base`, `unbound`, `bind9` and `bind9-dnsutils`.

use std::fs;
use std::path::Path;

use lictor_tests::agent::Process;
use lictor_tests::netns::{Namespace, Net};
use lictor_tests::{Agent, require_program, until};
use serde_json::json;

use super::dns::register;

/// The addresses of unbound and dnsmasq. BIND uses the node's address instead, because BIND listens only on addresses
/// that are assigned to an interface.
const UNBOUND: &str = "127.0.0.2";
const DNSMASQ: &str = "127.0.0.3";

/// The names to look up, each with its expected address.
const NAMES: [(&str, &str); 9] = [
    ("web.service.consul", "10.1.0.2"),
    ("v1.2.tagged.service.consul", "10.2.0.1"),
    ("_web._tcp.service.consul", "10.1.0.2"),
    ("a.b.example.node.consul", "10.2.0.1"),
    ("geo.eu.db.query.consul", "10.1.0.2"),
    ("alias.service.consul", "10.1.0.2"),
    ("web.service.dc1.dc.consul", "10.1.0.2"),
    ("0a010002.addr.dc1.consul", "10.1.0.2"),
    ("web.service.svc.example", "10.1.0.2"),
];

/// Starts unbound with the configuration from `docs/guide/dns.md` and its strictest settings.
fn unbound(namespace: &Namespace, directory: &Path) -> Process {
    let folder = directory.display();
    let stubs = ["consul", "svc.example"].map(|zone| {
        format!("stub-zone:\n  name: \"{zone}\"\n  stub-addr: 127.0.0.1@53\nserver:\n  domain-insecure: \"{zone}\"\n")
    });
    let file = directory.join("unbound.conf");
    let server = format!(
        "server:\n  interface: {UNBOUND}\n  do-daemonize: no\n  use-syslog: no\n  username: \"\"\n  chroot: \"\"\n  directory: \"{folder}\"\n  \
         pidfile: \"\"\n  do-not-query-localhost: no\n  qname-minimisation-strict: yes\n  harden-below-nxdomain: yes\n  \
         module-config: \"iterator\"\n  root-hints: \"{folder}/hints\"\n"
    );
    fs::write(directory.join("hints"), ". 60 NS root.\nroot. 60 A 127.0.0.9\n").unwrap();
    fs::write(&file, server + &stubs.concat()).unwrap();
    let mut command = namespace.command("unbound");
    command.args(["-d", "-c"]).arg(file);
    Process::run(command)
}

/// Starts BIND with a private root zone that delegates the cluster's domains.
fn bind(namespace: &Namespace, directory: &Path) -> Process {
    let (folder, address) = (directory.display(), Net::address(0));
    let zone = "$TTL 60\n. SOA ns. admin. 1 60 60 60 60\n. NS ns.\nns. A 127.0.0.9\nconsul. NS ns.consul.\nns.consul. A 127.0.0.1\n\
                svc.example. NS ns1.svc.example.\nns1.svc.example. A 127.0.0.1\n";
    fs::write(directory.join("root.zone"), zone).unwrap();
    let options = format!(
        "options {{ directory \"{folder}\"; listen-on {{ {address}; }}; listen-on-v6 {{ none; }}; pid-file none; session-keyfile none;\n\
         recursion yes; allow-recursion {{ any; }}; dnssec-validation no; qname-minimization strict; }};\ncontrols {{ }};\n\
         zone \".\" {{ type primary; file \"root.zone\"; }};\n"
    );
    let file = directory.join("named.conf");
    fs::write(&file, options).unwrap();
    let mut command = namespace.command("named");
    command.args(["-g", "-c"]).arg(file);
    Process::run(command)
}

fn dnsmasq(namespace: &Namespace) -> Process {
    let mut command = namespace.command("dnsmasq");
    command.args([
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--user=root",
        "--bind-interfaces",
    ]);
    command.arg(format!("--listen-address={DNSMASQ}"));
    command.args(["--server=/consul/127.0.0.1", "--server=/svc.example/127.0.0.1"]);
    Process::run(command)
}

fn dig(namespace: &Namespace, resolver: &str, arguments: &[&str]) -> String {
    let mut command = namespace.command("dig");
    command.args([&format!("@{resolver}"), "+tries=2", "+time=10"]).args(arguments);
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

/// Resolves `name` through libc, with the agent as the only name server. Returns the first IPv4 address.
fn looked_up(namespace: &Namespace, directory: &Path, name: &str) -> String {
    let file = directory.join("resolv.conf");
    fs::write(&file, "nameserver 127.0.0.1\n").unwrap();
    // The bind mount is visible only to this command.
    let script = "mount --bind \"$0\" /etc/resolv.conf && getent ahostsv4 \"$1\"";
    let output = namespace.command("sh").args(["-c", script]).arg(file).arg(name).output().unwrap();
    let found = String::from_utf8(output.stdout).unwrap();
    found.split_whitespace().next().unwrap_or_default().to_owned()
}

#[test]
fn names_resolve_through_every_resolver() {
    let Some(net) = Net::require(1) else { return };
    if !require_program("dig") {
        return;
    }
    let (namespace, directory) = (net.node(0), tempfile::tempdir().unwrap());
    let agent = Agent::start_in(namespace, &["-dev", "-dns-port=53", "-hcl=alt_domain = \"svc.example\""]);
    agent.wait_for_leader();
    register(&agent, "web", 1, "passing");
    for registration in [
        json!({ "Node": "a.b.example", "Address": "10.2.0.1", "Service": { "Service": "tagged", "Tags": ["v1.2"] } }),
        json!({ "Node": "elsewhere", "Address": "web.service.consul", "Service": { "Service": "alias" } }),
    ] {
        agent.put("/v1/catalog/register", registration.to_string().as_bytes());
    }
    let query = json!({ "Name": "geo.eu.db", "Service": { "Service": "web" } });
    assert_eq!(agent.ask("POST", "/v1/query", query.to_string().as_bytes()).status, 200);

    let mut resolvers = Vec::new();
    let mut processes = Vec::new();
    if require_program("unbound") {
        processes.push(unbound(namespace, directory.path()));
        resolvers.push(UNBOUND.to_owned());
    }
    if require_program("named") {
        processes.push(bind(namespace, directory.path()));
        resolvers.push(Net::address(0));
    }
    if require_program("dnsmasq") {
        processes.push(dnsmasq(namespace));
        resolvers.push(DNSMASQ.to_owned());
    }
    for (resolver, process) in resolvers.iter().zip(&processes) {
        until("the resolver answers", || {
            assert!(!process.has_ended(), "{}", process.output());
            // Wait for the address, because `dig` also prints connection errors on standard output.
            let (name, address) = NAMES[0];
            (dig(namespace, resolver, &["+short", name]).lines().last() == Some(address)).then_some(())
        });
        for (name, address) in NAMES {
            let found = dig(namespace, resolver, &["+short", name]);
            assert_eq!(found.lines().last(), Some(address), "{name} by {resolver}");
        }
        for name in ["nosuch.service.consul", "nosuch.query.consul", "nosuch.consul"] {
            assert!(dig(namespace, resolver, &[name]).contains("NXDOMAIN"), "{name} by {resolver}");
        }
        let other_type = dig(namespace, resolver, &["web.service.svc.example", "AAAA"]);
        assert!(other_type.contains("NOERROR") && other_type.contains("ANSWER: 0"), "{other_type}");
    }
    for (name, address) in NAMES {
        assert_eq!(looked_up(namespace, directory.path(), name), address, "{name} by the C library");
    }
}
