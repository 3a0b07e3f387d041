//! Starts and stops an agent with its front end.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _};
use lictor_core::config::DefaultPolicy;
use lictor_core::id::PeerId;
use lictor_core::keyring;
use lictor_http::{Connector, Hooks};
use lictor_runtime::descriptors::http_connections;
use lictor_runtime::dns;
use lictor_runtime::guard::Guard;
use lictor_runtime::{DataDir, GossipSockets, Handle, Options, Runtime, Storage, random_seed};
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use super::certificates::Certificates;
use super::debug_config::DebugConfig;
use super::listeners::{Address, Addresses, Listeners};
use super::log::{Level, Log};
use super::metrics::Metrics;
use super::plan::{Plan, Ports};
use super::{json_line, pid_file};

/// The grace period for requests in progress when the agent stops.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);
/// The maximum number of queued reloads.
const MAX_RELOADS: usize = 16;

/// A client's request to reload, represented by the channel for the result.
pub(super) type ReloadRequest = oneshot::Sender<Result<Vec<String>, String>>;

/// Running agent with its front end.
pub(super) struct Running {
    pub(super) runtime: Runtime,
    pub(super) http: lictor_http::Server,
    pub(super) dns: dns::Server,
    pub(super) metrics: Arc<Metrics>,
    /// Opens in-process connections to the HTTP API.
    pub(super) connector: Connector,
    pub(super) addresses: Addresses,
    pub(super) ports: Ports,
    /// Whether the agent has a gossip encryption key.
    pub(super) has_keyring: bool,
    pub(super) certificates: Certificates,
    pub(super) debug_config: DebugConfig,
    pub(super) reloads: mpsc::Receiver<ReloadRequest>,
}

impl Running {
    /// Starts an agent whose commands may open so many `files`, if that is another limit than its own. Reads files, which may
    /// block.
    pub(super) fn start(plan: &Plan, log: &Log, files: Option<u64>) -> Result<Self, String> {
        if let Some(why) = &plan.start_error {
            return Err(why.clone());
        }
        let (storage, id) = storage(plan)?;
        let rpc = plan.server_port.map(|port| SocketAddr::new(plan.peer_addresses.bind, port));
        let listener = rpc.map(listen_for_rpc).transpose()?;
        let gossip = GossipSockets::bind(plan.peer_addresses.gossip_bind)
            .map_err(|error| format!("cannot listen for gossip on {}: {error}", plan.peer_addresses.gossip_bind))?;
        let wan = listen_for_wan(plan.wan.as_ref())?;
        let certificates = Certificates::load(plan)?;
        let Listeners { open: mut listeners, mut addresses } =
            Listeners::open(plan, certificates.handshake().as_ref())?;
        let (within, connector) = lictor_http::within_process();
        listeners.push(within);
        let names = listen_for_dns(&plan.dns)?;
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
        let config = plan.config(id, ports);
        config.check().map_err(|error| error.to_string())?;
        let stored = plan.data_dir.as_ref().map(|directory| directory.join(keyring::LOCAL));
        let has_keyring = config.gossip.encryption.key.is_some() || stored.is_some_and(|file| file.exists());
        let given = &plan.given.0;
        let served: Vec<SocketAddr> = names.iter().filter_map(|sockets| sockets.address().ok()).collect();
        let debug_config = DebugConfig::new(given, &plan.tls, &served)?;
        let denies = config.acl.is_on() && config.acl.by_default == DefaultPolicy::Deny;
        let default_policy =
            ("X-Consul-Default-ACL-Policy".to_owned(), if denies { "deny" } else { "allow" }.to_owned());
        let mut limits = lictor_http::Options {
            max_connections: http_connections(!plan.dns.options.recursors.is_empty()),
            max_connections_per_client: given.http_max_conns_per_client.filter(|most| *most > 0),
            response_headers: given
                .http_api_response_headers
                .clone()
                .into_iter()
                .flatten()
                .chain([default_policy])
                .collect(),
            remote_scripts: given.enable_script_checks == Some(true) || config.acl.guards_checks(),
            translates_addresses: plan.dns.options.names.translates_addresses,
            value_bytes: config.limits.value_bytes,
            datacenter: config.datacenter.clone(),
            acl_datacenter: config.acl.datacenter.clone(),
            allowed_hosts: plan.allowed_hosts.clone(),
            tls: plan.tls.shown(),
            remote_exec: config.exec.enabled,
            ui: given.ui.unwrap_or(config.settings.dev_mode).then(|| lictor_http::UiOptions {
                node: config.settings.node_name.clone(),
                domain: config.settings.domain.clone(),
                is_server: config.server,
            }),
            ..Default::default()
        };
        if let Some(directory) = &plan.data_dir {
            // The restored state needs space there anyway, and the system's temporary directory may be in memory.
            limits.spool.clone_from(directory);
        }
        plan.pid_file.as_deref().map(pid_file::write).transpose()?;

        let guard =
            Guard::of_this_program().map_err(|error| format!("cannot find the program's own executable: {error}"))?;
        let guard = guard.with_file_limit(files);
        let (tls, seed) = (certificates.peers.clone(), random_seed());
        let connections_per_address = given.rpc_max_conns_per_client.filter(|most| *most > 0);
        let guard = Some(guard);
        let options = Options { config, storage, listener, gossip, wan, tls, connections_per_address, seed, guard };
        let runtime = Runtime::start(options).map_err(|error| error.to_string())?;
        let handle = runtime.handle();
        let call = move |call| {
            let handle = handle.clone();
            async move { handle.call(call).await }
        };
        let (requests, reloads) = mpsc::channel(MAX_RELOADS);
        let dns = dns::Server::start(names, plan.dns.options.clone(), runtime.handle())
            .map_err(|error| format!("cannot serve DNS: {error}"))?;
        let metrics = Metrics::start(plan, runtime.handle(), Arc::clone(dns.counts()));
        let shown = debug_config.clone();
        let hooks = metrics.hooked(hooks(log, requests)).on_debug_config(move || shown.keys());
        let http = lictor_http::Server::start(listeners, &limits, hooks, call);
        metrics.follow(http.connections());
        Ok(Self {
            runtime,
            http,
            dns,
            metrics,
            connector,
            addresses,
            ports,
            has_keyring,
            certificates,
            debug_config,
            reloads,
        })
    }

    /// Returns a handle for calls to the agent.
    pub(super) fn handle(&self) -> Handle {
        self.runtime.handle()
    }

    /// Shuts down gracefully. If the future is dropped, the agent stops at once.
    pub(super) async fn stop(self) {
        let Self { runtime, http, .. } = self;
        // The core answers blocked queries when it stops. Only then can their connections close.
        tokio::join!(http.shutdown(SHUTDOWN_GRACE), runtime.shutdown());
    }
}

/// Opens the DNS sockets. If the default port is taken, the agent starts without DNS.
fn listen_for_dns(plan: &super::dns::Plan) -> Result<Vec<dns::Sockets>, String> {
    let mut open = Vec::new();
    for address in &plan.addresses {
        match dns::Sockets::bind(*address) {
            Ok(sockets) => open.push(sockets),
            Err(error) if plan.is_required => return Err(format!("cannot serve DNS on {address}: {error}")),
            Err(error) => warn!("dns: not served, as {address} cannot be used ({error}): set ports.dns"),
        }
    }
    Ok(open)
}

/// Opens the WAN gossip sockets. If the default port is taken, the server starts without the WAN pool.
fn listen_for_wan(plan: Option<&super::wan::Plan>) -> Result<Option<GossipSockets>, String> {
    let Some(plan) = plan else { return Ok(None) };
    match GossipSockets::bind(plan.bind) {
        Ok(sockets) => Ok(Some(sockets)),
        Err(error) if plan.is_required => {
            Err(format!("cannot listen for gossip between datacenters on {}: {error}", plan.bind))
        }
        Err(error) => {
            warn!(
                "agent: no other datacenter can be joined, as {} cannot be used ({error}): set ports.serf_wan",
                plan.bind
            );
            Ok(None)
        }
    }
}

fn listen_for_rpc(address: SocketAddr) -> Result<TcpListener, String> {
    TcpListener::bind(address).map_err(|error| format!("cannot listen for RPC on {address}: {error}"))
}

/// Opens the data directory, if there is one, and returns the node ID.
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

/// Returns the hooks for HTTP requests to the process.
fn hooks(log: &Log, requests: mpsc::Sender<ReloadRequest>) -> Hooks {
    let log = log.clone();
    let reload = move || {
        let requests = requests.clone();
        async move {
            let busy = || Err("too many reloads are under way, or the agent is shutting down".to_owned());
            let (answer, done) = oneshot::channel();
            if requests.try_send(answer).is_err() {
                return busy();
            }
            done.await.unwrap_or_else(|_| busy())
        }
    };
    Hooks::default()
        .on_reload_with_report(reload)
        .on_monitor(move |level| lines(&log, level))
        .on_json_line(json_line::converted)
}

/// Streams the log, or a single line of refusal if there are too many listeners.
fn lines(log: &Log, level: tracing::Level) -> impl Stream<Item = Bytes> + Send + use<> {
    let subscription = log.subscribe(Level::of(level));
    let refusal = subscription.is_none().then_some(Bytes::from_static(b"too many clients stream this agent's log\n"));
    let lines = stream::unfold(subscription, |subscription| async {
        let mut subscription = subscription?;
        let line = subscription.next().await?;
        Some((Bytes::from(line), Some(subscription)))
    });
    stream::iter(refusal).chain(lines)
}
