//! Coordinates a keyring operation across all members, and collects their responses.
//!
//! The member that starts the operation is the *initiator*. It sends the operation to every live member, including
//! itself, and resends the operation to members that do not respond. All packets that contain keys are encrypted, and
//! unencrypted requests are ignored.
//!
//! **No member is locked out.** If member A lacks member B's primary key, A cannot read B's packets and would declare B
//! dead. Every member must therefore have the primary keys of all other members at all times, even if an operation is
//! interrupted. Making a key primary takes three steps, and so does removing a key. Each step begins only after *all*
//! members have agreed to the previous step:
//!
//! 1. **Trial.** Each member reports whether the change is possible: a new primary key must be installed, and a key to
//!    be removed must not be the member's primary key.
//! 2. **Claim.** Each member increments its keyring's revision, provided that the revision has not changed since the
//!    trial. After this, no other change with an earlier trial can be applied anywhere, because its revision is
//!    outdated.
//! 3. **Change.** Each member applies the change at the claimed revision.
//!
//! Of two conflicting changes, at most one reaches the third step. Suppose that both changes reach it, and that each
//! change is the first to claim some member. The second claim on a member succeeds only if its trial came after the
//! first claim. A change also finishes its trial before it claims any member. Each change would therefore have started
//! its claims before the other change did, which is a contradiction.
//!
//! This guarantee needs no locks or clocks, and holds even if requests are late, duplicated or lost. It also holds if
//! the initiator stops at any point. Some of its requests may still be in flight, but the next change makes their
//! revisions outdated.
//!
//! **Every member counts.** A failed member still has its keys, and uses them when it returns. A change is therefore
//! applied only if every member has confirmed it or has left the pool. The result names the members that have done
//! neither. This includes the members from a previous run ([`Gossip::unseen`] and [`KeyTerms::unmet`]). Without them,
//! a member that has just started might change only its own keys.
//!
//! **A change is rolled back unless all members confirm it.** The previous primary key is restored, and a removed key
//! is reinstalled. An install is not rolled back: an extra key is harmless, and the next attempt installs the key on
//! the remaining members.
//!
//! **One of two concurrent commands succeeds.** A member that is running a change rejects the trials of other
//! initiators. If two initiators start at the same time, the one whose name sorts first proceeds. This rule only helps
//! progress, and safety does not depend on it.
//!
//! **A change is applied once.** An attacker could replay a recorded packet to reinstall a key that was removed because
//! it had leaked. The replay fails because the revision in the packet is outdated.
//!
//! **A change is durable.** A member confirms a change only after its driver has persisted the keyring
//! ([`Event::KeyringChanged`], [`Gossip::handle_keyring_stored`]). Otherwise the member could restart after a crash
//! without the key that all other members use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::event::{Event, KeyOutcome};
use super::key_request::{BUSY, may_have};
use super::keyring::Key;
use super::member::{Name, Status};
use super::message::{KeyOperation, Message};
use super::{Due, Gossip};
use lictor_base::time::{Duration, Instant};

/// How long to wait for all members to respond to one step. A change takes three steps, and a fourth if it is rolled
/// back.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for the driver's decision on a staged change ([`Gossip::decide_keys`]).
const DECISION_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval at which a request is resent to members that have not responded.
const RESEND_INTERVAL: Duration = Duration::from_millis(400);
/// The maximum number of requests to send at a time. The limit keeps the responses from flooding the socket.
const MAX_REQUESTS_PER_ROUND: usize = 1024;
/// How often a key request is sent over a stream instead of as a datagram: once in this many attempts. Some networks
/// drop datagrams but let streams through.
const STREAM_EVERY: u32 = 3;
/// The maximum number of concurrent operations.
const MAX_QUERIES: usize = 16;

const FAILED: &str = "the member has failed and would still have its old keys if it rejoined: repeat the command \
    after it rejoins, or remove it with `lictor force-leave`";
const UNMET: &str = "this agent has received no message from the member since startup: repeat the command in a moment, or force the \
     member to leave";
const JOINED: &str = "the member joined during the operation: repeat the command";

/// Options for an operation on the keyrings of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyTerms {
    /// The names and addresses of members that were known before this agent restarted. Any of them that gossip does not
    /// rediscover in time is reported as not having confirmed the operation.
    pub unmet: Vec<(Name, SocketAddr)>,
    /// Whether the keyring change pauses between steps, so that the driver can coordinate it with the same change in
    /// other pools.
    ///
    /// If no errors occur, the change pauses twice: after the claim step, and after the change is applied. At each
    /// pause, it emits [`Event::KeysAnswered`] and waits for a call to [`Gossip::decide_keys`].
    pub is_staged: bool,
}

/// The driver's decision on a staged change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyDecision {
    /// Apply the change, or keep it if it has already been applied.
    Proceed,
    /// Roll the change back. [`Event::KeysAnswered`] reports when the rollback has finished.
    TakeBack,
}

/// A step of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The dry run, in which each member reports whether it could perform the operation. For a list operation, each
    /// member returns its keys instead.
    Trial,
    /// Each member increments its keyring's revision.
    Claim,
    /// The `Claim` step has finished. The operation waits for the driver to decide whether to apply the change.
    Claimed,
    /// Each member applies the change.
    Change,
    /// The members have applied the keyring change. The operation waits for the driver to keep the change or roll it
    /// back.
    Changed,
    /// Each member rolls the change back.
    TakeBack,
}

/// An operation in progress.
#[derive(Debug)]
pub(super) struct KeyQuery {
    id: u64,
    operation: KeyOperation,
    is_staged: bool,
    step: Step,
    /// The members from `KeyTerms::unmet` that gossip has not discovered yet.
    unmet: Vec<(Name, SocketAddr)>,
    /// The members that have not yet responded to the current step of the keyring operation.
    awaited: BTreeMap<Name, Awaited>,
    /// The members that have agreed to this step, with the revisions of their keyrings.
    agreed: BTreeMap<Name, u64>,
    /// Each member's keyring revision after the `Claim` step. The member applies the change at that revision.
    claimed: BTreeMap<Name, u64>,
    /// The keys that each member had before the change, as reported in the operation's claim step. Members that run
    /// older releases do not report their keys.
    former: BTreeMap<Name, Vec<Key>>,
    /// The members that had confirmed the change before the rollback began.
    changed: BTreeSet<Name>,
    ends: Instant,
    outcome: KeyOutcome,
}

/// A member that has not responded yet.
#[derive(Debug, Default)]
struct Awaited {
    /// The expected revision of the member's keyring. It is `None` during the first step, `Step::Trial`, which only
    /// asks whether the operation is possible.
    revision: Option<u64>,
    /// The number of requests sent to the member in this step.
    attempts: u32,
}

impl KeyQuery {
    /// Returns the operation to request from member `to` in this step, or `None` if that member has nothing to do.
    fn request(&self, to: &Name, us: &Name) -> Option<KeyOperation> {
        match (self.step, &self.operation) {
            (Step::Claim, _) => Some(KeyOperation::List),
            (Step::TakeBack, KeyOperation::Use(_)) => {
                let former = self.former.get(to).or_else(|| self.former.get(us))?;
                former.first().cloned().map(KeyOperation::Use)
            }
            (Step::TakeBack, KeyOperation::Remove(key)) => {
                may_have(self.former.get(to), key).then(|| KeyOperation::Install(key.clone()))
            }
            (Step::TakeBack, _) => None,
            (_, operation) => Some(operation.clone()),
        }
    }
}

impl Gossip {
    /// Starts an operation on the keyrings of all members. Returns the operation's ID, or `None` if too many operations
    /// are in progress. [`Event::KeysAnswered`] reports the result under that ID.
    pub fn begin_keys(&mut self, now: Instant, operation: KeyOperation, terms: &KeyTerms) -> Option<u64> {
        self.now = now;
        if self.key_queries.len() >= MAX_QUERIES {
            return None;
        }
        let id = self.exchange_seq();
        let refuse = |members, why: &str| {
            let errors = BTreeMap::from([(self.name.clone(), why.to_owned())]);
            Event::KeysAnswered { id, outcome: KeyOutcome { members, errors, ..KeyOutcome::default() } }
        };
        if self.sealer.encryption.is_none() {
            // This member has no keyring, so members that use encryption could not read its request. Fail immediately.
            let refusal = match operation {
                KeyOperation::List => refuse(self.live, "Keyring is empty (encryption not enabled)"),
                _ => refuse(self.live, "No keyring to modify (encryption not enabled)"),
            };
            self.pool_events.push_back(refusal);
            return Some(id);
        }
        let is_change = |operation: &KeyOperation| *operation != KeyOperation::List;
        if is_change(&operation) && self.key_queries.values().any(|query| is_change(&query.operation)) {
            self.pool_events.push_back(refuse(self.count_members(), BUSY));
            return Some(id);
        }
        let mut query = KeyQuery {
            id,
            operation,
            is_staged: terms.is_staged,
            step: Step::Trial,
            unmet: terms.unmet.clone(),
            awaited: BTreeMap::from([(self.name.clone(), Awaited::default())]),
            agreed: BTreeMap::new(),
            claimed: BTreeMap::new(),
            former: BTreeMap::new(),
            changed: BTreeSet::new(),
            ends: now + ANSWER_TIMEOUT,
            outcome: KeyOutcome::default(),
        };
        self.add_to_trial(&mut query);
        self.begin_key_step(query);
        Some(id)
    }

    /// Resumes or rolls back a keyring change that is waiting for the driver's decision (see [`KeyTerms::is_staged`]).
    pub fn decide_keys(&mut self, now: Instant, id: u64, decision: KeyDecision) {
        self.now = now;
        let waits = |query: &KeyQuery| query.id == id && matches!(query.step, Step::Claimed | Step::Changed);
        let Some(seq) = self.key_queries.iter().find_map(|(seq, query)| waits(query).then_some(*seq)) else { return };
        let Some(query) = self.key_queries.remove(&seq) else { return };
        self.timers.clear(&Due::KeyQuery(seq));
        match (query.step, decision) {
            (Step::Claimed, KeyDecision::Proceed) => self.make_key_change(query),
            (Step::Changed, KeyDecision::TakeBack) => {
                let changed = query.claimed.keys().cloned().collect();
                self.roll_back_key_change(query, changed);
            }
            (_, KeyDecision::Proceed) => {}
            (_, KeyDecision::TakeBack) => self.report_keys(query),
        }
    }

    /// Returns whether a keyring change from the member at `asker` must be rejected. This is the case while the local
    /// member is coordinating its own change with higher priority.
    pub(super) fn is_busy_for(&self, asker: SocketAddr) -> bool {
        self.key_queries.values().filter(|query| query.operation != KeyOperation::List).any(|query| {
            let asker = self.members.values().find(|member| member.address == asker).map(|member| &member.name);
            // A member whose name sorts first rejects our trial, unless it agreed to our trial before starting its own.
            let goes_first = |asker: &Name| *asker < self.name && !query.agreed.contains_key(asker);
            !(query.step == Step::Trial && asker.is_some_and(goes_first))
        })
    }

    /// Returns the number of members that have not left, including the local member.
    fn count_members(&self) -> usize {
        1 + self.members.values().filter(|member| member.name != self.name && member.status() != Status::Left).count()
    }

    /// Adds any missing members to the trial, which is the first step of a keyring operation. Repeated calls pick up
    /// members that join during the trial.
    fn add_to_trial(&self, query: &mut KeyQuery) {
        query.unmet.retain(|(name, address)| {
            !self.members.contains_key(name) && !self.members.values().any(|member| member.address == *address)
        });
        for member in self.members.values().filter(|member| member.name != self.name) {
            let name = &member.name;
            let errors = &mut query.outcome.errors;
            if query.awaited.contains_key(name) || query.agreed.contains_key(name) || errors.contains_key(name) {
                continue;
            }
            match member.status() {
                Status::Alive | Status::Leaving => drop(query.awaited.insert(name.clone(), Awaited::default())),
                Status::Failed => drop(errors.insert(name.clone(), FAILED.to_owned())),
                Status::Left => {}
            }
        }
    }

    fn begin_key_step(&mut self, query: KeyQuery) {
        let seq = self.exchange_seq();
        let ours = query.awaited.get(&self.name).map(|us| us.revision);
        let ours = ours.and_then(|revision| Some((query.request(&self.name, &self.name)?, revision)));
        self.key_queries.insert(seq, query);
        if let Some((operation, revision)) = ours {
            self.handle_key_request((None, seq), &operation, revision);
        }
        self.advance_key_query(seq);
    }

    /// Advances the keyring operation `seq`. Ends its current step if all members have responded or the step has timed
    /// out. Otherwise, sends the request to members that have not responded yet.
    pub(super) fn advance_key_query(&mut self, seq: u64) {
        let Some(mut query) = self.key_queries.remove(&seq) else { return };
        if query.step == Step::Trial {
            self.add_to_trial(&mut query);
        }
        if query.ends <= self.now || (query.awaited.is_empty() && query.unmet.is_empty() && self.unseen.is_empty()) {
            return self.end_key_step(seq, query);
        }
        self.timers.set(Due::KeyQuery(seq), query.ends.min(self.now + RESEND_INTERVAL));
        let mut silent: Vec<(u32, Name)> =
            query.awaited.iter().map(|(name, awaited)| (awaited.attempts, name.clone())).collect();
        silent.retain(|(_, name)| *name != self.name);
        silent.sort();
        let mut asked: Vec<(SocketAddr, bool, Message)> = Vec::new();
        for (_, name) in silent.into_iter().take(MAX_REQUESTS_PER_ROUND) {
            let Some(operation) = query.request(&name, &self.name) else { continue };
            let Some(Awaited { revision, attempts }) = query.awaited.get_mut(&name) else { continue };
            *attempts += 1;
            // The member may have been removed in the meantime.
            if let Some(member) = self.members.get(&name) {
                let (reply_to, revision) = (self.address(), *revision);
                let message = Message::KeyRequest { seq, reply_to, operation, revision };
                asked.push((member.address, *attempts % STREAM_EVERY == 0, message));
            }
        }
        self.key_queries.insert(seq, query);
        for (to, by_stream, message) in asked {
            self.send_secret(to, by_stream, &message);
        }
    }

    /// Ends the current step of a keyring operation. If all members have agreed, starts the next step. Otherwise
    /// reports the result or starts a rollback.
    fn end_key_step(&mut self, seq: u64, mut query: KeyQuery) {
        self.timers.clear(&Due::KeyQuery(seq));
        let agreed = std::mem::take(&mut query.agreed);
        self.record_unconfirmed(&mut query, &agreed);
        let (is_agreed, is_install) =
            (query.outcome.errors.is_empty(), matches!(query.operation, KeyOperation::Install(_)));
        match query.step {
            Step::Trial if query.operation == KeyOperation::List => self.report_keys(query),
            Step::Trial if is_install && !agreed.is_empty() => {
                query.claimed = agreed;
                self.make_key_change(query);
            }
            Step::Trial if is_agreed => self.begin_step_at_revisions(query, Step::Claim, agreed),
            Step::Claim if is_agreed => {
                query.claimed = agreed;
                if query.is_staged { self.await_decision(query, Step::Claimed) } else { self.make_key_change(query) }
            }
            Step::Change if !is_agreed && !is_install => {
                self.roll_back_key_change(query, agreed.into_keys().collect());
            }
            Step::Change if query.is_staged && !is_install => self.await_decision(query, Step::Changed),
            Step::Trial | Step::Claim | Step::Change | Step::TakeBack => self.report_keys(query),
            // The driver made no decision in time, so drop the operation.
            Step::Claimed | Step::Changed => {}
        }
    }

    /// Records an error for each current member that has not confirmed this step of the keyring operation.
    fn record_unconfirmed(&self, query: &mut KeyQuery, agreed: &BTreeMap<Name, u64>) {
        let silence = format!("no answer within {ANSWER_TIMEOUT:?}");
        let is_gone = |name: &Name| self.members.get(name).is_none_or(|member| member.status() == Status::Left);
        let silent = std::mem::take(&mut query.awaited).into_keys().filter(|name| *name == self.name || !is_gone(name));
        if query.step == Step::TakeBack {
            let kept = silent.filter(|name| query.changed.contains(name));
            return query.outcome.errors.extend(kept.map(|name| (name, rollback_error(&silence))));
        }
        let errors = &mut query.outcome.errors;
        errors.extend(silent.map(|name| (name, silence.clone())));
        let unmet = query.unmet.iter().map(|(name, _)| name).chain(self.unseen.keys());
        errors.extend(unmet.map(|name| (name.clone(), UNMET.to_owned())));
        for name in self.members.keys().filter(|name| **name == self.name || !is_gone(name)) {
            if !agreed.contains_key(name) && !errors.contains_key(name) {
                errors.insert(name.clone(), JOINED.to_owned());
            }
        }
        query.outcome.members = (self.count_members() + query.unmet.len() + self.unseen.len()).max(errors.len());
    }

    /// Starts `step` for the members in `revisions`, which gives the expected keyring revision of each member.
    fn begin_step_at_revisions(&mut self, mut query: KeyQuery, step: Step, revisions: BTreeMap<Name, u64>) {
        query.step = step;
        let awaited = |(name, revision)| (name, Awaited { revision: Some(revision), attempts: 0 });
        query.awaited = revisions.into_iter().map(awaited).collect();
        query.ends = self.now + ANSWER_TIMEOUT;
        self.begin_key_step(query);
    }

    fn make_key_change(&mut self, query: KeyQuery) {
        let revisions = query.claimed.clone();
        self.begin_step_at_revisions(query, Step::Change, revisions);
    }

    /// Rolls back a keyring change. `changed` lists the members that confirmed the change. Other members may have
    /// applied it without their confirmation arriving.
    fn roll_back_key_change(&mut self, mut query: KeyQuery, changed: BTreeSet<Name>) {
        query.changed = changed;
        query.step = Step::TakeBack;
        let to_be_asked = |name: &Name| query.request(name, &self.name).is_some();
        // A member has the next revision if and only if it applied the change.
        let revisions = query.claimed.iter().filter(|(name, _)| to_be_asked(name));
        let revisions = revisions.map(|(name, revision)| (name.clone(), revision + 1)).collect();
        self.begin_step_at_revisions(query, Step::TakeBack, revisions);
    }

    /// Pauses a keyring operation after its claim step or its change step. Reports the members' responses, and waits
    /// for the driver to decide how to proceed.
    fn await_decision(&mut self, mut query: KeyQuery, step: Step) {
        let seq = self.exchange_seq();
        query.step = step;
        query.ends = self.now + DECISION_TIMEOUT;
        self.timers.set(Due::KeyQuery(seq), query.ends);
        self.pool_events.push_back(Event::KeysAnswered { id: query.id, outcome: query.outcome.clone() });
        self.key_queries.insert(seq, query);
    }

    fn report_keys(&mut self, query: KeyQuery) {
        self.pool_events.push_back(Event::KeysAnswered { id: query.id, outcome: query.outcome });
    }

    /// Records a member's response to a key request.
    pub(super) fn handle_key_reply(&mut self, seq: u64, from: Name, revision: u64, error: String, keys: Vec<Key>) {
        let Some(query) = self.key_queries.get_mut(&seq) else { return };
        // A member may respond twice if the request was resent.
        if query.awaited.remove(&from).is_none() {
            return;
        }
        if query.operation == KeyOperation::List {
            for key in keys {
                match query.outcome.keys.iter_mut().find(|(known, _)| *known == key) {
                    Some((_, members)) => *members += 1,
                    None => query.outcome.keys.push((key, 1)),
                }
            }
        } else if query.step == Step::Claim && !keys.is_empty() {
            query.former.insert(from.clone(), keys);
        }
        if error.is_empty() {
            query.agreed.insert(from, revision);
        } else if query.step != Step::TakeBack {
            query.outcome.errors.insert(from, error);
        } else if query.changed.contains(&from) {
            query.outcome.errors.insert(from, rollback_error(&error));
        }
        if query.awaited.is_empty() {
            self.advance_key_query(seq);
        }
    }
}

fn rollback_error(why: &str) -> String {
    format!("the member applied the keyring change and then failed to roll it back: {why}")
}
