//! The passes that propose smaller plans. Each proposal reduces something and increases nothing, so shrinking
//! terminates.
//!
//! No pass shortens the period after the faults, because the cluster needs that time to recover.
//!
//! The passes remove faults, clients, workloads, hosts and partitions between datacenters. They turn off network
//! noise, zones, background clock drift and rare choices, reset limits and snapshot settings, use fewer keys and kinds of
//! operation, and make faults start and end earlier.

use std::ops::Range;

use lictor_core::time::{Duration, Instant};
use serde_json::Value;

use crate::traffic::guest::GuestFault;
use crate::traffic::workload::access;
use crate::world::fault::ScheduledFault;
use crate::world::kernel::plan::{Mix, OUTAGE_RULE, Plan, Zones};

/// A way to make plans smaller.
pub(super) struct Pass {
    /// The part of the plan that the pass shrinks.
    pub(super) name: &'static str,
    /// Whether the pass removes parts of the plan. The other passes only simplify the remaining parts.
    pub(super) removes_parts: bool,
    /// Returns smaller plans for one datacenter, with the largest reduction first. The second argument is the time of
    /// the failure, in milliseconds.
    propose: fn(&Plan, u64) -> Vec<Plan>,
}

/// The pass that removes faults.
pub(super) const FAULTS: Pass = Pass { name: "faults", removes_parts: true, propose: fewer_faults };

/// All shrinking passes, in order. Passes that make the plan faster to simulate come first, to save time in the later
/// passes.
pub(super) const PASSES: [Pass; 9] = [
    Pass { name: "the run length", removes_parts: true, propose: end_sooner },
    FAULTS,
    Pass { name: "clients", removes_parts: true, propose: fewer_clients },
    Pass { name: "workloads", removes_parts: true, propose: fewer_workloads },
    Pass { name: "hosts", removes_parts: true, propose: fewer_hosts },
    Pass { name: "links", removes_parts: false, propose: simpler_links },
    Pass { name: "keys", removes_parts: false, propose: fewer_keys },
    Pass { name: "settings", removes_parts: false, propose: simpler_settings },
    Pass { name: "durations", removes_parts: false, propose: shorter_durations },
];

/// The fault fields that hold durations in milliseconds.
const DURATIONS: [&str; 3] = ["ms", "down_ms", "wipe_ms"];

/// The workload fields that hold a count of clients.
const CLIENT_COUNTS: [&str; 4] = ["users", "operators", "managers", "bearers"];

/// The names of the fields that refer to hosts in the settings of faults and workloads. Each field holds one host
/// number or a list of them.
const HOSTS: [&str; 5] = ["host", "bridge", "halves", "one_way", "disabled"];

/// The threshold for shortening a fault or the gap before it, in milliseconds. Shrinking shortens only durations above
/// this threshold.
const SHORT_MS: u64 = 1_000;

impl Pass {
    /// Returns whether the pass may shrink a plan that breaks `rule`. A bound on outages is a claim about the plan's own
    /// hosts and clients: a single server, or a client that stays at a failed host, would exceed it for another reason.
    pub(super) fn suits(&self, rule: &str) -> bool {
        rule != OUTAGE_RULE || !["hosts", "clients", "settings"].contains(&self.name)
    }

    /// Returns the valid plans that this pass proposes. Each proposal shrinks one datacenter of `plan`. `failed_at` is
    /// the time at which `plan` failed.
    pub(super) fn propose(&self, plan: &Plan, failed_at: Instant) -> Vec<Plan> {
        let propose = |plan: &Plan| {
            let mut plans = (self.propose)(plan, failed_at.as_nanos() / 1_000_000);
            plans.retain(|smaller| smaller != plan && smaller.check().is_ok());
            plans.dedup();
            plans
        };
        let mut plans = propose(plan);
        for (number, other) in plan.wan.iter().flat_map(|wan| wan.others.iter().enumerate()) {
            let put_back = |other| {
                with(plan, |plan| {
                    plan.wan.as_mut().expect("the plan should have other datacenters").others[number] = other;
                })
            };
            plans.extend(propose(other).into_iter().map(put_back));
        }
        plans
    }
}

/// Returns a copy of the plan with `step` added to the seed of each datacenter.
pub(super) fn reseeded(plan: &Plan, step: u64) -> Plan {
    with(plan, |plan| each_datacenter(plan, |plan| plan.seed = plan.seed.wrapping_add(step)))
}

fn with(plan: &Plan, change: impl FnOnce(&mut Plan)) -> Plan {
    let mut plan = plan.clone();
    change(&mut plan);
    plan
}

fn each_datacenter(plan: &mut Plan, change: impl Fn(&mut Plan)) {
    change(plan);
    plan.wan.iter_mut().flat_map(|wan| &mut wan.others).for_each(change);
}

/// Returns the whole range, then its halves, then its quarters, and so on down to single elements.
fn chunks(range: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let Range { start, end } = range;
    let sizes = std::iter::successors(Some(end - start), |size| (*size > 1).then(|| size.div_ceil(2)));
    sizes
        .filter(|size| *size > 0)
        .flat_map(move |size| (start..end).step_by(size).map(move |at| at..end.min(at + size)))
}

/// Removes the faults that start after the failure, and shortens the fault phase.
fn end_sooner(plan: &Plan, failed_ms: u64) -> Vec<Plan> {
    let after = |ms: u64| (ms / SHORT_MS + 1) * SHORT_MS;
    let last = plan.faults.iter().map(|fault| fault.at_ms).max().unwrap_or(0);
    let half_way = after(last + plan.fault_ms.saturating_sub(last) / 2);
    let ends = [after(failed_ms), after(last), half_way].into_iter().filter(|end| *end < plan.fault_ms);
    let ending_at = |end| {
        with(plan, |plan| {
            plan.faults.retain(|fault| fault.at_ms <= failed_ms);
            plan.fault_ms = end;
        })
    };
    ends.map(ending_at).collect()
}

fn fewer_faults(plan: &Plan, failed_ms: u64) -> Vec<Plan> {
    let earlier = with(plan, |plan| plan.faults.retain(|fault| fault.at_ms <= failed_ms));
    let faults = chunks(0..plan.faults.len()).map(|chunk| with(plan, |plan| drop(plan.faults.drain(chunk))));
    let cuts = chunks(0..plan.wan.as_ref().map_or(0, |wan| wan.cuts.len())).map(|chunk| {
        with(plan, |plan| drop(plan.wan.as_mut().expect("the plan should have WAN partitions").cuts.drain(chunk)))
    });
    let of_guests = chunks(0..GuestFault::of(plan).map_or(0, |faults| faults.len()))
        .map(|chunk| with_guest_faults(plan, |faults| drop(faults.drain(chunk))));
    [earlier].into_iter().chain(faults).chain(cuts).chain(of_guests).collect()
}

fn with_guest_faults(plan: &Plan, change: impl FnOnce(&mut Vec<GuestFault>)) -> Plan {
    let mut faults = GuestFault::of(plan).unwrap_or_default();
    change(&mut faults);
    with(plan, |plan| GuestFault::set(plan, &faults))
}

fn fewer_clients(plan: &Plan, _: u64) -> Vec<Plan> {
    chunks(0..plan.clients.len()).map(|chunk| with(plan, |plan| drop(plan.clients.drain(chunk)))).collect()
}

/// Returns smaller variants of `plan`. The first variants each drop a whole workload. The rest each drop some of a
/// workload's clients.
fn fewer_workloads(plan: &Plan, _: u64) -> Vec<Plan> {
    let keys = plan.workload_keys().filter(|key| *key != access::KEY);
    let mut plans: Vec<Plan> = keys.map(|key| with(plan, |plan| drop(plan.workloads.remove(key)))).collect();
    if plan.has_access_control() && !plan.is_secondary() {
        plans.push(with(plan, |plan| each_datacenter(plan, |plan| drop(plan.workloads.remove(access::KEY)))));
    }
    for (key, settings) in &plan.workloads {
        let mut set = |field: &str, value: Value| {
            plans.push(with(plan, |plan| {
                plan.workloads.get_mut(key).expect("the copy should have the same structure as the original plan")
                    [field] = value;
            }));
        };
        if let Some(clients) = settings["clients"].as_array() {
            for chunk in chunks(0..clients.len()).skip(1) {
                set("clients", [&clients[..chunk.start], &clients[chunk.end..]].concat().into());
            }
        }
        for field in CLIENT_COUNTS {
            if let Some(count @ 2..) = settings[field].as_u64() {
                [1, count.div_ceil(2), count - 1].into_iter().for_each(|fewer| set(field, fewer.into()));
            }
        }
    }
    plans
}

/// Returns candidate plans with fewer hosts. The first candidates remove client agents, the next remove two servers,
/// and the last remove one server. Removing two servers keeps an odd cluster size odd.
fn fewer_hosts(plan: &Plan, _: u64) -> Vec<Plan> {
    let servers = plan.servers();
    let pairs = (2..=servers).rev().map(|end| end - 2..end);
    let singles = (0..servers).rev().map(|host| host..host + 1);
    chunks(servers..plan.hosts.len())
        .chain(pairs)
        .chain(singles)
        .filter_map(|gone| without_hosts(plan, &gone))
        .collect()
}

/// Returns a plan without the hosts in `gone`. References to a removed host are redirected to a remaining host.
fn without_hosts(plan: &Plan, gone: &Range<usize>) -> Option<Plan> {
    let mut plan = plan.clone();
    plan.hosts.drain(gone.clone());
    plan.zones.remove_hosts(gone.clone());
    let left = plan.hosts.len();
    let renumber = |host: usize| if host < gone.end { host % left } else { host - gone.len() };
    if left == 0 {
        return None;
    }
    plan.clients.iter_mut().for_each(|client| client.host = renumber(client.host));
    plan.workloads.values_mut().for_each(|settings| renumber_hosts(settings, gone, &renumber));
    for fault in plan.faults.iter_mut().filter(|fault| !fault.fault.hosts().is_empty()) {
        *fault = edited(fault, |settings| renumber_hosts(settings, gone, &renumber))?;
    }
    if plan.wan.is_some() {
        let servers = plan.servers();
        each_datacenter(&mut plan, |plan| plan.datacenter.iter_mut().for_each(|place| place.first_servers = servers));
    }
    Some(plan)
}

fn renumber_hosts(settings: &mut Value, gone: &Range<usize>, renumber: &dyn Fn(usize) -> usize) {
    let number = |value: &Value| value.as_u64().map(|host| host as usize);
    match settings {
        Value::Array(all) => all.iter_mut().for_each(|settings| renumber_hosts(settings, gone, renumber)),
        Value::Object(fields) => {
            for (field, value) in fields {
                if !HOSTS.contains(&field.as_str()) {
                    renumber_hosts(value, gone, renumber);
                } else if let Some(hosts) = value.as_array() {
                    *value =
                        hosts.iter().filter_map(number).filter(|host| !gone.contains(host)).map(renumber).collect();
                } else if let Some(host) = number(value) {
                    *value = renumber(host).into();
                }
            }
        }
        _ => {}
    }
}

/// Returns a copy of a fault with edited settings. Returns `None` if the fault is user-defined and cannot be
/// deserialized.
fn edited(fault: &ScheduledFault, edit: impl FnOnce(&mut Value)) -> Option<ScheduledFault> {
    let mut json = serde_json::to_value(fault).ok()?;
    edit(json["fault"].as_object_mut()?.values_mut().next()?);
    serde_json::from_value(json).ok()
}

/// Returns candidate plans: first one with all `changes` applied, and then one for each single change.
fn all_or_each(plan: &Plan, changes: &[fn(&mut Plan)]) -> Vec<Plan> {
    let all = with(plan, |plan| changes.iter().for_each(|change| change(plan)));
    std::iter::once(all).chain(changes.iter().map(|change| with(plan, change))).collect()
}

fn simpler_links(plan: &Plan, _: u64) -> Vec<Plan> {
    all_or_each(
        plan,
        &[
            |plan| plan.network.loss_ppm = 0,
            |plan| plan.network.duplicate_ppm = 0,
            |plan| plan.network.damage_ppm = 0,
            |plan| plan.network.in_order = true,
            |plan| plan.network.jitter_us = 0,
            |plan| plan.wan.iter_mut().for_each(|wan| wan.loss_ppm = 0),
        ],
    )
}

/// Proposes plans in which clients use fewer keys or fewer kinds of operation.
fn fewer_keys(plan: &Plan, _: u64) -> Vec<Plan> {
    let keys = (1..plan.keys).map(|keys| with(plan, |plan| plan.keys = keys));
    let kinds: [fn(&mut Mix); 9] = [
        |mix| mix.watch = 0,
        |mix| mix.list = 0,
        |mix| mix.delete_tree = 0,
        |mix| mix.delete = 0,
        |mix| mix.cas = 0,
        |mix| mix.stale_percent = 0,
        |mix| mix.consistent_percent = 0,
        |mix| mix.get = 0,
        |mix| mix.put = 0,
    ];
    let mixes =
        kinds.map(|without| with(plan, |plan| plan.clients.iter_mut().for_each(|client| without(&mut client.mix))));
    keys.chain(mixes).collect()
}

fn simpler_settings(plan: &Plan, _: u64) -> Vec<Plan> {
    all_or_each(
        plan,
        &[
            |plan| plan.rare_choices = false,
            |plan| plan.zones = plan.zones.clone().with_rtt(Duration::ZERO),
            |plan| plan.zones = Zones::default(),
            |plan| plan.limits = None,
            |plan| plan.snapshots = None,
            |plan| plan.hosts.iter_mut().for_each(|host| host.drift_ppm = 0),
            |plan| plan.clients.iter_mut().for_each(|client| client.switches_host_percent = 0),
        ],
    )
}

/// Proposes plans with shorter timings. The first proposals each halve the gap before one fault. The later proposals
/// each halve one duration of a fault.
fn shorter_durations(plan: &Plan, _: u64) -> Vec<Plan> {
    let half = |ms: u64| (ms > SHORT_MS).then(|| ms / 200 * 100);
    let mut plans = Vec::new();
    for fault in &plan.faults {
        let before = plan.faults.iter().map(|other| other.at_ms).filter(|at_ms| *at_ms < fault.at_ms).max();
        let Some(sooner) = half(fault.at_ms - before.unwrap_or(0)) else { continue };
        plans.push(with(plan, |plan| {
            plan.faults.iter_mut().filter(|other| other.at_ms >= fault.at_ms).for_each(|other| other.at_ms -= sooner);
            plan.fault_ms = plan.fault_ms.saturating_sub(sooner);
        }));
    }
    for (number, fault) in plan.faults.iter().enumerate() {
        for field in DURATIONS {
            let shorter = edited(fault, |settings| {
                if let Some(ms) = settings[field].as_u64().and_then(half) {
                    settings[field] = ms.into();
                }
            });
            plans.extend(shorter.map(|shorter| with(plan, |plan| plan.faults[number] = shorter)));
        }
    }
    for (number, fault) in GuestFault::of(plan).unwrap_or_default().iter().enumerate() {
        plans.extend(half(fault.at_ms).map(|at_ms| with_guest_faults(plan, |faults| faults[number].at_ms = at_ms)));
        plans.extend(half(fault.ms).map(|ms| with_guest_faults(plan, |faults| faults[number].ms = ms)));
    }
    plans
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plans::scenario;

    #[test]
    fn chunks_range_from_whole_to_single_elements() {
        assert_eq!(chunks(1..4).collect::<Vec<_>>(), [1..4, 1..3, 3..4, 1..2, 2..3, 3..4]);
        assert_eq!(chunks(2..2).count(), 0);
    }

    #[test]
    fn remaining_hosts_keep_their_faults() {
        let mut plan = Plan::draw(1, "bench");
        let faults = |crashed: usize, side: &[usize]| {
            let crash = json!({ "at_ms": 1, "fault": { "crash": { "target": { "host": crashed } } } });
            let partition = json!({ "at_ms": 2, "fault": { "partition": { "cut": { "halves": side } } } });
            serde_json::from_value::<Vec<ScheduledFault>>(json!([crash, partition])).unwrap()
        };
        plan.faults = faults(4, &[0, 2, 3]);
        let smaller = without_hosts(&plan, &(1..3)).unwrap();
        assert_eq!(smaller.hosts, [0, 3, 4].map(|host| plan.hosts[host].clone()));
        assert_eq!(smaller.faults, faults(2, &[0, 1]));
    }

    #[test]
    fn shrinking_terminates_for_all_scenarios() {
        for scenario in scenario::all() {
            let (mut plan, mut steps) = (Plan::draw(3, scenario.name), 0);
            let late = Instant::from_millis(10_000_000);
            while let Some(smaller) = PASSES.iter().find_map(|pass| pass.propose(&plan, late).into_iter().next()) {
                (plan, steps) = (smaller, steps + 1);
                assert!(steps < 200, "{} goes in circles", scenario.name);
            }
            assert!(plan.faults.is_empty() && plan.clients.is_empty() && plan.hosts.len() == 1, "{plan:?}");
        }
    }
}
