//! A workload of clients that use locks. Each client creates a session, renews it, acquires a lock, uses the protected
//! resource, and releases the lock. The resource is outside the cluster and sees only the locks' fencing tokens. Some
//! clients pause for longer than their session's TTL, lose their connections, stop renewing, fail their health check,
//! or destroy other clients' sessions.
//!
//! This file contains the clients' locking logic. `calls.rs` sends their calls, `client_faults.rs` injects their
//! faults, `money.rs` builds their transactions, and `verify.rs` checks the responses.

mod calls;
mod client_faults;
mod money;
mod plan;
mod verify;

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Node, Registration};
use lictor_core::api::health::PASSING;
use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record, Verb};
use lictor_core::api::{Consistency, Error, ReadOptions, Request, Response};
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::timers::Timers;
use super::{Kind as WorkloadKind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::lock::{Locks, Token};
use crate::event_log;
use crate::kernel::history::{Outcome, entries_of, index_of};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, OpenCall, World, log_event};
use crate::stats::{Counts, counts};
use calls::{CallResult, Kind, as_done};
pub use plan::{ACCOUNTS, LOCKS, LockClientPlan, LockClientsPlan, Tie};

/// The registry entry of the `lockers` workload.
pub(super) const KIND: WorkloadKind = WorkloadKind {
    key: "lockers",
    draw: |rng, cluster| json(&LockClientsPlan::draw(rng, cluster.agents)),
    build: |plan, settings| {
        let settings: LockClientsPlan = read(settings)?;
        settings.check(plan.hosts.len())?;
        Ok(Box::new(LockClients::new(settings)))
    },
};

/// ID of the health check that a client registers on its own node (see `Tie::Own`).
const CHECK: &str = "alive";

/// Pause before a failed renewal is retried.
const RENEWAL_RETRY: Duration = Duration::from_millis(500);

counts! {
    /// Counts of the lock clients' actions.
    Locked {
        /// Successful renewals.
        renewed: "renewed",
        /// Sessions that a client abandoned because it could not renew them in time.
        given_up: "sessions abandoned",
        /// Locks acquired.
        taken: "locks acquired",
        /// The number of times that a client acquired a lock, read the key back, and found that it still held the lock.
        held: "still held",
        /// Uses of the protected resource by a lock holder.
        worked: "uses of the resource",
        /// Accesses to the protected resource that were rejected because their fencing token was outdated.
        fenced: "fenced off",
        /// Client faults.
        client_faults: "client faults",
        /// Reads of all accounts.
        counted: "reads of all accounts",
        /// Transactions that wrote something.
        moved: "transactions",
        /// Transactions that failed.
        failed: "failed transactions",
    }
}

/// The workload: all lock clients and their shared state.
#[derive(Debug)]
pub struct LockClients {
    plan: LockClientsPlan,
    all: Vec<LockClient>,
    /// The purpose of each pending call.
    open: BTreeMap<CallId, Kind>,
    timers: Timers<(usize, Step)>,
    locks: Locks,
    /// The writes of failed transactions, which must never take effect.
    failed: Vec<calls::Writes>,
    counts: Locked,
}

/// A scheduled step of a lock client.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Perform the client's next action. The field is a sequence number. If it differs from the client's `acts`
    /// counter, a newer step has replaced this one, and this step is ignored.
    Act(u64),
    /// Renew this session.
    Renew(SessionId),
    /// Process received responses.
    Receive,
}

/// A lock client.
#[derive(Debug)]
struct LockClient {
    plan: LockClientPlan,
    rng: Rng,
    host: usize,
    /// The name of the client's own node, used only with `Tie::Own`.
    node: String,
    /// Whether the client believes that its node and check are registered and healthy.
    is_registered: bool,
    session: Option<OwnSession>,
    stage: Stage,
    /// The pending call, if any. A client sends one call at a time, apart from renewals.
    busy: Option<CallId>,
    renewing: Option<CallId>,
    /// The time of the next session renewal.
    renews_at: Option<Instant>,
    /// The time at which the client's pause ends.
    paused_until: Instant,
    /// Whether the client was paused just before using the lock-protected resource. On resuming, the client uses the
    /// resource without checking whether its session has expired.
    is_paused_before_work: bool,
    /// Responses that the client has received but not yet processed.
    results: Vec<CallResult>,
    /// Number of actions scheduled so far.
    acts: u64,
    /// Number of sessions that the client has requested.
    sessions: u64,
    /// The index of the last session list that the client received.
    listed: Index,
}

/// A client's view of its session.
#[derive(Clone, Debug)]
struct OwnSession {
    id: SessionId,
    /// The time at which the last successful renewal was sent.
    renewed: Instant,
    ttl: Option<Duration>,
    /// Whether the client has stopped renewing the session.
    is_forgotten: bool,
}

impl OwnSession {
    /// Returns whether the client may assume that the session is still alive at `now`.
    fn lasts(&self, now: Instant) -> bool {
        self.ttl.is_none_or(|ttl| now < self.renewed + ttl)
    }
}

/// The state of a lock client.
#[derive(Clone, Debug)]
enum Stage {
    /// The client holds no lock and will try to acquire one.
    Idle,
    /// The client's attempt to lock this key has failed. Its next step is to read the key.
    Checking(Bytes),
    /// The client waits for the key to change. The `Index` is the `?index=` of the blocking query.
    Waiting(Bytes, Index),
    /// The client holds the lock and will use the resource `left` more times.
    Holding { key: Bytes, token: Token, left: u64 },
}

impl LockClients {
    fn new(plan: LockClientsPlan) -> Self {
        Self {
            plan,
            all: Vec::new(),
            open: BTreeMap::new(),
            timers: Timers::default(),
            locks: Locks::default(),
            failed: Vec::new(),
            counts: Locked::default(),
        }
    }
}

impl Workload for LockClients {
    fn name(&self) -> &'static str {
        "lock"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        let client = |(n, plan): (usize, &LockClientPlan)| LockClient::new(plan, n, world.rng("locks", n));
        self.all = self.plan.clients.iter().enumerate().map(client).collect();
        (0..self.all.len()).for_each(|n| self.act_soon(world, n));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let (n, step) = self.timers.take(timer);
        self.handle_step(world, n, step)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.call_ended(world, id, &call, answer)
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.open.keys().for_each(|call| world.cancel(*call));
        Ok(())
    }

    /// Returns the time needed for all session TTLs and lock delays to expire.
    fn time_to_finish(&self, _: &World) -> Duration {
        self.time_to_unlock()
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.check_locks_ended(world)
    }

    /// Returns the time limit for convergence. The limit also covers the sessions of guest programs, because the
    /// convergence check includes those sessions.
    fn time_to_converge(&self, world: &World) -> Duration {
        self.time_to_unlock().max(world.time_to_finish())
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.check_failed_transfers(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("locks", self.counts.named())]
    }
}

impl LockClient {
    fn new(plan: &LockClientPlan, number: usize, rng: Rng) -> Self {
        Self {
            plan: plan.clone(),
            rng,
            host: plan.host,
            node: format!("m{number}"),
            is_registered: false,
            session: None,
            stage: Stage::Idle,
            busy: None,
            renewing: None,
            renews_at: None,
            paused_until: Instant::ZERO,
            is_paused_before_work: false,
            results: Vec::new(),
            acts: 0,
            sessions: 0,
            listed: Index(0),
        }
    }

    /// Returns the parameters of the client's next session.
    fn wanted(&mut self) -> NewSession {
        self.sessions += 1;
        let LockClientPlan { ttl_s, lock_delay_ms, ephemeral, tie, .. } = self.plan;
        let text = if ttl_s == 0 { String::new() } else { format!("{ttl_s}s") };
        NewSession {
            name: format!("{}-{}", self.node, self.sessions),
            node: (tie == Tie::Own).then(|| self.node.clone()),
            checks: match tie {
                Tie::Nothing => Some(Vec::new()),
                Tie::Agent => None,
                Tie::Own => Some(vec![CHECK.to_owned()]),
            },
            lock_delay: Duration::from_millis(lock_delay_ms),
            behavior: if ephemeral { "delete" } else { "release" }.to_owned(),
            ttl: Ttl {
                text,
                nanos: i64::try_from(ttl_s * 1_000_000_000).expect("plan validation should have limited the TTL"),
            },
            check_lists: None,
        }
    }

    fn ttl(&self) -> Option<Duration> {
        (self.plan.ttl_s > 0).then(|| Duration::from_secs(self.plan.ttl_s))
    }

    /// Returns a random pause before the client's next step.
    fn pause(&mut self) -> Duration {
        let (low, high) = self.plan.step_ms;
        let is_eager = self.plan.retries_eagerly && matches!(self.stage, Stage::Idle);
        let (low, high) = if is_eager { (2, 40) } else { (low, high) };
        self.rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1))
    }

    /// Returns a request that registers the client's node and check. Consecutive sessions alternate between a catalog
    /// registration and a transaction.
    fn registration(&self, status: &str) -> Request {
        let node = Node { name: self.node.clone(), address: "elsewhere".to_owned(), ..Node::default() };
        let check =
            Check { node: self.node.clone(), id: CHECK.to_owned(), status: status.to_owned(), ..Check::default() };
        if self.sessions.is_multiple_of(2) {
            let registration = Registration { node, service: None, checks: vec![check] };
            return catalog::Request::Register(Box::new(registration)).into();
        }
        let set = |record| CatalogOp { verb: CatalogVerb::Set, record }.into();
        let ops = vec![set(Record::Node(node.into())), set(Record::Check(check.into()))];
        txn::Request { ops, read: ReadOptions::default() }.into()
    }

    /// Forgets the client's session, and with it any lock that the client holds.
    fn forget_session(&mut self) {
        self.session = None;
        self.stage = Stage::Idle;
    }

    fn read(&mut self) -> ReadOptions {
        let consistency = *self.rng.pick(&[Consistency::Default, Consistency::Consistent]);
        ReadOptions { consistency, index: Index(0), wait: None }
    }
}

impl LockClients {
    /// Performs a step of client `n`, or postpones it if the client is paused.
    fn handle_step(&mut self, world: &mut World, n: usize, step: Step) -> CheckOutcome {
        let still = self.all[n].paused_until;
        if let Step::Renew(_) = step {
            // Each failure schedules an additional, earlier renewal. Run only the most recently scheduled renewal,
            // because the number of timers would otherwise keep doubling.
            if self.all[n].renews_at != Some(world.now()) {
                return Ok(());
            }
            if still > world.now() {
                self.all[n].renews_at = Some(still);
            }
        }
        if still > world.now() {
            self.timers.set_at(world, still, (n, step));
            return Ok(());
        }
        match step {
            Step::Act(number) if number == self.all[n].acts => self.act(world, n),
            Step::Act(_) => Ok(()),
            Step::Renew(id) => self.renew_session(world, n, id),
            Step::Receive => {
                for results in std::mem::take(&mut self.all[n].results) {
                    self.handle_result(world, n, results)?;
                }
                Ok(())
            }
        }
    }

    pub(super) fn act_soon(&mut self, world: &mut World, n: usize) {
        let client = &mut self.all[n];
        client.acts += 1;
        let (step, pause) = (Step::Act(client.acts), client.pause());
        self.timers.set(world, pause, (n, step));
    }

    fn act(&mut self, world: &mut World, n: usize) -> CheckOutcome {
        if !world.has_clients() || self.all[n].busy.is_some() {
            return Ok(());
        }
        let now = world.now();
        let client = &mut self.all[n];
        let is_paused_before_work = std::mem::take(&mut client.is_paused_before_work);
        if client.session.as_ref().is_some_and(|mine| !mine.lasts(now)) && !is_paused_before_work {
            log_event!(world, event_log::Kind::Client, "lock client {n} abandons its session");
            self.counts.given_up += 1;
            self.all[n].forget_session();
        }
        let client = &mut self.all[n];
        if !is_paused_before_work && client.rng.percent(client.plan.fault_percent) {
            return self.inject_client_fault(world, n);
        }
        if !is_paused_before_work && client.rng.percent(client.plan.moves_percent) {
            return self.read_accounts(world, n);
        }
        let Some(mine) = &client.session else { return self.create_session(world, n) };
        let id = mine.id;
        match client.stage.clone() {
            Stage::Idle => {
                let locks = self.plan.locks;
                let key = Bytes::from_static(self.all[n].rng.pick(&LOCKS[..locks]).as_bytes());
                self.take(world, n, key, id)
            }
            Stage::Checking(key) => self.read_lock(world, n, key, false),
            Stage::Waiting(key, index) => self.wait(world, n, key, index),
            Stage::Holding { key, token, left } => self.work(world, n, key, token, left, id),
        }
    }

    fn create_session(&mut self, world: &mut World, n: usize) -> CheckOutcome {
        let client = &mut self.all[n];
        if client.plan.tie == Tie::Own && !client.is_registered {
            let request = client.registration(PASSING);
            return self.ask(world, n, request, Kind::Register { is_healthy: true });
        }
        let wanted = client.wanted();
        let name = wanted.name.clone();
        self.ask(world, n, session::Request::Create(wanted), Kind::Create { name })
    }

    fn take(&mut self, world: &mut World, n: usize, key: Bytes, session: SessionId) -> CheckOutcome {
        let floor = self.locks.known(&key);
        if self.all[n].rng.one_in(6) {
            let (request, writes) = self.in_a_transaction(world, Verb::Lock, key.clone(), session);
            return self.ask(world, n, request, Kind::Take { key, session, floor, writes });
        }
        let mode = PutMode::Acquire(session.to_string());
        let value = world.next_value(8);
        let put = Kv::Put { key: key.clone(), value, flags: 0, mode };
        self.ask_key(world, n, put, Kind::Take { key, session, floor, writes: Vec::new() })
    }

    fn read_lock(&mut self, world: &mut World, n: usize, key: Bytes, has_taken: bool) -> CheckOutcome {
        let read = self.all[n].read();
        let floor = self.locks.known(&key);
        let get = Kv::Get { key: key.clone(), read };
        self.ask_key(world, n, get, Kind::Read { key, has_taken, floor })
    }

    fn wait(&mut self, world: &mut World, n: usize, key: Bytes, index: Index) -> CheckOutcome {
        let client = &mut self.all[n];
        let wait = *client.rng.pick(&[2_000, 10_000, 60_000]);
        let consistency = *client.rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        let read = ReadOptions { consistency, index, wait: Some(Duration::from_millis(wait)) };
        self.ask_key(world, n, Kv::Get { key, read }, Kind::Wait)
    }

    fn release(&mut self, world: &mut World, n: usize, key: Bytes, session: SessionId) -> CheckOutcome {
        if self.all[n].rng.one_in(6) {
            let (request, writes) = self.in_a_transaction(world, Verb::Unlock, key.clone(), session);
            return self.ask(world, n, request, Kind::Release { key, session, writes });
        }
        let mode = PutMode::Release(session.to_string());
        let value = world.next_value(8);
        let put = Kv::Put { key: key.clone(), value, flags: 0, mode };
        self.ask_key(world, n, put, Kind::Release { key, session, writes: Vec::new() })
    }

    /// Uses the resource that the lock protects.
    fn work(
        &mut self,
        world: &mut World,
        n: usize,
        key: Bytes,
        token: Token,
        left: u64,
        session: SessionId,
    ) -> CheckOutcome {
        if left == 0 {
            self.all[n].stage = Stage::Idle;
            return self.release(world, n, key, session);
        }
        if self.locks.work(&key, token) {
            self.counts.worked += 1;
            self.all[n].stage = Stage::Holding { key: key.clone(), token, left: left - 1 };
            if self.all[n].rng.one_in(8) {
                return self.read_lock(world, n, key, false);
            }
        } else {
            self.counts.fenced += 1;
            self.check_fencing(world, &key, token, session)?;
            log_event!(
                world,
                event_log::Kind::Client,
                "the protected resource rejects the fencing token of lock client {n}"
            );
            self.all[n].stage = Stage::Idle;
        }
        self.act_soon(world, n);
        Ok(())
    }

    fn renew_session(&mut self, world: &mut World, n: usize, id: SessionId) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        let client = &mut self.all[n];
        let Some(mine) = client.session.as_ref().filter(|mine| mine.id == id && !mine.is_forgotten) else {
            return Ok(());
        };
        let Some(ttl) = mine.ttl else { return Ok(()) };
        if client.renewing.is_some() {
            self.renew_in(world, n, id, RENEWAL_RETRY);
            return Ok(());
        }
        let next = ttl * u32::try_from(client.plan.renews_percent).unwrap_or(50) / 100;
        self.renew_in(world, n, id, next);
        self.ask(world, n, session::Request::Renew { id: id.to_string() }, Kind::Renew { id })
    }

    fn renew_in(&mut self, world: &mut World, n: usize, id: SessionId, wait: Duration) {
        self.all[n].renews_at = Some(world.now() + wait);
        self.timers.set(world, wait, (n, Step::Renew(id)));
    }

    /// Processes a response.
    fn handle_result(&mut self, world: &mut World, n: usize, results: CallResult) -> CheckOutcome {
        let CallResult { kind, mut outcome, invoked } = results;
        let is_renewal = matches!(kind, Kind::Renew { .. });
        if is_renewal {
            self.handle_renewal_result(world, n, &kind, &outcome, invoked);
            return Ok(());
        }
        let client = &mut self.all[n];
        client.busy = None;
        if matches!(outcome, Outcome::Unknown(_)) && client.rng.one_in(2) {
            client.host = client.rng.below(world.host_count() as u64) as usize;
        }
        if let Kind::Take { .. } | Kind::Release { .. } = &kind {
            outcome = as_done(outcome);
        }
        match (kind, outcome) {
            (Kind::Register { is_healthy }, outcome) => client.is_registered = is_healthy && is_done(&outcome),
            (Kind::Create { .. }, Outcome::Answer(Response::SessionCreated(id))) => {
                let ttl = client.ttl();
                client.session = Some(OwnSession { id, renewed: invoked, ttl, is_forgotten: false });
                self.renew_in(world, n, id, Duration::ZERO);
            }
            // The client's node or check may have been removed.
            (Kind::Create { .. }, Outcome::Refused(_)) => client.is_registered = false,
            (Kind::List, Outcome::Answer(Response::Sessions(read))) => client.listed = read.meta.index,
            (Kind::Take { key, session, floor, .. }, outcome) => {
                return self.handle_lock_request(world, n, key, session, floor, &outcome);
            }
            (Kind::Read { key, has_taken, floor }, outcome) => {
                return self.handle_lock_read(world, n, key, has_taken, floor, &outcome);
            }
            (Kind::Count, Outcome::Answer(Response::Txn(seen))) => return self.move_money(world, n, &seen),
            (Kind::Wait, _) => client.stage = Stage::Idle,
            (Kind::Release { .. }, Outcome::Unknown(_)) => {
                // The release could still take effect after this session has reacquired the lock, so the session must
                // not be reused.
                let id = client.session.as_ref().map(|mine| mine.id);
                client.forget_session();
                if let Some(id) = id {
                    return self.ask(world, n, session::Request::Destroy { id: id.to_string() }, Kind::Destroy);
                }
            }
            // The next read of the accounts shows the outcome.
            (Kind::Count | Kind::Move { .. }, _) => {}
            (Kind::Release { .. } | Kind::Create { .. } | Kind::Destroy | Kind::List | Kind::Renew { .. }, _) => {}
        }
        self.act_soon(world, n);
        Ok(())
    }

    fn handle_renewal_result(&mut self, world: &mut World, n: usize, kind: &Kind, outcome: &Outcome, invoked: Instant) {
        let Kind::Renew { id } = kind else { return };
        let client = &mut self.all[n];
        client.renewing = None;
        let Some(mine) = client.session.as_mut().filter(|mine| mine.id == *id) else { return };
        match outcome {
            Outcome::Answer(_) => mine.renewed = mine.renewed.max(invoked),
            Outcome::Refused(Error::NoSuchSession(_)) => {
                client.forget_session();
                log_event!(world, event_log::Kind::Client, "lock client {n} has lost its session");
            }
            Outcome::Refused(_) | Outcome::Unknown(_) => self.renew_in(world, n, *id, RENEWAL_RETRY),
        }
    }

    fn handle_lock_request(
        &mut self,
        world: &mut World,
        n: usize,
        key: Bytes,
        session: SessionId,
        floor: Token,
        outcome: &Outcome,
    ) -> CheckOutcome {
        let client = &mut self.all[n];
        if client.session.as_ref().is_none_or(|mine| mine.id != session) {
            // The client lost its session while the call was pending.
            self.act_soon(world, n);
            return Ok(());
        }
        match outcome {
            Outcome::Answer(Response::Done(true)) => {
                self.counts.taken += 1;
                let read = self.all[n].read();
                let get = Kv::Get { key: key.clone(), read };
                return self.ask_key(world, n, get, Kind::Read { key, has_taken: true, floor });
            }
            Outcome::Answer(_) if !client.plan.retries_eagerly => client.stage = Stage::Checking(key),
            Outcome::Refused(Error::InvalidSession(_)) => client.forget_session(),
            _ => {}
        }
        self.act_soon(world, n);
        Ok(())
    }

    fn handle_lock_read(
        &mut self,
        world: &mut World,
        n: usize,
        key: Bytes,
        has_taken: bool,
        floor: Token,
        outcome: &Outcome,
    ) -> CheckOutcome {
        let Outcome::Answer(response) = outcome else {
            self.all[n].stage = Stage::Idle;
            self.act_soon(world, n);
            return Ok(());
        };
        let entry = entries_of(response).and_then(|entries| entries.first());
        let index = index_of(response).unwrap_or_default();
        let holder = entry.and_then(|entry| entry.session);
        let client = &mut self.all[n];
        let own = client.session.as_ref().map(|mine| mine.id);
        let was_holding = matches!(client.stage, Stage::Holding { .. });
        match (entry, holder) {
            (Some(entry), Some(holder)) if Some(holder) == own => {
                let token = Token::of(entry);
                if has_taken || !was_holding {
                    let left = client.rng.between(1, 12);
                    client.stage = Stage::Holding { key: key.clone(), token, left };
                    log_event!(
                        world,
                        event_log::Kind::Client,
                        "lock client {n} holds {:?} with the fencing token {token}",
                        String::from_utf8_lossy(&key)
                    );
                    self.check_acquired(world, n, &key, token, holder, floor)?;
                }
            }
            _ if has_taken || was_holding => client.stage = Stage::Idle,
            (_, Some(_)) => client.stage = Stage::Waiting(key, index),
            // The key is unlocked, but may have a lock delay.
            (_, None) => client.stage = Stage::Idle,
        }
        self.act_soon(world, n);
        Ok(())
    }
}

fn is_done(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Answer(_))
}
