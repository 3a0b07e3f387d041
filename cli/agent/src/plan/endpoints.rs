//! The addresses on which an agent listens, for clients and for other agents.

mod clashes;

use std::net::SocketAddr;

use clashes::Listener;
use lictor_api::restrictions::Restrictions;
use lictor_api::routes;
use lictor_core::migration::survey::Survey;

use super::addresses::{Address, PeerAddresses, api_addresses};
use super::node::Node;
use super::tls::{self, Tls};
use super::{dns, ui, wan};
use crate::settings::{AddressTemplate, PartialConfig, Port};

/// The validated settings of all listeners.
pub(super) struct Endpoints {
    pub(super) peers: PeerAddresses,
    pub(super) client_addr: AddressTemplate,
    pub(super) http: Vec<Address>,
    pub(super) https: Vec<Address>,
    pub(super) restrictions: Restrictions,
    pub(super) tls: Tls,
    pub(super) domain: String,
    pub(super) dns: dns::Plan,
    pub(super) wan: Option<wan::Plan>,
}

impl Endpoints {
    /// Returns whether all ports between agents are bound to loopback addresses.
    pub(super) fn is_loopback(&self, is_server: bool) -> bool {
        let rpc = is_server.then_some(self.peers.bind);
        let wan = self.wan.as_ref().map(|wan| wan.bind.ip());
        rpc.into_iter().chain(wan).chain([self.peers.gossip_bind.ip()]).all(|ip| ip.to_canonical().is_loopback())
    }

    pub(super) fn of(
        config: &PartialConfig,
        node: &Node,
        directory: &Survey,
        warnings: &mut Vec<String>,
    ) -> Result<Self, String> {
        let peers = PeerAddresses::of(config, directory)?;
        let client_addr = config.client_addr()?;
        let http = listeners(config.http_addr.as_ref().unwrap_or(&client_addr), config.http_port()?)?;
        let domain = config.domain()?;
        let tls = tls::plan(config, &node.datacenter, &domain, warnings)?;
        let https = https_addresses(config, &client_addr, &tls, !http.is_empty(), warnings)?;
        let dns = dns::plan(config, &client_addr, &domain, &node.datacenter)?;
        let wan = node.role.server.then(|| wan::plan(config, &peers)).transpose()?.flatten();
        let restrictions = Restrictions::new(
            config.block_endpoints.as_deref().unwrap_or_default(),
            config.allow_write_http_from.as_deref().unwrap_or_default(),
        )?;
        for entry in config.block_endpoints.iter().flatten().filter(|entry| !ui::is_blocked_by(config, entry)) {
            Restrictions::check_entry(entry, routes::all().map(|route| route.path))?;
        }

        let endpoints = Self { peers, client_addr, http, https, restrictions, tls, domain, dns, wan };
        endpoints.check_ports(node.role.server.then_some(config.server_port()? as u16))?;
        Ok(endpoints)
    }

    /// Fails if two listeners need the same port. `server_port` is `None` on a client agent.
    fn check_ports(&self, server_port: Option<u16>) -> Result<(), String> {
        let listener = |key, address| Listener { key, address };
        let mut peers = Vec::new();
        peers.extend(server_port.map(|port| listener("ports.server", SocketAddr::new(self.peers.bind, port))));
        peers.push(listener("ports.serf_lan", self.peers.gossip_bind));
        peers.extend(self.wan.as_ref().map(|wan| listener("ports.serf_wan", wan.bind)));

        let mut clients = Vec::new();
        for (key, addresses) in [("ports.http", &self.http), ("ports.https", &self.https)] {
            clients.extend(addresses.iter().filter_map(Address::tcp).map(|address| listener(key, address)));
        }
        clients.extend(self.dns.addresses.iter().map(|&address| listener("ports.dns", address)));
        clashes::check(&peers, &clients)
    }
}

/// Returns the addresses for HTTP or HTTPS. There are none if `hosts` is empty or the port is off.
fn listeners(hosts: &str, port: Port) -> Result<Vec<Address>, String> {
    if hosts.is_empty() { Ok(Vec::new()) } else { api_addresses(hosts, port.number()) }
}

/// Returns the addresses on which to serve HTTPS.
///
/// Consul's test harnesses set an HTTPS port without any certificate, so that only disables HTTPS, with a warning. It is
/// an error if HTTPS was meant to guard the API, or if the API would be unreachable.
fn https_addresses(
    config: &PartialConfig,
    client_addr: &str,
    tls: &Tls,
    serves_http: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<Address>, String> {
    let own = config.https_addr.as_deref().filter(|address| !address.is_empty());
    let https = listeners(own.unwrap_or(client_addr), config.https_port()?)?;
    if https.is_empty() {
        if own.is_some() && config.https_port.is_none() {
            if tls.verify_clients {
                return Err("addresses.https is set and HTTPS clients need a certificate, but HTTPS is disabled: set \
                            ports.https to a port, or to -1 to run without HTTPS"
                    .to_owned());
            }
            warnings.push("HTTPS is disabled: addresses.https is set, but ports.https is not".to_owned());
        }
        return Ok(https);
    }

    let has_certificate = tls.https_files.cert_file.is_some();
    let has_key = tls.https_files.key_file.is_some();
    if has_certificate && has_key || tls.requested_names.is_some() || tls.is_enrolled {
        return Ok(https);
    }
    if !serves_http {
        return Err("the HTTP API would be unreachable, because ports.http is disabled and HTTPS has no certificate: \
                    set cert_file and key_file, or enable ports.http"
            .to_owned());
    }
    if tls.verify_clients || has_certificate || has_key {
        return Err(
            "ports.https is set, but cert_file or key_file is missing, so only plain HTTP would be served: set \
                    both, or set ports.https to -1"
                .to_owned(),
        );
    }
    warnings.push("HTTPS is disabled: ports.https is set, but cert_file or key_file is missing".to_owned());
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::auto_ports;
    use crate::plan::Plan;
    use crate::settings::{ParsedFile, PartialConfig, Port};

    fn file(settings: &Value) -> PartialConfig {
        PartialConfig { dev: Some(true), ..ParsedFile::of(settings.as_object().unwrap()).unwrap().config }
    }

    /// Returns the numbers of listeners for HTTP, HTTPS, DNS and WAN gossip.
    fn listeners(config: PartialConfig) -> [usize; 4] {
        let plan = Plan::of(config).unwrap();
        [plan.http.len(), plan.https.len(), plan.dns.addresses.len(), plan.wan.iter().count()]
    }

    #[test]
    fn zero_in_a_file_opens_nothing_unless_an_option_overrides_it() {
        let ports = json!({ "http": 0, "https": 0, "dns": 0, "serf_wan": 0 });
        let off = file(&json!({ "ports": ports, "cert_file": "c", "key_file": "k" }));
        assert_eq!(listeners(off.clone()), [0; 4]);
        assert_eq!(listeners(auto_ports::defaults().overlaid(off.clone())), [0; 4]);
        assert_eq!(off.zero_ports(), ["ports.http", "ports.https", "ports.dns", "ports.serf_wan"]);

        let options = PartialConfig { https_port: Some(Port::Number(0)), ..auto_ports::defaults() };
        assert_eq!(listeners(off.clone().overlaid(options.clone())), [1; 4]);
        assert_eq!(off.overlaid(options).zero_ports(), [""; 0]);
        assert_eq!(file(&json!({ "ports": { "http": -1 } })).zero_ports(), [""; 0]);
    }

    #[test]
    fn empty_client_addr_opens_only_listeners_with_their_own_address() {
        let mut settings = json!({ "client_addr": "", "ports": { "https": 8501 }, "cert_file": "c", "key_file": "k" });
        assert_eq!(listeners(file(&settings)), [0, 0, 0, 1]);
        assert!(file(&settings).has_empty_client_addr() && !file(&json!({})).has_empty_client_addr());
        settings["addresses"] = json!({ "http": "", "https": "127.0.0.1", "dns": "127.0.0.1" });
        assert_eq!(listeners(file(&settings)), [0, 1, 1, 1]);
    }

    #[test]
    fn https_that_is_meant_as_a_guard_never_stays_off() {
        for settings in [
            json!({ "ports": { "https": 8501 }, "verify_incoming_https": true }),
            json!({ "ports": { "https": 8501 }, "tls": { "https": { "cert_file": "c" } } }),
            json!({ "ports": { "https": 8501, "http": 0 } }),
            json!({ "addresses": { "https": "127.0.0.1" }, "verify_incoming_https": true }),
        ] {
            let error = Plan::of(file(&settings)).unwrap_err();
            assert!(error.contains("ports.http"), "{settings}: {error}");
        }
        let off = json!({ "addresses": { "https": "127.0.0.1" }, "ports": { "https": -1 }, "verify_incoming": true });
        assert_eq!(listeners(file(&off)), [1, 0, 1, 1]);
    }
}
