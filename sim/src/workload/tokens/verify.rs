//! Checks the responses that clients with ACL tokens receive.
//!
//! The token and the requested data may change while a request is in progress. A response is therefore compared with
//! their state at every index that it could reflect. The lowest such index is the highest one that any client had seen
//! before the request. The highest is the last committed index. Stale reads and event requests have no lower bound,
//! because any server may answer them from its local state.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::acl::{ANONYMOUS, Change, Request as Acl, Token};
use lictor_core::api::event;
use lictor_core::api::kv::{Entry, Request as Kv};
use lictor_core::api::txn::{Op, OpResult, Outcome as TxnOutcome, Request as Txn, Verb};
use lictor_core::api::{Error, Reply, Request, Response};
use lictor_core::id::Index;

use super::TokenClients;
use crate::check::CheckOutcome;
use crate::check::acl::{Access, Extent, Rights, Subject};
use crate::kernel::history::{Outcome, concerns, outcome_of_error};
use crate::kernel::{OpenCall, World};
use crate::{require, violation};

/// Returns the log index of the oldest state that the call may have read.
fn low(call: &OpenCall) -> Index {
    if matches!(call.call.request, Request::Event(_)) { Index(0) } else { call.low() }
}

/// Returns whether a token's rights permit a request. Key reads are always permitted, because the token only filters
/// their results.
fn permits(rights: &Rights<'_>, request: &Request) -> bool {
    match request {
        Request::Kv(Kv::Put { key, .. } | Kv::Delete { key, .. }) => rights.may_write(Subject::Key, key),
        Request::Kv(Kv::DeleteTree { prefix }) => rights.may_write_below(prefix),
        Request::Event(event::Request::Fire(event)) => rights.may_write(Subject::Event, event.name.as_bytes()),
        Request::Acl(Acl::Info { .. }) => true,
        Request::Acl(_) => rights.may_manage(),
        Request::Txn(Txn { ops, .. }) => ops.iter().filter_map(Op::on_key).all(|op| match op.verb {
            Verb::Set => rights.may_write(Subject::Key, &op.key),
            Verb::CheckNotExists => rights.may_read(Subject::Key, &op.key),
            _ => true,
        }),
        _ => true,
    }
}

/// Looks up the call's token, and returns the version that existed at index `at`.
fn token_of<'a>(world: &'a World, open: &OpenCall, at: Index) -> Option<&'a Token> {
    world.record.model.tokens.token(open.call.token.as_deref()?, at)
}

/// Returns whether a token in a list response matches the stored token.
///
/// For a token with policies, only some fields are compared. The response includes the rules of those policies, and the
/// model does not reproduce that text.
fn is_listed_as(stored: &Token, listed: &Token) -> bool {
    let is_linked = stored.details.as_ref().is_some_and(|details| details.grants != Default::default());
    let essence = |token: &Token| (token.id.clone(), token.kind, token.modify_index, token.expires());
    if is_linked { essence(stored) == essence(listed) } else { stored == listed }
}

impl TokenClients {
    fn rights<'a>(&self, world: &'a World, open: &'a OpenCall, at: Index) -> Rights<'a> {
        let denies = self.plan.denies;
        let silent = if denies { Access::Deny } else { Access::Write };
        if token_of(world, open, at).is_some_and(|token| self.clocks.has_expired(token, open.invoked)) {
            return Rights::Unknown;
        }
        world.record.model.tokens.rights(open.call.token.as_deref(), at, silent)
    }

    /// Returns whether the predicate `holds` is true for any version of the token that the call `open` may have seen.
    /// These versions range from index `low(open)` to `high`.
    fn ever(&self, world: &World, open: &OpenCall, high: Index, holds: impl Fn(Index) -> bool) -> bool {
        let low = low(open);
        let token = open.call.token.as_deref().unwrap_or(ANONYMOUS);
        holds(low) || world.record.model.tokens.changes(Some(token), low, high).any(holds)
    }

    /// Returns whether any version of the call's token permitted the request. A version counts only if it could have
    /// applied to the call and is older than the index `before`.
    fn was_permitted(&self, world: &World, open: &OpenCall, before: Index) -> bool {
        self.ever(world, open, Index(before.0 - 1), |at| {
            let rights = self.rights(world, open, at);
            rights.are_known() && permits(&rights, &open.call.request)
        })
    }

    pub(super) fn check_token_reply(&mut self, world: &mut World, open: &OpenCall, reply: &Reply) -> CheckOutcome {
        match reply {
            Ok(response) => self.check_token_response(world, open, response),
            Err(error) => self.check_token_error(world, open, error),
        }
    }

    fn check_token_error(&mut self, world: &mut World, open: &OpenCall, error: &Error) -> CheckOutcome {
        let applied = world.record.model.applied();
        match error {
            Error::PermissionDenied | Error::Lacks { .. } => {
                self.counts.denied += 1;
                let denied = self.ever(world, open, applied, |at| {
                    let rights = self.rights(world, open, at);
                    rights.are_known() && !permits(&rights, &open.call.request)
                });
                require!(
                    denied,
                    "token/allowed-not-denied",
                    [],
                    "the request was denied, although the token's rules allowed it the whole time that it was in \
                     progress"
                );
            }
            Error::UnknownToken => {
                self.counts.unknown += 1;
                let unknown = self.ever(world, open, applied, |at| !self.rights(world, open, at).are_known());
                let is_over = |at| {
                    token_of(world, open, at).is_some_and(|token| self.clocks.may_have_expired(token, world.now()))
                };
                let expired = self.ever(world, open, applied, is_over);
                self.counts.expired += u64::from(expired);
                require!(
                    unknown || expired,
                    "token/existing-found",
                    [],
                    "a token was reported as not found, although it existed throughout the request"
                );
            }
            Error::NoTokenToClone => {
                if let Request::Acl(Acl::Clone { id }) = &open.call.request {
                    let tokens = &world.record.model.tokens;
                    let was_gone = |at| tokens.token(id, at).is_none();
                    let gone = was_gone(open.floor) || tokens.changes(Some(id), open.floor, applied).any(was_gone);
                    require!(
                        gone,
                        "token/clone-source-found",
                        [],
                        "the token to clone was reported as not found, although it existed throughout the request"
                    );
                }
            }
            Error::BadRules(_) | Error::TokenTooLarge { .. } => {
                if let Request::Acl(Acl::Set(wanted)) = &open.call.request {
                    let extent = Extent::of(&wanted.rules);
                    self.counts.excessive += u64::from(extent == Extent::Beyond);
                    require!(
                        matches!(extent, Extent::Beyond | Extent::Unfinished),
                        "token/valid-rules-accepted",
                        [],
                        "valid rules were rejected: {error}"
                    );
                }
            }
            _ => {}
        }
        if matches!(outcome_of_error(error.clone()), Outcome::Refused(_)) {
            self.refused.push(open.call.request.clone());
        }
        Ok(())
    }

    fn check_token_response(&mut self, world: &mut World, open: &OpenCall, response: &Response) -> CheckOutcome {
        let applied = world.record.model.applied();
        match (&open.call.request, response) {
            (Request::Kv(Kv::Put { key, value, .. }), Response::Done(true)) => {
                let Some(index) = world.record.model.index_of(key, value) else {
                    return Err(violation!(
                        "kv/acknowledged-is-committed",
                        [],
                        "a put was acknowledged but is not in the committed log"
                    ));
                };
                self.check_token_write(world, open, index)
            }
            (Request::Kv(Kv::Delete { .. } | Kv::DeleteTree { .. }), Response::Done(true))
            | (Request::Acl(Acl::Change(_)), Response::Done(true))
            | (Request::Event(_), Response::Fired(_)) => {
                self.counts.allowed += 1;
                require!(
                    self.was_permitted(world, open, applied.next()),
                    "token/authorized",
                    [],
                    "the request succeeded, although no version of the token's rules that could have been in effect \
                     allows the request"
                );
                Ok(())
            }
            (Request::Kv(request @ (Kv::Get { .. } | Kv::List { .. })), Response::KvEntries(read)) => {
                self.all[open.client].index = read.meta.index;
                self.check_shown_entries(world, open, request, &read.value)
            }
            (Request::Kv(request @ Kv::Keys { .. }), Response::KvKeys(read)) => {
                self.check_shown_keys(world, open, request, &read.value)
            }
            (Request::Txn(request), Response::Txn(outcome)) => self.check_token_txn(world, open, request, outcome),
            (Request::Acl(request), response) => self.check_token_change(world, open, request, response),
            _ => Err(violation!("token/response-type", [], "the response type does not match the request")),
        }
    }

    /// Checks a write that was committed at `index`.
    fn check_token_write(&mut self, world: &mut World, open: &OpenCall, index: Index) -> CheckOutcome {
        require!(
            index > open.floor,
            "token/write-after-call",
            [Entry(index)],
            "the write took effect at index {index}, before it was requested"
        );
        require!(
            self.was_permitted(world, open, index),
            "token/write-authorized",
            [Entry(index)],
            "the write took effect at index {index}, although no version of the token's rules that could have been in \
             effect allows the write"
        );
        self.counts.allowed += 1;
        world.record.reads.learn(index);
        Ok(())
    }

    /// Returns the log indexes of all states that a read may have observed, in ascending order.
    fn candidates(&self, world: &World, open: &OpenCall, request: &Kv) -> BTreeSet<Index> {
        let (low, high) = (low(open), world.record.model.applied());
        let token = open.call.token.as_deref().unwrap_or(ANONYMOUS);
        let of_token = world.record.model.tokens.changes(Some(token), low, high);
        let of_keys = world.record.model.changes(|key| concerns(request, key), low, high);
        of_token.chain(of_keys).chain([low]).collect()
    }

    fn check_shown_entries(
        &mut self,
        world: &mut World,
        open: &OpenCall,
        request: &Kv,
        entries: &[Arc<Entry>],
    ) -> CheckOutcome {
        let candidates = self.candidates(world, open, request);
        let fits = |at: &Index| {
            let rights = self.rights(world, open, *at);
            let seen = |key: &[u8]| concerns(request, key) && rights.may_read(Subject::Key, key);
            rights.are_known() && world.record.model.is_shown(seen, entries, *at)
        };
        self.check_read(world, open, request, find(&candidates, open, fits))
    }

    fn check_shown_keys(&mut self, world: &mut World, open: &OpenCall, request: &Kv, names: &[Bytes]) -> CheckOutcome {
        let candidates = self.candidates(world, open, request);
        let fits = |at: &Index| {
            let rights = self.rights(world, open, *at);
            let seen = |key: &[u8]| concerns(request, key) && rights.may_read(Subject::Key, key);
            rights.are_known() && world.record.model.keys_at(seen, *at).eq(names.iter())
        };
        self.check_read(world, open, request, find(&candidates, open, fits))
    }

    fn check_read(&mut self, world: &mut World, open: &OpenCall, request: &Kv, found: Option<Index>) -> CheckOutcome {
        let Some(at) = found else {
            return Err(violation!(
                "token/read-filtered",
                [],
                "the result does not match what the token was allowed to read at index {} or any later index",
                low(open)
            ));
        };
        let rights = self.rights(world, open, at);
        let hidden = |key: &[u8]| concerns(request, key) && !rights.may_read(Subject::Key, key);
        let hides = world.record.model.keys_at(hidden, at).next().is_some();
        self.counts.read += 1;
        self.counts.filtered += u64::from(hides);
        if low(open) == open.floor {
            world.record.reads.learn(at);
        }
        Ok(())
    }

    fn check_token_txn(
        &mut self,
        world: &mut World,
        open: &OpenCall,
        request: &Txn,
        outcome: &TxnOutcome,
    ) -> CheckOutcome {
        let applied = world.record.model.applied();
        if outcome.faults.is_empty() {
            let written = request.ops.iter().filter_map(Op::on_key).filter(|op| op.verb == Verb::Set);
            let indexes: BTreeSet<Option<Index>> =
                written.map(|op| world.record.model.index_of(&op.key, &op.value)).filter(Option::is_some).collect();
            let Some(index) = indexes.first().copied().flatten().filter(|_| indexes.len() == 1) else {
                return Err(violation!(
                    "token/txn-atomic",
                    [],
                    "the writes of a transaction did not take effect at exactly one index: {indexes:?}"
                ));
            };
            let shown = outcome.results.iter().filter_map(OpResult::entry).map(|entry| &entry.key);
            for key in shown {
                let seen =
                    self.ever(world, open, applied, |at| self.rights(world, open, at).may_read(Subject::Key, key));
                require!(
                    seen,
                    "token/txn-filtered",
                    [Subject::key(key)],
                    "the transaction revealed {key:?}, although no version of the token's rules allows reading that \
                     key"
                );
            }
            return self.check_token_write(world, open, index);
        }
        self.counts.denied += 1;
        let denial = Error::PermissionDenied.to_string();
        require!(
            outcome.faults.iter().all(|fault| fault.what == denial),
            "token/txn-denial-reason",
            [],
            "a transaction failed for a reason other than a permission denial"
        );
        let denied = self.ever(world, open, applied, |at| !permits(&self.rights(world, open, at), &open.call.request));
        require!(
            denied,
            "token/allowed-not-denied",
            [],
            "a transaction was denied, although every version of the token's rules allows it"
        );
        self.refused.push(open.call.request.clone());
        Ok(())
    }

    fn check_token_change(
        &mut self,
        world: &mut World,
        open: &OpenCall,
        request: &Acl,
        response: &Response,
    ) -> CheckOutcome {
        let tokens = &world.record.model.tokens;
        let index = match (request, response) {
            (Acl::Set(wanted), Response::TokenSet { id, .. }) => {
                require!(
                    wanted.id.is_empty() || wanted.id == *id,
                    "token/id-kept",
                    [],
                    "a token was stored under a different ID than the request specified"
                );
                let extent = Extent::of(&wanted.rules);
                require!(
                    matches!(extent, Extent::Within | Extent::Limit),
                    "token/invalid-rules-rejected",
                    [],
                    "invalid rules were accepted (classified as {extent:?})"
                );
                self.counts.set += 1;
                self.counts.extreme += u64::from(extent == Extent::Limit);
                tokens.entered(id, Some(&wanted.rules))
            }
            (Acl::Clone { .. }, Response::TokenSet { id, .. }) => {
                self.counts.cloned += 1;
                tokens.entered(id, None)
            }
            (Acl::Destroy { id }, Response::Done(true)) => {
                self.counts.destroyed += 1;
                tokens.destroyed(id, open.floor)
            }
            (Acl::Change(change), _) if matches!(**change, Change::Bootstrap { .. }) => {
                return Err(violation!(
                    "token/bootstrap-once",
                    [],
                    "ACL bootstrap succeeded, although the cluster already has a management token"
                ));
            }
            (Acl::Change(_), Response::AclRecords(read)) => {
                self.counts.linked += 1;
                Some(read.meta.index)
            }
            (Acl::Info { .. } | Acl::List { .. }, Response::Tokens(read)) => {
                return self.check_token_list(world, open, request, &read.value);
            }
            _ => return Err(violation!("token/response-type", [], "the response type does not match the request")),
        };
        match index {
            Some(index) => self.check_token_write(world, open, index),
            None => Err(violation!(
                "token/acknowledged-is-committed",
                [],
                "a token change was acknowledged but is not in the committed log"
            )),
        }
    }

    fn check_token_list(
        &mut self,
        world: &mut World,
        open: &OpenCall,
        request: &Acl,
        listed: &[Arc<Token>],
    ) -> CheckOutcome {
        let (low, high) = (low(open), world.record.model.applied());
        let about = if let Acl::Info { id, .. } = request { Some(id.as_str()) } else { None };
        let own = Some(open.call.token.as_deref().unwrap_or(ANONYMOUS));
        let tokens = &world.record.model.tokens;
        let changes = tokens.changes(about, low, high).chain(tokens.changes(own, low, high));
        let candidates: BTreeSet<Index> = changes.chain([low]).collect();
        let fits = |at: &Index| {
            let found: Vec<_> = tokens.all(*at).filter(|token| about.is_none_or(|id| token.id == id)).collect();
            found.len() == listed.len()
                && found.iter().zip(listed).all(|(stored, listed)| is_listed_as(stored, listed))
                && permits(&self.rights(world, open, *at), &open.call.request)
        };
        match find(&candidates, open, fits) {
            Some(at) if low == open.floor => world.record.reads.learn(at),
            Some(_) => {}
            None => {
                return Err(violation!(
                    "token/list-is-current",
                    [],
                    "the returned token list does not match the state at index {low} or any later index"
                ));
            }
        }
        Ok(())
    }

    /// Checks at the end of the run that no rejected request has taken effect.
    pub(super) fn check_rejected_requests(&self, world: &World) -> CheckOutcome {
        for request in &self.refused {
            let is_there = match request {
                Request::Kv(Kv::Put { key, value, .. }) => world.record.model.index_of(key, value).is_some(),
                Request::Acl(Acl::Set(wanted)) => world.record.model.tokens.were_ever(&wanted.rules),
                Request::Txn(Txn { ops, .. }) => ops
                    .iter()
                    .filter_map(Op::on_key)
                    .any(|op| op.verb == Verb::Set && world.record.model.index_of(&op.key, &op.value).is_some()),
                _ => false,
            };
            require!(!is_there, "token/refused-has-no-effect", [], "{request:?} was rejected but took effect");
        }
        Ok(())
    }
}

/// Finds a log index at which a read could have produced its response. `fits` tests each of the `candidates`.
///
/// If later checks depend on the read, returns the lowest match. Otherwise any match will do, so the search starts at
/// the highest index, which is faster.
fn find(candidates: &BTreeSet<Index>, open: &OpenCall, fits: impl Fn(&Index) -> bool) -> Option<Index> {
    if low(open) == open.floor {
        candidates.iter().copied().find(|at| fits(at))
    } else {
        candidates.iter().rev().copied().find(|at| fits(at))
    }
}
