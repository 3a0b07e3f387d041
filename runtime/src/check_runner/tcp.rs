//! Runs TCP checks, which test whether an address accepts connections. Other kinds of checks also use this module to
//! parse addresses and to connect.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use lictor_core::check_run::Connection;
use lictor_core::io::CheckResult;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::http::{Tls, name_of};
use crate::error::describe;
use crate::resolve::Resolver;

/// The head start of each connection attempt. After this delay, the host's next address is tried in parallel.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// The maximum number of addresses to try for one host.
const ADDRESSES: usize = 16;

/// The file that maps service names to ports. Minimal systems may not have this file.
const SERVICES: &str = "/etc/services";

/// The service names that Go resolves even without `/etc/services`.
const WELL_KNOWN_PORTS: [(&str, u16); 12] = [
    ("domain", 53),
    ("ftp", 21),
    ("http", 80),
    ("https", 443),
    ("imap2", 143),
    ("imaps", 993),
    ("pop3", 110),
    ("pop3s", 995),
    ("smtp", 25),
    ("ssh", 22),
    ("telnet", 23),
    ("ftps", 990),
];

/// Connects to an address, performs a TLS handshake if the check requires one, and closes the connection.
pub(super) async fn ask(resolver: &Resolver, tls: &Tls, address: &str, by: &Connection) -> CheckResult {
    let connected = async {
        let (host, port) = split(address).await.map_err(|reason| format!("dial tcp: address {address}: {reason}"))?;
        let stream = connect(resolver, host, port).await?;
        if by.tcp_by_tls {
            tls.secure(stream, name_of(host, &by.server_name), by.tcp_skip_verify).await?;
        }
        Ok(())
    };
    connected.await.map_or_else(|reason| CheckResult::Failed { reason }, |()| CheckResult::Connected)
}

/// Connects to a host through whichever of its addresses responds first. Addresses are tried in the resolver's order.
/// The next attempt starts after `FALLBACK_DELAY`, or as soon as an earlier attempt fails. On failure, returns a
/// message for the check's output.
pub(super) async fn connect(resolver: &Resolver, host: &str, port: u16) -> Result<TcpStream, String> {
    let endpoints = resolver.endpoints(host, port).await;
    let endpoints = endpoints.map_err(|error| format!("dial tcp: lookup {host}: {}", describe(&error)))?;
    let connected = race(endpoints.into_iter().take(ADDRESSES)).await;
    connected.map_err(|(to, error)| format!("dial tcp {to}: connect: {}", describe(&error)))
}

async fn race(endpoints: impl Iterator<Item = SocketAddr>) -> Result<TcpStream, (SocketAddr, io::Error)> {
    let mut waiting = endpoints.peekable();
    let mut attempts = JoinSet::new();
    let mut failed = None;
    loop {
        if let Some(to) = waiting.next() {
            attempts.spawn(async move { TcpStream::connect(to).await.map_err(|error| (to, error)) });
        }
        let next = Instant::now() + FALLBACK_DELAY;
        let outcome = tokio::select! {
            outcome = attempts.join_next() => outcome,
            () = sleep_until(next), if waiting.peek().is_some() => continue,
        };
        match outcome {
            Some(Ok(Ok(stream))) => return Ok(stream),
            // Keep the first error, which normally names the address that the user expects.
            Some(Ok(Err(error))) => drop(failed.get_or_insert(error)),
            Some(Err(panic)) => std::panic::resume_unwind(panic.into_panic()),
            None => return Err(failed.expect("a successful lookup returns at least one address")),
        }
    }
}

/// Splits an address such as `localhost:80`, `[::1]:http` or `:80` into host and port.
pub(super) async fn split(address: &str) -> Result<(&str, u16), &'static str> {
    let (host, port) = address.rsplit_once(':').ok_or("missing port in address")?;
    let host = match host.strip_prefix('[') {
        Some(host) => host.strip_suffix(']').ok_or("missing ']' in address")?,
        None if host.contains(':') => return Err("too many colons in address"),
        None if host.is_empty() => "localhost",
        None => host,
    };
    match port.parse() {
        Ok(port) => Ok((host, port)),
        Err(_) => Ok((host, named_port(port).await.ok_or("unknown port")?)),
    }
}

/// Formats a host and an optional port for use in a request. An IPv6 zone is omitted because it is only meaningful on
/// this machine.
pub(super) fn join(host: &str, port: Option<u16>) -> String {
    let host = without_zone(host);
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    port.map_or(host.clone(), |port| format!("{host}:{port}"))
}

/// Strips the zone from an IPv6 address. Other hosts are returned unchanged.
pub(super) fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(address, _)| address)
}

/// Looks up the port for a service name such as `https`.
async fn named_port(name: &str) -> Option<u16> {
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return None;
    }
    let read = tokio::task::spawn_blocking(|| std::fs::read_to_string(SERVICES)).await;
    let known = read.ok().and_then(Result::ok).unwrap_or_default();
    let listed = known.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let (first, port) = (words.next()?, words.next()?.strip_suffix("/tcp")?);
        (first == name || words.any(|alias| alias == name)).then(|| port.parse().ok())?
    });
    listed.or_else(|| WELL_KNOWN_PORTS.iter().find(|(usual, _)| *usual == name).map(|(_, port)| *port))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn ask(resolver: &Resolver, address: &str) -> CheckResult {
        super::ask(resolver, &Tls::default(), address, &Connection::default()).await
    }

    #[tokio::test]
    async fn address_splits_into_host_and_port() {
        assert_eq!(split("a.b:80").await, Ok(("a.b", 80)));
        assert_eq!(split("[::1]:443").await, Ok(("::1", 443)));
        assert_eq!(split(":1").await, Ok(("localhost", 1)));
        assert_eq!(split("a:https").await, Ok(("a", 443)));
        for wrong in ["a.b", "::1:80", "[::1:80", "a:no such service", "a:70000", "a:"] {
            assert!(split(wrong).await.is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn listener_is_found_on_both_address_families() {
        let resolver = Resolver::new();
        for local in ["127.0.0.1:0", "[::1]:0"] {
            let local: SocketAddr = local.parse().unwrap();
            let socket =
                socket2::Socket::new(socket2::Domain::for_address(local), socket2::Type::STREAM, None).unwrap();
            socket.bind(&local.into()).unwrap();
            let address = socket.local_addr().unwrap().as_socket().unwrap();
            // Test the refusal first, because a process that another test is starting can keep a dropped listener open.
            let expected = CheckResult::Failed { reason: format!("dial tcp {address}: connect: connection refused") };
            assert_eq!(ask(&resolver, &address.to_string()).await, expected);
            socket.listen(1).unwrap();
            assert_eq!(ask(&resolver, &address.to_string()).await, CheckResult::Connected);
        }
        let CheckResult::Failed { reason } = ask(&resolver, "no such host:80").await else { panic!() };
        assert!(reason.starts_with("dial tcp: lookup no such host: "), "{reason}");
        let expected = CheckResult::Failed { reason: "dial tcp: address nowhere: missing port in address".to_owned() };
        assert_eq!(ask(&resolver, "nowhere").await, expected);
    }

    #[tokio::test]
    async fn address_is_parsed_as_in_go() {
        let resolver = Resolver::new();
        for (local, zoned) in [("127.0.0.1:0", "::ffff:127.0.0.1%lo"), ("[::1]:0", "::1%lo")] {
            let listener = std::net::TcpListener::bind(local).unwrap();
            let port = listener.local_addr().unwrap().port();
            assert_eq!(ask(&resolver, &format!("[{zoned}]:{port}")).await, CheckResult::Connected);
        }
        // The system resolver would interpret these as 127.0.63.1 and 127.0.0.1.
        for other in ["127.0.077.1", "127.1"] {
            let listener = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
            let address = format!("{other}:{}", listener.local_addr().unwrap().port());
            let CheckResult::Failed { reason } = ask(&resolver, &address).await else { panic!("{other} is connected") };
            assert!(reason.starts_with(&format!("dial tcp: lookup {other}: an IPv4 address must consist")), "{reason}");
        }
    }

    #[test]
    fn join_omits_the_ipv6_zone() {
        assert_eq!(join("fe80::1%eth0", Some(80)), "[fe80::1]:80");
        assert_eq!((join("::1", None), join("a.b", Some(1))), ("[::1]".to_owned(), "a.b:1".to_owned()));
    }

    #[tokio::test]
    async fn any_reachable_address_is_enough() {
        let listener = std::net::TcpListener::bind("[::1]:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let endpoint = |ip: &str| SocketAddr::new(ip.parse().unwrap(), port);
        let stream = race(["127.0.0.1", "::1", "127.0.0.2"].map(endpoint).into_iter()).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), listener.local_addr().unwrap());
        // The first address never responds, because its accept queue is full.
        let full = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        full.bind(&endpoint("127.0.0.3").into()).unwrap();
        full.listen(0).unwrap();
        let _first = TcpStream::connect(("127.0.0.3", port)).await.unwrap();
        let stream = race(["127.0.0.3", "::1"].map(endpoint).into_iter()).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), listener.local_addr().unwrap());
    }
}
