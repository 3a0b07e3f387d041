//! Checks that no server executes a write from an agent whose protocol is below the floor.

use lictor_core::id::Index;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::fault::strangers::OLD_AGENT_KEY;
use crate::world::kernel::World;

/// The checker for the floor.
#[derive(Debug)]
pub(crate) struct Floor;

impl Checker for Floor {
    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        let model = &world.record.model;
        let mut states = model.states(Index(0), model.applied());
        let executed = states.find(|state| state.keys.contains_key(OLD_AGENT_KEY.as_bytes()));
        let index = executed.map_or_default(|state| state.applied);
        require!(
            executed.is_none(),
            "upgrade/floor-refuses",
            [Entry(index)],
            "log entry {index} is the write of an agent below the floor"
        );
        Ok(())
    }
}
