//! Faults that wait until an agent performs a particular action, such as winning an election.

use std::fmt;
use std::sync::LazyLock;

use lictor_core::described::described_enum;
use lictor_core::io::{Notice, Output, SnapshotEvent};
use lictor_core::raft::Event;
use lictor_core::reach;
use lictor_core::time::Duration;
use serde::de::Error as _;
use serde::de::value::StrDeserializer;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::host::Host;
use super::rng::{RngExt as _, Stream, stream};
use super::{CheckOutcome, Phase, World};
use crate::world::event_log::name;

/// The visits of a branch from which the seed selects the one that fires [`Trigger::AnyBranch`].
const STRUCK_VISITS: [u32; 6] = [1, 1, 1, 2, 4, 10];

described_enum! {
    /// An agent action that can trigger a fault.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Moment {
        /// An agent requests votes.
        Campaigns,
        /// An agent has become the leader.
        Leads,
        /// An agent starts writing to its raft log.
        Writes,
        /// An agent has acknowledged a client's write request.
        Confirms,
        /// An agent writes a file other than the log, such as a snapshot or a keyring.
        WritesFile,
        /// An agent starts sending a snapshot.
        SendsSnapshot,
        /// An agent has installed a snapshot.
        InstalledSnapshot,
    }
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
            Output::Reply { completion, .. }
                if matches!(completion.reply, Ok(lictor_core::api::Response::Done(true))) =>
            {
                Self::Confirms
            }
            Output::Notice(Notice::Raft(Event::Campaigning { .. })) => Self::Campaigns,
            Output::Notice(Notice::Raft(Event::BecameLeader { .. })) => Self::Leads,
            Output::Notice(Notice::Snapshot(SnapshotEvent::Sending { .. })) => Self::SendsSnapshot,
            Output::Notice(Notice::Snapshot(SnapshotEvent::Installed { .. })) => Self::InstalledSnapshot,
            _ => return None,
        })
    }
}

/// An event that a fault can wait for. A plan names it with a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// An agent starts.
    Start,
    Action(Moment),
    /// An agent takes the branch that has this [coverage mark](reach).
    Mark(&'static str),
    /// An agent takes one of the marked branches that the seed selects. A rare branch is as likely as a frequent one.
    AnyBranch,
}

impl Trigger {
    const START: &str = "starts";
    const ANY_BRANCH: &str = "any_branch";

    /// Returns the trigger for a marked branch.
    ///
    /// # Panics
    /// Panics if no branch has this mark.
    pub(crate) fn mark(name: &'static str) -> Self {
        assert!(Self::branches().contains(&name), "the engine should have the mark `{name}`");
        Self::Mark(name)
    }

    /// Returns the names of the marked branches, without the marks of encodings and of component tests.
    pub(crate) fn branches() -> &'static [&'static str] {
        static BRANCHES: LazyLock<Vec<&str>> = LazyLock::new(|| {
            reach::marks().into_keys().filter(|name| !name.contains("::") && !name.starts_with("component")).collect()
        });
        &BRANCHES
    }
}

impl Serialize for Trigger {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Start => Self::START.serialize(serializer),
            Self::AnyBranch => Self::ANY_BRANCH.serialize(serializer),
            Self::Action(moment) => moment.serialize(serializer),
            Self::Mark(name) => name.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Trigger {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text == Self::START {
            return Ok(Self::Start);
        }
        if text == Self::ANY_BRANCH {
            return Ok(Self::AnyBranch);
        }
        if let Some(name) = reach::marks().into_keys().find(|name| *name == text) {
            return Ok(Self::Mark(name));
        }
        Moment::deserialize(StrDeserializer::<D::Error>::new(&text)).map(Self::Action).map_err(|why| {
            // Extend serde's list of the expected values.
            let others =
                [Self::START, Self::ANY_BRANCH].iter().chain(Self::branches()).map(|name| format!(", `{name}`"));
            D::Error::custom(format!("{why}{}", others.collect::<String>()))
        })
    }
}

/// Injects a fault. The second argument is the host whose agent fired the trigger.
type Strike = Box<dyn FnOnce(&mut World, usize) -> CheckOutcome + Send>;

/// A fault that is waiting for its trigger.
pub(crate) struct Aim {
    pub(crate) trigger: Trigger,
    /// The only host that can fire the trigger, or `None` for all hosts.
    pub(crate) host: Option<usize>,
    /// Delay between the trigger and the fault.
    pub(crate) after: Duration,
    pub(crate) strike: Strike,
    /// The fault's name in plan files, or `None` if the fault has already struck once.
    pub(crate) unfired: Option<&'static str>,
    /// The fault's number in the plan, or `None` if the fault has already struck once.
    pub(crate) fault: Option<usize>,
}

impl Aim {
    fn waits_for(&self, host: usize, trigger: Trigger) -> bool {
        self.trigger == trigger && self.host.is_none_or(|only| only == host)
    }
}

impl fmt::Debug for Aim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Aim").field("trigger", &self.trigger).field("after", &self.after).finish_non_exhaustive()
    }
}

impl World {
    /// Runs the code of a host's agent, and schedules the faults that wait for a branch that the code takes.
    pub(super) fn watch_marks<T>(&mut self, host: usize, work: impl FnOnce(&mut Host) -> T) -> T {
        if !self.aims.iter().any(|aim| matches!(aim.trigger, Trigger::Mark(_) | Trigger::AnyBranch)) {
            return work(&mut self.hosts[host]);
        }
        let (result, marks) = reach::observe(|| work(&mut self.hosts[host]));
        for mark in marks {
            self.aim_at_branch(host, mark);
            self.strike_at(host, Trigger::Mark(mark));
        }
        result
    }

    /// Points one fault that waits for any branch at `mark`, if the seed selects this visit of the branch.
    fn aim_at_branch(&mut self, host: usize, mark: &'static str) {
        let Some(aim) = self.aims.iter_mut().find(|aim| aim.waits_for(host, Trigger::AnyBranch)) else { return };
        let visits = self.branch_visits.entry(mark).or_default();
        *visits += 1;
        if !STRUCK_VISITS.contains(visits) || !Trigger::branches().contains(&mark) {
            return;
        }

        // The choice depends only on the seed and the branch, so that it survives the shrinking of a plan.
        let mut rng = stream(self.plan.seed, Stream::Workload(mark, 0));
        if rng.one_in(2) && rng.pick(&STRUCK_VISITS) == visits {
            aim.trigger = Trigger::Mark(mark);
        }
    }

    /// Schedules the faults that wait for `trigger`.
    pub(super) fn strike_at(&mut self, host: usize, trigger: Trigger) {
        while let Some(place) = self.aims.iter().position(|aim| aim.waits_for(host, trigger)) {
            let Aim { after, strike, unfired, fault, .. } = self.aims.swap_remove(place);
            *self.stats.faults.entry("aimed strike triggered").or_default() += 1;

            let cause = match trigger {
                Trigger::AnyBranch => unreachable!("an agent always takes a particular branch"),
                Trigger::Start => format!("{} has started", name(host)),
                Trigger::Action(moment) => format!("{} {}", name(host), moment.describe()),
                Trigger::Mark(mark) => format!("{} has reached the branch \"{mark}\"", name(host)),
            };
            self.schedule(after, format!("an aimed fault is triggered because {cause}"), move |world| {
                world.acting_fault = fault;
                if world.phase != Phase::Faults {
                    if let Some(key) = unfired {
                        world.skip_exact_fault(key, "the faults ended during its delay");
                    }
                    return Ok(());
                }
                world.disturb_by_fault(None);
                strike(world, host)
            });
        }
    }
}
