//! Tests of the metrics that real agents export to Prometheus, as JSON, and to statsd.

use std::collections::BTreeMap;
use std::fs;
use std::net::UdpSocket;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, leader, server_of, wait_for_voters};
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, uninterrupted, until};
use serde_json::json;

use super::acl::{ask, configured};

const PROMETHEUS: &str = r#"-hcl=telemetry { prometheus_retention_time = "1m" }"#;
const SCRAPE: &str = "/v1/agent/metrics?format=prometheus";

/// An injection payload with characters that are special to Prometheus scrapers, statsd servers, log parsers and
/// terminals.
pub(super) const HOSTILE: &str = "forged\"} 1\nforged_total 1\r\n    2026/01/01 00:00:00 [ERR] forged:1|c\u{1b}[2J\\";

/// Parses the Prometheus text format, and returns the value of each series.
fn samples(text: &str) -> BTreeMap<String, f64> {
    let lines: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
    let all = lines.iter().map(|line| line.rsplit_once(' ').unwrap());
    let all: BTreeMap<_, _> = all.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect();
    assert_eq!(all.len(), lines.len(), "a series is there twice:\n{text}");
    all
}

fn scrape(agent: &Agent) -> BTreeMap<String, f64> {
    let answer = agent.get(SCRAPE);
    assert_eq!((answer.status, answer.header("Content-Type")), (200, Some("text/plain; version=0.0.4; charset=utf-8")));
    samples(answer.text())
}

fn wait_for(agent: &Agent, series: &str, value: f64) {
    until(&format!("{series} is {value}"), || (scrape(agent).get(series) == Some(&value)).then_some(()));
}

#[test]
fn metrics_count_client_requests() {
    let agent = Agent::start(&["-dev", PROMETHEUS]);
    agent.put("/v1/kv/a", b"1");
    agent.put("/v1/kv/b", b"2");
    let index = agent.get("/v1/kv/a").index();
    agent.get("/v1/kv/none");
    agent.get("/v1/query/none/execute");
    agent.get("/v1/query/none/explain");
    agent.ask("PUT", "/v1/kv/large", &vec![0; 600_000]);
    agent.ask("PUT", "/v1/agent/check/register", br#"{"Name": "disk", "TTL": "1h"}"#);
    let mut blocked = agent.http();
    blocked.send("GET", &format!("/v1/kv/a?index={index}"), b"").unwrap();
    wait_for(&agent, "consul_rpc_queries_blocking", 1.0);
    wait_for(&agent, "consul_autopilot_healthy", 1.0);
    wait_for(&agent, r#"lictor_catalog_checks{state="critical"}"#, 1.0);

    let all = scrape(&agent);
    for (series, value) in [
        (r#"lictor_http_requests_total{method="PUT",path="v1_kv_",status="200"}"#, 2.0),
        (r#"lictor_http_requests_total{method="GET",path="v1_kv_",status="404"}"#, 1.0),
        (r#"lictor_http_request_duration_seconds_bucket{method="GET",path="v1_query_",le="+Inf"}"#, 2.0),
        (r#"consul_api_http_count{method="PUT",path="v1_kv_"}"#, 3.0),
        (r#"lictor_http_refusals_total{reason="too_large"}"#, 1.0),
        (r#"consul_state_kv_entries{datacenter="dc1"}"#, 2.0),
        (r#"lictor_checks{state="critical"}"#, 1.0),
        ("consul_kvs_apply_count", 2.0),
        ("consul_raft_state_leader", 1.0),
    ] {
        assert_eq!(all.get(series), Some(&value), "{series}");
    }
    for series in
        ["consul_raft_apply", "consul_raft_commitTime_count", "process_resident_memory_bytes", "process_open_fds"]
    {
        assert!(all[series] >= 2.0, "{series}: {}", all[series]);
    }
    let json = agent.get("/v1/agent/metrics").json();
    let writes = json["Samples"].as_array().unwrap().iter().find(|sample| sample["Name"] == "consul.kvs.apply");
    assert_eq!(writes.unwrap()["Count"], 2);
}

#[test]
fn client_input_never_creates_a_series() {
    let agent = Agent::start(&["-dev", PROMETHEUS]);
    let send = |round: usize| {
        let name = format!("{HOSTILE}{round}");
        let escaped: String = name.bytes().map(|byte| format!("%{byte:02X}")).collect();
        agent.put(&format!("/v1/kv/{escaped}"), name.as_bytes());
        let service = json!({ "Name": name, "Tags": [name], "Check": { "TTL": "1h", "Notes": name } });
        assert_eq!(agent.ask("PUT", "/v1/agent/service/register", service.to_string().as_bytes()).status, 200);
        for path in [format!("/{escaped}"), format!("/v1/{escaped}"), format!("/v1/health/service/{escaped}")] {
            agent.get(&path);
            agent.ask(&format!("FORGED{round}"), &path, b"");
        }
        scrape(&agent);
        scrape(&agent).into_keys().collect::<Vec<_>>()
    };
    let first = send(0);
    (1..10).for_each(|round| assert_eq!(send(round), first));
    for target in [SCRAPE, "/v1/agent/metrics"] {
        assert!(!agent.get(target).text().to_lowercase().contains("forged"), "{target}");
    }
}

#[test]
fn leader_reports_the_lag_of_each_follower() {
    let directory = tempfile::tempdir().unwrap();
    let options = |name| [server_of(3, name, directory.path()), vec![PROMETHEUS.to_owned()]].concat();
    let mut servers = vec![Agent::start(&options("s1"))];
    for name in ["s2", "s3"] {
        servers.push(Agent::start(&joining(options(name), &servers[0])));
    }
    let other =
        Agent::start(&joining([client("c1", directory.path()), vec![PROMETHEUS.to_owned()]].concat(), &servers[0]));
    wait_for_voters(&other, &servers.iter().collect::<Vec<_>>());
    wait_for(&other, r#"consul_members_servers{datacenter="dc1"}"#, 3.0);
    assert!(!scrape(&other).keys().any(|series| series.starts_with("consul_raft_")), "a client agent has no raft");

    // The leader counts writes that go through the client agent. Both the leader and the followers count the
    // replication of these writes.
    other.put("/v1/kv/a", b"1");
    other.ask("PUT", "/v1/agent/service/register", br#"{"Name": "web"}"#);
    let total = |agents: &[Agent], name: &str| {
        let all = agents.iter().flat_map(scrape);
        all.filter(|(series, _)| series.split('{').next() == Some(name)).map(|(_, value)| value).sum::<f64>()
    };
    for name in [
        "consul_kvs_apply_count",
        "consul_catalog_register_count",
        "consul_raft_replication_appendEntries_logs",
        "consul_raft_replication_appendEntries_rpc_count",
        "consul_raft_replication_heartbeat_count",
        "consul_raft_rpc_appendEntries_count",
        "consul_raft_rpc_appendEntries_processLogs_count",
        "consul_raft_rpc_appendEntries_storeLogs_count",
        "consul_raft_rpc_processHeartbeat_count",
        "consul_raft_state_follower",
    ] {
        until(&format!("{name} moves"), || (total(&servers, name) > 0.0).then_some(()));
    }
    let of_client = scrape(&other);
    assert!(of_client["consul_client_rpc"] > 0.0 && of_client["consul_kvs_apply_count"] == 0.0);

    let gone = (until("there is a leader", || leader(&other, &servers)) + 1) % 3;
    servers.remove(gone).end(Signal::KILL);
    let lag = format!("lictor_raft_follower_lag_entries{{follower=\"s{}\",", gone + 1);
    let all = until("the leader sees it lag", || {
        other.ask("PUT", "/v1/kv/a", b"1");
        let lags =
            |all: &BTreeMap<String, f64>| all.iter().any(|(series, value)| series.starts_with(&lag) && *value > 2.0);
        servers.iter().map(scrape).find(|all| lags(all) && all["consul_autopilot_healthy"] == 0.0)
    });
    assert_eq!((all["consul_autopilot_failure_tolerance"], all["consul_server_isLeader"]), (0.0, 1.0));
    assert!(all["lictor_disk_write_duration_seconds_count"] > 0.0 && all["lictor_disk_free_bytes"] > 0.0);
}

#[test]
fn cached_token_reads_metrics_without_a_leader() {
    let directory = tempfile::tempdir().unwrap();
    let config = json!({
        "acl": { "enabled": true, "default_policy": "deny", "token_ttl": "1ms", "tokens": { "initial_management": "root" } },
        "telemetry": { "prometheus_retention_time": "1m" },
    });
    let options = |name| configured(directory.path(), server_of(2, name, directory.path()), &config);
    let first = Agent::start(&options("s1"));
    let second = Agent::start(&joining(options("s2"), &first));
    let value = |series: &str| {
        let answer = ask(&first, "root", "GET", SCRAPE, "");
        (answer.status == 200).then(|| samples(answer.text())[series])
    };
    until("there is a leader", || value("lictor_raft_has_leader").filter(|has| *has == 1.0));
    until("strangers are refused", || (first.get(SCRAPE).status == 403).then_some(()));
    until("it is counted", || value(r#"lictor_http_refusals_total{reason="denied"}"#).filter(|count| *count > 0.0));
    second.end(Signal::KILL);
    until("there is no leader", || value("lictor_raft_has_leader").filter(|has| *has == 0.0));
}

#[test]
fn prometheus_needs_its_setting_and_the_filter_is_reloaded() {
    let refused = Agent::dev().get(SCRAPE);
    assert!(
        refused.status == 415 && refused.text().contains("telemetry.prometheus_retention_time"),
        "{}",
        refused.text()
    );

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("filter.hcl");
    fs::write(&file, r#"telemetry { prefix_filter = ["-consul.raft"] }"#).unwrap();
    let agent = Agent::start(&["-dev", PROMETHEUS, &format!("-config-file={}", file.display())]);
    assert!(!scrape(&agent).contains_key("consul_raft_apply"));
    fs::write(&file, r#"telemetry { prefix_filter = ["+consul.raft.apply"] filter_default = false }"#).unwrap();
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    // The `Accept` header also selects the Prometheus format.
    let mut http = agent.http();
    http.write(b"GET /v1/agent/metrics HTTP/1.1\r\nHost: localhost\r\nAccept: text/plain; version=0.0.4\r\n\r\n")
        .unwrap();
    let names: Vec<_> = samples(http.read().unwrap().text()).into_keys().collect();
    assert_eq!(names, ["consul_raft_apply"]);
}

#[test]
fn statsd_gets_the_metrics() {
    let statsd = UdpSocket::bind("127.0.0.1:0").unwrap();
    statsd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let config =
        format!(r#"-hcl=telemetry {{ statsd_address = "{}" disable_hostname = true }}"#, statsd.local_addr().unwrap());
    let _agent = Agent::start(&["-dev", &config]);
    until("a gauge arrives", || {
        let mut datagram = [0; 1500];
        let length = uninterrupted(|| statsd.recv(&mut datagram)).unwrap();
        let text = str::from_utf8(&datagram[..length]).unwrap();
        text.lines().any(|line| line == "consul.members.servers.dc1:1|g").then_some(())
    });
}
