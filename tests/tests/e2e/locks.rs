//! Tests of locks and semaphores under stress: killed leaders, paused holders, and many contenders.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lictor_client::{Client, LockError, LockOptions};
use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{
    client as client_options, joining, leader, own_address, server_of, wait_for_members, wait_for_voters,
};
use lictor_tests::wait::{TIMEOUT, until_within};
use lictor_tests::{Agent, binary, sweep, until};
use rustix::process::{Pid, kill_process_group};
use serde_json::json;

const TTL: Duration = Duration::from_secs(4);
const LOCK_DELAY: Duration = Duration::from_secs(1);
/// Extra time for a waiting client to notice a free lock on a busy machine. An abandoned lock becomes free after twice
/// the TTL plus the lock delay.
const SLACK: Duration = Duration::from_secs(4);

/// Three servers with short timeouts, and two client agents. Sessions are created on the client agents, so a server's
/// death does not end them.
struct Cluster {
    directory: tempfile::TempDir,
    servers: Vec<Agent>,
    /// Each server's raft port and gossip port, which it keeps across restarts.
    ports: Vec<[String; 2]>,
    /// Each server's `-bind` option.
    addresses: [String; 3],
    clients: Vec<Agent>,
}

impl Cluster {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = json!({ "session_ttl_min": "1s", "performance": { "raft_multiplier": 1 } });
        fs::write(directory.path().join("config.json"), config.to_string()).unwrap();
        let mut cluster = Self {
            directory,
            servers: Vec::new(),
            ports: Vec::new(),
            addresses: [(); 3].map(|()| own_address()),
            clients: Vec::new(),
        };
        for at in 0..3 {
            let server = cluster.server(at);
            let shown = server.get("/v1/agent/self").json();
            let raft = shown["Member"]["Tags"]["port"].as_str().unwrap().to_owned();
            cluster.ports.push([raft, server.gossip().port().to_string()]);
            cluster.servers.push(server);
        }
        for name in ["c0", "c1"] {
            let options = joining(client_options(name, cluster.directory.path()), &cluster.servers[0]);
            cluster.clients.push(Agent::start(&options));
        }
        for agent in cluster.servers.iter().chain(&cluster.clients) {
            wait_for_members(agent, &["s0", "s1", "s2", "c0", "c1"]);
            agent.wait_for_leader();
        }
        for agent in &cluster.clients {
            let created = || agent.ask("PUT", "/v1/session/create", b"");
            until("its node can have sessions", || (created().status == 200).then_some(()));
        }
        cluster
    }

    /// Starts or restarts the server at position `at`.
    fn server(&self, at: usize) -> Agent {
        let mut options = server_of(3, &format!("s{at}"), self.directory.path());
        options.push(self.addresses[at].clone());
        if let Some([raft, gossip]) = self.ports.get(at) {
            options.extend([format!("-server-port={raft}"), format!("-serf-lan-port={gossip}")]);
        }
        options.push(format!("-config-file={}", self.directory.path().join("config.json").display()));
        match self.clients.first().or(self.servers.first()) {
            Some(whom) => Agent::start(&joining(options, whom)),
            None => Agent::start(&options),
        }
    }

    /// Kills the leader, waits for a new one, and restarts the killed server.
    fn kill_the_leader(&mut self) {
        let at = until("a leader is known", || leader(&self.clients[0], &self.servers));
        self.servers.remove(at).end(Signal::KILL);
        until("another one takes writes", || {
            (self.clients[0].ask("PUT", "/v1/kv/alive", b"").status == 200).then_some(())
        });
        let back = self.server(at);
        self.servers.insert(at, back);
        wait_for_voters(&self.clients[0], &self.servers.iter().collect::<Vec<_>>());
    }
}

/// A file that acts as the protected resource. Any process may append to it, and each line carries its writer's fencing
/// token.
struct Journal(PathBuf);

/// A journal line: the index at which the writer acquired the lock, and the writer's name.
type Line = (u64, String);

impl Journal {
    fn in_folder(folder: &Path) -> Self {
        let path = folder.join("journal");
        fs::write(&path, "").unwrap();
        Self(path)
    }

    fn lines(&self) -> Vec<Line> {
        let text = fs::read_to_string(&self.0).unwrap();
        let line = |line: &str| line.split_once(' ').map(|(index, who)| (index.parse().unwrap(), who.to_owned()));
        text.lines().filter_map(line).collect()
    }

    /// Splits the lines into accepted and rejected ones, as a fencing check would. A line is rejected if an earlier
    /// line has a higher index.
    fn fenced(&self) -> (Vec<Line>, Vec<Line>) {
        let mut greatest = 0;
        self.lines().into_iter().partition(|(index, _)| {
            greatest = greatest.max(*index);
            *index == greatest
        })
    }

    /// Returns a shell command that appends a line to the journal.
    fn writing(&self, who: &str) -> String {
        format!("echo $LICTOR_LOCK_INDEX {who} >> {}", self.0.display())
    }
}

fn lock(address: SocketAddr, command: &str) -> Command {
    let mut lock = Command::new(binary::lictor());
    lock.arg("lock").arg(format!("-http-addr={address}"));
    lock.arg(format!("-ttl={}s", TTL.as_secs())).arg(format!("-lock-delay={}s", LOCK_DELAY.as_secs()));
    lock.args(["-verbose", "job", command]);
    lock
}

/// Repeatedly acquires the lock and runs `command`, until `stop` is set.
fn contend(address: SocketAddr, command: &str, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        // The command may fail while there is no leader. The next iteration retries it.
        let _ = lock(address, command).output().unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn locks_hold_while_leaders_are_killed_and_holders_are_stopped() {
    let mut cluster = Cluster::start();
    let journal = Journal::in_folder(cluster.directory.path());
    mutual_exclusion_holds_while_leaders_are_killed(&mut cluster, &journal);
    paused_holder_is_replaced_in_time(&cluster, &journal);
}

fn mutual_exclusion_holds_while_leaders_are_killed(cluster: &mut Cluster, journal: &Journal) {
    let start = Instant::now();
    let kills = sweep(2, 10);
    let stop = AtomicBool::new(false);
    let addresses: Vec<_> = cluster.clients.iter().map(Agent::address).collect();
    thread::scope(|scope| {
        for (who, address) in ["a", "b"].into_iter().zip(addresses) {
            let writing = journal.writing(who);
            let work = format!("for n in 1 2 3 4 5; do {writing}; sleep 0.05; done");
            let stop = &stop;
            scope.spawn(move || contend(address, &work, stop));
        }
        // Stop the contenders even if an assertion fails.
        let _end = SetOnDrop(&stop);
        for _ in 0..kills {
            let before = journal.lines().len();
            cluster.kill_the_leader();
            until("work goes on", || (journal.lines().len() > before).then_some(()));
        }
        // The lock is not fair, and a contender may have spent the whole time waiting to retry a failed request.
        for who in ["a", "b"] {
            let has_written = || journal.lines().iter().any(|(_, writer)| writer == who);
            until_within(2 * TIMEOUT, &format!("{who} has held the lock"), || has_written().then_some(()));
        }
    });
    let (passed, refused) = journal.fenced();
    println!("{kills} leaders were killed in {:?}; {} lines were written", start.elapsed(), passed.len());
    assert_eq!(refused, [], "nobody was stopped, so nobody may have worked beyond his time");
    for pair in passed.windows(2) {
        assert!(pair[0].0 < pair[1].0 || pair[0].1 == pair[1].1, "two in one tenure: {pair:?}");
    }
}

/// A guard that sets a flag when it is dropped.
struct SetOnDrop<'f>(&'f AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn paused_holder_is_replaced_in_time(cluster: &Cluster, journal: &Journal) {
    let folder = cluster.directory.path().display();
    let work = |who: &str| {
        let writing = journal.writing(who);
        // The loop ends at the latest when the temporary directory is removed.
        format!("echo $$ > {folder}/{who}.pid; while [ -e {folder}/config.json ]; do {writing}; sleep 0.02; done")
    };
    let first_of = |who: &str| journal.lines().into_iter().find(|(_, writer)| writer == who).map(|(index, _)| index);
    let mut holder = Process::run(lock(cluster.clients[0].address(), &work("stopped")));
    let held = until("the first one works", || first_of("stopped"));
    let group: i32 = fs::read_to_string(cluster.directory.path().join("stopped.pid")).unwrap().trim().parse().unwrap();
    let group = Pid::from_raw(group).unwrap();
    let mut successor = Process::run(lock(cluster.clients[1].address(), &work("next")));
    successor.wait_for_output("Attempting lock acquisition");

    let stopped = Instant::now();
    holder.signal(Signal::STOP);
    kill_process_group(group, Signal::STOP).unwrap();
    let bound = TTL * 2 + LOCK_DELAY + SLACK;
    let next = until_within(bound, "the second one works", || first_of("next"));
    let pause = stopped.elapsed();
    println!("a stopped holder was succeeded after {pause:?}");
    assert!(pause > TTL + LOCK_DELAY, "the session of one that renewed it in time ended too soon: {pause:?}");
    assert!(next > held, "{next} > {held}");

    // Once resumed, the first holder keeps writing until it learns that it lost the lock. The fence rejects those
    // writes.
    let seen = journal.lines().len();
    kill_process_group(group, Signal::CONT).unwrap();
    until("the first one works beyond its time", || {
        journal.lines()[seen..].iter().any(|(_, who)| who == "stopped").then_some(())
    });
    holder.signal(Signal::CONT);
    let _ = holder.wait();
    assert!(holder.output().contains("Lock lost, killing child"), "{}", holder.output());
    until("its work has ended with it", || kill_process_group(group, Signal::CONT).is_err().then_some(()));
    let (passed, refused) = journal.fenced();
    assert!(!refused.is_empty() && refused.iter().all(|(_, who)| who == "stopped"), "{refused:?}");
    let after = passed.iter().skip_while(|(_, who)| who != "next");
    assert!(after.clone().all(|(_, who)| who == "next") && after.count() > 0);

    successor.signal(Signal::TERM);
    assert_eq!(successor.wait().code(), Some(2), "{}", successor.output());
}

/// Runs `run` with a client for `agent` on a new async runtime.
fn with_client<T>(agent: &Agent, run: impl AsyncFnOnce(&Client) -> T) -> T {
    let client = Client::new(&agent.address().to_string());
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run(&client))
}

#[test]
fn semaphore_admits_exactly_its_limit_of_holders() {
    let agent = Agent::dev_in_catalog();
    let (inside, most, turns) = (Cell::new(0), Cell::new(0), Cell::new(0));
    let deadline = Instant::now() + TIMEOUT;
    let contender = async |client: &Client| {
        let semaphore = client.semaphore("slots", 2);
        for _ in 0..3 {
            let held = semaphore.acquire().await.unwrap();
            inside.set(inside.get() + 1);
            most.set(most.get().max(inside.get()));
            // The first holder waits until there is a second holder, no matter how slow the other clients are.
            loop {
                tokio::select! {
                    () = held.lost() => panic!("lost a place for no reason"),
                    () = tokio::time::sleep(Duration::from_millis(30)) => {}
                }
                if most.get() > 1 {
                    break;
                }
                assert!(Instant::now() < deadline, "nobody gets the second place");
            }
            inside.set(inside.get() - 1);
            turns.set(turns.get() + 1);
            held.release().await.unwrap();
        }
    };
    with_client(&agent, async |client| {
        tokio::join!(contender(client), contender(client), contender(client), contender(client), contender(client));
        let semaphore = client.semaphore("slots", 2);
        let held = semaphore.acquire().await.unwrap();
        let lock = client.lock("slots/.lock");
        let conflict = lock.acquire().await.unwrap_err();
        assert_eq!(conflict.to_string(), "Existing key does not match lock use");
        let others = client.semaphore("slots", 3);
        let conflict = others.acquire().await.unwrap_err();
        assert_eq!(conflict.to_string(), "semaphore limit conflict (lock: 2, local: 3)");
        held.release().await.unwrap();
    });
    assert_eq!((most.get(), turns.get()), (2, 15));
    assert_eq!(agent.get("/v1/kv/slots?keys").status, 404, "nothing is left over");
    assert_eq!(agent.get("/v1/session/list").json(), json!([]));
}

#[test]
fn lock_has_one_holder_and_an_increasing_index() {
    let agent = Agent::dev_in_catalog();
    with_client(&agent, async |client| {
        let options = LockOptions::default().lock_delay(Duration::from_secs(1));
        let lock = client.lock("lead/.lock").with(options);
        let first = lock.acquire().await.unwrap();
        let sequencer = first.sequencer().unwrap().clone();
        assert_eq!((&*sequencer.key, &*sequencer.session), ("lead/.lock", first.session()));
        let enough = tokio::time::sleep(Duration::from_millis(50));
        assert!(lock.acquire_until(enough).await.unwrap().is_none(), "it is held");
        assert!(matches!(lock.clean_up().await, Err(LockError::InUse(_))));

        // The lock delay starts when the session is destroyed, not when the holder notices.
        let start = Instant::now();
        agent.put(&format!("/v1/session/destroy/{}", sequencer.session), b"");
        let told = tokio::time::timeout(Duration::from_secs(20), first.lost()).await;
        assert!(told.is_ok(), "whoever loses a lock hears of it");
        let second = lock.acquire().await.unwrap();
        assert!(start.elapsed() > Duration::from_millis(900), "the lock delay is waited for");
        assert!(second.sequencer().unwrap().index > sequencer.index);
        second.release().await.unwrap();
        lock.clean_up().await.unwrap();

        // Deleting the key resets its lock index, but the sequencer's index keeps increasing.
        let third = lock.acquire().await.unwrap();
        assert_eq!(third.sequencer().unwrap().lock_index, 1);
        assert!(third.sequencer().unwrap().index > sequencer.index);
        third.release().await.unwrap();
    });
}
