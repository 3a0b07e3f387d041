//! Checks reads against the committed log. A read must return the state of all its keys at a single index:
//!
//! - A stale read may use any index that the server has reached. The index must not decrease from one stale read to the
//!   next, unless the server restarts.
//! - A default or consistent read must not go back in time. Its index must be at least as high as every index that
//!   clients received before the read began.

use lictor_core::api::{Consistency, Response};
use lictor_core::id::Index;

use super::model::Model;
use crate::violation;
use crate::world::event_log::name;
use crate::world::kernel::history::{Op, entries_of, index_of, read_options};
use crate::world::tally;

/// The indexes that reads have returned so far.
#[derive(Debug)]
pub(crate) struct Reads {
    /// For each server, its process generation and the highest index that it has returned to a stale read.
    reached: Vec<(u64, Index)>,
    /// The highest index that any client has received.
    highest: Index,
}

impl Reads {
    pub(crate) fn new(servers: usize) -> Self {
        Self { reached: vec![(0, Index(0)); servers], highest: Index(0) }
    }

    /// Returns the highest index that any client has received.
    pub(crate) fn highest(&self) -> Index {
        self.highest
    }

    /// Records that a client has received `index` in a response. For key-value operations, call `answered` instead.
    pub(crate) fn learn(&mut self, index: Index) {
        self.highest = self.highest.max(index);
    }

    /// Checks a response to a client.
    pub(crate) fn answered(&mut self, op: &Op, response: &Response, model: &Model) -> Result<(), String> {
        let Some(read) = read_options(&op.request) else { return self.wrote(op, response, model) };
        let Some(entries) = entries_of(response) else {
            return Err(violation!("kv/response-type", [], "unexpected response to a read: {response:?}"));
        };
        let stale = read.consistency == Consistency::Stale;
        tally::checked(if stale { "kv/monotonic-stale-read" } else { "kv/read-is-current" });
        let low = if stale { self.reached_by(op) } else { op.floor };
        let Some(index) = model.find(|key| op.concerns(key), entries, low, model.applied()) else {
            let found = model.find(|key| op.concerns(key), entries, Index(0), model.applied());
            return Err(explain(stale, op, low, found));
        };
        // Track servers only, because a client agent may query a different server each time.
        if let Some(reached) = self.reached.get_mut(op.host).filter(|_| stale) {
            *reached = (op.generation, index);
        }
        let (index_of_read, newest) =
            (index_of(response).unwrap_or_default(), entries.iter().map(|e| e.modify_index).max());
        if index_of_read < newest.unwrap_or(Index(1)) || index_of_read > model.latest().index().max(Index(1)) {
            return Err(violation!(
                "kv/read-index",
                [],
                "a read returned the index {index_of_read}, which is out of range: it must be at least the highest \
                 modify index in the result ({newest:?}) and at most the commit index"
            ));
        }
        if !stale {
            self.highest = self.highest.max(index);
        }
        Ok(())
    }

    fn reached_by(&self, op: &Op) -> Index {
        self.reached
            .get(op.host)
            .filter(|(generation, _)| *generation == op.generation)
            .map_or(Index(0), |(_, index)| *index)
    }

    fn wrote(&mut self, op: &Op, response: &Response, model: &Model) -> Result<(), String> {
        use lictor_core::api::kv::Request;
        let Response::Done(done) = response else {
            return Err(violation!("kv/response-type", [], "unexpected response to a write: {response:?}"));
        };
        let Request::Put { key, value, .. } = &op.request else { return Ok(()) };
        let index = match model.has_repeated_values {
            true => model.first_index_of(key, value, op.floor).filter(|_| *done),
            false => model.first_index_of(key, value, Index(0)),
        };
        match (done, index) {
            (true, Some(index)) => {
                self.highest = self.highest.max(index);
                Ok(())
            }
            (false, None) => Ok(()),
            (true, None) => Err(violation!(
                "kv/acknowledged-is-committed",
                [],
                "a put was acknowledged but is not in the committed log"
            )),
            (false, Some(index)) => Err(violation!(
                "kv/failed-put-has-no-effect",
                [Entry(index)],
                "a put returned false but took effect at index {index}"
            )),
        }
    }
}

fn explain(stale: bool, op: &Op, low: Index, found: Option<Index>) -> String {
    let mode = if stale { "stale" } else { "default or consistent" };
    match found {
        Some(index) if stale => violation!(
            "kv/monotonic-stale-read",
            [Host(op.host)],
            "{} went back in time: a stale read returned the state at index {index} after an earlier read returned \
             index {low}",
            name(op.host)
        ),
        Some(index) => violation!(
            "kv/read-is-current",
            [Host(op.host)],
            "a {mode} read returned the state at index {index}, but clients had already seen index {low} when the read \
             began"
        ),
        None => violation!(
            "kv/read-is-consistent",
            [Host(op.host)],
            "a {mode} read returned a state that never existed at any single index"
        ),
    }
}

#[cfg(test)]
mod tests;
