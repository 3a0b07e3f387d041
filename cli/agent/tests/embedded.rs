//! Tests of embedded agents, through the public API that other crates use.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use lictor_agent::{Agent, Builder, Error};
use lictor_client::Client;
use lictor_test_signals as _;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` returns a value.
async fn until<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            if let Some(value) = condition().await {
                return value;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

async fn value(client: &Client, key: &str) -> Option<String> {
    client.kv().get(key).await.ok()??.text().map(str::to_owned)
}

fn get(address: SocketAddr, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn server(directory: &Path, expect: usize) -> Builder {
    // Use long timeouts, so that a slow test machine does not trigger elections.
    let settings = format!("server = true bootstrap_expect = {expect} performance {{ raft_multiplier = 3 }}");
    Agent::builder().data_dir(directory).hcl(settings)
}

#[test]
fn dev_agent_is_ready_when_started_and_needs_no_async_runtime() {
    let agent = Agent::dev().unwrap();
    let nodes = get(agent.http_address().unwrap(), "/v1/catalog/nodes");
    assert!(nodes.contains("200 OK") && nodes.contains(agent.node_name()), "{nodes}");
    TcpStream::connect(agent.dns_address().unwrap()).unwrap();
    assert_eq!(agent.https_address(), None);
}

#[tokio::test]
async fn agents_of_one_process_are_independent_and_stop_on_drop() {
    let (first, second) = (Agent::dev().unwrap(), Agent::dev().unwrap());
    let clients = [first.client(), second.client()];
    assert!(clients[0].kv().put("key", "first").await.unwrap());
    assert_eq!(clients[1].kv().get("key").await.unwrap(), None);
    assert_eq!(value(&clients[0], "key").await.as_deref(), Some("first"));
    drop(first);
    assert!(clients[0].kv().get("key").await.is_err());
    assert!(clients[1].kv().put("key", "second").await.unwrap());
}

#[tokio::test]
async fn server_restarts_from_its_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let agent = server(directory.path(), 1).start().unwrap();
    agent.wait_until_registered().unwrap();
    assert!(agent.client().kv().put("key", "durable").await.unwrap());
    let second = server(directory.path(), 1).start();
    assert!(matches!(second, Err(Error::Start(_))), "the directory is locked: {second:?}");
    let name = agent.node_name().to_owned();
    drop(agent);

    let agent = server(directory.path(), 1).start().unwrap();
    agent.wait_until_registered().unwrap();
    assert_eq!(agent.node_name(), name);
    assert_eq!(value(&agent.client(), "key").await.as_deref(), Some("durable"));
}

#[tokio::test]
async fn three_servers_and_a_client_agent_form_a_cluster() {
    let directories = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let first = server(directories[0].path(), 3).start().unwrap();
    let others = [1, 2].map(|number| server(directories[number].path(), 3).join(&first).start().unwrap());
    let client_agent = Agent::builder().data_dir(directories[3].path()).join(&first).start().unwrap();
    for agent in others.iter().chain([&first, &client_agent]) {
        agent.wait_until_registered().unwrap();
    }
    let client = client_agent.client();
    let nodes = until("a read succeeds", async || client.catalog().nodes().await.ok()).await;
    assert_eq!(nodes.len(), 4);
    drop(first);
    until("two servers accept a write", async || client.kv().put("key", "value").await.ok()).await;
    assert_eq!(until("it is read", async || value(&others[0].client(), "key").await).await, "value");
}

#[tokio::test]
async fn access_control_applies_to_the_in_process_client() {
    let acl = r#"acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;
    let agent = Agent::builder().hcl(acl).start().unwrap();
    assert_eq!(agent.client().kv().put("key", "value").await.unwrap_err().status().unwrap(), 403);
    assert!(agent.client().with_token("root").kv().put("key", "value").await.unwrap());
}

#[tokio::test]
async fn reload_starts_checks_and_watches_that_run_commands() {
    let directory = tempfile::tempdir().unwrap();
    let (config, output) = (directory.path().join("agent.hcl"), directory.path().join("output"));
    fs::write(&config, "").unwrap();
    let agent = Agent::builder().config_file(&config).start().unwrap();
    let check = r#"check { id = "ok" name = "ok" args = ["true"] interval = "1s" }"#;
    let watch = format!(r#"watches {{ type = "checks" state = "passing" handler = "cat >> {}" }}"#, output.display());
    fs::write(&config, format!("{check}\n{watch}")).unwrap();
    agent.client().agent().reload().await.unwrap();
    let seen = async || fs::read_to_string(&output).ok().filter(|text| text.contains(r#""CheckID":"ok""#));
    until("the handler sees the passing check", seen).await;
}

#[test]
fn invalid_and_process_wide_settings_are_rejected() {
    for (settings, expected) in [
        ("no_such_key = 1", "invalid keys: no_such_key"),
        (r#"pid_file = "pid""#, "pid_file affects the whole process"),
        (r#"log_file = "log""#, "log_file affects the whole process"),
        ("log_json = true", "log_json affects the whole process"),
    ] {
        let error = Agent::builder().hcl(settings).start().unwrap_err();
        assert!(matches!(&error, Error::Config(why) if why.contains(expected)), "{error}");
    }
}

#[test]
fn failed_join_is_an_error_and_releases_the_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let other_datacenter = Agent::builder().hcl(r#"datacenter = "other" bind_addr = "127.0.0.2""#).start().unwrap();
    // An agent of another datacenter lets the join time out. In the short form, the allowlist fails the join at once.
    let allowed = lictor_test_require::sweep("127.0.0.1/32", "127.0.0.0/8");
    let builder = Agent::builder().hcl(format!(r#"serf_lan_allowed_cidrs = ["{allowed}"]"#)).data_dir(directory.path());
    let joined = builder.clone().join(&other_datacenter).start();
    assert!(matches!(joined, Err(Error::Start(_))), "{joined:?}");
    drop(builder.start().unwrap());
}

#[test]
fn development_mode_rejects_a_join_and_a_data_dir_setting() {
    let other = Agent::dev().unwrap();
    for builder in [Agent::builder().join(&other), Agent::builder().hcl(r#"data_dir = "ignored""#)] {
        let error = builder.start().unwrap_err().to_string();
        assert!(error.contains("`Builder::data_dir`"), "{error}");
    }
}

#[tokio::test]
async fn servers_keep_ports_and_data_across_a_full_restart() {
    let directory = tempfile::tempdir().unwrap();
    let server = |name: &str| server(&directory.path().join(name), 3);
    let start = || {
        let first = server("s1").start().unwrap();
        let others = ["s2", "s3"].map(|name| server(name).join(&first).start().unwrap());
        first.wait_until_registered().unwrap();
        (first, others)
    };
    let before = start();
    until("the write succeeds", async || before.0.client().kv().put("kept", "yes").await.ok()).await;
    drop(before);
    let after = start();
    assert_eq!(until("the key is readable", async || value(&after.0.client(), "kept").await).await, "yes");
}
