//! Measures whether three servers can serve thousands of client agents, including during a leader change:
//!
//! ```text
//! cargo bench -p lictor-tests --bench clients -- [CLIENTS] [PATH OF LICTOR]
//! ```
//!
//! The servers are real processes, each limited to 20,000 open files. The client agents are lightweight stand-ins
//! (`stand_in.rs`). The stand-ins are spread over worker processes, because they need more descriptors than one process
//! may have. In each round, a watched key or service changes, and every stand-in writes a key. A stand-in is *served*
//! once it has the new value and its write is acknowledged.

mod link;
mod stand_in;
mod worker;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{joining, leader, server_of, wait_for_voters};
use lictor_tests::{Agent, binary, until};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::worker::{Outcome, Round, Worker};

/// The open file limit of each process.
const FILES: u64 = 20_000;

/// The number of stand-ins per worker process. Each stand-in needs up to 7 descriptors: a listener, and two connections
/// for each server.
const PER_WORKER: usize = 2_500;

/// The interval at which stand-ins are started.
const START_EVERY: Duration = Duration::from_millis(2);

/// The number of instances of the watched service.
const INSTANCES: usize = 1_000;

/// The time limit for one benchmark round. It is counted from the moment when the last mock client agent begins the
/// round.
const TIMEOUT: Duration = Duration::from_secs(20);

fn main() {
    // Skip non-numeric arguments, because Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if arguments.first().is_some_and(|first| first == worker::ARGUMENT) {
        return worker::run(&arguments[1..]);
    }
    let clients: usize = arguments.first().map_or(5_000, |count| count.parse().expect("CLIENTS is a number"));
    let program = arguments.get(1).map_or_else(|| binary::lictor().to_owned(), PathBuf::from);
    setrlimit(Resource::Nofile, Rlimit { current: Some(FILES), maximum: Some(FILES) })
        .expect("the hard limit on open files is at least 20,000");

    let directory = tempfile::tempdir().expect("a directory");
    let mut servers = start(&program, directory.path());
    let known: Vec<String> = servers.iter().map(id_and_address).collect();
    let count = clients.div_ceil(PER_WORKER);
    let mut workers: Vec<Worker> = (0..count).map(|first| Worker::start(first, count, clients, &known)).collect();

    println!(
        "| round | served | median | last | refused connections | connection timeouts | failed calls | elections \
         | leader's descriptors | leader's memory |"
    );
    println!("|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|");
    let at = find_leader(&servers);
    println!("| no client agents | | | | | | | | {} |", resources(&servers[at]));

    let ramp = START_EVERY * u32::try_from(clients).expect("CLIENTS fits into 32 bits");
    let name = format!("the stand-ins start within {:.0} s", ramp.as_secs_f64());
    let round = |number| Round { number, ramp: Duration::ZERO, timeout: TIMEOUT, killed: None };
    measure(&name, &Round { ramp, timeout: ramp + TIMEOUT, ..round(1) }, &servers, &mut workers);
    // Blocking queries reach their longest resend interval.
    std::thread::sleep(Duration::from_secs(5));
    measure("all write at once", &round(2), &servers, &mut workers);

    (1..INSTANCES).for_each(|node| register(&servers, node, 0));
    let ramp = ramp * 4;
    let name = format!("all subscribe to {INSTANCES} instances within {:.0} s", ramp.as_secs_f64());
    measure(&name, &Round { ramp, timeout: ramp + TIMEOUT, ..round(stand_in::SUBSCRIBES_IN) }, &servers, &mut workers);
    measure("an instance changes, and all write", &round(4), &servers, &mut workers);

    let at = find_leader(&servers);
    let mut log = servers[at].output();
    servers.remove(at).end(Signal::KILL);
    measure(
        "the leader is killed, and all subscribe again and write",
        &Round { killed: Some(at), ..round(5) },
        &servers,
        &mut workers,
    );

    log.extend(servers.iter().map(Agent::output));
    if let Some(line) = log.lines().find(|line| line.contains("has been reached")) {
        println!("\nA server logged: {}", line.trim());
    }
}

fn start(program: &Path, directory: &Path) -> Vec<Agent> {
    let mut servers: Vec<Agent> = Vec::new();
    for name in ["s0", "s1", "s2"] {
        let mut options = server_of(3, name, directory);
        options.extend(["-log-level=warn".to_owned(), format!("-encrypt={}", link::encoded_key())]);
        let options = servers.first().map_or(options.clone(), |first| joining(options, first));
        servers.push(Agent::start_build(program, &options));
    }
    servers[0].wait_for_leader();
    wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());
    servers
}

/// Formats a server as `ID@ADDRESS`. The address is the one that other agents connect to.
fn id_and_address(server: &Agent) -> String {
    let shown = server.get("/v1/agent/self").json();
    let tag = |name: &str| shown["Member"]["Tags"][name].as_str().expect("a tag").to_owned();
    format!("{}@{}:{}", tag("id"), server.gossip().ip(), tag("port"))
}

fn find_leader(servers: &[Agent]) -> usize {
    until("there is a leader", || leader(&servers[0], servers))
}

fn term(server: &Agent) -> u64 {
    let shown = server.get("/v1/agent/self").json();
    shown["Stats"]["raft"]["term"].as_str().and_then(|term| term.parse().ok()).expect("a term")
}

fn put(servers: &[Agent], target: &str, body: &[u8]) {
    until("the leader takes a write", || {
        let answer = servers[find_leader(servers)].http().request("PUT", target, body).ok()?;
        (answer.status == 200).then_some(())
    });
}

/// Registers an instance of the watched service.
fn register(servers: &[Agent], node: usize, port: u8) {
    let registration = serde_json::json!({
        "Node": format!("node-{node}"),
        "Address": "127.0.0.1",
        "Service": { "Service": stand_in::WATCHED, "Port": port },
        "Check": { "Name": "http", "ServiceID": stand_in::WATCHED, "Status": "passing" },
    });
    put(servers, "/v1/catalog/register", registration.to_string().as_bytes());
}

/// Runs a round, and prints the result as a table row.
fn measure(name: &str, round: &Round, servers: &[Agent], workers: &mut [Worker]) {
    let (begun, first_term) = (Instant::now(), term(&servers[0]));
    workers.iter_mut().for_each(|worker| worker.begin(round));
    if round.number < stand_in::SUBSCRIBES_IN {
        put(servers, &format!("/v1/kv/{}", stand_in::WATCHED), &[round.number]);
    } else {
        register(servers, 0, round.number);
    }
    let written = begun.elapsed();
    let outcomes: Vec<Outcome> = workers.iter_mut().map(Worker::finish).collect();
    let mut times: Vec<u64> = outcomes.iter().flat_map(|outcome| outcome.millis.clone()).collect();
    times.sort_unstable();
    let seconds =
        |millis: Option<&u64>| millis.map_or(String::new(), |millis| format!("{:.2} s", *millis as f64 / 1e3));
    let sum = |count: fn(&Outcome) -> u64| outcomes.iter().map(count).sum::<u64>();
    let name = match round.killed {
        Some(_) => format!("{name} (a new leader serves after {:.2} s)", written.as_secs_f64()),
        None => name.to_owned(),
    };
    let leader = &servers[find_leader(servers)];
    println!(
        "| {name} | {} | {} | {} | {} | {} | {} | {} | {} |",
        times.len(),
        seconds(times.get(times.len() / 2)),
        if sum(|outcome| outcome.unserved) == 0 { seconds(times.last()) } else { "never".to_owned() },
        sum(|outcome| outcome.refused),
        sum(|outcome| outcome.timed_out),
        sum(|outcome| outcome.failed_calls),
        term(leader) - first_term,
        resources(leader),
    );
}

/// Returns two table cells: the server's number of open descriptors, and its resident memory.
fn resources(server: &Agent) -> String {
    let descriptors = fs::read_dir(format!("/proc/{}/fd", server.id())).expect("the server runs").count();
    let status = fs::read_to_string(format!("/proc/{}/status", server.id())).expect("the server runs");
    let resident =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse().ok());
    let kibibytes: u64 = resident.expect("the status has the resident memory");
    format!("{descriptors} | {} MiB", kibibytes >> 10)
}
