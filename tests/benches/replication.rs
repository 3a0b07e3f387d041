//! Measures how long token replication takes, and how long it stalls writes in the primary datacenter:
//!
//! ```text
//! cargo bench -p lictor-tests --bench replication -- [TOKENS]
//! ```
//!
//! Each datacenter has one server. All tokens share a policy of 100 rules. A client writes a key to the primary
//! datacenter every 10 ms, first while the cluster is idle and then while a new secondary datacenter replicates the
//! tokens. The benchmark measures the longest time between two acknowledged writes. That time is an upper bound on the
//! longest stall of the primary's agent thread.

use std::fmt::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use lictor_tests::Agent;
use lictor_tests::cluster::server_of;
use lictor_tests::load::Load;
use serde_json::json;

const ACL: &str = r#"-hcl=primary_datacenter = "dc1"
acl { enabled = true default_policy = "deny" tokens { initial_management = "root" default = "root" replication = "root" } }"#;

/// The number of connections that create the tokens.
const WRITERS: usize = 32;

/// The number of measurements. Each one starts a new secondary datacenter, which replicates all tokens.
const ROUNDS: usize = 5;

fn main() {
    let tokens = std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(100_000);
    let directory = tempfile::tempdir().expect("a directory");
    let primary = start(1, directory.path());
    create_tokens(&primary, tokens);
    let index = primary.get("/v1/acl/tokens?role=00000000-0000-0000-0000-000000000001");
    let index: u64 = index.header("x-consul-index").and_then(|index| index.parse().ok()).expect("an index");

    let mut rounds = [const { Vec::new() }; 3];
    for number in 2..2 + ROUNDS {
        let idle = longest_pause(&primary, || thread::sleep(Duration::from_secs(2)));
        let begun = Instant::now();
        let busy = longest_pause(&primary, || {
            let secondary = start(number, directory.path());
            while secondary.get("/v1/acl/replication").json()["ReplicatedIndex"].as_u64() < Some(index) {
                thread::sleep(Duration::from_millis(20));
            }
        });
        rounds.iter_mut().zip([begun.elapsed(), idle, busy]).for_each(|(times, time)| times.push(time));
    }
    println!("| {tokens} tokens, {ROUNDS} rounds | median | worst |\n|---|---:|---:|");
    let names = [
        "start of the secondary and full copy",
        "longest pause of writes, idle",
        "longest pause of writes, during the copy",
    ];
    for (name, mut times) in names.into_iter().zip(rounds) {
        times.sort();
        println!("| {name} | {} ms | {} ms |", times[ROUNDS / 2].as_millis(), times[ROUNDS - 1].as_millis());
    }
}

/// Starts the only server of a datacenter.
fn start(number: usize, directory: &Path) -> Agent {
    let mut options = server_of(1, &format!("s{number}"), directory);
    options.extend([format!("-datacenter=dc{number}"), format!("-bind=127.0.79.{number}"), ACL.to_owned()]);
    options.extend(["-serf-wan-port=8302", "-log-level=warn"].map(str::to_owned));
    options.extend((number > 1).then(|| "-retry-join-wan=127.0.79.1".to_owned()));
    let agent = Agent::start(&options);
    agent.wait_for_leader();
    agent
}

fn create_tokens(primary: &Agent, count: usize) {
    let rules = (0..100).fold(String::new(), |mut rules, n| {
        let _ = writeln!(rules, r#"key_prefix "team/app-{n}/" {{ policy = "write" }}"#);
        rules
    });
    let policy = json!({ "Name": "apps", "Rules": rules }).to_string();
    assert_eq!(primary.ask("PUT", "/v1/acl/policy", policy.as_bytes()).status, 200);
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                let mut http = primary.http();
                for _ in (writer..count).step_by(WRITERS) {
                    let answer = http.request("PUT", "/v1/acl/token", br#"{"Policies":[{"Name":"apps"}]}"#);
                    assert_eq!(answer.expect("an answer").status, 200);
                }
            });
        }
    });
}

/// Returns the longest time between two acknowledged writes while `work` runs.
fn longest_pause(primary: &Agent, work: impl FnOnce()) -> Duration {
    let load = Load::start(primary);
    work();
    let written = load.stop();
    assert_eq!(written.refused, 0);
    written.longest_pause
}
