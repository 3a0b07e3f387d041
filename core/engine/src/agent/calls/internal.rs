//! Calls that the agent itself makes on its cluster: like any client's, with itself as the caller.

use std::collections::BTreeMap;

use crate::agent::action::InternalCall;
use crate::api::Reply;
use crate::id::InternalCallId;

/// The internal calls without a reply yet.
#[derive(Debug, Default)]
pub(crate) struct InternalCalls {
    last: InternalCallId,
    open: BTreeMap<InternalCallId, InternalCall>,
    /// Those that were answered in this batch.
    answered: Vec<(InternalCallId, Reply)>,
}

impl InternalCalls {
    /// Gives a call its number.
    pub(crate) fn begin(&mut self, call: InternalCall) -> InternalCallId {
        self.last = self.last.next();
        self.open.insert(self.last, call);
        self.last
    }

    /// Forgets the calls that are as `unwanted`, and returns their numbers. What they ask for may still happen.
    pub(crate) fn give_up(&mut self, unwanted: impl Fn(&InternalCall) -> bool) -> Vec<InternalCallId> {
        self.open.extract_if(.., |_, call| unwanted(call)).map(|(id, _)| id).collect()
    }

    /// Returns whether a call fetches a response for the cache of reads.
    pub(crate) fn is_for_cache(&self, id: InternalCallId) -> bool {
        matches!(self.open.get(&id), Some(InternalCall::Cache(_)))
    }

    /// Queues a reply until the end of the batch.
    pub(crate) fn handle_reply(&mut self, id: InternalCallId, reply: Reply) {
        self.answered.push((id, reply));
    }

    /// Takes out the replies of this batch.
    pub(crate) fn take_answered(&mut self) -> Vec<(InternalCallId, Reply)> {
        std::mem::take(&mut self.answered)
    }

    /// Closes a call that was answered, unless it was given up.
    pub(crate) fn finish(&mut self, id: InternalCallId) -> Option<InternalCall> {
        self.open.remove(&id)
    }
}
