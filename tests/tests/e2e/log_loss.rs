//! Tests servers that lose the tail of their raft log. Such a server must rejoin its cluster without losing
//! acknowledged writes. If all servers lose their tails, the cluster recovers from the longest log.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use lictor_tests::agent::{Process, Signal, server_options};
use lictor_tests::cluster::{joining, own_address, server_of, wait_for_members, wait_for_voters};
use lictor_tests::{Agent, sweep, until};

const NAMES: [&str; 3] = ["s0", "s1", "s2"];

/// Returns the number of keys that a cluster starts with.
fn key_count() -> usize {
    sweep(60, 300)
}

fn write(agent: &Agent, from: usize, to: usize) {
    let mut http = agent.http();
    for n in from..to {
        let answer = http.request("PUT", &format!("/v1/kv/load/{n}"), &[b'v'; 1000]).unwrap();
        assert_eq!(answer.text(), "true");
    }
}

/// Returns the log segments that contain data, in order.
fn segments(data: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data.join("raft")).unwrap().map(|file| file.unwrap().path());
    let is_log = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("wal-");
    let mut segments: Vec<_> =
        files.filter(is_log).filter(|path| fs::read(path).unwrap().iter().any(|b| *b != 0)).collect();
    segments.sort();
    segments
}

/// Truncates the last segment to half of its data, as a failing disk or a careless restore might.
fn cut(data: &Path) {
    let last = segments(data).pop().expect("a log");
    let end = fs::read(&last).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64;
    OpenOptions::new().write(true).open(last).unwrap().set_len(end / 2).unwrap();
}

/// Zeroes the tail of the last segment, keeping `left` percent of its data.
fn zero(data: &Path, left: usize) {
    let last = segments(data).pop().expect("a log");
    let mut bytes = fs::read(&last).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    bytes[used * left / 100 / 4096 * 4096..].fill(0);
    fs::write(last, bytes).unwrap();
}

fn zero_half(data: &Path) {
    zero(data, 50);
}

/// Waits until the log mark covers the last write. The log mark is the file `agent/log`, which records the end of the
/// log. The agent updates the mark soon after each write.
fn wait_for_mark(data: &Path) {
    until("the mark of the log covers its last write", || {
        let log = fs::read(segments(data).pop()?).ok()?;
        let last = log.windows(4).rposition(|letters| letters == b"LWRT")?;
        let written = u64::from_le_bytes(log[last + 8..last + 16].try_into().ok()?);
        let mark = fs::read(data.join("agent/log")).ok()?;
        // Three variable-length integers follow the header: the segment, its length, and the write number.
        let mut rest = mark.get(12..)?;
        let mut marked = 0;
        for _ in 0..3 {
            let (&first, behind) = rest.split_first()?;
            let bytes = match first {
                251 => 2,
                252 => 4,
                253 => 8,
                _ => 0,
            };
            let (number, behind) = behind.split_at_checked(bytes)?;
            let mut padded = [0; 8];
            padded[..bytes].copy_from_slice(number);
            marked = if bytes == 0 { u64::from(first) } else { u64::from_le_bytes(padded) };
            rest = behind;
        }
        (marked >= written).then_some(())
    });
}

fn remove(data: &Path) {
    fs::remove_dir_all(data.join("raft")).unwrap();
}

/// Returns the options that make an agent restart with the same address and ports.
fn address_options(agent: &Agent) -> [String; 3] {
    let member = &agent.get("/v1/agent/self").json()["Member"];
    let port = member["Tags"]["port"].as_str().expect("a text").to_owned();
    let gossip = agent.gossip();
    [format!("-server-port={port}"), format!("-serf-lan-port={}", gossip.port()), format!("-bind={}", gossip.ip())]
}

/// Starts three servers, writes the keys, and waits until every server has all of them.
fn cluster(root: &Path) -> Vec<Agent> {
    let options = |name| [server_of(3, name, root), vec![own_address()]].concat();
    let mut servers = vec![Agent::start(&options(NAMES[0]))];
    for name in &NAMES[1..] {
        servers.push(Agent::start(&joining(options(name), &servers[0])));
    }
    wait_for_members(&servers[0], &NAMES);
    servers[0].wait_for_leader();
    wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());
    servers[0].put("/v1/operator/autopilot/configuration", br#"{"ServerStabilizationTime": "1s"}"#);
    write(&servers[0], 0, key_count());
    let last_key = format!("/v1/kv/load/{}?stale", key_count() - 1);
    // A write needs only a quorum, so one server may lag.
    for server in &servers {
        until("the last key is replicated", || (server.get(&last_key).status == 200).then_some(()));
    }
    servers
}

fn assert_rejoins_after(damage: fn(&Path)) {
    let root = tempfile::tempdir().unwrap();
    let options = |name| server_of(3, name, root.path());
    let mut servers = cluster(root.path());
    let data = root.path().join(NAMES[1]);
    let place = address_options(&servers[1]);
    wait_for_mark(&data);
    let id = fs::read_to_string(data.join("node-id")).unwrap();
    servers.remove(1).end(Signal::KILL);
    damage(&data);
    let mut returning = joining(options(NAMES[1]), &servers[0]);
    returning.extend(place);
    let again = Agent::start(&returning);
    // The startup log lines appear after the banner, so wait for them.
    again.wait_for_output("has lost its most recent entries");
    assert_ne!(fs::read_to_string(data.join("node-id")).unwrap(), id, "it may have voted under its old ID");
    servers.insert(1, again);
    wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());

    // The server is a voter again, so the cluster survives the loss of another one.
    servers.remove(2).end(Signal::KILL);
    until("there is a leader again", || (servers[1].ask("PUT", "/v1/kv/after", b"x").text() == "true").then_some(()));
    let keys = servers[1].get("/v1/kv/load/?keys&consistent").json();
    assert_eq!(keys.as_array().map(Vec::len), Some(key_count()));
}

#[test]
fn server_with_a_truncated_log_rejoins_without_data_loss() {
    assert_rejoins_after(cut);
}

#[test]
fn server_without_its_log_rejoins_without_data_loss() {
    assert_rejoins_after(remove);
}

#[test]
fn server_whose_log_ends_in_zeros_rejoins_without_data_loss() {
    assert_rejoins_after(zero_half);
}

#[test]
fn lone_server_whose_log_ends_in_zeros_refuses_to_start() {
    let root = tempfile::tempdir().unwrap();
    let agent = Agent::on(root.path());
    agent.wait_for_leader();
    write(&agent, 0, 100);
    // On a graceful stop, the agent writes the log's mark first.
    agent.end(Signal::TERM);
    zero(root.path(), 90);
    let mut refusing = Process::agent(&server_options(root.path()));
    assert!(!refusing.wait().success());
    let said = refusing.output();
    for part in ["the raft log has lost its most recent entries", "Nothing was changed", "remove the file agent/log"] {
        assert!(said.contains(part), "{part:?} is not in {said:?}");
    }
}

/// Returns the term and the index of the last surviving entry in a server's log.
fn last_position(data: &Path) -> (u64, u64) {
    let info = fs::read_to_string(data.join("raft/lost-info")).unwrap();
    let line = info.lines().find(|line| line.starts_with("The log reaches up to entry")).expect("it says so");
    let numbers = line.split([' ', '.']).filter_map(|word| word.parse().ok()).collect::<Vec<u64>>();
    (numbers[1], numbers[0])
}

#[test]
fn cluster_recovers_from_the_longest_log_if_all_logs_lose_their_tails() {
    let root = tempfile::tempdir().unwrap();
    let servers = cluster(root.path());
    let places: Vec<_> = servers.iter().map(address_options).collect();
    let data: Vec<_> = NAMES.iter().map(|name| root.path().join(name)).collect();
    data.iter().for_each(|data| wait_for_mark(data));
    for server in servers {
        server.end(Signal::KILL);
    }
    for (data, left) in data.iter().zip([50, 90, 70]) {
        zero(data, left);
    }
    let start = || {
        let mut servers: Vec<Agent> = Vec::new();
        for (name, place) in NAMES.iter().zip(&places) {
            let mut options = server_of(3, name, root.path());
            options.extend(place.clone());
            options = servers.first().map_or(options.clone(), |first| joining(options, first));
            servers.push(Agent::start(&options));
        }
        servers
    };
    for server in start() {
        server.wait_for_output("instructions in raft/lost-info");
        server.end(Signal::TERM);
    }

    let reached: Vec<_> = data.iter().map(|data| last_position(data)).collect();
    let longest = (0..3).max_by_key(|n| reached[*n]).unwrap();
    assert_eq!(longest, 1, "{reached:?}");
    let id = fs::read_to_string(data[longest].join("node-id")).unwrap();
    let [port, _, ip] = places[longest].each_ref().map(|option| option.split_once('=').unwrap().1);
    let peers = format!(r#"[{{ "id": "{}", "address": "{ip}:{port}" }}]"#, id.trim());
    fs::write(data[longest].join("raft/peers.json"), peers).unwrap();
    let servers = start();
    wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());
    servers[0].put("/v1/kv/after", b"x");
    let keys = servers[2].get("/v1/kv/load/?keys&consistent").json();
    let count = keys.as_array().map_or(0, Vec::len);
    let expected = key_count() * 2 / 3..key_count();
    assert!(expected.contains(&count), "{count} keys: nine tenths of the log had {expected:?}");
    assert!(!data[longest].join("raft/peers.json").exists() && !data[longest].join("raft/lost-info").exists());
}
