//! A running agent: starts its threads and sockets, and stops them.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use lictor_core::admission::AddressLimit;
use lictor_core::agent::Agent;
use lictor_core::api::Call;
use lictor_core::api::agent::Request;
use lictor_core::config::Config;
use lictor_core::io::Notice;
use lictor_core::recovery::Recovered;
use tokio::time::timeout;

use crate::auto_encrypt;
use crate::clock::{self, Clock};
use crate::descriptors::Share;
use crate::disk::{DiskLink, DiskThreads, Quota};
use crate::driver::{Driver, stop};
use crate::error::StartError;
use crate::event::Event;
use crate::gossip::{GossipSockets, Pool};
use crate::guard::Guard;
use crate::handle::{Handle, Shared};
use crate::io::Io;
use crate::panic_abort;
use crate::random::random_bytes;
use crate::restore::DataDir;
use crate::task_tracker::{TaskTracker, TaskTrackerEnd};
use crate::tcp::{Limits, Listening, Protection};
use crate::tls::{ClusterKeys, PeerTls};

/// Longest wait for another server to lead before this one stops.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Options of an agent.
#[derive(Debug)]
pub struct Options {
    /// Configuration of the core. With a data directory, its ID must be the directory's.
    pub config: Config,
    /// Storage for the log.
    pub storage: Storage,
    /// Bound listener for the peers of a server. The system may have chosen its port. A client agent has none: its
    /// messages arrive on the gossip port.
    pub listener: Option<TcpListener>,
    /// Bound sockets for gossip.
    pub gossip: GossipSockets,
    /// Bound sockets for gossip among the servers of all datacenters; `None` if this agent takes no part in it.
    pub wan: Option<GossipSockets>,
    /// TLS of the connections to and from peers; `None` if they are not encrypted.
    pub tls: Option<PeerTls>,
    /// Most connections from one address of other agents (`limits.rpc_max_conns_per_client`). Without it, one address leaves a
    /// quarter of all to others.
    pub connections_per_address: Option<usize>,
    /// Seed of all random numbers in the core; see [`random_seed`](crate::random_seed).
    pub seed: u64,
    /// Program that kills the commands of health checks and remote execution if the agent is killed. Without it, they
    /// run on to their own end.
    pub guard: Option<Guard>,
}

/// Storage for an agent's log.
#[derive(Debug)]
pub enum Storage {
    /// In memory only: everything is lost when the agent stops. For development.
    Memory,
    /// In a data directory, up to a quota.
    Directory(DataDir, Quota),
}

impl From<DataDir> for Storage {
    fn from(directory: DataDir) -> Self {
        Self::Directory(directory, Quota::default())
    }
}

/// Running agent. Dropping it stops the agent as [`abort`](Self::abort) does, without waiting.
#[derive(Debug)]
pub struct Runtime {
    handle: Handle,
    shared: Arc<Shared>,
    events: Sender<Event>,
    address: SocketAddr,
    gossip_address: SocketAddr,
    per_address: AddressLimit,
    parts: Option<Parts>,
}

/// Threads and tasks to wait for when the agent stops.
struct Parts {
    agent: JoinHandle<()>,
    disk: Option<DiskThreads>,
    tasks: TaskTrackerEnd,
    listening: Vec<Listening>,
}

impl std::fmt::Debug for Parts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Parts")
    }
}

impl Runtime {
    /// Starts an agent. This first reads the whole log. Must be called within a tokio runtime, which serves the
    /// sockets.
    ///
    /// # Errors
    /// If the log cannot be read or is corrupt, or the system refuses a thread or a socket.
    pub fn start(options: Options) -> Result<Self, StartError> {
        let Options { mut config, storage, listener, gossip, wan, tls, connections_per_address, seed, guard } = options;
        let gossip_address = gossip.address().map_err(StartError::Gossip)?;
        let address = match &listener {
            Some(listener) => listener.local_addr().map_err(StartError::Listen)?,
            None => gossip_address,
        };
        let (events, inbox) = channel();

        let path =
            if let Storage::Directory(directory, _) = &storage { Some(directory.path().to_owned()) } else { None };
        let (recovered, link, disk) = match storage {
            Storage::Memory => (Recovered::default(), DiskLink::Memory(Vec::new()), None),
            Storage::Directory(directory, quota) => {
                if directory.node_id() != config.id {
                    let (path, found) = (directory.path().to_owned(), directory.node_id());
                    return Err(StartError::OtherNodeId { path, found, wanted: config.id });
                }
                let (recovered, files, id) = directory.restore(quota, config.server)?;
                config.id = id;
                let refuse = |why| StartError::Refused { path: path.clone().unwrap_or_default(), why };
                recovered.check(&config).map_err(refuse)?;
                let (link, disk) = DiskThreads::start(files, events.clone()).map_err(StartError::Thread)?;
                (recovered, link, Some(disk))
            }
        };

        let clock = Clock::start();
        config.local.time_of_day = clock::time_of_day();
        config.gossip.encryption.entropy = random_bytes();
        let agent = Agent::new(config, seed, recovered, clock.now());
        let shared = Arc::new(Shared::new(clock, Arc::clone(agent.view())));
        let (tasks, tasks_end) = TaskTracker::new(tokio::runtime::Handle::current(), events.clone());
        let tasks = tasks.guarded(guard);
        let keys = ClusterKeys::new(agent.gossip().encryption().cloned()).map_err(StartError::Gossip)?;
        let handle = Handle::new(shared.clone(), events.clone());
        if let Some((issued, tls)) = tls.as_ref().and_then(PeerTls::issued).zip(tls.clone()) {
            tasks.spawn(auto_encrypt::keep_certified(issued, tls, keys.clone(), handle.clone()));
        }
        let issuer = tls.as_ref().and_then(|tls| auto_encrypt::Issuer::new(tls, &keys, &handle));
        let protection = Protection { tls, keys, issuer };
        let (wan_udp, wan_tcp) = wan.map(|sockets| (sockets.udp, sockets.tcp)).unzip();
        let io = Io::start(gossip.udp, wan_udp, protection.clone(), tasks, path).map_err(StartError::Gossip)?;
        let driver = Driver::new(agent, inbox, shared.clone(), link, io);
        let per_address = AddressLimit::new(connections_per_address);
        let listen = |listener, share: Share, pool| {
            let limits = Limits { all: share.size(), per_address: per_address.clone() };
            Listening::start(listener, events.clone(), limits, protection.clone(), pool)
        };
        let mut listening = vec![listen(gossip.tcp, Share::Lan, Pool::Lan).map_err(StartError::Gossip)?];
        if let Some(listener) = wan_tcp {
            listening.push(listen(listener, Share::Wan, Pool::Wan).map_err(StartError::Gossip)?);
        }
        if let Some(listener) = listener {
            listening.push(listen(listener, Share::Server, Pool::Lan).map_err(StartError::Listen)?);
        }
        let agent = Builder::new()
            .name("lictor-agent".to_owned())
            .spawn(move || {
                let _guard = panic_abort::AbortOnPanic("the agent thread");
                driver.run();
            })
            .map_err(StartError::Thread)?;

        let parts = Some(Parts { agent, disk, tasks: tasks_end, listening });
        Ok(Self { handle, shared, events, address, gossip_address, per_address, parts })
    }

    /// Registers a hook that runs before the process exits after a fatal error of any agent. The error has been logged by
    /// then, so a program that buffers its log can flush it here. The hook must not block. Only the first call has an effect.
    pub fn before_fatal_exit(hook: impl Fn() + Send + Sync + 'static) {
        panic_abort::set_hook(Box::new(hook));
    }

    /// Changes [`Options::connections_per_address`] for new connections.
    pub fn set_connections_per_address(&self, limit: Option<usize>) {
        self.per_address.set(limit);
    }

    /// Returns a handle to call the agent.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Returns the address for peers.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address for gossip.
    #[must_use]
    pub fn gossip_address(&self) -> SocketAddr {
        self.gossip_address
    }

    /// Waits until the agent ends of its own accord, for example after it has left the pool, and returns the final
    /// notice. The owner must then stop the agent, which answers calls until then.
    pub fn ended(&self) -> impl Future<Output = Notice> + Send + use<> {
        let mut ended = self.shared.ended.subscribe();
        async move {
            let notice = ended.wait_for(Option::is_some).await.ok().and_then(|notice| notice.clone());
            match notice {
                Some(notice) => notice,
                // The owner has stopped the agent.
                None => std::future::pending().await,
            }
        }
    }

    /// Shuts down gracefully: transfers leadership, if this server leads others; then accepts no more calls, waits for
    /// writes that the disk already has and for their effects, and for half a second at most for writes that others carry
    /// out. All calls that are still open end with [`Error::ShuttingDown`](lictor_core::api::Error::ShuttingDown), or with an error
    /// that says that a write may have taken place. Closes the sockets and unlocks the data directory.
    pub async fn shutdown(self) {
        // Without a successor, the others will elect one.
        let _ = timeout(STEP_DOWN_TIMEOUT, self.handle.call(Call::new(Request::StepDown))).await;
        self.end(Event::Shutdown).await;
    }

    /// Stops as if the process had been killed, except that the data directory is unlocked afterwards. Writes that the
    /// disk has not started are discarded, and other agents are not informed.
    pub async fn abort(self) {
        if let Some(disk) = self.parts.as_ref().and_then(|parts| parts.disk.as_ref()) {
            disk.abort();
        }
        self.end(Event::Abort).await;
    }

    async fn end(mut self, how: Event) {
        let Some(Parts { agent, disk, tasks, listening }) = self.parts.take() else { return };
        stop(&self.shared, &self.events, how);
        let joined = tokio::task::spawn_blocking(move || {
            // The agent's thread holds the link to the disk threads, which end when it is dropped.
            let _ = agent.join();
            if let Some(disk) = disk {
                disk.join();
            }
        });
        // If a thread had panicked, the process would already have ended.
        let _ = joined.await;
        tasks.end().await;
        for listening in listening {
            listening.stop().await;
        }
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Some(parts) = self.parts.take() {
            if let Some(disk) = &parts.disk {
                disk.abort();
            }
            stop(&self.shared, &self.events, Event::Abort);
        }
    }
}
