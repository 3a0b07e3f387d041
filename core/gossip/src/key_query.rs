//! Changes of the keyring on all members at once, and the answers of each.
//!
//! The member that is asked for an operation sends it to every live member, itself included, and again to those that do
//! not answer. All packets with keys in them are encrypted, and a request that was not is ignored.
//!
//! **Nobody is locked out.** A member that lacks the primary key of another one cannot read its packets, and would
//! declare it dead. So at any time, and wherever an operation ends, each member must have the primary keys of all others.
//! A key becomes the primary one, or is removed, in three steps, each of which begins once *all* members have agreed to the
//! one before:
//!
//! 1. **Trial.** All tell whether the change is possible: a key that is to be used is installed, and one that is to be
//!    removed is nobody's primary one.
//! 2. **Claim.** The keyring of each member gets its next revision, if it is still the one that was tried. From now on, no
//!    other change that was tried before can be made anywhere: it names a revision that has passed.
//! 3. **Change.** All make it, under the claimed revision.
//!
//! Of two changes that exclude each other, at most one comes to its third step. For one of them has claimed some member
//! before the other has, and another member after it. The trial of either comes before all its claims, and a claim fails if
//! the trial did not see the claim before it. So each change would have begun its claims before the other one: a
//! contradiction. That needs neither locks nor clocks, holds if requests come late, twice or never, and if the asking
//! member ends anywhere in between: its requests that are still under way name revisions that the next change passes.
//!
//! **Everybody counts.** Members that have failed have their keys, too, and come back with them. As long as one has neither
//! confirmed a change nor left, the change is not made, and the answer names that member. The owner adds those that a
//! previous run knew ([`KeyTerms::unmet`]), or a member that has just started could change its keys all alone.
//!
//! **What not all have confirmed is taken back**: the former primary key is used again, and a removed key is installed again.
//! Only an installed key stays where it is. It harms nobody, and the next attempt adds it to the others.
//!
//! **Of two commands, one is carried out.** A member that carries out a change refuses others' trials. Of two that begin at
//! the same time, the one whose name comes first goes on. This is a courtesy: safety does not rest upon it.
//!
//! **A change is made once.** Whoever has recorded a packet can send it again, and could so bring back a key that was
//! removed because a stranger knows it. But the revision that it names has passed.
//!
//! **A change lasts.** A member answers that it has changed its keyring only after its owner has stored that
//! ([`Event::KeyringChanged`], [`Gossip::handle_keyring_stored`]). Otherwise it could come back from a crash without
//! the key that all others use by then.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::event::Event;
#[doc(inline)]
pub use super::event::KeyOutcome;
use super::key_request::{BUSY, may_have};
use super::keyring::Key;
use super::member::{Name, Status};
use super::message::{KeyOperation, Message};
use super::{Due, Gossip};
use lictor_base::time::{Duration, Instant};

/// The time for all members to answer. A change takes three such steps, and a fourth if it is taken back.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for the owner to decide on a change ([`Gossip::decide_keys`]).
const DECISION_TIMEOUT: Duration = Duration::from_secs(120);
/// The time after which silent members are asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(400);
/// The most members that are asked at a time, lest their answers flood our socket.
const ASKED_AT_ONCE: usize = 1024;
/// Every so many attempts, a member is asked over a stream: some networks lose datagrams and nothing else.
const STREAM_EVERY: u32 = 3;
/// The most operations in progress.
const MAX_QUERIES: usize = 16;

const FAILED: &str = "the member has failed and would still have its old keys if it rejoined: repeat the command \
    after it rejoins, or remove it with `lictor force-leave`";
const UNMET: &str = "this agent has not heard from the member since startup: repeat the command in a moment, or force \
    the member to leave";
const JOINED: &str = "the member joined during the operation: repeat the command";

/// How an operation on all keyrings is carried out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyTerms {
    /// Members that the owner knows of, and their addresses. Those that this machine does not meet in time are named as not
    /// having confirmed.
    pub unmet: Vec<(Name, SocketAddr)>,
    /// Whether the owner decides on the change, as it makes the same one in other pools. [`Event::KeysAnswered`] then comes
    /// without an error when the change is claimed, and again when it is made. Both times it waits for
    /// [`Gossip::decide_keys`].
    pub is_staged: bool,
}

/// The owner's decision on a staged change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyDecision {
    /// The change is made or, if it is made, stays.
    Proceed,
    /// The change is taken back. [`Event::KeysAnswered`] tells when it is.
    TakeBack,
}

/// A step of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// All tell whether the operation is possible, or list their keys.
    Trial,
    /// Each keyring gets its next revision.
    Claim,
    /// The owner decides whether the change is made.
    Claimed,
    /// All make the change.
    Change,
    /// The owner decides whether the change stays.
    Changed,
    /// All take the change back.
    TakeBack,
}

/// An operation in progress.
#[derive(Debug)]
pub(super) struct KeyQuery {
    id: u64,
    operation: KeyOperation,
    is_staged: bool,
    step: Step,
    /// The members that we have not met yet.
    unmet: Vec<(Name, SocketAddr)>,
    /// The members that have not answered this step.
    awaited: BTreeMap<Name, Awaited>,
    /// The members that have agreed to this step, with the revisions of their keyrings.
    agreed: BTreeMap<Name, u64>,
    /// The revisions under which the change is made.
    claimed: BTreeMap<Name, u64>,
    /// The keys of the members when they were claimed. Members of older releases do not tell.
    former: BTreeMap<Name, Vec<Key>>,
    /// The members that have confirmed the change, once it is taken back.
    changed: BTreeSet<Name>,
    ends: Instant,
    outcome: KeyOutcome,
}

/// A member that has not answered.
#[derive(Debug, Default)]
struct Awaited {
    /// The revision of its keyring, if that is to be changed.
    revision: Option<u64>,
    /// How often it was asked.
    attempts: u32,
}

impl KeyQuery {
    /// Returns what a member is asked for in this step; `None` if there is nothing to be done.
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
    /// Begins an operation on the keyrings of all members. [`Event::KeysAnswered`] reports the result under the number
    /// that is returned; `None` if too many are in progress.
    pub fn query_keys(&mut self, now: Instant, operation: KeyOperation) -> Option<u64> {
        self.begin_keys(now, operation, &KeyTerms::default())
    }

    /// Begins an operation on the keyrings of all members on these terms. Returns as [`query_keys`](Self::query_keys).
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
            // Who encrypts would not understand us, so there is nobody else to ask.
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

    /// Goes on with a staged change ([`KeyTerms::is_staged`]) as its owner has decided.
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
                self.take_key_change_back(query, changed);
            }
            (_, KeyDecision::Proceed) => {}
            (_, KeyDecision::TakeBack) => self.report_keys(query),
        }
    }

    /// Returns whether we carry out a change ourselves, so that the member at this address must wait with its own.
    pub(super) fn is_busy_for(&self, asker: SocketAddr) -> bool {
        self.key_queries.values().filter(|query| query.operation != KeyOperation::List).any(|query| {
            let asker = self.members.values().find(|member| member.address == asker).map(|member| &member.name);
            // It refuses our trial, unless it has agreed to that before it began its own.
            let goes_first = |asker: &Name| *asker < self.name && !query.agreed.contains_key(asker);
            !(query.step == Step::Trial && asker.is_some_and(goes_first))
        })
    }

    /// Returns the number of members that have not left, ourselves included.
    fn count_members(&self) -> usize {
        1 + self.members.values().filter(|member| member.name != self.name && member.status() != Status::Left).count()
    }

    /// Adds the members to a trial that it does not know: at first all of them, and later those that have come meanwhile.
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

    /// Asks the members that have not answered, or ends the step if its time is over.
    pub(super) fn advance_key_query(&mut self, seq: u64) {
        let Some(mut query) = self.key_queries.remove(&seq) else { return };
        if query.step == Step::Trial {
            self.add_to_trial(&mut query);
        }
        if query.ends <= self.now || (query.awaited.is_empty() && query.unmet.is_empty()) {
            return self.end_key_step(seq, query);
        }
        self.timers.set(Due::KeyQuery(seq), query.ends.min(self.now + ASK_AGAIN_AFTER));
        let mut silent: Vec<(u32, Name)> =
            query.awaited.iter().map(|(name, awaited)| (awaited.attempts, name.clone())).collect();
        silent.retain(|(_, name)| *name != self.name);
        silent.sort();
        let mut asked: Vec<(SocketAddr, bool, Message)> = Vec::new();
        for (_, name) in silent.into_iter().take(ASKED_AT_ONCE) {
            let Some(operation) = query.request(&name, &self.name) else { continue };
            let Some(Awaited { revision, attempts }) = query.awaited.get_mut(&name) else { continue };
            *attempts += 1;
            // It may have been removed meanwhile.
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

    /// Ends a step. A change to which all agree goes on.
    fn end_key_step(&mut self, seq: u64, mut query: KeyQuery) {
        self.timers.clear(&Due::KeyQuery(seq));
        let agreed = std::mem::take(&mut query.agreed);
        self.name_unconfirmed(&mut query, &agreed);
        let (is_agreed, is_install) =
            (query.outcome.errors.is_empty(), matches!(query.operation, KeyOperation::Install(_)));
        match query.step {
            Step::Trial if query.operation == KeyOperation::List => self.report_keys(query),
            Step::Trial if is_install && !agreed.is_empty() => {
                query.claimed = agreed;
                self.make_key_change(query);
            }
            Step::Trial if is_agreed => self.ask_under(query, Step::Claim, agreed),
            Step::Claim if is_agreed => {
                query.claimed = agreed;
                if query.is_staged { self.await_decision(query, Step::Claimed) } else { self.make_key_change(query) }
            }
            Step::Change if !is_agreed && !is_install => {
                self.take_key_change_back(query, agreed.into_keys().collect());
            }
            Step::Change if query.is_staged && !is_install => self.await_decision(query, Step::Changed),
            Step::Trial | Step::Claim | Step::Change | Step::TakeBack => self.report_keys(query),
            // The owner has forgotten it.
            Step::Claimed | Step::Changed => {}
        }
    }

    /// Names the members that have not confirmed a step, and are still members.
    fn name_unconfirmed(&self, query: &mut KeyQuery, agreed: &BTreeMap<Name, u64>) {
        let silence = format!("no answer within {ANSWER_TIMEOUT:?}");
        let is_gone = |name: &Name| self.members.get(name).is_none_or(|member| member.status() == Status::Left);
        let silent = std::mem::take(&mut query.awaited).into_keys().filter(|name| *name == self.name || !is_gone(name));
        if query.step == Step::TakeBack {
            let kept = silent.filter(|name| query.changed.contains(name));
            return query.outcome.errors.extend(kept.map(|name| (name, not_taken_back(&silence))));
        }
        let errors = &mut query.outcome.errors;
        errors.extend(silent.map(|name| (name, silence.clone())));
        errors.extend(query.unmet.iter().map(|(name, _)| (name.clone(), UNMET.to_owned())));
        for name in self.members.keys().filter(|name| **name == self.name || !is_gone(name)) {
            if !agreed.contains_key(name) && !errors.contains_key(name) {
                errors.insert(name.clone(), JOINED.to_owned());
            }
        }
        query.outcome.members = (self.count_members() + query.unmet.len()).max(errors.len());
    }

    /// Asks these members for the next step, under the revisions of their keyrings.
    fn ask_under(&mut self, mut query: KeyQuery, step: Step, revisions: BTreeMap<Name, u64>) {
        query.step = step;
        let awaited = |(name, revision)| (name, Awaited { revision: Some(revision), attempts: 0 });
        query.awaited = revisions.into_iter().map(awaited).collect();
        query.ends = self.now + ANSWER_TIMEOUT;
        self.begin_key_step(query);
    }

    fn make_key_change(&mut self, query: KeyQuery) {
        let revisions = query.claimed.clone();
        self.ask_under(query, Step::Change, revisions);
    }

    /// Takes a change back that these members have confirmed. The others may have made it, too.
    fn take_key_change_back(&mut self, mut query: KeyQuery, changed: BTreeSet<Name>) {
        query.changed = changed;
        query.step = Step::TakeBack;
        let to_be_asked = |name: &Name| query.request(name, &self.name).is_some();
        // Whoever has made it has the next revision, and nobody else has.
        let revisions = query.claimed.iter().filter(|(name, _)| to_be_asked(name));
        let revisions = revisions.map(|(name, revision)| (name.clone(), revision + 1)).collect();
        self.ask_under(query, Step::TakeBack, revisions);
    }

    /// Reports that a change is claimed, or made, and waits for the owner's decision.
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

    /// Records the answer of a member.
    pub(super) fn handle_key_reply(&mut self, seq: u64, from: Name, revision: u64, error: String, keys: Vec<Key>) {
        let Some(query) = self.key_queries.get_mut(&seq) else { return };
        // Those that were asked twice may answer twice.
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
            query.outcome.errors.insert(from, not_taken_back(&error));
        }
        if query.awaited.is_empty() {
            self.advance_key_query(seq);
        }
    }
}

fn not_taken_back(why: &str) -> String {
    format!("the member applied the keyring change, and the rollback failed: {why}")
}
