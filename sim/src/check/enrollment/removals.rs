//! Checks that no machine is deleted without a reason:
//!
//! - The cluster's clock never runs ahead of the simulated time, however the wall clocks jump.
//! - Only an operator's request deletes a machine by its name.
//! - The end of a CA rotation deletes no live member.

use std::collections::BTreeSet;

use lictor_core::api::enrollment::{Request, Step as RotationStep};
use lictor_core::api::{self, agent};
use lictor_core::gossip::Status;
use lictor_core::id::Index;
use lictor_core::store::enrollment::Command;
use lictor_core::time::Instant;
use lictor_model::Step;
use lictor_model::enrollment::Tables;

use super::change_in;
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// The factor by which a drifting monotonic clock may be fast.
const MAX_RATE: u32 = 2;

/// The checker of deletions.
#[derive(Debug, Default)]
pub(super) struct Removals {
    /// The last log entry that has been checked.
    checked: Index,
    /// The names that operators have asked to delete.
    pruned: BTreeSet<String>,
}

impl Removals {
    fn check_entry(&self, world: &World, step: &Step) -> CheckOutcome {
        let index = step.state.applied;
        let tables_at = |index| world.record.model.at(index).enrollment.as_ref();
        let (Some(change), Some(first), Some(before), Some(after)) =
            (change_in(step), tables_at(Index(1)), tables_at(Index(index.0 - 1)), tables_at(index))
        else {
            return Ok(());
        };
        match change {
            Command::Tick { .. } => {
                let counted = after.clock - first.clock;
                let passed = world.now().since(Instant::ZERO);
                require!(
                    counted <= passed * MAX_RATE,
                    "enrollment/clock-ignores-jumps",
                    [Entry(index)],
                    "the cluster's clock has advanced by {counted:?} within {passed:?}"
                );
            }
            Command::DeleteMachine(name) => require!(
                self.pruned.contains(name),
                "enrollment/deleted-on-request",
                [Entry(index)],
                "entry {index} deletes the machine {name}, which nobody has pruned"
            ),
            Command::Rotate { step: RotationStep::Retire, .. } => check_live_members_stay(world, before, after)?,
            _ => {}
        }
        Ok(())
    }
}

fn check_live_members_stay(world: &World, before: &Tables, after: &Tables) -> CheckOutcome {
    let leader = world.leader().and_then(|host| world.agent(host));
    let Some(leader) = leader.filter(|_| !exempts("enrollment/rotation-keeps-live", !world.is_calm_since(world.now())))
    else {
        return Ok(());
    };
    for name in before.machines.values().map(|machine| &machine.name) {
        let is_alive = leader.gossip().member(name).is_some_and(|member| member.status() == Status::Alive);
        require!(
            !is_alive || after.machine(name).is_some(),
            "enrollment/rotation-keeps-live",
            [],
            "the end of a CA rotation has deleted the live member {name}"
        );
    }
    Ok(())
}

impl Checker for Removals {
    fn handle_request(&mut self, _: &mut World, _: usize, request: &api::Request) -> CheckOutcome {
        if let api::Request::Agent(agent::Request::ForceLeave { node, prune: true }) = request {
            self.pruned.insert(node.clone());
        } else if let api::Request::Enrollment(request) = request
            && let Request::DeleteMachine { name } = &**request
        {
            self.pruned.insert(name.clone());
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        let model = &world.record.model;
        let checked = std::mem::replace(&mut self.checked, model.applied());
        model.steps(checked, model.applied()).iter().try_for_each(|step| self.check_entry(world, step))
    }
}
