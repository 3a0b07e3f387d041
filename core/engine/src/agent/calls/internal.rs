//! Tracks the calls that the agent itself makes to the cluster. They take the same path as a client's calls.

use std::collections::BTreeMap;

use crate::agent::action::InternalCall;
use crate::api::Reply;
use crate::id::InternalCallId;

/// The internal calls that are waiting for a reply.
#[derive(Debug, Default)]
pub(crate) struct InternalCalls {
    last: InternalCallId,
    open: BTreeMap<InternalCallId, InternalCall>,
    /// The calls that were answered in this batch, with their replies.
    answered: Vec<(InternalCallId, Reply)>,
}

impl InternalCalls {
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Panics unless each call that waits for a reply is in the table of open calls.
    pub(super) fn assert_invariants(&self, is_open: impl Fn(InternalCallId) -> bool) {
        let is_answered = |id| self.answered.iter().any(|(answered, _)| *answered == id);
        for &id in self.open.keys() {
            assert!(is_open(id) || is_answered(id), "an internal call waits for a reply that cannot come");
        }
    }

    /// Registers a new call and returns its ID.
    pub(crate) fn begin(&mut self, call: InternalCall) -> InternalCallId {
        self.last = self.last.next();
        self.open.insert(self.last, call);
        self.last
    }

    /// Removes the calls for which `unwanted` returns true, and returns their IDs. The calls may still take effect.
    pub(crate) fn give_up(&mut self, unwanted: impl Fn(&InternalCall) -> bool) -> Vec<InternalCallId> {
        self.open.extract_if(.., |_, call| unwanted(call)).map(|(id, _)| id).collect()
    }

    /// Returns whether a call fetches a response for the read cache.
    pub(crate) fn is_for_cache(&self, id: InternalCallId) -> bool {
        matches!(self.open.get(&id), Some(InternalCall::Cache(_)))
    }

    /// Returns whether a call asks this datacenter's leader about a token that may be new.
    pub(crate) fn is_for_new_token(&self, id: InternalCallId) -> bool {
        matches!(self.open.get(&id), Some(InternalCall::NewToken(_)))
    }

    /// Queues a reply until the end of the batch.
    pub(crate) fn handle_reply(&mut self, id: InternalCallId, reply: Reply) {
        self.answered.push((id, reply));
    }

    /// Takes the replies that internal calls have received during the current batch of inputs.
    pub(crate) fn take_answered(&mut self) -> Vec<(InternalCallId, Reply)> {
        std::mem::take(&mut self.answered)
    }

    /// Closes an answered call and returns its purpose, or `None` if the call was cancelled.
    pub(crate) fn finish(&mut self, id: InternalCallId) -> Option<InternalCall> {
        self.open.remove(&id)
    }
}
