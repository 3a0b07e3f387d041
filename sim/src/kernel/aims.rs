//! Faults that wait until an agent performs a particular action, such as winning an election.

use std::fmt;
use std::sync::Arc;

use lictor_core::io::{Notice, Output, SnapshotEvent};
use lictor_core::raft::Event;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::World;
use super::fault::Fault;
use crate::event_log::name;

/// An agent action that can trigger a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Moment {
    /// The agent requests votes.
    Campaigns,
    /// The agent has become the leader.
    Leads,
    /// The agent submits a log write to its disk.
    Writes,
    /// The agent has acknowledged a client's write.
    Confirms,
    /// The agent writes a file other than the log, such as a snapshot or a keyring.
    WritesFile,
    /// The agent starts sending a snapshot.
    SendsSnapshot,
    /// The agent has installed a snapshot.
    InstalledSnapshot,
}

impl Moment {
    /// Describes the action for the event log.
    const fn describe(self) -> &'static str {
        match self {
            Self::Campaigns => "requests votes",
            Self::Leads => "has become the leader",
            Self::Writes => "submits a log write to its disk",
            Self::Confirms => "has acknowledged a write",
            Self::WritesFile => "writes a file",
            Self::SendsSnapshot => "starts sending a snapshot",
            Self::InstalledSnapshot => "has installed a snapshot",
        }
    }

    /// Returns the action that an output represents, if any.
    pub(crate) fn of(output: &Output) -> Option<Self> {
        Some(match output {
            Output::Persist(_) => Self::Writes,
            Output::Job(_) => Self::WritesFile,
            Output::Reply { reply: Ok(lictor_core::api::Response::Done(true)), .. } => Self::Confirms,
            Output::Notice(Notice::Raft(Event::Campaigning { .. })) => Self::Campaigns,
            Output::Notice(Notice::Raft(Event::BecameLeader { .. })) => Self::Leads,
            Output::Notice(Notice::Snapshot(SnapshotEvent::Sending { .. })) => Self::SendsSnapshot,
            Output::Notice(Notice::Snapshot(SnapshotEvent::Installed { .. })) => Self::InstalledSnapshot,
            _ => return None,
        })
    }
}

/// A fault that is waiting for its trigger.
pub(crate) struct Aim {
    pub(crate) moment: Moment,
    /// Delay between the trigger and the fault.
    pub(crate) after: Duration,
    /// Builds the fault. The argument is the host whose agent fired the trigger.
    pub(crate) blow_on: Box<dyn FnOnce(usize) -> Arc<dyn Fault> + Send>,
}

impl fmt::Debug for Aim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Aim").field("moment", &self.moment).field("after", &self.after).finish_non_exhaustive()
    }
}

impl World {
    /// Schedules the faults that `moment` triggers.
    pub(super) fn strike_at(&mut self, host: usize, moment: Moment) {
        while let Some(place) = self.aims.iter().position(|aimed| aimed.moment == moment) {
            let aimed = self.aims.swap_remove(place);
            *self.stats.faults.entry("aimed strike triggered").or_default() += 1;
            let blow = (aimed.blow_on)(host);
            self.schedule(
                aimed.after,
                format!("the `aimed` fault is triggered because {} {}", name(host), moment.describe()),
                move |world| blow.begin(world),
            );
        }
    }
}
