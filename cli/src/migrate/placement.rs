//! Compares the name and the addresses of a running Consul agent with those that Lictor derives from the agent's files.
//! The same files can give different results, because the defaults differ.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use lictor_agent::daemon::Placement;
use serde_json::Value;

use super::report::Report;

pub(super) const KIND: &str = "address";

/// Reports each difference as a problem. `agent` is Consul's response to `/v1/agent/self`. Values that this release of
/// Consul does not report are skipped.
pub(super) fn compare(agent: &Value, placement: &Placement, report: &mut Report) {
    let Placement { config, http, https, dns, .. } = placement;
    // Before 1.0, Consul had no `DebugConfig`.
    let field = |name: &str| agent["DebugConfig"][name].as_str().or_else(|| agent["Config"][name].as_str());

    for (key, name, ours) in [("node_name", "NodeName", &config.name), ("datacenter", "Datacenter", &config.datacenter)]
    {
        if let Some(theirs) = field(name).filter(|theirs| *theirs != ours.as_str()) {
            report.problem(KIND, key, difference(theirs, ours));
        }
    }

    let advertised =
        field("AdvertiseAddrLAN").or_else(|| field("AdvertiseAddr")).or_else(|| agent["Member"]["Addr"].as_str());
    let addresses = advertised.and_then(ip).zip(ip(&config.settings.advertise_addr));
    if let Some((theirs, ours)) = addresses.filter(|(theirs, ours)| theirs != ours) {
        report.problem(KIND, "advertise_addr", difference(&theirs.to_string(), &ours.to_string()));
    }

    for (purpose, name, ours) in [
        ("LAN gossip", "SerfAdvertiseAddrLAN", Some(config.gossip.address)),
        ("WAN gossip", "SerfAdvertiseAddrWAN", config.wan.as_ref().map(|wan| wan.address)),
        ("server", "RPCAdvertiseAddr", config.server.then_some(config.address)),
    ] {
        let Some((theirs, ours)) = field(name).and_then(socket_address).zip(ours) else { continue };
        // These addresses follow `advertise_addr` by default, and one cause needs only one finding.
        let is_reported = addresses == Some((theirs.ip(), ours.ip())) && theirs.port() == ours.port();
        if theirs != ours && !is_reported {
            report.problem(KIND, purpose, difference(&theirs.to_string(), &ours.to_string()));
        }
    }

    // Port 0 disables the pool in Consul, and selects a free port in Lictor.
    if let Some(wan) = config.wan.as_ref().filter(|_| agent["DebugConfig"]["SerfPortWAN"] == -1) {
        report.problem(KIND, "WAN gossip", difference("no address", &wan.address.to_string()));
    }

    for (purpose, name, ours) in [("HTTP", "HTTPAddrs", http), ("HTTPS", "HTTPSAddrs", https), ("DNS", "DNSAddrs", dns)]
    {
        let Some(theirs) = agent["DebugConfig"][name].as_array() else { continue };
        let theirs = list(theirs.iter().filter_map(Value::as_str).filter_map(socket_address));
        let ours = list(ours.iter().copied());
        if theirs != ours {
            report.problem(KIND, purpose, difference(&theirs, &ours));
        }
    }
}

fn difference(theirs: &str, ours: &str) -> String {
    format!(
        "Consul uses {theirs}, but Lictor would use {ours} on this machine: set the value in the configuration files, \
         even if Consul gets it from its command line"
    )
}

fn ip(text: &str) -> Option<IpAddr> {
    text.parse().ok()
}

/// Parses an address such as `tcp://127.0.0.1:8500`.
fn socket_address(text: &str) -> Option<SocketAddr> {
    text.strip_prefix("tcp://")?.parse().ok()
}

/// Formats addresses in a canonical order.
fn list(addresses: impl Iterator<Item = SocketAddr>) -> String {
    let sorted: BTreeSet<_> = addresses.map(|address| address.to_string()).collect();
    if sorted.is_empty() { "no address".to_owned() } else { Vec::from_iter(sorted).join(" and ") }
}
