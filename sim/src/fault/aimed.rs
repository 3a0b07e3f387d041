//! Strikes that wait for their moment. Chance alone hardly ever hits the few microseconds in which a fault does the most harm, so these
//! follow what agents do, and strike then.

use std::sync::Arc;

use lictor_core::io::{Notice, Output, SnapshotEvent};
use lictor_core::raft::Event;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::machines::{Crash, Pause, PowerCut};
use super::network::{Cut, Partition};
use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::check::CheckOutcome;
use crate::event_log::name;
use crate::kernel::World;
use crate::kernel::rng::RngExt as _;

/// Something that an agent does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Moment {
    /// It asks for votes.
    Campaigns,
    /// It has become the leader.
    Leads,
    /// It hands a write to its disk.
    Writes,
    /// It has answered a client that something was done.
    Confirms,
    /// It hands something to its disk beside the log, such as a snapshot or a keyring.
    WritesFile,
    /// It begins to send a snapshot.
    SendsSnapshot,
    /// It has installed a snapshot.
    InstalledSnapshot,
}

/// All moments.
const MOMENTS: [Moment; 7] = [
    Moment::Campaigns,
    Moment::Leads,
    Moment::Writes,
    Moment::Confirms,
    Moment::WritesFile,
    Moment::SendsSnapshot,
    Moment::InstalledSnapshot,
];

impl Moment {
    /// Says what the agent does.
    const fn describe(self) -> &'static str {
        match self {
            Self::Campaigns => "asks for votes",
            Self::Leads => "has become the leader",
            Self::Writes => "hands a write to its disk",
            Self::Confirms => "has confirmed a write",
            Self::WritesFile => "writes a file",
            Self::SendsSnapshot => "begins to send a snapshot",
            Self::InstalledSnapshot => "has installed a snapshot",
        }
    }

    /// Returns the moment that an output shows, if it is one.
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

/// What happens then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Blow {
    /// A crash.
    Crash,
    /// A power cut.
    PowerCut,
    /// A pause.
    Pause,
    /// The host is cut off from all others.
    Isolation,
}

fault! {
    /// An agent is hit when it does something, or shortly after.
    Aimed("aimed", "aimed strike", Nothing) {
        /// What it does.
        moment: Moment = Moment::Leads,
        /// What happens then.
        blow: Blow = Blow::Crash,
        /// Whether the leader is hit, whoever does it.
        hits_leader: bool = false,
        /// Time until the blow falls, in microseconds.
        after_us: u64 = 0,
        /// How long the blow lasts.
        ms: u64 = 1_000,
    }
}

impl Aimed {
    fn draw(rng: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self {
            moment: *rng.pick(&MOMENTS),
            blow: *rng.pick(&[Blow::Crash, Blow::PowerCut, Blow::Pause, Blow::Isolation]),
            hits_leader: rng.one_in(4),
            after_us: *rng.pick(&[0, 10, 300, 5_000]),
            ms: down_ms,
        }
    }

    /// Returns the fault that hits this host.
    fn blow_on(&self, host: usize) -> Arc<dyn Fault> {
        let (target, ms) = (if self.hits_leader { Target::Leader } else { Target::Host(host) }, self.ms);
        match self.blow {
            Blow::Crash => Arc::new(Crash { target, down_ms: ms }),
            Blow::PowerCut => Arc::new(PowerCut { target, down_ms: ms }),
            Blow::Pause => Arc::new(Pause { target, ms }),
            Blow::Isolation => Arc::new(Partition { cut: Cut::Alone(target), ms }),
        }
    }
}

impl Fault for Aimed {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        world.aims.push(self.clone());
        Ok(())
    }
}

impl World {
    /// Has the strikes fall that waited for what an agent does.
    pub(crate) fn strike_at(&mut self, host: usize, moment: Moment) {
        while let Some(place) = self.aims.iter().position(|aimed| aimed.moment == moment) {
            let aimed = self.aims.swap_remove(place);
            *self.stats.faults.entry("blow that fell").or_default() += 1;
            let blow = aimed.blow_on(host);
            self.schedule(
                Duration::from_micros(aimed.after_us),
                format!("a strike falls, as {} {}", name(host), moment.describe()),
                move |world| blow.begin(world),
            );
        }
    }
}
