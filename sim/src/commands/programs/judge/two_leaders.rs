//! The rule `two-leaders`: a copy of the program must stop acting as the leader when another copy holds the lock. The
//! copy gets a short grace period, which starts as soon as it could have noticed the loss.
//!
//! For a semaphore, no more copies may act than its record's limit allows.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::id::SessionId;

use super::facts::{Facts, Lock, folder};
use super::rule::{Event, Rule, RuleName, Verdict};
use crate::programs::exchange::{Answer, Kind, Meaning, Request};
use crate::programs::text::{copy_name, quote, seconds};

/// How long an instance of the tested program may keep acting as the lock holder after losing the lock. The period
/// starts when the instance could first have learned of the loss.
const GRACE: Duration = Duration::from_secs(5);

/// The minimum duration of a violation. After the grace period ends, a program instance must keep printing lines that
/// match `--acts` for this long. A single late line proves nothing, because the simulator may have read it with a
/// delay.
const PERSISTENCE: Duration = Duration::from_secs(1);

/// How long the program under test may take to notice that it has lost a session without a TTL. If the program is cut
/// off from the servers, this period starts again when it can reach them.
const UNTIMED_SESSION: Duration = Duration::from_secs(15);

/// How long the rule keeps watching a process after it has acted as the leader without holding the lock.
const SUSPECT_TIME: Duration = Duration::from_secs(4);

/// The tolerated delay between a program copy printing a line and the simulator reading it. A longer delay adds a note
/// to the report.
const OUTPUT_DELAY: Duration = Duration::from_millis(500);

/// The maximum number of keys that are tracked for each copy.
const MAX_KEYS: usize = 1_000;

const FENCING_NOTE: &str = "A copy of the program kept acting as the lock holder for a few seconds after another copy had acquired the lock. \
     A process pause can always cause such an overlap, so protect the program's writes with ?cas= or a fencing token.";

/// The state that this rule tracks for one process. All times are measured as the process's running time, excluding
/// pauses.
#[derive(Clone, Debug, Default)]
struct State {
    /// The keys that the process has read or tried to acquire.
    keys: BTreeSet<Bytes>,
    /// The key and session of the last lock that the process held.
    former: Option<(Bytes, SessionId)>,
    /// The earliest time at which the process could have known that it does not hold the lock. The string says how the
    /// process could have known.
    knows: Option<(Duration, &'static str)>,
    /// Whether the `former` lock was lost rather than released.
    was_lost: bool,
    /// Whether the time in `knows` is only an estimate. If the lost session had no TTL, there is no exact time by which
    /// the process must notice the loss.
    is_untimed: bool,
    /// The first time that the process acted as the lock holder after its grace period had ended. Acting means printing
    /// a line that matches `--acts`.
    first_late: Option<Duration>,
    /// The last time at which this process acted as the leader while another copy of the program held the lock. Acting
    /// means printing a line that matches `--acts`.
    last_overlap: Option<Duration>,
    /// Whether the process has acted since its last acquisition.
    has_acted: bool,
}

#[derive(Debug)]
pub(super) struct TwoLeaders(Vec<State>);

impl TwoLeaders {
    pub(super) fn new(copies: usize) -> Self {
        Self(vec![State::default(); copies])
    }

    /// Checks that a semaphore's record does not admit more acting copies than its limit.
    fn check_limit(&self, facts: &Facts, record: &Bytes, limit: usize) -> Result<(), Verdict> {
        let is_working = |copy: &usize| {
            self.0[*copy].has_acted
                && facts.lock_of(*copy).is_some_and(|(_, lock)| facts.now > lock.since + PERSISTENCE)
        };
        let working = facts.slot_holders(record).into_iter().filter(is_working).count();
        if working <= limit {
            return Ok(());
        }
        let text =
            format!("{working} copies acted as holders of the semaphore {}, whose limit is {limit}", quote(record));
        Err(RuleName::TwoLeaders.violated(None, Some(record), text))
    }
}

/// Returns the number of copies that hold a slot of a semaphore, or act without any lock.
fn occupancy(facts: &Facts, record: &Bytes) -> usize {
    let acts = |copy: usize| facts.copies[copy].is_recent(facts.copies[copy].acted_at, SUSPECT_TIME);
    facts.slot_holders(record).len() + facts.running().filter(|copy| acts(*copy) && !facts.is_holder(*copy)).count()
}

impl State {
    /// Searches the locks that this process wants for one held by another running copy of the program. Returns the key,
    /// the lock and the holder. A slot counts only while its semaphore is over the limit.
    fn rival<'f>(&self, facts: &'f Facts) -> Option<(&'f Bytes, &'f Lock, usize)> {
        let mut locks = facts.locks.iter().filter(|(key, lock)| match &lock.semaphore {
            Some(record) => {
                self.keys.iter().any(|own| folder(own) == folder(record))
                    && occupancy(facts, record) > facts.semaphores[record]
            }
            None => self.keys.contains(*key),
        });
        locks.find_map(|(key, lock)| Some((key, lock, facts.holder(lock)?)))
    }

    /// Checks whether a response shows that the process does not hold the lock. If so, returns a description of the
    /// evidence.
    fn evidence(&self, facts: &Facts, request: &Request, answer: &Answer) -> Option<&'static str> {
        let (key, session) = self.former.as_ref().map(|(key, session)| (key, *session)).unzip();
        let is_about_lock = key.is_some() && request.key.as_ref() == key;
        match answer.meaning {
            Meaning::NoSession if session.is_some() && request.session == session => {
                Some("it was told that its session is gone")
            }
            Meaning::Refused if request.kind == Kind::Acquire && (is_about_lock || key.is_none()) => {
                Some("its attempt to acquire the lock was refused")
            }
            Meaning::Refused if request.key.as_ref().is_some_and(|key| facts.semaphores.contains_key(key)) => {
                Some("its attempt to take a slot was refused")
            }
            Meaning::Data(shown) if is_about_lock && shown != session => {
                Some("a read showed that it does not hold the lock")
            }
            _ => None,
        }
    }

    fn handle_act(&mut self, facts: &Facts, copy: usize, notes: &mut BTreeSet<String>) -> Result<(), Verdict> {
        let Some((key, lock, rival)) = self.rival(facts) else { return Ok(()) };
        let awake = facts.copies[copy].awake;
        self.last_overlap = Some(awake);
        if self.was_lost && facts.now > lock.since + OUTPUT_DELAY {
            notes.insert(FENCING_NOTE.to_owned());
        }
        let Some((known_at, why)) = self.knows.filter(|(known_at, _)| awake > *known_at + GRACE) else { return Ok(()) };
        if awake < *self.first_late.get_or_insert(awake) + PERSISTENCE {
            return Ok(());
        }
        let (name, rival, shown, late) = (copy_name(copy), copy_name(rival), quote(key), seconds(awake - known_at));
        let conflict = match &lock.semaphore {
            Some(record) => {
                let (users, limit) = (occupancy(facts, record), facts.semaphores[record]);
                format!("so {users} copies used the semaphore {}, whose limit is {limit}", quote(record))
            }
            None => format!("while {rival} held the lock {shown}"),
        };
        let text = format!("{name} was still acting {late} after {why}, {conflict}");
        Err(RuleName::TwoLeaders.violated(Some(copy), Some(key), text))
    }
}

impl Rule for TwoLeaders {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, notes: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Started(copy) => self.0[copy] = State::default(),
            Event::Request(request) if request.kind == Kind::Acquire || request.kind.is_read() => {
                let keys = &mut self.0[request.copy].keys;
                if let Some(key) = request.key.as_ref().filter(|key| keys.len() < MAX_KEYS && !keys.contains(*key)) {
                    keys.insert(Bytes::copy_from_slice(key));
                }
            }
            Event::Acquired(copy) => {
                self.0[copy] = State { keys: std::mem::take(&mut self.0[copy].keys), ..State::default() }
            }
            Event::Released { copy, key, session: id, is_lost } => {
                let (state, awake, session) = (&mut self.0[copy], facts.copies[copy].awake, &facts.sessions[&id]);
                state.former = Some((key.clone(), id));
                (state.was_lost, state.is_untimed) = (is_lost, is_lost && session.ttl.is_none());
                state.knows = Some(match session.ttl {
                    _ if !is_lost => (awake, "it released the lock"),
                    Some(ttl) => {
                        (awake.max(session.renewed_awake + ttl), "its session's TTL ran out without a renewal")
                    }
                    None => (awake + UNTIMED_SESSION, "its 15 s grace period for noticing the lost lock had ended"),
                });
            }
            Event::Tick(_) => {
                facts.semaphores.iter().try_for_each(|(record, limit)| self.check_limit(facts, record, *limit))?;
                // If the session has no TTL, a cut-off process has no deadline by which it must assume that the lock is
                // lost.
                for (state, process) in self.0.iter_mut().zip(&facts.copies).filter(|(_, process)| process.is_cut_off) {
                    if let Some((at, _)) = state.knows.as_mut().filter(|_| state.is_untimed) {
                        *at = process.awake + UNTIMED_SESSION;
                    }
                }
            }
            Event::Answer(request, answer, _) if !facts.is_holder(request.copy) => {
                let (state, awake) = (&mut self.0[request.copy], facts.copies[request.copy].awake);
                if let Some(why) =
                    state.evidence(facts, request, answer).filter(|_| state.knows.is_none_or(|(at, _)| at > awake))
                {
                    (state.knows, state.is_untimed) = (Some((awake, why)), false);
                }
            }
            Event::Acts(copy) if !facts.is_holder(copy) => return self.0[copy].handle_act(facts, copy, notes),
            Event::Acts(copy) => self.0[copy].has_acted = true,
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        let is_suspect = |copy: usize| {
            let state = &self.0[copy];
            let is_new_rival = |(_, lock, _): (_, &Lock, _)| facts.now < lock.since + SUSPECT_TIME;
            let has_just_lost = state.was_lost && state.rival(facts).is_some_and(is_new_rival);
            has_just_lost || state.knows.is_some() && facts.copies[copy].is_recent(state.last_overlap, SUSPECT_TIME)
        };
        !facts.running().any(is_suspect)
    }
}
