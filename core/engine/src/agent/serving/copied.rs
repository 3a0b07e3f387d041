//! Serves reads on a client agent by connecting the open calls to the copies in `agent/copies/`.

use crate::agent::Agent;
use crate::agent::calls::{Caller, OpenCall, Stage};
use crate::agent::copies::{self, Lookup, Outcome};
use crate::api::Response;
use crate::api::audit::Attribution;
use crate::id::{Index, Ticket};

impl Agent {
    /// Returns whether this client agent tries to answer a call from a copy.
    pub(super) fn uses_copy(&self, ticket: Ticket, open: &OpenCall) -> bool {
        let is_for_client = || match open.caller {
            Caller::Client(_) => true,
            Caller::Internal(id) => self.calls.internal.is_for_cache(id),
            Caller::Peer { .. } => false,
        };
        if !copies::can_answer(&open.call.request) {
            return false;
        }
        let may_start = || self.copies.may_serve(&self.cx, &open.call) && is_for_client();
        !open.skips_copy && (self.copies.has_call(ticket) || may_start())
    }

    /// Answers a call from a copy, or lets it wait. Returns `true` if the caller must forward the call instead.
    pub(super) fn serve_from_copy(&mut self, ticket: Ticket) -> bool {
        assert!(!self.cx.config.server, "a server reads from its store, and keeps no copies");

        // A key gets a copy only with its second watcher, because a copy saves nothing for a single one.
        let until = self.block_until(ticket);
        let new_query = self.calls.get(ticket).filter(|_| until.is_some() && !self.copies.has_call(ticket));
        let digest = new_query.and_then(|open| copies::key_digest(&self.cx, &open.call));
        let has_equal_watch = digest.is_some_and(|digest| self.calls.key_watches(digest).next().is_some());

        let Some(open) = self.calls.current_mut(ticket) else { return false };
        let lookup =
            Lookup { ticket, call: &open.call, refinement: open.refinement.as_deref(), until, has_equal_watch };
        match self.copies.look_up(&self.cx, lookup) {
            Outcome::Reply(reply, accessor) => {
                lictor_base::reached!("a client agent answers from a copy");
                let caller = open.caller;
                self.calls.audited.entry(caller).and_modify(|it| it.update(Attribution { accessor, record: None }));
                self.calls.reply(ticket, reply);
            }
            Outcome::Wait(deadline) => self.calls.enter(ticket, Stage::Copying, deadline),
            outcome @ (Outcome::Forward | Outcome::ForwardAtOnce) => {
                if matches!(outcome, Outcome::ForwardAtOnce) {
                    open.call.request.read_options_mut().into_iter().for_each(|read| read.index = Index(0));
                    open.block_until = None;
                }
                // Otherwise the restarted call would come back here.
                open.skips_copy = true;
                if let Some(digest) = digest {
                    self.calls.add_key_watch(digest, ticket);
                }
                return true;
            }
        }
        false
    }

    /// Counts a server's response to a read that a copy could have answered, so that repeated reads get a copy.
    pub(super) fn note_forwarded_read(&mut self, ticket: Ticket, response: &Response) {
        if let Some(open) = self.calls.get(ticket).filter(|open| open.skips_copy) {
            self.copies.note_forwarded(&self.cx, &open.call, response.rows().unwrap_or_default());
        }
    }
}
