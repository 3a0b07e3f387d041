//! Newcomers among datacenters.

use lictor_core::rng::Rng;

use super::{Common, Fault, Frame, fault, of_kind};
use crate::kernel::CheckOutcome;
use crate::kernel::abroad::datacenter_name;
use crate::kernel::{World, log_fault};

fault! {
    /// A server starts under the name of a datacenter that all others know, leads a cluster of its own, and joins the pool of all
    /// datacenters' servers. It stays, and nobody may call it.
    TakenName("taken_name", "taken name", Datacenters) {
        /// Number of the datacenter whose name it takes.
        datacenter: usize = 0,
    }
}

impl TakenName {
    pub(super) fn draw(rng: &mut Rng, _: Frame, _: Common) -> Self {
        Self { datacenter: rng.below(2) as usize }
    }
}

impl Fault for TakenName {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        log_fault!(world, [], 0, "a newcomer is going to take the name {}", datacenter_name(self.datacenter));
        if let Some(abroad) = world.abroad_mut() {
            abroad.taken_name = Some(self.datacenter);
        }
        Ok(())
    }
}
