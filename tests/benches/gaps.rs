//! Measures how long a request that touches a lot of data stalls the writes of other clients:
//!
//! ```text
//! cargo bench -p lictor-tests --bench gaps -- [SERVERS] [KEYS] [SERVICES]
//! ```
//!
//! All servers run on this machine and keep their data in the temporary directory. While each request is served, a
//! client writes a key every 10 ms. Each output row shows how long the request took, and the longest gap between two
//! acknowledged writes. If a follower or a client agent receives the request, a second client writes through that
//! agent. The row then shows the longer of the two clients' gaps.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use lictor_tests::client::Client;
use lictor_tests::cluster::{client, joining, leader, server_of, wait_for_members};
use lictor_tests::load::Load;
use lictor_tests::{Agent, uninterrupted, until};
use serde_json::{Value, json};

/// The number of operations in a transaction.
const OPERATIONS: usize = 64;
/// The number of connections that write the data.
const WRITERS: usize = 8;
/// The number of clients with a blocking query.
const WATCHERS: usize = 100;
/// The number of prefixes over which the keys are spread.
const PARTS: usize = 4;
/// The lock delay: how long a session's keys stay unavailable for locking after the session has ended.
const LOCK_DELAY: Duration = Duration::from_secs(5);
/// How long to keep observing writes after a read. The agent still has to free the read's result in that time.
const AFTER_READ: Duration = Duration::from_millis(400);
/// How long to keep observing writes after a large write. The agent still has to clean up rows in that time.
const AFTER_WRITE: Duration = Duration::from_secs(3);
/// The management token, which is also the default token of all agents.
const MANAGEMENT_TOKEN: &str = "management-token-of-the-benchmark";
/// The only key that the benchmark's restricted ACL token may read. This key sorts last among the keys under `bench/`.
const NARROW_KEY: &str = "bench/narrow";
/// The number of large values, and the size of each.
const LARGE_VALUES: (usize, usize) = (200, 500 << 10);

fn main() {
    // Skip non-numeric arguments, because Cargo adds `--bench`.
    let numbers: Vec<usize> = std::env::args().filter_map(|argument| argument.parse().ok()).collect();
    let number = |at: usize, default| numbers.get(at).copied().unwrap_or(default);
    let (servers, keys, services) = (number(0, 3), number(1, 1_000_000), number(2, 5_000));
    let directory = tempfile::tempdir().expect("a directory");
    let (servers, client_agent) = start(servers, directory.path());
    let at = until("there is a leader", || leader(&servers[0], &servers));
    let agent = &servers[at];

    let begun = Instant::now();
    fill(agent, keys, services);
    println!("{keys} keys and {services} services are there after {:.1} s", begun.elapsed().as_secs_f64());
    println!("| request | duration | response | longest gap between writes | refused writes |");
    println!("|---|---:|---:|---:|---:|");
    measure(&[agent], "none (baseline)", AFTER_WRITE, || 0);
    let token = narrow_token(agent);
    measure_reads(agent, &token);
    if servers.len() > 1 {
        measure_forwarded(agent, &servers[(at + 1) % servers.len()], "a follower");
    }
    measure_forwarded(agent, &client_agent, "a client agent");
    measure_wake_ups(agent, &token);
    let mut archive = Vec::new();
    measure(&[agent], "save a snapshot", AFTER_READ, || {
        archive = ask(agent, "GET", "/v1/snapshot", b"");
        archive.len()
    });
    measure_writes(agent, keys, &archive);
}

/// Measures reads that are sent directly to the leader.
fn measure_reads(agent: &Agent, token: &str) {
    let reads = [
        ("read all keys with their values", "/v1/kv/bench/?recurse".to_owned()),
        ("the same with `?consistent`", "/v1/kv/bench/?recurse&consistent".to_owned()),
        ("the same with a token that may read one key", format!("/v1/kv/bench/?recurse&consistent&token={token}")),
        ("list all keys with `?keys&consistent`", "/v1/kv/bench/?keys&consistent".to_owned()),
        ("read a page of 10,000 keys with `?consistent`", "/v1/kv/bench/?recurse&limit=10000&consistent".to_owned()),
        (
            "the same with a token that may read one key",
            format!("/v1/kv/bench/?recurse&limit=10000&consistent&token={token}"),
        ),
        ("list all health checks with `?consistent`", "/v1/health/state/any?consistent".to_owned()),
    ];
    for (name, target) in reads {
        measure(&[agent], name, AFTER_READ, || ask(agent, "GET", &target, b"").len());
    }
    measure(&[agent], "`get-tree` of up to 200,000 keys with `?consistent`", AFTER_READ, || {
        ask(agent, "PUT", "/v1/txn?consistent", Value::from(get_trees()).to_string().as_bytes()).len()
    });
    measure(&[agent], "stream the initial state of all keys", AFTER_READ, || initial_state(agent, ""));
    measure(&[agent], "the same with a token that may read one key", AFTER_READ, || initial_state(agent, token));
}

/// Measures the reads that another agent forwards to the leader.
fn measure_forwarded(leader: &Agent, receiver: &Agent, name: &str) {
    measure(&[leader, receiver], &format!("read a quarter of the keys through {name}"), AFTER_READ, || {
        ask(receiver, "GET", "/v1/kv/bench/0/?recurse", b"").len()
    });
    measure(&[leader, receiver], &format!("read all keys through {name} (refused above 64 MiB)"), AFTER_READ, || {
        let answer = receiver.get("/v1/kv/bench/?recurse");
        assert!(matches!(answer.status, 200 | 500), "{}", answer.text());
        answer.body.len()
    });
}

/// Measures individual writes that wake blocking queries. The queries watch all keys.
fn measure_wake_ups(agent: &Agent, token: &str) {
    let queries = [
        (WATCHERS, "the top-level folders", "/v1/kv/bench/?keys&separator=/".to_owned()),
        (4, "all keys with their values", "/v1/kv/bench/?recurse".to_owned()),
        (4, "all keys, with a token that may read one key", format!("/v1/kv/bench/?recurse&token={token}")),
    ];
    for (count, subject, target) in queries {
        let watchers = watch(agent, &target, count);
        measure(&[agent], &format!("wake {count} blocking queries for {subject}"), AFTER_READ, || {
            agent.put(&format!("/v1/kv/{NARROW_KEY}"), subject.as_bytes());
            join(watchers)
        });
    }
}

/// Measures writes that affect many keys at once. All keys are deleted in the process. `archive` is a snapshot that
/// contains the keys.
fn measure_writes(agent: &Agent, keys: usize, archive: &[u8]) {
    let write = |name: &str, method: &str, target: &str, body: &[u8]| {
        measure(&[agent], name, AFTER_WRITE, || ask(agent, method, target, body).len());
    };
    let mut operations = get_trees();
    operations.push(json!({ "KV": { "Verb": "set", "Key": NARROW_KEY } }));
    measure(&[agent], "`get-tree` of up to 200,000 keys in a transaction that writes", AFTER_READ, || {
        ask(agent, "PUT", "/v1/txn", Value::from(operations).to_string().as_bytes()).len()
    });

    let part = keys / PARTS;
    let session = lock(agent, 2, keys);
    write(&format!("destroy a session that holds {part} locks"), "PUT", &format!("/v1/session/destroy/{session}"), b"");
    measure(&[agent], &format!("end {part} lock delays"), LOCK_DELAY, || 0);
    lock(agent, 3, keys);
    let watchers = watch(agent, "/v1/kv/bench/0/?keys", WATCHERS);
    measure(
        &[agent],
        &format!("delete {part} keys while {WATCHERS} blocking queries watch their prefix"),
        AFTER_WRITE,
        || ask(agent, "DELETE", "/v1/kv/bench/0/?recurse", b"").len() + join(watchers),
    );
    write(&format!("delete {part} keys that a session has locked"), "DELETE", "/v1/kv/bench/3/?recurse", b"");
    let body = json!([{ "KV": { "Verb": "delete-tree", "Key": "bench/1/" } }]).to_string();
    write(&format!("delete {part} keys in a transaction"), "PUT", "/v1/txn", body.as_bytes());
    write("restore the snapshot", "PUT", "/v1/snapshot", archive);

    let (count, size) = LARGE_VALUES;
    (0..count).for_each(|n| agent.put(&format!("/v1/kv/large/{n}"), &vec![7; size]));
    write(&format!("delete {count} values of {} KiB", size >> 10), "DELETE", "/v1/kv/large/?recurse", b"");
    write("delete all keys", "DELETE", "/v1/kv/bench/?recurse", b"");
}

/// Starts the servers and one client agent.
fn start(count: usize, directory: &Path) -> (Vec<Agent>, Agent) {
    let file = directory.join("acl.json");
    let tokens = json!({ "initial_management": MANAGEMENT_TOKEN, "default": MANAGEMENT_TOKEN });
    let config = json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens } });
    std::fs::write(&file, config.to_string()).expect("the configuration is written");
    let start_one = |mut options: Vec<String>, first: Option<&Agent>| {
        options.extend(["-log-level=warn".into(), format!("-config-file={}", file.display())]);
        Agent::start(&first.map_or(options.clone(), |first| joining(options, first)))
    };
    let names: Vec<String> = (0..count).map(|n| format!("s{n}")).collect();
    let mut servers: Vec<Agent> = Vec::new();
    for name in &names {
        servers.push(start_one(server_of(count, name, directory), servers.first()));
    }
    servers[0].wait_for_catalog("");
    wait_for_members(&servers[0], &names.iter().map(String::as_str).collect::<Vec<_>>());
    let client_agent = start_one(client("client", directory), servers.first());
    client_agent.wait_for_leader();
    (servers, client_agent)
}

/// Writes [`NARROW_KEY`], and returns the secret of a token that may read only that key.
fn narrow_token(agent: &Agent) -> String {
    agent.put(&format!("/v1/kv/{NARROW_KEY}"), b"");
    let policy = json!({ "Name": "narrow", "Rules": format!("key \"{NARROW_KEY}\" {{ policy = \"read\" }}") });
    ask(agent, "PUT", "/v1/acl/policy", policy.to_string().as_bytes());
    let token = json!({ "Policies": [{ "Name": "narrow" }] }).to_string();
    let token: Value = serde_json::from_slice(&ask(agent, "PUT", "/v1/acl/token", token.as_bytes())).expect("JSON");
    token["SecretID"].as_str().expect("a secret").to_owned()
}

/// Returns transaction operations that read all keys numbered below 200,000. The combined result is close to a
/// transaction's result size limit.
fn get_trees() -> Vec<Value> {
    let prefixes = (0..PARTS).flat_map(|part| ["00", "01"].map(|digits| format!("bench/{part}/{digits}")));
    prefixes.map(|prefix| json!({ "KV": { "Verb": "get-tree", "Key": prefix } })).collect()
}

/// Opens a change stream for all keys under `bench/`, and reads until the last key arrives. Returns the number of bytes
/// read.
fn initial_state(agent: &Agent, token: &str) -> usize {
    let mut stream = TcpStream::connect(agent.address()).expect("a connection");
    stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    let request = format!("GET /v1/changes?prefix=bench/ HTTP/1.1\r\nHost: lictor\r\nX-Consul-Token: {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let (mut buffer, mut text, mut total) = (vec![0; 1 << 16], Vec::new(), 0);
    while !String::from_utf8_lossy(&text).contains(NARROW_KEY) {
        let count = uninterrupted(|| stream.read(&mut buffer)).expect("the stream continues");
        assert!(count > 0, "the stream has ended: {}", String::from_utf8_lossy(&text));
        // The name may span two reads.
        text.drain(..text.len().saturating_sub(NARROW_KEY.len()));
        text.extend_from_slice(&buffer[..count]);
        total += count;
    }
    total
}

/// Writes the keys, and registers the services on 100 nodes with one check per service.
fn fill(agent: &Agent, keys: usize, services: usize) {
    write_keys(agent, 0..keys, |key| json!({ "Verb": "set", "Key": key, "Value": "dmFsdWUgb2YgYSBrZXk=" }));
    let mut http = agent.http();
    for n in 0..services {
        let (node, service) = (format!("node{}", n % 100), format!("service{n}"));
        let check = json!({ "CheckID": service, "Name": "up", "Status": "passing", "ServiceID": service });
        let service = json!({ "Service": service, "Port": 80 });
        let record = json!({ "Node": node, "Address": "10.0.0.1", "Service": service, "Check": check }).to_string();
        let answer = http.request("PUT", "/v1/catalog/register", record.as_bytes()).expect("an answer");
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

/// Creates a session that locks all keys under one of the prefixes. Returns the session's ID.
fn lock(agent: &Agent, part: usize, keys: usize) -> String {
    let wanted = json!({ "LockDelay": format!("{}s", LOCK_DELAY.as_secs()) }).to_string();
    let created: Value =
        serde_json::from_slice(&ask(agent, "PUT", "/v1/session/create", wanted.as_bytes())).expect("JSON");
    let session = created["ID"].as_str().expect("an ID").to_owned();
    let all = (part..keys).step_by(PARTS);
    write_keys(agent, all, |key| json!({ "Verb": "lock", "Key": key, "Value": "", "Session": session }));
    session
}

/// Starts blocking queries that wait for the next change. Each thread returns the size of its response.
fn watch(agent: &Agent, target: &str, count: usize) -> Vec<JoinHandle<usize>> {
    // A missing key has the index of the last change of any key.
    let waiting = format!("{target}&wait=60s&index={}", agent.get("/v1/kv/missing").index());
    let one = |_| {
        let (mut http, waiting) = (agent.http(), waiting.clone());
        thread::spawn(move || http.request("GET", &waiting, b"").expect("an answer").body.len())
    };
    let waiting = (0..count).map(one).collect();
    // A query with a narrow token scans the list before it blocks.
    thread::sleep(Duration::from_millis(1500));
    waiting
}

/// Waits for blocking queries, and returns the total size of their responses.
fn join(watchers: Vec<JoinHandle<usize>>) -> usize {
    watchers.into_iter().map(|watcher| watcher.join().expect("the client does not panic")).sum()
}

/// Applies `operation` to each key, in transactions that are spread over several connections.
fn write_keys(agent: &Agent, keys: impl Iterator<Item = usize>, operation: impl Fn(String) -> Value + Sync) {
    let keys: Vec<usize> = keys.collect();
    thread::scope(|scope| {
        for keys in keys.chunks(keys.len().div_ceil(WRITERS).max(1)) {
            let operation = &operation;
            scope.spawn(move || {
                let mut http = agent.http();
                for some in keys.chunks(OPERATIONS) {
                    let one = |n: &usize| json!({ "KV": operation(format!("bench/{}/{n:07}", n % PARTS)) });
                    let operations: Value = some.iter().map(one).collect();
                    let answer = http.request("PUT", "/v1/txn", operations.to_string().as_bytes()).expect("an answer");
                    assert_eq!(answer.status, 200, "{}", answer.text());
                }
            });
        }
    });
}

/// Runs `request` while writing through each agent, and prints the longest pause in those writes. `request` returns the
/// size of its response. `after` is how long the measurement continues once the request has ended.
fn measure(agents: &[&Agent], name: &str, after: Duration, request: impl FnOnce() -> usize) {
    let loads: Vec<_> = agents.iter().map(|agent| Load::by(Client::new(agent), "load")).collect();
    thread::sleep(Duration::from_millis(100));
    let begun = Instant::now();
    let size = request();
    let time = begun.elapsed();
    // Keep measuring, because the request may have deferred some work.
    thread::sleep(after);
    let written: Vec<_> = loads.into_iter().map(Load::stop).collect();
    println!(
        "| {name} | {:.2} s | {:.1} MB | {} ms | {} |",
        time.as_secs_f64(),
        size as f64 / 1e6,
        written.iter().map(|written| written.longest_pause).max().unwrap_or_default().as_millis(),
        written.iter().map(|written| written.refused).sum::<u64>()
    );
}

fn ask(agent: &Agent, method: &str, target: &str, body: &[u8]) -> Vec<u8> {
    let answer = agent.ask(method, target, body);
    assert_eq!(answer.status, 200, "{method} {target}: {}", String::from_utf8_lossy(&answer.body));
    answer.body
}
