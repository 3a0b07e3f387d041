//! Selects and connects to proxies for HTTP checks. Like Go's HTTP client, this module reads `HTTP_PROXY`,
//! `HTTPS_PROXY` and `NO_PROXY`, or their lowercase forms.

use std::net::IpAddr;

use ipnet::IpNet;
use tokio::io::{AsyncWriteExt as _, BufReader};

use super::go_url::GoUrl;
use super::{Tls, socks};
use crate::check_runner::exchange::Stream;
use crate::check_runner::response_head::Head;
use crate::check_runner::tcp;
use crate::resolve::{Host, Resolver};

/// The maximum size of a proxy's response to a `CONNECT` request.
const ANSWER_BYTES: usize = 8 << 10;

/// The configured proxies, and the hosts that bypass them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Proxies {
    http: Option<GoUrl>,
    https: Option<GoUrl>,
    direct: Vec<Direct>,
}

/// A `NO_PROXY` entry, which matches hosts that bypass the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Direct {
    All,
    Network(IpNet),
    /// An IP address with an optional port.
    Address(IpAddr, Option<u16>),
    /// A domain with an optional port. Matches all subdomains, and also the domain itself unless `is_subdomains_only`
    /// is set.
    Name {
        name: String,
        is_subdomains_only: bool,
        port: Option<u16>,
    },
}

impl Proxies {
    pub(super) fn from_env() -> Self {
        Self::of(|name| std::env::var(name).or_else(|_| std::env::var(name.to_lowercase())).unwrap_or_default())
    }

    pub(super) fn of(variable: impl Fn(&str) -> String) -> Self {
        let proxy = |name| {
            let given = variable(name);
            let with_scheme = if given.contains("://") { given.clone() } else { format!("http://{given}") };
            (!given.is_empty()).then(|| GoUrl::parse(&with_scheme).ok()).flatten()
        };
        let direct = variable("NO_PROXY").split(',').filter_map(|entry| Direct::parse(entry.trim())).collect();
        Self { http: proxy("HTTP_PROXY"), https: proxy("HTTPS_PROXY"), direct }
    }

    /// Returns the proxy to use for `url`, if any. `localhost` and loopback addresses always bypass the proxy.
    pub(super) fn of_url(&self, url: &GoUrl) -> Option<&GoUrl> {
        let proxy = if url.scheme() == "https" { self.https.as_ref() } else { self.http.as_ref() }?;
        let host = url.host().to_ascii_lowercase();
        let ip = match Host::parse(&host) {
            Ok(Host::Ip(ip)) => Some(ip),
            Ok(Host::Zoned(ip, _)) => Some(ip.into()),
            Ok(Host::Name(_)) | Err(_) => None,
        };
        let is_local = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
        (!is_local && !self.direct.iter().any(|direct| direct.has(&host, ip, url.port()))).then_some(proxy)
    }
}

impl Direct {
    fn parse(entry: &str) -> Option<Self> {
        if entry.is_empty() {
            return None;
        }
        if entry == "*" {
            return Some(Self::All);
        }
        let address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        if let Some(ip) = address(entry) {
            return Some(Self::Address(ip, None));
        }
        if let Some((ip, bits)) = entry.split_once('/') {
            return Some(Self::Network(IpNet::new(ip.parse().ok()?, bits.parse().ok()?).ok()?));
        }
        let (name, port) = match entry.rsplit_once(':') {
            Some((name, port)) => (name, Some(port.parse().ok()?)),
            None => (entry, None),
        };
        if let Some(ip) = address(name) {
            return Some(Self::Address(ip, port));
        }
        let name = name.strip_prefix('*').unwrap_or(name).to_lowercase();
        let is_subdomains_only = name.starts_with('.');
        Some(Self::Name { name: name.trim_start_matches('.').to_owned(), is_subdomains_only, port })
    }

    /// Returns whether this entry matches `host` and `port`. `ip` is the parsed host, if the host is an IP address.
    fn has(&self, host: &str, ip: Option<IpAddr>, port: u16) -> bool {
        match (self, ip) {
            (Self::All, _) => true,
            (Self::Network(network), Some(ip)) => network.contains(&ip),
            (Self::Address(own, only), Some(ip)) => *own == ip && only.is_none_or(|only| port == only),
            (Self::Name { name, is_subdomains_only, port: only }, None) => {
                let below = host.strip_suffix(name.as_str()).is_some_and(|rest| rest.ends_with('.'));
                (below || (host == name && !is_subdomains_only)) && only.is_none_or(|only| port == only)
            }
            _ => false,
        }
    }
}

/// Returns whether `proxy` can forward HTTP requests. Other proxies can only tunnel connections.
pub(super) fn makes_requests(proxy: &GoUrl) -> bool {
    matches!(proxy.scheme(), "http" | "https")
}

/// Connects to a proxy and opens a tunnel to `host` and `port`. On failure, returns a message for the check's output.
///
/// If `is_request` is set, an HTTP or HTTPS proxy forwards the request itself, so no tunnel is opened. A SOCKS proxy
/// always needs a tunnel.
pub(super) async fn connect(
    resolver: &Resolver,
    tls: &Tls,
    proxy: &GoUrl,
    (host, port): (&str, u16),
    is_request: bool,
) -> Result<Box<dyn Stream>, String> {
    let mut stream = tcp::connect(resolver, proxy.host(), proxy.port()).await?;
    let mut stream: Box<dyn Stream> = match proxy.scheme() {
        "http" => Box::new(stream),
        "https" => {
            let secured = tls.secure(stream, proxy.host().to_owned(), false).await;
            Box::new(secured.map_err(|why| format!("proxy {}: {why}", proxy.host()))?)
        }
        "socks5" | "socks5h" => {
            socks::connect(&mut stream, proxy.credentials(), (host, port)).await?;
            return Ok(Box::new(stream));
        }
        other => return Err(format!("unsupported proxy scheme {other:?}: use http, https, socks5 or socks5h")),
    };
    if !is_request {
        open_tunnel(&mut stream, proxy, &tcp::join(host, Some(port))).await?;
    }
    Ok(stream)
}

/// Sends a `CONNECT` request that turns `stream` into a tunnel to `server`. On failure, returns a message for the
/// check's output.
async fn open_tunnel(stream: &mut Box<dyn Stream>, proxy: &GoUrl, server: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("proxy {}: {error}", proxy.host());
    let authorization = proxy.credentials().map(|value| format!("Proxy-Authorization: {value}\r\n"));
    let request = format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{}\r\n", authorization.unwrap_or_default());
    stream.write_all(request.as_bytes()).await.map_err(failed)?;
    stream.flush().await.map_err(failed)?;

    // Read one byte at a time, because any data after the headers comes from the server.
    let head = Head::read(&mut BufReader::with_capacity(1, stream), ANSWER_BYTES).await;
    let Head { status, reason, .. } = head.map_err(|why| format!("proxy {}: {why}", proxy.host()))?;
    match status.as_u16() {
        200 => Ok(()),
        status => Err(format!("the proxy did not connect to {server}: the proxy responded with {status} {reason}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_no_proxy_hosts_bypass_the_proxy() {
        let proxies = Proxies::of(|name| {
            let value = match name {
                "HTTP_PROXY" => "10.0.0.1:3128",
                "HTTPS_PROXY" => "http://u:p%40@proxy.example",
                _ => "10.1.0.0/16, *.corp.example,plain.example:81 ,10.9.9.9,10.9.9.8:82, [2001:db8::1]:82",
            };
            value.to_owned()
        });
        let by_proxy = |url: &str| proxies.of_url(&GoUrl::parse(url).unwrap()).map(GoUrl::host);
        for (url, proxy) in [
            ("http://web.example/", Some("10.0.0.1")),
            ("https://web.example/", Some("proxy.example")),
            ("http://localhost/", None),
            ("http://127.0.62.1/", None),
            ("http://[::1]/", None),
            ("http://[::1%25lo]/", None),
            ("http://:80/", None),
            ("http://10.1.2.3/", None),
            ("http://10.2.2.3/", Some("10.0.0.1")),
            ("http://10.9.9.9/", None),
            ("http://10.9.9.9:82/", None),
            ("http://10.9.9.8:82/", None),
            ("http://10.9.9.8/", Some("10.0.0.1")),
            ("http://[2001:db8::1]:82/", None),
            ("https://[2001:db8::1]/", Some("proxy.example")),
            ("http://a.Corp.example/", None),
            ("http://corp.example/", Some("10.0.0.1")),
            ("http://plain.example:81/", None),
            ("http://plain.example/", Some("10.0.0.1")),
        ] {
            assert_eq!(by_proxy(url), proxy, "{url}");
        }
        assert_eq!(proxies.https.as_ref().unwrap().credentials(), Some("Basic dTpwQA=="));
        assert_eq!(Proxies::of(|_| String::new()), Proxies::default());
    }
}
