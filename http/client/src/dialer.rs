//! Parses an agent's address, and opens connections to it over TCP or a Unix socket, with or without TLS.

use std::path::PathBuf;
use std::{fmt, io};

use http::uri::PathAndQuery;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
#[cfg(feature = "tls")]
use tokio_rustls::rustls::{ClientConfig, pki_types::ServerName};

use crate::config::Config;
use crate::error::{Error, Result};

const DEFAULT_ADDRESS: &str = "127.0.0.1:8500";
const DEFAULT_PORT: u16 = 8500;
const DEFAULT_HTTPS_PORT: u16 = 8501;

/// A byte stream to an agent.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// An agent's address with the TLS settings for it. A custom connector can use it to add timeouts or error messages to
/// each step. It displays as the network and the address, such as `tcp 127.0.0.1:8500`.
#[derive(Debug)]
pub struct Dialer {
    socket: Socket,
    tls: Option<Tls>,
    path_prefix: String,
    port_hint: Option<String>,
}

/// A parsed address.
#[derive(Debug)]
struct Address {
    socket: Socket,
    is_encrypted: bool,
    path_prefix: String,
    port_hint: Option<String>,
}

#[derive(Debug)]
enum Socket {
    /// Host and port.
    Tcp(String),
    Unix(PathBuf),
}

impl Dialer {
    /// Parses the address, and loads the certificates if it needs TLS.
    ///
    /// # Errors
    /// Fails if the address or a file is invalid, or if the feature `tls` is needed but disabled.
    pub fn new(config: &Config) -> Result<Self> {
        let Address { socket, is_encrypted, path_prefix, port_hint } =
            parse(config.address.as_deref().unwrap_or(DEFAULT_ADDRESS), config.ssl)?;
        let plain = Self { socket, tls: None, path_prefix, port_hint };
        let tls = is_encrypted.then(|| Tls::load(plain.host(), config)).transpose();
        Ok(Self { tls: tls.map_err(|why| Error::Invalid(format!("Error loading TLS settings: {why}")))?, ..plain })
    }

    /// Creates a dialer for `host:port`, without TLS.
    #[must_use]
    pub const fn plain(authority: String) -> Self {
        Self { socket: Socket::Tcp(authority), tls: None, path_prefix: String::new(), port_hint: None }
    }

    /// Returns the value of the `Host` header.
    #[must_use]
    pub fn host(&self) -> &str {
        match &self.socket {
            Socket::Tcp(authority) => authority,
            Socket::Unix(_) => "localhost",
        }
    }

    /// Returns the path of the agent's URL without a trailing slash, such as `/consul`. It precedes `/v1/` in each
    /// request, and is empty for most addresses.
    #[must_use]
    pub fn path_prefix(&self) -> &str {
        &self.path_prefix
    }

    /// Returns advice for a failed connection, if the address has no port and may be meant for a proxy on the usual
    /// port of its scheme.
    #[must_use]
    pub fn port_hint(&self) -> Option<&str> {
        self.port_hint.as_deref()
    }

    /// Returns the host and port, or the socket's path.
    pub(crate) fn peer(&self) -> String {
        if let Socket::Unix(path) = &self.socket { path.display().to_string() } else { self.host().to_owned() }
    }

    /// Returns whether connections use TLS.
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects the socket. Pass the result to [`handshake`](Self::handshake).
    ///
    /// # Errors
    /// Fails if the agent is unreachable.
    pub async fn dial(&self) -> io::Result<Box<dyn Stream>> {
        match &self.socket {
            Socket::Tcp(authority) => {
                let stream = TcpStream::connect(authority).await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            #[cfg(unix)]
            Socket::Unix(path) => Ok(Box::new(tokio::net::UnixStream::connect(path).await?)),
            #[cfg(not(unix))]
            Socket::Unix(_) => Err(io::Error::new(io::ErrorKind::InvalidInput, "this system has no Unix sockets")),
        }
    }

    /// Performs the TLS handshake, if connections use TLS.
    ///
    /// # Errors
    /// Fails if the connection breaks, or if either side rejects the other.
    pub async fn handshake(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        #[cfg(feature = "tls")]
        if let Some(Tls { config, name }) = &self.tls {
            return Ok(Box::new(tokio_rustls::TlsConnector::from(config.clone()).connect(name.clone(), stream).await?));
        }
        Ok(stream)
    }
}

impl fmt::Display for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.socket {
            Socket::Tcp(authority) => write!(f, "tcp {authority}"),
            Socket::Unix(path) => write!(f, "unix {}", path.display()),
        }
    }
}

#[cfg(feature = "tls")]
#[derive(Debug)]
struct Tls {
    config: std::sync::Arc<ClientConfig>,
    /// The name that the agent's certificate must contain.
    name: ServerName<'static>,
}

#[cfg(not(feature = "tls"))]
#[derive(Debug)]
enum Tls {}

impl Tls {
    #[cfg(feature = "tls")]
    fn load(authority: &str, config: &Config) -> Result<Self, String> {
        let Config { ca_file, ca_path, client_cert: cert_file, client_key: key_file, .. } = config.clone();
        let files = lictor_tls::Files { ca_file, ca_path, cert_file, key_file, ..lictor_tls::Files::default() };
        let credentials = lictor_tls::Credentials::load(&files).map_err(|error| match error {
            lictor_tls::Error::Incomplete(why) => format!("{why} (see CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY)"),
            other => other.to_string(),
        })?;
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
        let name = config.tls_server_name.as_deref().unwrap_or(host);
        let name =
            ServerName::try_from(name.to_owned()).map_err(|_| format!("\"{name}\" is not a valid TLS server name"))?;
        Ok(Self { config: credentials.into_client(!config.skip_verify).into(), name })
    }

    #[cfg(not(feature = "tls"))]
    fn load(_: &str, _: &Config) -> Result<Self, String> {
        Err("https is not built in: enable the feature `tls` of lictor-client".to_owned())
    }
}

/// Parses an address. As in Consul's client, `CONSUL_HTTP_SSL` enables TLS even for an `http://` address.
fn parse(address: &str, ssl: bool) -> Result<Address> {
    let (is_encrypted, rest) = match address.split_once("://") {
        Some(("unix", "")) => {
            return Err(Error::Invalid(format!(
                "The agent's address \"{address}\" has no socket path: use unix:///path/to/socket"
            )));
        }
        Some(("unix", path)) => {
            let socket = Socket::Unix(path.into());
            return Ok(Address { socket, is_encrypted: ssl, path_prefix: String::new(), port_hint: None });
        }
        Some(("http", rest)) => (ssl, rest),
        Some(("https", rest)) => (true, rest),
        Some((other, _)) => return Err(Error::Invalid(format!("Unknown protocol scheme: {other}"))),
        None => (ssl, address),
    };
    let rest = rest.trim_end_matches('/');
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let refused = |why: &str| Err(Error::Invalid(format!("The agent's address \"{address}\" {why}")));
    let host_end = authority.rfind(']').unwrap_or(0);
    if authority.is_empty() {
        return refused("has no host");
    }
    if authority.contains('@') || rest.contains(|c: char| c.is_whitespace() || matches!(c, '?' | '#' | '\\')) {
        return refused("must contain only a host, a port and a path");
    }
    if !path.is_empty() && path.parse::<PathAndQuery>().is_err() {
        return refused("has an invalid path: percent-encode its special characters");
    }
    if host_end == 0 && authority.matches(':').count() > 1 {
        return refused("needs brackets around its IPv6 address, as in [::1]:8500");
    }
    if authority[host_end..].split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err()) {
        return refused("has an invalid port");
    }

    let (scheme, port, usual_port) =
        if is_encrypted { ("https", DEFAULT_HTTPS_PORT, 443) } else { ("http", DEFAULT_PORT, 80) };
    let has_port = authority[host_end..].contains(':');
    let is_url = is_encrypted || address.contains("://");
    let port_hint = (is_url && !has_port).then(|| {
        format!(
            "the port defaults to {port}: for the usual port of {scheme}, use {scheme}://{authority}:{usual_port}{path}"
        )
    });

    let authority = if authority.starts_with(':') { format!("127.0.0.1{authority}") } else { authority.to_owned() };
    let authority = if has_port { authority } else { format!("{authority}:{port}") };
    Ok(Address { socket: Socket::Tcp(authority), is_encrypted, path_prefix: path.to_owned(), port_hint })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_get_a_default_scheme_and_port() {
        let parsed = |address: &str, ssl| match parse(address, ssl).unwrap() {
            Address { socket: Socket::Tcp(authority), is_encrypted, .. } => (authority, is_encrypted),
            Address { socket, is_encrypted, .. } => (format!("{socket:?}"), is_encrypted),
        };
        let tcp = |authority: &str, is_encrypted| (authority.to_owned(), is_encrypted);
        assert_eq!(parsed("10.0.0.1", false), tcp("10.0.0.1:8500", false));
        assert_eq!(parsed("[::1]", false), tcp("[::1]:8500", false));
        assert_eq!(parsed("[::1]:9", false), tcp("[::1]:9", false));
        assert_eq!(parsed("https://x", false), tcp("x:8501", true));
        assert_eq!(parsed("http://x:1/", true), tcp("x:1", true));
        assert_eq!(parsed(":8500", false), tcp("127.0.0.1:8500", false));
        assert_eq!(parsed("unix:///tmp/s", false), ("Unix(\"/tmp/s\")".to_owned(), false));
        for (address, why) in [
            ("ftp://x", "Unknown protocol scheme: ftp"),
            ("unix://", "has no socket path"),
            ("http://", "has no host"),
            ("http:///consul", "has no host"),
            ("http://x:8500/consul?a", "only a host, a port and a path"),
            ("http://x/a\u{7}", "an invalid path"),
            ("user@x", "only a host, a port and a path"),
            ("::1", "needs brackets"),
            ("x:port", "an invalid port"),
            ("x:99999", "an invalid port"),
        ] {
            assert!(parse(address, false).unwrap_err().to_string().contains(why), "{address}");
        }
    }

    #[test]
    fn address_may_have_a_path() {
        for (address, expected) in [
            ("https://x/consul", "tcp x:8501 /consul"),
            ("http://[::1]:9/a:1/b@c//", "tcp [::1]:9 /a:1/b@c"),
            ("x:9/a%20b", "tcp x:9 /a%20b"),
            ("http://x:9/", "tcp x:9 "),
            ("unix:///tmp/s", "unix /tmp/s "),
        ] {
            let Address { socket, path_prefix, .. } = parse(address, false).unwrap();
            let dialer = Dialer { socket, tls: None, path_prefix, port_hint: None };
            assert_eq!(format!("{dialer} {}", dialer.path_prefix()), expected);
        }
    }

    #[test]
    fn url_without_a_port_has_a_hint() {
        let suggested = |address: &str, ssl| {
            let hint = parse(address, ssl).unwrap().port_hint?;
            hint.rsplit(' ').next().map(str::to_owned)
        };
        assert_eq!(suggested("https://x/consul", false).as_deref(), Some("https://x:443/consul"));
        assert_eq!(suggested("[::1]", true).as_deref(), Some("https://[::1]:443"));
        assert_eq!(suggested("http://x", false).as_deref(), Some("http://x:80"));
        assert_eq!(suggested("https://x:8501", false), None);
        assert_eq!(suggested("x", false), None);
    }

    #[tokio::test]
    async fn connection_error_names_the_unix_socket() {
        let error = crate::Client::new("unix:///dev/null/socket").kv().get("a").await.unwrap_err();
        assert!(error.to_string().contains("cannot connect to /dev/null/socket: "), "{error}");
    }

    #[cfg(feature = "tls")]
    #[test]
    fn tls_server_name_defaults_to_the_host() {
        let name = |address: &str, server_name: Option<&str>| {
            let config = Config {
                address: Some(address.to_owned()),
                tls_server_name: server_name.map(str::to_owned),
                ssl: true,
                skip_verify: true,
                ..Config::default()
            };
            Dialer::new(&config).map(|target| target.tls.unwrap().name.to_str().into_owned())
        };
        assert_eq!(name("https://[::1]:9", None).unwrap(), "::1");
        assert_eq!(name("lictor.example:9", None).unwrap(), "lictor.example");
        assert_eq!(name("unix:///tmp/s", None).unwrap(), "localhost");
        assert_eq!(name("10.0.0.1:9", Some("server.dc1.consul")).unwrap(), "server.dc1.consul");
        assert!(name("x", Some("not a name")).unwrap_err().to_string().contains("is not a valid TLS server name"));
    }
}
