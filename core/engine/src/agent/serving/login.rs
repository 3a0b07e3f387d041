//! The step for a write that concerns auth methods. [`crate::agent::login`] makes the decisions.

use bytes::Bytes;

use crate::agent::Agent;
use crate::agent::calls::{OpenCall, Stage};
use crate::agent::login::Stop;
use crate::api::{Request, acl};
use crate::id::Ticket;
use crate::protocol::Protocol;
use crate::state::store::Command;
use crate::state::store::acl::Stamp;

impl Agent {
    /// Proposes the command for an authorized [`acl::AuthChange`], or has the call wait for keys.
    pub(super) fn serve_auth(&mut self, ticket: Ticket) {
        let Some(OpenCall { call, opened, .. }) = self.calls.get(ticket) else { return };
        let Request::Acl(acl::Request::Auth(change)) = &call.request else { return };
        if self.store.protocol() < Protocol::V10 {
            return self.calls.reply(ticket, Err(self.not_yet(Protocol::V10)));
        }
        let stamp = Stamp::new(self.rng.uuid(), self.cx.config.time_of_day(self.cx.now));
        match self.logins.prepare(&mut self.cx, &self.store, (change, *opened), stamp) {
            Ok(command) => self.append(ticket, &Command::Acl(command)),
            Err(Stop::Refuse(error)) => self.calls.reply(ticket, Err(error)),
            Err(Stop::AwaitKeys(until)) => self.calls.enter(ticket, Stage::FetchingKeys, Some(until)),
        }
    }

    /// Handles the answer to a fetch, and restarts the calls that wait for keys.
    pub(in crate::agent) fn handle_fetched(&mut self, id: u64, body: Result<Bytes, String>) {
        if self.logins.handle_fetched(&mut self.cx, id, body) {
            for ticket in self.calls.in_stage(|open| open.stage == Stage::FetchingKeys) {
                self.restart(ticket);
            }
        }
    }
}
