//! Decides which acquired keys are locks, and reports when they change hands.
//!
//! Two kinds of acquired keys give no right to act:
//!
//! - Every contender of a semaphore holds a key beside the semaphore's record. The record's slots are the locks instead.
//! - A *presence key* announces a member. It is recognized when a copy that has never acted holds one, while an acting
//!   copy holds a similar key and also a different one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use lictor_core::id::SessionId;
use serde_json::Value;

use super::Judge;
use super::facts::{Ending, Facts, Lock, folder};
use super::rule::{Event, Writer};
use crate::programs::text::{quote, session_name};
use crate::programs::timeline::Topic;

/// How long a copy must hold a key without acting before the key can be recognized as a presence key.
const IDLE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Keys {
    /// The acquired keys that do not count as locks.
    others: BTreeMap<Bytes, Lock>,
    /// The prefix of the presence keys.
    presence: Option<Bytes>,
    /// The copies that have never acted and never held more than a presence key.
    standbys: BTreeSet<usize>,
    /// Whether a presence key has turned out to be a lock.
    was_mistaken: bool,
    /// The copy that last held each free lock.
    former: BTreeMap<Bytes, usize>,
}

/// Returns the limit and the holders in the record of a standard semaphore.
fn parse_semaphore(key: &[u8], value: &[u8]) -> Option<(usize, BTreeSet<SessionId>)> {
    let record: Value = key.ends_with(b".lock").then(|| serde_json::from_slice(value).ok())??;
    let holders = match &record["Holders"] {
        Value::Object(holders) => holders.keys().map(|id| SessionId::parse(id)).collect::<Option<_>>()?,
        Value::Array(holders) => holders.iter().map(|id| SessionId::parse(id.as_str()?)).collect::<Option<_>>()?,
        _ => return None,
    };
    Some((record["Limit"].as_u64()?.try_into().ok()?, holders))
}

/// Returns the prefix of the presence keys, if `standby` holds only such a key.
fn presence_prefix(facts: &Facts, standby: usize) -> Option<Bytes> {
    let held_by =
        |copy| facts.locks.iter().filter(move |(_, it)| it.semaphore.is_none() && facts.holder(it) == Some(copy));
    let (own, lock) = held_by(standby).next()?;
    let process = &facts.copies[standby];
    if process.acted_at.is_some() || process.troubled_at.is_some() || facts.now < lock.since + IDLE_TIME {
        return None;
    }
    let leader = facts.running().find(|copy| facts.copies[*copy].acted_at.is_some())?;
    let shared = held_by(leader).map(|(key, _)| key.iter().zip(own).take_while(|(a, b)| a == b).count()).max()?;
    // The shortest prefix also covers members whose names happen to have less in common.
    let ends = (1..=shared).filter(|end| {
        let last = own[end - 1];
        b"/-_:.".contains(&last) || last.is_ascii_alphabetic() && own.get(*end).is_some_and(u8::is_ascii_digit)
    });
    ends.map(|end| own.slice(..end)).find(|prefix| {
        let count = |copy, is_inside| held_by(copy).filter(|(key, _)| key.starts_with(prefix) == is_inside).count();
        count(leader, true) == 1 && count(leader, false) > 0 && count(standby, false) == 0
    })
}

impl Judge {
    /// Updates the locks after a change of a key. Returns whether the key belongs to a lock, now or until this change.
    pub(super) fn update_locks(
        &mut self,
        key: &Bytes,
        value: Option<&Bytes>,
        holder: Option<SessionId>,
        writers: &[Writer],
    ) -> bool {
        if !key.starts_with(self.settings.lock.as_bytes()) {
            return false;
        }
        let (limit, holders) = value.and_then(|value| parse_semaphore(key, value)).unwrap_or_default();
        if !holders.is_empty() || self.facts.semaphores.contains_key(key) {
            self.update_semaphore(key, limit, &holders, writers);
            return true;
        }
        let lock = holder.and_then(|session| self.new_lock(session));
        if !self.is_lock(key) {
            self.keys.others.remove(key);
            self.keys.others.extend(lock.map(|lock| (key.clone(), lock)));
            return holder.is_some();
        }
        let previous = self.facts.locks.get(key).map(|lock| lock.session);
        if previous == lock.as_ref().map(|lock| lock.session) {
            return previous.is_some();
        }
        if let Some(lock) = self.facts.locks.remove(key) {
            self.handle_release(key, &lock, writers);
        }
        if let Some(lock) = lock {
            self.handle_acquisition(key, lock);
        }
        true
    }

    fn new_lock(&self, session: SessionId) -> Option<Lock> {
        Some(Lock { session, copy: self.facts.sessions.get(&session)?.copy, since: self.facts.now, semaphore: None })
    }

    fn is_lock(&self, key: &[u8]) -> bool {
        self.keys.presence.as_ref().is_none_or(|prefix| !key.starts_with(prefix))
            && self.facts.semaphores.keys().all(|record| folder(record) != folder(key))
    }

    /// Sorts the acquired keys into locks and others again.
    fn reclassify(&mut self) {
        let mut acquired = std::mem::take(&mut self.keys.others);
        acquired.append(&mut self.facts.locks);
        (self.facts.locks, self.keys.others) =
            acquired.into_iter().partition(|(key, lock)| lock.semaphore.is_some() || self.is_lock(key));
        for key in self.keys.others.keys() {
            self.timeline.spans.retain(|span| span.label != quote(key));
            self.timeline.entries.retain(|entry| entry.topic != Topic::Lock || entry.key.as_ref() != Some(key));
        }
        if let Some(key) = self.facts.locks.keys().next() {
            self.facts.last_lock = Some(key.clone());
        }
    }

    fn update_semaphore(&mut self, record: &Bytes, limit: usize, holders: &BTreeSet<SessionId>, writers: &[Writer]) {
        // Holders may finish their work after the limit is lowered.
        let highest = self.facts.semaphores.get(record).map_or(limit, |known| limit.max(*known));
        if self.facts.semaphores.insert(record.clone(), highest).is_none() {
            self.reclassify();
        }
        let is_slot = |lock: &Lock| lock.semaphore.as_ref() == Some(record);
        self.release_locks(|lock| is_slot(lock) && !holders.contains(&lock.session), writers);
        for session in holders {
            let is_new = !self.facts.locks.values().any(|lock| is_slot(lock) && lock.session == *session);
            let Some(lock) = self.new_lock(*session).filter(|_| is_new) else { continue };
            let mut slots = (1..=usize::MAX).map(|slot| Bytes::from([record, format!(" #{slot}").as_bytes()].concat()));
            let free = slots.find(|slot| !self.facts.locks.contains_key(slot)).expect("some slot number is unused");
            self.handle_acquisition(&free, Lock { semaphore: Some(record.clone()), ..lock });
        }
    }

    pub(super) fn release_locks(&mut self, is_released: impl Fn(&Lock) -> bool, writers: &[Writer]) {
        let released: Vec<_> = self.facts.locks.extract_if(.., |_, lock| is_released(lock)).collect();
        released.iter().for_each(|(key, lock)| self.handle_release(key, lock, writers));
    }

    pub(super) fn find_presence_keys(&mut self) {
        if self.keys.presence.is_some() || self.keys.was_mistaken || !self.facts.has_acted {
            return;
        }
        self.keys.presence = self.facts.running().find_map(|copy| presence_prefix(&self.facts, copy));
        if self.keys.presence.is_some() {
            self.reclassify();
            let is_standby = |copy: &usize| self.facts.copies[*copy].acted_at.is_none() && !self.facts.is_holder(*copy);
            self.keys.standbys = self.facts.running().filter(is_standby).collect();
        }
    }

    /// Counts the presence keys as locks again if a copy acts that has never held anything else.
    pub(super) fn verify_presence_keys(&mut self, acting_copy: usize) {
        if self.keys.standbys.contains(&acting_copy) && self.keys.presence.take().is_some() {
            self.keys.was_mistaken = true;
            self.reclassify();
        }
    }

    fn handle_acquisition(&mut self, key: &Bytes, lock: Lock) {
        let (copy, text) = (lock.copy, format!("acquires the lock {} with {}", quote(key), session_name(lock.session)));
        self.takeovers += usize::from(self.keys.former.remove(key).is_some_and(|former| former != copy));
        self.keys.standbys.remove(&copy);
        self.facts.locks.insert(key.clone(), lock);
        self.facts.last_lock = Some(key.clone());
        self.record(Some(copy), Topic::Lock, Some(key), &text);
        self.timeline.begin_span(self.facts.now, Some(copy), Topic::Lock, quote(key));
        self.observe(Event::Acquired(copy));
    }

    fn handle_release(&mut self, key: &Bytes, lock: &Lock, writers: &[Writer]) {
        let session = self.facts.sessions[&lock.session].clone();
        self.keys.former.insert(key.clone(), lock.copy);
        if writers.is_empty() {
            self.facts.delayed_until = self.facts.delayed_until.max(self.facts.now + session.lock_delay);
        }
        let is_lost = match writers {
            [] => session.ending != Some(Ending::Closed),
            _ => writers.iter().all(|writer| writer.copy != session.copy),
        };
        let text = format!("{} the lock {}", if is_lost { "loses" } else { "releases" }, quote(key));
        self.record(Some(session.copy), Topic::Lock, Some(key), &text);
        self.timeline.end_span(self.facts.now, Some(lock.copy), &quote(key));
        self.observe(Event::Freed);
        if self.facts.is_in_use(&session) {
            self.observe(Event::Released { copy: session.copy, key, session: lock.session, is_lost });
        }
    }
}
