//! Read-only copies of the store. The agent publishes these views so that other threads can answer reads without
//! involving the agent's thread.

pub(crate) mod queries;
pub(crate) mod read;
mod readiness;
pub(crate) mod turnover;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use read::{Evaluation, IfUnchanged, Reader};

use crate::api::acl::Token;
use crate::api::agent::AgentInfo;
use crate::api::audit::Attribution;
use crate::api::refined::Refinement;
use crate::api::{
    Call, Consistency, Error, LONG, Read, ReadMeta, Reply, Request, Response, acl, agent, kv, operator, snapshot,
    status,
};
use crate::config::{BUILD_TAG, Config};
use crate::id::{Index, PeerId};
use crate::peers::pool_view::{LiveServer, PoolView, Section};
use crate::raft::{Configuration, Position, Raft, SnapshotMeta, Status};
use crate::services::registrations::Counts;
use crate::state::authorize;
use crate::state::store::{Store, StoreQuery};
use crate::time::{Duration, Instant};

/// A read-only copy of the store, with the server's raft and gossip status at the time of the copy. A view is cheap to
/// clone, and any thread may read from it.
#[derive(Clone, Debug)]
pub struct View {
    config: Arc<Config>,
    store: Arc<Store>,
    status: Status,
    leader: Option<SocketAddr>,
    members: Arc<Configuration>,
    /// The index of the log entry that contains `members`.
    members_index: Index,
    applied: Position,
    /// The raft configuration as of the last applied entry, with the log index at which that configuration was written.
    applied_members: (Index, Arc<Configuration>),
    is_leader: bool,
    /// The end of the leader's lease. Until then, the view may answer reads in the default consistency mode. See
    /// [`Raft::lease_until`].
    lease_until: Instant,
    last_contact: Instant,
    /// See [`Raft::current_at`].
    current_at: Option<Instant>,
    /// See [`Raft::has_state`].
    has_state: bool,
    /// See [`Raft::lag`].
    lag: u64,
    /// The latest read-only copy of the gossip pool's state.
    pool_view: Arc<PoolView>,
    statistics: AgentStatistics,
}

/// Values that are used only for the agent's statistics and readiness.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgentStatistics {
    /// The number of invalid messages that were dropped.
    pub(crate) dropped: u64,
    /// The last entry of the newest snapshot on disk.
    pub(crate) snapshot: Option<Position>,
    /// The number of services and checks that are registered with the agent.
    pub(crate) registered: Counts,
    /// The reason why the servers refuse to sync the agent's services and checks to the catalog.
    pub(crate) sync_failure: Option<Arc<str>>,
    /// The addresses of the servers that answer gossip, but not on their server port.
    pub(crate) blocked_ports: Option<Arc<str>>,
    /// Whether any server has answered this agent since its start.
    pub(crate) has_reached_server: bool,
    /// Whether this server may have a predecessor in the raft configuration.
    pub(crate) is_replacing: bool,
    /// Whether a restart would not find this server's state.
    pub(crate) has_lost_files: bool,
    pub(crate) quota: Option<crate::api::storage::Quota>,
    pub(crate) turnover: turnover::Turnover,
}

impl View {
    /// Returns the quota for stored data, like [`Agent::quota`](crate::agent::Agent::quota).
    #[must_use]
    pub const fn quota(&self) -> Option<crate::api::storage::Quota> {
        self.statistics.quota
    }

    /// Returns the rules for the agent's peers. The driver checks the source of each new connection against them.
    #[must_use]
    pub fn trust(&self) -> &crate::trust::Trust {
        &self.pool_view.trust
    }

    /// Returns the number of this datacenter's servers that are alive in gossip.
    #[must_use]
    pub fn live_servers(&self) -> usize {
        self.pool_view.live_servers
    }

    /// Returns the live servers if this agent is enrolled, and otherwise none.
    #[must_use]
    pub fn renewal_servers(&self) -> &[LiveServer] {
        &self.pool_view.renewal_servers
    }

    /// Returns the tokens whose rules name unknown resources. Such rules are ignored. Also returns the index of the
    /// last change to any token.
    pub fn misunderstood_tokens(&self) -> (Index, impl Iterator<Item = &Token>) {
        self.store.misunderstood_tokens()
    }

    /// Creates a view. `is_ready` is true if this server is the leader and can serve calls. Until a newly elected
    /// leader is ready, its own view reports that there is no leader.
    pub(crate) fn new(
        config: &Arc<Config>,
        raft: &Raft,
        is_ready: bool,
        store: Arc<Store>,
        pool_view: &Arc<PoolView>,
        statistics: AgentStatistics,
    ) -> Self {
        let (applied_index, applied_members) = raft.membership().at(raft.applied().index);
        Self {
            config: Arc::clone(config),
            store,
            status: raft.status(),
            leader: raft.leader_address().map(|(_, address)| address).filter(|_| is_ready || !raft.is_leader()),
            members: Arc::clone(raft.members()),
            members_index: raft.membership().latest_index(),
            applied: raft.applied(),
            applied_members: (applied_index, Arc::clone(applied_members)),
            is_leader: raft.is_leader(),
            lease_until: if is_ready { raft.lease_until() } else { Instant::ZERO },
            last_contact: raft.last_contact(),
            current_at: raft.current_at(),
            has_state: raft.has_state(),
            lag: raft.lag(),
            pool_view: Arc::clone(pool_view),
            statistics,
        }
    }

    /// Returns the store, so that the next view can share it.
    pub(crate) const fn shared_store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Returns this view without the leader's lease. Reads in the default consistency mode then go to the agent's
    /// thread.
    pub(crate) fn without_lease(self) -> Self {
        Self { lease_until: Instant::ZERO, ..self }
    }

    /// Returns whether both views would give the same answers, apart from statistics.
    pub(crate) fn is_equivalent_to(&self, other: &Self) -> bool {
        self.store.index() == other.store.index()
            && Arc::ptr_eq(&self.config, &other.config)
            && (self.leader, self.is_leader) == (other.leader, other.is_leader)
            && (self.lease_until, self.status.term) == (other.lease_until, other.status.term)
            && (self.is_leader || (self.last_contact, self.current_at) == (other.last_contact, other.current_at))
            && self.has_state == other.has_state
            && Arc::ptr_eq(&self.members, &other.members)
            && Arc::ptr_eq(&self.pool_view, &other.pool_view)
            && (self.statistics.dropped, self.statistics.registered)
                == (other.statistics.dropped, other.statistics.registered)
            && self.statistics.has_lost_files == other.statistics.has_lost_files
            && self.statistics.quota == other.statistics.quota
            && self.statistics.sync_failure == other.statistics.sync_failure
            && self.statistics.blocked_ports == other.statistics.blocked_ports
            && self.statistics.has_reached_server == other.statistics.has_reached_server
    }

    /// Answers a call from this view, or returns `None` if the call must go to the agent's thread.
    ///
    /// A view answers status requests, requests for the agent's own information, and two kinds of non-blocking reads:
    ///
    /// - reads in the stale consistency mode;
    /// - reads in the default mode, if this server is the leader and its lease is valid.
    ///
    /// `now` must be read from the clock after the call arrived. A call without a token uses the agent's default token.
    #[must_use]
    pub fn answer(&self, now: Instant, call: &Call) -> Option<Reply> {
        match &call.request {
            // A client agent has no store, so it answers only requests about the agent itself.
            request if !self.config.server && !matches!(request, Request::Agent(_)) => None,
            Request::Refined(_) => self.answer_refined(now, call.clone()),
            // Leave this read to the agent, whose store caches the replayed changes. Each view would have to replay
            // them again.
            Request::History(_) if self.store.has_deferred_history() => None,
            Request::Status(_) if call.datacenter.as_ref().is_some_and(|name| *name != self.config.datacenter) => None,
            // The engine fills in the caller's token.
            Request::Acl(acl::Request::Query { query: acl::Query::Own(id), .. }) if id.is_empty() => None,
            Request::Status(status::Request::Leader) => Some(Ok(Response::Leader(self.leader(now)))),
            Request::Status(status::Request::Peers) => {
                let voters = self.members.servers.values().filter(|server| server.voter);
                Some(Ok(Response::Peers(voters.map(|server| server.address).collect())))
            }
            // The engine resolves the token and checks its permission.
            request @ Request::Agent(agent::Request::AgentInfo)
                if call.token.is_some() && authorize::needs_token(&self.config, request) =>
            {
                None
            }
            Request::Agent(agent::Request::AgentInfo) => Some(Ok(Response::AgentInfo(Box::new(self.agent_info(now))))),
            _ => self.read(now, call, None),
        }
    }

    /// Returns the attribution of a call that [`answer`](Self::answer) has answered from this view.
    #[must_use]
    pub fn attribution(&self, call: &Call) -> Attribution {
        let own = call.token.as_deref().filter(|token| !token.is_empty());
        let secret = own.or(self.config.acl.token.as_deref()).unwrap_or(acl::ANONYMOUS);
        authorize::attribution::of(&self.config, &self.store, secret, &call.request)
    }

    /// Answers a read that has a `Refinement`, such as a filter or a staleness limit. Returns `None` if this server is
    /// too stale for the read. The engine then queries the leader.
    fn answer_refined(&self, now: Instant, mut call: Call) -> Option<Reply> {
        let refinement = Refinement::take(&mut call, &self.config.datacenter)?;
        let mut reply = if refinement.needs_instances() {
            self.read(now, &call, Some(&*refinement))
        } else {
            self.answer(now, &call)
        }?;
        (!refinement.is_too_stale(&mut reply)).then(|| refinement.finish(reply))
    }

    /// Returns whether [`answer`](Self::answer) would scan a lot of data. Such a call should not run on a thread that
    /// also serves other requests.
    #[must_use]
    pub fn takes_long(&self, request: &Request) -> bool {
        match request {
            Request::Kv(kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. }) => {
                self.store.has_rows(prefix, LONG)
            }
            Request::Kv(kv::Request::Page { page, .. }) => self.store.has_rows(&page.prefix, LONG),
            Request::Operator(operator::Request::Usage { .. }) => true,
            Request::History(request) => request.reads_prefix(),
            // An expression may run several regular expressions over each row.
            Request::Refined(refined) => {
                refined.criteria().is_some_and(|criteria| !criteria.expression.is_empty())
                    || self.takes_long(&refined.request)
            }
            // Each catalog row needs several lookups.
            request => StoreQuery::of(request).is_some_and(|query| self.store.goes_through(query, LONG / 8)),
        }
    }

    fn read(&self, now: Instant, call: &Call, refinement: Option<&Refinement>) -> Option<Reply> {
        let read = call.request.read_options()?;
        if !self.has_state && needs_state(&self.config, &call.request) {
            return None;
        }
        if !is_certain(read.consistency, now, self.lease_until) {
            return None;
        }
        if self.config.limits.rates.reads.is_some() {
            // The engine applies the rate limit.
            return None;
        }
        if call.datacenter.as_ref().is_some_and(|name| *name != self.config.datacenter) {
            // The engine forwards the call, or tells why it cannot.
            return None;
        }
        if !authorize::keeps_tokens(&self.config) && authorize::needs_token(&self.config, &call.request) {
            // The engine resolves the token.
            return None;
        }
        // The engine reports the error of a request that exceeds a limit.
        self.config.limits.check_request(&call.request).ok()?;
        if let Request::Acl(request) = &call.request
            && let Some(reply) = authorize::without_tokens(&self.config, request)
        {
            // The engine forwards the request to the datacenter that stores the tokens.
            return Some(reply).filter(|reply| *reply != Err(Error::NoPathToDatacenter));
        }
        let token = call.token.as_deref().filter(|token| !token.is_empty()).or(self.config.acl.token.as_deref());
        let authority = match authorize::authorize(&self.config, &self.store, now, token, &call.request) {
            Ok(authority) => authority,
            // The engine logs the denial.
            Err(Error::Lacks { .. }) => return None,
            Err(error) => return Some(Err(error)),
        };
        if let Some(response) = self.look(now, &call.request) {
            return Some(Ok(response));
        }
        let mut request = Cow::Borrowed(&call.request);
        if request.means_this_agent() {
            request.to_mut().name_this_agent(&self.config.name);
        }
        let fetch = |query: StoreQuery<'_>| self.store.read(query);
        let reader =
            Reader { authority: &authority, secret: token.unwrap_or(acl::ANONYMOUS), refinement, quota: self.quota() };
        match read::evaluate(&self.store, reader, &request, self.read_meta(now), IfUnchanged::Defer, fetch) {
            Evaluation::Answer(Err(Error::Lacks { .. })) => None,
            Evaluation::Answer(reply) => Some(reply),
            Evaluation::Block { .. } | Evaluation::Deferred => None,
        }
    }

    /// Returns the metadata of a read, without its index.
    fn read_meta(&self, now: Instant) -> ReadMeta {
        ReadMeta { index: Index(0), known_leader: self.leader(now).is_some(), last_contact: self.staleness(now) }
    }

    /// Answers a read that never blocks. Returns `None` for any other request.
    pub(crate) fn look(&self, now: Instant, request: &Request) -> Option<Response> {
        let meta = || ReadMeta { index: self.store.visible_index().max(Index(1)), ..self.read_meta(now) };
        match request {
            Request::Operator(operator::Request::Usage { .. }) => {
                Some(Response::Usage(Read { meta: meta(), value: self.store.usage() }))
            }
            Request::Operator(operator::Request::RaftConfiguration { .. }) => {
                Some(Response::RaftConfiguration(self.raft_configuration()))
            }
            Request::Operator(operator::Request::AutopilotConfiguration { .. }) => {
                Some(Response::Autopilot(self.store.shown_autopilot()))
            }
            Request::Snapshot(snapshot::Request::Save { .. }) => {
                Some(Response::Snapshot(Read { meta: meta(), value: self.image() }))
            }
            _ => None,
        }
    }

    fn image(&self) -> snapshot::Image {
        let (configuration_index, configuration) = &self.applied_members;
        let meta = SnapshotMeta {
            position: self.applied,
            configuration: Configuration::clone(configuration),
            configuration_index: *configuration_index,
        };
        let store = authorize::exportable(&self.config, &self.store);
        crate::state::snapshot::Encoder::with_origin(&meta, &self.origin(), store, self.config.snapshots.piece_bytes)
            .into_image(meta.position)
    }

    /// Returns the name and the ID of this datacenter, as its snapshots record them.
    pub(crate) fn origin(&self) -> snapshot::Origin {
        snapshot::Origin { datacenter: self.config.datacenter.clone(), id: self.identity().datacenter_id }
    }

    /// Returns the leader's address. An outdated view never reports this server as the leader, because the server may
    /// have been deposed while it was unable to publish a new view.
    fn leader(&self, now: Instant) -> Option<SocketAddr> {
        self.leader.filter(|_| !self.is_leader || !self.is_outdated(now))
    }

    /// Returns whether this server reports itself as the leader.
    #[must_use]
    pub fn is_leading(&self, now: Instant) -> bool {
        self.is_leader && self.leader(now).is_some()
    }

    /// See [`Raft::staleness`].
    fn staleness(&self, now: Instant) -> Duration {
        if self.is_leader {
            return self.contact_age(now);
        }
        self.current_at.map_or(Raft::UNKNOWN_STALENESS, |at| now.since(at))
    }

    fn contact_age(&self, now: Instant) -> Duration {
        match self.is_leader {
            true if self.is_outdated(now) => now.since(self.lease_until),
            true => Duration::ZERO,
            false => now.since(self.last_contact),
        }
    }

    /// Returns whether this server's lease expired more than an election timeout ago. If so, another server may have
    /// become the leader.
    fn is_outdated(&self, now: Instant) -> bool {
        self.lease_until != Instant::ZERO && self.lease_until + self.config.raft.election_timeout < now
    }

    fn raft_configuration(&self) -> operator::RaftConfiguration {
        let servers = self.members.servers.iter().map(|(id, server)| operator::RaftServer {
            id: *id,
            node: self.pool_view.names.get(id).cloned(),
            address: server.address,
            leader: self.status.leader == Some(*id),
            voter: server.voter,
        });
        operator::RaftConfiguration { servers: servers.collect(), index: self.members_index }
    }

    /// Returns the replicated state, for statistics.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the configuration, including the tokens that were set after the agent started.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the raft configuration, which is empty on a client agent.
    #[must_use]
    pub const fn servers(&self) -> &Arc<Configuration> {
        &self.members
    }

    /// Returns the release that a server of this datacenter advertises, such as `0.5.0`.
    #[must_use]
    pub fn release_of(&self, server: PeerId) -> Option<&str> {
        self.pool_view.server_tags.get(&server)?.get(BUILD_TAG)?.split_whitespace().next()
    }

    /// Returns the index of the last log entry in this view.
    #[must_use]
    pub fn index(&self) -> Index {
        self.store.index()
    }

    /// Returns whether this agent has announced that it leaves the cluster.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        use crate::api::agent::MemberStatus::{Leaving, Left};
        matches!(self.pool_view.member.status, Leaving | Left)
    }

    pub(crate) fn agent_info(&self, now: Instant) -> AgentInfo {
        AgentInfo {
            member: self.pool_view.member.clone(),
            config: self.config.settings.clone(),
            coordinate: self.pool_view.coordinate.clone(),
            stats: self.stats(now),
        }
    }

    /// Formats the last contact with the leader as Consul does: `0` on the leader, `never`, or the elapsed time.
    fn last_contact_text(&self, now: Instant) -> String {
        match self.contact_age(now) {
            Duration::ZERO if self.is_leader => "0".to_owned(),
            _ if !self.is_leader && self.last_contact == Instant::ZERO => "never".to_owned(),
            age => format!("{age:?}"),
        }
    }

    fn members_text(&self) -> String {
        let servers = self.members.servers.iter().map(|(id, server)| {
            let suffrage = if server.voter { "Voter" } else { "Nonvoter" };
            format!("{{Suffrage:{suffrage} ID:{} Address:{}}}", id.0, server.address)
        });
        format!("[{}]", servers.collect::<Vec<_>>().join(" "))
    }

    fn stats(&self, now: Instant) -> BTreeMap<String, Section> {
        let Counts { services, checks, ttls, monitors, .. } = self.statistics.registered;
        let agent = [("check_monitors", monitors), ("check_ttls", ttls), ("checks", checks), ("services", services)]
            .map(|(name, count)| (name, count.to_string()));
        let build = [
            ("prerelease", String::new()),
            ("version", self.config.settings.version.clone()),
            ("revision", self.config.settings.revision.clone()),
        ];
        let mut stats = BTreeMap::from([
            ("agent".to_owned(), section(&agent)),
            ("peers".to_owned(), section(&[("dropped_messages", self.statistics.dropped.to_string())])),
            ("build".to_owned(), section(&build)),
            // Advertises that this agent can collect the output of remote commands. See `exec/collector.rs`.
            ("exec".to_owned(), section(&[("collects", "true".to_owned())])),
            ("serf_lan".to_owned(), self.pool_view.lan.clone()),
        ]);
        stats.extend(self.cluster_stats().map(|section| ("cluster".to_owned(), section)));
        if let Some(cause) = &self.statistics.sync_failure {
            stats.insert("catalog".to_owned(), section(&[("sync_failure", cause.to_string())]));
        }
        if let Some(addresses) = &self.statistics.blocked_ports {
            stats.entry("peers".to_owned()).or_default().insert("blocked_ports".to_owned(), addresses.to_string());
        }
        stats.extend(self.pool_view.wan.clone().map(|wan| ("serf_wan".to_owned(), wan)));
        let consul = if self.config.server {
            stats.insert("raft".to_owned(), self.raft_stats(now));
            section(&[
                ("leader", self.is_leader.to_string()),
                ("leader_addr", self.leader(now).map_or_default(|address| address.to_string())),
                ("bootstrap", self.config.settings.bootstrap.to_string()),
                ("server", "true".to_owned()),
                ("known_datacenters", self.pool_view.datacenters.len().to_string()),
            ])
        } else {
            let known = self.pool_view.live_servers.to_string();
            section(&[("known_servers", known), ("server", "false".to_owned())])
        };
        stats.insert("consul".to_owned(), consul);
        stats
    }

    fn raft_stats(&self, now: Instant) -> Section {
        let Status { role, term, commit, applied, last, durable, .. } = self.status;
        let snapshot = self.statistics.snapshot.unwrap_or_default();
        section(&[
            ("state", role[..1].to_ascii_uppercase() + &role[1..]),
            ("term", term.to_string()),
            ("commit_index", commit.to_string()),
            ("applied_index", applied.to_string()),
            ("last_log_index", last.index.to_string()),
            ("last_log_term", last.term.to_string()),
            ("durable_index", durable.to_string()),
            ("fsm_pending", "0".to_owned()),
            ("last_contact", self.last_contact_text(now)),
            ("last_snapshot_index", snapshot.index.to_string()),
            ("last_snapshot_term", snapshot.term.to_string()),
            ("latest_configuration", self.members_text()),
            ("latest_configuration_index", self.members_index.to_string()),
            ("protocol_version", PROTOCOL_VERSION.to_owned()),
            ("protocol_version_max", PROTOCOL_VERSION.to_owned()),
            ("protocol_version_min", PROTOCOL_VERSION.to_owned()),
            ("protocol_in_force", self.store.protocol().to_string()),
            ("snapshot_version_max", SNAPSHOT_VERSION.to_owned()),
            ("snapshot_version_min", SNAPSHOT_VERSION.to_owned()),
            ("num_peers", self.members.voter_count().saturating_sub(1).to_string()),
        ])
    }
}

fn section(rows: &[(&str, String)]) -> Section {
    rows.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
}

/// The raft protocol version shown in the statistics. Servers are identified by their IDs, as in Consul's version 3.
const PROTOCOL_VERSION: &str = "3";

/// The snapshot format version shown in the statistics.
const SNAPSHOT_VERSION: &str = "1";

/// Returns the staleness beyond which a server is unready, and loses its client agents to a current one.
pub(crate) fn staleness_limit(config: &Config) -> Duration {
    let limit = config.raft.election_timeout.min(Duration::from_secs(2));
    limit.max(config.raft.heartbeat_interval * 2)
}

/// Returns whether only a server that has the cluster's state may answer a request. An empty server's own raft
/// configuration is exempt, because operators need it to see why there is no leader.
pub(crate) fn needs_state(config: &Config, request: &Request) -> bool {
    match request {
        Request::Operator(operator::Request::RaftConfiguration { .. }) => config.acl.is_on(),
        Request::Acl(_) => true,
        _ => request.read_options().is_some() || authorize::needs_token(config, request),
    }
}

/// Returns whether a server may answer a read immediately in this consistency mode, without first confirming its
/// leadership with a quorum.
pub(crate) fn is_certain(consistency: Consistency, now: Instant, lease_until: Instant) -> bool {
    match consistency {
        Consistency::Stale => true,
        Consistency::Default => now < lease_until,
        // A sole voter is a quorum by itself, so its lease never expires.
        Consistency::Consistent => lease_until == Instant::NEVER,
    }
}
