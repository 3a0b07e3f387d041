//! Tests that replace or restart all servers of a cluster one at a time while clients keep writing.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of, status, wait_for_members, wait_for_voters};
use lictor_tests::load::{Load, Written};
use lictor_tests::{Agent, sweep, until};

/// A way to make a server leave the cluster permanently.
#[derive(Clone, Copy, Debug)]
enum LeaveMethod {
    /// `SIGTERM`, with `leave_on_terminate` enabled.
    Terminate,
    /// The `lictor leave` command.
    Command,
    /// A request to `/v1/agent/leave`.
    Http,
}

impl LeaveMethod {
    fn apply(self, server: Agent) {
        match self {
            Self::Terminate => server.signal(Signal::TERM),
            Self::Command => {
                let left = server.command(&["leave"]).output().unwrap();
                assert!(left.status.success(), "{left:?}");
            }
            Self::Http => assert_eq!(server.ask("PUT", "/v1/agent/leave", b"").status, 200),
        }
        assert_eq!(server.wait().code(), Some(0), "{self:?}");
    }
}

/// Returns the options for one of three servers, with `leave_on_terminate` enabled.
fn server(name: &str, directory: &Path) -> Vec<String> {
    let file = directory.join("leave.json");
    fs::write(&file, r#"{"leave_on_terminate": true}"#).unwrap();
    let mut options = server_of(3, name, directory);
    options.push(format!("-config-file={}", file.display()));
    options
}

#[test]
fn every_server_is_replaced_and_no_write_is_lost() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut servers = vec![Agent::start(&server("old0", directory))];
    for name in ["old1", "old2"] {
        let next = Agent::start(&joining(server(name, directory), &servers[0]));
        servers.push(next);
    }
    let client = Agent::start(&joining(client("client", directory), &servers[0]));
    wait_for_members(&client, &["old0", "old1", "old2"]);
    client.wait_for_leader();
    wait_for_voters(&client, &servers.iter().collect::<Vec<_>>());
    client.put("/v1/operator/autopilot/configuration", br#"{"ServerStabilizationTime": "1s"}"#);

    let load = Load::start(&client);
    let steps = [("new0", LeaveMethod::Terminate), ("new1", LeaveMethod::Command), ("new2", LeaveMethod::Http)];
    for (number, (name, method)) in steps.into_iter().enumerate() {
        servers.push(Agent::start(&joining(server(name, directory), &client)));
        wait_for_voters(&client, &servers.iter().collect::<Vec<_>>());
        method.apply(servers.remove(0));
        wait_for_voters(&client, &servers.iter().collect::<Vec<_>>());
        let old = format!("old{number}");
        until("the others know that it left", || (status(&client, &old) == Some("left")).then_some(()));
    }
    let enough = sweep(20, 100);
    // A slow machine needs more time for enough writes. The margin allows for writes that were not acknowledged.
    until("enough keys are written", || {
        let keys = client.get("/v1/kv/load/?keys");
        (keys.status == 200 && keys.json().as_array()?.len() > enough + enough / 5).then_some(())
    });
    let written = load.stop();

    let number = written.acknowledged.len();
    println!(
        "{number} writes were acknowledged, {} refused; longest pause {:?}",
        written.refused, written.longest_pause
    );
    assert!(number > enough, "{number} writes are no load");
    for agent in servers.iter().chain([&client]) {
        assert_no_write_lost(agent, &written);
    }
    assert!(written.longest_pause < Duration::from_secs(3), "{:?}", written.longest_pause);
}

#[test]
fn writes_continue_during_a_rolling_restart() {
    let directory = tempfile::tempdir().unwrap();
    let options = |name: &str| server_of(3, name, directory.path());
    let mut servers = vec![Agent::start(&options("s0"))];
    for name in ["s1", "s2"] {
        let next = Agent::start(&joining(options(name), &servers[0]));
        servers.push(next);
    }
    let client = Agent::start(&joining(client("client", directory.path()), &servers[0]));
    wait_for_members(&client, &["s0", "s1", "s2"]);
    client.wait_for_leader();
    wait_for_voters(&client, &servers.iter().collect::<Vec<_>>());

    let load = Load::start(&client);
    for name in ["s0", "s1", "s2"] {
        servers.remove(0).end(Signal::TERM);
        servers.push(Agent::start(&joining(options(name), &client)));
        wait_for_voters(&client, &servers.iter().collect::<Vec<_>>());
    }
    let written = load.stop();
    println!(
        "{} writes, {} refused, longest pause {:?}",
        written.acknowledged.len(),
        written.refused,
        written.longest_pause
    );
    for agent in servers.iter().chain([&client]) {
        assert_no_write_lost(agent, &written);
    }
    // A request in flight to a stopped server takes half a second to time out. Clients must not have to wait for an
    // election.
    assert!(written.longest_pause < Duration::from_secs(2), "{:?}", written.longest_pause);
}

/// Asserts that every acknowledged write exists, and checks a sample of the values.
pub(super) fn assert_no_write_lost(agent: &Agent, written: &Written) {
    let listed = agent.get("/v1/kv/load/?keys&consistent").json();
    let there: BTreeSet<_> = listed.as_array().unwrap().iter().map(|key| key.as_str().unwrap()).collect();
    let missing: Vec<_> = written.acknowledged.iter().filter(|n| !there.contains(&*format!("load/{n}"))).collect();
    assert!(missing.is_empty(), "acknowledged and lost: {missing:?}");
    let mut http = agent.http();
    for n in written.acknowledged.iter().step_by(50) {
        let answer = http.request("GET", &format!("/v1/kv/load/{n}?raw"), b"").unwrap();
        assert_eq!(answer.text(), format!("value {n}"));
    }
}
