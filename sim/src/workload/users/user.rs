//! A simulated user. Writes can have unknown outcomes, so the user tracks every state that its data might be in. Each
//! reply is checked against these states.

use std::collections::VecDeque;

use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::txn::{Op, Verb};
use lictor_core::api::{Consistency, Error, Reply, Request, Response, prepared, session};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use uuid::Uuid;

use super::belongings::Belongings;
use super::indexes::{Indexes, take};
use super::requests::{Names, draw};
use crate::check::CheckOutcome;
use crate::require;

/// The limit on writes with an unknown outcome, per user. Beyond this limit, the user abandons its data and starts over
/// with new names.
const MAX_LATE_WRITES: usize = 2;

/// The maximum number of past states that the model keeps per user to check stale reads. A user that exceeds this limit
/// starts over, using new names for its objects.
const MAX_PAST_STATES: usize = 1_000;

/// The maximum number of candidate states that the model tracks for a user's data. Each reply is checked against every
/// candidate. The number of candidates grows quickly, because a delayed write may take effect between any two other
/// writes.
const MAX_POSSIBLE_STATES: usize = 16;

/// The size of the deduplication window for `User::past`. A state is not added if it equals one of the last
/// `DEDUP_WINDOW` entries.
const DEDUP_WINDOW: usize = 32;

/// A possible current state of a user's data.
#[derive(Clone, Debug, PartialEq)]
struct Possible {
    belongings: Belongings,
    /// Writes that may still take effect, with their request numbers.
    late: Vec<(Index, Request)>,
}

/// A user and its model of its own data.
#[derive(Debug)]
pub(super) struct User {
    number: usize,
    /// How many times the simulated user has abandoned its data and started over with new names.
    generation: u32,
    names: Names,
    /// The sequence number of the user's latest request. It is reset to 0 whenever the user starts over.
    asked: Index,
    /// The pending request. Its index fields hold the numbers of earlier requests, which [`Self::addressed`] converts
    /// to log indexes.
    open: Option<Request>,
    possible: Vec<Possible>,
    /// All past states. A stale read may return any of them.
    past: VecDeque<Belongings>,
    indexes: Indexes,
}

impl User {
    pub(super) fn new(number: usize, generation: u32) -> Self {
        Self {
            number,
            generation,
            names: Names::of(number, generation),
            asked: Index(0),
            open: None,
            possible: vec![Possible { belongings: Belongings::default(), late: Vec::new() }],
            past: VecDeque::from([Belongings::default()]),
            indexes: Indexes::default(),
        }
    }

    /// Starts over with new names, abandoning all of the user's data.
    pub(super) fn start_over(&mut self) {
        *self = Self::new(self.number, self.generation + 1);
    }

    /// Generates the next request and returns it ready to send. Returns `None` if the request needs an index that the
    /// user does not know.
    pub(super) fn next_request(&mut self, rng: &mut Rng) -> Option<Request> {
        if self.past.len() > MAX_PAST_STATES || self.possible.len() > MAX_POSSIBLE_STATES {
            self.start_over();
        }
        self.asked = self.asked.next();
        let request = draw(rng, &self.names, &self.possible[0].belongings);
        let addressed = self.addressed(&request)?;
        self.open = Some(request);
        Some(addressed)
    }

    /// Records that the request was not sent.
    pub(super) fn handle_not_sent(&mut self) {
        self.open = None;
    }

    /// Fills in the real check-and-set indexes of a request. A generated request refers to earlier writes by their
    /// request numbers, and this method replaces each number with that write's log index. Returns `None` if an index is
    /// unknown.
    fn addressed(&self, request: &Request) -> Option<Request> {
        let mut request = request.clone();
        match &mut request {
            Request::Kv(Kv::Put { mode: PutMode::Cas(index), .. } | Kv::Delete { cas: Some(index), .. }) => {
                *index = self.indexes.of(*index)?;
            }
            Request::Txn(txn) => {
                for op in &mut txn.ops {
                    if let Op::Kv(op) = op
                        && matches!(op.verb, Verb::Cas | Verb::CheckIndex | Verb::DeleteCas)
                    {
                        op.index = self.indexes.of(op.index)?;
                    }
                }
            }
            _ => {}
        }
        Some(request)
    }

    /// Records that the outcome of the pending request is unknown.
    pub(super) fn handle_unknown_outcome(&mut self) {
        let Some(request) = self.open.take().filter(|request| request.read_options().is_none()) else { return };
        let number = self.asked;
        if is_creation(&request) || self.possible.iter().any(|possible| possible.late.len() >= MAX_LATE_WRITES) {
            // Start over if too many writes have an unknown outcome. Also start over if the request may have created an
            // object, because the user would not know the object's ID.
            return self.start_over();
        }
        self.indexes.may_be_late(number);
        self.possible.iter_mut().for_each(|possible| possible.late.push((number, request.clone())));
        self.apply_late_writes();
    }

    /// Accounts for unanswered writes that may take effect late. Adds every state that these writes could produce to
    /// the user's possible states.
    fn apply_late_writes(&mut self) {
        let mut at = 0;
        while let Some(possible) = self.possible.get(at).cloned() {
            for late in 0..possible.late.len() {
                let mut next = possible.clone();
                let (number, request) = next.late.remove(late);
                // The user never received this write's reply, so there is nothing to check.
                let _ = next.belongings.apply(number, &request, Uuid::nil());
                if !self.possible.contains(&next) {
                    self.remember(&next.belongings);
                    self.possible.push(next);
                }
            }
            at += 1;
        }
    }

    fn remember(&mut self, belongings: &Belongings) {
        // While a write's outcome is unknown, the same few states keep recurring.
        if !self.past.iter().rev().take(DEDUP_WINDOW).any(|past| past == belongings) {
            self.past.push_back(belongings.clone());
        }
    }

    /// Checks the reply to the pending request against all earlier replies. Returns the request.
    pub(super) fn handle_reply(&mut self, reply: &Reply) -> Result<Request, String> {
        let request = self.open.take().expect("the user should have a pending request");
        self.judge(self.asked, &request, reply)?;
        Ok(request)
    }

    fn judge(&mut self, number: Index, request: &Request, reply: &Reply) -> CheckOutcome {
        if reply.as_ref().is_err_and(|error| !depends_on_user_data(error)) {
            return Ok(());
        }
        self.apply_late_writes();
        let mut actual = reply.clone();
        let indexes = take(&mut actual);
        let mut expected = Vec::new();
        let mut found = Vec::new();
        for possible in &self.possible {
            let mut next = possible.clone();
            let mut modeled = next.belongings.apply(number, request, created(reply));
            let numbers = take(&mut modeled);
            if modeled == actual && self.indexes.agree(&numbers, &indexes) {
                found.push((next, numbers));
            } else if !expected.contains(&(modeled.clone(), numbers.clone())) {
                expected.push((modeled, numbers));
            }
        }
        if found.is_empty() && self.matches_past_state(number, request, &actual, &indexes) {
            return Ok(());
        }
        require!(
            !found.is_empty(),
            "api/matches-model",
            [],
            "user {} sent {request:?} and received {actual:?} with the indexes {indexes:?}, but earlier responses imply \
             one of {expected:?}. In the expected results, each index is replaced by the number of the user's request \
             that produced it",
            self.names.node
        );
        if is_stale(request) {
            return Ok(());
        }
        if let [(_, numbers)] = &found[..] {
            self.indexes.learn(numbers, &indexes);
        }
        self.possible = found.into_iter().map(|(possible, _)| possible).collect();
        for belongings in self.possible.iter().map(|possible| possible.belongings.clone()).collect::<Vec<_>>() {
            self.remember(&belongings);
        }
        Ok(())
    }

    /// Checks the reply to a stale read that ran concurrently with the pending request. The pending request may already
    /// have taken effect.
    pub(super) fn check_stale_read(&mut self, request: &Request, reply: &Reply) -> CheckOutcome {
        if let Some(open) = self.open.clone() {
            if is_creation(&open) {
                return Ok(());
            }
            for mut possible in self.possible.clone() {
                // The pending request's reply is checked when it arrives.
                let _ = possible.belongings.apply(self.asked, &open, Uuid::nil());
                self.remember(&possible.belongings);
            }
        }
        self.judge(self.asked, request, reply)
    }

    /// Returns how many times the simulated user has abandoned its data and started over with new names.
    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    /// Returns whether the request is a stale read and its reply matches a past state.
    fn matches_past_state(&self, number: Index, request: &Request, actual: &Reply, indexes: &[Index]) -> bool {
        is_stale(request)
            && self.past.iter().rev().any(|past| {
                let mut modeled = past.clone().apply(number, request, Uuid::nil());
                let numbers = take(&mut modeled);
                modeled == *actual && self.indexes.agree(&numbers, indexes)
            })
    }

    /// Returns reads that together cover all of the user's data.
    pub(super) fn all_reads(&self) -> Vec<Request> {
        super::requests::all(&self.names, &self.possible[0].belongings)
    }

    /// Checks a read at the end of the run. The reply must match one of the states that the user's writes may have
    /// produced.
    pub(super) fn has(&mut self, request: &Request, reply: &Reply) -> CheckOutcome {
        self.apply_late_writes();
        let mut actual = reply.clone();
        let indexes = take(&mut actual);
        let is_right = self.possible.iter().any(|possible| {
            let mut modeled = possible.belongings.clone().apply(self.asked, request, Uuid::nil());
            let numbers = take(&mut modeled);
            modeled == actual && self.indexes.agree(&numbers, &indexes)
        });
        require!(
            is_right,
            "api/converges",
            [],
            "the final read by user {} does not match that user's writes: {request:?} returned {actual:?}",
            self.names.node
        );
        Ok(())
    }
}

fn is_stale(request: &Request) -> bool {
    request.read_options().is_some_and(|read| read.consistency == Consistency::Stale)
}

/// Returns whether a request creates an object with a generated ID. The user learns such an ID only from the reply.
fn is_creation(request: &Request) -> bool {
    matches!(request, Request::Session(session::Request::Create(_)) | Request::Prepared(prepared::Request::Create(_)))
}

/// Returns the ID of the object that a request created, or the nil UUID if it created none.
fn created(reply: &Reply) -> Uuid {
    match reply {
        Ok(Response::SessionCreated(id)) => id.0,
        Ok(Response::QueryCreated(id)) => *id,
        _ => Uuid::nil(),
    }
}

/// Returns whether an error is caused by the state of the user's data, such as a missing session. Any other error says
/// nothing about that data: it only means that the request had no effect.
fn depends_on_user_data(error: &Error) -> bool {
    matches!(
        error,
        Error::MissingNodeRegistration
            | Error::MissingServiceRegistration
            | Error::MissingCheckRegistration(_)
            | Error::CriticalCheck(_)
            | Error::InvalidSession(_)
            | Error::NoSuchSession(_)
            | Error::BadQuery(_)
            | Error::NoSuchQuery
    )
}
