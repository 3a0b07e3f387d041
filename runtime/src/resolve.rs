//! Host name resolution. The system resolver blocks its thread, possibly for a long time.
//!
//! Each name has at most one lookup at a time, on a thread of its own. A silent name server therefore delays only the
//! callers that need its names, and never occupies the blocking threads of tokio.
//!
//! A lookup has no timeout here, because only the system knows when it has tried all name servers. Callers have their own
//! deadlines.
//!
//! IP addresses are parsed here by Go's rules, because the system resolver also accepts forms such as `127.1` and octal
//! numbers.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use crate::descriptors::concurrent_checks;

/// The maximum number of names that are remembered as resolvable.
const MAX_RESOLVED: usize = 65_536;

/// An IP address or host name, parsed from user input. IPv6 addresses are written without brackets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host<'a> {
    Ip(IpAddr),
    /// An IPv6 address with its zone. The zone is the name or number of the network interface that leads to the
    /// address.
    Zoned(Ipv6Addr, &'a str),
    Name(&'a str),
}

impl<'a> Host<'a> {
    /// Parses a host as an IP address or a name. Fails for ambiguous numeric forms that resolvers interpret
    /// differently, such as `010.0.0.1`, `0x7f.1` and `2130706433`.
    pub(crate) fn parse(text: &'a str) -> io::Result<Self> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(Self::Ip(ip.to_canonical()));
        }
        if let Some((ip, zone)) = text.split_once('%')
            && let Ok(ip) = ip.parse::<Ipv6Addr>()
        {
            // IPv4 has no zones, so ignore the zone of a mapped address, as Go does.
            return Ok(ip.to_ipv4_mapped().map_or(Self::Zoned(ip, zone), |ip| Self::Ip(ip.into())));
        }
        if text.split('.').all(is_number) {
            let reason = "an IPv4 address must consist of four decimal numbers from 0 to 255, without leading zeros";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        Ok(Self::Name(text))
    }
}

/// Returns whether C's `inet_aton` could parse `part` as a component of an address.
fn is_number(part: &str) -> bool {
    match part.strip_prefix("0x").or_else(|| part.strip_prefix("0X")) {
        Some(digits) => digits.bytes().all(|digit| digit.is_ascii_hexdigit()),
        None => !part.is_empty() && part.bytes().all(|digit| digit.is_ascii_digit()),
    }
}

/// The outcome of a lookup, or `None` while the lookup is running.
type Outcome = Option<io::Result<Vec<SocketAddr>>>;

/// A resolver that uses the system's host name lookup. Clones are cheap and share their lookups.
#[derive(Clone, Debug)]
pub(crate) struct Resolver {
    lookups: Arc<Mutex<Lookups>>,
    /// The number of running lookups at which other names are refused. A lookup cannot be cancelled, so it can outlast
    /// the check that started it. Names that resolved last time may use twice this number.
    limit: usize,
    /// The blocking lookup function.
    system: fn(&str) -> io::Result<Vec<SocketAddr>>,
}

#[derive(Debug, Default)]
struct Lookups {
    running: HashMap<String, watch::Receiver<Outcome>>,
    /// The names whose last lookup succeeded.
    resolved: HashSet<String>,
}

impl Resolver {
    pub(crate) fn new() -> Self {
        Self { lookups: Arc::default(), limit: concurrent_checks(), system: system_lookup }
    }

    /// Returns the addresses of a host in the system's order, without duplicates. The result is never empty.
    pub(crate) async fn addresses(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let mut found = Vec::new();
        for endpoint in self.endpoints(name, 0).await? {
            if !found.contains(&endpoint.ip()) {
                found.push(endpoint.ip());
            }
        }
        Ok(found)
    }

    /// Returns the socket addresses for `host` and `port`. Link-local addresses include the IPv6 zone, which is needed
    /// to connect to them.
    pub(crate) async fn endpoints(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut found = match Host::parse(host)? {
            Host::Ip(ip) => vec![SocketAddr::new(ip, port)],
            Host::Zoned(ip, zone) => vec![SocketAddrV6::new(ip, port, 0, self.zone_number(zone).await?).into()],
            Host::Name(name) => self.look_up(name).await?,
        };
        for endpoint in &mut found {
            endpoint.set_port(port);
        }
        Ok(found)
    }

    /// Returns the index of the network interface `zone`. The system resolver reports the index only for link-local
    /// addresses, so this function looks up a link-local address in that zone.
    async fn zone_number(&self, zone: &str) -> io::Result<u32> {
        match self.look_up(&format!("fe80::1%{zone}")).await.as_deref() {
            Ok([SocketAddr::V6(found), ..]) if found.scope_id() != 0 => Ok(found.scope_id()),
            _ => Err(io::Error::new(io::ErrorKind::NotFound, format!("unknown network interface {zone:?}"))),
        }
    }

    async fn look_up(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let mut lookup = self.join_or_start(name)?;
        let outcome = lookup.wait_for(Option::is_some).await;
        match outcome.as_deref() {
            Ok(Some(Ok(found))) if found.is_empty() => Err(io::Error::new(io::ErrorKind::NotFound, "no such host")),
            Ok(Some(Ok(found))) => Ok(found.clone()),
            Ok(Some(Err(error))) => Err(io::Error::new(error.kind(), error.to_string())),
            Ok(None) | Err(_) => Err(io::Error::other("internal error: the DNS lookup ended without a result")),
        }
    }

    /// Returns the running lookup of a name, or starts one. The lookup continues if its callers stop waiting.
    fn join_or_start(&self, name: &str) -> io::Result<watch::Receiver<Outcome>> {
        let mut lookups = self.lookups();
        if let Some(running) = lookups.running.get(name) {
            return Ok(running.clone());
        }
        let limit = if lookups.resolved.contains(name) { self.limit.saturating_mul(2) } else { self.limit };
        if lookups.running.len() >= limit {
            return Err(io::Error::other(format!(
                "{limit} other DNS lookups have not finished: check the name servers, or raise the limit on open files"
            )));
        }

        let (sender, receiver) = watch::channel(None);
        let resolver = self.clone();
        let own_name = name.to_owned();
        std::thread::Builder::new().name("lictor-lookup".to_owned()).spawn(move || {
            let found = (resolver.system)(&own_name);
            resolver.finish(own_name, found.is_ok());
            sender.send_replace(Some(found));
        })?;
        lookups.running.insert(name.to_owned(), receiver.clone());
        Ok(receiver)
    }

    fn finish(&self, name: String, has_resolved: bool) {
        let mut lookups = self.lookups();
        lookups.running.remove(&name);
        lookups.resolved.remove(&name);
        if has_resolved {
            if lookups.resolved.len() >= MAX_RESOLVED {
                lookups.resolved.clear();
            }
            lookups.resolved.insert(name);
        }
    }

    fn lookups(&self) -> MutexGuard<'_, Lookups> {
        self.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Asks the system for the addresses of a name. Blocks until the system answers or gives up.
fn system_lookup(name: &str) -> io::Result<Vec<SocketAddr>> {
    let mut found = Vec::new();
    for mut endpoint in (name, 0).to_socket_addrs()? {
        if let IpAddr::V4(ip) = endpoint.ip().to_canonical() {
            endpoint.set_ip(ip.into());
        }
        if !found.contains(&endpoint) {
            found.push(endpoint);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn names_and_addresses_resolve() {
        let resolver = Resolver::new();
        assert!(resolver.addresses("localhost").await.unwrap().iter().all(IpAddr::is_loopback));
        assert_eq!(resolver.addresses("::1").await.unwrap(), ["::1".parse::<IpAddr>().unwrap()]);
        // A host name cannot contain spaces.
        assert!(resolver.addresses("no such host").await.is_err());
    }

    #[test]
    fn only_unambiguous_addresses_parse_as_ips() {
        let ip = |text: &str| Ok(Host::Ip(text.parse().unwrap()));
        let parse = |text| Host::parse(text).map_err(|error| error.kind());
        assert_eq!(parse("127.0.77.1"), ip("127.0.77.1"));
        assert_eq!(parse("::ffff:127.0.0.1"), ip("127.0.0.1"));
        assert_eq!(parse("::ffff:127.0.0.1%lo"), ip("127.0.0.1"));
        assert_eq!(parse("fe80::1%eth0"), Ok(Host::Zoned("fe80::1".parse().unwrap(), "eth0")));
        for name in ["web.1", "1.web", "0xweb", "127.0.0.1.", "a", "1::2::3"] {
            assert_eq!(parse(name), Ok(Host::Name(name)));
        }
        for ambiguous in ["127.0.077.1", "127.1", "2130706433", "0x7f.1", "0X7F000001", "0177.0.0.1", "256.0.0.1"] {
            assert_eq!(parse(ambiguous), Err(io::ErrorKind::InvalidInput), "{ambiguous}");
        }
    }

    #[tokio::test]
    async fn zone_resolves_to_interface_index() {
        let resolver = Resolver::new();
        for host in ["::1%lo", "fe80::1%lo"] {
            let found = resolver.endpoints(host, 80).await.unwrap();
            assert!(
                matches!(found[..], [SocketAddr::V6(found)] if found.scope_id() != 0 && found.port() == 80),
                "{found:?}"
            );
        }
        let error = resolver.endpoints("::1%no-such", 80).await.unwrap_err();
        assert_eq!(error.to_string(), "unknown network interface \"no-such\"");
    }

    /// Returns a resolver whose lookups of names below `silent.test` never end.
    fn with_silent_name_server(limit: usize) -> Resolver {
        let system = |name: &str| {
            while name.ends_with(".silent.test") {
                std::thread::park();
            }
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))])
        };
        Resolver { limit, system, ..Resolver::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_lookup_and_wait_for_the_system() {
        let resolver = with_silent_name_server(1);
        for _ in 0..3 {
            let lookup = tokio::time::timeout(std::time::Duration::from_secs(60), resolver.addresses("db.silent.test"));
            assert!(lookup.await.is_err(), "the resolver must not give up before its caller");
        }
        assert_eq!(resolver.lookups().running.len(), 1);
    }

    #[tokio::test]
    async fn silent_names_do_not_affect_others() {
        let resolver = with_silent_name_server(20);
        for number in 0..19 {
            resolver.join_or_start(&format!("db{number}.silent.test")).unwrap();
        }
        resolver.addresses("near.test").await.unwrap();

        resolver.join_or_start("last.silent.test").unwrap();
        let error = resolver.addresses("excess.silent.test").await.unwrap_err();
        assert!(error.to_string().contains("20 other DNS lookups"), "{error}");
        resolver.addresses("near.test").await.expect("a name that has resolved is served beyond the limit");
    }
}
