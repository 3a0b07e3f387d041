//! The table of all metrics. Metrics that also exist in Consul keep Consul's name and kind, and report times in
//! milliseconds. The other metrics follow Prometheus' naming conventions, and report times in seconds.

use lictor_core::agent::Operation;
use lictor_core::api::operator::ServerHealth;
use lictor_core::status;
use lictor_http::{Connections, Served};
use lictor_runtime::statistics::{CHECK_STATES, MEMBER_STATES, Pool, Replication};
use lictor_runtime::timer::Times;
use lictor_runtime::tls::Issued;

use super::readings::Readings;
use crate::version::{REVISION, VERSION};
use Kind::{Counter, Gauge, Histogram, Summary};

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Gauge,
    Counter,
    Summary,
    Histogram,
}

/// The definition of one metric.
#[derive(Debug)]
pub(super) struct Metric {
    pub(super) kind: Kind,
    /// The dotted name, as used by JSON, statsd and `prefix_filter`.
    pub(super) name: &'static str,
    /// The label names, separated by spaces.
    labels: &'static str,
    read: fn(&Readings<'_>) -> Vec<Series>,
    /// The description for users.
    pub(super) help: &'static str,
}

/// One time series of a metric at one moment.
#[derive(Clone, Debug)]
pub(super) struct Series {
    /// Values of the metric's labels.
    pub(super) labels: Vec<String>,
    pub(super) value: Value,
}

/// Value of a time series.
#[derive(Clone, Debug)]
pub(super) enum Value {
    Number(f64),
    Times(Times),
}

/// All metrics at one point in time. A metric has no series if it does not apply to this agent. For example, a follower
/// has no series for the leader's metrics.
pub(super) type Snapshot = Vec<(&'static Metric, Vec<Series>)>;

/// All metrics, grouped by subject.
#[rustfmt::skip]
static SUBJECTS: &[(&str, &[Metric])] = &[
    ("Servers", &[
        row(Gauge, "consul.server.isLeader", "", |r| maybe(r.agent.raft.map(|_| r.agent.health.is_some())),
            "1 on the leader, 0 on other servers."),
        row(Gauge, "lictor.raft.has_leader", "", |r| maybe(r.agent.raft.map(|raft| raft.leader.is_some())),
            "1 if this server knows the current leader."),
        row(Counter, "consul.raft.state.candidate", "", |r| of_server(r, r.agent.totals.campaigns),
            "Number of elections that this server has started."),
        row(Counter, "consul.raft.state.leader", "", |r| of_server(r, r.agent.totals.elections_won),
            "Number of elections that this server has won."),
        row(Counter, "consul.raft.state.follower", "", |r| of_server(r, r.agent.activity.became_follower),
            "Number of times that this server has become a follower, including at startup."),
        row(Gauge, "lictor.raft.term", "", |r| maybe(r.agent.raft.map(|raft| raft.term.0)),
            "Current raft term."),
        row(Gauge, "lictor.wan.unreachable_datacenters", "", |r| of_server(r, r.findings.count(status::Kind::Datacenter)),
            "Number of known remote datacenters in which this server sees no live server."),
        row(Gauge, "lictor.cluster.refused_agents", "", |r| one(r.agent.view.identity().refusals.len()),
            "Number of recent conflicts with agents of other clusters."),
        row(Gauge, "lictor.cluster.blocked_ports", "", |r| one(r.findings.count(status::Kind::GossipPort) + r.findings.count(status::Kind::ServerPort)),
            "Number of this agent's warnings about a blocked gossip or server port."),
        row(Gauge, "lictor.cluster.lossy_paths", "", |r| of_server(r, r.findings.count(status::Kind::LargePackets)),
            "Number of servers that receive this server's small packets, but not its large ones."),
        row(Gauge, "lictor.cluster.wrong_clock", "", |r| one(r.findings.count(status::Kind::Clock)),
            "1 while this agent's wall clock is more than a minute from the rest of the datacenter."),
    ]),
    ("Health of the servers (leader only)", &[
        row(Gauge, "consul.autopilot.healthy", "", |r| maybe(r.agent.health.as_ref().map(|health| health.healthy)),
            "1 if autopilot considers all servers healthy."),
        row(Gauge, "consul.autopilot.failure_tolerance", "", |r| maybe(r.agent.health.as_ref().map(|health| health.failure_tolerance)),
            "Number of additional voters that can fail while the cluster still accepts writes."),
        row(Gauge, "lictor.raft.follower.healthy", "follower id", |r| followers(r, |follower, _| follower.healthy),
            "1 if autopilot considers the follower healthy."),
        row(Gauge, "lictor.raft.follower.lag_entries", "follower id", |r| followers(r, |follower, last| last.saturating_sub(follower.last_index.0)),
            "Number of the leader's log entries that the follower has not written to disk."),
        row(Gauge, "lictor.raft.follower.last_contact_seconds", "follower id", |r| followers(r, |follower, _| follower.last_contact.as_secs_f64()),
            "Time since the follower last responded."),
        row(Summary, "consul.raft.leader.lastContact", "", |r| of_server(r, r.agent.contacts.clone()),
            "Time since each follower last responded, sampled once a second."),
    ]),
    ("Replication", &[
        row(Counter, "consul.raft.replication.appendEntries.logs", "peer_id", |r| replication(r, |to| to.entries),
            "Number of log entries that this leader has sent to the follower."),
        row(Summary, "consul.raft.replication.appendEntries.rpc", "peer_id", |r| replication(r, |to| to.appends.clone()),
            "Round-trip time of an append request (sampled)."),
        row(Summary, "consul.raft.replication.heartbeat", "peer_id", |r| replication(r, |to| to.heartbeats.clone()),
            "Round-trip time of a heartbeat."),
        row(Summary, "consul.raft.rpc.appendEntries", "", |r| of_server(r, r.agent.activity.appends.clone()),
            "Time that this follower took to reply to an append request."),
        row(Summary, "consul.raft.rpc.appendEntries.storeLogs", "", |r| of_server(r, r.agent.activity.storing.clone()),
            "Time that this follower took to write and sync a batch of entries."),
        row(Summary, "consul.raft.rpc.appendEntries.processLogs", "", |r| of_server(r, r.agent.activity.applying.clone()),
            "Time that this follower took to apply a batch of entries."),
        row(Summary, "consul.raft.rpc.processHeartbeat", "", |r| of_server(r, r.agent.activity.heartbeats.clone()),
            "Time that this follower took to reply to a heartbeat."),
    ]),
    ("Log and disk", &[
        row(Counter, "consul.raft.apply", "", |r| of_server(r, r.agent.totals.proposals),
            "Number of log entries that this server has appended as the leader."),
        row(Gauge, "consul.raft.last_index", "", |r| maybe(r.agent.raft.map(|raft| raft.last.index.0)),
            "Index of the last log entry."),
        row(Gauge, "lictor.raft.commit_index", "", |r| maybe(r.agent.raft.map(|raft| raft.commit.0)),
            "Index of the last committed entry."),
        row(Gauge, "consul.raft.applied_index", "", |r| maybe(r.agent.raft.map(|raft| raft.applied.0)),
            "Index of the last applied entry."),
        row(Summary, "consul.raft.commitTime", "", |r| of_server(r, r.agent.commits.clone()),
            "Time that this leader took to commit an entry (sampled)."),
        row(Histogram, "lictor.raft.commit_duration_seconds", "", |r| of_server(r, r.agent.commits.clone()),
            "Time that this leader took to commit an entry (sampled)."),
        row(Summary, "consul.raft.leader.dispatchLog", "", |r| of_server(r, r.agent.writes.clone()),
            "Time to write and sync a batch of log entries, also on followers (sampled)."),
        row(Histogram, "lictor.disk.write_duration_seconds", "", |r| of_server(r, r.agent.writes.clone()),
            "Time to write and sync a batch of log entries (sampled)."),
        row(Counter, "lictor.raft.snapshots_total", "event", snapshots,
            "Number of raft snapshots that this server has `taken`, `sent` or `installed`."),
        row(Gauge, "lictor.raft.snapshot_failing", "", |r| of_server(r, r.findings.count(status::Kind::RaftSnapshot)),
            "1 while the server's disk has no room for a raft snapshot."),
        row(Gauge, "lictor.disk.full", "", |r| of_server(r, r.agent.totals.is_disk_full || r.findings.is_failing(status::Kind::WritesRefused)),
            "1 while the server refuses log entries for lack of disk space or inodes."),
        row(Gauge, "lictor.disk.free_bytes", "", |r| maybe(r.disk.map(|disk| disk.free_bytes)),
            "Free space on the data directory's file system."),
        row(Gauge, "lictor.disk.size_bytes", "", |r| maybe(r.disk.map(|disk| disk.size_bytes)),
            "Size of the data directory's file system."),
        row(Gauge, "lictor.disk.free_inodes", "", |r| maybe(r.disk.filter(|disk| disk.inodes > 0).map(|disk| disk.free_inodes)),
            "Number of free inodes on that file system. Absent if it has no such limit."),
        row(Gauge, "lictor.disk.inodes", "", |r| maybe(r.disk.map(|disk| disk.inodes).filter(|inodes| *inodes > 0)),
            "Total number of inodes on that file system."),
    ]),
    ("State store (servers only)", &[
        row(Gauge, "consul.state.nodes", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.nodes)),
            "Number of nodes in the catalog."),
        row(Gauge, "consul.state.services", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.services)),
            "Number of distinct service names in the catalog."),
        row(Gauge, "consul.state.service_instances", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.instances)),
            "Number of service instances in the catalog."),
        row(Gauge, "consul.consul.state.nodes", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.nodes)),
            "Consul 1.10's name for `consul.state.nodes`."),
        row(Gauge, "consul.consul.state.services", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.services)),
            "Consul 1.10's name for `consul.state.services`."),
        row(Gauge, "consul.consul.state.service_instances", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.instances)),
            "Consul 1.10's name for `consul.state.service_instances`."),
        row(Gauge, "lictor.catalog.checks", "state", |r| by(CHECK_STATES, r.catalog.iter().flat_map(|all| all.checks)),
            "Number of `passing`, `warning` and `critical` checks in the catalog."),
        row(Gauge, "consul.state.kv_entries", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.keys)),
            "Number of keys."),
        row(Gauge, "lictor.store.bytes", "table", |r| each(r.catalog.iter().flat_map(|all| all.sizes.tables()).map(|(name, bytes)| ([name], bytes))),
            "Estimated memory of the stored data."),
        row(Gauge, "lictor.store.quota_bytes", "", |r| maybe(r.agent.view.quota().map(|quota| quota.bytes)),
            "Quota for the stored data while this server leads."),
        row(Gauge, "lictor.store.quota_used_ratio", "", |r| maybe(r.agent.view.quota().zip(r.catalog).map(|(quota, all)| all.sizes.charged() as f64 / quota.bytes.max(1) as f64)),
            "Fraction of the quota that the stored data uses. New keys are refused at 1."),
        row(Gauge, "lictor.store.tombstones", "", |r| maybe(r.catalog.map(|all| all.tombstones)),
            "Number of tombstones, which record the indexes of deletions."),
        row(Gauge, "lictor.store.sessions", "", |r| maybe(r.catalog.map(|all| all.sessions)),
            "Number of sessions."),
        row(Gauge, "consul.session_ttl.active", "", |r| maybe(r.agent.health.as_ref().and(r.catalog).map(|all| all.sessions_with_ttl)),
            "Number of sessions that have a TTL. Reported only by the leader."),
        row(Gauge, "lictor.store.tokens", "", |r| maybe(r.catalog.map(|all| all.tokens)),
            "Number of ACL tokens."),
        row(Counter, "lictor.acl.replication_failures_total", "", |r| one(r.agent.totals.replication_failures),
            "Number of this leader's failures to replicate ACL tokens."),
        row(Gauge, "lictor.acl.replication_failing", "", |r| of_server(r, r.findings.count(status::Kind::Replication)),
            "1 while this server's ACL replica is frozen or stale, or its replication fails or lacks a token."),
    ]),
    ("Local services and checks", &[
        row(Gauge, "lictor.services", "", |r| one(r.agent.services),
            "Number of services on this agent."),
        row(Gauge, "lictor.checks", "state", |r| by(CHECK_STATES, r.agent.checks),
            "Number of `passing`, `warning` and `critical` checks on this agent."),
        row(Gauge, "lictor.catalog.in_sync", "", |r| one(r.agent.is_in_sync),
            "1 if the catalog is in sync with this agent's services and checks."),
    ]),
    ("Gossip", &[
        row(Gauge, "consul.members.servers", "datacenter", |r| of_datacenter(r, Some(r.agent.lan.live_servers)),
            "Number of live servers in this datacenter."),
        row(Gauge, "consul.members.clients", "datacenter", |r| of_datacenter(r, Some(r.agent.lan.members[0] - r.agent.lan.live_servers)),
            "Number of live client agents in this datacenter."),
        row(Gauge, "lictor.gossip.members", "pool state", |r| pools(r, |pool| by(MEMBER_STATES, pool.members)),
            "Number of `alive`, `leaving`, `left` and `failed` members in the pool `lan` or `wan`."),
        row(Counter, "consul.serf.member.join", "", |r| one(r.agent.totals.members_joined),
            "Number of times that a member joined or rejoined."),
        row(Counter, "consul.serf.member.update", "", |r| one(r.agent.totals.members_updated),
            "Number of times that a member changed its address or its tags."),
        row(Counter, "consul.serf.member.failed", "", |r| one(r.agent.totals.members_failed),
            "Number of times that a member failed."),
        row(Counter, "consul.serf.member.left", "", |r| one(r.agent.totals.members_left),
            "Number of times that a member left."),
        row(Counter, "consul.serf.events", "", |r| one(r.agent.totals.user_events),
            "Number of user events that this agent has received."),
        row(Gauge, "consul.memberlist.health.score", "", |r| one(u64::from(r.agent.lan.health)),
            "0 if this agent is healthy, and higher if gossip suggests that it is slow or has network problems."),
        row(Counter, "lictor.gossip.refutations_total", "", |r| one(r.agent.totals.refutations),
            "Number of times that this agent has refuted a report that it is suspect or failed."),
        row(Counter, "lictor.gossip.failed_probes_total", "pool", |r| pools(r, |pool| one(pool.counters.probes_failed)),
            "Number of unanswered probes."),
        row(Gauge, "lictor.gossip.queued_broadcasts", "pool", |r| pools(r, |pool| one(pool.queued)),
            "Number of user events, joins and leaves that are waiting to be broadcast."),
        row(Counter, "lictor.gossip.dropped_total", "pool reason", |r| pools(r, dropped),
            "Number of dropped gossip messages: `malformed`, a wrong `version`, `pool` or `key`, `unexpected` (such \
             as an unsolicited reply), or over a `limit`."),
        row(Counter, "lictor.rpc.dropped_total", "", |r| one(r.agent.totals.dropped_messages),
            "Number of dropped messages from agents: corrupt, of another protocol version, or of another cluster."),
    ]),
    ("HTTP", &[
        row(Counter, "lictor.http.requests_total", "method path status", |r| each(r.requests.responses.clone()),
            "Number of completed requests. `path` is an endpoint such as `v1_kv_`, or `other` for the web UI and \
             unknown paths."),
        row(Summary, "consul.api.http", "method path", |r| each(r.requests.durations.clone()),
            "Time until a response's headers are ready, including a blocking query's wait."),
        row(Histogram, "lictor.http.request_duration_seconds", "method path", |r| each(r.requests.durations.clone()),
            "Time until a response's headers are ready, including a blocking query's wait."),
        row(Counter, "lictor.http.refusals_total", "reason", refusals,
            "Number of rejected requests: `denied`, `unknown_token`, `too_large`, `overloaded`, `no_leader`, \
             `disk_full` (also for the storage quota), `not_upgraded` (a feature requires newer servers), or too \
             many `connections`."),
        row(Gauge, "lictor.http.connections", "", |r| maybe(r.connections.map(Connections::open)),
            "Number of open HTTP connections."),
        row(Gauge, "lictor.http.max_connections", "", |r| maybe(r.connections.map(Connections::current_limit)),
            "Limit on the number of open HTTP connections."),
        row(Gauge, "consul.rpc.queries_blocking", "", |r| one(r.agent.blocked_queries),
            "Number of blocking queries that are waiting on this agent."),
        row(Gauge, "lictor.open_calls", "", |r| one(r.agent.open_calls),
            "Number of requests in progress, including forwarded ones, but not waiting blocking queries."),
    ]),
    ("Writes (measured on the leader)", &[
        row(Summary, "consul.kvs.apply", "", |r| operation(r, Operation::Kv),
            "Time to write or delete a key."),
        row(Summary, "consul.txn.apply", "", |r| operation(r, Operation::Txn),
            "Time to apply a transaction that contains writes."),
        row(Summary, "consul.session.apply", "", |r| operation(r, Operation::Session),
            "Time to create or destroy a session."),
        row(Summary, "consul.session.renew", "", |r| operation(r, Operation::Renew),
            "Time to renew a session."),
        row(Summary, "consul.catalog.register", "", |r| operation(r, Operation::Register),
            "Time to apply a catalog registration, from an agent or the catalog API."),
        row(Summary, "consul.catalog.deregister", "", |r| operation(r, Operation::Deregister),
            "Time to apply a catalog deregistration."),
        row(Summary, "consul.acl.apply", "", |r| operation(r, Operation::Acl),
            "Time to apply a change to an ACL token, policy or role."),
    ]),
    ("ACL tokens and RPCs to servers", &[
        row(Summary, "consul.acl.ResolveToken", "", |r| one(r.agent.activity.token_resolutions.clone()),
            "Time to fetch a request's token from a server, or 0 for a known token. A server omits reads that it \
             answers immediately."),
        row(Counter, "consul.acl.token.cache_hit", "", |r| count(r, Operation::TokenKnown),
            "Number of token lookups that this agent answered itself."),
        row(Counter, "consul.acl.token.cache_miss", "", |r| count(r, Operation::TokenFetched),
            "Number of token lookups that needed a server."),
        row(Counter, "consul.client.rpc", "", |r| count(r, Operation::Rpc),
            "Number of RPCs that this agent has sent to servers, including forwarded requests."),
        row(Counter, "consul.client.rpc.failed", "", |r| count(r, Operation::RpcFailed),
            "Number of RPCs that reached no server or leader, or were not committed."),
        row(Counter, "consul.client.rpc.exceeded", "", |r| count(r, Operation::RpcExceeded),
            "Number of RPCs that exceeded a limit on rates, requests in progress or uncommitted writes."),
        row(Counter, "consul.rpc.request", "", |r| one(r.agent.activity.rpc_requests),
            "Number of RPCs that this server has received from other agents."),
        row(Counter, "consul.rpc.query", "", |r| one(r.agent.activity.rpc_queries),
            "Number of reads that this server has received. Reads by its own clients are estimated at high rates."),
        row(Counter, "consul.rpc.rate_limit.exceeded", "limit_type mode", rates_exceeded,
            "Number of requests above `limits.request_limits`. `limit_type` is `global/read` or `global/write`, and \
             `mode` is `enforcing` or `permissive`."),
    ]),
    ("DNS", &[
        row(Counter, "lictor.dns.questions_total", "kind code", |r| each(r.dns.all().into_iter().map(|(kind, code, count)| ([kind, code], count))),
            "Number of DNS queries. The kind is `node`, `service`, `query` (a prepared query), `reverse`, `domain` \
             (the domain itself), `elsewhere` (outside the domain) or `malformed`."),
        row(Summary, "consul.dns.domain_query", "node", |r| of_node(r, r.dns.own.read()),
            "Time to answer a query in the agent's domain. `node` is this agent's name."),
        row(Summary, "consul.dns.ptr_query", "node", |r| of_node(r, r.dns.reverse.read()),
            "Time to answer a reverse lookup."),
        row(Histogram, "lictor.dns.question_duration_seconds", "domain",
            |r| by(["own", "reverse", "elsewhere"], [r.dns.own.read(), r.dns.reverse.read(), r.dns.elsewhere.read()]),
            "Time to answer a DNS query. `domain` is `own`, `reverse` or `elsewhere`."),
    ]),
    ("Certificates", &[
        row(Gauge, "lictor.tls.expiry_seconds", "certificate", expiries,
            "Time until the `agent`, `ca` or `https` certificate expires, or 0 afterwards."),
        row(Gauge, "lictor.tls.refused", "certificate", |r| by(["own", "peer"], [r.findings.inspection.is_refused, r.findings.inspection.refuses_peer]),
            "1 while connections to another agent fail because of this agent's (`own`) or the `peer`'s certificate."),
        row(Gauge, "lictor.auto_encrypt.failing", "", |r| maybe(r.issued.map(|_| r.findings.count(status::Kind::AutoEncrypt))),
            "1 if this client agent's last request for a certificate failed."),
        row(Gauge, "lictor.auto_encrypt.expiry_seconds", "", |r| maybe(r.issued.map(|issued| issued.time_left().as_secs())),
            "Time until the certificate from `auto_encrypt.tls` expires, or 0 without a valid one."),
        row(Counter, "lictor.auto_encrypt.failures_total", "", |r| maybe(r.issued.map(Issued::failures)),
            "Number of times that this client agent asked every known server for a certificate and received none."),
    ]),
    ("Audit log", &[
        row(Counter, "lictor.audit.records_total", "", |r| maybe(r.audit.as_ref().map(|audit| audit.written)),
            "Number of lines written to the audit log."),
        row(Counter, "lictor.audit.lost_records_total", "", |r| maybe(r.audit.as_ref().map(|audit| audit.lost)),
            "Number of audit records that a full queue has dropped."),
        row(Gauge, "lictor.audit.queued_bytes", "", |r| maybe(r.audit.as_ref().map(|audit| audit.queued_bytes)),
            "Size of the audit records that are not yet on disk."),
        row(Gauge, "lictor.audit.failing", "", |r| maybe(r.audit.as_ref().map(|audit| audit.failure.is_some())),
            "1 while the audit log cannot be written or its disk is too slow."),
        row(Gauge, "lictor.audit.rotation_failing", "",
            |r| maybe(r.audit.as_ref().map(|audit| audit.rotation_failure.is_some())),
            "1 while the audit log is written but cannot be rotated."),
    ]),
    ("Scheduled snapshots (servers only)", &[
        row(Gauge, "lictor.backup.age_seconds", "", |r| maybe(r.backups.and_then(|backups| backups.age()).map(|age| age.as_secs_f64())),
            "Age of the datacenter's newest verified scheduled snapshot. Absent until one exists."),
        row(Gauge, "lictor.backup.overdue", "", |r| maybe(r.backups.map(|backups| backups.is_overdue())),
            "1 if the newest scheduled snapshot is older than two intervals."),
        row(Gauge, "lictor.backup.failing", "", |r| maybe(r.backups.map(|backups| backups.is_failing)),
            "1 if a scheduled snapshot has failed or stalled on this server and no server has saved a newer one \
             since."),
        row(Counter, "lictor.backup.attempts_total", "result", |r| by(["saved", "failed"], r.backups.iter().flat_map(|all| [all.saved, all.failed])),
            "Number of this server's `saved` and `failed` scheduled snapshots."),
    ]),
    ("Process", &[
        row(Gauge, "lictor.build_info", "version revision", |_| each([([VERSION, REVISION], true)]),
            "Always 1. The labels show the version and revision of the binary."),
        row(Gauge, "process.start_time_seconds", "", |r| one(r.process.start_seconds),
            "Start time of the agent, in seconds since the Unix epoch."),
        row(Counter, "process.cpu_seconds_total", "", |r| one(r.process.cpu_seconds),
            "CPU time that the process has used."),
        row(Gauge, "process.resident_memory_bytes", "", |r| maybe(r.process.resident_bytes),
            "Resident memory size."),
        row(Gauge, "process.virtual_memory_bytes", "", |r| maybe(r.process.virtual_bytes),
            "Virtual memory size."),
        row(Gauge, "process.threads", "", |r| maybe(r.process.threads),
            "Number of threads."),
        row(Gauge, "process.open_fds", "", |r| maybe(r.process.open_files),
            "Number of open file descriptors."),
        row(Gauge, "process.max_fds", "", |r| maybe(r.process.max_files),
            "Maximum number of open file descriptors."),
    ]),
];

const fn row(
    kind: Kind,
    name: &'static str,
    labels: &'static str,
    read: fn(&Readings<'_>) -> Vec<Series>,
    help: &'static str,
) -> Metric {
    Metric { kind, name, labels, read, help }
}

impl Metric {
    /// Returns the names of the labels.
    pub(super) fn labels(&self) -> impl Iterator<Item = &'static str> {
        self.labels.split_whitespace()
    }
}

/// Computes all metrics from the readings.
pub(super) fn read(readings: &Readings<'_>) -> Snapshot {
    let snapshot: Snapshot = all().map(|metric| (metric, (metric.read)(readings))).collect();
    let fits = |metric: &Metric, series: &Series| {
        series.labels.len() == metric.labels().count()
            && matches!(metric.kind, Gauge | Counter) == matches!(series.value, Value::Number(_))
    };
    debug_assert!(snapshot.iter().all(|(metric, all)| all.iter().all(|series| fits(metric, series))), "{snapshot:?}");
    snapshot
}

fn all() -> impl Iterator<Item = &'static Metric> {
    SUBJECTS.iter().flat_map(|(_, metrics)| *metrics)
}

macro_rules! values {
    ($($type:ty: |$value:ident| $converted:expr;)+) => { $(
        impl From<$type> for Value {
            fn from($value: $type) -> Self {
                $converted
            }
        }
    )+ };
}
values! {
    f64: |number| Self::Number(number);
    u64: |number| Self::Number(number as f64);
    usize: |number| Self::Number(number as f64);
    bool: |holds| Self::Number(holds.into());
    Times: |times| Self::Times(times);
}

/// Creates one series for each `(labels, value)` pair.
fn each<L: Into<String>, V: Into<Value>, const N: usize>(all: impl IntoIterator<Item = ([L; N], V)>) -> Vec<Series> {
    all.into_iter()
        .map(|(labels, value)| Series { labels: labels.map(Into::into).into(), value: value.into() })
        .collect()
}

/// Creates the series of a metric that has a single label, by pairing `labels` with `values`.
fn by<V: Into<Value>, const N: usize>(labels: [&str; N], values: impl IntoIterator<Item = V>) -> Vec<Series> {
    each(labels.into_iter().map(|label| [label]).zip(values))
}

fn one(value: impl Into<Value>) -> Vec<Series> {
    vec![Series { labels: Vec::new(), value: value.into() }]
}

fn maybe(value: Option<impl Into<Value>>) -> Vec<Series> {
    value.map_or_default(one)
}

fn of_server(readings: &Readings<'_>, value: impl Into<Value>) -> Vec<Series> {
    maybe(readings.agent.raft.map(|_| value))
}

fn of_datacenter(readings: &Readings<'_>, value: Option<usize>) -> Vec<Series> {
    by([readings.agent.view.config().datacenter.as_str()], value)
}

fn of_node(readings: &Readings<'_>, times: Times) -> Vec<Series> {
    by([readings.agent.view.config().name.as_str()], [times])
}

fn operation(readings: &Readings<'_>, operation: Operation) -> Vec<Series> {
    one(readings.agent.activity.of(operation))
}

fn count(readings: &Readings<'_>, operation: Operation) -> Vec<Series> {
    one(readings.agent.activity.of(operation).histogram.get_sample_count())
}

fn rates_exceeded(readings: &Readings<'_>) -> Vec<Series> {
    let series = |(is_write, is_enforced): (bool, bool)| {
        let labels = [
            if is_write { "global/write" } else { "global/read" },
            if is_enforced { "enforcing" } else { "permissive" },
        ];
        let times = readings.agent.activity.of(Operation::RateExceeded { is_write, is_enforced });
        (labels, times.histogram.get_sample_count())
    };
    each([(false, true), (false, false), (true, true), (true, false)].map(series))
}

/// Creates one series for each follower to which this leader replicates.
fn replication<V: Into<Value>>(readings: &Readings<'_>, value: fn(&Replication) -> V) -> Vec<Series> {
    each(readings.agent.activity.replication.iter().map(|(id, follower)| ([id.0.to_string()], value(follower))))
}

/// Creates one series for each follower of this leader. `value` receives the follower's health and the leader's last
/// log index. Each series is labelled with the follower's name and ID, because a server and its replacement may have
/// the same name.
fn followers<V: Into<Value>>(readings: &Readings<'_>, value: fn(&ServerHealth, u64) -> V) -> Vec<Series> {
    let last = readings.agent.raft.map_or(0, |raft| raft.last.index.0);
    let followers = readings.agent.health.iter().flat_map(|health| &health.servers).filter(|server| !server.leader);
    each(followers.map(|follower| {
        let name = follower.node.clone().unwrap_or_else(|| follower.address.to_string());
        ([name, follower.id.0.to_string()], value(follower, last))
    }))
}

/// Calls `read` for the LAN pool and the WAN pool, and returns the resulting metric series. Each series gets the pool's
/// name as its first label.
fn pools(readings: &Readings<'_>, read: fn(&Pool) -> Vec<Series>) -> Vec<Series> {
    let mut all = Vec::new();
    for (name, pool) in [("lan", Some(&readings.agent.lan)), ("wan", readings.agent.wan.as_ref())] {
        for mut series in pool.map_or_default(read) {
            series.labels.insert(0, name.to_owned());
            all.push(series);
        }
    }
    all
}

fn snapshots(readings: &Readings<'_>) -> Vec<Series> {
    let totals = readings.agent.raft.map(|_| readings.agent.totals);
    let counts = totals.iter().flat_map(|all| [all.snapshots_taken, all.snapshots_sent, all.snapshots_installed]);
    by(["taken", "sent", "installed"], counts)
}

fn expiries(readings: &Readings<'_>) -> Vec<Series> {
    let status::Inspection { certificate, https_certificate, ca, time_of_day, .. } = readings.findings.inspection;
    let all = [("agent", certificate), ("https", https_certificate), ("ca", ca)].into_iter();
    each(all.filter_map(|(name, validity)| Some(([name], validity?.not_after.saturating_sub(time_of_day).as_secs()))))
}

fn dropped(Pool { counters, .. }: &Pool) -> Vec<Series> {
    each([
        (["malformed"], counters.malformed),
        (["version"], counters.version),
        (["pool"], counters.foreign),
        (["key"], counters.unencrypted + counters.encrypted + counters.undecryptable),
        (["unexpected"], counters.unexpected),
        (["limit"], counters.events_dropped + counters.members_refused + counters.overflowed),
    ])
}

fn refusals(readings: &Readings<'_>) -> Vec<Series> {
    let connections = by(["connections"], readings.connections.map(Connections::refused));
    [by(Served::REFUSALS, readings.requests.refusals), connections].concat()
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write as _;
    use std::fs;
    use std::path::{Path, PathBuf};
    use std::time::{Duration, Instant};

    use lictor_runtime::timer::Timer;

    use super::*;
    use crate::metrics::scrape;

    /// The marker line in the reference page. The generated tables start after this line.
    const MARK: &str =
        "<!-- From cli/agent/src/metrics/table.rs, by LICTOR_WRITE=1 cargo test -p lictor-agent reference -->\n";

    pub(in crate::metrics) fn named(name: &str) -> &'static Metric {
        all().find(|metric| metric.name == name).unwrap()
    }

    pub(in crate::metrics) fn series(labels: &[&str], value: impl Into<Value>) -> Series {
        Series { labels: labels.iter().map(|label| (*label).to_owned()).collect(), value: value.into() }
    }

    /// Returns the statistics of a timer that has recorded the given durations, in seconds. The samples are timestamped
    /// in the future, so that they do not expire during a slow test.
    pub(in crate::metrics) fn times(seconds: impl IntoIterator<Item = u64>) -> Times {
        let (timer, end) = (Timer::default(), Instant::now() + Duration::from_hours(1));
        seconds.into_iter().for_each(|seconds| timer.record(Duration::from_secs(seconds), end));
        timer.read()
    }

    fn docs(file: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(file)
    }

    #[test]
    fn reference_has_all_metrics() {
        let mut tables = String::new();
        for (subject, metrics) in SUBJECTS {
            write!(tables, "\n## {subject}\n\n| name and labels | kind | meaning |\n|---|---|---|\n").unwrap();
            for metric @ Metric { kind, name, help, .. } in *metrics {
                let dotted = if *kind == Histogram { String::new() } else { format!("<br>`{name}`") };
                let labels = metric.labels().collect::<Vec<_>>().join(",");
                let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
                let (name, kind) = (scrape::name(name), format!("{kind:?}").to_lowercase());
                writeln!(tables, "| `{name}{labels}`{dotted} | {kind} | {help} |").unwrap();
            }
        }
        let path = docs("reference/metrics.md");
        let page = fs::read_to_string(&path).unwrap();
        let (introduction, written) = page.split_once(MARK).unwrap();
        if std::env::var_os("LICTOR_WRITE").is_some() {
            fs::write(&path, [introduction, MARK, &tables].concat()).unwrap();
        } else {
            assert!(written == tables, "{} is out of date: run the command above its tables", path.display());
        }
    }

    #[test]
    fn guide_alerts_and_dashboard_use_only_existing_metrics() {
        let names: BTreeSet<String> = all().map(|metric| scrape::name(metric.name)).collect();
        assert_eq!(names.len(), all().count(), "two metrics have the same Prometheus name");
        for file in ["guide/monitoring.md", "guide/monitoring/alerts.yml", "guide/monitoring/dashboard.json"] {
            let text = fs::read_to_string(docs(file)).unwrap();
            assert!(!text.contains("consul_"), "{file} names a metric that `metrics_prefix` renames");
            let text = text.replace(".+_", "consul_");
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            for word in words.filter(|word| matches!(word.split_once('_'), Some(("consul" | "lictor" | "process", rest)) if !rest.is_empty())) {
                assert!(names.contains(word.trim_end_matches("_bucket")), "{file} names {word}");
            }
        }
    }
}
