//! Finds listeners that need the same port, so that one of them could be opened on no machine.

use std::net::SocketAddr;

use crate::ipv6_only;

/// A TCP port that the agent opens.
pub(super) struct Listener {
    /// The setting of the port.
    pub(super) key: &'static str,
    pub(super) address: SocketAddr,
}

/// Fails if two listeners need the same port. `peers` and `clients` hold the listeners for other agents and for clients.
pub(super) fn check(peers: &[Listener], clients: &[Listener]) -> Result<(), String> {
    let serves_both_families = |address: SocketAddr| {
        let is_wildcard = address.is_ipv6() && address.ip().is_unspecified();
        let is_for_clients = clients.iter().any(|client| client.address == address);
        is_wildcard && !(is_for_clients && ipv6_only::is_needed(address, clients.iter().map(|client| client.address)))
    };
    let overlap = |one: SocketAddr, other: SocketAddr| {
        if one.is_ipv4() == other.is_ipv4() {
            one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified()
        } else {
            serves_both_families(one) || serves_both_families(other)
        }
    };

    let mut open: Vec<&Listener> = Vec::new();
    for listener in peers.iter().chain(clients).filter(|listener| listener.address.port() != 0) {
        let Listener { key, address } = *listener;
        match open.iter().find(|other| other.address.port() == address.port() && overlap(other.address, address)) {
            None => open.push(listener),
            Some(other) if other.key == key => {
                return Err(format!(
                    "{key} would be opened twice, on {} and {address}: remove one of the addresses from client_addr \
                     or addresses",
                    other.address
                ));
            }
            Some(other) => {
                return Err(format!(
                    "{} ({}) and {key} ({address}) need the same port: change one of them",
                    other.key, other.address
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::plan::Plan;
    use crate::settings::{ParsedFile, PartialConfig};

    fn plan(settings: &Value) -> Result<Plan, String> {
        let config = ParsedFile::of(settings.as_object().unwrap())?.config;
        Plan::of(PartialConfig { dev: Some(true), ..config })
    }

    #[test]
    fn listeners_on_one_port_are_refused() {
        for (settings, expected) in [
            (json!({ "ports": { "http": 8301 } }), "ports.serf_lan (127.0.0.1:8301) and ports.http (127.0.0.1:8301)"),
            (json!({ "ports": { "http": 8302 } }), "ports.serf_wan"),
            (json!({ "ports": { "serf_lan": 8300 } }), "ports.server"),
            (json!({ "ports": { "serf_wan": 8301 } }), "ports.serf_wan"),
            (json!({ "ports": { "dns": 8500 } }), "ports.dns"),
            (json!({ "ports": { "http": 8600 } }), "ports.dns"),
            (json!({ "ports": { "https": 8500 }, "cert_file": "c", "key_file": "k" }), "ports.https"),
            (json!({ "ports": { "http": 8300 }, "client_addr": "0.0.0.0" }), "ports.server"),
            (json!({ "ports": { "http": 8300 }, "client_addr": "::" }), "ports.server"),
            (json!({ "client_addr": "0.0.0.0 127.0.0.1" }), "ports.http would be opened twice"),
        ] {
            let error = plan(&settings).unwrap_err();
            assert!(error.contains(expected), "{settings}: {error}");
        }
    }

    #[test]
    fn listeners_that_can_start_together_are_accepted() {
        for settings in [
            json!({ "ports": { "http": 8301 }, "client_addr": "127.0.0.2" }),
            json!({ "ports": { "http": 8301 }, "client_addr": "::1" }),
            json!({ "ports": { "server": 0, "serf_lan": 0 } }),
            json!({ "ports": { "http": 8302, "serf_wan": -1 } }),
            json!({ "client_addr": "0.0.0.0 ::" }),
        ] {
            assert_eq!(plan(&settings).err(), None, "{settings}");
        }
    }
}
