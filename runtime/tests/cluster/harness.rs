//! The test harness: runs clusters of agents in this process with real sockets and disks. Every wait has a deadline.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lictor_core::api::agent::{AgentInfo, Settings};
use lictor_core::api::kv::{self, Entries, PutMode};
use lictor_core::api::operator::{self, RaftServer};
use lictor_core::api::{Call, Consistency, Error, Read, ReadOptions, Response, agent, status};
use lictor_core::check_run::CheckSettings;
use lictor_core::config::Config;
use lictor_core::id::{Index, PeerId};
use lictor_core::io::Notice;
use lictor_core::raft::{self, Configuration};
use lictor_runtime::{CheckTls, DataDir, GossipSockets, Handle, Options, Quota, Runtime, StartError, Storage};

/// The timeout for every wait in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A function that adjusts the configuration of a test's servers.
pub(crate) type Tune = fn(&mut Config);

/// A test cluster, consisting of the servers that bootstrapped it and any that were added later. Servers may be
/// stopped.
pub(crate) struct Cluster {
    root: tempfile::TempDir,
    addresses: Vec<SocketAddr>,
    initial_members: Configuration,
    tune: Tune,
    /// The number of times that a server has been started. This count is the seed for the next start. As in production,
    /// each start needs a new seed, or a restarted server would generate the same IDs again.
    starts: AtomicU64,
    servers: Vec<Option<Runtime>>,
    pub(crate) quotas: Vec<Quota>,
}

impl Drop for Cluster {
    /// Stops all servers before their directories are deleted. A running server that loses its directory would exit the
    /// whole test process.
    fn drop(&mut self) {
        for server in self.servers.iter_mut().filter_map(Option::take) {
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(server.abort()));
        }
    }
}

impl Cluster {
    /// Starts a cluster of `count` servers.
    pub(crate) async fn start(count: usize) -> Self {
        Self::start_tuned(count, |_| {}).await
    }

    /// Like [`start`](Self::start), but applies `tune` to each server's configuration.
    pub(crate) async fn start_tuned(count: usize, tune: Tune) -> Self {
        let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addresses: Vec<_> = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
        let mut cluster = Self {
            root: tempfile::tempdir().unwrap(),
            initial_members: Configuration::new(addresses.iter().enumerate().map(|(n, address)| (id(n), *address))),
            addresses,
            tune,
            starts: AtomicU64::new(0),
            servers: (0..count).map(|_| None).collect(),
            quotas: (0..count).map(|_| Quota::default()).collect(),
        };
        for (n, listener) in listeners.into_iter().enumerate() {
            cluster.servers[n] = Some(cluster.try_start(n, listener).unwrap());
        }
        cluster
    }

    /// Starts an additional server with an empty disk and returns its index. The other servers do not know about it
    /// yet.
    pub(crate) fn start_another(&mut self) -> usize {
        let (n, listener) = (self.addresses.len(), TcpListener::bind("127.0.0.1:0").unwrap());
        self.addresses.push(listener.local_addr().unwrap());
        self.quotas.push(Quota::default());
        let server = self.try_start(n, listener).unwrap();
        self.servers.push(Some(server));
        n
    }

    /// Restarts a stopped server with its previous address and data directory.
    pub(crate) async fn restart(&mut self, n: usize) {
        let server = self.try_restart(n).await.unwrap();
        self.servers[n] = Some(server);
    }

    /// Like [`restart`](Self::restart), but returns the new runtime or the startup error.
    pub(crate) async fn try_restart(&self, n: usize) -> Result<Runtime, StartError> {
        let address = self.addresses[n];
        // Retry, because another connection on this machine may be using the port temporarily.
        let bind = || async { TcpListener::bind(address).ok() };
        self.try_start(n, eventually("the old port is free again", bind).await)
    }

    /// Restarts a stopped server with its previous data directory but a new port.
    pub(crate) fn restart_elsewhere(&mut self, n: usize) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        self.addresses[n] = listener.local_addr().unwrap();
        self.servers[n] = Some(self.try_start(n, listener).unwrap());
    }

    fn try_start(&self, n: usize, listener: TcpListener) -> Result<Runtime, StartError> {
        let directory = DataDir::open_as(self.directory(n), id(n))?;
        let mut config = config(id(n), self.addresses[n], self.initial_members.clone());
        config.bootstrap = config.bootstrap.filter(|initial_members| initial_members.is_member(id(n)));
        (self.tune)(&mut config);
        start(
            config,
            Storage::Directory(directory, self.quotas[n].clone()),
            listener,
            self.starts.fetch_add(1, Ordering::Relaxed),
        )
    }

    pub(crate) fn directory(&self, n: usize) -> PathBuf {
        self.root.path().join(format!("server-{n}"))
    }

    pub(crate) fn address(&self, n: usize) -> SocketAddr {
        self.addresses[n]
    }

    /// Returns the gossip address of a running server.
    pub(crate) fn gossip_address(&self, n: usize) -> SocketAddr {
        self.servers[n].as_ref().expect("the server is up").gossip_address()
    }

    /// Waits until a server asks to be stopped, and returns its final notice.
    pub(crate) fn ended(&self, n: usize) -> impl Future<Output = Notice> + use<> {
        self.servers[n].as_ref().expect("the server is up").ended()
    }

    /// Returns a handle for making calls to a running server.
    pub(crate) fn handle(&self, n: usize) -> Handle {
        self.servers[n].as_ref().expect("the server is up").handle()
    }

    /// Stops a server as if it had crashed.
    pub(crate) async fn kill(&mut self, n: usize) {
        self.servers[n].take().expect("the server is up").abort().await;
    }

    /// Shuts a server down gracefully.
    pub(crate) async fn stop(&mut self, n: usize) {
        self.servers[n].take().expect("the server is up").shutdown().await;
    }

    /// Returns the indexes of the running servers.
    pub(crate) fn up(&self) -> Vec<usize> {
        (0..self.servers.len()).filter(|n| self.servers[*n].is_some()).collect()
    }

    /// Waits until all running servers agree on a running leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        eventually("all servers agree on a leader that is up", || async {
            let mut agreed = None;
            for n in self.up() {
                let leader = leader_known_to(&self.handle(n)).await?;
                if *agreed.get_or_insert(leader) != leader {
                    return None;
                }
            }
            self.up().into_iter().find(|n| Some(self.addresses[*n]) == agreed)
        })
        .await
    }

    /// Returns the index of a running follower.
    pub(crate) async fn follower(&self) -> usize {
        let leader = self.leader().await;
        self.up().into_iter().find(|n| *n != leader).expect("a leader alone has no followers")
    }
}

/// Starts a server, binding its gossip sockets to a free port.
pub(crate) fn start(
    mut config: Config,
    storage: Storage,
    listener: TcpListener,
    seed: u64,
) -> Result<Runtime, StartError> {
    let gossip = GossipSockets::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    config.gossip.address = gossip.address().unwrap();
    Runtime::start(Options {
        config,
        storage,
        listener: Some(listener),
        gossip,
        wan: None,
        tls: None,
        connections_per_address: None,
        seed,
        guard: None,
        reconnect_timeout: None,
        checks: CheckSettings::default(),
        check_tls: CheckTls::default(),
        identity: None,
    })
}

/// Returns the node ID of the server with index `n`.
pub(crate) fn id(n: usize) -> PeerId {
    PeerId::numbered(n as u64 + 1)
}

/// Returns a server configuration with short election timeouts. The timeouts are still long enough for a busy test
/// machine.
pub(crate) fn config(id: PeerId, address: SocketAddr, members: Configuration) -> Config {
    Config {
        bootstrap: Some(members),
        raft: raft::Options::with_multiplier(2),
        settings: Settings { server: true, ..Settings::default() },
        ..Config::new(id, format!("node-{id}"), address)
    }
}

/// Polls `ask` until it returns `Some`. Panics after `TIMEOUT`.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, mut ask: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = ask().await {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Awaits `future`, and panics if it takes longer than `TIMEOUT`.
pub(crate) async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("it took too long: {what}"),
    }
}

pub(crate) async fn leader_known_to(handle: &Handle) -> Option<SocketAddr> {
    match handle.call(Call::new(status::Request::Leader)).await.reply {
        Ok(Response::Leader(leader)) => leader,
        other => panic!("unexpected: {other:?}"),
    }
}

pub(crate) async fn agent_info(handle: &Handle) -> AgentInfo {
    match handle.call(Call::new(agent::Request::AgentInfo)).await.reply {
        Ok(Response::AgentInfo(agent_info)) => *agent_info,
        other => panic!("unexpected: {other:?}"),
    }
}

/// Sends an operator request, retrying while there is no leader.
pub(crate) async fn operate(handle: &Handle, request: operator::Request) -> Response {
    eventually("the operator is answered", || async {
        match with_timeout("the operator is answered", handle.call(Call::new(request.clone()))).await.reply {
            Ok(response) => Some(response),
            Err(Error::NoLeader | Error::LeaderUnreachable | Error::LeadershipLost) => None,
            Err(error) => panic!("{request:?}: {error}"),
        }
    })
    .await
}

/// Returns the servers in the leader's raft configuration.
pub(crate) async fn members(handle: &Handle) -> Vec<RaftServer> {
    let request = operator::Request::RaftConfiguration { read: ReadOptions::default() };
    match operate(handle, request).await {
        Response::RaftConfiguration(configuration) => configuration.servers,
        other => panic!("unexpected: {other:?}"),
    }
}

pub(crate) fn put_call(key: &str, value: impl Into<Vec<u8>>) -> Call {
    let (key, value) = (key.to_owned().into(), value.into().into());
    Call::new(kv::Request::Put { key, value, flags: 0, mode: PutMode::Set })
}

pub(crate) async fn try_put(handle: &Handle, key: &str, value: &str) -> Result<(), Error> {
    match with_timeout("a put is answered", handle.call(put_call(key, value))).await.reply? {
        Response::Done(true) => Ok(()),
        other => panic!("unexpected: {other:?}"),
    }
}

/// Writes a key, retrying until the write succeeds.
pub(crate) async fn put(handle: &Handle, key: &str, value: &str) {
    eventually("a put succeeds", || async { try_put(handle, key, value).await.ok() }).await;
}

pub(crate) fn get_call(key: &str, consistency: Consistency, index: Index) -> Call {
    let read = ReadOptions { consistency, index, wait: None };
    Call::new(kv::Request::Get { key: key.to_owned().into(), read })
}

pub(crate) async fn read(handle: &Handle, call: Call) -> Result<Read<Entries>, Error> {
    match with_timeout("a read is answered", handle.call(call)).await.reply? {
        Response::KvEntries(read) => Ok(read),
        other => panic!("unexpected: {other:?}"),
    }
}

/// Returns the value of a key.
pub(crate) async fn get(handle: &Handle, key: &str, consistency: Consistency) -> Option<String> {
    let read =
        read(handle, get_call(key, consistency, Index(0))).await.unwrap_or_else(|error| panic!("{key}: {error}"));
    value(&read)
}

pub(crate) fn value(read: &Read<Entries>) -> Option<String> {
    read.value.first().map(|entry| String::from_utf8(entry.value.to_vec()).unwrap())
}

/// Lists the keys under `prefix` with a stale read, which shows what this server has applied.
pub(crate) async fn keys_on(handle: &Handle, prefix: &str) -> BTreeSet<String> {
    let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
    let request = kv::Request::Keys { prefix: prefix.to_owned().into(), separator: "".into(), read };
    match handle.call(Call::new(request)).await.reply {
        Ok(Response::KvKeys(read)) => {
            read.value.into_iter().map(|key| String::from_utf8(key.to_vec()).unwrap()).collect()
        }
        other => panic!("unexpected: {other:?}"),
    }
}
