//! The faults that the simulator can inject into a cluster. Each fault schedules its own end, so any fault can be
//! removed from a plan without leaving the cluster broken.
//!
//! A fault is a type that implements [`Fault`]. The faults in [`kinds`] can be generated from a seed and read from a
//! plan's JSON. You can also schedule custom faults.

pub mod aimed;
mod ambushes;
pub mod catalog;
mod comeback;
pub(crate) mod connections;
pub(crate) mod deletions;
pub mod disks;
mod draw;
pub(crate) mod effect;
mod episodes;
pub(crate) mod feasible;
pub(crate) mod fleet;
pub mod impostors;
pub(crate) mod incidents;
mod last_voter;
pub mod machines;
pub mod members;
pub(crate) mod messages;
pub(crate) mod mistakes;
pub(crate) mod neighbours;
pub mod network;
pub mod newcomers;
pub mod outsiders;
pub(crate) mod rare_choices;
pub mod replacement;
pub mod routine;
pub(crate) mod runaway;
pub(crate) mod spelling;
pub(crate) mod storm;
pub mod strangers;
pub(crate) mod upkeep;

use std::fmt;
use std::sync::Arc;

use lictor_core::rng::Rng;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

pub use crate::world::kernel::fault::{Fault, ScheduledFault, Target};
use crate::world::kernel::zones::{Zone, Zones};
use machines::Crash;
use members::Leave;

pub(crate) use aimed::add_founding_crashes;
pub(crate) use draw::{
    Frame, add_early_crashes, add_recovery, add_replacement, add_taken_name, add_unknown_peers, draw,
};

/// How disruptive a fault schedule is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// There are no faults.
    None,
    /// There are only mild faults, one at a time.
    Mild,
    /// Any faults may occur, and they may overlap.
    Full,
}

impl Severity {
    /// Minimum time between two mild faults, in milliseconds.
    const MILD_GAP_MS: u64 = 10_000;

    /// Returns whether all scheduled faults are crashes or graceful leaves, spaced at least `MILD_GAP_MS` apart.
    pub(crate) fn has_departures_only(faults: &[ScheduledFault]) -> bool {
        let departs = |fault: &ScheduledFault| [Crash::KIND.name, Leave::KIND.name].contains(&fault.fault.name());
        faults.iter().all(departs) && faults.windows(2).all(|two| two[1].at_ms >= two[0].at_ms + Self::MILD_GAP_MS)
    }

    /// Returns the severity of a schedule.
    #[must_use]
    pub fn of(faults: &[ScheduledFault]) -> Self {
        let is_mild = faults.iter().all(|fault| fault.fault.is_mild())
            && faults.windows(2).all(|two| two[1].at_ms >= two[0].at_ms + Self::MILD_GAP_MS);
        match is_mild {
            true if faults.is_empty() => Self::None,
            true => Self::Mild,
            false => Self::Full,
        }
    }
}

/// What a cluster requires in order to recover from a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// The cluster recovers on its own.
    Nothing,
    /// Membership management, by either an operator or the agents of a gossip pool.
    Members,
    /// The `operator` workload.
    Operator,
    /// A gossip pool whose agents manage their own membership.
    Pool,
    /// The fault requires an encrypted gossip pool.
    Encryption,
    /// The cluster needs an operator to recover it manually.
    Recovery,
    /// The fault needs more than one datacenter.
    Datacenters,
}

/// The part of a generated plan that draws a kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrawnBy {
    /// The main fault schedule.
    Schedule,
    /// A generator of its own, which supplements the main schedule of suitable clusters.
    Supplement,
    /// Only particular scenarios, such as `mixed`, `mistakes` or `operations`.
    Scenario,
}

/// A kind of fault. Faults of each kind can be generated from a seed and read from a plan.
#[derive(Debug)]
pub struct Kind {
    /// The fault's key in a plan.
    pub key: &'static str,
    /// The fault's name in [`Stats::faults`](crate::stats::Stats::faults).
    pub name: &'static str,
    /// What a cluster requires in order to recover from the fault.
    pub needs: Needs,
    pub(crate) drawn_by: DrawnBy,
    /// The lines of the fault's description.
    about: &'static [&'static str],
    /// The fault's settings in a plan.
    pub fields: &'static [Field],
    draw: fn(&mut Rng, Frame, Common) -> Arc<dyn Fault>,
    read: fn(Value) -> Result<Arc<dyn Fault>, serde_json::Error>,
}

/// One setting of a fault in a plan.
#[derive(Debug)]
pub struct Field {
    /// The setting's key in a plan.
    pub key: &'static str,
    /// The name of the setting's Rust type.
    of_type: &'static str,
    /// The lines of the setting's description.
    about: &'static [&'static str],
    /// Returns the value to use if a plan omits the setting.
    default: fn() -> Value,
}

/// Randomly generated parameters that most faults share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Common {
    pub(crate) target: Target,
    /// Duration of the fault.
    pub(crate) ms: u64,
    /// Downtime of the affected host.
    pub(crate) down_ms: u64,
}

/// Defines a fault type that can be generated from a seed and read from a plan. Each field is a setting with a default
/// value. `lictor-sim faults` prints the doc comments.
macro_rules! fault {
    (
        $(#[doc = $doc:literal])*
        $name:ident($key:literal, $text:literal, $needs:ident, $drawn_by:ident) {
            $($(#[doc = $field_doc:literal])* $field:ident: $type:ty = $default:expr,)*
        }
    ) => {
        $(#[doc = $doc])*
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        pub struct $name {
            $($(#[doc = $field_doc])* pub $field: $type,)*
        }

        impl $name {
            /// Kind of this fault.
            pub const KIND: $crate::fault::Kind = $crate::fault::Kind {
                key: $key,
                name: $text,
                needs: $crate::fault::Needs::$needs,
                drawn_by: $crate::fault::DrawnBy::$drawn_by,
                about: &[$($doc),*],
                fields: &[$($crate::fault::Field {
                    key: stringify!($field),
                    of_type: stringify!($type),
                    about: &[$($field_doc),*],
                    default: || {
                        let default: $type = $default;
                        serde_json::json!(default)
                    },
                }),*],
                draw: |rng, frame, common| std::sync::Arc::new(Self::draw(rng, frame, common)),
                read: $crate::fault::read::<Self>,
            };

            pub(crate) fn json(&self) -> serde_json::Value {
                serde_json::json!({ $key: self })
            }
        }
    };
}
pub(crate) use fault;

/// Implements the `Fault` methods that are the same for all faults in [`kinds`].
macro_rules! of_kind {
    ($($host:ident)?) => {
        fn name(&self) -> &'static str {
            Self::KIND.name
        }

        fn may_change_members(&self) -> bool {
            Self::KIND.needs != $crate::fault::Needs::Nothing
        }

        fn plan_key(&self) -> &'static str {
            let isolates = $crate::fault::spelling::isolates(&self.json());
            if isolates { $crate::fault::spelling::ISOLATE } else { Self::KIND.key }
        }

        fn logs_itself(&self) -> bool {
            true
        }

        fn to_json(&self) -> serde_json::Value {
            self.json()
        }

        $(fn hosts(&self) -> Vec<usize> {
            self.$host.host().into_iter().collect()
        })?
    };
}
pub(crate) use of_kind;

/// Returns all fault types that can be generated from a seed and read from a plan.
pub fn kinds() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().copied()
}

/// All fault types. Their order determines which faults a seed draws.
const KINDS: &[&Kind] = &[
    &machines::Crash::KIND,
    &machines::PowerCut::KIND,
    &machines::PowerLoss::KIND,
    &machines::Pause::KIND,
    &machines::Stall::KIND,
    &network::Partition::KIND,
    &network::Backlog::KIND,
    &network::Lossy::KIND,
    &network::SlowLink::KIND,
    &disks::SlowDisk::KIND,
    &disks::FullDisk::KIND,
    &machines::Drift::KIND,
    &network::NarrowLink::KIND,
    &disks::SlowFileTasks::KIND,
    &network::Duplication::KIND,
    &disks::FailedSync::KIND,
    &machines::ClockJump::KIND,
    &disks::Wipe::KIND,
    &disks::BitRot::KIND,
    &disks::LostFiles::KIND,
    &disks::LyingSyncs::KIND,
    &disks::ZeroedLog::KIND,
    &members::Move::KIND,
    &members::Decommission::KIND,
    &members::Leave::KIND,
    &impostors::Impostor::KIND,
    &strangers::Stranger::KIND,
    &outsiders::Outsider::KIND,
    &members::Renumber::KIND,
    &disks::LostEnds::KIND,
    &newcomers::TakenName::KIND,
    &aimed::Aimed::KIND,
    &replacement::Replacement::KIND,
    &routine::FullDisks::KIND,
    &routine::Bandwidth::KIND,
    &connections::Reset::KIND,
    &connections::CutFromServers::KIND,
    &mistakes::Emptied::KIND,
    &mistakes::Exchange::KIND,
    &mistakes::RollingReplacement::KIND,
    &mistakes::SecondCluster::KIND,
    &mistakes::SecondFounding::KIND,
    &ambushes::Ambush::KIND,
    &ambushes::Relapse::KIND,
    &ambushes::Handover::KIND,
    &messages::Intercept::KIND,
    &rare_choices::RareChoice::KIND,
    &runaway::Runaway::KIND,
    &upkeep::GracefulRestart::KIND,
    &fleet::Successor::KIND,
    &fleet::Blackout::KIND,
    &fleet::BlockedPort::KIND,
    &fleet::DeadService::KIND,
    &fleet::RotatedToken::KIND,
    &last_voter::LastVoter::KIND,
    &comeback::Comeback::KIND,
    &deletions::DeletedFiles::KIND,
    &deletions::MovedDirectory::KIND,
];

/// The faults whose target can be a zone.
const ZONE_FAULTS: [&str; 14] = [
    "crash",
    "power_cut",
    "graceful_restart",
    "pause",
    "stall",
    "isolate",
    "partition",
    "backlog",
    "slow_link",
    "slow_disk",
    "slow_jobs",
    "full_disk",
    "drift",
    "clock_jump",
];

fn read<F: Fault + DeserializeOwned + 'static>(settings: Value) -> Result<Arc<dyn Fault>, serde_json::Error> {
    Ok(Arc::new(serde_json::from_value::<F>(settings)?))
}

/// Deserializes a fault and its start time. The fault must be listed in [`kinds`].
impl<'de> Deserialize<'de> for ScheduledFault {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct ScheduledFault {
            at_ms: u64,
            #[serde(deserialize_with = "from_json")]
            fault: Arc<dyn Fault>,
        }

        ScheduledFault::deserialize(deserializer).map(|read| Self::from_shared(read.at_ms, read.fault))
    }
}

impl ScheduledFault {
    /// Returns the prerequisite that a cluster must meet to recover from this fault.
    pub(crate) fn needs(&self) -> Needs {
        kinds().find(|kind| kind.name == self.fault.name()).map_or(Needs::Nothing, |kind| kind.needs)
    }

    /// Checks that the zone that the fault targets exists, and that the fault can strike a zone.
    pub(crate) fn check_zone(&self, zones: &Zones) -> Result<(), String> {
        let json = self.fault.to_json();
        let Some((key, settings)) = json.as_object().and_then(|fault| fault.iter().next()) else { return Ok(()) };
        let mut targets =
            settings["cut"].as_object().into_iter().flat_map(|cut| cut.values()).chain([&settings["target"]]);
        let Some(zone) = targets.find_map(|target| Zone::deserialize(target.get("zone")?).ok()) else { return Ok(()) };
        if !ZONE_FAULTS.contains(&key.as_str()) {
            return Err(format!("`{key}` cannot strike a zone: name a host, or use one of {}", ZONE_FAULTS.join(", ")));
        }
        zones.check_target(zone)
    }

    /// Checks that the fault's target hosts exist and that the cluster can recover from the fault.
    pub(crate) fn check(&self, hosts: usize, available: &[Needs]) -> Result<(), String> {
        let at_ms = self.at_ms;
        let name = self.fault.plan_key();
        if !self.needs().are_met(available) {
            return Err(format!("the fault at {at_ms} ms ({name}) requires {}", self.needs()));
        }
        match self.fault.hosts().into_iter().find(|host| *host >= hosts) {
            Some(host) => Err(format!(
                "the fault at {at_ms} ms targets host {host}, but the plan has only {hosts} hosts (numbered from 0)"
            )),
            None => Ok(()),
        }
    }
}

impl Kind {
    /// Fills in the defaults for omitted fields. Fails on a probable typo, meaning that `settings` has both a missing
    /// field and an unknown field.
    fn complete(&self, mut settings: Value) -> Result<Value, String> {
        let Value::Object(given) = &mut settings else { return Ok(settings) };
        let keys: Vec<&str> = self.fields.iter().map(|field| field.key).collect();
        if !keys.iter().all(|key| given.contains_key(*key))
            && let Some(unknown) = given.keys().find(|key| !keys.contains(&key.as_str()))
        {
            return Err(format!("unknown field `{unknown}`: expected one of {}", keys.join(", ")));
        }
        for field in self.fields {
            given.entry(field.key).or_insert_with(field.default);
        }
        Ok(settings)
    }
}

impl Needs {
    pub(crate) fn are_met(self, available: &[Self]) -> bool {
        match self {
            Self::Nothing => true,
            Self::Members => available.contains(&Self::Operator) || available.contains(&Self::Pool),
            Self::Recovery => available.contains(&Self::Operator),
            Self::Operator | Self::Pool | Self::Encryption | Self::Datacenters => available.contains(&self),
        }
    }
}

impl fmt::Display for Needs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "nothing",
            Self::Members => "the `operator` or `registrar` workload",
            Self::Operator | Self::Recovery => "the `operator` workload",
            Self::Pool => "the `registrar` workload",
            Self::Encryption => "an encrypted gossip pool",
            Self::Datacenters => "several datacenters",
        })
    }
}

/// Deserializes a fault from an object with a single entry, which maps the fault's key to its settings.
fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<dyn Fault>, D::Error> {
    let object = serde_json::Map::deserialize(deserializer)?;
    let mut entries = object.into_iter();
    let (Some((key, settings)), None) = (entries.next(), entries.next()) else {
        return Err(D::Error::custom("a fault must be an object with exactly one key, such as {\"crash\": …}"));
    };
    let Some(kind) = kinds().find(|kind| kind.key == key) else {
        let keys: Vec<&str> = kinds().map(|kind| kind.key).collect();
        return Err(D::Error::custom(format!("unknown fault `{key}`: expected one of {}", keys.join(", "))));
    };
    let fault = kind.complete(settings).and_then(|settings| (kind.read)(settings).map_err(|why| why.to_string()));
    fault.map_err(|why| D::Error::custom(format!("{key}: {why}")))
}
