//! The faults of a plan, and their spelling in a file.

use std::fmt;
use std::time::Duration;

use lictor_core::duration;
use lictor_sim::fault::network::Cut;
use lictor_sim::fault::{Target, kinds};
use lictor_sim::shared::{Node, read_fault, read_target};
use serde::Deserialize;
use serde_json::{Value, json};

/// The faults that `lictor-sim` has too, and parses for this program.
const SHARED: [&str; 9] =
    ["crash", "power_cut", "power_loss", "pause", "isolate", "partition", "weather", "full_disk", "graceful_restart"];

type Constructor = fn(Target) -> Kind;

/// The faults that only this program has.
const OWN: [(&str, Constructor); 5] = [
    ("stop", Kind::Stop),
    ("reload", Kind::Reload),
    ("short_io", Kind::ShortIo),
    ("delete_files", Kind::DeleteFiles),
    ("delete_directory", Kind::DeleteDirectory),
];

/// The defaults of `at` and `for`, as in `lictor-sim`.
const DEFAULT_AT: Duration = Duration::from_secs(2);
const DEFAULT_LENGTH: Duration = Duration::from_secs(1);

/// The longest duration in a plan.
const MAX_DURATION: Duration = Duration::from_hours(24);

/// A fault and its time.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Fault {
    pub(crate) at: Duration,
    /// How long the fault lasts, or how long its agent stays down.
    pub(crate) length: Duration,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Kind {
    /// SIGKILL.
    Crash(Target),
    PowerCut(Target),
    /// A power cut of all agents.
    PowerLoss,
    Pause(Target),
    Partition(Cut),
    /// The loss of this many packets per million.
    Weather(u32),
    FullDisk(Target),
    /// `systemctl restart`, which hands the sockets over.
    GracefulRestart(Target),
    /// SIGTERM.
    Stop(Target),
    /// SIGHUP, after a change of the configuration.
    Reload(Target),
    /// Reads and writes that transfer only some of their bytes.
    ShortIo(Target),
    /// The deletion of a running server's log or snapshots.
    DeleteFiles(Target),
    /// The loss of a running server's data directory.
    DeleteDirectory(Target),
}

/// The serde form of a fault of `lictor-sim`.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Shared {
    Crash { target: Target, down_ms: u64 },
    PowerCut { target: Target, down_ms: u64 },
    PowerLoss { down_ms: u64 },
    Pause { target: Target, ms: u64 },
    Partition { cut: Cut, ms: u64 },
    Weather { loss_ppm: u32, ms: u64 },
    FullDisk { target: Target, ms: u64 },
    GracefulRestart { target: Target, down_ms: u64 },
}

/// The settings of shared faults that this program lacks: the serde name, the name in a file, and the default.
const MISSING_SETTINGS: [(&str, &str, u64); 5] = [
    ("duplicate_ppm", "duplicate", 0),
    ("held_ppm", "held", 0),
    ("held_ms", "held_for", 100),
    ("spare", "spare", 0),
    ("drain_ms", "drain", 100),
];

/// Reads a duration such as `"1.5s"`.
pub(super) fn read_duration(node: &Node<'_>) -> Result<Duration, String> {
    let length = u64::try_from(node.nanos()?).map(Duration::from_nanos).ok().filter(|length| *length <= MAX_DURATION);
    length.ok_or_else(|| node.expected("a duration from 0s to 24h"))
}

impl Fault {
    /// Reads an entry of `faults`. `hosts` is a plan of `lictor-sim` with the same hosts.
    pub(super) fn read(entry: &Node<'_>, hosts: &lictor_sim::Plan) -> Result<Self, String> {
        if let Some((key, kind)) = OWN.into_iter().find(|(key, _)| entry.get(key).is_some()) {
            return Self::read_own(entry, key, kind, hosts);
        }
        let all = [&SHARED[..], &OWN.map(|(key, _)| key)].concat().join(", ");
        let lacks = |key: &str| {
            let key: String = key.escape_debug().take(40).collect();
            entry.error(format!("lictor-madsim lacks the fault `{key}`: it has {all}, and lictor-sim has more"))
        };
        // Some faults need a workload of `lictor-sim`, which its parser would recommend.
        if let Some(kind) = kinds().find(|kind| !SHARED.contains(&kind.key) && entry.get(kind.key).is_some()) {
            return Err(lacks(kind.key));
        }

        // That parser would suggest faults that this program lacks.
        if !SHARED.iter().any(|key| entry.get(key).is_some()) && entry.get("fault").is_none() {
            let is_common = |key: &&str| ["at", "at_ms", "for", "comment", "optional"].contains(key);
            let unknown = entry.fields()?.into_iter().map(|(key, _)| key).find(|key| !is_common(key));
            return Err(
                unknown.map_or_else(|| entry.error(format!("the entry names no fault: add one of {all}")), lacks)
            );
        }

        let scheduled = read_fault(entry, hosts)?;
        let key = scheduled.fault.plan_key();
        let json = scheduled.fault.to_json();
        let shared = Shared::deserialize(&json).map_err(|_| lacks(key))?;
        let settings = json.as_object().and_then(|fault| fault.values().next()).unwrap_or(&Value::Null);
        let is_set = |(name, _, default): &(&str, &str, u64)| settings.get(name).is_some_and(|value| value != default);
        if let Some((_, name, _)) = MISSING_SETTINGS.into_iter().find(is_set) {
            return Err(
                entry.error(format!("lictor-madsim lacks the field `{name}` of `{key}`: remove it, or use lictor-sim"))
            );
        }

        let (kind, ms) = match shared {
            Shared::Crash { target, down_ms } => (Kind::Crash(target), down_ms),
            Shared::PowerCut { target, down_ms } => (Kind::PowerCut(target), down_ms),
            Shared::PowerLoss { down_ms } => (Kind::PowerLoss, down_ms),
            Shared::Pause { target, ms } => (Kind::Pause(target), ms),
            Shared::Partition { cut, ms } => (Kind::Partition(cut), ms),
            Shared::Weather { loss_ppm, ms } => (Kind::Weather(loss_ppm), ms),
            Shared::FullDisk { target, ms } => (Kind::FullDisk(target), ms),
            Shared::GracefulRestart { target, down_ms } => (Kind::GracefulRestart(target), down_ms),
        };
        let fault = Self { at: Duration::from_millis(scheduled.at_ms), length: Duration::from_millis(ms), kind };
        match fault.hosts().into_iter().find(|host| *host >= hosts.hosts.len()) {
            Some(host) => Err(entry.error(format!("there is no host n{}", host + 1))),
            None => Ok(fault),
        }
    }

    fn read_own(entry: &Node<'_>, key: &str, kind: Constructor, hosts: &lictor_sim::Plan) -> Result<Self, String> {
        let lasts = key != "reload";
        let known = [key, "at", "comment", "optional", "for"];
        let known = if lasts { &known[..] } else { &known[..4] };
        if let Some((unknown, _)) = entry.fields()?.iter().find(|(field, _)| !known.contains(field)) {
            return Err(entry.unknown_key(unknown, known));
        }

        let time = |key, default| entry.get(key).map_or(Ok(default), |node| read_duration(&node));
        let subject = entry.get(key).expect("the entry should name the fault");
        let target = if *subject.value == true { Target::Leader } else { read_target(&subject, hosts)? };
        let length = if lasts { time("for", DEFAULT_LENGTH)? } else { Duration::ZERO };
        if lasts && length.is_zero() {
            return Err(entry.error("the fault can never fire: its duration is zero"));
        }
        Ok(Self { at: time("at", DEFAULT_AT)?, length, kind: kind(target) })
    }

    /// Returns the numbers of the hosts that the fault names.
    pub(crate) fn hosts(&self) -> Vec<usize> {
        match &self.kind {
            Kind::Partition(Cut::Halves(hosts) | Cut::OneWay(hosts)) => hosts.clone(),
            Kind::Partition(Cut::Bridge(host)) => vec![*host],
            kind => kind.target().and_then(named_host).into_iter().collect(),
        }
    }

    /// Returns the fault's fields in a file, in their order.
    pub(super) fn fields(&self) -> Vec<(&'static str, Value)> {
        let target = |target: &Target| named_host(*target).map_or_else(|| json!(target), |host| host_name(&host));
        let hosts = |hosts: &[usize]| hosts.iter().map(host_name).collect::<Value>();
        let subject = match &self.kind {
            Kind::PowerLoss => json!(true),
            Kind::Weather(loss_ppm) => json!({ "loss_ppm": loss_ppm }),
            Kind::Partition(Cut::Halves(side)) => hosts(side),
            Kind::Partition(Cut::OneWay(side)) => json!({ "one_way": hosts(side) }),
            Kind::Partition(Cut::Mute(host)) => json!({ "mute": target(host) }),
            Kind::Partition(Cut::Deaf(host)) => json!({ "deaf": target(host) }),
            Kind::Partition(Cut::Bridge(host)) => json!({ "bridge": host_name(host) }),
            Kind::Partition(plain @ (Cut::Ring | Cut::Clients)) => json!(plain),
            kind => target(&kind.target().expect("the other faults have a target")),
        };
        let mut fields = vec![("at", json!(duration::format(self.at))), (self.kind.key(), subject)];
        match self.kind {
            Kind::Reload(_) => {}
            _ if self.length.is_zero() => fields.push(("down", json!("0s"))),
            _ => fields.push(("for", json!(duration::format(self.length)))),
        }
        fields
    }
}

const fn named_host(target: Target) -> Option<usize> {
    if let Target::Host(host) = target { Some(host) } else { None }
}

fn host_name(host: &usize) -> Value {
    json!(format!("n{}", host + 1))
}

impl Kind {
    /// Returns the fault's name in a plan.
    pub(crate) const fn key(&self) -> &'static str {
        match self {
            Self::Crash(_) => "crash",
            Self::PowerCut(_) => "power_cut",
            Self::PowerLoss => "power_loss",
            Self::Pause(_) => "pause",
            Self::Partition(Cut::Alone(_)) => "isolate",
            Self::Partition(_) => "partition",
            Self::Weather(_) => "weather",
            Self::FullDisk(_) => "full_disk",
            Self::GracefulRestart(_) => "graceful_restart",
            Self::Stop(_) => "stop",
            Self::Reload(_) => "reload",
            Self::ShortIo(_) => "short_io",
            Self::DeleteFiles(_) => "delete_files",
            Self::DeleteDirectory(_) => "delete_directory",
        }
    }

    /// Returns the host or the zone that the fault hits, if it has one.
    pub(crate) const fn target(&self) -> Option<Target> {
        match *self {
            Self::Crash(target)
            | Self::PowerCut(target)
            | Self::Pause(target)
            | Self::Partition(Cut::Alone(target) | Cut::Mute(target) | Cut::Deaf(target))
            | Self::FullDisk(target)
            | Self::GracefulRestart(target)
            | Self::Stop(target)
            | Self::Reload(target)
            | Self::DeleteFiles(target)
            | Self::DeleteDirectory(target)
            | Self::ShortIo(target) => Some(target),
            Self::Partition(Cut::Clients) => Some(Target::Leader),
            Self::PowerLoss | Self::Partition(_) | Self::Weather(_) => None,
        }
    }
}

/// Formats the fault as an entry of a plan.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields: Vec<String> = self.fields().iter().map(|(key, value)| format!("\"{key}\": {value}")).collect();
        write!(f, "{{ {} }}", fields.join(", "))
    }
}
