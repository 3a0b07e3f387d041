//! Follows the committed log, attributes its changes to guests, and checks invariants.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_client::lock::SEMAPHORE_FLAGS;
use lictor_core::api::{Request, Response};
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::history::{Change, Invariant, When, quote};
use super::story::{Story, Topic};
use crate::world::kernel::effect::Effect;
use crate::world::kernel::history::Outcome;
use crate::world::kernel::oracle::lock::is_replacement;
use crate::world::kernel::oracle::session::End;
use crate::world::kernel::{Answer, CheckOutcome, World};
use crate::world::violation::Violation;

/// A record of the guests' changes to the store.
#[derive(Debug)]
pub(super) struct Observer {
    names: Vec<String>,
    invariants: Vec<Invariant>,
    pub(super) story: Story,
    /// The last entry that was observed.
    observed: Index,
    /// The writes that are in flight or have an unknown outcome. Each entry includes the guest that sent the write.
    writes: BTreeMap<CallId, (usize, Vec<Effect>)>,
    /// The guest that created each session.
    owners: BTreeMap<SessionId, usize>,
    /// The session that holds each locked key. Only the guests' sessions are included.
    held: BTreeMap<Bytes, SessionId>,
    /// The keys of semaphore contenders. Each key maps to its semaphore's prefix, which is quoted for display. A lock
    /// on such a key does not mean that the guest holds the semaphore, because waiting contenders also lock their keys.
    semaphores: BTreeMap<Bytes, String>,
    /// The change history of each key that has an invariant.
    histories: BTreeMap<Bytes, Vec<Change>>,
    /// The longest time that a guest's session can keep a key unavailable. It is measured from the session's last
    /// renewal to the end of its lock delay.
    pub(super) longest_session: Duration,
}

impl Observer {
    pub(super) fn new(names: Vec<String>, invariants: Vec<Invariant>) -> Self {
        Self {
            names,
            histories: invariants.iter().map(|invariant| (invariant.key.clone(), Vec::new())).collect(),
            invariants,
            story: Story::default(),
            observed: Index(0),
            writes: BTreeMap::new(),
            owners: BTreeMap::new(),
            held: BTreeMap::new(),
            semaphores: BTreeMap::new(),
            longest_session: Duration::ZERO,
        }
    }

    /// Returns whether the guest holds a lock through any of its sessions.
    pub(super) fn is_holder(&self, guest: usize) -> bool {
        self.held.values().any(|session| self.owners[session] == guest)
    }

    /// Records the start of a guest's call.
    pub(super) fn handle_call(&mut self, guest: usize, id: CallId, request: &Request) {
        let effects = Effect::of(request);
        if !effects.is_empty() {
            self.writes.insert(id, (guest, effects));
        }
    }

    /// Records the end of a guest's call. The caller must first process all committed entries with
    /// [`follow`](Self::follow).
    pub(super) fn handle_answer(&mut self, world: &World, guest: usize, id: CallId, answer: &Answer) {
        if !matches!(answer.clone().outcome(), Outcome::Unknown(_)) {
            self.writes.remove(&id);
        }
        if let Answer::Reply(Ok(Response::SessionCreated(session))) = answer {
            self.owners.insert(*session, guest);
            if let Some(record) = world.record.model.sessions.record(*session) {
                let life = record.session.ttl.duration().unwrap_or_default() * 2 + record.session.lock_delay;
                self.longest_session = self.longest_session.max(life);
            }
        }
    }

    /// Processes the entries that were committed since the last call.
    pub(super) fn follow(&mut self, world: &mut World) -> CheckOutcome {
        let model = &world.record.model;
        let after = std::mem::replace(&mut self.observed, model.applied());
        if after == self.observed || self.names.is_empty() {
            return Ok(());
        }
        let versions = model.writes_after(after);
        for entry in versions.chunk_by(|(_, one), (_, other)| one.index == other.index) {
            let held_before = self.held.clone();
            for (key, version) in entry {
                let row = version.row.as_ref();
                let (value, holder) = (row.map(|row| &row.value), row.and_then(|row| row.holder));
                if let Some(session) = holder
                    && row.is_some_and(|row| row.flags == SEMAPHORE_FLAGS)
                    && let Some(prefix) = key.strip_suffix(session.to_string().as_bytes())
                {
                    self.semaphores.insert(key.clone(), quote(prefix.strip_suffix(b"/").unwrap_or(prefix)));
                }
                self.handle_change(world, key, version.index, value, holder, &held_before)?;
            }
        }
        Ok(())
    }

    fn handle_change(
        &mut self,
        world: &mut World,
        key: &Bytes,
        index: Index,
        value: Option<&Bytes>,
        holder: Option<SessionId>,
        held_before: &BTreeMap<Bytes, SessionId>,
    ) -> CheckOutcome {
        let at = world.record.committed_at(index);
        let previous = held_before.get(key).copied();
        let end = previous.and_then(|session| world.record.model.sessions.record(session)?.ended);
        let end = end.filter(|(ended, _)| *ended == index).map(|(_, why)| why);
        let explains = |(_, effects): &&(usize, Vec<Effect>)| effects.iter().any(|effect| effect.explains(key, value));
        let writers: Vec<usize> = match end {
            Some(_) => Vec::new(),
            None if is_replacement(&world.record.model, index) => Vec::new(),
            None => self.writes.values().filter(explains).map(|(guest, _)| *guest).collect(),
        };
        let writer = writers.last().copied();
        let new_holder = holder.filter(|session| self.owners.contains_key(session));
        if new_holder != previous {
            self.handle_new_holder(world, at, key, new_holder, end);
        } else if let Some(guest) = writer {
            let text = match value {
                Some(value) => format!("{} writes {} = {}", self.names[guest], quote(key), quote(value)),
                None => format!("{} deletes {}", self.names[guest], quote(key)),
            };
            self.story.add(world, at, guest, Topic::Write(key.clone()), text);
        }
        let Some(history) = self.histories.get_mut(key) else { return Ok(()) };
        let locks = held_before.iter().filter(|(_, session)| writers.contains(&self.owners[session]));
        history.push(Change {
            index: index.0,
            at: at.since(Instant::ZERO),
            value: value.cloned(),
            session: holder.map(|session| session.to_string()),
            writer: writer.map(|guest| self.names[guest].clone()),
            writer_locks: locks.map(|(key, _)| String::from_utf8_lossy(key).into_owned()).collect(),
        });
        self.check(world, writer, |invariant| invariant.when == When::EveryChange && invariant.key == key)
    }

    /// Records that a key's lock has passed to a new holder or has been released. `end` is set if the previous holder's
    /// session has just ended.
    fn handle_new_holder(
        &mut self,
        world: &mut World,
        at: Instant,
        key: &Bytes,
        holder: Option<SessionId>,
        end: Option<End>,
    ) {
        let (shown, semaphore) = (quote(key), self.semaphores.get(key));
        if let Some(session) = self.held.remove(key) {
            let (guest, id) = (self.owners[&session], short(session));
            let name = &self.names[guest];
            let (released, lost) = match semaphore {
                Some(prefix) => (
                    format!("{name} releases its slot in the semaphore {prefix}"),
                    format!("{name} loses its slot in the semaphore {prefix}"),
                ),
                None => {
                    (format!("the lock {shown} held by {name} is released"), format!("{name} loses the lock {shown}"))
                }
            };
            let loses = |how: &str| (Topic::Loss, format!("{lost}: its session {id} {how}"));
            let (topic, text) = match end {
                None => (Topic::Lock, released),
                Some(End::Expired) => loses("expired"),
                Some(End::Destroyed) => loses("was destroyed"),
                Some(End::Invalidated) => loses("was invalidated by a node failure or a failed health check"),
            };
            self.story.add(world, at, guest, topic, text);
        }
        if let Some(session) = holder {
            let guest = self.owners[&session];
            let (name, id) = (&self.names[guest], short(session));
            let text = match semaphore {
                Some(prefix) => format!("{name} contends for the semaphore {prefix} with session {id}"),
                None => format!("{name} acquires the lock {shown} with session {id}"),
            };
            self.held.insert(key.clone(), session);
            self.story.add(world, at, guest, Topic::Lock, text);
        }
    }

    /// Checks the invariants that apply at the end of a run.
    pub(super) fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.follow(world)?;
        self.check(world, None, |invariant| invariant.when == When::End)
    }

    fn check(&mut self, world: &World, suspect: Option<usize>, is_due: impl Fn(&Invariant) -> bool) -> CheckOutcome {
        let healed = Instant::from_millis(world.plan.fault_ms);
        for invariant in self.invariants.iter_mut().filter(|invariant| is_due(invariant)) {
            if let Err(text) = (invariant.check)(&self.histories[&invariant.key], healed) {
                let violation = Violation::new(&invariant.rule, text);
                return Err(self.story.explain(violation, suspect, Some(&invariant.key)).into());
            }
        }
        Ok(())
    }
}

/// Returns the first eight digits of a session ID.
fn short(session: SessionId) -> String {
    session.to_string().chars().take(8).collect()
}
