//! A workload of clients that use locks. Each client creates a session, renews it, acquires a lock, uses the protected
//! resource, and releases the lock. The resource is outside the cluster and sees only the locks' fencing tokens.
//!
//! `sessions.rs` generates the clients' sessions and nodes, `client_faults.rs` makes the clients misbehave, and
//! `money.rs` generates their transactions.

mod client_faults;
mod money;
mod plan;
mod sessions;

use bytes::Bytes;
use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::session::Request as Sessions;
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Consistency, Error, ReadOptions, Request, Response};
use lictor_core::id::{Index, SessionId};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::client::{Clients, Habits, Step, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::lock::{Attempt, Hold, Resources};
use crate::require;
use crate::world::event_log;
use crate::world::kernel::history::{Outcome, entries_of, index_of, value_of};
use crate::world::kernel::plan::KEYS;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World, log_event};
use crate::world::stats::{Counts, counts};
pub use plan::{ACCOUNTS, LOCKS, LockClientPlan, LockClientsPlan, Tie};

/// The registry entry of the `lockers` workload.
pub(super) const KIND: Kind = Kind {
    key: "lockers",
    draw: |rng, cluster| json(&LockClientsPlan::draw(rng, cluster.agents)),
    build: |plan, settings| {
        let settings: LockClientsPlan = read(settings)?;
        settings.check(plan.hosts.len())?;
        Ok(LockClients::boxed(&settings))
    },
};

/// ID of the health check that a client registers on its own node (see `Tie::Own`).
const CHECK: &str = "alive";

/// The name and ID of the service that a client may register on its own node.
const SERVICE: &str = "locker";

/// The name of the clients' sessions.
const SESSION_NAME: &str = "locker";

/// The range of the pause between two attempts of a client that retries eagerly, in milliseconds.
const EAGER_MS: (u64, u64) = (2, 40);

/// The range of the interval at which a client checks whether a renewal is due, in milliseconds.
const RENEWAL_MS: (u64, u64) = (200, 500);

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
        held: "confirmed by a read",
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
    resources: Resources,
    counts: Locked,
}

#[derive(Debug)]
struct LockClient {
    plan: LockClientPlan,
    /// The name of the client's own node, used only with `Tie::Own`.
    node: String,
    /// Whether the client believes that its node and check are registered and healthy.
    is_registered: bool,
    session: Option<Lease>,
    stage: Stage,
    /// The end of a pause in which the client neither acts nor renews its session.
    paused_until: Instant,
    /// The earliest time of the client's next step while it holds a lock.
    works_at: Instant,
    /// The index of the last session list that the client received.
    listed: Index,
}

/// A client's view of its session.
#[derive(Clone, Copy, Debug)]
struct Lease {
    id: SessionId,
    /// The time until which the client may assume that the session has not expired.
    until: Instant,
    renews_at: Instant,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The client has requested a lock.
    Acquiring(Attempt),
    /// The client has acquired a lock, and reads its fencing token.
    Acquired(Attempt),
    /// The client was refused the lock on this key, and waits for the holder.
    Waiting(Bytes),
    /// The client holds a lock, and will use the resource this many more times.
    Holding(Hold, u64),
    Releasing,
}

impl LockClients {
    /// Creates the workload. Each client has a second connection, on which it renews its session. The first client
    /// watches sessions on a third.
    fn boxed(plan: &LockClientsPlan) -> Box<dyn Workload> {
        let client = |(number, plan): (usize, &LockClientPlan)| LockClient {
            plan: plan.clone(),
            node: format!("locker-{number}"),
            is_registered: false,
            session: None,
            stage: Stage::Idle,
            paused_until: Instant::ZERO,
            works_at: Instant::ZERO,
            listed: Index(0),
        };
        let habits = |client: &LockClientPlan, (low, high): (u64, u64)| Habits {
            pause_us: (low.saturating_mul(1_000), high.max(1).saturating_mul(1_000)),
            host: client.host,
            switches_percent: 3,
        };
        let steps = plan.clients.iter().map(|it| habits(it, if it.retries_eagerly { EAGER_MS } else { it.step_ms }));
        let background = plan.clients.iter().chain(plan.clients.first()).map(|it| habits(it, RENEWAL_MS));
        let all = plan.clients.iter().enumerate().map(client).collect();
        let traffic = Self { plan: plan.clone(), all, resources: Resources::default(), counts: Locked::default() };
        Clients::with_habits(traffic, steps.chain(background))
    }

    /// Picks a lock, or occasionally a key that the other workloads write.
    fn pick_key(&self, rng: &mut Rng) -> Bytes {
        let keys = if rng.one_in(40) { &KEYS[..] } else { &LOCKS[..self.plan.locks] };
        Bytes::from(*rng.pick(keys))
    }

    /// Uses the protected resource if client `n` believes that it holds the lock.
    fn work(&mut self, world: &mut World, n: usize) {
        let Stage::Holding(hold, left @ 1..) = &mut self.all[n].stage else { return };
        *left -= 1;
        if self.resources.accepts(&world.record.model, hold) {
            self.counts.worked += 1;
        } else {
            log_event!(
                world,
                event_log::Kind::Client,
                "the protected resource rejects the fencing token of lock client {n}"
            );
            self.counts.fenced += 1;
            self.all[n].stage = Stage::Idle;
        }
    }

    fn next_request(&mut self, world: &mut World, rng: &mut Rng, n: usize) -> Option<Request> {
        // The work precedes the look at the clock, so after a pause only the fencing token protects the resource.
        self.work(world, n);
        let key = self.pick_key(rng);
        let client = &mut self.all[n];
        if client.session.is_some_and(|lease| lease.until <= world.now()) {
            log_event!(world, event_log::Kind::Client, "lock client {n} abandons its session");
            self.counts.given_up += 1;
            client.forget_session();
        }
        if rng.percent(client.plan.fault_percent) {
            self.counts.client_faults += 1;
            return client.misbehave(world, rng, key);
        }
        if rng.percent(client.plan.moves_percent) {
            return Some(money::read_accounts(rng));
        }
        let Some(Lease { id, .. }) = client.session else { return Some(client.create_session(world, rng)) };
        match &client.stage {
            Stage::Holding(hold, 0) => {
                let release = lock_request(world, rng, Verb::Unlock, hold.key.clone(), id);
                client.stage = Stage::Releasing;
                Some(release)
            }
            Stage::Holding(..) => {
                client.works_at = world.now() + Duration::from_millis(client.plan.step_ms.0);
                None
            }
            _ => {
                client.stage = Stage::Acquiring(self.resources.attempt(&world.record.model, key.clone(), id));
                Some(lock_request(world, rng, Verb::Lock, key, id))
            }
        }
    }

    /// Advances client `n` after a request that acquires, reads or releases a lock.
    fn continue_locking(
        &mut self,
        world: &mut World,
        rng: &mut Rng,
        n: usize,
        outcome: &Outcome,
    ) -> Result<Option<Request>, String> {
        let client = &mut self.all[n];
        let response = match (&client.stage, outcome) {
            (_, Outcome::Answer(response)) => response,
            // A delayed release could take effect after the session has acquired the lock again.
            (Stage::Releasing, Outcome::Unknown(_)) | (_, Outcome::Refused(Error::InvalidSession(_))) => {
                return Ok(client.destroy_session());
            }
            _ => {
                client.stage = Stage::Idle;
                return Ok(None);
            }
        };
        let entry = entries_of(response).and_then(|entries| entries.first());
        match std::mem::take(&mut client.stage) {
            Stage::Acquiring(attempt) => {
                let consistency = *rng.pick(&[Consistency::Default, Consistency::Consistent]);
                let get =
                    Kv::Get { key: attempt.key.clone(), read: ReadOptions { consistency, ..ReadOptions::default() } };
                if has_succeeded(response) {
                    self.counts.taken += 1;
                    client.stage = Stage::Acquired(attempt);
                } else if client.plan.retries_eagerly {
                    return Ok(None);
                } else {
                    client.stage = Stage::Waiting(attempt.key);
                }
                Ok(Some(get.into()))
            }
            Stage::Waiting(key) if entry.is_some_and(|entry| entry.session.is_some()) => {
                Ok(Some(Kv::Get { key, read: read_options(rng, index_of(response).unwrap_or_default()) }.into()))
            }
            Stage::Acquired(attempt) => {
                let Some(entry) = entry.filter(|entry| entry.session == Some(attempt.session)) else { return Ok(None) };
                let Some(hold) = self.resources.check_token(&world.record.model, attempt, entry.modify_index)? else {
                    return Ok(None);
                };
                log_event!(
                    world,
                    event_log::Kind::Client,
                    "lock client {n} holds {:?} with the fencing token {}",
                    String::from_utf8_lossy(&hold.key),
                    entry.modify_index
                );
                self.counts.held += 1;
                hold.check_exclusion(&world.record.model, self.all.iter().filter_map(|other| other.hold(world.now())))?;
                self.all[n].stage = Stage::Holding(hold, rng.between(1, 12));
                Ok(None)
            }
            _ => Ok(None),
        }
    }
}

impl Traffic for LockClients {
    fn next(&mut self, world: &mut World, Turn { rng, client: connection, .. }: Turn<'_>) -> Option<Step> {
        let n = connection % self.all.len();
        let client = &self.all[n];
        let now = world.now();
        let is_paused = now < client.paused_until;
        if let Some(lease) = client.session.filter(|lease| is_paused || lease.renews_at >= lease.until) {
            world.abandon_session(lease.id);
        }
        let request = if is_paused {
            None
        } else if connection == 2 * self.all.len() {
            let read = read_options(rng, client.listed);
            Some(match pick_session(world, rng).filter(|_| rng.one_in(3)) {
                Some(id) => Sessions::Info { id, read }.into(),
                None => Sessions::List { read }.into(),
            })
        } else if connection != n {
            let due = client.session.filter(|lease| (lease.renews_at..lease.until).contains(&now));
            due.map(|lease| Sessions::Renew { id: lease.id.to_string() }.into())
        } else if now < client.works_at {
            None
        } else {
            self.next_request(world, rng, n)
        };
        request.map(|request| self.all[n].step(rng, request))
    }

    fn answered(
        &mut self,
        world: &mut World,
        Turn { rng, client, .. }: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let n = client % self.all.len();
        let client = &mut self.all[n];
        let next = match (&call.call.request, answer.outcome()) {
            (Request::Session(request), outcome) => {
                self.counts.renewed += u64::from(matches!(outcome, Outcome::Answer(Response::Renewed(_))));
                client.learn(request, call.invoked, &outcome);
                None
            }
            (Request::Txn(request), outcome) if money::concerns(request) => match outcome {
                Outcome::Answer(Response::Txn(seen)) if call.call.request.read_options().is_some() => {
                    self.counts.counted += 1;
                    let hold = client.hold(world.now());
                    Some(money::transfer(world, rng, self.plan.accounts, &seen, hold)?)
                }
                Outcome::Answer(response) => {
                    self.counts.moved += u64::from(has_succeeded(&response));
                    self.counts.failed += u64::from(!has_succeeded(&response));
                    None
                }
                _ => None,
            },
            _ if matches!(client.stage, Stage::Holding(..)) => None,
            (_, outcome) => self.continue_locking(world, rng, n, &outcome)?,
        };
        Ok(next.map(|request| self.all[n].step(rng, request)))
    }
}

impl Workload for LockClients {
    fn name(&self) -> &'static str {
        "lock"
    }

    /// Returns the time needed for all session TTLs and lock delays to expire.
    fn time_to_finish(&self, _: &World) -> Duration {
        (self.plan.longest_ttl() * 2 + self.plan.longest_delay()) * 11 / 10 + Duration::from_secs(8)
    }

    /// Keeps the run going until the clients' sessions and lock delays have ended. `check/locks.rs` has the deadlines.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let model = &world.record.model;
        let left = model.sessions.alive().find(|it| it.name == SESSION_NAME && it.ttl.duration().is_some());
        require!(left.is_none(), "session/expires", [], "the session {left:?} has not expired");
        let delayed = LOCKS.iter().find(|key| model.delay(&Bytes::from(**key), model.applied()).is_some());
        require!(delayed.is_none(), "lock/delays-end", [], "the lock delay of {delayed:?} has not ended");
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        self.time_to_finish(world) + world.time_to_finish() + Duration::from_secs(600)
    }

    fn check_end(&mut self, _: &mut World) -> CheckOutcome {
        self.resources.check_rejections()
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("locks", self.counts.named())]
    }
}

impl LockClient {
    /// Adds the client's timeout to a request. Some connections break almost at once.
    fn step(&self, rng: &mut Rng, request: Request) -> Step {
        let wait = request.read_options().and_then(|read| read.wait).unwrap_or_default();
        let (low, high) = self.plan.timeout_ms;
        let timeout = if rng.percent(self.plan.fault_percent) && rng.one_in(8) {
            rng.micros((1, 20_000))
        } else {
            rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1)) + wait * 9 / 8
        };
        let ask = match request {
            Request::Kv(request) if is_recorded(&request) => Ask::operation(request),
            other => Ask::new(other).leaves_silently_if(rng.one_in(2)),
        };
        ask.within(timeout).into()
    }

    /// Updates the client's session from the outcome of a request that was sent at `sent`.
    fn learn(&mut self, request: &Sessions, sent: Instant, outcome: &Outcome) {
        let after = |percent: u64| match self.plan.ttl_s {
            0 => Instant::NEVER,
            ttl => sent + Duration::from_millis(percent.saturating_mul(ttl * 10)),
        };
        let lease = |id| Some(Lease { id, until: after(100), renews_at: after(self.plan.renews_percent) });
        match (request, outcome) {
            (Sessions::Renew { id }, _) if self.session.is_none_or(|lease| lease.id.to_string() != *id) => {}
            (Sessions::Renew { .. }, Outcome::Refused(Error::NoSuchSession(_))) => self.forget_session(),
            (_, Outcome::Answer(Response::Renewed(session))) => self.session = lease(session.id),
            (_, Outcome::Answer(Response::SessionCreated(id))) => self.session = lease(*id),
            (_, Outcome::Answer(Response::Sessions(read))) => self.listed = read.meta.index,
            (Sessions::Create(_), Outcome::Refused(_)) => self.is_registered = false,
            _ => {}
        }
    }

    /// Returns the lock that the client believes it holds.
    fn hold(&self, now: Instant) -> Option<&Hold> {
        let Stage::Holding(hold, _) = &self.stage else { return None };
        self.session.filter(|lease| now < lease.until).map(|_| hold)
    }

    fn forget_session(&mut self) {
        self.session = None;
        self.stage = Stage::Idle;
    }

    fn destroy_session(&mut self) -> Option<Request> {
        let id = self.session?.id.to_string();
        self.forget_session();
        Some(Sessions::Destroy { id }.into())
    }
}

/// Returns whether a request goes into the history of operations, which covers locking only for the keys in [`LOCKS`].
fn is_recorded(request: &Kv) -> bool {
    !matches!(request, Kv::Put { key, .. } if !is_lock(key))
}

fn is_lock(key: &Bytes) -> bool {
    LOCKS.iter().any(|lock| key == lock)
}

/// Returns a put or a transaction that acquires or releases a lock.
fn lock_request(world: &mut World, rng: &mut Rng, verb: Verb, key: Bytes, session: SessionId) -> Request {
    let session = session.to_string();
    let flags = *rng.pick(&[0, 0, 7, u64::MAX]);
    let is_txn = rng.one_in(6);
    let value = if is_txn || !is_lock(&key) { value_of(world.record.new_writers(1), 8) } else { world.next_value(8) };
    if is_txn {
        let ops = vec![KvOp { verb, key, value, flags, index: Index(0), session }.into()];
        return txn::Request { ops, read: ReadOptions::default() }.into();
    }
    let mode = if verb == Verb::Lock { PutMode::Acquire(session) } else { PutMode::Release(session) };
    Kv::Put { key, value, flags, mode }.into()
}

/// Picks the ID of a lock client's session, or occasionally of any session.
fn pick_session(world: &World, rng: &mut Rng) -> Option<String> {
    let is_any = rng.one_in(4);
    let sessions: Vec<_> = world.record.model.sessions.alive().filter(|it| is_any || it.name == SESSION_NAME).collect();
    (!sessions.is_empty()).then(|| rng.pick(&sessions).id.to_string())
}

/// Draws the options of a read, which blocks unless `index` is 0.
fn read_options(rng: &mut Rng, index: Index) -> ReadOptions {
    let consistency = *rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
    let wait = (index > Index(0)).then(|| Duration::from_secs(*rng.pick(&[2, 10, 40])));
    ReadOptions { consistency, index, wait }
}

fn has_succeeded(response: &Response) -> bool {
    matches!(response, Response::Done(true)) || matches!(response, Response::Txn(outcome) if outcome.faults.is_empty())
}
