//! A workload that sends transactions with every KV and catalog verb, including invalid and oversized transactions. It
//! also sends registrations and creates sessions, and it changes the keys, nodes and sessions of other workloads and of
//! agents.

mod catalog;
mod draw;

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::catalog::{Node, Registration, Request as Catalog};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::txn::{self, KvOp, Op, Verb};
use lictor_core::api::{Consistency, Error, ReadOptions, Request, Response};
use lictor_core::config::Limits;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, TIMEOUT, Traffic, Turn};
use super::existing::any;
use super::{Kind, Workload, json, read, records};
use crate::check::replies::validity::flaws;
use crate::require;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::world::stats::{Counts, counts};
use draw::{Draw, Reach, kv_op};

pub(super) const KIND: Kind = Kind {
    key: "transactions",
    draw: |rng, _| {
        json(&Settings {
            pause_ms: *rng.pick(&[40, 100]),
            has_large_value: rng.one_in(8),
            changes_agents: rng.one_in(2),
            direct_commands: 0,
        })
    },
    build: |plan, settings| {
        let mut settings: Settings = read(settings)?;
        // With a large value, snapshots in small chunks would take too long.
        settings.has_large_value &= plan.snapshots.is_none();
        let pause_ms = settings.pause_ms.max(1).saturating_mul(CLIENTS as u64);
        let transactions = Transactions {
            has_large_value: settings.has_large_value,
            changes_agents: settings.changes_agents,
            ..Transactions::default()
        };
        Ok(Clients::boxed(transactions, CLIENTS, (0, pause_ms)))
    },
};

const CLIENTS: usize = 5;
/// The node of the sessions that compete for `DELAYED_KEY`.
const OWNER: &str = "ext-owner";

/// The key for testing lock delays. Sessions with a lock delay compete for this key, and the simulator's lock model
/// checks the results.
const DELAYED_KEY: &str = "txn-delayed";

/// A key whose value is `LARGE_BYTES` long.
const LARGE_KEY: &str = "txn-large";
const LARGE_BYTES: usize = 512 << 10;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two calls.
    pause_ms: u64,
    /// Whether to store a large value. Reading that value can push a transaction's results over the size limit.
    has_large_value: bool,
    /// Whether to change and delete the catalog entries of agents while faults are injected.
    #[serde(default)]
    changes_agents: bool,
    /// A setting of saved plans that has no effect. The component tests apply commands to a standalone store.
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

#[derive(Debug, Default)]
struct Transactions {
    has_large_value: bool,
    changes_agents: bool,
    /// The error that each client expects for its oversized request.
    oversized: BTreeMap<usize, Error>,
    counts: Outcomes,
}

impl Transactions {
    /// Generates requests that are sent together.
    fn draw(&mut self, world: &World, Turn { rng, client, host }: Turn<'_>) -> Vec<Request> {
        let state = world.record.model.latest();
        let limits = &world.hosts[host].config.limits;
        let delayed = state.sessions().filter(|session| session.node == OWNER && !session.lock_delay.is_zero());
        let delayed: Vec<String> = delayed.map(|session| session.id.to_string()).collect();
        let agents = world.hosts.iter().map(|host| host.config.name.as_str()).collect();
        let reach = match world.phase() {
            Phase::Faults if self.changes_agents => Reach::Agents,
            Phase::Faults => Reach::Workloads,
            _ => Reach::Own,
        };
        let consistency = *rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        let txn = |ops: Vec<Op>| Request::from(txn::Request { ops, read: read.clone() });
        let destroy = |id: &String| Request::from(session::Request::Destroy { id: id.clone() });
        let lock = |id: &String| txn(vec![KvOp { session: id.clone(), ..kv_op(Verb::Lock, DELAYED_KEY) }.into()]);
        let request = match rng.below(64) {
            0 if state.sessions.len() > 3 && reach != Reach::Own => {
                destroy(&any(rng, state.sessions.keys()).map_or_default(ToString::to_string))
            }
            2 | 3 if delayed.len() < 2 => return create_session(),
            // The leader validates the second lock before the lock delay begins, so the store itself must reject that
            // lock.
            2 => return vec![lock(&delayed[0]), destroy(&delayed[0]), lock(&delayed[1])],
            4 | 5 => {
                let separator = Bytes::from(*rng.pick(&["", "/", ":", "::", "::b"]));
                kv::Request::Keys { prefix: (*rng.pick(&["txn/", "txn/", ""])).into(), separator, read }.into()
            }
            6 if rng.one_in(4) => {
                let (ops, error) = oversized(rng, limits);
                self.oversized.insert(client, error);
                txn(ops)
            }
            7 if rng.one_in(4) => txn(vec![kv_op(Verb::GetTree, "txn/a").into(); limits.txn_ops]),
            8 if self.has_large_value && state.keys.contains_key(LARGE_KEY.as_bytes()) => {
                self.has_large_value = false;
                txn(vec![kv_op(Verb::Get, LARGE_KEY).into(); limits.txn_ops])
            }
            8 if self.has_large_value => {
                let value = vec![0xff; LARGE_BYTES].into();
                kv::Request::Put { key: LARGE_KEY.into(), value, flags: 0, mode: PutMode::Set }.into()
            }
            9..14 => {
                let node = Draw { rng, state, agents, reach }.node_name();
                session::Request::Create(records::session(rng, state, &node)).into()
            }
            14..24 => Draw { rng, state, agents, reach }.catalog_request().into(),
            _ => txn(Draw { rng, state, agents, reach }.ops()),
        };
        vec![request]
    }
}

fn create_session() -> Vec<Request> {
    let lock_delay = Duration::from_millis(200);
    let node = Node { name: OWNER.to_owned(), address: "192.0.2.3".to_owned(), ..Node::default() };
    let session =
        NewSession { node: Some(OWNER.to_owned()), checks: Some(Vec::new()), lock_delay, ..NewSession::default() };
    let registration = Box::new(Registration { node, ..Registration::default() });
    vec![Catalog::Register(registration).into(), session::Request::Create(session).into()]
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

impl Traffic for Transactions {
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step> {
        let Turn { client, host, .. } = turn;
        self.oversized.remove(&client);
        let mut requests = self.draw(world, turn);
        let last = requests.pop()?;
        let is_invalid = flaws(&last, &world.hosts[host].config.limits).is_some_and(|flaws| !flaws.is_empty());
        let last = if is_invalid { Step::new(last).direct() } else { Step::new(last) };
        for request in requests {
            world.ask(host, Ask::new(request).by(client).within(TIMEOUT));
        }
        Some(if self.oversized.contains_key(&client) { last.at(host).direct() } else { last })
    }

    fn answered(
        &mut self,
        _: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let Answer::Reply(reply) = answer else { return Ok(None) };
        if let Some(expected) = self.oversized.get(&turn.client) {
            self.counts.oversized += 1;
            require!(
                reply.as_ref().is_err_and(|error| error == expected || !is_size_error(error)),
                "txn/oversized-refused",
                [Host(call.host)],
                "an oversized transaction got the reply {reply:?}, expected \"{expected}\""
            );
            return Ok(None);
        }
        require!(
            !reply.as_ref().is_err_and(is_size_error),
            "txn/valid-accepted",
            [Host(call.host)],
            "a request within all size limits was wrongly answered with {reply:?}"
        );
        if let Ok(Response::Txn(outcome)) = reply {
            *(if outcome.faults.is_empty() { &mut self.counts.succeeded } else { &mut self.counts.failed }) += 1;
        }
        Ok(None)
    }
}

impl Workload for Transactions {
    fn name(&self) -> &'static str {
        "transactions"
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        records::SESSIONS_END_WITHIN
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("transactions", self.counts.named())]
    }
}
