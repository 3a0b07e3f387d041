//! Tests that a server's problems show in its metrics, and in `lictor status` and the overview of another agent.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, until};
use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured};
use super::audit::{PROMETHEUS, metric, wait_for_status};
use super::tls::Authority;

const FAST_WAN: &str = r#"-hcl=gossip_wan { probe_interval = "300ms" probe_timeout = "200ms" suspicion_mult = 2 }"#;

fn start(options: Vec<String>, more: &[&str]) -> Agent {
    let more = more.iter().chain(&["-ui", PROMETHEUS]).map(|option| (*option).to_owned());
    Agent::start(&options.into_iter().chain(more).collect::<Vec<_>>())
}

/// Waits until both `lictor status` and the overview contain `text`.
fn wait_for_both(agent: &Agent, datacenter: &str, text: &str) {
    wait_for_status(agent, text);
    let page = format!("/ui/{datacenter}/overview");
    until(&format!("the overview says {text:?}"), || agent.get(&page).text().contains(text).then_some(()));
}

fn wait_for_metric(agent: &Agent, name: &str, value: f64) {
    until(name, || (metric(agent, name) == Some(value)).then_some(()));
}

/// Writes a server certificate that was issued a year ago, and is valid for `days` days from then.
fn issue(authority: &Authority, days: u64) {
    let read = |name| fs::read_to_string(authority.path(name)).unwrap();
    let ca_key = KeyPair::from_pem(&read("consul-agent-ca-key.pem")).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("consul-agent-ca.pem"), ca_key).unwrap();
    let mut params = CertificateParams::new(["server.dc1.consul".to_owned()]).unwrap();
    params.not_before = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap() - Duration::from_hours(24 * 365);
    params.not_after = params.not_before + Duration::from_hours(24 * days + 1);
    let key = KeyPair::generate().unwrap();
    fs::write(authority.path("own.pem"), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    fs::write(authority.path("own-key.pem"), key.serialize_pem()).unwrap();
}

#[test]
fn expiring_and_refused_certificate_shows_until_it_is_replaced() {
    let authority = Authority::new();
    let directory = authority.path("");
    authority.run(&["cert", "create", "-client"]);
    issue(&authority, 364);
    let verify = json!({ "verify_incoming": true, "verify_server_hostname": true });
    let server = start(server_of(1, "s1", &directory), &[&authority.config("s.json", "own", &verify)]);
    let config = authority.config("c.json", "dc1-client-consul-0", &verify);
    let other = start(joining(client("c1", &directory), &server), &[&config]);
    wait_for_metric(&other, r#"lictor_tls_refused{certificate="peer"}"#, 1.0);
    wait_for_metric(&server, r#"lictor_tls_expiry_seconds{certificate="agent"}"#, 0.0);
    wait_for_both(&server, "dc1", "The TLS certificate of s1 has expired.");
    wait_for_both(&server, "dc1", "TLS certificate is refused by c1.");
    wait_for_status(&server, "dc1: DEGRADED. A certificate must be replaced now.");

    issue(&authority, 385);
    assert!(server.run(&["validate", &authority.text("s.json")]).1.contains("expires in 20 days"));
    server.signal(Signal::HUP);
    wait_for_both(&other, "dc1", "The TLS certificate of s1 expires in 20 days.");
    wait_for_status(&other, "dc1: HEALTHY");
    server.wait_for_output("of this agent expires in 20 days");
}

#[test]
fn failing_audit_log_and_counts_agree_at_another_agent() {
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("logs");
    let audit = format!(r#"-hcl=audit {{ enabled = true sink "a" {{ path = "{}/a.json" }} }}"#, logs.display());
    let server = start(server_of(1, "s1", directory.path()), &[&audit]);
    server.wait_for_catalog("");
    let other = start(joining(client("c1", directory.path()), &server), &[]);
    other.ask("PUT", "/v1/agent/service/register", br#"{"Name": "pay", "Check": {"TTL": "1h"}}"#);
    for text in ["The audit log is failing on s1.", " 1 down", "1 service"] {
        wait_for_both(&other, "dc1", text);
    }
    wait_for_both(&server, "dc1", "audit log is failing: cannot open");
    let (is_healthy, shown) = other.run(&["status", "-format=json"]);
    let shown: Value = serde_json::from_str(&shown).unwrap();
    assert!(!is_healthy && shown["Warnings"][0]["Kind"] == "audit" && shown["ServiceStates"]["down"] == 1, "{shown}");
    fs::create_dir(logs).unwrap();
    wait_for_status(&other, "dc1: HEALTHY");
}

fn with_acl(directory: &Path, options: Vec<String>, tokens: &Value) -> Vec<String> {
    let acl = json!({ "enabled": true, "enable_token_replication": true, "tokens": tokens });
    configured(directory, options, &json!({ "primary_datacenter": "dc1", "acl": acl }))
}

/// Starts a primary server, and a secondary one that stores a local token.
fn start_datacenters(directory: &Path) -> (Agent, Agent) {
    let wan = ["-serf-wan-port=0", FAST_WAN];
    let options = with_acl(directory, server_of(1, "p", directory), &json!({ "initial_management": ROOT }));
    let primary = start(options, &wan);
    let options = with_acl(directory, server_of(1, "s", directory), &json!({ "replication": ROOT }));
    let secondary = start(options, &[&wan[..], &[&join_wan(&primary), "-datacenter=dc2"]].concat());
    // Before the first replication, the primary stores the token, so that nothing relies on the replica.
    until("the secondary stores a local token", || {
        let created = ask(&secondary, ROOT, "PUT", "/v1/acl/token", r#"{"Local": true}"#);
        let token = (created.status == 200).then(|| created.json())?;
        let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
        ask(&primary, ROOT, "GET", &path, "").text().contains("ACL not found").then_some(())
    });
    wait_for_status(&secondary, "dc2: HEALTHY");
    (primary, secondary)
}

fn join_wan(primary: &Agent) -> String {
    let members = primary.get("/v1/agent/members?wan=1").json();
    let own = members.as_array().unwrap().iter().find(|member| member["Name"] == "p.dc1").unwrap();
    format!("-retry-join-wan=127.0.0.1:{}", own["Port"])
}

#[test]
fn follower_without_a_replication_token_shows_until_it_gets_one() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (primary, secondary) = start_datacenters(directory);
    // The follower must stay a non-voter. As the leader, it would report a frozen replica instead.
    assert!(secondary.run(&["operator", "autopilot", "set-config", "-server-stabilization-time=1h"]).0);
    let options = with_acl(directory, joining(client("f", directory), &secondary), &json!({}));
    let more = ["-server", "-datacenter=dc2", "-serf-wan-port=0", &join_wan(&primary)];
    let follower = start(options, &more);
    wait_for_both(&secondary, "dc2", "The replication token is missing on f.");
    wait_for_metric(&follower, "lictor_acl_replication_failing", 1.0);

    let token = json!({ "Token": ROOT }).to_string();
    assert_eq!(ask(&follower, ROOT, "PUT", "/v1/agent/token/replication", &token).status, 200);
    wait_for_metric(&follower, "lictor_acl_replication_failing", 0.0);
}

#[test]
fn frozen_replica_and_unreachable_datacenter_show_at_a_client_agent() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (primary, secondary) = start_datacenters(directory);
    let other = start(with_acl(directory, joining(client("c1", directory), &primary), &json!({})), &[]);

    assert_eq!(ask(&secondary, ROOT, "PUT", "/v1/agent/token/replication", r#"{"Token": ""}"#).status, 200);
    wait_for_both(&secondary, "dc2", "the replica is frozen");
    wait_for_status(&secondary, "dc2: DEGRADED. ACL replication is failing.");
    wait_for_metric(&secondary, "lictor_acl_replication_failing", 1.0);

    secondary.end(Signal::KILL);
    wait_for_both(&other, "dc1", "Datacenter dc2 is unreachable from p.");
    assert!(primary.get("/ui/dc2/nodes").status >= 500, "unlike an unknown datacenter, this is a failure");
    wait_for_metric(&primary, "lictor_wan_unreachable_datacenters", 1.0);
    assert!(primary.run(&["force-leave", "s.dc2"]).0);
    wait_for_metric(&primary, "lictor_wan_unreachable_datacenters", 0.0);
}

#[test]
fn former_primary_shows_until_the_operator_gives_up_its_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let options = with_acl(directory, server_of(1, "p", directory), &json!({ "initial_management": ROOT }));
    let primary = start(options, &["-serf-wan-port=0", FAST_WAN]);

    let file = directory.join("former.json");
    let configure = |primary: &str, is_confirmed: bool| {
        let tokens = json!({ "initial_management": ROOT, "replication": ROOT });
        let acl = json!({ "enabled": true, "replace_own_tokens": is_confirmed, "tokens": tokens });
        std::fs::write(&file, json!({ "primary_datacenter": primary, "acl": acl }).to_string()).unwrap();
    };
    let config_file = format!("-config-file={}", file.display());
    let options = ["-datacenter=dc2", "-serf-wan-port=0", FAST_WAN, &config_file];
    configure("dc2", false);
    let former = start(server_of(1, "s", directory), &options);
    let create = |body: &str| {
        let created = until("a token is created", || {
            Some(ask(&former, ROOT, "PUT", "/v1/acl/token", body)).filter(|answer| answer.status == 200)
        });
        created.json()["SecretID"].as_str().unwrap().to_owned()
    };
    create("{}");
    let local = create(r#"{"Local": true}"#);
    former.end(Signal::KILL);

    configure("dc1", false);
    let secondary = start(server_of(1, "s", directory), &[&options[..], &[&join_wan(&primary)]].concat());
    wait_for_both(&secondary, "dc2", "(tokens: 1, policies: 0, roles: 0)");

    configure("dc1", true);
    assert_eq!(ask(&secondary, ROOT, "PUT", "/v1/agent/reload", "").status, 200);
    wait_for_status(&secondary, "dc2: HEALTHY");
    assert_eq!(ask(&secondary, &local, "GET", "/v1/acl/token/self", "").status, 200);
}
