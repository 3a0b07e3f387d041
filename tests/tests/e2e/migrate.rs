//! Tests of a migration from Consul, with generated data directories and a stand-in for Consul's API.

use std::fmt::Display;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Output};

use lictor_tests::agent::{Process, Signal, server_options};
use lictor_tests::{Agent, binary, until};
use serde_json::{Value, json};

const ID: &str = "11111111-2222-3333-4444-555555555555";
const OLD_KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const KEY: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
const HOUR: u64 = 3_600_000_000_000;

fn write(directory: &Path, name: &str, content: impl Display) {
    let path = directory.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content.to_string()).unwrap();
}

/// Writes the files of a Consul agent that has the service `web` with the given checks.
fn consul_directory(checks: &[(&str, Value)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), "node-id", ID);
    write(directory.path(), "services/01", json!({"Service": {"ID": "web", "Service": "web", "Port": 80}}));
    for (number, (id, probe)) in checks.iter().enumerate() {
        let check = json!({"Check": {"CheckID": id, "Name": id, "ServiceID": "web"}, "ChkType": probe});
        write(directory.path(), &format!("checks/{number:064x}"), check);
    }
    directory
}

fn run(address: SocketAddr, args: &[&str]) -> Output {
    Command::new(binary::lictor()).env("CONSUL_HTTP_ADDR", address.to_string()).args(args).output().unwrap()
}

#[test]
fn local_state_is_imported_once_and_consuls_files_stay() {
    let directory = consul_directory(&[
        ("fresh", json!({"TTL": HOUR})),
        ("expired", json!({"TTL": HOUR})),
        ("script", json!({"ScriptArgs": ["true"], "Interval": HOUR})),
        ("_service_maintenance:web", Value::Null),
    ]);
    let path = directory.path();
    write(path, "checks/state/01", json!({"CheckID": "fresh", "Status": "passing", "Expires": u32::MAX}));
    write(path, "checks/state/02", json!({"CheckID": "expired", "Status": "passing", "Expires": 1}));
    write(path, "acl-tokens.json", json!({"default": "root"}));
    write(path, "serf/local.keyring", json!([KEY]));
    write(path, "serf/remote.keyring", json!([KEY]));
    let shared =
        || ["node-id", "serf/local.keyring", "serf/remote.keyring"].map(|name| fs::read(path.join(name)).unwrap());
    let before = shared();
    let mut options = server_options(path);
    options.extend([
        format!("-encrypt={OLD_KEY}"),
        format!("-node-id={}", ID.replace('1', "9")),
        r#"-hcl=acl { enabled=true default_policy="deny" enable_token_persistence=true tokens { master="root" } }"#
            .into(),
    ]);
    let keys = |agent: &Agent| agent.get("/v1/operator/keyring").text().to_owned();

    let agent = Agent::start(&options);
    agent.wait_for_catalog("root");
    assert!(run(agent.address(), &["reload"]).status.success());
    let checks = agent.get("/v1/agent/checks").json();
    let statuses = ["fresh", "expired", "script", "_service_maintenance:web"].map(|id| checks[id]["Status"].as_str());
    assert_eq!(statuses, [Some("passing"), Some("critical"), Some("critical"), Some("critical")]);
    assert!(keys(&agent).contains(KEY) && !keys(&agent).contains(OLD_KEY));
    assert!(run(agent.address(), &["keyring", "-install", OLD_KEY]).status.success());
    assert_eq!(agent.ask("PUT", "/v1/agent/service/deregister/web", b"").status, 200);
    agent.wait_for_output("from Consul: the service \"web\"");
    agent.end(Signal::KILL);

    let agent = Agent::start(&options);
    agent.wait_for_catalog("root");
    assert!(agent.get("/v1/agent/services").json()["web"].is_null());
    assert!(keys(&agent).contains(OLD_KEY));
    assert_eq!(shared(), before);
}

#[test]
fn imported_directory_refuses_scripts_as_consul_did() {
    let directory = consul_directory(&[]);
    let script = json!({"Name": "script", "Args": ["true"], "Interval": "1h"}).to_string();
    for (more, status) in [(None, 400), (Some("-enable-script-checks"), 200)] {
        let mut options = server_options(directory.path());
        options.extend(more.map(str::to_owned));
        let agent = Agent::start(&options);
        let answer = agent.ask("PUT", "/v1/agent/check/register", script.as_bytes());
        assert_eq!((answer.status, answer.text().contains("enable_script_checks")), (status, status == 400));
        agent.end(Signal::KILL);
    }
}

#[test]
fn client_agent_rejoins_and_its_checks_never_turn_critical() {
    // The second token cannot read the service's checks, so only the result of a run can preserve the status.
    for token in ["root", "node"] {
        let acl = r#"-hcl=acl { enabled=true default_policy="deny" tokens { master="root" default="root" } }"#;
        let server = Agent::start(&["-dev", acl]);
        server.wait_for_catalog("root");
        let identity = json!({ "Policies": [{"Name": "node"}], "SecretID": ID});
        let policy = json!({"Name": "node", "Rules": "node \"moved\" { policy = \"write\" }"});
        let target = TcpListener::bind("127.0.0.1:0").unwrap();
        let (secret, probe) = match token {
            "root" => (token, json!({"TTL": HOUR})),
            _ => (ID, json!({"HTTP": format!("http://{}", target.local_addr().unwrap()), "Interval": HOUR})),
        };
        let row = json!({
            "Node": "moved", "ID": ID, "Address": "127.0.0.1", "Service": {"Service": "web"},
            "Check": {"CheckID": "c", "Name": "c", "ServiceID": "web", "Status": "passing"},
        });
        let session = json!({"Node": "moved", "Checks": ["c"]});
        for (path, body) in
            [("acl/policy", policy), ("acl/token", identity), ("catalog/register", row), ("session/create", session)]
        {
            assert_eq!(server.ask("PUT", &format!("/v1/{path}"), body.to_string().as_bytes()).status, 200, "{path}");
        }
        let directory = consul_directory(&[("c", probe)]);
        write(directory.path(), "serf/local.snapshot", format!("alive: server {}\n", server.gossip()));
        let _client = Agent::start(&[
            "-node=moved",
            &format!("-data-dir={}", directory.path().display()),
            &acl.replace("master=\"root\"", &format!("agent=\"{secret}\"")),
        ]);
        // The agent writes its node right after the first comparison.
        let node = || server.get("/v1/catalog/node/moved").json()["Node"].clone();
        until("the first comparison", || node()["TaggedAddresses"]["lan"].is_string().then_some(()));
        if token == "node" {
            serve(target, vec![("", 200, Vec::new())]);
        }
        until("the sync", || (server.get("/v1/catalog/service/web").json()[0]["ServicePort"] == 80).then_some(()));
        assert_eq!(server.get("/v1/session/list").json()[0]["Node"], "moved", "{token}");
    }
}

#[test]
fn refusal_names_the_file_and_the_guide() {
    for (file, named) in
        [("raft/raft.db", "raft/raft.db"), ("raft/wal/wal-meta.db", "raft/wal"), ("checks/0a", "checks/0a")]
    {
        let directory = consul_directory(&[]);
        write(directory.path(), file, "");
        let mut process = Process::agent(&server_options(directory.path()));
        assert_eq!(process.wait().code(), Some(1));
        until(named, || (process.output().contains(named) && process.output().contains("moving.md")).then_some(()));
        assert!(!directory.path().join("agent").exists());
    }
}

/// Answers each GET request with the first route whose path is part of the request line, or with status 404. A route
/// with the body `transient` answers only once.
fn serve(listener: TcpListener, mut routes: Vec<(&'static str, u16, Vec<u8>)>) -> SocketAddr {
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head: Vec<_> =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            assert!(head[0].starts_with("GET "), "{head:?}");
            let (_, status, body) = match routes.iter().position(|route| head[0].contains(route.0)) {
                Some(index) if routes[index].2 == b"transient" => routes.remove(index),
                Some(index) => routes[index].clone(),
                None => ("", 404, Vec::new()),
            };
            write!(stream, "HTTP/1.1 {status} \r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len())
                .unwrap();
            stream.write_all(&body).unwrap();
        }
    });
    address
}

#[test]
fn check_and_save_read_a_consul_cluster() {
    let agent = Agent::dev_in_catalog();
    let archive = run(agent.address(), &["snapshot", "save", "-format=consul", "-"]).stdout;
    let ok = |path, body: Value| (path, 200, body.to_string().into_bytes());
    let consul = |mut routes: Vec<_>| {
        routes.extend([
            ok("agent/self", json!({"DebugConfig": {"DiscoveryMaxStale": "0s"}})),
            ok("catalog/services", json!({"web": []})),
            ok("catalog/service/web", json!([{"ServiceKind": "", "ServiceConnect": {}}])),
            ok("catalog/datacenters", json!([])),
            ("acl/", 401, b"ACL support disabled".to_vec()),
            ("snapshot", 200, archive.clone()),
        ]);
        serve(TcpListener::bind("127.0.0.1:0").unwrap(), routes)
    };
    let check = |address| {
        let output = run(address, &["migrate", "check", "-format=json"]);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let names = report["Problems"].as_array().unwrap().iter().map(|problem| problem["Name"].clone());
        (output.status.code().unwrap(), names.collect::<Value>())
    };
    let plain = consul(Vec::new());
    for format in ["-stale", "-format=consul"] {
        assert_eq!(run(plain, &["snapshot", "save", format, "-"]).stdout, archive);
    }
    assert_eq!(check(plain), (0, json!([])));
    assert_eq!(check(consul(vec![("snapshot", 403, Vec::new())])).0, 1);
    for (failures, status) in [(4, 0), (5, 1)] {
        assert_eq!(check(consul(vec![("snapshot", 500, b"transient".to_vec()); failures])).0, status);
    }
    assert_eq!(check(agent.address()).0, 1);
    let settings = json!({
        "RetryJoinLAN": ["provider=aws"], "ReadReplica": true, "MaxQueryTime": "1h0m0s", "CheckOutputMaxSize": 4096,
    });
    let unsupported = consul(vec![
        ok("agent/self", json!({"DebugConfig": settings})),
        ok("health/state/any", json!([{"CheckID": "serfHealth"}, {"CheckID": "leader", "Type": "session"}])),
        ok("catalog/service/web", json!([{"ServiceKind": "mesh-gateway"}])),
        ok("acl/auth-methods", json!([{"Name": "ci", "Type": "jwt"}, {"Name": "k8s", "Type": "kubernetes"}])),
        ok("namespaces", json!([{"Name": "default"}, {"Name": "team"}])),
    ]);
    assert_eq!(
        check(unsupported),
        (2, json!(["read_replica", "max_query_time", "retry_join", "web", "leader", "k8s", "team"]))
    );
}

#[test]
fn check_compares_the_name_and_the_addresses() {
    let agent = json!({"DebugConfig": {
        "NodeName": "a", "AdvertiseAddrLAN": "127.0.0.2", "SerfAdvertiseAddrLAN": "tcp://127.0.0.2:8301",
        "RPCAdvertiseAddr": "tcp://127.0.0.2:8300", "DNSAddrs": ["tcp://127.0.0.1:8600", "udp://127.0.0.1:8600"],
        "SerfPortWAN": -1,
    }});
    let routes = vec![("agent/self", 200, agent.to_string().into_bytes())];
    let consul = serve(TcpListener::bind("127.0.0.1:0").unwrap(), routes);
    let files = tempfile::tempdir().unwrap();
    let config_dir = format!("-config-dir={}", files.path().display());
    write(files.path(), "1.json", json!({"node_name": "a", "bind_addr": "127.0.0.2"}));

    for (change, expected) in [
        (json!({}), json!([])),
        (json!({"node_name": "b"}), json!(["node_name"])),
        (json!({"bind_addr": "127.0.0.3"}), json!(["advertise_addr"])),
        (json!({"ports": {"serf_lan": 9301, "dns": -1}}), json!(["LAN gossip", "DNS"])),
        (json!({"server": true, "bootstrap": true, "ports": {"serf_wan": 8302}}), json!(["WAN gossip"])),
    ] {
        write(files.path(), "2.json", change);
        let output = run(consul, &["migrate", "check", "-format=json", &config_dir]);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let names = report["Problems"].as_array().unwrap().iter().map(|problem| problem["Name"].clone());
        assert_eq!(names.collect::<Value>(), expected, "{report}");
    }
}

#[test]
fn rehearsal_names_differing_checks_and_runs_no_script() {
    let routes = vec![("/up", 200, Vec::new()), ("/down", 500, b"hunter2".to_vec())];
    let target = serve(TcpListener::bind("127.0.0.1:0").unwrap(), routes);
    let http = |path: &str| format!("http://{target}/{path}?key=hunter2");
    let files = tempfile::tempdir().unwrap();
    let marker = files.path().join("script-ran");
    let directory = consul_directory(&[
        ("same", json!({"HTTP": http("up"), "Interval": HOUR})),
        ("worse", json!({"HTTP": http("down"), "Interval": HOUR})),
        ("invalid", json!({"HTTP": "ftp://127.0.0.1/?key=hunter2", "Interval": HOUR})),
        ("script", json!({"ScriptArgs": ["touch", marker], "Interval": HOUR})),
    ]);
    let config = json!({
        "bind_addr": "127.0.0.1",
        "enable_script_checks": true,
        "service": {"name": "api", "check": {"http": http("up"), "interval": "1h"}},
        "check": {"id": "file-script", "args": ["touch", marker], "interval": "1h"},
    });
    write(files.path(), "agent.json", config);

    let passing = json!({"Status": "passing"});
    let checks = json!({
        "same": passing, "worse": passing, "invalid": passing, "script": passing, "file-script": passing,
        "service:api": {"Status": "critical", "Output": "refused"}, "_node_maintenance": {"Status": "critical"},
    });
    let routes = vec![("agent/self", 200, b"{}".to_vec()), ("agent/checks", 200, checks.to_string().into_bytes())];
    let consul = serve(TcpListener::bind("127.0.0.1:0").unwrap(), routes);
    let config_dir = format!("-config-dir={}", files.path().display());
    let data_dir = format!("-data-dir={}", directory.path().display());
    let named_checks = |options: &[&str], list: &str| {
        let output = run(consul, &[&["migrate", "check", "-format=json", &config_dir], options].concat());
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(!report.to_string().contains("hunter2"), "{report}");
        let findings = report[list].as_array().unwrap().iter().filter(|finding| finding["Kind"] == "check");
        findings.map(|finding| finding["Name"].clone()).collect::<Value>()
    };

    assert_eq!(named_checks(&[&data_dir], "Problems"), json!([]));
    assert_eq!(named_checks(&["-rehearse", &data_dir], "Problems"), json!(["invalid", "service:api", "worse"]));
    assert_eq!(named_checks(&["-rehearse", &data_dir], "Unchecked"), json!([]));
    assert_eq!(named_checks(&["-rehearse"], "Unchecked"), json!(["invalid", "same", "script", "worse"]));
    assert!(!marker.exists() && !directory.path().join("agent").exists());
}
