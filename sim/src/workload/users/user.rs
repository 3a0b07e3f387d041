//! One user, who remembers what it was told, and judges each reply by that.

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

/// Most writes of which a user does not know whether they took place. With more, it begins anew under other names.
const MOST_LATE: usize = 2;

/// Most earlier states that a user remembers, any of which a stale read may show. With more, it begins anew, too.
const MOST_PAST: usize = 1_000;

/// Most states in which a user's belongings may be. A late write may fall between any two others, and each reply is judged by all.
const MOST_POSSIBLE: usize = 16;

/// Number of the latest states among which none is remembered twice.
const LATEST: usize = 32;

/// State in which a user's belongings may be.
#[derive(Clone, Debug, PartialEq)]
struct Possible {
    belongings: Belongings,
    /// Writes that may yet take place, with their numbers.
    late: Vec<(Index, Request)>,
}

/// A user.
#[derive(Debug)]
pub(super) struct User {
    number: usize,
    /// How often it has begun anew.
    life: u32,
    names: Names,
    /// Number of its last request in this life.
    asked: Index,
    /// Request that it waits for, where the numbers of requests stand for indexes: see [`Self::addressed`].
    open: Option<Request>,
    possible: Vec<Possible>,
    /// All states so far: a stale read may show any.
    past: VecDeque<Belongings>,
    indexes: Indexes,
}

impl User {
    pub(super) fn new(number: usize, life: u32) -> Self {
        Self {
            number,
            life,
            names: Names::of(number, life),
            asked: Index(0),
            open: None,
            possible: vec![Possible { belongings: Belongings::default(), late: Vec::new() }],
            past: VecDeque::from([Belongings::default()]),
            indexes: Indexes::default(),
        }
    }

    /// Begins anew with other names, and leaves all that it has.
    pub(super) fn begin_anew(&mut self) {
        *self = Self::new(self.number, self.life + 1);
    }

    /// Draws the next request, and returns it as it is to be sent. `None` if the user does not know an index for it.
    pub(super) fn next_request(&mut self, rng: &mut Rng) -> Option<Request> {
        if self.past.len() > MOST_PAST || self.possible.len() > MOST_POSSIBLE {
            self.begin_anew();
        }
        self.asked = self.asked.next();
        let request = draw(rng, &self.names, &self.possible[0].belongings);
        let addressed = self.addressed(&request)?;
        self.open = Some(request);
        Some(addressed)
    }

    /// Learns that the agent was not there to be asked.
    pub(super) fn was_not_heard(&mut self) {
        self.open = None;
    }

    /// Returns a request with indexes in place of the numbers of requests. `None` if the user does not know one.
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

    /// Learns that nobody knows whether the open request took place.
    pub(super) fn doubt(&mut self) {
        let Some(request) = self.open.take().filter(|request| request.read_options().is_none()) else { return };
        let number = self.asked;
        if is_creation(&request) || self.possible.iter().any(|possible| possible.late.len() >= MOST_LATE) {
            // It cannot name what it may have created.
            return self.begin_anew();
        }
        self.indexes.may_be_late(number);
        self.possible.iter_mut().for_each(|possible| possible.late.push((number, request.clone())));
        self.unfold();
    }

    /// Adds the states in which writes that were late have taken place.
    fn unfold(&mut self) {
        let mut at = 0;
        while let Some(possible) = self.possible.get(at).cloned() {
            for late in 0..possible.late.len() {
                let mut next = possible.clone();
                let (number, request) = next.late.remove(late);
                // Whatever it was answered, nobody has heard it.
                let _ = next.belongings.carry_out(number, &request, Uuid::nil());
                if !self.possible.contains(&next) {
                    self.remember(&next.belongings);
                    self.possible.push(next);
                }
            }
            at += 1;
        }
    }

    fn remember(&mut self, belongings: &Belongings) {
        // While it is not known whether a write took place, the same few states take turns.
        if !self.past.iter().rev().take(LATEST).any(|past| past == belongings) {
            self.past.push_back(belongings.clone());
        }
    }

    /// Judges the reply to the open request by all that the user was told before. Returns the request.
    pub(super) fn hear(&mut self, reply: &Reply) -> Result<Request, String> {
        let request = self.open.take().expect("the user should have a pending request");
        self.judge(self.asked, &request, reply)?;
        Ok(request)
    }

    fn judge(&mut self, number: Index, request: &Request, reply: &Reply) -> CheckOutcome {
        if reply.as_ref().is_err_and(|error| !is_about_belongings(error)) {
            return Ok(());
        }
        self.unfold();
        let mut told = reply.clone();
        let indexes = take(&mut told);
        let mut expected = Vec::new();
        let mut found = Vec::new();
        for possible in &self.possible {
            let mut next = possible.clone();
            let mut right = next.belongings.carry_out(number, request, created(reply));
            let numbers = take(&mut right);
            if right == told && self.indexes.agree(&numbers, &indexes) {
                found.push((next, numbers));
            } else if !expected.contains(&(right.clone(), numbers.clone())) {
                expected.push((right, numbers));
            }
        }
        if found.is_empty() && self.was_once(number, request, &told, &indexes) {
            return Ok(());
        }
        require!(
            !found.is_empty(),
            "api/matches-model",
            [],
            "user {} sent {request:?} and received {told:?} with the indexes {indexes:?}, but earlier responses imply \
             one of {expected:?}. In each expected result, the indexes are shown as the numbers of the user's requests",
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

    /// Judges the reply to a stale read beside the open request, which may have taken place already.
    pub(super) fn recall(&mut self, request: &Request, reply: &Reply) -> CheckOutcome {
        if let Some(open) = self.open.clone() {
            if is_creation(&open) {
                return Ok(());
            }
            for mut possible in self.possible.clone() {
                // Its reply is judged when it comes.
                let _ = possible.belongings.carry_out(self.asked, &open, Uuid::nil());
                self.remember(&possible.belongings);
            }
        }
        self.judge(self.asked, request, reply)
    }

    /// Returns how often the user has begun anew.
    pub(super) fn life(&self) -> u32 {
        self.life
    }

    /// Returns whether this is a stale read that shows an earlier state.
    fn was_once(&self, number: Index, request: &Request, told: &Reply, indexes: &[Index]) -> bool {
        is_stale(request)
            && self.past.iter().rev().any(|past| {
                let mut right = past.clone().carry_out(number, request, Uuid::nil());
                let numbers = take(&mut right);
                right == *told && self.indexes.agree(&numbers, indexes)
            })
    }

    /// Returns requests that show all that belongs to the user.
    pub(super) fn questions(&self) -> Vec<Request> {
        super::requests::all(&self.names, &self.possible[0].belongings)
    }

    /// Returns whether a reply shows what the user has.
    pub(super) fn has(&mut self, request: &Request, reply: &Reply) -> CheckOutcome {
        self.unfold();
        let mut told = reply.clone();
        let indexes = take(&mut told);
        let is_right = self.possible.iter().any(|possible| {
            let mut right = possible.belongings.clone().carry_out(self.asked, request, Uuid::nil());
            let numbers = take(&mut right);
            right == told && self.indexes.agree(&numbers, &indexes)
        });
        require!(
            is_right,
            "api/converges",
            [],
            "the final read by user {} does not match that user's writes: {request:?} returned {told:?}",
            self.names.node
        );
        Ok(())
    }
}

fn is_stale(request: &Request) -> bool {
    request.read_options().is_some_and(|read| read.consistency == Consistency::Stale)
}

/// Returns whether a request creates something that is named in the reply alone.
fn is_creation(request: &Request) -> bool {
    matches!(request, Request::Session(session::Request::Create(_)) | Request::Prepared(prepared::Request::Create(_)))
}

/// Returns the ID of what a request has created.
fn created(reply: &Reply) -> Uuid {
    match reply {
        Ok(Response::SessionCreated(id)) => id.0,
        Ok(Response::QueryCreated(id)) => *id,
        _ => Uuid::nil(),
    }
}

/// Returns whether an error tells something of the user's belongings. All others say that nothing was done.
fn is_about_belongings(error: &Error) -> bool {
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
