//! Compares the replies to all workloads' reads and writes of the store with the reference model.
//!
//! - A read must return the model's result and index at a single log index. Unless the read is stale, that index must
//!   not precede any reply that a client had received before the read began.
//! - A write must be in the log, and its reply must be the model's reply to that entry.
//! - A refused write must never take effect.
//! - A write must fail validation if and only if it is malformed.
//!
//! Other checkers cover filtered and cached reads, ACL records, key history, and the timing of blocking queries.

mod commands;
pub(crate) mod validity;

use std::borrow::Cow;
use std::collections::BTreeSet;

use lictor_core::api::catalog::{self, THIS_AGENT};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::txn::{self, Verb};
use lictor_core::api::{Consistency, Error, Reply, Request, Response, health, session, snapshot};
use lictor_core::id::{CallId, Index, SessionId};
use lictor_model::history::Content;
use lictor_model::{State, Step, agrees};

use super::window::sees_everything;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::history::{Outcome, outcome_of_error, writer_of};
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The size limit of one chunk of a restore.
const MAX_CHUNK_BYTES: usize = 1 << 20;

/// The checker of replies.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// The writer IDs in the values of the writes that were refused and not sent again.
    refused: BTreeSet<usize>,
}

/// Returns whether this datacenter's model determines the reply to a call.
pub(super) fn is_modeled(world: &World, call: &OpenCall, rule: &str) -> bool {
    let here = &world.hosts[call.host].config.datacenter;
    !call.is_hostile
        && call.call.datacenter.as_ref().is_none_or(|name| name == here)
        && !exempts(rule, world.record.model.latest().is_incomplete)
}

/// Records that a client has seen the state at `index`, unless its call was a stale read.
pub(super) fn learn(world: &mut World, call: &OpenCall, index: Index) {
    if call.call.request.read_options().is_none_or(|read| read.consistency != Consistency::Stale) {
        world.record.reads.learn(index);
    }
}

/// Returns the request with `?near=_agent` replaced by the name of the agent's node.
fn localized<'a>(request: &'a Request, node: &str) -> Cow<'a, Request> {
    let mut request = Cow::Borrowed(request);
    if matches!(*request, Request::Catalog(_) | Request::Health(_))
        && let Request::Catalog(catalog::Request::Nodes { filter, .. } | catalog::Request::Service { filter, .. })
        | Request::Health(
            health::Request::Checks { filter, .. }
            | health::Request::Service { filter, .. }
            | health::Request::State { filter, .. },
        ) = request.to_mut()
        && filter.near.as_deref() == Some(THIS_AGENT)
    {
        filter.near = Some(node.to_owned());
    }
    request
}

/// Returns whether a transaction may have failed during authorization, which the access checker judges. For a restricted
/// token, authorization also reports unknown verbs and missing rows of the catalog.
fn is_denied(world: &World, call: &OpenCall, reply: &Reply, rule: &str) -> bool {
    let (Request::Txn(request), Ok(Response::Txn(outcome))) = (&call.call.request, reply) else { return false };
    outcome.faults.iter().any(|fault| {
        let is_on_catalog = matches!(request.ops.get(fault.op), Some(txn::Op::Catalog(_)));
        let is_restricted =
            || !sees_everything(world, call) || exempts(rule, world.may_miss_primary_since(call.invoked));
        fault.what.contains("Permission denied") || is_on_catalog && is_restricted()
    })
}

fn check_read(world: &mut World, call: &OpenCall, reply: &Reply) -> CheckOutcome {
    let index = match reply {
        Ok(Response::Txn(outcome)) => outcome.read.map(|meta| meta.index),
        Ok(response) => response.clone().meta_mut().map(|meta| meta.index),
        Err(Error::NoSuchQuery) => None,
        Err(_) => return Ok(()),
    };
    let model = &world.record.model;
    let config = &world.hosts[call.host].config;
    let request = localized(&call.call.request, &config.name);
    let low = call.low().max(model.log_index(index.filter(|index| index.0 > 1).unwrap_or_default()));
    let states = model.states(low, model.applied());
    let mut results = states.map_while(|state| Some((state.applied, state.read(&request)?))).peekable();
    if results.peek().is_none() {
        return Ok(());
    }
    // With ACLs, a change to the caller's rules also raises the index.
    let has_index = |expected| index.is_none_or(|it| it == expected || it > expected && config.acl.is_on());
    let found = results.find(|(_, expected)| has_index(expected.index) && agrees(reply, &expected.reply));
    drop(results);
    // No down policy permits managing ACLs, which it takes to see a prepared query's token.
    let hides_tokens =
        matches!(reply, Ok(Response::Queries(read)) if read.value.iter().any(|it| it.token == "<hidden>"));
    let is_down_policy = || world.may_miss_primary_since(call.invoked) && hides_tokens;
    require!(
        found.is_some() || exempts("reply/read-matches-model", is_down_policy()),
        "reply/read-matches-model",
        [],
        "the result or index of a read matches no state since index {low}\n    found: {:.2000}\n    expected at that \
         index: {:.2000}",
        format!("{reply:?}"),
        format!("{:?}", model.at(low).read(&request))
    );
    learn(world, call, found.map_or_default(|(at, _)| at));
    Ok(())
}

/// Returns whether a reply to a write makes a statement about the store.
fn depends_on_store(request: &Request, reply: &Reply) -> bool {
    if let Request::Snapshot(snapshot::Request::Restore { step: snapshot::Step::Piece { bytes, .. }, .. }) = request
        && bytes.len() > MAX_CHUNK_BYTES
    {
        return reply.is_ok();
    }
    match reply {
        Ok(_)
        | Err(
            Error::InvalidSession(_)
            | Error::MissingNodeRegistration
            | Error::MissingServiceRegistration
            | Error::MissingCheckRegistration(_)
            | Error::CriticalCheck(_)
            | Error::RestoreInterrupted
            | Error::MalformedImage(_)
            | Error::History { .. },
        ) => true,
        // The leader refuses another cluster's snapshot without a log entry. `check::restores` judges that refusal.
        Err(Error::Invalid(why)) => {
            matches!(request, Request::Snapshot(_)) && !why.starts_with(snapshot::FOREIGN_SNAPSHOT)
        }
        Err(Error::BadDefinition(text)) => text.contains(lictor_model::catalog::CHECK_IN_USE),
        // These are Consul's texts. The other errors of this type concern only the request.
        Err(Error::BadQuery(text)) => {
            ["aliases an", "already exists", "non-existent"].iter().any(|it| text.contains(it))
        }
        Err(_) => false,
    }
}

/// Returns whether a leader with this state may give the reply without appending the write to its log.
fn needs_no_entry(state: &State, request: &Request, reply: &Reply) -> bool {
    use lictor_core::api::prepared::Request::{Delete, Update};
    let is_unknown = |id: &str| SessionId::parse(id).is_none_or(|id| state.session(id).is_none());
    let cannot_lock = |key: &kv::Key, mode: &PutMode| match mode {
        PutMode::Acquire(_) => state.delays.contains_key(key),
        PutMode::Release(id) => SessionId::parse(id).is_none(),
        _ => false,
    };
    match (request, reply) {
        (Request::Kv(kv::Request::Put { key, mode, .. }), Ok(Response::Done(false))) => cannot_lock(key, mode),
        (Request::Kv(kv::Request::PutWithTtl(put)), Ok(Response::Done(false))) => cannot_lock(&put.key, &put.mode),
        (Request::Kv(_), Err(Error::InvalidSession(id)))
        | (Request::Session(session::Request::Destroy { id }), Ok(_)) => is_unknown(id),
        (Request::Prepared(Update { id, .. } | Delete { id }), Err(_)) => {
            id.parse().ok().and_then(|id| state.prepared_query(id)).is_none()
        }
        (Request::Txn(request), Ok(Response::Txn(outcome))) if !outcome.faults.is_empty() => {
            let is_delayed = |fault: &txn::OpError| {
                let op = request.ops.get(fault.op).and_then(txn::Op::on_key).filter(|op| op.verb == Verb::Lock);
                fault.what.contains("lock delay") && op.is_some_and(|op| state.delays.contains_key(&op.key))
            };
            let mut rest = outcome.clone();
            rest.faults.retain(|fault| !is_delayed(fault));
            let faults = lictor_model::txn::translate(&request.ops).err().unwrap_or_default();
            agrees(&Ok(Response::Txn(rest)), &Ok(Response::Txn(txn::Outcome { faults, ..txn::Outcome::default() })))
        }
        (Request::History(request), _) => Content::of(reply).is_some_and(|content| {
            let has_effect = matches!(&content, Content::Rollback(Some(keys)) if *keys != Default::default());
            !has_effect && state.history_reader(&|_| true).reply(request, true) == Some(content)
        }),
        _ => false,
    }
}

/// Returns false if an entry's stamp for key history names another token than the caller's.
fn has_author(world: &World, step: &Step, call: &OpenCall) -> bool {
    let (Some(accessor), Some(secret)) = (step.stamp.accessor, &call.call.token) else { return true };
    // A legacy token's accessor is derived from its log index, so the same accessor can name another token in the primary.
    let mut tokens =
        step.state.acl.tokens.values().filter(|token| token.details.is_some() || !world.plan.is_secondary());
    secret.is_empty() || tokens.all(|token| token.accessor() != accessor || token.id == *secret)
}

/// Returns whether a reply is a successful transaction's outcome with some results left out, as a token may require.
fn is_filtered(reply: &Reply, expected: &Reply) -> bool {
    let (Ok(Response::Txn(shown)), Ok(Response::Txn(all))) = (reply, expected) else { return false };
    let mut rest = all.results.iter();
    shown.faults.is_empty() && all.faults.is_empty() && shown.results.iter().all(|result| rest.any(|it| it == result))
}

fn check_write(world: &mut World, call: &OpenCall, reply: &Reply) -> CheckOutcome {
    let request = &call.call.request;
    let node = &world.hosts[call.host].config.name;
    let Some(mut expected) = commands::Expected::of(request, node) else { return Ok(()) };
    expected.may_cut_outputs = world.overloaded_until >= Some(call.invoked);
    let model = &world.record.model;
    let steps = model.steps(call.floor, model.applied());
    let steps = &steps[steps.partition_point(|step| world.record.committed_at(step.state.applied) < call.invoked)..];
    let entries = || steps.iter().filter(|step| expected.matches(step) && has_author(world, step, call));
    let fits =
        |expected: &Reply| agrees(reply, expected) || !sees_everything(world, call) && is_filtered(reply, expected);
    let entry = entries().find(|step| step.effect.reply.as_ref().is_some_and(fits));
    let may_skip_log = !matches!(reply, Ok(Response::Done(true))) || matches!(request, Request::Session(_));
    let may_be_unlogged = may_skip_log
        && model.states(call.floor, model.applied()).rev().any(|state| needs_no_entry(state, request, reply));

    require!(
        entry.is_some() || may_be_unlogged,
        "reply/write-matches-model",
        [],
        "no log entry explains the reply to a write\n    found: {:.2000}\n    entries of this write, with their \
         expected replies: {:.2000}",
        format!("{reply:?}"),
        format!("{:?}", entries().map(|step| (step.state.applied, &step.effect.reply)).collect::<Vec<_>>())
    );
    // If the reply needs no entry, a matching entry may belong to another call.
    if let Some(index) = entry.filter(|_| !may_be_unlogged).map(|step| step.state.applied) {
        learn(world, call, index);
    }
    Ok(())
}

/// Returns the writer IDs in the values of a request.
fn writers(request: &Request) -> Vec<usize> {
    match request {
        Request::Kv(kv::Request::Put { value, .. }) => Vec::from_iter(writer_of(value)),
        Request::Kv(kv::Request::PutWithTtl(put)) => Vec::from_iter(writer_of(&put.value)),
        Request::Txn(request) => request.ops.iter().filter_map(|op| writer_of(&op.on_key()?.value)).collect(),
        _ => Vec::new(),
    }
}

impl Checker for Replies {
    fn handle_call(&mut self, _: &mut World, _: CallId, call: &OpenCall) -> CheckOutcome {
        for writer in writers(&call.call.request) {
            self.refused.remove(&writer);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        // A retry through another datacenter is not announced when it starts.
        self.handle_call(world, id, call)?;
        let request = &call.call.request;
        let Answer::Reply(reply) = answer else { return Ok(()) };
        let rule =
            if request.read_options().is_some() { "reply/read-matches-model" } else { "reply/write-matches-model" };
        if !is_modeled(world, call, rule) {
            return Ok(());
        }
        validity::check(request, &world.hosts[call.host].config.limits, reply)?;
        let is_refused = match reply {
            Ok(Response::Done(is_done)) => !is_done,
            Ok(Response::Txn(outcome)) => !outcome.faults.is_empty(),
            Ok(_) => false,
            Err(error) => matches!(outcome_of_error(error.clone()), Outcome::Refused(_)),
        };
        // The key checker does the same for recorded operations.
        if is_refused && call.op.is_none() {
            self.refused.extend(writers(request));
        }
        match request.read_options() {
            _ if is_denied(world, call, reply, rule) => Ok(()),
            Some(_) if sees_everything(world, call) => check_read(world, call, reply),
            None if depends_on_store(request, reply) => check_write(world, call, reply),
            _ => Ok(()),
        }
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        for writer in &self.refused {
            require!(
                !world.record.model.has_written(*writer),
                "reply/refused-has-no-effect",
                [Write(*writer as u64)],
                "write #{writer} was refused, but took effect"
            );
        }
        Ok(())
    }
}
