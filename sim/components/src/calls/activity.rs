//! Checks a server's record of recent activity: elections, health changes, locks and remote execution jobs.

use std::collections::BTreeMap;

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::activity::{Activity, Kind};
use lictor_core::api::catalog::{self, Check, Deregistration};
use lictor_core::api::kv::{self, ExpiringPut, PutMode};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::txn::{KvOp, Verb};
use lictor_core::api::{Call, Request, Response, history, operator, snapshot};
use lictor_core::config::DefaultPolicy;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::mismatch;
use crate::harness::requests::{bytes, op, put, registration, stale, transaction};
use crate::harness::{CheckOutcome, RngExt as _, peer};

const RULE: &str = "activity/events";
const EPOCH: Duration = Duration::from_secs(1_500_000_000);
const SERF: &str = "serfHealth";
const MAINTENANCE: &str = "_node_maintenance";

/// An event as `(time, kind, [node, service, key, name])`.
type Row = (Duration, Kind, [String; 4]);

fn read(
    cluster: &mut Cluster,
    host: usize,
    token: &str,
    events: usize,
    with_failing: bool,
) -> Result<Activity, String> {
    let request = operator::Request::Activity { events, with_failing, read: stale() };
    match cluster.call(host, Call { token: Some(token.to_owned()), ..Call::new(request) })? {
        Ok(Response::Activity(activity)) => Ok(*activity),
        other => Err(mismatch(RULE, "the reply", &other, &"recent activity")),
    }
}

fn rows(activity: &Activity) -> Vec<Row> {
    let rows = activity.events.iter().map(|event| {
        let key = String::from_utf8_lossy(&event.key).into_owned();
        (event.time, event.kind, [event.node.clone(), event.service.clone(), key, event.name.clone()])
    });
    rows.collect()
}

fn service_of(check: &str) -> &'static str {
    if check == "http" { "web" } else { "" }
}

/// Returns the registration of a check. The check's name is its ID in uppercase.
fn report(node: &str, id: &str, status: &str, output: &str) -> catalog::Request {
    let mut registration = registration(node, "192.0.2.1", "web");
    registration.checks.push(Check {
        node: node.to_owned(),
        id: id.to_owned(),
        name: id.to_uppercase(),
        status: status.to_owned(),
        output: output.to_owned(),
        service_id: service_of(id).to_owned(),
        ..Check::default()
    });
    catalog::Request::Register(registration)
}

struct Session {
    id: String,
    /// The name as events must show it.
    name: String,
    is_job: bool,
    has_locked: bool,
}

/// A single server, and the activity that it must report.
struct Model {
    cluster: Cluster,
    time: Duration,
    /// The events, newest first.
    events: Vec<Row>,
    /// The status of each check and the time of its last change, by node and check ID.
    checks: BTreeMap<(&'static str, &'static str), (&'static str, Duration)>,
    sessions: Vec<Session>,
    /// The session ID for each locked key.
    holders: BTreeMap<String, String>,
}

impl Model {
    fn expect(&mut self, kind: Kind, fields: [&str; 4]) {
        self.events.insert(0, (self.time, kind, fields.map(str::to_owned)));
    }

    fn set_check(&mut self, rng: &mut Rng) -> CheckOutcome {
        let (node, id) = (*rng.pick(&["a", "b"]), *rng.pick(&[SERF, MAINTENANCE, "disk", "http"]));
        let statuses = ["passing", "critical", "warning"];
        let status = *rng.pick(&statuses[..if matches!(id, SERF | MAINTENANCE) { 2 } else { 3 }]);
        let output = format!("output {}", rng.below(100));
        self.cluster.must(0, report(node, id, status, &output))?;
        let before = self.checks.get(&(node, id)).map(|(status, _)| *status);
        if before == Some(status) {
            return Ok(());
        }
        self.checks.insert((node, id), (status, self.time));
        let kind = match (id, before, status) {
            (SERF, None, "passing") => Kind::MemberJoined,
            (_, None, "passing") => return Ok(()),
            (SERF, _, "passing") => Kind::MemberRecovered,
            (SERF, ..) => Kind::MemberFailed,
            (MAINTENANCE, _, "passing") => Kind::MaintenanceEnded,
            (MAINTENANCE, ..) => Kind::MaintenanceStarted,
            (.., "passing") => Kind::CheckPassing,
            (.., "warning") => Kind::CheckWarning,
            _ => Kind::CheckCritical,
        };
        let name = if kind == Kind::MemberJoined { String::new() } else { id.to_uppercase() };
        self.expect(kind, [node, service_of(id), "", &name]);
        if matches!(kind, Kind::CheckWarning | Kind::CheckCritical) {
            let detail = read(&mut self.cluster, 0, "root", 1, false)?.events.pop().map(|event| event.detail);
            same!(RULE, detail, Some(output), "the detail of a failed check");
        }
        Ok(())
    }

    /// Removes a random check, or its whole node.
    fn deregister(&mut self, rng: &mut Rng) -> CheckOutcome {
        let Some((&(node, id), &(status, _))) = self.checks.iter().nth(rng.below(6) as usize) else { return Ok(()) };
        let is_node = rng.one_in(3);
        let check_id = if is_node { "" } else { id }.to_owned();
        let target = Deregistration { node: node.to_owned(), service_id: String::new(), check_id };
        self.cluster.must(0, catalog::Request::Deregister(target))?;
        self.checks.retain(|other, _| other.0 != node || !is_node && other.1 != id);
        if is_node {
            self.expect(Kind::NodeRemoved, [node, "", "", ""]);
        } else if status != "passing" {
            let kind = if id == MAINTENANCE { Kind::MaintenanceEnded } else { Kind::CheckRemoved };
            self.expect(kind, [node, service_of(id), "", &id.to_uppercase()]);
        }
        Ok(())
    }

    fn create_session(&mut self, rng: &mut Rng) -> CheckOutcome {
        // Events show at most 128 bytes of a name, and only whole characters.
        let (name, rest) = match rng.below(4) {
            0 => ("Remote Exec via n1".to_owned(), ""),
            1 => ("x".repeat(128), "y"),
            2 => ("x".repeat(127), "é"),
            _ => ("not Remote Exec".to_owned(), ""),
        };
        let new = NewSession { name: format!("{name}{rest}"), lock_delay: Duration::ZERO, ..NewSession::default() };
        let id = match self.cluster.must(0, session::Request::Create(new))? {
            Response::SessionCreated(id) => id.0.to_string(),
            other => return Err(mismatch(RULE, "the reply", &other, &"a session")),
        };
        let is_job = name.starts_with("Remote");
        if is_job {
            self.expect(Kind::JobStarted, ["n1", "", "", &name]);
        }
        self.sessions.push(Session { id, name, is_job, has_locked: false });
        Ok(())
    }

    fn destroy_session(&mut self) -> CheckOutcome {
        let Session { id, name, is_job, has_locked } = self.sessions.remove(0);
        self.holders.retain(|_, holder| *holder != id);
        if is_job || has_locked {
            self.expect(if is_job { Kind::JobEnded } else { Kind::SessionEnded }, ["n1", "", "", &name]);
        }
        self.cluster.must(0, session::Request::Destroy { id }).map(drop)
    }

    /// Tries to acquire or release a lock.
    fn use_lock(&mut self, rng: &mut Rng) -> CheckOutcome {
        // Together with the node's name, the longest key exceeds the limit of 1 KiB by one byte.
        let (key, acquires) = ("k".repeat(*rng.pick(&[1, 1, 1, 1_022, 1_023])), rng.one_in(2));
        let session = &mut self.sessions[rng.below(2) as usize];
        let id = session.id.clone();
        let (verb, mode) = if acquires {
            (Verb::Lock, PutMode::Acquire(id.clone()))
        } else {
            (Verb::Unlock, PutMode::Release(id.clone()))
        };
        let request: Request = match rng.below(3) {
            0 => transaction([KvOp { session: id.clone(), ..op(verb, &key, 1) }]),
            1 => kv::Request::Put { key: bytes(&key), value: bytes("v"), flags: 0, mode }.into(),
            _ => {
                let put = ExpiringPut::new(bytes(&key), bytes("v"), 0, mode, Duration::from_secs(3_600));
                kv::Request::PutWithTtl(Box::new(put)).into()
            }
        };
        self.cluster.must(0, request)?;
        match self.holders.get(&key) {
            None if acquires => self.holders.insert(key.clone(), id),
            Some(holder) if !acquires && *holder == id => self.holders.remove(&key),
            _ => return Ok(()),
        };
        session.has_locked = true;
        if !session.is_job && key.len() <= 1_022 {
            let name = session.name.clone();
            self.expect(if acquires { Kind::LockAcquired } else { Kind::LockReleased }, ["n1", "", &key, &name]);
        }
        Ok(())
    }

    /// Reads the activity with the token that may read everything except the resource `denied`.
    fn compare(&mut self, denied: &str, count: usize, with_failing: bool) -> CheckOutcome {
        let activity = read(&mut self.cluster, 0, denied, count, with_failing)?;
        let sees = |node: &str, service: &str| {
            !matches!((denied, node, service), ("node", "a" | "n1", _) | ("service", _, "web"))
        };
        let visible = self.events.iter().filter(|(_, kind, [node, service, ..])| match kind {
            Kind::LockAcquired | Kind::LockReleased => !matches!(denied, "session" | "key"),
            Kind::SessionEnded | Kind::JobStarted | Kind::JobEnded => denied != "session",
            _ => sees(node, service),
        });
        same!(RULE, rows(&activity), visible.take(count).cloned().collect::<Vec<_>>(), "the events for token {denied}");
        let failing: Vec<_> =
            activity.failing.iter().map(|it| ((&*it.node, &*it.check), (&*it.status, it.time))).collect();
        let mut expected = Vec::from_iter(self.checks.clone());
        expected.retain(|((node, id), (status, _))| with_failing && *status != "passing" && sees(node, service_of(id)));
        same!("activity/failing", failing, expected, "the failing checks for token {denied}");
        let expected = (Some(EPOCH), !matches!(denied, "node" | "service"));
        same!(RULE, (activity.recorded_since, activity.sees_all_health), expected, "the scope for token {denied}");
        Ok(())
    }
}

/// Changes checks, sessions and locks at random, and compares the activity that each token sees with a model.
pub(super) fn events(rng: &mut Rng) -> CheckOutcome {
    const RESOURCES: [&str; 4] = ["node", "service", "session", "key"];
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        config.local.time_of_day = Some(EPOCH);
        let acl = &mut config.acl;
        (acl.datacenter, acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
        (acl.by_default, acl.enforced.version_8) = (DefaultPolicy::Deny, true);
    })?;
    for denied in RESOURCES {
        let rule = |resource| {
            format!("{resource} \"{}\" {{ policy = \"read\" }}\n", if resource == denied { "b" } else { "" })
        };
        let (id, rules) = (denied.to_owned(), RESOURCES.map(rule).concat());
        cluster.must(0, acl::Request::Set(NewToken { id, kind: "client".to_owned(), rules, ..NewToken::default() }))?;
    }
    if rng.one_in(2) {
        let enable = history::Request::Enable { prefix: bytes("k"), settings: history::Settings::default() };
        cluster.must(0, Request::History(Box::new(enable)))?;
    }
    let events = rows(&read(&mut cluster, 0, "root", 100, false)?);
    let (checks, sessions, holders) = Default::default();
    let mut model = Model { cluster, time: EPOCH + millis(600_000), events, checks, sessions, holders };
    for _ in 0..100 {
        // Only the wall clock advances, so the leader does not remove the nodes that gossip does not know.
        model.time += millis(2_000);
        model.cluster.feed(0, Input::TimeOfDay(model.time));
        match rng.below(10) {
            0..4 => model.set_check(rng)?,
            4 => model.deregister(rng)?,
            _ if model.sessions.len() < 2 => model.create_session(rng)?,
            5 => model.destroy_session()?,
            _ => model.use_lock(rng)?,
        }
        model.compare("root", 2, true)?;
        model.compare(RESOURCES[rng.below(4) as usize], rng.below(8) as usize, rng.one_in(2))?;
    }
    match rng.below(3) {
        0 => check_retention(model),
        _ => check_restore(model, rng),
    }
}

/// Checks that a flapping check leaves 200 health events, and displaces no other events.
fn check_retention(mut model: Model) -> CheckOutcome {
    model.events.retain(|(_, kind, _)| kind.subject() != Kind::CheckPassing.subject());
    for (status, kind) in [("critical", Kind::CheckCritical), ("passing", Kind::CheckPassing)].repeat(100) {
        model.cluster.must(0, report("c", "disk", status, ""))?;
        model.expect(kind, ["c", "", "", "DISK"]);
    }
    model.compare("root", usize::MAX, true)
}

/// Checks that a restore is reported, and removes a check that failed after the snapshot was saved.
fn check_restore(Model { mut cluster, .. }: Model, rng: &mut Rng) -> CheckOutcome {
    let pieces: Vec<_> = match cluster.must(0, snapshot::Request::Save { read: stale() })? {
        Response::Snapshot(image) => image.value.pieces().collect(),
        other => return Err(mismatch(RULE, "the reply", &other, &"a snapshot")),
    };
    cluster.must(0, report("c", "disk", "critical", ""))?;
    let (id, finish) = (rng.uuid(), snapshot::Step::Finish { pieces: pieces.len() as u32 });
    for step in
        pieces.into_iter().zip(0..).map(|(bytes, number)| snapshot::Step::Piece { number, bytes }).chain([finish])
    {
        cluster.must(0, snapshot::Request::Restore { id, step })?;
    }
    let events = read(&mut cluster, 0, "root", usize::MAX, false)?.events;
    let restores = events.iter().filter(|event| event.kind == Kind::SnapshotRestored).count();
    same!(RULE, restores, 1, "the number of reported restores");
    let remains = read(&mut cluster, 0, "root", 0, true)?.failing.iter().any(|check| check.node == "c");
    same!("activity/failing", remains, false, "whether a check survives the restore of an older snapshot");
    Ok(())
}

/// Checks that a follower reports no events for changes that it missed, whether it catches up from the log or from a
/// snapshot. The follower must report later changes and elections.
pub(super) fn catch_up(rng: &mut Rng) -> CheckOutcome {
    let compacts = rng.one_in(2);
    let mut cluster = Cluster::start(rng, Shape::of(3, 0), |config| {
        config.local.time_of_day = Some(EPOCH);
        if compacts {
            (config.snapshots.bytes, config.snapshots.trailing_entries, config.snapshots.kept_bytes) = (20_000, 0, 0);
        }
    })?;
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    for id in ["kept", "missed"] {
        cluster.must(leader, report("a", id, "warning", ""))?;
    }
    cluster.run(millis(200));
    let mut expected = read(&mut cluster, follower, "", 10, true)?;
    same!("activity/failing", expected.failing.len(), 2, "the number of failing checks on a follower");
    cluster.silent = Some(follower);
    cluster.must(leader, put("k", 30_000))?;
    cluster.must(leader, report("a", "missed", "critical", ""))?;
    cluster.silent = None;
    let index = cluster.agents[leader].store().index();
    cluster.wait_until("a follower catches up", |cluster| cluster.agents[follower].store().index() >= index)?;
    cluster.run(millis(300));
    expected.failing.pop();
    same!("activity/replay", read(&mut cluster, follower, "", 10, true)?, expected, "the activity after catching up");

    cluster.must(leader, report("a", "missed", "passing", ""))?;
    let id = cluster.send(leader, Call::new(operator::Request::TransferLeader { to: Some(peer(follower)) }));
    same!("leader/transfer", cluster.wait(id)?.1, Ok(Response::Done(true)), "the reply to a transfer");
    let latest: Vec<_> =
        read(&mut cluster, follower, "", 2, false)?.events.into_iter().map(|it| (it.kind, it.node)).collect();
    let expected = [(Kind::LeaderElected, format!("n{}", follower + 1)), (Kind::CheckPassing, "a".to_owned())];
    same!(RULE, latest, expected, "the latest events on a new leader");
    Ok(())
}
