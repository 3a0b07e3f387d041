//! Host name resolution. The system's lookup blocks its thread, possibly for a long time.
//!
//! What counts as an address is decided here, by the rules of Go and not by those of the system, which also reads `127.1`
//! and octal numbers.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Most lookups at the same time. Each one has a thread.
const AT_ONCE: usize = 8;

/// Most lookups that wait for an answer.
const WAITING: usize = 256;

/// Timeout of a lookup.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Host as users write it, without brackets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host<'a> {
    Ip(IpAddr),
    /// Address with its zone: the network interface, by name or number, through which it is reached.
    Zoned(Ipv6Addr, &'a str),
    Name(&'a str),
}

impl<'a> Host<'a> {
    /// Distinguishes addresses from names. Fails for numbers that the system's lookup would read as some IPv4 address,
    /// and others as a different one: `010.0.0.1`, `0x7f.1`, `2130706433`.
    pub(crate) fn parse(text: &'a str) -> io::Result<Self> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(Self::Ip(ip.to_canonical()));
        }
        if let Some((ip, zone)) = text.split_once('%')
            && let Ok(ip) = ip.parse::<Ipv6Addr>()
        {
            // IPv4 has no zones. Go ignores them, too.
            return Ok(ip.to_ipv4_mapped().map_or(Self::Zoned(ip, zone), |ip| Self::Ip(ip.into())));
        }
        if text.split('.').all(is_number) {
            let reason = "an IPv4 address must consist of four decimal numbers from 0 to 255, without leading zeros";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        Ok(Self::Name(text))
    }
}

/// Returns whether C's `inet_aton` may take this for a part of an address.
fn is_number(part: &str) -> bool {
    match part.strip_prefix("0x").or_else(|| part.strip_prefix("0X")) {
        Some(digits) => digits.bytes().all(|digit| digit.is_ascii_hexdigit()),
        None => !part.is_empty() && part.bytes().all(|digit| digit.is_ascii_digit()),
    }
}

/// Resolver that asks the system for the addresses of hosts. Clones are cheap and share their limits.
#[derive(Clone, Debug)]
pub(crate) struct Resolver {
    threads: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl Resolver {
    pub(crate) fn new() -> Self {
        Self { threads: Arc::new(Semaphore::new(AT_ONCE)), waiting: Arc::new(Semaphore::new(WAITING)) }
    }

    /// Returns the addresses of a host in the system's order, without duplicates. There is at least one.
    pub(crate) async fn addresses(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let mut found = Vec::new();
        for endpoint in self.endpoints(name, 0).await? {
            if !found.contains(&endpoint.ip()) {
                found.push(endpoint.ip());
            }
        }
        Ok(found)
    }

    /// Returns the same with a port, and with the zones that connections to link-local addresses need.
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

    /// Returns the number of a network interface. The system's lookup knows it, but only for link-local addresses.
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
        let found = match timeout(TIMEOUT, self.ask(name.to_owned())).await {
            Ok(found) => found?,
            Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out")),
        };
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no such host"));
        }
        Ok(found)
    }

    /// Runs the system's lookup on a thread. If the caller stops waiting, the lookup runs on, and its thread counts
    /// until it ends.
    async fn ask(&self, name: String) -> io::Result<Vec<SocketAddr>> {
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
        // A host name contains no blanks.
        assert!(resolver.addresses("no such host").await.is_err());
    }

    #[test]
    fn only_plain_addresses_are_addresses() {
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
    async fn zone_becomes_number_of_interface() {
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
        let _all = resolver.threads.acquire_many(AT_ONCE as u32).await.unwrap();
        let error = resolver.addresses("localhost").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        let _none = resolver.waiting.acquire_many(WAITING as u32).await.unwrap();
        assert!(resolver.addresses("localhost").await.unwrap_err().to_string().contains("too many"));
    }
}
