//! Faults of a cluster. Each carries its own end, so that any of them can be removed from a plan without leaving
//! something broken.
//!
//! A fault is a type that implements [`Fault`]. Those of [`KINDS`] can be drawn from a seed and read from a plan's JSON. A
//! program may schedule others, too.

pub mod aimed;
pub mod catalog;
pub mod disks;
mod draw;
pub mod impostors;
pub mod machines;
pub mod members;
pub mod network;
pub mod newcomers;
pub mod replacement;
pub mod routine;
pub mod strangers;

use std::fmt;
use std::sync::Arc;

use lictor_core::rng::Rng;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

pub use crate::kernel::fault::{Fault, ScheduledFault, Target};
use machines::Crash;
use members::Leave;

pub(crate) use draw::{Frame, add_early_crashes, add_recovery, add_replacement, add_strangers, add_taken_name, draw};

/// What a schedule of faults asks of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing.
    None,
    /// Only mild faults, one after the other.
    Mild,
    /// Anything.
    Full,
}

impl Severity {
    /// Least time between two mild faults, in milliseconds.
    const MILD_GAP_MS: u64 = 10_000;

    /// Returns whether faults only make agents come and go, one after the other.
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

/// What a cluster needs to recover from a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing.
    Nothing,
    /// Someone who adds and removes members: an operator, or the agents of a pool.
    Members,
    /// An operator.
    Operator,
    /// A pool of agents.
    Pool,
    /// A pool with a gossip key. Such faults are drawn apart from the others.
    Encryption,
    /// An operator who recovers the cluster by hand. These are drawn apart, too.
    Recovery,
    /// Other datacenters. These are drawn apart, too.
    Datacenters,
}

/// Kind of a fault that can be drawn and read.
#[derive(Debug)]
pub struct Kind {
    /// Key in a plan.
    pub key: &'static str,
    /// Name in summaries.
    pub name: &'static str,
    /// What a cluster needs to recover from it.
    pub needs: Needs,
    /// Description, line by line.
    about: &'static [&'static str],
    /// Its settings in a plan.
    pub fields: &'static [Field],
    draw: fn(&mut Rng, Frame, Common) -> Arc<dyn Fault>,
    read: fn(Value) -> Result<Arc<dyn Fault>, serde_json::Error>,
}

/// Setting of a fault in a plan.
#[derive(Debug)]
pub struct Field {
    /// Key in a plan.
    pub key: &'static str,
    /// Name of its type.
    of_type: &'static str,
    /// Description, line by line.
    about: &'static [&'static str],
    /// Value in a plan that leaves it out.
    default: fn() -> Value,
}

/// What most faults have in common, as drawn from a seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Common {
    pub(crate) target: Target,
    /// Duration.
    pub(crate) ms: u64,
    /// Downtime of a machine.
    pub(crate) down_ms: u64,
}

/// Defines the type of a fault that can be drawn and read: its fields are its settings in a plan, each with its default. The comments
/// are what `lictor-sim faults` prints.
macro_rules! fault {
    (
        $(#[doc = $doc:literal])*
        $name:ident($key:literal, $text:literal, $needs:ident) {
            $($(#[doc = $field_doc:literal])* $field:ident: $type:ty = $default:expr,)+
        }
    ) => {
        $(#[doc = $doc])*
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        pub struct $name {
            $($(#[doc = $field_doc])* pub $field: $type,)+
        }

        impl $name {
            /// Kind of this fault.
            pub const KIND: $crate::fault::Kind = $crate::fault::Kind {
                key: $key,
                name: $text,
                needs: $crate::fault::Needs::$needs,
                about: &[$($doc),*],
                fields: &[$($crate::fault::Field {
                    key: stringify!($field),
                    of_type: stringify!($type),
                    about: &[$($field_doc),*],
                    default: || {
                        let default: $type = $default;
                        serde_json::json!(default)
                    },
                }),+],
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

/// Defines what all faults of [`KINDS`] say of themselves in the same way.
macro_rules! of_kind {
    ($($host:ident)?) => {
        fn name(&self) -> &'static str {
            Self::KIND.name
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

/// All kinds of faults that can be drawn and read.
pub const KINDS: [&Kind; 34] = [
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
    &members::Renumber::KIND,
    &disks::LostEnds::KIND,
    &newcomers::TakenName::KIND,
    &aimed::Aimed::KIND,
    &replacement::Replacement::KIND,
    &routine::FullDisks::KIND,
    &routine::Bandwidth::KIND,
];

fn read<F: Fault + DeserializeOwned + 'static>(settings: Value) -> Result<Arc<dyn Fault>, serde_json::Error> {
    Ok(Arc::new(serde_json::from_value::<F>(settings)?))
}

/// Reads a fault of [`KINDS`] with its start time.
impl<'de> Deserialize<'de> for ScheduledFault {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct ScheduledFault {
            at_ms: u64,
            #[serde(deserialize_with = "from_json")]
            fault: Arc<dyn Fault>,
        }

        ScheduledFault::deserialize(deserializer).map(|read| Self { at_ms: read.at_ms, fault: read.fault })
    }
}

impl ScheduledFault {
    /// Returns what a cluster needs to recover from the fault.
    pub(crate) fn needs(&self) -> Needs {
        KINDS.iter().find(|kind| kind.name == self.fault.name()).map_or(Needs::Nothing, |kind| kind.needs)
    }

    /// Checks that all hosts which the fault names exist, and that the cluster has what it needs to recover from it.
    pub(crate) fn check(&self, hosts: usize, available: &[Needs]) -> Result<(), String> {
        let (at_ms, name) = (self.at_ms, self.fault.name());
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
    /// Adds the defaults of all fields that settings leave out. A field that is not known is then taken for a misspelt one.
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

    /// Returns whether such faults are drawn apart from the others.
    fn is_apart(&self) -> bool {
        matches!(self.needs, Needs::Encryption | Needs::Recovery | Needs::Datacenters)
            || self.key == replacement::Replacement::KIND.key
            || self.is_routine()
    }

    /// Returns whether only the scenario `operations` draws such faults.
    pub(crate) fn is_routine(&self) -> bool {
        [routine::FullDisks::KIND.key, routine::Bandwidth::KIND.key].contains(&self.key)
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

/// Reads a fault as an object with one entry: the key of its kind, and its settings.
fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<dyn Fault>, D::Error> {
    let object = serde_json::Map::deserialize(deserializer)?;
    let mut entries = object.into_iter();
    let (Some((key, settings)), None) = (entries.next(), entries.next()) else {
        return Err(D::Error::custom("a fault must be an object with exactly one key, such as {\"crash\": …}"));
    };
    let Some(kind) = KINDS.iter().find(|kind| kind.key == key) else {
        let keys: Vec<&str> = KINDS.iter().map(|kind| kind.key).collect();
        return Err(D::Error::custom(format!("unknown fault `{key}`: expected one of {}", keys.join(", "))));
    };
    let fault = kind.complete(settings).and_then(|settings| (kind.read)(settings).map_err(|why| why.to_string()));
    fault.map_err(|why| D::Error::custom(format!("{key}: {why}")))
}
