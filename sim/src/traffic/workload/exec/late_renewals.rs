//! Renews a session just after the leader has proposed its expiry. Such a renewal may succeed only if a new leader
//! discards that entry, which `check/session_log.rs` verifies.

use std::collections::BTreeSet;

use lictor_core::api::session;
use lictor_core::id::SessionId;
use lictor_core::protocol::Protocol;
use lictor_core::raft::Payload;
use lictor_core::store::Command;

use crate::check::{CheckOutcome, Checker};
use crate::traffic::workload::client::TIMEOUT;
use crate::world::kernel::{Ask, World};

/// An upper bound on the size of a log entry that expires a session. Larger entries are not decoded.
const MAX_EXPIRY_BYTES: usize = 64;

/// The sessions that have had their late renewal. This is a checker because only checkers see each step of an agent.
#[derive(Debug, Default)]
pub(super) struct LateRenewals(BTreeSet<SessionId>);

impl Checker for LateRenewals {
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(raft) = world.agent(host).map(|agent| agent.raft()).filter(|raft| raft.is_leader()) else {
            return Ok(());
        };
        let last = raft.log().get(raft.log().last().index).filter(|entry| entry.index > raft.log().commit());
        if let Some(Payload::Command(bytes)) = last.map(|entry| &entry.payload)
            && bytes.len() <= MAX_EXPIRY_BYTES
            && let Ok(Command::DestroySession { id, expired: true }) = Command::decode(bytes, Protocol::NEWEST)
            && self.0.insert(id)
        {
            world.ask(host, Ask::new(session::Request::Renew { id: id.to_string() }).within(TIMEOUT));
        }
        Ok(())
    }
}
