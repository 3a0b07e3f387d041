//! Measures the effect of snapshots on PUT latency, with three servers that share one machine and one disk. The
//! benchmark has three phases. In the first, there are no snapshots. In the second, all three servers take a snapshot.
//! In the third, a fourth server joins with an empty disk and receives a snapshot from the leader.
//!
//! `cargo run --release -p lictor-runtime --example snapshot_bench -- <directory> [keys] [value bytes] [writes/s] [seconds]`
//!
//! The directory selects the disk to measure. The defaults are a million keys with 1024-byte values, 2000 writes per
//! second, and 20 seconds of undisturbed load. Each phase is measured twice: at the fixed rate, and with 16 closed-loop
//! writers. Latency is measured from the time at which a write was due, so it includes the time spent queued behind a
//! slow write. The goal is a p99 below 5 times the undisturbed p99.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::{Call, Response, agent, operator, status};
use lictor_core::check_run::CheckSettings;
use lictor_core::config::Config;
use lictor_core::id::PeerId;
use lictor_core::raft::Configuration;
use lictor_runtime::{CheckTls, DataDir, GossipSockets, Handle, Options, Runtime};
use tokio::task::JoinHandle;

/// The number of closed-loop writers. The initial fill uses a multiple of this number.
const WRITERS: u64 = 16;

/// The number of permanent servers. The benchmark temporarily adds one more server to measure a snapshot transfer.
const INITIAL_MEMBERS: usize = 3;

struct Parameters {
    directory: PathBuf,
    keys: u64,
    value: Vec<u8>,
    rate: u64,
    undisturbed: Duration,
}

#[derive(Clone, Copy)]
enum Pace {
    /// An open loop with this many writes per second, regardless of whether earlier writes have completed.
    Fixed(u64),
    /// A closed loop with this many writers, each of which sends its next write when the previous one completes.
    Closed(u64),
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().expect("the first argument must be a directory").into();
    let mut number =
        |default: u64| arguments.next().map_or(default, |text| text.parse().expect("the argument must be a number"));
    let (keys, bytes) = (number(1_000_000), number(1024));
    let value: Vec<u8> = (0..bytes).map(|n| (n % 251) as u8).collect();
    let (rate, undisturbed) = (number(2000), Duration::from_secs(number(20)));
    let parameters = Parameters { directory, keys, value, rate, undisturbed };
    let tokio = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("threads");
    tokio.block_on(measure(&parameters));
}

async fn measure(parameters: &Parameters) {
    let root = tempfile::tempdir_in(&parameters.directory).expect("cannot create a temporary directory");
    let mut cluster = Cluster::start(root.path());
    let begun = Instant::now();
    fill(&cluster.leader().await.1, parameters).await;
    for n in 0..INITIAL_MEMBERS {
        while last_snapshot(&cluster.handle(n)).await == 0 {
            grow(&cluster.leader().await.1).await;
        }
    }
    println!("wrote {} keys of {} bytes in {:.0?}", parameters.keys, parameters.value.len(), begun.elapsed());
    print_row(["pace", "phase", "seconds", "writes/s", "p50 ms", "p99 ms", "max ms", "ratio"].map(str::to_owned));
    for (name, pace) in [
        (format!("{} writes/s", parameters.rate), Pace::Fixed(parameters.rate)),
        (format!("{WRITERS} writers"), Pace::Closed(WRITERS)),
    ] {
        cluster.wait_for_snapshots().await;
        let (leader, handle) = cluster.leader().await;
        let load = Load::start(&handle, pace, parameters);
        tokio::time::sleep(parameters.undisturbed).await;
        let undisturbed = load.stop().await;
        undisturbed.print(&name, "undisturbed", undisturbed.percentile(99));

        start_a_snapshot(&handle, || cluster.is_taking_snapshot(leader)).await;
        let load = Load::start(&handle, pace, parameters);
        cluster.wait_for_snapshots().await;
        load.stop().await.print(&name, "all servers snapshotting", undisturbed.percentile(99));

        let new = cluster.start_empty();
        let load = Load::start(&handle, pace, parameters);
        cluster.join(new, &handle).await;
        load.stop().await.print(&name, "snapshot transfer", undisturbed.percentile(99));
        cluster.leave(new, &handle).await;
    }
    cluster.stop().await;
}

/// Writes every key once.
async fn fill(handle: &Handle, parameters: &Parameters) {
    let value = bytes::Bytes::from(parameters.value.clone());
    let keys = parameters.keys;
    let writers: Vec<_> = (0..WRITERS * 4)
        .map(|writer| {
            let (handle, value) = (handle.clone(), value.clone());
            tokio::spawn(async move {
                for n in (writer..keys).step_by(usize::try_from(WRITERS * 4).expect("the writer count fits in usize")) {
                    handle.call(put(n, value.clone())).await.reply.expect("the write failed");
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.expect("a writer task panicked");
    }
}

/// Grows the log until a snapshot starts.
async fn start_a_snapshot(handle: &Handle, is_taking_snapshot: impl Fn() -> bool) {
    while !is_taking_snapshot() {
        grow(handle).await;
    }
}

/// Grows the log by 2 MiB. Repeated calls overwrite the same keys, so the store grows by at most 2 MiB in total.
async fn grow(handle: &Handle) {
    let value = bytes::Bytes::from(vec![b'g'; 256 << 10]);
    let writes: Vec<_> = (0..8)
        .map(|n| {
            let (handle, value) = (handle.clone(), value.clone());
            tokio::spawn(async move { handle.call(put_under(format!("growth/{n}"), value)).await.reply })
        })
        .collect();
    for write in writes {
        write.await.expect("a writer task panicked").expect("the write failed");
    }
}

fn put(n: u64, value: bytes::Bytes) -> Call {
    put_under(format!("bench/{n:08}"), value)
}

/// Returns a write whose value begins with a serial number, because writing a key's current value changes nothing.
fn put_under(key: String, value: bytes::Bytes) -> Call {
    static WRITES: AtomicU64 = AtomicU64::new(0);
    let serial = WRITES.fetch_add(1, Ordering::Relaxed).to_le_bytes();
    let mut value = Vec::from(value);
    value.iter_mut().zip(serial).for_each(|(byte, digit)| *byte = digit);
    Call::new(kv::Request::Put { key: key.into(), value: value.into(), flags: 0, mode: PutMode::Set })
}

/// A set of running writers.
struct Load {
    stop: Arc<AtomicBool>,
    begun: Instant,
    tasks: Vec<JoinHandle<Vec<Duration>>>,
}

impl Load {
    fn start(handle: &Handle, pace: Pace, parameters: &Parameters) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let value = bytes::Bytes::from(parameters.value.clone());
        let (begun, keys) = (Instant::now(), parameters.keys);
        let tasks = match pace {
            Pace::Fixed(rate) => {
                vec![tokio::spawn(write_at_a_rate(handle.clone(), rate, keys, value, stop.clone()))]
            }
            Pace::Closed(writers) => (0..writers)
                .map(|n| tokio::spawn(write_when_answered(handle.clone(), n, keys, value.clone(), stop.clone())))
                .collect(),
        };
        Self { stop, begun, tasks }
    }

    async fn stop(self) -> Measurements {
        let seconds = self.begun.elapsed().as_secs_f64();
        self.stop.store(true, Ordering::Relaxed);
        let mut latencies = Vec::new();
        for task in self.tasks {
            latencies.extend(task.await.expect("a writer task panicked"));
        }
        latencies.sort_unstable();
        Measurements { seconds, latencies }
    }
}

/// Maps a sequence number to a key number, so that consecutive writes go to distant keys.
fn scattered(n: u64, keys: u64) -> u64 {
    n.wrapping_mul(0x9E37_79B9_7F4A_7C15) % keys
}

async fn write_at_a_rate(
    handle: Handle,
    rate: u64,
    keys: u64,
    value: bytes::Bytes,
    stop: Arc<AtomicBool>,
) -> Vec<Duration> {
    let begun = Instant::now();
    let mut writes = tokio::task::JoinSet::new();
    let mut latencies = Vec::new();
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let due = begun + Duration::from_secs(n) / u32::try_from(rate).expect("the rate is too high");
        tokio::time::sleep_until(due.into()).await;
        let (handle, call) = (handle.clone(), put(scattered(n, keys), value.clone()));
        writes.spawn(async move {
            handle.call(call).await.reply.expect("the write failed");
            due.elapsed()
        });
        while let Some(latency) = writes.try_join_next() {
            latencies.push(latency.expect("a writer task panicked"));
        }
    }
    latencies.extend(writes.join_all().await);
    latencies
}

async fn write_when_answered(
    handle: Handle,
    writer: u64,
    keys: u64,
    value: bytes::Bytes,
    stop: Arc<AtomicBool>,
) -> Vec<Duration> {
    let mut latencies = Vec::new();
    let mut n = writer << 32;
    while !stop.load(Ordering::Relaxed) {
        let asked = Instant::now();
        handle.call(put(scattered(n, keys), value.clone())).await.reply.expect("the write failed");
        latencies.push(asked.elapsed());
        n += 1;
    }
    latencies
}

/// The measurements from one run of the writers, with the latencies sorted.
struct Measurements {
    seconds: f64,
    latencies: Vec<Duration>,
}

impl Measurements {
    fn percentile(&self, percent: usize) -> f64 {
        let last = self.latencies.len().checked_sub(1).expect("no write completed");
        self.latencies[last * percent / 100].as_secs_f64() * 1000.0
    }

    fn print(&self, pace: &str, phase: &str, undisturbed: f64) {
        let rate = self.latencies.len() as f64 / self.seconds;
        print_row([
            pace.to_owned(),
            phase.to_owned(),
            format!("{:.1}", self.seconds),
            format!("{rate:.0}"),
            format!("{:.2}", self.percentile(50)),
            format!("{:.2}", self.percentile(99)),
            format!("{:.2}", self.percentile(100)),
            format!("{:.1}", self.percentile(99) / undisturbed),
        ]);
    }
}

fn print_row([pace, phase, seconds, rate, median, high, highest, ratio]: [String; 8]) {
    println!("{pace:<14} {phase:<26} {seconds:>8} {rate:>9} {median:>8} {high:>8} {highest:>8} {ratio:>6}");
}

/// The servers of the benchmark, which share one disk.
struct Cluster {
    root: PathBuf,
    addresses: Vec<std::net::SocketAddr>,
    servers: Vec<Option<Runtime>>,
}

impl Cluster {
    fn start(root: &Path) -> Self {
        let listeners: Vec<_> =
            (0..INITIAL_MEMBERS).map(|_| TcpListener::bind("127.0.0.1:0").expect("cannot bind a port")).collect();
        let addresses = listeners.iter().map(|listener| listener.local_addr().expect("bound")).collect();
        let mut cluster = Self { root: root.to_owned(), addresses, servers: Vec::new() };
        for (n, listener) in listeners.into_iter().enumerate() {
            let server = cluster.server(n, listener);
            cluster.servers.push(Some(server));
        }
        cluster
    }

    fn server(&self, n: usize, listener: TcpListener) -> Runtime {
        let id = id(n);
        let initial_members = Configuration::new((0..INITIAL_MEMBERS).map(|n| (self::id(n), self.addresses[n])));
        let mut config = Config {
            bootstrap: initial_members.is_member(id).then_some(initial_members),
            ..Config::new(id, format!("node-{id}"), self.addresses[n])
        };
        let gossip =
            GossipSockets::bind(SocketAddr::new(self.addresses[n].ip(), 0)).expect("cannot bind the gossip port");
        config.gossip.address = gossip.address().expect("bound");
        let storage = DataDir::open_as(self.directory(n), id).expect("cannot open the data directory").into();
        Runtime::start(Options {
            config,
            storage,
            listener: Some(listener),
            gossip,
            wan: None,
            tls: None,
            connections_per_address: None,
            seed: n as u64,
            guard: None,
            reconnect_timeout: None,
            checks: CheckSettings::default(),
            check_tls: CheckTls::default(),
            identity: None,
        })
        .expect("cannot start the server")
    }

    fn directory(&self, n: usize) -> PathBuf {
        self.root.join(format!("server-{n}"))
    }

    fn handle(&self, n: usize) -> Handle {
        self.servers[n].as_ref().expect("the server is not running").handle()
    }

    async fn leader(&self) -> (usize, Handle) {
        loop {
            for (n, server) in self.servers.iter().enumerate() {
                let Some(server) = server else { continue };
                let reply = server.handle().call(Call::new(status::Request::Leader)).await.reply;
                if matches!(reply, Ok(Response::Leader(Some(leader))) if leader == self.addresses[n]) {
                    return (n, server.handle());
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn is_taking_snapshot(&self, n: usize) -> bool {
        self.directory(n).join("raft/snapshot.new").exists()
    }

    /// Waits until no server is taking a snapshot.
    async fn wait_for_snapshots(&self) {
        while (0..INITIAL_MEMBERS).any(|n| self.is_taking_snapshot(n)) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Starts another server with an empty data directory.
    fn start_empty(&mut self) -> usize {
        let (n, listener) = (self.servers.len(), TcpListener::bind("127.0.0.1:0").expect("cannot bind a port"));
        self.addresses.push(listener.local_addr().expect("bound"));
        let server = self.server(n, listener);
        self.servers.push(Some(server));
        n
    }

    /// Adds a server, and waits until it has installed a snapshot.
    async fn join(&self, n: usize, leader: &Handle) {
        let request = operator::Request::AddPeer { id: id(n), address: self.addresses[n] };
        leader.call(Call::new(request)).await.reply.expect("cannot add the server");
        while last_snapshot(&self.handle(n)).await == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Removes a server from the cluster, and deletes its data directory.
    async fn leave(&mut self, n: usize, leader: &Handle) {
        let request = operator::Request::RemovePeer(operator::Peer::Id(id(n).0.to_string()));
        leader.call(Call::new(request)).await.reply.expect("cannot remove the server");
        self.servers[n].take().expect("the server is not running").abort().await;
        std::fs::remove_dir_all(self.directory(n)).expect("cannot remove the data directory");
    }

    async fn stop(self) {
        for server in self.servers.into_iter().flatten() {
            server.shutdown().await;
        }
    }
}

fn id(n: usize) -> PeerId {
    PeerId::numbered(n as u64 + 1)
}

async fn last_snapshot(handle: &Handle) -> u64 {
    match handle.call(Call::new(agent::Request::AgentInfo)).await.reply {
        Ok(Response::AgentInfo(itself)) => {
            itself.stats["raft"]["last_snapshot_index"].parse().expect("the index is not a number")
        }
        other => panic!("unexpected: {other:?}"),
    }
}
