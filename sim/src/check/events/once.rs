//! Checks that no agent handles a user event twice, whichever workload fired it.

use std::collections::BTreeSet;

use lictor_core::io::Notice;
use lictor_core::time::Instant;
use uuid::Uuid;

use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log;
use crate::world::kernel::World;

/// The checker for repeated events.
#[derive(Debug, Default)]
pub(crate) struct EventsOnce {
    /// The handled events, by host and by the time at which its disk was last empty.
    handled: BTreeSet<(usize, Option<Instant>, Uuid)>,
}

impl Checker for EventsOnce {
    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::UserEvent { name, id } = notice else { return Ok(()) };
        let is_new = self.handled.insert((host, world.hosts[host].started_empty, *id));
        require!(
            is_new,
            "events/delivered-once",
            [Host(host), Subject::name(name)],
            "{} handled the event {id} ({name}) twice",
            event_log::name(host)
        );
        Ok(())
    }
}
