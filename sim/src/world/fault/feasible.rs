//! Adjusts a drawn schedule, so that its faults can fire in the plan's cluster.

use std::ops::Range;

use serde::Deserialize as _;
use serde_json::{Map, Value};

use super::effect::{self, NEED_SPARE_SERVER};
use super::storm::FORMED_MS;
use super::{Frame, Kind, ScheduledFault, Target, kinds};
use crate::world::kernel::plan::Plan;

/// The faults during which three servers can spare none, because a link is cut or a host does not run.
const OUTAGES: [&str; 8] = ["crash", "power_cut", "power_loss", "pause", "stall", "partition", "reset", "relapse"];

/// The usual time in which a cluster takes back a server that has returned with a new disk or address.
const READMISSION_MS: u64 = 2_000;

/// A fault's kind and settings.
#[derive(Debug)]
struct Description {
    kind: &'static Kind,
    settings: Map<String, Value>,
}

impl Description {
    fn new(fault: &ScheduledFault) -> Self {
        let kind = kinds().find(|kind| kind.name == fault.fault.name()).expect("a drawn fault should be listed");
        let settings = fault.fault.to_json()[kind.key].as_object().cloned().unwrap_or_default();
        Self { kind, settings }
    }

    fn duration_ms(&self) -> u64 {
        ["ms", "down_ms", "wipe_ms"].iter().filter_map(|key| self.settings.get(*key)?.as_u64()).sum()
    }

    fn takes_server_away(&self, servers: usize) -> bool {
        let host = self.settings.get("target").and_then(|target| Target::deserialize(target).ok()?.host());
        NEED_SPARE_SERVER.contains(&self.kind.key) && host.is_none_or(|host| host < servers)
    }
}

/// Returns whether a fault can have an effect on the plan's cluster.
pub(super) fn can_fire(fault: &ScheduledFault, plan: &Plan) -> bool {
    let Description { kind, settings } = Description::new(fault);
    let is_about =
        |field: &str, word: &str| settings.get(field).and_then(Value::as_str).is_some_and(|it| it.contains(word));
    // With the default limits, no run is long enough for a snapshot.
    let lacks_snapshots = plan.snapshots.is_none() && (is_about("moment", "snapshot") || is_about("file", "snapshot"));
    let lacks_bootstrap = is_about("moment", " a cluster") && !plan.pool.as_ref().is_some_and(|pool| pool.expects);
    effect::check(kind, &settings, plan).is_ok() && !lacks_snapshots && !lacks_bootstrap
}

/// Removes the faults that cannot fire. Postpones each fault that takes a server away until the cluster can probably
/// spare one, or removes the fault if that time never comes.
pub(crate) fn adjust(frame: Frame, plan: &mut Plan) {
    let mut faults = std::mem::take(&mut plan.faults);
    faults.retain(|fault| can_fire(fault, plan));

    let servers = plan.servers();
    let outages = faults.iter().filter(|_| servers <= 3).filter_map(|fault| {
        let description = Description::new(fault);
        OUTAGES.contains(&description.kind.key).then(|| fault.at_ms..fault.at_ms + description.duration_ms() + 1)
    });
    let mut busy: Vec<Range<u64>> = outages.collect();
    busy.push(0..FORMED_MS.max(frame.election_ms * 3));

    // The faults of an episode start together, so they move together.
    for group in faults.chunk_by(|one, other| one.at_ms == other.at_ms) {
        let mut at_ms = group[0].at_ms;
        if let Some(loss) = group.iter().map(Description::new).find(|it| it.takes_server_away(servers)) {
            while let Some(period) = busy.iter().find(|period| period.contains(&at_ms)) {
                at_ms = period.end;
            }
            if at_ms >= frame.fault_ms {
                continue;
            }
            busy.push(at_ms..at_ms + loss.duration_ms() + READMISSION_MS);
        }
        plan.faults.extend(group.iter().map(|fault| ScheduledFault { at_ms, ..fault.clone() }));
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the start times of a crash at 2 s and of a wipe at 3 s, after their adjustment.
    fn start_times(servers: usize, downtime: &str) -> Vec<u64> {
        let text = format!(
            r#"{{ "scenario": "mixed", "servers": 5, "client_agents": 0, "duration": "10s",
                  "faults": [{{ "at": "2s", "crash": "n1", "for": "{downtime}" }}, {{ "at": "3s", "wipe": "n2" }}] }}"#
        );
        let mut plan: Plan = text.parse().unwrap();
        plan.hosts.truncate(servers);
        let frame =
            Frame { hosts: servers, fault_ms: 10_000, election_ms: 200, operated: false, pooled: true, long_ms: None };
        adjust(frame, &mut plan);
        plan.faults.iter().map(|fault| fault.at_ms).collect()
    }

    #[test]
    fn wipe_waits_until_a_server_can_be_spared() {
        assert_eq!(start_times(3, "4s"), [2_000, 6_001]);
        assert_eq!(start_times(3, "8s"), [2_000]);
        assert_eq!(start_times(2, "1ms"), [2_000]);
    }

    #[test]
    fn wipe_that_can_fire_keeps_its_time() {
        assert_eq!(start_times(3, "1ms"), [2_000, 3_000]);
        assert_eq!(start_times(5, "4s"), [2_000, 3_000]);
    }
}
