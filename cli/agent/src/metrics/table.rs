//! The table of all metrics. A metric that Consul also has keeps Consul's name and kind, with times in milliseconds.
//! The other metrics follow Prometheus' naming conventions, with times in seconds.

use lictor_core::agent::Operation;
use lictor_core::api::operator::ServerHealth;
use lictor_http::{Connections, Served};
use lictor_runtime::statistics::{CHECK_STATES, MEMBER_STATES, Pool, Replication};
use lictor_runtime::timer::Times;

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

/// Row of the table.
#[derive(Debug)]
pub(super) struct Metric {
    pub(super) kind: Kind,
    /// The dotted name, as used by JSON, statsd and `prefix_filter`.
    pub(super) name: &'static str,
    /// Names of its labels, separated by spaces.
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

/// All metrics at one point in time. A metric that does not apply to this agent, such as a leader metric on a follower,
/// has no series.
pub(super) type Snapshot = Vec<(&'static Metric, Vec<Series>)>;

/// All metrics by subject.
#[rustfmt::skip]
static SUBJECTS: &[(&str, &[Metric])] = &[
    ("Servers", &[
        row(Gauge, "consul.server.isLeader", "", |r| maybe(r.agent.raft.map(|_| r.agent.health.is_some())),
            "1 on the leader, 0 on other servers."),
        row(Gauge, "lictor.raft.has_leader", "", |r| maybe(r.agent.raft.map(|raft| raft.leader.is_some())),
            "1 if this server knows a leader."),
        row(Gauge, "consul.autopilot.healthy", "", |r| maybe(r.agent.health.as_ref().map(|health| health.healthy)),
            "1 if all servers are healthy. Only the leader has it."),
        row(Gauge, "consul.autopilot.failure_tolerance", "", |r| maybe(r.agent.health.as_ref().map(|health| health.failure_tolerance)),
            "Voters that may fail before writes stop. Only the leader has it."),
        row(Gauge, "lictor.raft.follower.healthy", "follower id", |r| followers(r, |follower, _| follower.healthy),
            "1 if autopilot takes this follower for healthy. Only the leader has it."),
        row(Gauge, "lictor.raft.follower.lag_entries", "follower id", |r| followers(r, |follower, last| last.saturating_sub(follower.last_index.0)),
            "Entries of the leader's log that are not on this follower's disk. Only the leader has it."),
        row(Gauge, "lictor.raft.follower.last_contact_seconds", "follower id", |r| followers(r, |follower, _| follower.last_contact.as_secs_f64()),
            "Time since this follower last answered. Only the leader has it."),
        row(Summary, "consul.raft.leader.lastContact", "", |r| of_server(r, r.agent.contacts.clone()),
            "Times since followers last answered this leader, sampled once a second."),
        row(Counter, "consul.raft.state.candidate", "", |r| of_server(r, r.agent.totals.campaigns),
            "Elections that this server has begun."),
        row(Counter, "consul.raft.state.leader", "", |r| of_server(r, r.agent.totals.elections_won),
            "Elections that this server has won."),
        row(Counter, "consul.raft.state.follower", "", |r| of_server(r, r.agent.activity.became_follower),
            "Times that this server has become a follower, its start included."),
        row(Gauge, "lictor.raft.term", "", |r| maybe(r.agent.raft.map(|raft| raft.term.0)),
            "Current term."),
    ]),
    ("Replication", &[
        row(Counter, "consul.raft.replication.appendEntries.logs", "peer_id", |r| replication(r, |to| to.entries),
            "Entries that this leader has sent to a follower."),
        row(Summary, "consul.raft.replication.appendEntries.rpc", "peer_id", |r| replication(r, |to| to.appends.clone()),
            "Times from an append to the follower's reply. One append is timed at a time."),
        row(Summary, "consul.raft.replication.heartbeat", "peer_id", |r| replication(r, |to| to.heartbeats.clone()),
            "Times from a heartbeat to the follower's reply."),
        row(Summary, "consul.raft.rpc.appendEntries", "", |r| of_server(r, r.agent.activity.appends.clone()),
            "Times that this follower took to reply to an append."),
        row(Summary, "consul.raft.rpc.appendEntries.storeLogs", "", |r| of_server(r, r.agent.activity.storing.clone()),
            "Times until this follower's writes of the log were durable."),
        row(Summary, "consul.raft.rpc.appendEntries.processLogs", "", |r| of_server(r, r.agent.activity.applying.clone()),
            "Times of the batches in which this follower applied entries."),
        row(Summary, "consul.raft.rpc.processHeartbeat", "", |r| of_server(r, r.agent.activity.heartbeats.clone()),
            "Times that this follower took to reply to a heartbeat."),
    ]),
    ("Log and disk", &[
        row(Counter, "consul.raft.apply", "", |r| of_server(r, r.agent.totals.proposals),
            "Entries that this server has appended as the leader."),
        row(Gauge, "consul.raft.last_index", "", |r| maybe(r.agent.raft.map(|raft| raft.last.index.0)),
            "Last entry of the log."),
        row(Gauge, "lictor.raft.commit_index", "", |r| maybe(r.agent.raft.map(|raft| raft.commit.0)),
            "Last entry that is known to be committed."),
        row(Gauge, "consul.raft.applied_index", "", |r| maybe(r.agent.raft.map(|raft| raft.applied.0)),
            "Last entry that is applied to the store."),
        row(Summary, "consul.raft.commitTime", "", |r| of_server(r, r.agent.commits.clone()),
            "Times from a proposal to its commit, on the leader. One entry is timed at a time."),
        row(Histogram, "lictor.raft.commit_duration_seconds", "", |r| of_server(r, r.agent.commits.clone()),
            "Times from a proposal to its commit, on the leader."),
        row(Summary, "consul.raft.leader.dispatchLog", "", |r| of_server(r, r.agent.writes.clone()),
            "Times until a write of the log is durable, on any server. One write is timed at a time."),
        row(Histogram, "lictor.disk.write_duration_seconds", "", |r| of_server(r, r.agent.writes.clone()),
            "Times until a write of the log is durable."),
        row(Counter, "lictor.raft.snapshots_total", "event", snapshots,
            "Snapshots of the log that this server has `taken`, `sent` to a follower, or `installed` from a leader."),
        row(Gauge, "lictor.disk.full", "", |r| of_server(r, r.agent.totals.is_disk_full),
            "1 while the disk has no room for the log."),
        row(Gauge, "lictor.disk.free_bytes", "", |r| maybe(r.disk.map(|disk| disk.free_bytes)),
            "Free space of the file system that has the data directory."),
        row(Gauge, "lictor.disk.size_bytes", "", |r| maybe(r.disk.map(|disk| disk.size_bytes)),
            "Size of that file system."),
    ]),
    ("Store, on servers", &[
        row(Gauge, "consul.state.nodes", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.nodes)),
            "Nodes in the catalog."),
        row(Gauge, "consul.state.services", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.services)),
            "Names of services in the catalog."),
        row(Gauge, "consul.state.service_instances", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.instances)),
            "Instances of services in the catalog."),
        row(Gauge, "consul.consul.state.nodes", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.nodes)),
            "Nodes in the catalog, under the name in Consul 1.10."),
        row(Gauge, "consul.consul.state.services", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.services)),
            "Names of services, under the name in Consul 1.10."),
        row(Gauge, "consul.consul.state.service_instances", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.instances)),
            "Instances of services, under the name in Consul 1.10."),
        row(Gauge, "lictor.catalog.checks", "state", |r| by(CHECK_STATES, r.catalog.iter().flat_map(|all| all.checks)),
            "Checks in the catalog that are `passing`, `warning` or `critical`."),
        row(Gauge, "consul.state.kv_entries", "datacenter", |r| of_datacenter(r, r.catalog.map(|all| all.keys)),
            "Keys."),
        row(Gauge, "lictor.store.tombstones", "", |r| maybe(r.catalog.map(|all| all.tombstones)),
            "Deletions that are remembered, so that indexes never go backwards."),
        row(Gauge, "lictor.store.sessions", "", |r| maybe(r.catalog.map(|all| all.sessions)),
            "Sessions."),
        row(Gauge, "consul.session_ttl.active", "", |r| maybe(r.agent.health.as_ref().and(r.catalog).map(|all| all.sessions_with_ttl)),
            "Sessions with a TTL. Only the leader has it."),
        row(Gauge, "lictor.store.tokens", "", |r| maybe(r.catalog.map(|all| all.tokens)),
            "ACL tokens."),
        row(Counter, "lictor.acl.replication_failures_total", "", |r| one(r.agent.totals.replication_failures),
            "Failed attempts of this server, as the leader, to replicate the tokens of the primary datacenter."),
    ]),
    ("Services and checks of this agent", &[
        row(Gauge, "lictor.services", "", |r| one(r.agent.services),
            "Services that are registered with this agent."),
        row(Gauge, "lictor.checks", "state", |r| by(CHECK_STATES, r.agent.checks),
            "Checks of this agent that are `passing`, `warning` or `critical`."),
        row(Gauge, "lictor.catalog.in_sync", "", |r| one(r.agent.is_in_sync),
            "1 if the catalog has this agent's services and checks as they are."),
    ]),
    ("Gossip", &[
        row(Gauge, "consul.members.servers", "datacenter", |r| of_datacenter(r, Some(r.agent.lan.live_servers)),
            "Servers of this datacenter that are alive."),
        row(Gauge, "consul.members.clients", "datacenter", |r| of_datacenter(r, Some(r.agent.lan.members[0] - r.agent.lan.live_servers)),
            "Client agents of this datacenter that are alive."),
        row(Gauge, "lictor.gossip.members", "pool state", |r| pools(r, |pool| by(MEMBER_STATES, pool.members)),
            "Members of the pool `lan` or `wan` that are `alive`, `leaving`, `left` or `failed`."),
        row(Counter, "consul.serf.member.join", "", |r| one(r.agent.totals.members_joined),
            "Members that have joined or come back."),
        row(Counter, "consul.serf.member.update", "", |r| one(r.agent.totals.members_updated),
            "Members that have got other tags or another address."),
        row(Counter, "consul.serf.member.failed", "", |r| one(r.agent.totals.members_failed),
            "Members that have failed."),
        row(Counter, "consul.serf.member.left", "", |r| one(r.agent.totals.members_left),
            "Members that have left."),
        row(Counter, "consul.serf.events", "", |r| one(r.agent.totals.user_events),
            "User events for this agent."),
        row(Gauge, "consul.memberlist.health.score", "", |r| one(u64::from(r.agent.lan.health)),
            "How much this agent doubts its own network and speed: 0 is healthy."),
        row(Counter, "lictor.gossip.refutations_total", "", |r| one(r.agent.totals.refutations),
            "Times that others took this agent for failed."),
        row(Counter, "lictor.gossip.failed_probes_total", "pool", |r| pools(r, |pool| one(pool.counters.probes_failed)),
            "Probes of other members that nobody answered."),
        row(Gauge, "lictor.gossip.queued_broadcasts", "pool", |r| pools(r, |pool| one(pool.queued)),
            "User events and intents to join or leave that wait to be passed on."),
        row(Counter, "lictor.gossip.dropped_total", "pool reason", |r| pools(r, dropped),
            "Gossip that was dropped: `malformed`, of another `version` or `pool`, with another `key` or none, `unexpected`, or beyond a `limit`."),
        row(Counter, "lictor.rpc.dropped_total", "", |r| one(r.agent.totals.dropped_messages),
            "Invalid messages of other agents: of another version or cluster, or damaged."),
    ]),
    ("HTTP", &[
        row(Counter, "lictor.http.requests_total", "method path status", |r| each(r.requests.responses.clone()),
            "Requests that were answered. `path` is the route, such as `v1_kv_`. The web UI and unknown paths are `other`."),
        row(Summary, "consul.api.http", "method path", |r| each(r.requests.durations.clone()),
            "Times until the head of an answer, with the wait of blocking queries."),
        row(Histogram, "lictor.http.request_duration_seconds", "method path", |r| each(r.requests.durations.clone()),
            "Times until the head of an answer, with the wait of blocking queries."),
        row(Counter, "lictor.http.refusals_total", "reason", refusals,
            "Requests that were refused: `denied`, `unknown_token`, `too_large`, `overloaded`, `no_leader`, `disk_full`, `not_upgraded`, or too many `connections`."),
        row(Gauge, "lictor.http.connections", "", |r| maybe(r.connections.map(Connections::open)),
            "Open connections."),
        row(Gauge, "lictor.http.max_connections", "", |r| maybe(r.connections.map(Connections::limit)),
            "Limit of open connections."),
        row(Gauge, "consul.rpc.queries_blocking", "", |r| one(r.agent.blocked_queries),
            "Blocking queries that wait here for a change."),
        row(Gauge, "lictor.open_calls", "", |r| one(r.agent.open_calls),
            "Other calls without an answer, with those that wait for another agent."),
    ]),
    ("Writes, timed on the leader", &[
        row(Summary, "consul.kvs.apply", "", |r| operation(r, Operation::Kv),
            "Times of writes and deletions of keys."),
        row(Summary, "consul.txn.apply", "", |r| operation(r, Operation::Txn),
            "Times of transactions that write."),
        row(Summary, "consul.session.apply", "", |r| operation(r, Operation::Session),
            "Times to create or destroy a session."),
        row(Summary, "consul.session.renew", "", |r| operation(r, Operation::Renew),
            "Times to renew a session."),
        row(Summary, "consul.catalog.register", "", |r| operation(r, Operation::Register),
            "Times of registrations in the catalog, by agents or through the API."),
        row(Summary, "consul.catalog.deregister", "", |r| operation(r, Operation::Deregister),
            "Times of deregistrations."),
        row(Summary, "consul.acl.apply", "", |r| operation(r, Operation::Acl),
            "Times of changes to tokens, policies and roles."),
    ]),
    ("Tokens and calls to servers", &[
        row(Summary, "consul.acl.ResolveToken", "", |r| one(r.agent.activity.token_resolutions.clone()),
            "Times for which calls waited for their token to be resolved: 0 if this agent knew it. Reads that a server answers at once are not counted."),
        row(Counter, "consul.acl.token.cache_hit", "", |r| count(r, Operation::TokenKnown),
            "Tokens that were resolved from this agent's store or cache."),
        row(Counter, "consul.acl.token.cache_miss", "", |r| count(r, Operation::TokenFetched),
            "Tokens for which this agent had to ask a server."),
        row(Counter, "consul.client.rpc", "", |r| count(r, Operation::Rpc),
            "Calls that this agent has sent to a server, for itself or for its clients."),
        row(Counter, "consul.client.rpc.failed", "", |r| count(r, Operation::RpcFailed),
            "Calls that failed because no server or no leader answered, or the leader could not commit."),
        row(Counter, "consul.client.rpc.exceeded", "", |r| count(r, Operation::RpcExceeded),
            "Calls that were refused because of a limit on open calls or uncommitted data."),
    ]),
    ("DNS", &[
        row(Counter, "lictor.dns.questions_total", "kind code", |r| each(r.dns.all().into_iter().map(|(kind, code, count)| ([kind, code], count))),
            "Questions about a `node`, `service`, `query`, address (`reverse`), the `domain` or something `elsewhere`, and `malformed` ones, by response code."),
        row(Summary, "consul.dns.domain_query", "node", |r| of_node(r, r.dns.own.read()),
            "Times of questions about the agent's own domain."),
        row(Summary, "consul.dns.ptr_query", "node", |r| of_node(r, r.dns.reverse.read()),
            "Times of questions about the names of an address."),
        row(Histogram, "lictor.dns.question_duration_seconds", "domain",
            |r| by(["own", "reverse", "elsewhere"], [r.dns.own.read(), r.dns.reverse.read(), r.dns.elsewhere.read()]),
            "Times of questions about the agent's `own` domain, an address (`reverse`), or a name `elsewhere`."),
    ]),
    ("Process", &[
        row(Gauge, "lictor.build_info", "version revision", |_| each([([VERSION, REVISION], true)]),
            "Always 1."),
        row(Gauge, "process.start_time_seconds", "", |r| one(r.process.start_seconds),
            "Start of the agent, in seconds since 1970."),
        row(Counter, "process.cpu_seconds_total", "", |r| one(r.process.cpu_seconds),
            "Processor time."),
        row(Gauge, "process.resident_memory_bytes", "", |r| maybe(r.process.resident_bytes),
            "Memory in use."),
        row(Gauge, "process.virtual_memory_bytes", "", |r| maybe(r.process.virtual_bytes),
            "Address space."),
        row(Gauge, "process.threads", "", |r| maybe(r.process.threads),
            "Threads."),
        row(Gauge, "process.open_fds", "", |r| maybe(r.process.open_files),
            "Open file descriptors."),
        row(Gauge, "process.max_fds", "", |r| maybe(r.process.max_files),
            "Limit of open file descriptors."),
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

/// Creates one series for each pair of label values and value.
fn each<L: Into<String>, V: Into<Value>, const N: usize>(all: impl IntoIterator<Item = ([L; N], V)>) -> Vec<Series> {
    all.into_iter()
        .map(|(labels, value)| Series { labels: labels.map(Into::into).into(), value: value.into() })
        .collect()
}

/// Creates one series for each value of a single label.
fn by<V: Into<Value>, const N: usize>(labels: [&str; N], values: impl IntoIterator<Item = V>) -> Vec<Series> {
    each(labels.into_iter().map(|label| [label]).zip(values))
}

fn one(value: impl Into<Value>) -> Vec<Series> {
    vec![Series { labels: Vec::new(), value: value.into() }]
}

fn maybe(value: Option<impl Into<Value>>) -> Vec<Series> {
    value.map(one).unwrap_or_default()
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

/// Creates one series for each follower to which this leader replicates.
fn replication<V: Into<Value>>(readings: &Readings<'_>, value: fn(&Replication) -> V) -> Vec<Series> {
    each(readings.agent.activity.replication.iter().map(|(id, follower)| ([id.0.to_string()], value(follower))))
}

/// Creates one series for each follower of this leader. `value` also receives the last index of the leader's log. The
/// ID is a label, because a server and its replacement may have the same name.
fn followers<V: Into<Value>>(readings: &Readings<'_>, value: fn(&ServerHealth, u64) -> V) -> Vec<Series> {
    let last = readings.agent.raft.map_or(0, |raft| raft.last.index.0);
    let followers = readings.agent.health.iter().flat_map(|health| &health.servers).filter(|server| !server.leader);
    each(followers.map(|follower| {
        let name = follower.node.clone().unwrap_or_else(|| follower.address.to_string());
        ([name, follower.id.0.to_string()], value(follower, last))
    }))
}

/// Creates the series of each gossip pool, with the pool's name as the first label.
fn pools(readings: &Readings<'_>, read: fn(&Pool) -> Vec<Series>) -> Vec<Series> {
    let mut all = Vec::new();
    for (name, pool) in [("lan", Some(&readings.agent.lan)), ("wan", readings.agent.wan.as_ref())] {
        for mut series in pool.map(read).unwrap_or_default() {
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

    /// The line of the reference page after which the generated tables start.
    const MARK: &str =
        "<!-- From cli/agent/src/metrics/table.rs, by LICTOR_WRITE=1 cargo test -p lictor-agent reference -->\n";

    pub(in crate::metrics) fn named(name: &str) -> &'static Metric {
        all().find(|metric| metric.name == name).unwrap()
    }

    pub(in crate::metrics) fn series(labels: &[&str], value: impl Into<Value>) -> Series {
        Series { labels: labels.iter().map(|label| (*label).to_owned()).collect(), value: value.into() }
    }

    /// Returns operations with the given durations in seconds, which count as recent however slowly the test runs.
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
            write!(
                tables,
                "\n## {subject}\n\n| Prometheus | JSON, statsd | kind | labels | meaning |\n|---|---|---|---|---|\n"
            )
            .unwrap();
            for metric @ Metric { kind, name, help, .. } in *metrics {
                let dotted = if *kind == Histogram { String::new() } else { format!("`{name}`") };
                let labels = metric.labels().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(", ");
                let (name, kind) = (scrape::name(name), format!("{kind:?}").to_lowercase());
                writeln!(tables, "| `{name}` | {dotted} | {kind} | {labels} | {help} |").unwrap();
            }
        }
        let path = docs("reference/metrics.md");
        let page = fs::read_to_string(&path).unwrap();
        let (introduction, written) = page.split_once(MARK).unwrap();
        if std::env::var_os("LICTOR_WRITE").is_some() {
            fs::write(&path, [introduction, MARK, &tables].concat()).unwrap();
        } else {
            assert!(written == tables, "write {} anew: see the line above its tables", path.display());
        }
    }

    #[test]
    fn guide_alerts_and_dashboard_name_metrics_that_exist() {
        let names: BTreeSet<String> = all().map(|metric| scrape::name(metric.name)).collect();
        assert_eq!(names.len(), all().count(), "two metrics have one name");
        for file in ["guide/monitoring.md", "guide/monitoring/alerts.yml", "guide/monitoring/dashboard.json"] {
            let text = fs::read_to_string(docs(file)).unwrap();
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            for word in words.filter(|word| matches!(word.split_once('_'), Some(("consul" | "lictor" | "process", rest)) if !rest.is_empty())) {
                assert!(names.contains(word.trim_end_matches("_bucket")), "{file} names {word}");
            }
        }
    }
}
