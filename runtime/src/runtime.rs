//! Starts and stops an agent's threads and sockets. `Runtime` is the entry point for programs that run an agent.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use lictor_core::admission::AddressLimit;
use lictor_core::agent::Agent;
use lictor_core::api::Call;
use lictor_core::api::agent::Request;
use lictor_core::check_run::CheckSettings;
use lictor_core::config::Config;
use lictor_core::io::{Input, Notice};
use lictor_core::recovery::Recovered;
use lictor_core::trust;
use tokio::time::timeout;

use crate::auto_encrypt;
use crate::check_runner::CheckTls;
use crate::child::{GRACE, KILL_TIMEOUT};
use crate::clock::{self, Clock};
use crate::data_dir::DataDir;
use crate::descriptors::{Share, concurrent_checks, join_streams};
use crate::disk::{DiskLink, DiskThreads, Quota};
use crate::driver::{Driver, stop};
use crate::enrollment::{AuditTrail, Entrance};
use crate::error::StartError;
use crate::event::Event;
use crate::gossip::{GossipSockets, Pool};
use crate::guard::Guard;
use crate::handle::{Handle, Shared};
use crate::identity::Identity;
use crate::inline::SharedDriver;
use crate::io::Io;
use crate::panic_abort;
use crate::random::random_bytes;
use crate::source::Source;
use crate::task_tracker::{TaskTracker, TaskTrackerEnd};
use crate::tcp::{Limits, Listening, Protection, ServerPort};
use crate::tls::{ClusterKeys, PeerTls};

/// How long a leader that is shutting down waits for another server to take over.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a stopping agent waits for its commands before it steps down. Without commands, a leader first finishes its
/// requests, and steps down last.
const QUICK_STOP: Duration = Duration::from_millis(100);

/// The options for starting an agent.
#[derive(Debug)]
pub struct Options {
    /// The engine's configuration. If a data directory is used, the node ID must match the one stored there.
    pub config: Config,
    /// Where the raft log is stored.
    pub storage: Storage,
    /// The bound listener on which a server accepts connections from peers. The OS may have chosen the port. A client
    /// agent has no such listener and receives its messages on the gossip port.
    pub listener: Option<TcpListener>,
    /// The bound sockets for the LAN gossip pool.
    pub gossip: GossipSockets,
    /// The bound sockets for the WAN gossip pool, or `None` if this agent is not a member of that pool.
    pub wan: Option<GossipSockets>,
    /// The TLS configuration for incoming and outgoing peer connections, or `None` if they are not encrypted.
    pub tls: Option<PeerTls>,
    /// The maximum number of peer connections from a single address (`limits.rpc_max_conns_per_client`). If `None`, a
    /// single address may use up to three quarters of all connections.
    pub connections_per_address: Option<usize>,
    /// The seed for the engine's random number generator. See [`random_seed`](crate::random_seed).
    pub seed: u64,
    /// A helper program that kills health check commands and remote execution commands if the agent is killed. If
    /// `None`, those commands keep running until they exit.
    pub guard: Option<Guard>,
    /// The time after its failure at which the cluster removes this client agent.
    pub reconnect_timeout: Option<Duration>,
    /// The settings for all checks. [`Handle::set_check_settings`] replaces them.
    pub checks: CheckSettings,
    /// The certificates that checks use.
    pub check_tls: CheckTls,
    /// The identity of an enrolled agent. It supplies the agent's tokens, and the keyrings that are not stored yet.
    pub identity: Option<Arc<Identity>>,
}

/// Storage for an agent's log.
#[derive(Debug)]
pub enum Storage {
    /// Keeps the log in memory only, so all data is lost when the agent stops. Intended for development.
    Memory,
    /// Keeps the log in a data directory, limited by a quota.
    Directory(DataDir, Quota),
}

impl From<DataDir> for Storage {
    fn from(directory: DataDir) -> Self {
        Self::Directory(directory, Quota::default())
    }
}

/// A running agent. Dropping the `Runtime` stops the agent like [`abort`](Self::abort), but does not wait for it to
/// stop.
#[derive(Debug)]
pub struct Runtime {
    handle: Handle,
    shared: Arc<Shared>,
    events: Sender<Event>,
    address: SocketAddr,
    gossip_address: SocketAddr,
    per_address: AddressLimit,
    entrance: Option<Arc<Entrance>>,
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
    /// Reads the whole log and starts an agent. Must be called within a tokio runtime, which performs the socket I/O.
    ///
    /// # Errors
    ///
    /// Fails if the log is unreadable or corrupt, or if a thread or socket cannot be set up.
    pub fn start(options: Options) -> Result<Self, StartError> {
        let Options {
            mut config,
            storage,
            listener,
            gossip,
            wan,
            tls,
            connections_per_address,
            seed,
            guard,
            reconnect_timeout,
            checks,
            check_tls,
            identity,
        } = options;
        let gossip_address = gossip.address().map_err(StartError::Gossip)?;
        let address = match &listener {
            Some(listener) => listener.local_addr().map_err(StartError::Listen)?,
            None => gossip_address,
        };
        let (events, inbox) = channel();
        let shared_driver = Arc::new(SharedDriver::new(events.clone()));

        let path =
            if let Storage::Directory(directory, _) = &storage { Some(directory.path().to_owned()) } else { None };
        let (recovered, link, disk) = match storage {
            Storage::Memory => (Recovered::default(), DiskLink::Memory(Vec::new()), None),
            Storage::Directory(directory, quota) => {
                if directory.node_id() != config.id {
                    let (path, found) = (directory.path().to_owned(), directory.node_id());
                    return Err(StartError::OtherNodeId { path, found, wanted: config.id });
                }
                let (recovered, files, id) = directory.restore(quota, &config)?;
                if id != config.id {
                    config.id = id;
                    config.settings.node_id = id.0.to_string();
                }
                let refuse = |why| StartError::Refused { path: path.clone().unwrap_or_default(), why };
                recovered.check_config(&config).map_err(refuse)?;
                let (link, disk) = DiskThreads::start(files, events.clone(), Some(shared_driver.clone()))
                    .map_err(StartError::Thread)?;
                (recovered, link, Some(disk))
            }
        };

        let credentials = identity.as_ref().map(|identity| identity.credentials().first_update(&recovered));
        config.enrolled_key = identity.as_ref().map(|identity| identity.public_key().to_vec());
        let clock = Clock::start();
        config.local.time_of_day = clock::time_of_day();
        config.local.probes = config.local.probes.min(concurrent_checks());
        for options in config.wan.iter_mut().map(|wan| &mut wan.options).chain([&mut config.gossip.options]) {
            options.max_join_streams = options.max_join_streams.min(join_streams());
        }
        config.gossip.encryption.entropy = random_bytes();
        config.limits.offload_rows.get_or_insert(lictor_core::api::LONG);
        // Large messages are mostly writes, so an agent with room for fewer writes also queues fewer messages.
        let unread_bytes = config.limits.uncommitted_bytes.saturating_mul(2);
        let mut agent = Agent::start(config, seed, recovered, clock.now());
        let shared = Arc::new(Shared::new(clock, Arc::clone(agent.view())));
        let mut name_settings = tls.as_ref().map(PeerTls::name_settings);
        if let Some((tls, settings)) = tls.as_ref().zip(name_settings.as_mut()) {
            agent.handle(clock.now(), Input::ServerName(settings.borrow_and_update().clone()));
            // The listeners start before the driver carries out its first output.
            tls.verify_servers(agent.verified_datacenters());
        }
        if let Some(update) = credentials {
            agent.handle(clock.now(), Input::Credentials(Box::new(update)));
        }
        if checks != CheckSettings::default() {
            // The first runs begin at once, and the first sync would publish the restored output.
            agent.handle(clock.now(), Input::CheckSettings(checks));
        }
        if let Some(timeout) = reconnect_timeout {
            // The first join must carry the tag, because the agent may die before it gossips an update.
            agent.handle(clock.now(), Input::ReconnectTimeout(timeout));
        }

        let (tasks, tasks_end) = TaskTracker::new(tokio::runtime::Handle::current(), events.clone());
        let tasks = tasks.guarded(guard);
        let keys = ClusterKeys::new(agent.gossip().encryption().cloned()).map_err(StartError::Gossip)?;
        let handle = Handle::new(shared.clone(), events.clone(), shared_driver.clone());
        let entrance = Entrance::for_agent(&handle, identity.as_deref());
        if let Some((issued, tls)) = tls.as_ref().and_then(PeerTls::issued).zip(tls.clone()) {
            tasks.spawn(auto_encrypt::keep_certified(issued, tls, keys.clone(), handle.clone(), Source::new(address)));
        }
        if let Some(mut settings) = name_settings {
            let events = events.clone();
            tasks.spawn(async move {
                while settings.changed().await.is_ok() {
                    let _ = events.send(Event::Input(Input::ServerName(settings.borrow_and_update().clone())));
                }
            });
        }
        let issuer = tls.as_ref().and_then(|tls| auto_encrypt::Issuer::new(tls, &keys, &handle));
        let protection = Protection { tls, keys, issuer, entrance: entrance.clone() };
        let has_wan = wan.is_some();
        let (wan_udp, wan_tcp) = wan.map(|sockets| (sockets.udp, sockets.tcp)).unzip();
        let published = shared.clone();
        let server_port = ServerPort::new(Share::Server.size(), move || published.view.load().servers().clone());
        let mut io =
            Io::start(Source::new(address), gossip.udp, wan_udp, protection.clone(), server_port.clone(), tasks, path)
                .map_err(StartError::Gossip)?;
        io.checks.follow(checks);
        io.checks.set_tls(check_tls);
        let driver = Driver::new(agent, shared.clone(), link, io);
        let per_address = AddressLimit::new(connections_per_address);
        let listen = |listener, share: Share, pool| {
            let sources: &[trust::Pool] = match share {
                Share::Server if has_wan => &[trust::Pool::Lan, trust::Pool::Wan],
                Share::Wan => &[trust::Pool::Wan],
                _ => &[trust::Pool::Lan],
            };
            let published = shared.clone();
            let check_source = Box::new(move |source| published.view.load().trust().check_connection(sources, source));
            let server_port = (share == Share::Server).then(|| server_port.clone());
            let limits = Limits {
                check_source,
                all: share.size(),
                per_address: per_address.clone(),
                share,
                server_port,
                unread_bytes,
            };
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
                shared_driver.run(driver, &inbox, clock);
            })
            .map_err(StartError::Thread)?;

        let parts = Some(Parts { agent, disk, tasks: tasks_end, listening });
        Ok(Self { handle, shared, events, address, gossip_address, per_address, entrance: entrance.ok(), parts })
    }

    /// Registers a hook that runs before the process exits after a fatal error of any agent. The error has been logged by
    /// then, so a program that buffers its log can flush it here. The hook must not block. Only the first call has an effect.
    pub fn before_fatal_exit(hook: impl Fn() + Send + Sync + 'static) {
        panic_abort::set_hook(Box::new(hook));
    }

    /// Lets an enrolled server enroll machines and renew their certificates. The server turns them away until this call,
    /// so that `audit` misses no request. Only the first call has an effect.
    pub fn open_entrance(&self, audit: Option<Arc<dyn AuditTrail>>) {
        if let Some(entrance) = &self.entrance {
            entrance.open(audit);
        }
    }

    /// Changes [`Options::connections_per_address`] for new connections.
    pub fn set_connections_per_address(&self, limit: Option<usize>) {
        self.per_address.set(limit);
    }

    /// Returns a handle for making calls to the agent.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Returns the local address on which the agent accepts peer connections.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the local address of the LAN gossip sockets.
    #[must_use]
    pub fn gossip_address(&self) -> SocketAddr {
        self.gossip_address
    }

    /// Waits until the agent asks to be stopped, for example after leaving the gossip pool. Returns the agent's final
    /// notice. The caller must then stop the agent, which keeps answering calls until then.
    pub fn ended(&self) -> impl Future<Output = Notice> + Send + use<> {
        let mut ended = self.shared.ended.subscribe();
        async move {
            let notice = ended.wait_for(Option::is_some).await.ok().and_then(|notice| notice.clone());
            match notice {
                Some(notice) => notice,
                // The agent was stopped from outside, so there is no final notice.
                None => std::future::pending().await,
            }
        }
    }

    /// Stops the commands of script checks, discovery and remote execution, and starts no new ones. Each gets SIGTERM, and
    /// SIGKILL after five seconds. Waits for their end and for `others`, the end of the caller's own commands.
    ///
    /// The agent serves calls meanwhile. Call [`shutdown`](Self::shutdown) afterwards, which kills any remaining command.
    pub async fn stop_commands(&self, others: impl Future<Output = ()>) {
        let Some(parts) = &self.parts else { return };
        let mut ended = std::pin::pin!(async { tokio::join!(parts.tasks.stop_commands(), others) });
        if timeout(QUICK_STOP, &mut ended).await.is_ok() {
            return;
        }

        // Stepping down makes the engine terminate its jobs, and stop expecting the results of checks.
        let ((), ended) = tokio::join!(self.step_down(), timeout(GRACE + KILL_TIMEOUT, ended));
        if ended.is_err() {
            tracing::warn!("a command did not end after SIGKILL: shutting down without waiting for it");
        }
    }

    /// Prepares a restart: the open and all later blocking queries return their current result at once. The agent serves
    /// all other calls until its [`shutdown`](Self::shutdown).
    pub fn drain(&self) {
        // If the send fails, the agent has already stopped.
        let _ = self.events.send(Event::Input(Input::Drain));
    }

    /// Shuts the agent down gracefully.
    ///
    /// A leader with followers first transfers its leadership. The agent then stops accepting calls. It waits for the
    /// writes that it has already submitted to the disk to take effect, and waits up to half a second for writes that
    /// other servers are handling. Any remaining call fails with
    /// [`Error::ShuttingDown`](lictor_core::api::Error::ShuttingDown), or with an error saying that the write may have
    /// been applied. Finally, the sockets are closed and the data directory is unlocked.
    pub async fn shutdown(self) {
        self.step_down().await;
        self.end(Event::Shutdown).await;
    }

    async fn step_down(&self) {
        // If the transfer fails, the remaining servers elect a new leader.
        let _ = timeout(STEP_DOWN_TIMEOUT, self.handle.call(Call::new(Request::StepDown))).await;
    }

    /// Stops the agent as if the process had been killed, then unlocks the data directory. Disk writes that have not
    /// started are discarded, and other agents are not notified.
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
            // The agent thread owns the link to the disk threads, which exit when the link is dropped.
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
