//! A workload that sends transactions with every KV and catalog verb, including invalid and oversized transactions. The
//! model in `check::transactions` checks each outcome and its effect on the store.

mod draw;
pub(super) mod tables;

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::catalog::{self, Node, Registration};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::txn::{self, KvOp, Op, Outcome, Verb};
use lictor_core::api::{Consistency, Error, ReadOptions, Reply, Request, Response};
use lictor_core::config::Limits;
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::store_history::StoreHistory;
use crate::check::transactions::{self as model, PREFIX, Rows};
use crate::check::{CheckOutcome, Checker};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;
use crate::stats::{Counts, counts};
use draw::{Draw, kv_op};

pub(super) const KIND: Kind = Kind {
    key: "transactions",
    draw: |rng, _| {
        json(&Settings { pause_ms: *rng.pick(&[40, 100]), has_large_value: rng.one_in(8), direct_commands: 250 })
    },
    build: |plan, settings| {
        let mut settings: Settings = read(settings)?;
        // With a large value, snapshots in small chunks would take too long.
        settings.has_large_value &= plan.snapshots.is_none();
        Ok(Box::new(Transactions { settings, rng: Rng::seeded(0), open: BTreeMap::new(), counts: Outcomes::default() }))
    },
};

/// The maximum number of pending calls, which keeps calls from piling up during an outage.
const MAX_OPEN_CALLS: usize = 12;

/// The node that all sessions belong to. No transaction changes this node.
const OWNER: &str = "ext-owner";

/// The key for testing lock delays. Sessions with a lock delay compete for this key, and the simulator's lock model
/// checks the results.
const DELAYED_KEY: &str = "txn-delayed";

/// A key whose value is `LARGE_BYTES` long.
const LARGE_KEY: &str = "txn-large";
const LARGE_BYTES: usize = 512 << 10;

/// The size limit of a transaction's results. Each entry counts as `ENTRY_BYTES` plus the size of its key and value.
const MAX_RESULT_BYTES: usize = 32 << 20;
const ENTRY_BYTES: usize = 128;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two calls.
    pause_ms: u64,
    /// Whether to store a large value. Reading that value can push a transaction's results over the size limit.
    has_large_value: bool,
    /// The number of commands that are applied directly to a standalone store, bypassing the cluster. See [`tables`].
    #[serde(default)]
    direct_commands: u32,
}

counts! {
    /// Counts of the transactions that the model has checked.
    Outcomes {
        /// Transactions that were applied.
        succeeded: "succeeded",
        /// Transactions with failed operations.
        failed: "rolled back",
        /// Transactions that exceeded a limit.
        oversized: "oversized",
    }
}

/// How to check the reply to a pending call.
#[derive(Debug)]
enum Open {
    /// The reply must match the model. The field holds the commit index from when the call was sent.
    Modeled(Index),
    /// The request exceeds a limit, and must fail with this error.
    Oversized(Error),
    /// A transaction with the maximum number of operations, each of which reads `LARGE_KEY`.
    LargeResults,
    Unchecked,
}

#[derive(Debug)]
struct Transactions {
    settings: Settings,
    rng: Rng,
    open: BTreeMap<CallId, Open>,
    counts: Outcomes,
}

impl Transactions {
    /// Generates requests that are sent together.
    fn draw(&mut self, world: &World, limits: &Limits) -> Vec<(Request, Open)> {
        let store = world.leader().and_then(|host| world.agent(host)).map(Agent::store);
        let sessions = |has_delay: bool| -> Vec<String> {
            let own = store.iter().flat_map(|store| store.sessions()).filter(|session| session.node == OWNER);
            own.filter(|session| session.lock_delay.is_zero() != has_delay).map(|it| it.id.to_string()).collect()
        };
        let (plain, delayed) = (sessions(false), sessions(true));
        let consistency = *self.rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        let txn = |ops: Vec<Op>| Request::from(txn::Request { ops, read: read.clone() });
        let unchecked =
            |requests: Vec<Request>| -> Vec<_> { requests.into_iter().map(|it| (it, Open::Unchecked)).collect() };
        let destroy = |id: &String| Request::from(session::Request::Destroy { id: id.clone() });
        let lock = |id: &String| txn(vec![KvOp { session: id.clone(), ..kv_op(Verb::Lock, DELAYED_KEY) }.into()]);
        let modeled = Open::Modeled(world.record.model.applied());
        match self.rng.below(50) {
            0 | 1 if plain.len() < 3 => unchecked(create_session(Duration::ZERO)),
            0 => unchecked(vec![destroy(self.rng.pick(&plain))]),
            2 | 3 if delayed.len() < 2 => unchecked(create_session(Duration::from_millis(200))),
            // The leader validates the second lock before the lock delay begins, so the store itself must reject that
            // lock.
            2 => unchecked(vec![lock(&delayed[0]), destroy(&delayed[0]), lock(&delayed[1])]),
            4 | 5 => {
                let separator = Bytes::from(*self.rng.pick(&["", ":", "::", "::b"]));
                vec![(kv::Request::Keys { prefix: PREFIX.into(), separator, read: read.clone() }.into(), modeled)]
            }
            6 if self.rng.one_in(4) => {
                let (ops, error) = oversized(&mut self.rng, limits);
                vec![(txn(ops), Open::Oversized(error))]
            }
            7 if self.rng.one_in(4) => vec![(txn(vec![kv_op(Verb::GetTree, "txn/a").into(); limits.txn_ops]), modeled)],
            8 if self.settings.has_large_value => {
                if world.record.model.was_ever(&LARGE_KEY.into()) {
                    self.settings.has_large_value = false;
                    return vec![(txn(vec![kv_op(Verb::Get, LARGE_KEY).into(); limits.txn_ops]), Open::LargeResults)];
                }
                let value = vec![0xff; LARGE_BYTES].into();
                unchecked(vec![kv::Request::Put { key: LARGE_KEY.into(), value, flags: 0, mode: PutMode::Set }.into()])
            }
            _ => {
                let rows = store.map(Rows::of).unwrap_or_default();
                vec![(txn(Draw { rng: &mut self.rng, rows, sessions: plain }.ops()), modeled)]
            }
        }
    }

    fn judge(&mut self, world: &World, call: &OpenCall, committed: Index, reply: &Reply) -> CheckOutcome {
        let is_stale = call.call.request.read_options().is_some_and(|read| read.consistency == Consistency::Stale);
        let versions = || StoreHistory::versions(world, &world.hosts[0].config.datacenter, call.invoked, is_stale);
        match (&call.call.request, reply) {
            (Request::Txn(request), Ok(Response::Txn(outcome))) => {
                model::check(&versions(), request, outcome)?;
                self.counts.succeeded += u64::from(outcome.faults.is_empty());
                self.counts.failed += u64::from(!outcome.faults.is_empty());
                if outcome.faults.is_empty() && !request.is_read_only() {
                    StoreHistory::acknowledge(world, committed);
                }
            }
            (Request::Kv(kv::Request::Keys { separator, .. }), Ok(Response::KvKeys(read))) => require!(
                versions().iter().any(|store| folded(&Rows::of(store), separator) == read.value),
                "kv/folded-keys",
                [Host(call.host)],
                "the keys {:?} listed with the separator {separator:?} match no state that existed during the call",
                read.value
            ),
            _ => require!(
                reply.as_ref().is_err_and(|error| !is_size_error(error)),
                "txn/valid-accepted",
                [Host(call.host)],
                "a request within all size limits was wrongly answered with {reply:?}"
            ),
        }
        Ok(())
    }
}

fn create_session(lock_delay: Duration) -> Vec<Request> {
    let node = Node { name: OWNER.to_owned(), address: "192.0.2.3".to_owned(), ..Node::default() };
    let session =
        NewSession { node: Some(OWNER.to_owned()), checks: Some(Vec::new()), lock_delay, ..NewSession::default() };
    let registration = Box::new(Registration { node, ..Registration::default() });
    vec![catalog::Request::Register(registration).into(), session::Request::Create(session).into()]
}

/// Generates a transaction that is slightly over one of the `limits`. Returns its operations and the expected error.
fn oversized(rng: &mut Rng, limits: &Limits) -> (Vec<Op>, Error) {
    let get = kv_op(rng.pick(&[Verb::Get, Verb::Set]).clone(), "txn/a");
    let with_value = |size| Op::from(KvOp { value: vec![0xff; size].into(), ..get.clone() });
    match rng.below(4) {
        0 => {
            let (count, limit) = (limits.txn_ops + 1, limits.txn_ops);
            (vec![with_value(0); count], Error::TxnTooLong { count, limit })
        }
        1 => {
            let (size, limit) = (limits.value_bytes + 1, limits.value_bytes);
            (vec![with_value(size)], Error::TxnValueTooLarge { key: "txn/a".to_owned(), size, limit })
        }
        2 => {
            let op = kv_op(Verb::Get, vec![b'k'; limits.key_bytes + 1]);
            (vec![op.into()], Error::KeyTooLarge { limit: limits.key_bytes })
        }
        _ => {
            let count = limits.txn_bytes / limits.value_bytes + 1;
            (vec![with_value(limits.txn_bytes / count); count], Error::TxnTooLarge { limit: limits.txn_bytes })
        }
    }
}

const fn is_size_error(error: &Error) -> bool {
    matches!(
        error,
        Error::TxnTooLong { .. }
            | Error::TxnTooLarge { .. }
            | Error::TxnValueTooLarge { .. }
            | Error::KeyTooLarge { .. }
    )
}

/// Returns the expected result of listing keys with a separator. Each key is cut off after its first `separator`, not
/// counting the workload's prefix. Duplicates are then removed.
fn folded(rows: &Rows, separator: &[u8]) -> Vec<Bytes> {
    let cut = |key: &Bytes| {
        let end = (PREFIX.len()..key.len()).find(|end| !separator.is_empty() && key[..*end].ends_with(separator));
        key.slice(..end.unwrap_or(key.len()))
    };
    let mut keys: Vec<Bytes> = rows.keys.keys().map(cut).collect();
    keys.dedup();
    keys
}

fn check_large_results(outcome: &Outcome, ops: usize) -> CheckOutcome {
    let fitting = MAX_RESULT_BYTES / (ENTRY_BYTES + LARGE_KEY.len() + LARGE_BYTES);
    let failing = |text: &'static str| outcome.faults.iter().filter(move |it| it.what.contains(text)).map(|it| it.op);
    require!(
        failing("doesn't exist").eq(0..ops) || failing("results of the transaction exceed").eq(fitting..ops),
        "txn/results-limited",
        [],
        "only {fitting} of the transaction's {ops} results fit within the size limit, so the remaining operations \
         should fail, but the errors are {:?}",
        outcome.faults
    );
    Ok(())
}

impl Workload for Transactions {
    fn name(&self) -> &'static str {
        "transactions"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(StoreHistory)]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.record.keep_commands();
        self.rng = world.rng("transactions", 0);
        world.set_timer(Duration::ZERO, 0);
        tables::run(world.rng("tables", 0), self.settings.direct_commands)
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        // Zero-length pauses produce bursts of calls.
        let pause = if self.rng.one_in(4) { 0 } else { self.rng.between(1, self.settings.pause_ms.max(1)) };
        world.set_timer(Duration::from_millis(pause), 0);
        if self.open.len() < MAX_OPEN_CALLS {
            let host = self.rng.below(world.host_count() as u64) as usize;
            for (request, open) in self.draw(world, &world.hosts[host].config.limits) {
                self.open
                    .extend(world.ask(host, Ask::new(request).within(Duration::from_secs(5))).map(|id| (id, open)));
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let (Some(open), Answer::Reply(reply)) = (self.open.remove(&id), answer) else { return Ok(()) };
        match (open, &reply) {
            (Open::Modeled(committed), _) => self.judge(world, &call, committed, &reply),
            (Open::Oversized(expected), _) => {
                self.counts.oversized += 1;
                require!(
                    reply.as_ref().is_err_and(|error| *error == expected || !is_size_error(error)),
                    "txn/oversized-refused",
                    [Host(call.host)],
                    "an oversized transaction got the reply {reply:?}, expected \"{expected}\""
                );
                Ok(())
            }
            (Open::LargeResults, Ok(Response::Txn(outcome))) => {
                check_large_results(outcome, world.hosts[call.host].config.limits.txn_ops)
            }
            (Open::LargeResults | Open::Unchecked, _) => Ok(()),
        }
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("transactions", self.counts.named())]
    }
}
