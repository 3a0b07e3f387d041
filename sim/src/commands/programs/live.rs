//! A simulated cluster that runs in real time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use lictor_api::{Api, Options, Peer, Translation};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Call, Consistency, ReadOptions, Reply, Response, agent, kv, session};
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::io::Input;
use lictor_core::time::Instant;
use lictor_core::view::View;
use lictor_sim::Cluster;
use lictor_sim::cluster::{client, expecting_server, gossip_address};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::host::checks;
use super::host::subnet::Subnet;

/// The maximum time between two steps of an event loop.
const TICK: Duration = Duration::from_millis(25);

/// The maximum virtual time that passes in one step. If a busy machine delays a step for longer, the clock falls behind
/// real time. This extends all deadlines, so a slow machine does not make a program look faulty.
const LONGEST_STEP: Duration = Duration::from_millis(100);

/// The time limit for the cluster to form, in virtual time.
const BOOTSTRAP_LIMIT: Duration = Duration::from_secs(120);

/// The estimated overhead of one write in the history, in bytes. It is added to the size of the URL and body.
const WRITE_OVERHEAD: usize = 512;

/// The maximum number of health checks that run at once.
const MAX_CHECKS: usize = 64;

/// A simulated cluster that follows real time. Hosts 1 to `servers` are servers, and the remaining hosts are client
/// agents.
#[derive(Debug)]
pub(super) struct Live {
    pub(super) cluster: Cluster,
    api: Api,
    /// The loopback addresses of the run. The address of host `n` ends in `.n`.
    pub(super) subnet: Subnet,
    /// The running health checks of each host.
    checks: BTreeMap<u64, JoinSet<Input>>,
    check_slots: Arc<Semaphore>,
    /// Whether a health check has passed without being run.
    pub(super) has_skipped_check: bool,
    pub(super) servers: u64,
    pub(super) hosts: u64,
    /// The virtual time at which the cluster started to follow real time.
    start: Instant,
    last_step: std::time::Instant,
    isolated: BTreeSet<u64>,
    /// The delay that `serve` adds to the HTTP responses of each host.
    pub(super) delays: BTreeMap<u64, Duration>,
    /// A saved copy of the leader's view, and the time at which it was saved. Stale reads are served from this copy.
    frozen: Option<(Arc<View>, Instant)>,
    /// The calls whose replies will be discarded.
    ignored: Vec<CallId>,
    /// The estimated size of all writes so far. The simulator keeps every committed log entry in memory.
    pub(super) history_bytes: usize,
}

impl Live {
    /// Starts the agents, and runs in virtual time until they have formed a cluster.
    pub(super) fn new(seed: u64, servers: u32, agents: usize) -> io::Result<Self> {
        let subnet = Subnet::reserve()?;
        let mut cluster = Cluster::for_external_clients(seed);
        let hosts = u64::from(servers) + agents as u64;
        for host in 1..=hosts {
            let mut config = if host <= servers.into() { expecting_server(host, servers) } else { client(host) };
            config.address.set_ip(subnet.ip(host as u8).into());
            config.gossip.address.set_ip(config.address.ip());
            cluster.start(config);
        }
        let ignored = (2..=hosts).map(|host| cluster.call(host, join(&subnet, 1))).collect();
        cluster.run(Duration::from_secs(2));
        assert!(cluster.run_until(BOOTSTRAP_LIMIT, is_healthy), "the simulated cluster did not form");
        cluster.run(Duration::from_secs(2));
        let mut options = Options::new(&cluster.agent(1).view().config().datacenter);
        options.clock = Some(SystemTime::now);
        Ok(Self {
            subnet,
            checks: BTreeMap::new(),
            check_slots: Arc::new(Semaphore::new(MAX_CHECKS)),
            has_skipped_check: false,
            start: cluster.now(),
            cluster,
            api: Api::new(options),
            servers: servers.into(),
            hosts,
            last_step: std::time::Instant::now(),
            isolated: BTreeSet::new(),
            delays: BTreeMap::new(),
            frozen: None,
            ignored,
            history_bytes: 0,
        })
    }

    /// Returns the time since the cluster formed.
    pub(super) fn now(&self) -> Duration {
        self.cluster.now().since(self.start)
    }

    /// Returns how long the caller may wait before calling [`step`](Self::step) again, in real time.
    pub(super) fn idle_time(&self) -> Duration {
        let next = self.cluster.next_event().map_or(TICK, |next| next.since(self.cluster.now()));
        next.min(TICK).saturating_sub(self.last_step.elapsed())
    }

    /// Advances the cluster to catch up with real time.
    pub(super) fn step(&mut self) {
        let now = std::time::Instant::now();
        self.cluster.run(now.duration_since(std::mem::replace(&mut self.last_step, now)).min(LONGEST_STEP));
        self.cluster.clear_notices();
        for (host, run) in self.cluster.take_check_runs() {
            self.has_skipped_check |= checks::loopback_target(&run.question).is_none();
            let slots = Arc::clone(&self.check_slots);
            self.checks.entry(host).or_default().spawn(async move {
                let _slot = slots.acquire().await;
                Input::CheckDone { id: run.id, finding: checks::run(&run).await }
            });
        }
        self.checks.retain(|host, _| self.cluster.is_running(*host));
        for (host, checks) in &mut self.checks {
            while let Some(Ok(result)) = checks.try_join_next() {
                self.cluster.input(*host, result);
            }
        }
        let cluster = &mut self.cluster;
        self.ignored.retain(|call| cluster.take_reply(*call).is_none() && cluster.is_open(*call));
    }

    /// Translates an HTTP request as a real agent would. If the request is a write, adds its size to `history_bytes`.
    pub(super) fn translate(&mut self, request: http::Request<Bytes>) -> Translation {
        if request.method() != http::Method::GET && !request.uri().path().starts_with("/v1/session/renew/") {
            self.history_bytes += WRITE_OVERHEAD + request.uri().path().len() + request.body().len();
        }
        self.api.translate(request, Peer::local())
    }

    /// Sends the call of an HTTP request to an agent. Returns `None` if the agent is down.
    pub(super) fn ask(&mut self, host: u64, question: &lictor_api::Question) -> Option<CallId> {
        self.cluster.is_running(host).then(|| self.cluster.call_with(host, question.call.clone()))
    }

    /// Sends a call to an agent. Returns `None` if the agent is down.
    pub(super) fn send(&mut self, host: u64, call: Call) -> Option<CallId> {
        self.cluster.is_running(host).then(|| self.cluster.call_with(host, call))
    }

    /// Takes the reply to a call. The result is `Ready(None)` if the agent has stopped.
    pub(super) fn poll(&mut self, call: CallId) -> Poll<Option<Reply>> {
        match self.cluster.take_reply(call) {
            None if self.cluster.is_open(call) => Poll::Pending,
            reply => Poll::Ready(reply.map(|(_, reply)| reply)),
        }
    }

    /// Abandons a call.
    pub(super) fn hang_up(&mut self, call: CallId) {
        self.cluster.hang_up(call);
        self.cluster.take_reply(call);
    }

    /// Lets a call complete, and discards its reply.
    pub(super) fn ignore(&mut self, call: CallId) {
        self.ignored.push(call);
    }

    /// Asks the leader to destroy a session. Returns false if there is no leader.
    pub(super) fn destroy(&mut self, session: SessionId) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        self.ignored.push(self.cluster.call(leader, session::Request::Destroy { id: session.to_string() }));
        true
    }

    /// Advances a key's index without changing its content, unless the key is missing or changes in the meantime.
    pub(super) fn rewrite(&mut self, key: &Bytes) {
        let Some(leader) = self.cluster.leader() else { return };
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let get = Call::new(kv::Request::Get { key: key.clone(), read });
        if let Some(Ok(Response::KvEntries(read))) = self.cluster.agent(leader).view().answer(self.cluster.now(), &get)
            && let Some(entry) = read.value.first().filter(|entry| entry.session.is_none())
        {
            // A write of the current content would keep the index, so one transaction changes the flags and restores them.
            let write = |verb, flags, index| {
                let value = entry.value.clone();
                KvOp { verb, key: key.clone(), value, flags, index, session: String::new() }.into()
            };
            let ops = vec![write(Verb::Cas, !entry.flags, entry.modify_index), write(Verb::Set, entry.flags, Index(0))];
            self.ignored.push(self.cluster.call(leader, txn::Request { ops, read: ReadOptions::default() }));
        }
    }

    /// Appends a log entry that changes no data. Returns an index that the log has not reached yet, but soon will.
    pub(super) fn advance_log(&mut self) -> Index {
        let next = Index(self.cluster.committed_index().0 + 1);
        let delete = kv::Request::Delete { key: Bytes::from_static(b"lictor-sim/absent"), cas: None };
        self.ignored.extend(self.cluster.leader().map(|leader| self.cluster.call(leader, delete)));
        next
    }

    /// Returns whether every running server has applied the log up to `index`.
    pub(super) fn has_applied(&self, index: Index) -> bool {
        self.cluster.agents().all(|(host, agent)| host > self.servers || agent.store().index() >= index)
    }

    /// Returns the names of a host's services in the catalog, and whether each passes its checks. Returns `None` if there
    /// is no leader.
    pub(super) fn services_of(&self, host: u64) -> Option<BTreeMap<String, bool>> {
        let (store, node) = (self.cluster.agent(self.cluster.leader()?).store(), format!("n{host}"));
        let critical = store.checks_of(&node).filter(|check| check.status == "critical");
        let failing: BTreeSet<&String> = critical.map(|check| &check.service_id).collect();
        let mut services = BTreeMap::new();
        for service in store.services_of(&node) {
            *services.entry(service.name.clone()).or_default() |= !failing.contains(&service.id);
        }
        Some(services)
    }

    /// Returns the host that serves a port. Each copy has its own client agent. The last port, for the user's other
    /// commands, has one if the run needs it, and otherwise uses a working server.
    pub(super) fn host_of(&self, port: usize) -> u64 {
        let own = Some(self.servers + 1 + port as u64).filter(|host| *host <= self.hosts);
        own.or_else(|| (1..=self.servers).find(|host| self.cluster.is_running(*host) && !self.is_isolated(*host)))
            .unwrap_or(1)
    }

    /// Saves the leader's current view for [`read_frozen`](Self::read_frozen).
    pub(super) fn freeze(&mut self) {
        let view = self.cluster.leader().map(|leader| Arc::clone(self.cluster.agent(leader).view()));
        self.frozen = view.map(|view| (view, self.cluster.now()));
    }

    /// Answers a read from the view saved by the last [`freeze`](Self::freeze). Returns `None` if there is no view or
    /// the view cannot answer the read.
    pub(super) fn read_frozen(&self, call: &Call) -> Option<Reply> {
        self.frozen.as_ref().and_then(|(view, at)| view.answer(*at, call))
    }

    /// Restarts the agent on a host, unless it is already running.
    pub(super) fn restart(&mut self, host: u64) {
        self.cluster.power_on(host);
        self.rejoin(host);
    }

    pub(super) fn isolate(&mut self, host: u64) {
        self.isolated.insert(host);
        self.cluster.isolate(host);
    }

    /// Ends the isolation of a host.
    pub(super) fn heal(&mut self, host: u64) {
        self.isolated.remove(&host);
        self.cluster.heal();
        self.isolated.iter().for_each(|other| self.cluster.isolate(*other));
        self.rejoin(host);
    }

    /// Makes a host rejoin the servers. Gossip alone would take up to 30 seconds to reconnect the host.
    fn rejoin(&mut self, host: u64) {
        if self.cluster.is_running(host) {
            for server in (1..=self.servers).filter(|server| *server != host) {
                self.ignored.push(self.cluster.call(host, join(&self.subnet, server)));
            }
        }
    }

    pub(super) fn is_isolated(&self, host: u64) -> bool {
        self.isolated.contains(&host)
    }

    /// Returns whether there is a leader, and the catalog shows all running agents as healthy.
    pub(super) fn is_healthy(&self) -> bool {
        is_healthy(&self.cluster)
    }
}

fn is_healthy(cluster: &Cluster) -> bool {
    let Some(leader) = cluster.leader().map(|leader| cluster.agent(leader).store()) else { return false };
    cluster.agents().all(|(_, agent)| {
        leader.check(&agent.view().config().name, "serfHealth").is_some_and(|check| check.status == "passing")
    })
}

fn join(subnet: &Subnet, host: u64) -> agent::Request {
    let address = format!("{}:{}", subnet.ip(host as u8), gossip_address(host).port());
    agent::Request::Join { addresses: vec![address], wan: false }
}
