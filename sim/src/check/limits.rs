//! Checks the storage quota and the write rate beside a runaway client.
//!
//! - No record of the runaway client takes the store beyond the limit for its kind. A write that adds nothing is exempt.
//! - The quota refuses no deletion, and no write that fits. Sessions, locks and registrations also fit into the reserve.
//! - A refused write of the runaway client never appears in the model.
//! - Writes without a valid token do not use up the rate of the other clients. While the down policy of a secondary
//!   datacenter denies requests, no token is certain to be valid.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::{Error, Request, catalog, session};
use lictor_core::error::Busy;
use lictor_core::id::{CallId, Index, Term};
use lictor_core::store::{self, Command, Store};
use lictor_core::time::{Duration, Instant};

use super::access::is_denied_while_down;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::history::{Outcome, outcome_of_error};
use crate::world::kernel::overload::Flood;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The name of the runaway client's node and service, and the start of its records' names.
pub(crate) const RUNAWAY: &str = "runaway";

/// The prefix of the runaway client's keys.
pub(crate) const RUNAWAY_PREFIX: &str = "runaway/";

/// The size of the largest value that may use the reserve above the quota.
const SMALL_VALUE_BYTES: usize = 4 << 10;

/// The memory of a row with its indexes and history, apart from the row's contents.
const ROW_BYTES: u64 = 4 << 10;

/// The memory of the recorded results of uncommitted writes, which the leader cannot count in advance.
const RESULT_BYTES: u64 = 3 << 10;

/// The number of times that one call can count towards a server's rate, because agents route it again.
const ATTEMPTS: u32 = 2;

/// How long a server expects that a call will be denied, after it has denied a similar one.
const DENIAL_MEMORY: Duration = Duration::from_secs(1);

/// The checker of the limits.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    /// The last entry and the quota of each leader after its previous step, by term.
    leaders: BTreeMap<Term, (Index, Option<u64>)>,
    /// The quota under which each entry was proposed.
    proposals: BTreeMap<(Index, Term), u64>,
    /// The store of a leader with a quota, after its previous step.
    earlier: Option<Store>,
    /// The lowest quota that a leader has had.
    lowest_quota: Option<u64>,
    /// An upper bound for the size of a leader's store with its uncommitted entries, after each step under a quota.
    sizes: Vec<(Instant, u64)>,
    /// The names of the runaway client's records whose creation was refused.
    refused: BTreeSet<String>,
    /// The time until which the writes with a valid token use up a server's rate.
    rate_used_until: Instant,
    /// The last time at which those writes may have exhausted the rate.
    rate_exhausted: Option<Instant>,
    /// The last time at which the down policy denied a call.
    denied_while_down: Option<Instant>,
}

/// Returns the size up to which sessions, locks and registrations are accepted.
const fn with_reserve(quota: u64) -> u64 {
    quota + quota / 8
}

fn runaway_name(name: &str) -> Option<String> {
    name.starts_with(RUNAWAY).then(|| name.to_owned())
}

/// Returns the name of the record that a request of the runaway client creates.
fn requested_record(request: &Request) -> Option<String> {
    match request {
        Request::Kv(kv::Request::Put { key, .. }) => runaway_name(str::from_utf8(key).ok()?),
        Request::Session(session::Request::Create(session)) => runaway_name(&session.name),
        Request::Catalog(catalog::Request::Register(what)) => runaway_name(&what.service.as_ref()?.id),
        _ => None,
    }
}

/// Returns the name of the record that a command of the runaway client creates.
fn created_record(command: &Command) -> Option<String> {
    match command {
        Command::Kv(store::kv::Command::Put { key, .. }) => runaway_name(str::from_utf8(key).ok()?),
        Command::CreateSession(session) => runaway_name(&session.name),
        Command::Register(what) => runaway_name(&what.service.as_ref()?.id),
        _ => None,
    }
}

/// Returns the size up to which a request must be accepted, or `None` if the request's growth has no simple bound.
fn limit_for(request: &Request, quota: u64) -> Option<u64> {
    use kv::Request::{Delete, DeleteTree, Put};
    match request {
        Request::Kv(Delete { .. } | DeleteTree { .. })
        | Request::Session(session::Request::Destroy { .. } | session::Request::Renew { .. })
        | Request::Catalog(catalog::Request::Deregister(_)) => Some(u64::MAX),
        Request::Kv(Put { value, mode, .. }) => Some(match mode {
            PutMode::Release(_) if value.len() <= SMALL_VALUE_BYTES => quota + quota / 4,
            PutMode::Acquire(_) if value.len() <= SMALL_VALUE_BYTES => with_reserve(quota),
            _ => quota,
        }),
        Request::Session(session::Request::Create(_)) => Some(with_reserve(quota)),
        Request::Catalog(catalog::Request::Register(what)) if what.checks.is_empty() => Some(with_reserve(quota)),
        _ if request.read_options().is_some() => Some(u64::MAX),
        _ => None,
    }
}

/// Returns an upper bound for the size of a leader's store once its log is applied.
fn size_ahead(leader: &Agent) -> u64 {
    let raft = leader.raft();
    let unapplied = raft.log().from(raft.applied().index.next());
    leader.store().stored_bytes() + unapplied.map(|entry| ROW_BYTES + 16 * entry.size() as u64).sum::<u64>()
}

impl Limits {
    /// Records the quota under which a leader has appended entries, and the size that the leader has reached.
    fn note_proposals(&mut self, now: Instant, leader: &Agent) {
        let last = leader.raft().log().last();
        let quota = leader.quota().map(|quota| quota.bytes);
        let before = self.leaders.insert(last.term, (last.index, quota));
        self.lowest_quota = self.lowest_quota.into_iter().chain(quota).min();

        // A reload in this step may have come before or after the proposals.
        if let Some((known, Some(earlier))) = before
            && quota == Some(earlier)
        {
            self.proposals.extend((known.0 + 1..=last.index.0).map(|at| ((Index(at), last.term), earlier)));
        }
        if quota.is_some() || before.is_some_and(|(_, earlier)| earlier.is_some()) {
            self.sizes.push((now, size_ahead(leader)));
        }
    }

    /// Returns whether the committed entry at `index` has left the store no larger than it was. A new key can do so if it
    /// evicts larger versions from a full history.
    fn adds_nothing(&self, world: &World, index: Index) -> bool {
        let Some(mut store) = self.earlier.clone().filter(|store| store.index() < index) else {
            return false;
        };

        let mut before = 0;
        for at in (store.index().0 + 1..=index.0).map(Index) {
            before = store.recount_sizes().charged();
            if let Some(command) = &world.record.model.step(at).command {
                store.apply(at, command.clone());
            }
        }
        store.recount_sizes().charged() <= before
    }

    /// Checks the size of a leader's store, if its last entry has created a record of the runaway client.
    fn check_size(&mut self, world: &World, host: usize, leader: &Agent) -> CheckOutcome {
        let applied = leader.raft().applied();
        let Some(quota) = self.proposals.remove(&(applied.index, applied.term)) else { return Ok(()) };
        let step = world.record.model.step(applied.index);
        let has_effect = matches!(step.effect.reply, Some(Ok(_)));
        let Some(command) = step.command.as_ref().filter(|it| has_effect && created_record(it).is_some()) else {
            return Ok(());
        };

        let sizes = leader.store().recount_sizes();
        let limit = if matches!(command, Command::Kv(_)) { quota } else { with_reserve(quota) + sizes.results };
        let stored = sizes.charged();
        require!(
            stored <= limit + RESULT_BYTES || exempts("quota/not-exceeded", self.adds_nothing(world, applied.index)),
            "quota/not-exceeded",
            [Host(host), Entry(applied.index)],
            "entry {} takes the store of {} to {stored} bytes, although the limit is {limit}",
            applied.index,
            name(host)
        );
        Ok(())
    }

    /// Checks that a write which the quota has refused would not have fitted.
    fn check_refusal(&self, call: &OpenCall) -> CheckOutcome {
        let request = &call.call.request;
        let Some(limit) = self.lowest_quota.and_then(|quota| limit_for(request, quota)) else { return Ok(()) };

        // The last sample before the call describes the store at the call's arrival.
        let first = self.sizes.partition_point(|(at, _)| *at < call.invoked).saturating_sub(1);
        let stored = self.sizes[first..].iter().map(|(_, size)| *size).max().unwrap_or_default();
        let growth = ROW_BYTES + 2 * call.call.memory_size() as u64;
        require!(
            stored + growth > limit,
            "quota/refuses-only-what-does-not-fit",
            [Host(call.host)],
            "the quota has refused a write of at most {growth} bytes, although no leader has stored more than {stored}"
        );
        Ok(())
    }

    /// Charges a write to a model of the rate, which is exhausted no later than any server's.
    fn note_write(&mut self, world: &World, call: &OpenCall) {
        let Some(overload) = world.overload else { return };
        let is_denied = overload.flood == Flood::Denied
            && world.hosts[call.host].config.acl.is_on()
            && requested_record(&call.call.request).is_some();
        if is_denied || call.call.request.read_options().is_some() {
            return;
        }

        let cost = Duration::from_secs(1) * ATTEMPTS / overload.write_rate.max(1);
        self.rate_used_until = self.rate_used_until.max(world.now()) + cost;
        // Half of the burst covers the calls that reach a server together after a delay.
        if self.rate_used_until.since(world.now()) > Duration::from_millis(500) {
            self.rate_exhausted = Some(self.rate_used_until);
        }
    }

    fn check_rate(&self, world: &World, call: &OpenCall) -> CheckOutcome {
        let has_management_token = call.call.token == world.hosts[call.host].config.acl.master_token;
        if world.overload.is_none() || !has_management_token || requested_record(&call.call.request).is_some() {
            return Ok(());
        }

        // The down policy denies a management token too, and all denied writes share one rate.
        let may_be_denied = world.may_miss_primary_since(call.invoked)
            && self.denied_while_down.is_some_and(|at| at + DENIAL_MEMORY >= call.invoked);
        require!(
            self.rate_exhausted.is_some_and(|until| until >= call.invoked)
                || exempts("rate/kept-for-valid-clients", may_be_denied),
            "rate/kept-for-valid-clients",
            [Host(call.host)],
            "a write with a valid token has exceeded the rate, which such writes have not used up"
        );
        Ok(())
    }
}

impl Checker for Limits {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(leader) = world.agent(host).filter(|agent| agent.raft().is_leader()) else { return Ok(()) };
        self.note_proposals(world.now(), leader);
        self.check_size(world, host, leader)?;
        self.earlier = leader.quota().map(|_| leader.store().clone());
        Ok(())
    }

    fn handle_call(&mut self, world: &mut World, _: CallId, call: &OpenCall) -> CheckOutcome {
        self.note_write(world, call);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Answer::Reply(Err(error)) = answer else { return Ok(()) };
        if matches!(outcome_of_error(error.clone()), Outcome::Refused(_)) {
            self.refused.extend(requested_record(&call.call.request));
        }
        if is_denied_while_down(error) {
            self.denied_while_down = Some(world.now());
        }

        match error {
            // The limits of another datacenter are not known here.
            _ if call.remote.is_some() || call.call.datacenter.is_some() => Ok(()),
            Error::Busy { what: Busy::ServerRate | Busy::LeaderRate, .. } => self.check_rate(world, call),
            _ if error.is_over_quota() => self.check_refusal(call),
            _ => Ok(()),
        }
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        let model = &world.record.model;
        for step in model.steps(Index(0), model.applied()) {
            let Some(record) = step.command.as_ref().and_then(created_record) else { continue };
            require!(
                !self.refused.contains(&record) || !matches!(step.effect.reply, Some(Ok(_))),
                "quota/refused-has-no-effect",
                [Entry(step.state.applied)],
                "the creation of {record} was refused, but entry {} carries it out",
                step.state.applied
            );
        }
        Ok(())
    }
}
