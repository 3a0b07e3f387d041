//! Opens the TCP and Unix socket listeners of the HTTP API.

use std::net::SocketAddr;
use std::{fmt, io};

use lictor_http::Listener;
use lictor_http::listener::Handshake;
use tokio::net::TcpListener;

use crate::ipv6_only;
use crate::plan::{Address, Plan};
use crate::socket_store::Inherited;

/// The open listeners and their addresses.
pub(crate) struct Listeners {
    pub(crate) open: Vec<Listener>,
    pub(crate) addresses: Addresses,
}

/// Addresses of open listeners.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses {
    pub(crate) http: Vec<Address>,
    pub(crate) https: Vec<Address>,
    /// Port for DNS.
    pub(crate) dns: Option<u16>,
}

impl Listeners {
    /// Opens all listeners of a plan, or takes them from `inherited`. The HTTPS listeners use `handshake`.
    pub(crate) fn open(plan: &Plan, handshake: Option<&Handshake>, inherited: &mut Inherited) -> Result<Self, String> {
        let mut listeners = Self { open: Vec::new(), addresses: Addresses::default() };
        for address in &plan.http {
            let (listener, address) = listen(address, plan, inherited)?;
            listeners.open.push(listener);
            listeners.addresses.http.push(address);
        }
        if let Some(handshake) = handshake {
            for address in &plan.https {
                let (listener, address) = listen(address, plan, inherited)?;
                listeners.open.push(listener.with_handshake(handshake.clone()));
                listeners.addresses.https.push(address);
            }
        }
        Ok(listeners)
    }
}

/// Opens a listener, and returns it with its bound address. If port 0 was requested, the address contains the port that
/// the system chose.
fn listen(address: &Address, plan: &Plan, inherited: &mut Inherited) -> Result<(Listener, Address), String> {
    match address {
        Address::Tcp(address) => {
            let listener = listen_tcp(*address, plan, inherited).map_err(|error| error.to_string())?;
            let address = listener.local_addr().map_err(|error| error.to_string())?;
            Ok((listener.into(), Address::Tcp(address)))
        }
        Address::Unix(path) => {
            let listener = match inherited.take_unix(path) {
                Some(listener) => Listener::from_unix(listener, path)
                    .map_err(|error| format!("cannot serve HTTP on {address}: {error}"))?,
                None => lictor_http::listen_unix(path, plan.unix_sockets).map_err(|error| error.to_string())?,
            };
            Ok((listener, address.clone()))
        }
    }
}

fn listen_tcp(address: SocketAddr, plan: &Plan, inherited: &mut Inherited) -> io::Result<TcpListener> {
    let listener = match inherited.take_tcp(address) {
        Some(listener) => listener,
        None if plan.is_ipv6_only(address) => ipv6_only::tcp(address)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot serve HTTP on {address}: {error}")))?,
        None => return lictor_http::listen(address),
    };
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

impl fmt::Display for Addresses {
    /// Formats the addresses as the banner shows them: `127.0.0.1 (HTTP: 8500, HTTPS: 8501)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut hosts: Vec<String> = Vec::new();
        for address in self.http.iter().chain(&self.https) {
            let host = address.to_string();
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        if hosts.is_empty() {
            return f.write_str("none (HTTP is disabled)");
        }
        f.write_str(&hosts.join(" "))?;
        let port =
            |name: &str, addresses: &[Address]| Some(format!("{name}: {}", addresses.iter().find_map(Address::port)?));
        let dns = self.dns.map(|port| format!("DNS: {port}"));
        let ports: Vec<_> = [port("HTTP", &self.http), port("HTTPS", &self.https), dns].into_iter().flatten().collect();
        if ports.is_empty() { Ok(()) } else { write!(f, " ({})", ports.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banner_lists_hosts_and_ports() {
        let tcp = |text: &str| Address::Tcp(text.parse().unwrap());
        let shown = |http: Vec<Address>, https| Addresses { http, https, dns: None }.to_string();
        assert_eq!(shown(vec![], vec![]), "none (HTTP is disabled)");
        assert_eq!(shown(vec![tcp("127.0.0.1:1")], vec![]), "127.0.0.1 (HTTP: 1)");
        assert_eq!(shown(vec![tcp("127.0.0.1:1")], vec![tcp("127.0.0.1:2")]), "127.0.0.1 (HTTP: 1, HTTPS: 2)");
        let all = Addresses { http: vec![tcp("127.0.0.1:1")], https: vec![], dns: Some(3) };
        assert_eq!(all.to_string(), "127.0.0.1 (HTTP: 1, DNS: 3)");
        let socket = Address::Unix("/run/l".into());
        assert_eq!(shown(vec![socket.clone()], vec![]), "unix:///run/l");
        assert_eq!(shown(vec![socket], vec![tcp("[::1]:2")]), "unix:///run/l ::1 (HTTPS: 2)");
    }
}
