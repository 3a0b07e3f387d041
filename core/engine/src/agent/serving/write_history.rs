//! Serves writes to key history, and stamps other writes with their time and author.

use std::ops::ControlFlow;

use crate::agent::Agent;
use crate::api::history::{Answer, Request, Scope};
use crate::api::{self, ReadMeta, Reply, Response};
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::{Command, history};

impl Agent {
    /// Converts an authorized history write into its command, or returns the reply if no command is needed.
    pub(super) fn history_command(&self, request: &Request, authority: &Authority) -> ControlFlow<Reply, Command> {
        let command = match request.clone() {
            Request::Enable { prefix, settings } => history::Command::Enable { prefix, settings },
            Request::Disable { prefix } => history::Command::Disable { prefix },
            Request::Purge { scope, delete, cas } => history::Command::Purge { scope, delete, cas },
            Request::Rollback { scope, to, cas } if authority.may_manage() || matches!(scope, Scope::Key(_)) => {
                history::Command::Rollback { scope, to, cas, judged_at: None }
            }
            Request::Rollback { scope, to, cas } => {
                let verdict = match self.store.plan_rollback(&scope, to, cas, None) {
                    Ok(Some(steps)) if !steps.is_empty() => authorize::check_rollback(authority, &steps),
                    // A rollback without effect needs no write access, so keep it out of the log.
                    plan => {
                        return ControlFlow::Break(plan.map(|steps| self.store.rollback_response(steps.as_deref())));
                    }
                };
                if let Err(error) = verdict {
                    return ControlFlow::Break(Err(error));
                }
                history::Command::Rollback { scope, to, cas, judged_at: Some(self.store.visible_index()) }
            }
            read => unreachable!("{read:?} is not a write request"),
        };
        let mut command = command.into();
        if self.leadership.is_stamping() {
            command = self.stamp(command, Some(authority));
        }
        ControlFlow::Continue(command)
    }

    /// Wraps the proposal of a command that enables key history. `propose` either appends the command to the log or
    /// rejects the call. If the command is appended, the leader starts adding a timestamp and an author to later
    /// writes.
    pub(super) fn enabling_history(&mut self, propose: impl FnOnce(&mut Self)) {
        let last = self.raft.log().last().index;
        propose(self);
        let appended = self.raft.log().last().index;
        if appended > last {
            self.leadership.note_history_enabled(appended);
        }
    }

    /// Stamps a command with the current time and the accessor ID of the caller's token. Commands that cannot change
    /// keys are not stamped.
    pub(in crate::agent) fn stamp(&self, command: Command, caller: Option<&Authority>) -> Command {
        let accessor = caller.and_then(Authority::holder).map(|holder| holder.accessor);
        command.stamped(self.cx.config.time_of_day(self.cx.now), accessor)
    }

    /// Warns the operator if the last command changed so many keys that history was discarded. Returns whether it did.
    pub(in crate::agent) fn warn_of_discarded_history(&mut self) -> bool {
        let Some(prefixes) = self.store.take_discarded_history() else { return false };
        for prefix in prefixes {
            self.cx.warn_of_discarded_history(prefix, self.store.visible_index());
        }
        true
    }

    /// Converts the response to a write of keys into one that also reports the loss of history.
    #[cold]
    pub(in crate::agent) fn report_discarded_history(&self, ticket: Ticket, response: Response) -> Response {
        let open = self.calls.get(ticket);
        let outcome = match (open.map(|open| &open.call.request), response) {
            (Some(api::Request::Kv(_) | api::Request::History(_)), Response::Done(true)) => None,
            (Some(_), Response::Txn(outcome)) => Some(outcome),
            (_, response) => return response,
        };
        Answer::Discarded { outcome }
            .into_response(ReadMeta { index: self.store.visible_index(), ..ReadMeta::default() })
    }
}
