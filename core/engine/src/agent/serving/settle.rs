//! Applies forwarded writes exactly once.
//!
//! Each attempt to forward a write takes effect at most once (`calls/dedup.rs`). The first forwarding agent gives the
//! attempt an ID, and every server records the result under that ID when it applies the entry. If the outcome gets lost,
//! the agent *settles* the attempt: the leader commits an entry that cancels the ID unless it has a result. The agent
//! then returns the recorded result, or makes a new attempt with a new ID.
//!
//! Cancelling must go through the log, because the first attempt may still be on its way through another server.

use crate::agent::Agent;
use crate::agent::calls::OpenCall;
use crate::agent::calls::tracked::Tracked;
use crate::api::{Error, Reply, Response};
use crate::id::{Index, Ticket};
use crate::peers::layout;
use crate::peers::link::Verdict;
use crate::raft::Entry;
use crate::state::store::Command;
use crate::state::store::results::{Annotation, Outcome};

impl Agent {
    /// Continues with a write whose last reply must not reach the caller.
    pub(super) fn handle_unsettled(&mut self, ticket: Ticket) {
        // Servers treat a repeated call ID as a duplicate, so each attempt needs a new ticket.
        let ticket = self.calls.renumber(ticket);
        let Some(open) = self.calls.current_mut(ticket) else { return };
        let write = open.write.as_mut().expect("only a write with an ID has its reply withheld");
        // If a relaying server also made new attempts, the write could take effect under two IDs.
        assert!(write.is_own(), "only the agent that has assigned an ID settles the write");

        let now = self.cx.now;
        let give_up = open.settle_until.unwrap_or(now);
        let id = write.id;
        let was_settling = write.is_settling;
        if was_settling {
            open.call.datacenter.clone_from(&write.datacenter);
        }

        // If a server does not support the settlement, the original attempt may still have taken effect.
        let verdict = write.verdict.take();
        let had_no_effect = verdict == Some(Verdict::NotApplied) || (verdict.is_some() && !was_settling);
        if had_no_effect {
            open.write = None;
            self.calls.write_ids.release(id);
            return match verdict {
                _ if give_up <= now => self.calls.reply(ticket, Err(Error::NoLeader)),
                Some(Verdict::Unsupported) => self.hold(ticket),
                _ => self.restart(ticket),
            };
        }

        if give_up <= now {
            let call = open.call.clone();
            let error = match write.commit_failure.take() {
                // The original attempt may be in the log, whatever happened to the settlement.
                Some(cause) => Error::CannotCommit { cause: *cause, is_in_log: true },
                None => self.lost_contact(&call),
            };
            return self.calls.conclude(ticket, Verdict::Final, Err(error));
        }

        lictor_base::reached!("an agent asks for the outcome of a forwarded write");
        write.is_settling = true;
        write.datacenter.clone_from(&open.call.datacenter);
        open.leader_deadline = give_up;
        // Pause between settlements, so that a server that fails at once does not cause a busy loop.
        if was_settling { self.hold(ticket) } else { self.advance(ticket) }
    }

    /// Updates the record of results after the entry at `index` has been applied with this reply.
    pub(in crate::agent) fn record_result(
        &mut self,
        index: Index,
        note: Annotation,
        reply: &Reply,
        has_discarded: bool,
    ) {
        self.store.results.apply(index, note, reply, has_discarded);
        if let Annotation::Settle(id) = note {
            self.calls.settling.remove(&id);
        }
    }

    /// Answers a call whose entry has been applied with this reply.
    pub(in crate::agent) fn answer_applied(&mut self, ticket: Ticket, reply: Reply, has_discarded: bool) {
        let Some(OpenCall { write: Some(Tracked { id, is_settling: true, .. }), call, .. }) = self.calls.get(ticket)
        else {
            let reply = self.present(ticket, reply, has_discarded);
            return self.calls.reply(ticket, reply);
        };

        // The entry was a settlement, so its own reply is meaningless. The caller gets the original write's result.
        let (reply, has_discarded) = match self.store.results.outcome(*id) {
            Some(Outcome::Cancelled) if call.datacenter.is_none() && self.may_have_gone_to_primary(call) => {
                self.direct_to_primary(ticket);
                return self.restart(ticket);
            }
            Some(Outcome::Cancelled) => {
                lictor_base::reached!("a lost write is cancelled");
                return self.calls.conclude(ticket, Verdict::NotApplied, Err(Error::NoLeader));
            }
            Some(Outcome::Done) => (Ok(Response::Done(true)), false),
            Some(Outcome::Replied { reply, has_discarded_history }) => {
                (layout::decode_reply(reply).unwrap_or(Err(Error::LeadershipLost)), *has_discarded_history)
            }
            Some(Outcome::Unknown) | None => (Err(Error::LeadershipLost), false),
        };

        lictor_base::reached!("a write gets its recorded result");
        let reply = self.present(ticket, reply, has_discarded);
        self.calls.conclude(ticket, Verdict::Final, reply);
    }

    /// Adapts the store's reply to the caller.
    fn present(&self, ticket: Ticket, reply: Reply, has_discarded: bool) -> Reply {
        let reply = match reply {
            Ok(Response::Enrollment(answer)) => Ok(self.complete_join_token(ticket, *answer).into()),
            reply => self.redact(ticket, reply),
        };
        if has_discarded { reply.map(|response| self.report_discarded_history(ticket, response)) } else { reply }
    }

    /// Proposes the expiry of old results if it is due. If the proposal is lost, the next one covers them.
    pub(in crate::agent) fn expire_results(&mut self) {
        if self.raft.is_leader()
            && let Some(up_to) = self.leadership.result_expiry.poll(self.cx.now, &self.store)
        {
            let bytes = Annotation::Expire(up_to).prepend_to(&Command::NOTHING.encode().0);
            if self.claim_space(Entry::size_of(&bytes)).is_ok() {
                self.propose_entry(bytes);
            }
        }
    }
}
