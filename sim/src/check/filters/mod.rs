//! Checks filtered reads, cached reads and reads with `?max_stale`. The expected results come from a [model] that
//! follows the committed log.
//!
//! | rule | guarantee |
//! |---|---|
//! | `filter/exact-result` | A result, cached or not, is the model's result at the index in `X-Consul-Index`. |
//! | `filter/read-is-current` | A read that the leader answers reflects every write that was acknowledged before it began. |
//! | `filter/max-stale` | The server that answers has heard from the leader within `?max_stale`. |
//! | `filter/no-missed-wake-up` | A stale or cached query does not stay blocked on a server whose result has changed. |
//! | `filter/no-hidden-wake-up` | A stale query that blocked on a server at a current index ignores changes that its filter hides. |

pub(crate) mod model;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use lictor_core::api::snapshot::Step;
use lictor_core::api::{Consistency, ReadOptions};
use lictor_core::id::{CallId, Index};
use lictor_core::protocol::Protocol;
use lictor_core::store::{Command, Store, StoreQuery};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::oracle::session::DRIFT_PERCENT;
use crate::kernel::{OpenCall, World};
use crate::violation::{Subject, Violation};
use crate::{require, violation};
use model::{History, Query, Serials};

/// The node metadata key that holds the serial number of the node's last write.
pub(crate) const SERIAL: &str = "serial";

/// The maximum delay before a blocking query wakes after its result changes. Only cached queries and queries that need
/// token resolution are allowed this delay. Server pauses do not count toward it.
const WAKE_WITHIN: Duration = Duration::from_secs(3);

/// The cap on the time between two steps of a host, when that time is counted toward `WAKE_WITHIN`. A longer gap may
/// mean that the host was paused.
const LONGEST_GAP: Duration = Duration::from_millis(200);

/// The parameters of a client's read.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) query: Query,
    pub(crate) options: ReadOptions,
    pub(crate) max_stale: Option<Duration>,
    pub(crate) is_cached: bool,
}

/// The contents of a successful HTTP response.
#[derive(Debug)]
pub(crate) struct Shown {
    pub(crate) serials: Serials,
    pub(crate) index: Index,
    pub(crate) last_contact: Duration,
    /// Whether the response claims to come from the leader.
    pub(crate) is_from_leader: bool,
}

/// A read that is in progress.
#[derive(Debug)]
struct Open {
    read: Read,
    /// Method and URL, for messages.
    line: String,
    /// Index of the last write that was acknowledged before the read began.
    floor: Index,
    /// The state of the blocked query. `None` if the query is not blocked, or if its agent does not answer it from a
    /// local store.
    blocked: Option<Blocked>,
}

#[derive(Debug)]
struct Blocked {
    host: usize,
    /// Whether the client was up to date when the query blocked, meaning that the data had not changed since the
    /// requested index. `None` until the server has processed the query.
    was_current: Option<bool>,
    /// A stopwatch that measures how late the query's wake-up is, as `(last_step, elapsed)`. `last_step` is the time of
    /// the server's last step. `elapsed` is how long the server has run since the query's result changed.
    overdue: Option<(Instant, Duration)>,
}

/// The state that the workload and the checker share.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) history: History,
    /// Number of committed commands that `history` reflects.
    followed: usize,
    /// Whether a snapshot was restored. The model does not support restores, so nothing is checked afterwards.
    is_restored: bool,
    /// Index of the last acknowledged registration.
    acknowledged: Index,
    open: BTreeMap<CallId, Open>,
}

impl Ledger {
    /// Applies the commands that were committed since the last call.
    fn follow_log(&mut self, world: &World) {
        for (index, bytes) in &world.record.commands()[self.followed..] {
            self.followed += 1;
            match Command::decode(bytes, Protocol::NEWEST) {
                Ok(Command::Register(what)) => {
                    if let Some(serial) = what.node.meta.get(SERIAL).and_then(|serial| serial.parse().ok()) {
                        self.history.apply(*index, &what.node.name, Some(serial));
                    }
                }
                Ok(Command::Deregister(what)) => self.history.apply(*index, &what.node, None),
                Ok(Command::Restore { step: Step::Finish { .. }, .. }) => self.is_restored = true,
                _ => {}
            }
        }
    }

    /// Records that the registration with this serial number was acknowledged.
    pub(crate) fn acknowledge(&mut self, world: &World, serial: usize) -> CheckOutcome {
        self.follow_log(world);
        let Some(index) = self.history.index_of(serial) else {
            return Err(violation!(
                "filter/acknowledged-is-committed",
                [],
                "registration {serial} was acknowledged but is not in the committed log"
            ));
        };
        self.acknowledged = self.acknowledged.max(index);
        Ok(())
    }

    /// Records the start of a read.
    pub(crate) fn begin(&mut self, id: CallId, read: Read, line: String) {
        self.open.insert(id, Open { read, line, floor: self.acknowledged, blocked: None });
    }

    /// Returns whether a result of `query` reflects all committed writes. `serials` holds the serial numbers of the
    /// writes in that result.
    pub(crate) fn is_latest(&self, query: &Query, serials: &Serials) -> bool {
        self.is_restored || self.history.result(query, Index(u64::MAX)) == *serials
    }

    /// Checks a completed read. `shown` holds the response, or `None` if the read failed. Returns `true` if the query's
    /// filter hid a change and the query correctly stayed blocked.
    pub(crate) fn end(
        &mut self,
        world: &World,
        id: CallId,
        call: &OpenCall,
        shown: Option<&Shown>,
    ) -> Result<bool, String> {
        self.follow_log(world);
        let (Some(open), Some(shown), false) = (self.open.remove(&id), shown, self.is_restored) else {
            return Ok(false);
        };
        let Read { query, options, max_stale, is_cached } = &open.read;
        let result = |at| self.history.result(query, at);
        let blame = |rule, why: String| {
            let violation = Violation::new(rule, format!("{} answered `{}` {why}", name(call.host), open.line));
            Err(self.with_writes(world, violation.about([Subject::Host(call.host)]), options.index.min(shown.index)))
        };
        if shown.serials != result(shown.index) {
            let why = format!(
                "with the records from writes {:?}, but the correct result at index {} has the records from writes \
                 {:?}",
                shown.serials,
                shown.index,
                result(shown.index)
            );
            return blame("filter/exact-result", why);
        }
        let is_linearizable = !is_cached && options.consistency != Consistency::Stale && max_stale.is_none();
        let mut since_floor = std::iter::once(open.floor).chain(self.history.writes_after(open.floor));
        if (is_linearizable || shown.is_from_leader) && !since_floor.any(|at| result(at) == shown.serials) {
            let why = format!(
                "with outdated records (from writes {:?}), although index {} was acknowledged before the read began",
                shown.serials, open.floor
            );
            return blame("filter/read-is-current", why);
        }
        if max_stale.is_some_and(|bound| shown.last_contact > bound) {
            return blame(
                "filter/max-stale",
                format!(
                    "from a server that had not heard from the leader for {:?}, which exceeds `max_stale`",
                    shown.last_contact
                ),
            );
        }
        if *is_cached || !query.has_filter() || open.blocked.as_ref().is_none_or(|it| it.was_current != Some(true)) {
            return Ok(false);
        }
        let took = world.now().since(call.invoked);
        let is_early = options.wait.is_some_and(|wait| took < wait * (100 - DRIFT_PERCENT) / 100);
        let known = result(options.index);
        let is_unchanged = self.history.writes_after(options.index).all(|at| result(at) == known);
        if is_early && is_unchanged {
            return blame(
                "filter/no-hidden-wake-up",
                format!("early, after {took:?}, although the filtered result had not changed"),
            );
        }
        Ok(is_unchanged && shown.index > options.index)
    }

    /// Extends a violation's summary with the writes from index `from` onwards.
    fn with_writes(&self, world: &World, violation: Violation, from: Index) -> String {
        const MOST: usize = 8;

        let written = self.history.rows.iter().enumerate().filter_map(|(serial, row)| {
            let index = self.history.index_of(serial).filter(|index| *index >= from)?;
            Some((world.record.committed_at(index), format!("entry {index} commits write {serial}: {row:?}")))
        });
        written.take(MOST).fold(violation, |violation, (at, line)| violation.with_line(at, line)).into()
    }
}

/// The checker, which is also the workload's handle to the [`Ledger`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Filters(Arc<Mutex<Ledger>>);

impl Filters {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().expect("the lock should not be poisoned, because a panic ends the run")
    }
}

/// Returns whether the data that `call` reads from `store` is unchanged since `index`. The call's filter is ignored.
fn is_current(store: &Store, call: &OpenCall, index: Index) -> bool {
    let changed = StoreQuery::of(call.call.request.unwrapped()).and_then(|query| store.changed(query));
    store.protocol() >= Protocol::V10 && store.visible_index() >= index && changed.is_some_and(|at| at <= index)
}

impl Checker for Filters {
    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        if let Some(Open { read, blocked, .. }) = self.lock().open.get_mut(&id)
            && read.options.index > Index(0)
            && (read.is_cached || read.options.consistency == Consistency::Stale && read.max_stale.is_none())
            && world.hosts[call.host].config.server
        {
            // The step that handles the call may also apply entries, so the index must be current both before and after
            // that step.
            let was_current =
                world.agent(call.host).is_some_and(|agent| is_current(agent.store(), call, read.options.index));
            *blocked = Some(Blocked { host: call.host, was_current: (!was_current).then_some(false), overdue: None });
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let ledger = &mut *self.lock();
        ledger.follow_log(world);
        if world.has_queued_reads(host) {
            return Ok(());
        }
        let (target, now) = (&world.hosts[host], world.now());
        let Some(agent) = target.agent.as_ref().filter(|_| target.leaving.is_none() && !ledger.is_restored) else {
            return Ok(());
        };
        let (store, history) = (agent.store(), &ledger.history);
        for (id, Open { read, line, blocked, .. }) in &mut ledger.open {
            let Some(blocked) = blocked.as_mut().filter(|blocked| blocked.host == host) else { continue };
            let Some(call) = world.open_call(*id) else { continue };
            let (index, applied) = (read.options.index, store.index());
            // A server that has applied a registration also has the token, so it can block the query without waiting
            // for another server.
            let knows_token = || history.writes_after(Index(0)).next().is_some_and(|first| first <= applied);
            blocked.was_current.get_or_insert_with(|| knows_token() && is_current(store, call, index));
            if applied <= index || history.result(&read.query, applied) == history.result(&read.query, index) {
                blocked.overdue = None;
                continue;
            }
            let (last, overdue) = blocked.overdue.unwrap_or((now, Duration::ZERO));
            let overdue = overdue + now.since(last).min(LONGEST_GAP);
            blocked.overdue = Some((now, overdue));
            require!(
                (read.is_cached || target.config.acl.is_on()) && overdue < WAKE_WITHIN,
                "filter/no-missed-wake-up",
                [Host(host), Call(*id), Applied(applied)],
                "missed wake-up: the query `{line}` is still blocked on {}, although at index {applied} its result has \
                 changed to {:?} from {:?}",
                name(host),
                history.result(&read.query, applied),
                history.result(&read.query, index)
            );
        }
        Ok(())
    }
}
