//! The cluster and the events, from which both the real trials and the simulators' plans are derived.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

/// The numbers of servers and of all agents. The servers come first.
pub(crate) const SERVERS: usize = 3;
pub(crate) const AGENTS: usize = 6;

const ZONES: usize = 3;

/// The time from the start of the applications until the fault.
pub(crate) const WARM_UP: Duration = Duration::from_secs(5);

/// The length of the fault, which covers the detection of a failure and the lock delay.
pub(crate) const FAULT_LENGTH: Duration = Duration::from_secs(45);

/// An event whose figures are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) fault: Fault,
    pub(crate) target: Target,
    /// The round-trip time between zones, if the cluster has zones.
    pub(crate) zone_rtt: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `SIGKILL` ends the agent. Its kernel resets the connections, and its application keeps running.
    Crash,
    /// The machine falls silent, and its agent and application die.
    PowerCut,
    /// The machines keep running, but reach only each other.
    Partition,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Leader,
    /// A server that does not lead.
    Follower,
    /// The first client agent, whose application holds a lock as all others do.
    LockHolder,
    /// The leader, and the client agent in its zone.
    LeadersZone,
}

pub(crate) const CASES: [Case; 6] = [
    Case { name: "leader-crash", fault: Fault::Crash, target: Target::Leader, zone_rtt: None },
    Case { name: "leader-power-cut", fault: Fault::PowerCut, target: Target::Leader, zone_rtt: None },
    Case { name: "follower-power-cut", fault: Fault::PowerCut, target: Target::Follower, zone_rtt: None },
    Case { name: "lock-holder-power-cut", fault: Fault::PowerCut, target: Target::LockHolder, zone_rtt: None },
    Case {
        name: "zone-power-cut",
        fault: Fault::PowerCut,
        target: Target::LeadersZone,
        zone_rtt: Some(Duration::from_millis(80)),
    },
    Case {
        name: "zone-partition",
        fault: Fault::Partition,
        target: Target::LeadersZone,
        zone_rtt: Some(Duration::from_millis(200)),
    },
];

impl Case {
    /// Returns the zone of each agent, as a plan assigns them.
    pub(crate) fn zones(&self) -> Vec<usize> {
        (0..AGENTS).map(|agent| if self.zone_rtt.is_some() { agent % ZONES } else { 0 }).collect()
    }

    /// Returns the agents that the fault hits in a real trial.
    pub(crate) fn victims(&self, leader: usize, trial: usize) -> Vec<usize> {
        let zones = self.zones();
        match self.target {
            Target::Leader => vec![leader],
            Target::Follower => vec![(leader + 1 + trial % (SERVERS - 1)) % SERVERS],
            Target::LockHolder => vec![SERVERS],
            Target::LeadersZone => (0..AGENTS).filter(|agent| zones[*agent] == zones[leader]).collect(),
        }
    }

    /// Returns the plan, which is the same for both simulators.
    pub(crate) fn plan(&self) -> Value {
        let millis = |duration: Duration| format!("{}ms", duration.as_millis());
        let key = match self.fault {
            Fault::Crash => "crash",
            Fault::PowerCut => "power_cut",
            Fault::Partition => "isolate",
        };
        let target = match self.target {
            Target::Leader => json!("leader"),
            Target::Follower => json!("following_server"),
            Target::LockHolder => json!(format!("n{}", SERVERS + 1)),
            Target::LeadersZone => json!({ "zone": "leader" }),
        };
        let mut plan = json!({
            "scenario": "steady",
            "servers": SERVERS,
            "client_agents": AGENTS - SERVERS,
            "faults": [{ "at": millis(WARM_UP), key: target, "for": millis(FAULT_LENGTH) }],
        });
        if let Some(rtt) = self.zone_rtt {
            plan["zones"] = json!(ZONES);
            plan["zone_rtt"] = json!(millis(rtt));
        }
        plan
    }
}

/// Returns the configuration file of the servers or of the client agents.
pub(crate) fn config_file(is_server: bool) -> PathBuf {
    let name = if is_server { "server.hcl" } else { "client.hcl" };
    Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/calibration").join(name)
}
