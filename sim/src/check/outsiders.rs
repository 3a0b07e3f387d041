//! Checks that an [outsider](crate::fault::outsiders) neither joins the cluster nor gets an answer nor writes.

use lictor_core::id::Index;
use lictor_core::rpc::Envelope;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::outsiders::{OUTSIDER, OUTSIDER_ID};
use crate::world::kernel::World;

const RULE: &str = "access/outsider-ignored";

/// The checker for outsiders.
#[derive(Debug)]
pub(crate) struct Outsiders;

impl Checker for Outsiders {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else { return Ok(()) };
        let is_accepted = agent.gossip().member(OUTSIDER).is_some() || agent.raft().leader() == Some(OUTSIDER_ID);
        require!(!is_accepted, RULE, [Host(host)], "{} has accepted an outsider as a member or leader", name(host));
        Ok(())
    }

    fn handle_message(&mut self, _: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        require!(envelope.to != OUTSIDER_ID, RULE, [Server(server)], "{} has answered an outsider", name(server));
        Ok(())
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        let model = &world.record.model;
        let has_written =
            model.states(Index(0), model.applied()).any(|state| state.keys.contains_key(OUTSIDER.as_bytes()));
        require!(!has_written, RULE, [], "the log has the write of an outsider");
        Ok(())
    }
}
