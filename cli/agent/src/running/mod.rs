//! Starts and stops an agent together with its HTTP and DNS servers.

mod certificates;
mod debug_config;
mod enrolled;
mod https;
mod listeners;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _};
use lictor_client::{Client, HttpTransport};
use lictor_core::api::Submission;
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::id::{Index, PeerId};
use lictor_core::identity::NotReady;
use lictor_http::{Connector, Hooks, Listener};
use lictor_runtime::descriptors::http_connections;
use lictor_runtime::dns;
use lictor_runtime::guard::Guard;
use lictor_runtime::renewal::{JoinTokenSource, Renewer};
use lictor_runtime::{DataDir, GossipSockets, Handle, Options, Runtime, Storage, random_seed};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tracing::warn;

pub(crate) use self::certificates::Certificates;
use self::debug_config::DebugConfig;
pub(crate) use self::listeners::Addresses;
use self::listeners::Listeners;
use crate::audit;
use crate::backup::Backups;
use crate::inspector::Inspector;
use crate::log::{Level, Log, json_line};
use crate::metrics::{Features, Metrics};
use crate::plan::enrollment::Enrollment;
use crate::plan::{Address, Plan, Ports};
use crate::settings::{Count, Secrets};
use crate::socket_store::Inherited;
use crate::{ipv6_only, memory_shares};
use crate::{notify, pid_file};

/// The grace period for requests in progress when the agent stops.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);
/// How long a restart waits for the HTTP requests in progress. New connections wait meanwhile, and a session with the
/// shortest TTL has only five seconds to spare.
const HTTP_DRAIN: Duration = Duration::from_secs(3);
/// How long a restart waits for the DNS queries in progress. New queries wait meanwhile.
const DNS_DRAIN: Duration = Duration::from_secs(1);
/// How long to wait for the remaining threads and tasks after the agent has stopped. The wait is limited because a DNS
/// lookup or a file read may never return. All data is already durable at this point.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of queued reloads.
const MAX_RELOADS: usize = 16;

/// A client's request to reload the configuration. The result of the reload is sent on this channel.
pub(crate) type ReloadRequest = oneshot::Sender<Result<Vec<String>, String>>;

/// The resources that exist once per process: the log and the guard for child processes. Only a standalone agent has
/// them. An agent that is embedded in another program does not.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) log: Log,
    /// The helper program that kills the agent's child processes if the agent itself is killed. Health checks, watches
    /// and remote execution start such processes.
    pub(crate) guard: Guard,
}

/// A running agent with its HTTP and DNS servers.
pub(crate) struct Running {
    pub(crate) runtime: Runtime,
    pub(crate) http: lictor_http::Server,
    pub(crate) dns: dns::Server,
    pub(crate) metrics: Arc<Metrics>,
    /// The connector for in-process connections to the HTTP API.
    pub(crate) connector: Connector,
    pub(crate) addresses: Addresses,
    pub(crate) dns_addresses: Vec<SocketAddr>,
    pub(crate) ports: Ports,
    pub(crate) certificates: Certificates,
    pub(crate) debug_config: DebugConfig,
    pub(crate) reloads: mpsc::Receiver<ReloadRequest>,
    /// Duplicates of the HTTP and DNS sockets, for the next run. Empty unless systemd supervises the agent.
    pub(crate) sockets: Vec<OwnedFd>,
    audit: Option<audit::Writer>,
    backups: Option<Backups>,
    inspector: Inspector,
}

impl Running {
    /// Opens the data directory and the sockets, and starts the agent. This may block.
    pub(crate) fn start(plan: &Plan, process: Option<&Process>, mut inherited: Inherited) -> Result<Self, String> {
        if let Some(why) = &plan.start_error {
            return Err(why.clone());
        }
        if let Some(why) = plan.enrollment.as_ref().and_then(Enrollment::obstacle) {
            return Err(why);
        }
        inherited.keep_only_for(plan);
        let (storage, id) = storage(plan)?;
        let rpc = plan.server_port.map(|port| SocketAddr::new(plan.peer_addresses.bind, port));
        let listener = rpc.map(listen_for_rpc).transpose()?;
        let gossip = GossipSockets::bind(plan.peer_addresses.gossip_bind)
            .map_err(|error| format!("cannot listen for gossip on {}: {error}", plan.peer_addresses.gossip_bind))?;
        let wan = listen_for_wan(plan.wan.as_ref())?;
        let certificates = Certificates::load(plan)?;
        certificates.open_authority(plan)?;
        let Listeners { open: mut listeners, mut addresses } =
            Listeners::open(plan, certificates.handshake().as_ref(), &mut inherited)?;
        let (within, connector) = lictor_http::within_process();
        listeners.push(within);
        let names = listen_for_dns(plan, &mut inherited)?;
        let is_supervised = process.is_some() && notify::socket().is_some();
        let sockets = if is_supervised {
            duplicate(&listeners, &names).map_err(|error| format!("cannot duplicate the sockets: {error}"))?
        } else {
            Vec::new()
        };
        let port = |address: io::Result<SocketAddr>| address.map(|at| at.port()).map_err(|error| error.to_string());
        let ports = Ports {
            server: listener.as_ref().map(|listener| port(listener.local_addr())).transpose()?,
            gossip: port(gossip.address())?,
            wan: wan.as_ref().map(|sockets| port(sockets.address())).transpose()?,
            dns: names.first().map(|sockets| port(sockets.address())).transpose()?,
            http: addresses.http.iter().find_map(Address::port),
            https: addresses.https.iter().find_map(Address::port),
        };
        addresses.dns = ports.dns;
        let mut config = plan.config(id, ports);
        config.check().map_err(|error| error.to_string())?;
        let given = &plan.given.0;
        let dns_addresses: Vec<SocketAddr> = names.iter().filter_map(|sockets| sockets.address().ok()).collect();
        let debug_config = DebugConfig::new(given, &plan.tls, &dns_addresses)?;
        let http_options = http_options(plan, &config);
        plan.pid_file.as_deref().map(pid_file::write).transpose()?;
        let advertised = plan.peer_addresses.advertise;
        if let Some(path) = plan.data_dir.as_deref().filter(|_| plan.directory.address != Some(advertised)) {
            lictor_runtime::record_start(path, advertised).map_err(|error| error.to_string())?;
        }

        let (tls, seed) = (certificates.peers.clone(), random_seed());
        let connections_per_address = given.rpc_max_conns_per_client.and_then(Count::positive);
        let guard = process.map(|process| process.guard.clone());
        let memory_limit = plan.quota().memory();
        if let Some(limit) = memory_limit {
            memory_shares::fit(&mut config, limit);
        }
        let options = Options {
            config,
            storage,
            listener,
            gossip,
            wan,
            tls,
            connections_per_address,
            seed,
            guard,
            reconnect_timeout: plan.advertised_reconnect_timeout,
            checks: plan.checks,
            check_tls: certificates.checks.clone(),
            identity: certificates.identity().cloned(),
        };
        let runtime = Runtime::start(options).map_err(|error| error.to_string())?;
        runtime.handle().set_quota(plan.quota());
        // Cloning a handle for each request would update three shared counters instead of one.
        let handle = Arc::new(runtime.handle());
        let call = move |submission: Submission| {
            let handle = Arc::clone(&handle);
            async move { handle.call(submission).await }
        };
        let (requests, reloads) = mpsc::channel(MAX_RELOADS);
        let dns = dns::Server::start(names, plan.dns.options.clone(), runtime.handle())
            .map_err(|error| format!("cannot serve DNS: {error}"))?;
        dns.set_caching(plan.dns.caching);
        dns.set_soa(plan.dns.soa);
        let audit = plan.audit.clone().map(|settings| audit::Writer::start(settings, runtime.handle())).transpose()?;
        let audit_log = audit.as_ref().map(|writer| Arc::clone(&writer.0));
        runtime.open_entrance(audit_log.clone().map(|log| log as _));
        let backups = plan.backup.clone().map(|settings| Backups::start(settings, runtime.handle()));
        let inspector = start_inspector(runtime.handle(), plan, certificates.clone(), audit_log.clone());
        let metrics = Metrics::start(
            plan.telemetry.clone(),
            plan.data_dir.clone(),
            runtime.handle(),
            Arc::clone(dns.counts()),
            Features {
                issued: certificates.issued.clone(),
                audit: audit_log.clone(),
                backups: backups.as_ref().map(|backups| backups.statistics.clone()),
                findings: inspector.findings.clone(),
            },
        );
        let shown = debug_config.clone();
        let sampled = runtime.handle();
        let agent = runtime.handle();
        let (named, names) = (runtime.handle(), plan.dns.options.names.clone());
        let mut hooks = metrics
            .with_hooks(hooks(process.map(|process| process.log.clone()), requests))
            .on_readiness(readiness_probe(runtime.handle(), &certificates))
            .on_current_index(move || current_index(&sampled))
            .on_server_release(move |server| agent.view().release_of(server).map(str::to_owned))
            .on_host_name(move |host| dns::is_own_name(&named, &names, host))
            .on_debug_config(move || shown.keys());
        if let Some(log) = audit_log {
            let shown = Arc::clone(&log);
            hooks = hooks.on_audit(log).on_statistics(move || shown.statistics());
        }
        // The engine's current setting decides, so that a reload changes both at once.
        let agent = runtime.handle();
        hooks = hooks.on_remote_exec(move || agent.view().config().exec.enabled);
        let hooks = certificates.with_hooks(hooks).with_memory_limit(memory_limit).with_ui_path(plan.ui_path.clone());
        let http = lictor_http::Server::start(listeners, &http_options, hooks, call);
        http.connections().set_memory(&plan.quota());
        metrics.set_connections(http.connections());
        Ok(Self {
            runtime,
            http,
            dns,
            metrics,
            connector,
            addresses,
            dns_addresses,
            ports,
            certificates,
            debug_config,
            reloads,
            sockets,
            audit,
            backups,
            inspector,
        })
    }

    /// Returns a handle for calls to the agent.
    pub(crate) fn handle(&self) -> Handle {
        self.runtime.handle()
    }

    /// Starts to renew an enrolled agent's credentials. Dropping the result stops the task.
    pub(crate) fn start_renewals(&self, plan: &Plan, secrets: &Secrets) -> JoinSet<()> {
        let mut task = JoinSet::new();
        let certificates = self.certificates.clone();
        if let Some((identity, peers)) = certificates.identity().cloned().zip(certificates.peers.clone()) {
            let secrets = Some(secrets.clone()).filter(Secrets::has_join_token);
            let renewer = Renewer {
                identity,
                agent: self.handle(),
                peers,
                listening: self.runtime.address(),
                addresses: plan.certified_addresses(),
                join_token: secrets.map(|secrets| Arc::new(move || secrets.join_token()) as JoinTokenSource),
                install: Box::new(move || certificates.install_credentials(None)),
            };
            task.spawn(renewer.run());
        }
        task
    }

    /// Fails the queued and all later requests for a reload. A stopping agent performs none, so they would only delay it.
    pub(crate) fn refuse_reloads(&mut self) {
        self.reloads.close();
        while self.reloads.try_recv().is_ok() {}
    }

    /// Finishes the requests in progress before a restart, and leaves new ones in the sockets. The caller must then
    /// [`stop`](Self::stop) the agent.
    pub(crate) async fn drain(&mut self) {
        // HTTP goes first, so that the answers to blocking queries already tell their clients to reconnect.
        tokio::join!(biased; self.http.drain(HTTP_DRAIN), async { self.runtime.drain() });
        // DNS goes last, because resolvers have short timeouts.
        self.dns.drain(DNS_DRAIN).await;
    }

    /// Shuts the agent down gracefully. If the future is dropped, the agent stops immediately.
    pub(crate) async fn stop(self) {
        let Self { runtime, http, audit, backups, inspector, sockets, .. } = self;
        drop((backups, inspector, sockets));
        // Shut down the HTTP server and the engine concurrently. The connection of a blocking query closes only after
        // the engine has answered the query, which the engine does as it stops.
        tokio::join!(http.shutdown(SHUTDOWN_GRACE), runtime.shutdown());
        if let Some(audit) = audit {
            audit.flush().await;
        }
    }
}

fn start_inspector(
    agent: Handle,
    plan: &Plan,
    certificates: Certificates,
    audit: Option<Arc<audit::AuditLog>>,
) -> Inspector {
    Inspector::start(agent, plan.data_dir.clone(), move || {
        let mut inspection = certificates.inspect();
        if let Some(health) = audit.as_ref().map(|log| log.health()) {
            inspection.is_audit_failing = health.failure.is_some();
            inspection.is_audit_rotation_failing = health.rotation_failure.is_some();
            inspection.lost_audit_records = health.lost;
        }
        inspection
    })
}

/// Returns a client that reaches the HTTP API through `connector`, without a socket.
pub(crate) fn in_process_client(connector: Connector) -> Client {
    let connect = move || {
        let connector = connector.clone();
        async move { connector.connect().await }
    };
    Client::with_transport(HttpTransport::with_connector("localhost", connect))
}

/// Builds the options of the HTTP server.
fn http_options(plan: &Plan, config: &Config) -> lictor_http::Options {
    let given = &plan.given.0;
    let denies = config.acl.is_on() && config.acl.by_default == DefaultPolicy::Deny;
    let default_policy = ("X-Consul-Default-ACL-Policy".to_owned(), if denies { "deny" } else { "allow" }.to_owned());
    let mut options = lictor_http::Options {
        max_connections: http_connections(!plan.dns.options.recursors.is_empty()),
        max_connections_per_client: given.http_max_conns_per_client.and_then(Count::positive),
        response_headers: given
            .http_api_response_headers
            .clone()
            .into_iter()
            .flatten()
            .chain([default_policy])
            .collect(),
        translates_addresses: plan.dns.options.names.translates_addresses,
        value_bytes: config.limits.value_bytes,
        txn_bytes: plan.txn_body_bytes,
        restrictions: plan.restrictions.clone(),
        datacenter: config.datacenter.clone(),
        acl_datacenter: config.acl.datacenter.clone(),
        allowed_hosts: plan.allowed_hosts.clone(),
        tls: plan.tls.shown(),
        ui: plan.serves_ui().then(|| lictor_http::UiOptions {
            node: config.settings.node_name.clone(),
            domain: config.settings.domain.clone(),
            is_server: config.server,
        }),
        ..Default::default()
    };
    if let Some(directory) = &plan.data_dir {
        // Spool to the data directory, which needs space for the restored state anyway. The system's temporary
        // directory may be backed by memory.
        options.spool.clone_from(directory);
    }
    options
}

/// Duplicates the descriptors of all sockets on which the agent serves clients.
fn duplicate(http: &[Listener], dns: &[dns::Sockets]) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = Vec::new();
    for listener in http {
        descriptors.extend(listener.duplicate()?);
    }
    for sockets in dns {
        descriptors.extend(sockets.duplicate()?);
    }
    Ok(descriptors)
}

/// Opens the DNS sockets, or takes them from `inherited`. If the default port is in use, the agent starts without DNS.
fn listen_for_dns(plan: &Plan, inherited: &mut Inherited) -> Result<Vec<dns::Sockets>, String> {
    let mut open = Vec::new();
    for address in &plan.dns.addresses {
        let sockets = match inherited.take_udp(*address).zip(inherited.take_tcp(*address)) {
            Some((udp, tcp)) => dns::Sockets::from_std(udp, tcp),
            None if plan.is_ipv6_only(*address) => {
                ipv6_only::tcp(*address).and_then(|tcp| dns::Sockets::from_std(ipv6_only::udp(tcp.local_addr()?)?, tcp))
            }
            None => dns::Sockets::bind(*address),
        };
        match sockets {
            Ok(sockets) => open.push(sockets),
            Err(error) if plan.dns.is_required => return Err(format!("cannot serve DNS on {address}: {error}")),
            Err(error) => warn!(
                "dns: cannot listen on {address} ({error}), so this address does not serve DNS: set ports.dns to a \
                     free port"
            ),
        }
    }
    Ok(open)
}

/// Opens the WAN gossip sockets. If the port is in use and WAN gossip is not required, the server starts without the
/// WAN pool.
fn listen_for_wan(plan: Option<&crate::plan::wan::Plan>) -> Result<Option<GossipSockets>, String> {
    let Some(plan) = plan else { return Ok(None) };
    match GossipSockets::bind(plan.bind) {
        Ok(sockets) => Ok(Some(sockets)),
        Err(error) if plan.is_required => {
            Err(format!("cannot listen for gossip between datacenters on {}: {error}", plan.bind))
        }
        Err(error) => {
            warn!(
                "agent: cannot listen for WAN gossip on {} ({error}), so this server cannot join remote datacenters: \
                 set ports.serf_wan to a free port",
                plan.bind
            );
            Ok(None)
        }
    }
}

/// Returns the readiness probe. An agent that is cut off cannot check any token, so only this probe can tell a user that
/// the agent must enroll again.
fn readiness_probe(agent: Handle, certificates: &Certificates) -> impl Fn() -> Result<(), NotReady> + use<> {
    let identity = certificates.identity().cloned();
    let start = agent.clock().now();
    move || {
        let now = agent.clock().now();
        let in_cluster = agent.view().readiness(now);
        match &identity {
            Some(identity) => identity.last_renewal().readiness(in_cluster, now.since(start)),
            None => in_cluster,
        }
    }
}

/// Returns the client-visible index of the agent's store, if the agent is a server that has caught up.
fn current_index(agent: &Handle) -> Option<Index> {
    let view = agent.view();
    let is_current = view.config().server && view.readiness(agent.clock().now()).is_ok();
    is_current.then(|| view.store().visible_index())
}

fn listen_for_rpc(address: SocketAddr) -> Result<TcpListener, String> {
    TcpListener::bind(address).map_err(|error| format!("cannot listen for RPC on {address}: {error}"))
}

/// Opens the data directory, if there is one, and returns the storage and the node ID.
fn storage(plan: &Plan) -> Result<(Storage, PeerId), String> {
    let Some(path) = &plan.data_dir else {
        let random = u128::from(random_seed()) << 64 | u128::from(random_seed());
        let random_id = PeerId(uuid::Builder::from_random_bytes(random.to_le_bytes()).into_uuid());
        return Ok((Storage::Memory, plan.node_id.unwrap_or(random_id)));
    };
    let directory = match plan.node_id {
        Some(id) => DataDir::open_as(path, id),
        None => DataDir::open(path),
    };
    let directory = directory.map_err(|error| error.to_string())?;
    let id = directory.node_id();
    Ok((directory.into(), id))
}

/// Returns the HTTP server's hooks: one for `/v1/agent/reload`, and one for `/v1/agent/monitor` if `log` is given.
fn hooks(log: Option<Log>, requests: mpsc::Sender<ReloadRequest>) -> Hooks {
    let reload = move || {
        let requests = requests.clone();
        async move {
            let busy =
                || Err("cannot reload now: too many reloads are queued, or the agent is shutting down".to_owned());
            let (answer, done) = oneshot::channel();
            if requests.try_send(answer).is_err() {
                return busy();
            }
            done.await.unwrap_or_else(|_| busy())
        }
    };
    let hooks = Hooks::default().on_reload(reload);
    match log {
        Some(log) => hooks.on_monitor(move |level| lines(&log, level)).on_json_line(json_line::converted),
        None => hooks,
    }
}

/// Returns a stream of log lines. If there are too many subscribers, the stream contains only an error message.
fn lines(log: &Log, level: tracing::Level) -> impl Stream<Item = Bytes> + Send + use<> {
    let subscription = log.subscribe(Level::of(level));
    let refusal =
        subscription.is_none().then_some(Bytes::from_static(b"too many clients are streaming this agent's log\n"));
    let lines = stream::unfold(subscription, |subscription| async {
        let mut subscription = subscription?;
        let line = subscription.next().await?;
        Some((Bytes::from(line), Some(subscription)))
    });
    stream::iter(refusal).chain(lines)
}
