//! Checks that a non-voter starts no elections once it has had time to learn that it is not a voter.

use lictor_core::raft::MessageKind;
use lictor_core::rpc::{Body, Envelope};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// A checker that inspects vote requests.
#[derive(Debug)]
pub(crate) struct Elections;

impl Checker for Elections {
    fn handle_message(&mut self, world: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Raft(message) = &envelope.body else { return Ok(()) };
        let MessageKind::Vote { .. } = message.kind else { return Ok(()) };
        let is_voter = world.record.raft.members().is_none_or(|members| members.is_voter(world.plan.peer(server)));
        world.stats.outsiders_campaigns += u64::from(!is_voter);
        require!(
            is_voter || exempts("raft/only-voters-campaign", !world.has_settled()),
            "raft/only-voters-campaign",
            [Server(server), Term(message.term)],
            "the non-voter {} started an election in term {} after all faults had ended",
            name(server),
            message.term
        );
        Ok(())
    }
}
