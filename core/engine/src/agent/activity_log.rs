//! A server's record of recent activity: elections, restores, membership changes, health changes, locks and remote
//! execution jobs.
//!
//! The activity log observes the raft entries that the server applies. It is kept in memory only, and has no timers
//! and no outputs.
//!
//! A server that is catching up receives entries that are already committed, and cannot tell when they took effect.
//! These entries update the activity log's state but create no events.

mod job;
mod lock_times;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::api::activity::{Activity, Event, FailingSince, Kind, Subject};
use crate::api::catalog::Check;
use crate::api::health::{PASSING, SERF_CHECK_ID};
use crate::api::kv::{self, Key};
use crate::api::locks::Acquired;
use crate::api::session::Session;
use crate::api::txn::{CatalogOp, CatalogVerb, Record};
use crate::api::{ReadOptions, Response};
use crate::id::{Index, SessionId};
use crate::rules::acl::Authority;
use crate::services::causes::{Fault, summary};
use crate::state::store::catalog::{CatalogTopic, Name};
use crate::state::store::kv::{Command as KvCommand, Mode};
use crate::state::store::txn::Op;
use crate::state::store::{Command, SessionTopic, Store, StoreChange, StoreQuery, Topic, expiry};
use crate::time::Duration;
use job::Job;
use lock_times::LockTimes;

/// The number of events that are kept for each [`Subject`].
const EVENTS: usize = 200;

/// The maximum combined length of an event's node name, service name and key. A longer event is not recorded. These
/// fields cannot be truncated, because authorization needs them in full.
const SUBJECT_BYTES: usize = 1 << 10;

/// The maximum length of a check or session name, or of a job's command. Longer names are truncated.
const NAME_BYTES: usize = 128;

/// The maximum number of failing checks in a reply.
const FAILING_CHECKS: usize = 4096;

/// The prefix of the session names that `lictor exec` and `consul exec` use.
const JOB_SESSION: &str = "Remote Exec";

/// The keys that a command tries to lock or unlock. Each key is paired with its previous holder.
pub(super) type Holders = Vec<(Key, Option<SessionId>)>;

/// A check that is not passing, paired with the time of its last status change, if known.
type Failing = (Arc<Check>, Option<Duration>);

/// The recent events, and the state that is needed to detect further ones.
#[derive(Debug, Default)]
pub(super) struct ActivityLog {
    started: Option<Duration>,
    /// The index of the last entry that is treated as a replay. An entry is a replay if it was already committed when
    /// this server received it, or if it was already on disk at startup.
    replayed: Index,
    /// The recent events, grouped by category. Each queue is ordered oldest first, and pairs each event with its serial
    /// number.
    events: BTreeMap<Subject, VecDeque<(u64, Event)>>,
    serial: u64,
    /// The store's failing checks by node and check ID.
    failing: BTreeMap<Name, BTreeMap<Name, Failing>>,
    /// The live sessions that the activity log tracks so that it can record when they end. These are remote execution
    /// sessions and sessions that may hold locks.
    sessions: BTreeMap<SessionId, Arc<Session>>,
    /// The running jobs whose definition this server has applied.
    jobs: BTreeMap<SessionId, Job>,
    /// The serial number of the event that started each running job.
    job_starts: BTreeMap<SessionId, u64>,
    lock_times: LockTimes,
}

impl ActivityLog {
    /// Creates the activity log at startup. `last` is the index of the last entry in the server's log.
    pub(super) fn new(store: &Store, last: Index, now: Option<Duration>) -> Self {
        let mut log = Self { started: now, replayed: last, ..Self::default() };
        log.reload(store, now);
        log
    }

    /// Marks the log entries up to `commit` as replayed. They create no events, because the time at which they
    /// took effect is unknown.
    pub(super) fn note_replay(&mut self, commit: Index) {
        self.replayed = self.replayed.max(commit);
    }

    /// Rebuilds the lists of failing checks and sessions after the whole store was replaced. If a failing
    /// check is unchanged, the activity log keeps the time at which it began to fail.
    pub(super) fn reload(&mut self, store: &Store, now: Option<Duration>) {
        self.lock_times = LockTimes::new(now);
        let before = std::mem::take(&mut self.failing);
        for check in store.nodes().flat_map(|node| store.checks_of(&node.name)).filter(|check| check.status != PASSING)
        {
            let node = Name::of(&check.node);
            let id = Name::of(&check.id);
            let known = before.get(&node).and_then(|checks| checks.get(&id));
            let since = known.filter(|(old, _)| old == check).and_then(|(_, since)| *since);
            self.failing.entry(node).or_default().insert(id, (Arc::clone(check), since));
        }
        self.sessions = store.sessions().map(|session| (session.id, Arc::clone(session))).collect();
        self.jobs.retain(|id, _| store.session(*id).is_some());
        self.job_starts.retain(|id, _| store.session(*id).is_some());
    }

    /// Returns the current holders of the keys that `command` locks or unlocks. Call this before the command is applied.
    #[inline]
    pub(super) fn holders(store: &Store, command: &Command) -> Holders {
        let locked = |command: &KvCommand| match command {
            KvCommand::Put { key, mode: Mode::Lock { .. } | Mode::Unlock(_), .. } => {
                Some((key.clone(), holder(store, key)))
            }
            _ => None,
        };
        match command {
            Command::Kv(command) => locked(command).map_or_else(Vec::new, |holder| vec![holder]),
            Command::Stamped(stamped) => Self::holders(store, &stamped.command),
            Command::Expiry(command) => match &**command {
                expiry::Command::Put { put, .. } => locked(put).into_iter().collect(),
                expiry::Command::Advance { .. } => Vec::new(),
            },
            Command::Txn(ops) => {
                ops.iter().filter_map(|op| if let Op::Write(write) = op { locked(write) } else { None }).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the IDs of all checks that `command` may change, or `None` if it may change all checks of a node. Call this
    /// before the command is applied.
    #[inline]
    pub(super) fn checks(store: &Store, command: &Command) -> Option<BTreeSet<Name>> {
        match command.as_unstamped() {
            Command::Register(registration) | Command::RegisterKeepingNode(registration) => {
                Some(registration.checks.iter().map(|check| Name::of(&check.id)).collect())
            }
            Command::Deregister(what) if !what.service_id.is_empty() => {
                Some(store.check_ids_of(&what.node, &what.service_id).into_iter().collect())
            }
            Command::Deregister(what) if !what.check_id.is_empty() => Some(BTreeSet::from([Name::of(&what.check_id)])),
            Command::Txn(ops) => {
                let mut ids = BTreeSet::new();
                for op in ops {
                    let Op::Catalog(CatalogOp { verb, record }) = op else { continue };
                    match record {
                        Record::Check(check) => drop(ids.insert(Name::of(&check.id))),
                        _ if matches!(verb, CatalogVerb::Delete | CatalogVerb::DeleteCas) => return None,
                        Record::Node(_) | Record::Service(_) => {}
                    }
                }
                Some(ids)
            }
            _ => None,
        }
    }

    /// Records the election of `leader`. The store has just applied that leader's first entry.
    pub(super) fn observe_election(&mut self, store: &Store, now: Option<Duration>, leader: &str) {
        self.record(now.filter(|_| store.index() > self.replayed), event(Kind::LeaderElected, leader));
    }

    /// Records that the store has just been restored from a snapshot. `server` is this server's name.
    pub(super) fn observe_restore(&mut self, store: &Store, now: Option<Duration>, server: &str) {
        self.record(now.filter(|_| store.index() > self.replayed), event(Kind::SnapshotRestored, server));
    }

    /// Records the effects of the command that the store has just applied.
    pub(super) fn observe(
        &mut self,
        store: &Store,
        now: Option<Duration>,
        holders: Holders,
        checks: Option<&BTreeSet<Name>>,
        changes: &[StoreChange],
    ) {
        let acquired = now.map(|time| Acquired { time, is_exact: store.index() > self.replayed });
        let wall_clock = now;
        let now = now.filter(|_| store.index() > self.replayed);
        // Most registrations involve only passing checks and need no comparison.
        let involves_failure = changes.iter().any(
            |change| matches!(change, StoreChange::Topic(Topic::Catalog(CatalogTopic::State(state))) if &**state != PASSING),
        );
        for change in changes {
            match change {
                StoreChange::Everything => self.reload(store, wall_clock),
                StoreChange::Topic(Topic::Catalog(CatalogTopic::Node(node))) if store.node(node.as_str()).is_none() => {
                    self.failing.remove(node);
                    self.record(now, event(Kind::NodeRemoved, node.as_str()));
                }
                StoreChange::Topic(Topic::Catalog(CatalogTopic::NodeChecks(node))) => {
                    let serf = store.check(node.as_str(), SERF_CHECK_ID);
                    if let Some(serf) =
                        serf.filter(|it| it.create_index == store.visible_index() && it.status == PASSING)
                    {
                        self.record(now, event(Kind::MemberJoined, &serf.node));
                    }
                    if involves_failure {
                        self.compare_checks(store, now, node, checks);
                    }
                }
                StoreChange::Topic(Topic::Sessions(SessionTopic::One(id))) => self.observe_session(store, now, *id),
                _ => {}
            }
        }
        for (key, before) in holders.into_iter().collect::<BTreeMap<_, _>>() {
            let entry = stored_entry(store, &key);
            let after = entry.as_ref().and_then(|entry| entry.session);
            if before != after {
                if let Some(session) = before {
                    self.lock_times.release(session, &key);
                }
                if let Some(session) = after {
                    self.lock_times.acquire(store, session, &key, acquired);
                }
            }

            let new_holder = after.filter(|_| before != after).and_then(|id| store.session(id));
            if let Some((session, entry)) = new_holder.filter(|session| is_job(session)).zip(entry) {
                self.observe_job_entry(session, &key, &entry.value);
            }

            for (kind, id) in [(Kind::LockReleased, before), (Kind::LockAcquired, after)] {
                let session = id.filter(|_| before != after).and_then(|id| store.session(id));
                if let Some(session) = session.filter(|session| !is_job(session)) {
                    self.sessions.insert(session.id, Arc::clone(session));
                    // The key is copied, because the command's key shares the buffer of the whole log entry.
                    self.record(now, Event { key: Key::copy_from_slice(&key), ..session_event(kind, session) });
                }
            }
        }
    }

    /// Notes a key that the session of a job has acquired. The job's definition completes the event of its start.
    fn observe_job_entry(&mut self, session: &Session, key: &[u8], value: &[u8]) {
        if let Some(job) = self.jobs.get_mut(&session.id) {
            job.observe_entry(key, value);
            return;
        }
        let fits = session.node.len() + key.len() <= SUBJECT_BYTES;
        let Some(job) = Job::from_entry(session.id, key, value).filter(|_| fits) else { return };

        let serial = self.job_starts.get(&session.id);
        let mut events = self.events.get_mut(&Subject::Jobs).into_iter().flatten();
        if let Some((_, start)) = events.find(|(other, _)| Some(other) == serial) {
            start.key = job.root();
            start.detail.clone_from(&job.command);
        }
        self.jobs.insert(session.id, job);
    }

    /// Compares the checks of a node that have these IDs, or else all of them, with the failing ones on record.
    fn compare_checks(&mut self, store: &Store, now: Option<Duration>, node: &Name, ids: Option<&BTreeSet<Name>>) {
        let mut after = self.failing.remove(node).unwrap_or_default();
        let (mut before, current): (BTreeMap<Name, Failing>, Vec<&Arc<Check>>) = match ids {
            Some(ids) => (
                ids.iter().filter_map(|id| after.remove_entry(id)).collect(),
                ids.iter().filter_map(|id| store.check(node.as_str(), id.as_str())).collect(),
            ),
            None => (std::mem::take(&mut after), store.checks_of(node.as_str()).collect()),
        };

        for check in current.into_iter().filter(|check| check.status != PASSING) {
            let id = Name::of(&check.id);
            let since = match before.remove(&id) {
                // The first result is an event even if it confirms the initial status.
                Some((old, since))
                    if old.status == check.status && (!awaits_result(&old) || check.output.is_empty()) =>
                {
                    since
                }
                _ => {
                    let kind = match Fault::of(check) {
                        Some(Fault::Dead) => Kind::MemberFailed,
                        Some(Fault::Maintenance) => Kind::MaintenanceStarted,
                        Some(Fault::Critical) => Kind::CheckCritical,
                        Some(Fault::Warning) | None => Kind::CheckWarning,
                    };
                    let detail = if awaits_result(check) { String::new() } else { summary(check) };
                    self.record(now, Event { detail, ..check_event(kind, check) });
                    now
                }
            };
            after.insert(id, (Arc::clone(check), since));
        }
        for (old, _) in before.values() {
            let kind = match (Fault::of(old), store.check(&old.node, &old.id).is_some()) {
                (Some(Fault::Maintenance), _) => Kind::MaintenanceEnded,
                (Some(Fault::Dead), true) => Kind::MemberRecovered,
                (_, true) => Kind::CheckPassing,
                (_, false) => Kind::CheckRemoved,
            };
            self.record(now, check_event(kind, old));
        }
        if !after.is_empty() {
            self.failing.insert(node.clone(), after);
        }
    }

    fn observe_session(&mut self, store: &Store, now: Option<Duration>, id: SessionId) {
        match store.session(id) {
            Some(session) if is_job(session) => {
                if self.sessions.insert(id, Arc::clone(session)).is_none() {
                    let serial = self.serial + 1;
                    self.record(now, session_event(Kind::JobStarted, session));
                    self.job_starts.extend((self.serial == serial).then_some((id, serial)));
                }
            }
            Some(_) => {}
            None => {
                self.lock_times.end_session(id);
                let Some(session) = self.sessions.remove(&id) else { return };
                let kind = if is_job(&session) { Kind::JobEnded } else { Kind::SessionEnded };
                let mut event = session_event(kind, &session);
                self.job_starts.remove(&id);
                if let Some(job) = self.jobs.remove(&id) {
                    event.key = job.root();
                    event.detail = job.result();
                }
                self.record(now, event);
            }
        }
    }

    /// Stores an event. Drops it if `time` is `None`, or if its node name, service name and key together exceed
    /// `SUBJECT_BYTES`.
    fn record(&mut self, time: Option<Duration>, event: Event) {
        let bytes = event.node.len() + event.service.len() + event.key.len();
        let Some(time) = time.filter(|_| bytes <= SUBJECT_BYTES) else { return };
        let events = self.events.entry(event.kind.subject()).or_default();
        if events.len() == EVENTS {
            events.pop_front();
        }
        self.serial += 1;
        events.push_back((self.serial, Event { time, ..event }));
    }

    /// Returns when `session`, which must hold `key`, acquired it.
    pub(super) fn acquired(&self, session: SessionId, key: &Key) -> Option<Acquired> {
        self.lock_times.get(session, key)
    }

    /// Returns the latest `count` events that the caller may read. If `with_failing` is set, the result also lists the
    /// failing checks, each with the time of its last status change.
    pub(super) fn read(&self, authority: &Authority, count: usize, with_failing: bool) -> Activity {
        let mut events = Vec::new();
        for of_subject in self.events.values() {
            events.extend(of_subject.iter().rev().filter(|(_, event)| may_read(authority, event)).take(count));
        }
        events.sort_by_key(|(serial, _)| Reverse(*serial));
        let is_readable =
            |check: &Check| authority.may_read_node(&check.node) && authority.may_read_service(&check.service_name);
        let failing = self.failing.values().flat_map(BTreeMap::values).filter(|(check, _)| is_readable(check));
        let failing = failing.filter_map(|(check, since)| {
            let time = (*since)?;
            Some(FailingSince { node: check.node.clone(), check: check.id.clone(), status: check.status.clone(), time })
        });
        Activity {
            recorded_since: self.started,
            sees_all_health: authority.may_read_all_services() && authority.may_read_all_nodes(),
            events: events.into_iter().take(count).map(|(_, event)| redacted(authority, event)).collect(),
            failing: failing.take(if with_failing { FAILING_CHECKS } else { 0 }).collect(),
            load: None,
        }
    }
}

/// Returns whether the caller may read all objects that an event names.
fn may_read(authority: &Authority, event: &Event) -> bool {
    match event.kind.subject() {
        Subject::Jobs => authority.may_read_sessions(&event.node),
        Subject::Locks => {
            authority.may_read_sessions(&event.node) && (event.key.is_empty() || authority.may_read_key(&event.key))
        }
        _ => authority.may_read_node(&event.node) && authority.may_read_service(&event.service),
    }
}

/// Copies an event. Omits a job's command and result unless the caller may read the keys that contained them.
fn redacted(authority: &Authority, event: &Event) -> Event {
    let is_hidden = event.kind.subject() == Subject::Jobs && !authority.may_read_keys_below(&event.key);
    if is_hidden { Event { key: Key::new(), detail: String::new(), ..event.clone() } } else { event.clone() }
}

fn holder(store: &Store, key: &Key) -> Option<SessionId> {
    stored_entry(store, key)?.session
}

#[cold]
fn stored_entry(store: &Store, key: &Key) -> Option<Arc<kv::Entry>> {
    let request = kv::Request::Get { key: key.clone(), read: ReadOptions::default() };
    let Ok(Response::KvEntries(read)) = store.read(StoreQuery::Kv(&request))?.reply else { return None };
    read.value.into_iter().next()
}

/// Returns whether a check still has the critical status and the empty output with which checks are registered.
fn awaits_result(check: &Check) -> bool {
    check.create_index == check.modify_index && check.output.is_empty() && Fault::of(check) == Some(Fault::Critical)
}

fn is_job(session: &Session) -> bool {
    session.name.starts_with(JOB_SESSION)
}

fn event(kind: Kind, node: &str) -> Event {
    let (time, service, key, name, detail) = Default::default();
    Event { time, kind, node: node.to_owned(), service, key, name, detail }
}

fn check_event(kind: Kind, check: &Check) -> Event {
    let name = truncated(if check.name.is_empty() { &check.id } else { &check.name });
    Event { service: check.service_name.clone(), name, ..event(kind, &check.node) }
}

fn session_event(kind: Kind, session: &Session) -> Event {
    Event { name: truncated(&session.name), ..event(kind, &session.node) }
}

fn truncated(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::catalog::{Node, Registration};

    /// Registers a node check and records the change in the activity log. The change uses the next log index, and its
    /// timestamp in seconds equals that index.
    fn report(log: &mut ActivityLog, store: &mut Store, id: &str, status: &str, output: &str) {
        let (node, index) =
            (Node { name: "a".into(), address: "10.0.0.1".into(), ..Node::default() }, store.index().next());
        let check =
            Check { node: "a".into(), id: id.into(), status: status.into(), output: output.into(), ..Check::default() };
        let registration = Registration { node, checks: vec![check], ..Registration::default() };
        let command = Command::Register(Box::new(registration));
        let checks = ActivityLog::checks(store, &command);
        let applied = store.apply(index, command);
        log.observe(store, Some(Duration::from_secs(index.0)), Vec::new(), checks.as_ref(), &applied.touched);
    }

    #[test]
    fn times_reflect_only_status_changes_that_the_server_observed() {
        let mut store = Store::default();
        let mut log = ActivityLog::new(&store, Index(1), None);
        report(&mut log, &mut store, "replayed", "critical", "old output");
        report(&mut log, &mut store, "disk", "critical", "95 %");
        report(&mut log, &mut store, "disk", "critical", "96 %");
        report(&mut log, &mut store, "replayed", "critical", "new output");
        let activity = log.read(&Authority::everything(), 10, true);
        let times: Vec<_> = activity.failing.iter().map(|it| (&*it.check, it.time.as_secs())).collect();
        assert_eq!((times, activity.events.len()), (vec![("disk", 2)], 1));
    }

    #[test]
    fn flapping_check_does_not_displace_other_subjects() {
        let mut store = Store::default();
        let mut log = ActivityLog::default();
        report(&mut log, &mut store, SERF_CHECK_ID, "passing", "");
        for status in ["critical", "passing"].repeat(EVENTS) {
            report(&mut log, &mut store, "disk", status, "");
        }
        let events = log.read(&Authority::everything(), usize::MAX, false).events;
        assert_eq!(
            (events.len(), events[0].kind, events[EVENTS].kind),
            (EVENTS + 1, Kind::CheckPassing, Kind::MemberJoined)
        );
    }
}
