//! The addresses on which an agent listens, for clients and for other agents.

use lictor_api::restrictions::Restrictions;
use lictor_api::{Route, routes};

use super::addresses::{Address, PeerAddresses, api_addresses};
use super::node::Node;
use super::tls::{self, Tls};
use super::{dns, ui, wan};
use crate::settings::{AddressTemplate, PartialConfig};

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
    pub(super) fn of(config: &PartialConfig, node: &Node, warnings: &mut Vec<String>) -> Result<Self, String> {
        let peers = PeerAddresses::of(config, warnings)?;
        let client_addr = config.client_addr()?;
        let http = api_addresses(config.http_addr.as_ref().unwrap_or(&client_addr), config.http_port()?)?;
        let domain = config.domain()?;
        let tls = tls::plan(config, &node.datacenter, &domain, warnings)?;
        let https = https_addresses(config, &client_addr, &tls, warnings)?;
        let dns = dns::plan(config, &client_addr, &domain, &node.datacenter)?;
        let wan = node.role.server.then(|| wan::plan(config, &peers)).transpose()?.flatten();
        let restrictions = Restrictions::new(
            config.block_endpoints.as_deref().unwrap_or_default(),
            config.allow_write_http_from.as_deref().unwrap_or_default(),
        )?;
        let warning = |entry: &String| Restrictions::warning(entry, routes::all().map(Route::path));
        let entries = config.block_endpoints.iter().flatten().filter(|entry| !ui::is_blocked_by(config, entry));
        warnings.extend(entries.filter_map(warning));
        Ok(Self { peers, client_addr, http, https, restrictions, tls, domain, dns, wan })
    }
}

/// Returns the addresses on which to serve HTTPS.
///
/// An HTTPS port without a certificate is normally not an error, because test harnesses use that configuration. HTTPS
/// is then disabled with a warning. However, if HTTP is disabled too, this function fails, because the API would be
/// unreachable.
fn https_addresses(
    config: &PartialConfig,
    client_addr: &str,
    tls: &Tls,
    warnings: &mut Vec<String>,
) -> Result<Vec<Address>, String> {
    let own = config.https_addr.as_deref().filter(|address| !address.is_empty());
    let https = api_addresses(own.unwrap_or(client_addr), config.https_port()?)?;
    let has_certificate =
        tls.https_files.cert_file.is_some() && tls.https_files.key_file.is_some() || tls.requested_names.is_some();
    if https.is_empty() && own.is_some() {
        warnings.push("HTTPS is disabled: addresses.https is set, but ports.https is not".to_owned());
    }
    if !https.is_empty() && !has_certificate {
        if config.http_port.is_some_and(|port| port < 0) {
            return Err("the HTTP API would be unreachable, because ports.http is disabled and HTTPS has no \
                        certificate: set cert_file and key_file, or enable ports.http"
                .to_owned());
        }
        warnings.push("HTTPS is disabled: ports.https is set, but cert_file or key_file is missing".to_owned());
        return Ok(Vec::new());
    }
    Ok(https)
}
