//! Tests that acknowledged writes survive, however the process exits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use lictor_tests::agent::{Signal, server_options};
use lictor_tests::cluster::own_address;
use lictor_tests::{Agent, Http, sweep, until};

const WRITERS: usize = 4;
/// The number of keys that each writer cycles through.
const KEYS: u64 = 16;

/// A writer's progress. For each key, this holds the last number sent and the last number acknowledged. An
/// unacknowledged number may or may not have been written before the process died.
#[derive(Default)]
struct WriterHistory {
    sent: BTreeMap<u64, u64>,
    acknowledged: BTreeMap<u64, u64>,
}

/// The state shared by the writers and the test.
struct Load {
    address: Mutex<Option<SocketAddr>>,
    acknowledged: AtomicU64,
    stop: AtomicBool,
    writers: Vec<Mutex<WriterHistory>>,
}

impl Load {
    /// Writes increasing numbers until stopped, one request at a time.
    fn write(&self, writer: usize) {
        let mut http: Option<(SocketAddr, Http)> = None;
        let mut number = 0;
        while !self.stop.load(Ordering::Relaxed) {
            let address = *self.address.lock().unwrap();
            let Some(address) = address else {
                thread::sleep(Duration::from_millis(1));
                continue;
            };
            if http.as_ref().is_none_or(|(connected, _)| *connected != address) {
                http = Http::connect(address).ok().map(|http| (address, http));
            }
            let Some((_, connection)) = &mut http else { continue };
            number += 1;
            let key = number % KEYS;
            self.writers[writer].lock().unwrap().sent.insert(key, number);
            let target = format!("/v1/kv/w{writer}/{key}");
            match connection.request("PUT", &target, number.to_string().as_bytes()) {
                Ok(answer) if answer.status == 200 && answer.text() == "true" => {
                    self.writers[writer].lock().unwrap().acknowledged.insert(key, number);
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                Ok(_) => {}
                Err(_) => http = None,
            }
        }
    }

    /// Asserts that no acknowledged write was lost. Each key must hold the value of its last acknowledged write or of a
    /// later write.
    fn check(&self, agent: &Agent) {
        for (writer, knowledge) in self.writers.iter().enumerate() {
            let knowledge = knowledge.lock().unwrap();
            for (key, acknowledged) in &knowledge.acknowledged {
                let answer = agent.get(&format!("/v1/kv/w{writer}/{key}?raw"));
                assert_eq!(answer.status, 200, "w{writer}/{key} is gone, {acknowledged} had been acknowledged");
                let found: u64 = answer.text().parse().unwrap();
                let expected = *acknowledged..=knowledge.sent[key];
                assert!(
                    expected.contains(&found),
                    "w{writer}/{key} is {found}, although {acknowledged} had been acknowledged"
                );
            }
        }
    }
}

#[test]
fn nothing_acknowledged_is_lost_when_the_process_is_killed_repeatedly_under_load() {
    let kills: u64 = sweep(6, 50);
    let directory = tempfile::tempdir().unwrap();
    let load = Arc::new(Load {
        address: Mutex::new(None),
        acknowledged: AtomicU64::new(0),
        stop: AtomicBool::new(false),
        writers: (0..WRITERS).map(|_| Mutex::default()).collect(),
    });
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let load = Arc::clone(&load);
            thread::spawn(move || load.write(writer))
        })
        .collect();
    // The writers keep connecting to a killed agent's port. On 127.0.0.1, another test's agent could take that port and
    // acknowledge their writes.
    let mut options = server_options(directory.path());
    options.push(own_address().replace("-bind=", "-client="));
    for kill in 0..kills {
        let agent = Agent::start(&options);
        agent.wait_for_leader();
        load.check(&agent);
        // Vary the number of writes in each round, so that the kills hit different moments.
        let enough = load.acknowledged.load(Ordering::Relaxed) + 5 + kill * kill % 293;
        *load.address.lock().unwrap() = Some(agent.address());
        until("writes are acknowledged", || (load.acknowledged.load(Ordering::Relaxed) >= enough).then_some(()));
        let killed = agent.end(Signal::KILL);
        assert!(killed.code().is_none(), "it was killed and had no say in it: {killed}");
        *load.address.lock().unwrap() = None;
    }
    load.stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.join().unwrap();
    }
    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    load.check(&agent);
    println!("{} writes were acknowledged over {kills} kills", load.acknowledged.load(Ordering::Relaxed));
}

#[test]
fn graceful_shutdown_keeps_data_and_does_not_wait_for_blocking_queries() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    agent.put("/v1/kv/kept", b"1");
    let index = agent.get("/v1/kv/kept").index();
    let mut blocked = agent.http();
    blocked.send("GET", &format!("/v1/kv/kept?index={index}&wait=9m"), b"").unwrap();
    assert!(blocked.is_silent(Duration::from_millis(50)));
    assert_eq!(agent.end(Signal::TERM).code(), Some(1));
    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    assert_eq!(agent.get("/v1/kv/kept?raw").text(), "1");
}
