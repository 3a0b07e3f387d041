//! Detects faults that cannot have any effect on the plan's cluster.
//!
//! These checks use only the plan. A fault may still be skipped at runtime, for example to protect the quorum,
//! depending on the state of the cluster when the fault starts.

use std::collections::BTreeSet;

use serde::Deserialize as _;
use serde_json::{Map, Value};

use super::network::Cut;
use super::{Kind, Needs, Target};
use crate::world::event_log::name;
use crate::world::kernel::plan::{self, Plan};

/// The faults that require the cluster to tolerate the loss of the target server. Such a fault is skipped if the
/// remaining servers would not form a quorum.
pub(super) const NEED_SPARE_SERVER: [&str; 8] =
    ["wipe", "rot", "lost_files", "zeroed_log", "lying_syncs", "move", "leave", "impostor"];

/// The faults that affect the raft log or the raft configuration, and so apply only to servers.
const ONLY_SERVERS: [&str; 7] =
    ["deleted_files", "moved_directory", "rot", "lost_files", "zeroed_log", "dismissal", "handover"];

/// The faults that affect the links between the hosts of a datacenter.
const NETWORK_FAULTS: [&str; 8] =
    ["partition", "backlog", "weather", "slow_link", "narrow_link", "echo", "intercept", "blocked_port"];

/// Checks that the cluster can recover from this kind of fault. If the plan lacks a feature needed for the recovery,
/// the error says how to enable it.
pub(crate) fn check_needs(kind: &Kind, plan: &Plan) -> Result<(), String> {
    let remedy = match kind.needs {
        needs if needs.are_met(&plan.available()) => return Ok(()),
        Needs::Nothing => return Ok(()),
        Needs::Members => r#""scenario": "members" or "scenario": "cluster", or add "registrar": {}"#,
        Needs::Operator | Needs::Recovery => r#""scenario": "members""#,
        Needs::Pool => r#""scenario": "cluster""#,
        Needs::Encryption => r#""pool": {"encrypted": true}"#,
        Needs::Datacenters => r#""datacenters": 2"#,
    };
    Err(format!("the fault `{}` requires {}: set {remedy}", kind.key, kind.needs))
}

/// Checks that a fault with the given settings can have an effect. If it cannot, the error explains why.
pub(crate) fn check(kind: &Kind, settings: &Map<String, Value>, plan: &Plan) -> Result<(), String> {
    let (key, servers, hosts) = (kind.key, plan.servers(), plan.hosts.len());
    let number = |field: &str| settings.get(field).and_then(Value::as_i64);
    let all_zero = |fields: &[&str]| fields.iter().all(|field| number(field) == Some(0));
    let is = |field: &str, word: &str| settings.get(field).is_some_and(|value| value == word);
    let target = settings.get("target").and_then(|target| Target::deserialize(target).ok());
    let cut = settings.get("cut").and_then(|cut| Cut::deserialize(cut).ok());
    let cut_off = cut.as_ref().and_then(Cut::target);
    let targets: Vec<Target> = target.into_iter().chain(cut_off).collect();
    let cuts_zone = matches!(cut_off, Some(Target::Zone(_)));
    let hits_server = match target {
        Some(Target::Host(host)) => host < servers,
        Some(Target::Follower) => hosts == servers,
        Some(Target::Leader | Target::FollowingServer | Target::Zone(_)) | None => true,
    };
    let why = match key {
        _ if all_zero(&["ms"]) => "its duration is zero".to_owned(),
        _ if hosts == 1 && NETWORK_FAULTS.contains(&key) => "a single host sends no messages".to_owned(),
        _ if hosts == 1 && target == Some(Target::Follower) => "a single host has no follower".to_owned(),
        _ if servers == 1 && targets.contains(&Target::FollowingServer) => "a single server has no follower".to_owned(),
        _ if cuts_zone && plan.zones.names().len() == 1 => "the plan's only zone has no link to another".to_owned(),
        _ if servers < 3
            && (matches!(key, "replacement" | "successor" | "comeback")
                || hits_server && NEED_SPARE_SERVER.contains(&key)) =>
        {
            format!("`{key}` is skipped if the cluster could lose its quorum, so it needs at least 3 servers")
        }
        "comeback" if hosts == servers => "`comeback` needs a client agent".to_owned(),
        "comeback" if all_zero(&["count"]) => "`count` is zero".to_owned(),
        "lost_ends" if servers == 1 => "`lost_ends` needs at least 2 servers".to_owned(),
        "handover" if servers == 1 => "`handover` needs at least 2 servers".to_owned(),
        "handover" if target == Some(Target::Leader) => "its target already leads".to_owned(),
        "ambush" if is("blow", "handover") && settings.get("hits_leader") == Some(&Value::Bool(true)) => {
            "its target already leads".to_owned()
        }
        "ambush" if all_zero(&["times"]) => "`times` is zero".to_owned(),
        "rare_choice" if all_zero(&["one_in"]) => "`one_in` is zero".to_owned(),
        "intercept" if all_zero(&["share_ppm"]) => "it affects 0% of the messages".to_owned(),
        "intercept" if is("action", "hold") && all_zero(&["delay_ms"]) => "`delay` is zero".to_owned(),
        "aimed" | "ambush"
            if servers == 1 && (is("moment", "sends_snapshot") || is("moment", "installed_snapshot")) =>
        {
            "a single server sends no snapshots".to_owned()
        }
        "weather" if all_zero(&["loss_ppm", "duplicate_ppm", "held_ppm"]) => "it affects 0% of the messages".to_owned(),
        "slow_link" if all_zero(&["extra_ms"]) => "`extra` is zero".to_owned(),
        "narrow_link" if all_zero(&["loss_ppm", "byte_us"]) => "`loss` and `byte` are both zero".to_owned(),
        "clock_jump" if all_zero(&["by_s"]) => "`by` is zero".to_owned(),
        _ if number("factor").is_some_and(|factor| factor < 2) => "`factor` must be at least 2".to_owned(),
        _ => match target {
            Some(Target::Host(host)) if host >= servers && ONLY_SERVERS.contains(&key) => {
                format!("`{key}` applies only to servers, but {} is a client agent", name(host))
            }
            _ => return cut.map_or(Ok(()), |cut| check_cut(&cut, servers, hosts)),
        },
    };
    Err(why)
}

/// Checks that a partition blocks at least one link.
fn check_cut(cut: &Cut, servers: usize, hosts: usize) -> Result<(), String> {
    let why = match cut {
        Cut::Halves(side) | Cut::OneWay(side) if [0, hosts].contains(&BTreeSet::from_iter(side).len()) => {
            "one side of the partition is empty. List some of the hosts, but not all"
        }
        Cut::Bridge(_) if hosts < 3 => "a bridge needs at least 3 hosts",
        Cut::Ring if hosts < 4 => "a ring of fewer than 4 hosts blocks no link",
        Cut::Clients if servers == hosts || servers == 1 => "this partition needs client agents and at least 2 servers",
        _ => return Ok(()),
    };
    Err(why.to_owned())
}

/// Checks that a partition between two datacenters can have an effect. `count` is the number of datacenters.
pub(crate) fn of_wan_cut(cut: &plan::Cut, count: usize) -> Result<(), String> {
    if cut.ms == 0 {
        return Err("the fault can never fire: its duration is zero".to_owned());
    }
    if cut.from == cut.to || cut.from.max(cut.to) >= count {
        return Err(format!("`from` and `to` must be two different datacenter indexes between 0 and {}", count - 1));
    }
    Ok(())
}
