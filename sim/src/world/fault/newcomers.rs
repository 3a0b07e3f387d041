//! A fault in which a new cluster claims the name of an existing datacenter.

use lictor_core::rng::Rng;

use super::{Common, Fault, Frame, fault, of_kind};
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::{World, log_fault};

fault! {
    /// A new server forms a separate cluster under the name of an existing datacenter, and joins the WAN gossip pool,
    /// which connects the servers of all datacenters. The new server keeps running until the run ends. The run fails if
    /// another server sends the new server a request that is meant for the existing datacenter.
    TakenName("taken_name", "taken name", Datacenters, Supplement) {
        /// The datacenter whose name the new server uses.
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
        log_fault!(
            world,
            [],
            0,
            "a new cluster is about to claim the name of the existing datacenter {}",
            datacenter_name(self.datacenter)
        );
        if let Some(remote) = world.remote_mut() {
            remote.taken_name = Some(self.datacenter);
        }
        Ok(())
    }
}
