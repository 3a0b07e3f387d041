//! Checks that the primary datacenter allows exactly what a token's rules allow, in every workload's requests for keys,
//! events and ACL changes.
//!
//! The token and the data may change while a request is in progress. A reply must therefore fit one of the states
//! between the newest that any client had seen before the request, and the last committed one. Stale reads and events
//! have no lower bound, because any server may answer them from its own state.

use std::collections::BTreeSet;

use bytes::Bytes;
use lictor_core::acl::Access::{self, Deny, Read, Write};
use lictor_core::api::acl::{AgentToken, Change, Request as Acl};
use lictor_core::api::kv::Request as Kv;
use lictor_core::api::txn::{OpResult, Verb};
use lictor_core::api::{Error, Reply, Request, Response, agent, event};
use lictor_core::config::DefaultPolicy;
use lictor_core::id::{CallId, Index};
use lictor_core::store::{Command, acl};
use lictor_model::State;
use lictor_model::acl::Rights;

use super::ledger::{Ledger, acl_states, changes_acl, secret_of};
use super::{Judges, is_local_call, is_refusal};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::history::{concerns, writer_of};
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The checker of one datacenter.
#[derive(Debug, Default)]
pub(super) struct Decisions {
    /// The refused requests, which must never take effect.
    refused: Vec<Request>,
    /// The hosts whose agents may have been given a default token at run time.
    with_default_token: BTreeSet<usize>,
}

fn on_key(rights: &Rights, key: &[u8], level: Access) -> bool {
    rights.allows("key", &String::from_utf8_lossy(key), level)
}

/// Returns whether the rights permit a request, or `None` if this checker does not judge such requests.
fn permits(rights: &Rights, request: &Request, refuses_openly: bool) -> Option<bool> {
    let deletes = |prefix: &[u8]| rights.allows_all("key", &String::from_utf8_lossy(prefix), Write);
    Some(match request {
        Request::Kv(Kv::Put { key, .. } | Kv::Delete { key, .. }) => on_key(rights, key, Write),
        Request::Kv(Kv::DeleteTree { prefix }) => deletes(prefix),
        Request::Kv(Kv::Get { key, .. }) => !refuses_openly || on_key(rights, key, Read),
        Request::Kv(Kv::List { prefix, .. } | Kv::Keys { prefix, .. }) => on_key(rights, prefix, Access::List),
        Request::Event(event::Request::Fire(event)) => rights.allows("event", &event.name, Write),
        Request::Acl(Acl::Change(change)) if matches!(**change, Change::Bootstrap { .. }) => return None,
        Request::Acl(Acl::Set(_) | Acl::Clone { .. } | Acl::Destroy { .. } | Acl::List { .. } | Acl::Change(_)) => {
            rights.allows("acl", "", Write)
        }
        Request::Txn(txn) => {
            let mut is_permitted = true;
            for op in &txn.ops {
                let op = op.on_key()?;
                is_permitted &= match op.verb {
                    Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock | Verb::Delete | Verb::DeleteCas => {
                        on_key(rights, &op.key, Write)
                    }
                    Verb::CheckIndex | Verb::CheckSession | Verb::CheckNotExists => on_key(rights, &op.key, Read),
                    Verb::DeleteTree => deletes(&op.key),
                    Verb::GetTree => true,
                    _ => return None,
                };
            }
            is_permitted
        }
        _ => return None,
    })
}

/// Returns the keys and values that a request writes.
fn writes(request: &Request) -> Vec<(&Bytes, &Bytes)> {
    match request {
        Request::Kv(Kv::Put { key, value, .. }) => vec![(key, value)],
        Request::Txn(txn) => {
            let ops = txn.ops.iter().filter_map(|op| op.on_key());
            ops.filter(|op| op.verb == Verb::Set).map(|op| (&op.key, &op.value)).collect()
        }
        _ => Vec::new(),
    }
}

/// An answered call.
struct Case<'a> {
    world: &'a World,
    ledger: &'a Ledger,
    call: &'a OpenCall,
    /// The index of the oldest state that may have decided the call.
    low: Index,
}

impl Case<'_> {
    /// Returns the caller's permissions in a state, or `None` if the token is unknown or has certainly expired.
    fn rights(&self, state: &State) -> Option<Rights> {
        let config = &self.world.hosts[self.call.host].config;
        let secret = secret_of(self.call);
        let judges = Judges::for_call(self.world, self.call);
        if state.acl.token(secret).is_some_and(|token| self.ledger.has_expired(token, judges, self.call.invoked)) {
            return None;
        }
        let default = if config.acl.by_default == DefaultPolicy::Deny { Deny } else { Write };
        Some(state.acl.rights(secret, &config.datacenter, default)?.enforcing(config.acl.enforced))
    }

    fn permits(&self, rights: &Rights) -> Option<bool> {
        permits(rights, &self.call.call.request, self.world.hosts[self.call.host].config.acl.refuses_openly)
    }

    /// Returns whether the caller's permissions satisfy `holds` in any state before the entry `end`.
    fn ever(&self, end: Index, holds: impl Fn(&Rights) -> bool) -> bool {
        let states = acl_states(self.world, self.low).rev().filter(|state| state.applied < end);
        states.filter_map(|state| self.rights(state)).any(|rights| holds(&rights))
    }

    /// Checks a reply. Returns the index of a state that the client has now seen, if it is known.
    fn check(&self, reply: &Reply) -> Result<Option<Index>, String> {
        let model = &self.world.record.model;
        let end = model.applied().next();
        match (&self.call.call.request, reply) {
            (_, Err(Error::UnknownToken)) => {
                let may_be_unknown = |state: &State| {
                    let token = state.acl.token(secret_of(self.call));
                    token.is_some_and(|token| self.ledger.may_have_expired(token, self.world, self.call))
                        || self.rights(state).is_none()
                };
                require!(
                    acl_states(self.world, self.low).any(may_be_unknown),
                    "token/existing-found",
                    [],
                    "a token was reported as not found, although it existed throughout the request"
                );
            }
            _ if is_refusal(reply) => require!(
                self.ever(end, |rights| self.permits(rights) == Some(false)),
                "token/allowed-not-denied",
                [],
                "the request was denied, although the token's rules allowed it while it was in progress"
            ),
            (_, Err(_)) => {}
            (_, Ok(Response::Txn(outcome))) if !outcome.faults.is_empty() => {}
            (Request::Kv(request), Ok(response @ (Response::KvEntries(_) | Response::KvKeys(_)))) => {
                return self.check_read(request, response);
            }
            (request, Ok(response)) => {
                let mut unique = writes(request).into_iter().filter(|(_, value)| writer_of(value).is_some());
                let (written, results) = match response {
                    Response::TokenSet { index, .. } => (Some(model.log_index(*index)), &[][..]),
                    Response::AclRecords(read) => (Some(model.log_index(read.meta.index)), &[][..]),
                    Response::Txn(outcome) => (None, &outcome.results[..]),
                    _ => (None, &[][..]),
                };
                let written = written.or_else(|| unique.find_map(|(key, value)| model.index_of(key, value)));
                require!(
                    self.ever(written.unwrap_or(end), |rights| self.permits(rights) == Some(true)),
                    "token/authorized",
                    [],
                    "the request succeeded, although no version of the token that could have been in effect allows it"
                );
                for key in results.iter().filter_map(OpResult::entry).map(|entry| &entry.key) {
                    require!(
                        self.ever(end, |rights| on_key(rights, key, Read)),
                        "token/txn-filtered",
                        [Subject::key(key)],
                        "the transaction revealed {key:?}, although no version of the token may read that key"
                    );
                }
            }
        }
        Ok(None)
    }

    /// Checks that a read shows exactly the readable keys of one state.
    fn check_read(&self, request: &Kv, response: &Response) -> Result<Option<Index>, String> {
        let fits = |state: &&State| {
            let Some(rights) = self.rights(state).filter(|rights| self.permits(rights) == Some(true)) else {
                return false;
            };
            let readable =
                state.keys.values().filter(|it| concerns(request, &it.key) && on_key(&rights, &it.key, Read));
            match (request, response) {
                (Kv::Keys { prefix, separator, .. }, Response::KvKeys(read)) => {
                    let mut names: Vec<&[u8]> =
                        readable.map(|entry| folder(&entry.key, prefix.len(), separator)).collect();
                    names.dedup();
                    read.value == names
                }
                (_, Response::KvEntries(read)) => readable.eq(&read.value),
                _ => false,
            }
        };
        let model = &self.world.record.model;
        let steps = model.steps(self.low, model.applied()).iter();
        let changes =
            steps.filter(|step| changes_acl(step) || step.effect.keys.iter().any(|key| concerns(request, key)));
        let mut states = [&**model.at(self.low)].into_iter().chain(changes.map(|step| &*step.state));
        let is_stale = self.low < self.call.floor;
        let found = if is_stale { states.rfind(fits) } else { states.find(fits) };
        require!(
            found.is_some(),
            "token/read-filtered",
            [],
            "the result does not match what the token was allowed to read at index {} or any later index",
            self.low
        );
        Ok(found.filter(|_| !is_stale).map(|state| state.applied))
    }
}

/// Cuts a key after the first separator that follows its first `start` bytes.
fn folder<'a>(key: &'a [u8], start: usize, separator: &[u8]) -> &'a [u8] {
    let found = (start..key.len()).find(|at| !separator.is_empty() && key[*at..].starts_with(separator));
    found.map_or(key, |at| &key[..at + separator.len()])
}

impl Checker for Decisions {
    fn handle_request(&mut self, world: &mut World, host: usize, request: &Request) -> CheckOutcome {
        let is_set = matches!(request, Request::Agent(agent::Request::SetToken { which: AgentToken::Default, .. }));
        if is_set || world.hosts[host].config.acl.token.is_some() {
            self.with_default_token.insert(host);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Answer::Reply(reply) = answer else { return Ok(()) };
        let request = &call.call.request;
        let is_refused = is_refusal(reply) || matches!(reply, Err(Error::BadRules(_) | Error::TokenTooLarge { .. }));
        let is_manager = call.call.token == world.hosts[call.host].config.acl.master_token;
        let is_judged = || permits(&Rights::new(Vec::new(), Deny), request, false).is_some();
        if is_manager && !is_refused || !world.is_primary() || !is_local_call(world, call) || !is_judged() {
            return Ok(());
        }
        let has_default =
            self.with_default_token.contains(&call.host) || world.hosts[call.host].config.acl.token.is_some();
        if exempts("token/read-filtered", call.call.token.is_none() && has_default) {
            return Ok(());
        }
        // The management token is unknown until the first leader creates it, and clients then retry their requests.
        if is_refused && !(is_manager && matches!(reply, Err(Error::UnknownToken))) {
            self.refused.push(request.clone());
        }
        let low = if matches!(request, Request::Event(_)) { Index(0) } else { call.low() };
        let seen = Case { world, ledger: &world.record.shared.lock(), call, low }.check(reply)?;
        seen.into_iter().for_each(|index| world.record.reads.learn(index));
        Ok(())
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        let model = &world.record.model;
        for request in &self.refused {
            let took_effect = match request {
                Request::Acl(Acl::Set(wanted)) => model.steps(Index(0), model.applied()).iter().any(|step| {
                    matches!(&step.command, Some(Command::Acl(acl::Command::Set(token))) if token.name == wanted.name)
                }),
                _ => writes(request).iter().filter_map(|(_, value)| writer_of(value)).any(|it| model.has_written(it)),
            };
            require!(!took_effect, "token/refused-has-no-effect", [], "{request:?} was rejected but took effect");
        }
        Ok(())
    }
}
