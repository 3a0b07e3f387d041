//! A model of one member's view of the pool: the merge rules for claims and intents, and their effects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::{Message, Record};
use lictor_core::gossip::{Counters, ID_TAG, Name, Options, Profile, State, Status};
use lictor_core::id::Incarnation;
use lictor_core::time::Duration;

use super::rig::{US, name};

/// The highest incarnation or Lamport time that a message may jump to freely. Above this value, `STEP` limits each
/// increase.
pub(super) const FREE: u64 = 1 << 62;
/// The limit on how far one message can raise an incarnation or a Lamport clock. It applies only to values above
/// `FREE`.
pub(super) const STEP: u64 = 1 << 20;

/// The model of one member.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) record: Record,
    /// The incarnation that the profile belongs to.
    described: Incarnation,
    /// The members that suspect this member, and the size limit of that set. Suspicions beyond the limit are ignored.
    accusers: (BTreeSet<Name>, usize),
}

impl Entry {
    pub(super) fn new(record: Record) -> Self {
        Self { described: record.incarnation, record, accusers: (BTreeSet::new(), 0) }
    }

    /// Returns the member's announced intent, such as to leave. The result is `Stay` if there is no intent, or if the
    /// intent is from an older incarnation.
    fn intends(&self) -> IntentKind {
        let intent = self.record.intent.filter(|intent| intent.incarnation >= self.record.incarnation);
        intent.map_or(IntentKind::Stay, |intent| intent.kind)
    }

    fn is_live(&self) -> bool {
        self.record.state <= State::Suspect
    }

    pub(super) fn status(&self) -> Status {
        match (self.is_live(), self.intends() == IntentKind::Stay) {
            (true, true) => Status::Alive,
            (true, false) => Status::Leaving,
            (false, true) if self.record.state == State::Dead => Status::Failed,
            (false, _) => Status::Left,
        }
    }
}

/// Returns the message that reports a member's state.
pub(super) fn message_of(record: &Record, from: &Name) -> Message {
    let (name, incarnation, from) = (record.name.clone(), record.incarnation, from.clone());
    match record.state {
        State::Alive => Message::Alive { name, incarnation, profile: record.profile.clone() },
        State::Suspect => Message::Suspect { name, incarnation, from },
        State::Dead => Message::Dead { name, incarnation, from },
        State::Left => Message::Left { name, incarnation },
    }
}

/// The expected state and outputs of the member under test.
#[derive(Debug, Default)]
pub(super) struct MemberList {
    pub(super) options: Options,
    pub(super) members: BTreeMap<Name, Entry>,
    /// The intents (to stay or leave) that arrived before their member was known. Each intent is stored with its age.
    early: BTreeMap<Name, (Intent, Duration)>,
    /// The reported conflicts, with their ages.
    conflicts: BTreeMap<Name, (SocketAddr, Duration)>,
    pub(super) clock: u64,
    pub(super) health: u32,
    pub(super) counters: Counters,
    pub(super) events: Vec<String>,
    /// The messages queued for broadcast: at most one claim and one intent. One slot for each is enough, because every
    /// test input concerns a single member.
    pub(super) broadcasts: [Option<Message>; 2],
}

impl MemberList {
    pub(super) fn new(options: Options, members: impl Iterator<Item = Record>) -> Self {
        let members = members.map(|record| (record.name.clone(), Entry::new(record))).collect();
        Self { options, members, ..Self::default() }
    }

    pub(super) fn live(&self) -> usize {
        self.members.values().filter(|entry| entry.is_live()).count()
    }

    /// Applies a gossip claim about a member to the model. `has_profile` is true if the gossip message includes the
    /// member's profile (its address and tags).
    pub(super) fn claim(&mut self, mut claim: Record, has_profile: bool, from: &Name) {
        let known = self.members.get(&claim.name).cloned();
        let base = known.as_ref().map_or(0, |entry| entry.record.incarnation.0).max(FREE);
        if claim.state == State::Alive || claim.name == name(US) {
            claim.incarnation.0 = claim.incarnation.0.min(base + 2 * STEP);
        } else if claim.incarnation.0 > base + STEP {
            self.counters.unexpected += 1;
            return;
        }
        match known {
            Some(us) if claim.name == name(US) => self.defend(us, &claim, has_profile),
            Some(entry) => self.merge(&entry, &claim, has_profile, from),
            None if has_profile && claim.state <= State::Suspect => {
                let first = Record { state: State::Alive, age: Duration::ZERO, intent: None, ..claim.clone() };
                if self.add(first) && claim.state == State::Suspect {
                    self.claim(claim, true, from);
                }
            }
            None => {}
        }
    }

    /// Refutes a false claim about the local member.
    fn defend(&mut self, mut us: Entry, claim: &Record, has_profile: bool) {
        let own = us.record.incarnation;
        let is_accused = claim.state != State::Alive;
        let is_true = !is_accused && claim.incarnation == own && (!has_profile || claim.profile == us.record.profile);
        if claim.incarnation < own || is_true {
            return;
        }
        us.record.incarnation.0 = claim.incarnation.0 + 1;
        if is_accused {
            self.health = (self.health + 1).min(self.options.awareness_max - 1);
            self.events.push(format!("refuted {}", us.record.incarnation));
        }
        self.broadcasts[0] = Some(message_of(&us.record, &claim.name));
        self.members.insert(name(US), us);
    }

    fn merge(&mut self, old: &Entry, claim: &Record, has_profile: bool, from: &Name) {
        let (known, claimed) = (&old.record.profile, &claim.profile);
        let id = |profile: &Profile| profile.tags.get(ID_TAG).filter(|id| !id.is_empty()).cloned();
        let is_same_agent = id(known).is_some() && id(known) == id(claimed);
        let has_moved = has_profile && old.is_live() && known.address != claimed.address;
        if has_moved && claim.state <= State::Suspect && !(is_same_agent && claim.incarnation != old.described) {
            let is_recent = |(at, age): &(SocketAddr, Duration)| *at == claimed.address && age.as_secs() < 60;
            if !is_same_agent && !self.conflicts.get(&claim.name).is_some_and(is_recent) {
                self.conflicts.insert(claim.name.clone(), (claimed.address, Duration::ZERO));
                self.events.push(format!("conflict {} {} {}", claim.name, known.address, claimed.address));
            }
            return;
        }
        let mut new = old.clone();
        let is_newer =
            (claim.incarnation, &claimed.tags, claimed.address) > (old.described, &known.tags, known.address);
        if has_profile && is_newer && (!has_moved || is_same_agent) {
            (new.described, new.record.profile) = (claim.incarnation, claimed.clone());
            if claimed != known {
                new.record.name = claim.name.clone();
            }
        }
        let (before, after) = ((old.record.incarnation, old.record.state), (claim.incarnation, claim.state));
        if after > before {
            (new.record.incarnation, new.record.state) = after;
            self.broadcasts[0] = Some(message_of(&new.record, from));
            if claim.state == State::Suspect {
                let wanted = self.options.suspicion_mult as usize - 2;
                new.accusers = (BTreeSet::from([from.clone()]), if self.live() >= wanted + 2 { wanted + 1 } else { 1 });
                self.events.push(format!("suspected {} {from}", claim.name));
            }
        } else if after == before && claim.state == State::Suspect {
            let (accusers, most) = &mut new.accusers;
            if accusers.len() < *most && accusers.insert(from.clone()) {
                self.broadcasts[0] = Some(message_of(&new.record, from));
            }
        }
        self.store(Some(old), new);
    }

    /// Stores a member, and reports the change of its status or profile.
    fn store(&mut self, old: Option<&Entry>, mut new: Entry) {
        if old.is_some_and(|old| old.is_live() != new.is_live()) {
            new.record.age = Duration::ZERO;
        }
        let event = match old {
            Some(old) if old.is_live() && new.is_live() => {
                (old.record.profile != new.record.profile).then_some("updated")
            }
            _ if new.is_live() => Some("joined"),
            Some(old) if old.status() == new.status() => None,
            _ => Some(if new.status() == Status::Left { "left" } else { "failed" }),
        };
        self.events.extend(event.map(|event| format!("{event} {}", new.record.name)));
        self.members.insert(new.record.name.clone(), new);
    }

    fn add(&mut self, mut record: Record) -> bool {
        if self.members.len() == self.options.max_members {
            self.counters.members_refused += 1;
            return false;
        }
        record.intent = record.intent.max(self.early.remove(&record.name).map(|(intent, _)| intent));
        if record.state == State::Alive {
            self.broadcasts[0] = Some(message_of(&record, &record.name));
        }
        self.store(None, Entry::new(record));
        true
    }

    /// Applies an intent.
    pub(super) fn intent(&mut self, subject: &Name, intent: Intent) {
        let limit = self.clock.max(FREE) + STEP;
        if intent.time.0 > limit {
            self.clock = limit - STEP / 2;
            self.counters.unexpected += 1;
            return;
        }
        self.clock = self.clock.max(intent.time.0);
        let known = self.members.get(subject).cloned();
        let early = self.early.get(subject).map(|(intent, _)| *intent);
        if known.as_ref().map_or(early, |entry| entry.record.intent) >= Some(intent) {
            return;
        }
        let mut intent = intent;
        if let Some(old) = known {
            if *subject == name(US) {
                if intent.kind == IntentKind::Stay || intent.incarnation < old.record.incarnation {
                    return;
                }
                self.clock += 1;
                (intent.time.0, intent.kind, intent.incarnation) =
                    (self.clock, IntentKind::Stay, old.record.incarnation);
            }
            let mut new = old.clone();
            new.record.intent = Some(intent);
            let is_pruned = !new.is_live() && new.intends() == IntentKind::Forget;
            self.store(Some(&old), new);
            if is_pruned {
                self.early.insert(subject.clone(), (intent, Duration::ZERO));
                self.remove(subject);
            }
        } else {
            self.early.insert(subject.clone(), (intent, Duration::ZERO));
        }
        self.broadcasts[1] = Some(Message::Intent { name: subject.clone(), intent });
    }

    /// Applies one record of a push/pull message.
    pub(super) fn pull(&mut self, record: &Record, from: &Name) {
        let known = self.members.get(&record.name);
        if known.is_none() && record.state > State::Suspect {
            let early = self.early.get(&record.name).map(|(intent, _)| intent);
            if early.is_some_and(|intent| intent.kind == IntentKind::Forget && intent.incarnation >= record.incarnation)
            {
                return;
            }
            if record.incarnation.0 > FREE + STEP {
                self.counters.unexpected += 1;
            } else if !self.is_expired(&Entry::new(record.clone())) {
                self.add(record.clone());
            }
        } else {
            // A live member gets the chance to refute its death.
            let is_doubted =
                record.state == State::Dead && record.name != name(US) && known.is_some_and(Entry::is_live);
            let state = if is_doubted { State::Suspect } else { record.state };
            self.claim(Record { state, ..record.clone() }, true, from);
        }
        if let Some(intent) = record.intent {
            self.intent(&record.name, intent);
        }
    }

    fn is_expired(&self, entry: &Entry) -> bool {
        let Options { tombstone_timeout, reconnect_timeout, .. } = self.options;
        let kept = if entry.status() == Status::Left { tombstone_timeout } else { reconnect_timeout };
        !entry.is_live() && entry.record.age >= kept
    }

    fn remove(&mut self, subject: &Name) {
        self.events.extend(self.members.remove(subject).map(|entry| format!("reaped {}", entry.record.name)));
    }

    /// Advances the model by one reap interval, and removes the expired members.
    pub(super) fn reap(&mut self) {
        let Options { reap_interval, intent_timeout, .. } = self.options;
        let ages = self.members.values_mut().map(|entry| &mut entry.record.age);
        let ages = ages.chain(self.early.values_mut().map(|(_, age)| age));
        for age in ages.chain(self.conflicts.values_mut().map(|(_, age)| age)) {
            *age += reap_interval;
        }
        self.early.retain(|_, (_, age)| *age < intent_timeout);
        for (subject, entry) in self.members.clone() {
            if self.is_expired(&entry) {
                self.remove(&subject);
            }
        }
    }
}
