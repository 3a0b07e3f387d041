//! Reads the fields `zones` and `zone_rtt`.

use std::collections::BTreeSet;
use std::time::Duration;

use lictor_core::duration;

use super::node::{Node, short};
use super::overlay::host_name;
use crate::world::event_log::name;
use crate::world::kernel::zones::{ZONE_RTT, ZONES, ZoneName, Zones};

/// Reads the zones of a plan with this number of hosts.
pub(super) fn read(root: &Node<'_>, hosts: usize) -> Result<Zones, String> {
    let zones = match root.get(ZONES) {
        None => Zones::default(),
        Some(node) if node.value.is_object() => read_members(&node, hosts)?,
        Some(node) if node.value.is_number() => {
            let count = node.integer(1, Zones::MAX_COUNT as i128)? as usize;
            if count > hosts {
                return Err(node.error(format!(
                    "{count} zones need at least {count} hosts, but the plan has {hosts}. To add hosts, set `servers` \
                     or `client_agents`"
                )));
            }
            Zones::round_robin(count, hosts)
        }
        Some(node) => return Err(node.expected(r#"a number, or the hosts of each zone, as in {"a": ["n1", "n4"]}"#)),
    };
    match root.get(ZONE_RTT) {
        None => Ok(zones),
        Some(node) if zones.names().len() < 2 => Err(node.error("this field needs at least two zones: set `zones`")),
        Some(node) if node.value.is_object() => read_pairs(&node, zones),
        Some(node) => Ok(zones.with_rtt(read_rtt(&node)?)),
    }
}

/// Reads `zones` in the form `{"a": ["n1", "n4"], …}`.
fn read_members(node: &Node<'_>, hosts: usize) -> Result<Zones, String> {
    let lists = node.fields()?;
    if lists.len() > Zones::MAX_COUNT {
        return Err(node.error(format!("a plan can have at most {} zones", Zones::MAX_COUNT)));
    }

    let mut of_host: Vec<Option<ZoneName>> = vec![None; hosts];
    for (text, list) in lists {
        let zone: ZoneName = text.parse().map_err(|why: String| list.error(why))?;
        let members = list.items("a list of hosts")?;
        if members.is_empty() {
            return Err(list.error("the zone has no host: add one, or remove the zone"));
        }
        for member in members {
            let text = member.string("a host, such as \"n2\"")?;
            let host = host_name(text, &[hosts], 0, &[]).map_err(|why| member.error(why))?.host;
            if let Some(other) = of_host[host].replace(zone) {
                return Err(member.error(format!("{} is in the zone `{other}` already", name(host))));
            }
        }
    }
    match of_host.iter().position(Option::is_none) {
        Some(host) => Err(node.error(format!("{} is in no zone: list every host once", name(host)))),
        None => Ok(Zones::new(of_host.into_iter().flatten().collect())),
    }
}

/// Reads `zone_rtt` in the form `{"a-b": "80ms", …}`.
fn read_pairs(node: &Node<'_>, mut zones: Zones) -> Result<Zones, String> {
    let pairs = zones.pairs();
    let mut missing: BTreeSet<_> = pairs.iter().copied().collect();
    for (key, value) in node.fields()? {
        // A name may contain a hyphen itself.
        let is_named = |(one, other): &&(_, _)| key == format!("{one}-{other}") || key == format!("{other}-{one}");
        let pair = match pairs.iter().filter(is_named).collect::<Vec<_>>()[..] {
            [pair] => *pair,
            [] => {
                let (one, other) = pairs[0];
                return Err(node.error(format!("`{}` does not name two zones, as `{one}-{other}` does", short(key))));
            }
            _ => return Err(node.error(format!("`{}` names several pairs: rename a zone", short(key)))),
        };
        if !missing.remove(&pair) {
            return Err(value.error("this pair is listed twice: a round trip is the same from both ends"));
        }
        zones.set_rtt(pair, read_rtt(&value)?);
    }
    match missing.first() {
        Some((one, other)) => Err(node.error(format!("`{one}-{other}` is missing: list every pair of zones"))),
        None => Ok(zones),
    }
}

fn read_rtt(node: &Node<'_>) -> Result<Duration, String> {
    let rtt = u64::try_from(node.nanos()?).ok().map(Duration::from_nanos).filter(|rtt| *rtt <= Zones::MAX_RTT);
    rtt.ok_or_else(|| node.expected(&format!("a duration from 0s to {}", duration::format(Zones::MAX_RTT))))
}
