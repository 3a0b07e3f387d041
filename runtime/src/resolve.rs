//! Host name resolution. The system resolver blocks its thread, possibly for a long time.
//!
//! IP addresses are parsed here by Go's rules, because the system resolver also accepts forms such as `127.1` and octal
//! numbers.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The maximum number of concurrent lookups. Each lookup occupies a thread.
const MAX_CONCURRENT: usize = 8;

/// The maximum number of lookups that are running or queued.
const MAX_PENDING: usize = 256;

/// The timeout for a lookup.
const TIMEOUT: Duration = Duration::from_secs(5);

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

/// A resolver that uses the system's host name lookup. Clones are cheap and share their limits.
#[derive(Clone, Debug)]
pub(crate) struct Resolver {
    threads: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl Resolver {
    pub(crate) fn new() -> Self {
        Self { threads: Arc::new(Semaphore::new(MAX_CONCURRENT)), waiting: Arc::new(Semaphore::new(MAX_PENDING)) }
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
        let Ok(_waiting) = self.waiting.try_acquire() else {
            return Err(io::Error::other("too many concurrent DNS lookups"));
        };
        let found = match timeout(TIMEOUT, self.system_lookup(name.to_owned())).await {
            Ok(found) => found?,
            Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out")),
        };
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no such host"));
        }
        Ok(found)
    }

    /// Runs the system's lookup on a blocking thread. If the caller stops waiting, the lookup continues to run. It
    /// counts towards the concurrency limit until it finishes.
    async fn system_lookup(&self, name: String) -> io::Result<Vec<SocketAddr>> {
        let thread = self.threads.clone().acquire_owned().await.expect("the semaphore is never closed");
        let asking = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            let mut found = Vec::new();
            for mut endpoint in (name.as_str(), 0).to_socket_addrs()? {
                if let IpAddr::V4(ip) = endpoint.ip().to_canonical() {
                    endpoint.set_ip(ip.into());
                }
                if !found.contains(&endpoint) {
                    found.push(endpoint);
                }
            }
            Ok(found)
        });
        asking.await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }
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

    #[tokio::test(start_paused = true)]
    async fn lookup_without_thread_times_out() {
        let resolver = Resolver::new();
        let _all = resolver.threads.acquire_many(MAX_CONCURRENT as u32).await.unwrap();
        let error = resolver.addresses("localhost").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        let _none = resolver.waiting.acquire_many(MAX_PENDING as u32).await.unwrap();
        assert!(resolver.addresses("localhost").await.unwrap_err().to_string().contains("too many"));
    }
}
