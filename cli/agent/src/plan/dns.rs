//! Validates the settings of the agent's DNS server.

use std::net::{SocketAddr, ToSocketAddrs as _};

use lictor_core::dns;
use lictor_core::duration::parse_positive;
use lictor_runtime::dns::{Options, Soa};

use super::addresses::{Address, api_addresses, parse_ip};
use crate::settings::PartialConfig;

/// The default port of a recursor (an upstream DNS server).
const RECURSOR_PORT: u16 = 53;

/// The validated DNS settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The addresses to listen on. Empty if DNS is disabled.
    pub(crate) addresses: Vec<SocketAddr>,
    /// Whether the agent must fail to start if it cannot bind the DNS port. This is true if the port was set
    /// explicitly. If the default port is in use, the agent starts without DNS.
    pub(crate) is_required: bool,
    pub(crate) options: Options,
    pub(crate) caching: Option<dns::Caching>,
    pub(crate) soa: Soa,
}

/// Validates the DNS settings. `client_addr` may list several addresses, or none. This function may block, because it resolves
/// the host names of recursors.
pub(crate) fn plan(config: &PartialConfig, client_addr: &str, domain: &str, datacenter: &str) -> Result<Plan, String> {
    let own = config.dns_addr.as_deref().filter(|address| !address.is_empty());
    let mut addresses = Vec::new();
    let found = match own.unwrap_or(client_addr) {
        "" => Ok(Vec::new()),
        hosts => api_addresses(hosts, config.dns_port()?.number()),
    };
    for address in found.map_err(|error| if own.is_some() { format!("addresses.dns: {error}") } else { error })? {
        match address {
            Address::Tcp(address) => addresses.push(address),
            Address::Unix(_) if own.is_some() => {
                return Err(format!("'addresses.dns' must be an IP address, not \"{address}\""));
            }
            // Unix sockets serve HTTP only.
            Address::Unix(_) => {}
        }
    }
    let plain = |name: &str| name.trim_matches('.').to_ascii_lowercase();
    let service_ttl = config.dns_service_ttl.iter().flatten().map(|(name, ttl)| match parse_positive(ttl) {
        Some(ttl) => Ok((name.to_ascii_lowercase(), ttl.unwrap_or_default())),
        None => Err(format!("'dns_config.service_ttl.{name}' must be a duration such as \"10s\", not \"{ttl}\"")),
    });
    let caching = config.dns_use_cache()?.then_some(dns::Caching::new(config.dns_cache_max_age()?));
    let names = dns::Options {
        domain: plain(domain),
        alt_domain: config.alt_domain.as_deref().map(plain).filter(|name| !name.is_empty()),
        datacenter: datacenter.to_owned(),
        only_passing: config.dns_only_passing()?,
        allow_stale: config.dns_allow_stale()? || caching.is_some(),
        max_stale: config.dns_max_stale()?,
        node_ttl: config.dns_node_ttl()?,
        service_ttl: service_ttl.collect::<Result<_, _>>()?,
        translates_addresses: config.translate_wan_addrs()?,
    };
    let default = Options::default();
    let options = Options {
        names,
        udp_answers: Some(config.dns_udp_answer_limit()?).filter(|limit| *limit > 0).unwrap_or(default.udp_answers),
        marks_truncated: config.dns_enable_truncate()?,
        writes_out_names: config.dns_disable_compression()?,
        recursors: config.recursors.iter().flatten().map(|text| recursor(text)).collect::<Result<_, _>>()?,
        recursor_timeout: config.dns_recursor_timeout()?,
    };
    Ok(Plan { addresses, is_required: config.dns_port.is_some(), options, caching, soa: soa(config)? })
}

fn soa(config: &PartialConfig) -> Result<Soa, String> {
    let mut soa = Soa::default();
    soa.refresh = config.dns_soa_refresh()?;
    soa.retry = config.dns_soa_retry()?;
    soa.expire = config.dns_soa_expire()?;
    soa.min_ttl = config.dns_soa_min_ttl()?;
    Ok(soa)
}

/// Parses the address or host name of a recursor, with an optional port. A host name resolves to its first address,
/// preferring IPv4.
fn recursor(text: &str) -> Result<SocketAddr, String> {
    if let Some(address) = text.parse().ok().or_else(|| parse_ip(text).map(|ip| SocketAddr::new(ip, RECURSOR_PORT))) {
        return Ok(address);
    }
    let wrong = |why: &str| format!("'recursors' must be addresses or names of DNS servers, not \"{text}\": {why}");
    let (name, port) = match text.split_once(':') {
        Some((name, port)) => (name, port.parse().map_err(|_| wrong("the port must be a number from 0 to 65535"))?),
        None => (text, RECURSOR_PORT),
    };
    let found: Vec<SocketAddr> = (name, port).to_socket_addrs().map_err(|error| wrong(&error.to_string()))?.collect();
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| wrong("the name does not resolve to an address"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Port;

    #[test]
    fn port_and_recursors_are_read() {
        let plan = |config: &PartialConfig| super::plan(config, "127.0.0.1", "Consul.", "dc1");
        let served = |client: &str, own: &str| {
            let config = PartialConfig { dns_addr: Some(own.into()), ..PartialConfig::default() };
            let plan = super::plan(&config, client, "consul", "dc1").unwrap();
            plan.addresses.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(served("127.0.0.1 unix:///run/l.sock 127.0.0.2", ""), ["127.0.0.1:8600", "127.0.0.2:8600"]);
        assert_eq!(served("[::]", ""), ["[::]:8600"]);
        assert_eq!(served("127.0.0.1", "10.0.0.1 ::1"), ["10.0.0.1:8600", "[::1]:8600"]);
        assert!(served("unix:///run/l.sock", "").is_empty());
        let default = plan(&PartialConfig::default()).unwrap();
        assert_eq!(default.addresses, ["127.0.0.1:8600".parse().unwrap()]);
        assert_eq!((default.options.names.domain.as_str(), default.is_required), ("consul", false));
        let recursors =
            ["8.8.8.8", "[2001:db8::1]", "10.0.0.1:5353", "localhost", "localhost:8600"].map(Into::into).to_vec();
        let config =
            PartialConfig { dns_port: Some(Port::Number(-1)), recursors: Some(recursors), ..PartialConfig::default() };
        let disabled = plan(&config).unwrap();
        assert!(disabled.addresses.is_empty());
        let asked: Vec<String> = disabled.options.recursors.iter().map(ToString::to_string).collect();
        assert_eq!(asked, ["8.8.8.8:53", "[2001:db8::1]:53", "10.0.0.1:5353", "127.0.0.1:53", "127.0.0.1:8600"]);
        for wrong in [
            PartialConfig { dns_port: Some(Port::Number(70_000)), ..PartialConfig::default() },
            PartialConfig { dns_addr: Some("here".into()), ..PartialConfig::default() },
            PartialConfig { dns_addr: Some("unix:///run/l.sock".into()), ..PartialConfig::default() },
            PartialConfig { recursors: Some(vec!["localhost:dns".into()]), ..PartialConfig::default() },
            PartialConfig {
                dns_service_ttl: Some([("web".to_owned(), "soon".to_owned())].into()),
                ..PartialConfig::default()
            },
        ] {
            assert!(plan(&wrong).is_err(), "{wrong:?}");
        }
    }
}
