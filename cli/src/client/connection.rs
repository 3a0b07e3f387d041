//! Parses an agent's address and opens connections to it, over TCP or a Unix socket, with or without TLS.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(super) use api_client::http_transport::Stream;
use lictor_http::Connector;
use lictor_runtime::tls::rustls::pki_types::ServerName;
use lictor_runtime::tls::rustls::{self, CertificateError, ClientConfig};
use lictor_runtime::tls::{self, Material, TlsConnector};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::Error;
use super::options::Tls;

/// The timeout for opening a connection. The TLS handshake has a separate timeout of the same length.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_PORT: u16 = 8500;
const DEFAULT_HTTPS_PORT: u16 = 8501;

/// An agent's address and the TLS settings for connecting to it.
#[derive(Debug)]
pub(super) struct Target {
    socket: Socket,
    tls: Option<TlsSettings>,
}

#[derive(Debug)]
enum Socket {
    /// Host and port.
    Tcp(String),
    Unix(PathBuf),
    /// An agent that runs in this process.
    InProcess(Connector),
}

#[derive(Debug)]
struct TlsSettings {
    config: Arc<ClientConfig>,
    /// The name that the agent's certificate must contain.
    name: ServerName<'static>,
}

/// The reason why connecting to an agent failed.
pub(super) enum Failure {
    /// The socket could not be connected.
    Dial(String),
    /// The TLS handshake failed or timed out.
    Tls(String),
}

impl Target {
    /// Parses an address as users write it: `host`, `host:port`, `http://…`, `https://…` or `unix:///path`.
    pub(super) fn new(address: &str, ssl: bool, options: &Tls) -> Result<Self, Error> {
        let (socket, is_encrypted) = parse(address, ssl)?;
        let tls = is_encrypted.then(|| load_tls_settings(&socket, options)).transpose()?;
        Ok(Self { socket, tls })
    }

    /// Creates a target for `host:port`, without TLS.
    pub(super) fn plain(authority: String) -> Self {
        Self { socket: Socket::Tcp(authority), tls: None }
    }

    /// Creates a target for an agent that runs in this process.
    pub(super) fn within(agent: Connector) -> Self {
        Self { socket: Socket::InProcess(agent), tls: None }
    }

    /// Returns the value of the `Host` header.
    pub(super) fn host(&self) -> &str {
        match &self.socket {
            Socket::Tcp(authority) => authority,
            Socket::Unix(_) | Socket::InProcess(_) => "localhost",
        }
    }

    /// Returns the scheme and host of the agent's URLs, for error messages.
    pub(super) fn origin(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.host())
    }

    /// Returns the network type and address, such as `tcp 127.0.0.1:8500`, for error messages.
    pub(super) fn address(&self) -> String {
        match &self.socket {
            Socket::Tcp(authority) => format!("tcp {authority}"),
            Socket::Unix(path) => format!("unix {}", path.display()),
            Socket::InProcess(_) => "the in-process agent".to_owned(),
        }
    }

    /// Opens a connection.
    pub(super) async fn connect(&self) -> Result<Box<dyn Stream>, Failure> {
        let stream: Box<dyn Stream> = match &self.socket {
            Socket::Tcp(authority) => Box::new(dial(TcpStream::connect(authority)).await.map_err(Failure::Dial)?),
            Socket::Unix(path) => Box::new(dial(UnixStream::connect(path)).await.map_err(Failure::Dial)?),
            Socket::InProcess(agent) => Box::new(dial(agent.connect()).await.map_err(Failure::Dial)?),
        };
        let Some(TlsSettings { config, name }) = &self.tls else { return Ok(stream) };
        let connector = TlsConnector::from(config.clone());
        match timeout(CONNECT_TIMEOUT, connector.connect(name.clone(), stream)).await {
            Ok(Ok(stream)) => Ok(Box::new(stream)),
            Ok(Err(error)) => Err(Failure::Tls(describe_handshake_error(&error))),
            Err(_) => Err(Failure::Tls("tls: the handshake timed out".to_owned())),
        }
    }
}

/// Awaits `connecting` for at most `CONNECT_TIMEOUT`. Errors use Go's wording.
pub(super) async fn dial<S>(connecting: impl Future<Output = io::Result<S>>) -> Result<S, String> {
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => connected.map_err(|error| go_connect_reason(&error)),
        Err(_) => Err("i/o timeout".to_owned()),
    }
}

/// Describes a connection error in Go's wording.
fn go_connect_reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        _ => error.to_string(),
    }
}

/// Parses an address, and returns the socket and whether to use TLS. As in Consul's client, `CONSUL_HTTP_SSL` enables
/// TLS even for an `http://` address.
fn parse(address: &str, ssl: bool) -> Result<(Socket, bool), Error> {
    let (is_encrypted, rest) = match address.split_once("://") {
        Some(("unix", "")) => {
            return Err(Error::Unsupported(format!(
                "The agent's address \"{address}\" has no socket path: use unix:///path/to/socket"
            )));
        }
        Some(("unix", path)) => return Ok((Socket::Unix(path.into()), ssl)),
        Some(("http", rest)) => (ssl, rest),
        Some(("https", rest)) => (true, rest),
        Some((other, _)) => return Err(Error::Unsupported(format!("Unknown protocol scheme: {other}"))),
        None => (ssl, address),
    };
    let authority = rest.trim_end_matches('/');
    let refused = |why: &str| Err(Error::Unsupported(format!("The agent's address \"{address}\" {why}")));
    let host_end = authority.rfind(']').unwrap_or(0);
    if authority.is_empty() {
        return refused("has no host");
    }
    if authority.contains(|c: char| c.is_whitespace() || matches!(c, '/' | '?' | '#' | '@' | '\\')) {
        return refused("must contain only a host and a port");
    }
    if host_end == 0 && authority.matches(':').count() > 1 {
        return refused("needs brackets around its IPv6 address, as in [::1]:8500");
    }
    if authority[host_end..].split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err()) {
        return refused("has an invalid port");
    }
    let port = if is_encrypted { DEFAULT_HTTPS_PORT } else { DEFAULT_PORT };
    let authority = if authority.starts_with(':') { format!("127.0.0.1{authority}") } else { authority.to_owned() };
    let authority = match authority[host_end..].contains(':') {
        true => authority,
        false => format!("{authority}:{port}"),
    };
    Ok((Socket::Tcp(authority), is_encrypted))
}

/// Loads the certificates and chooses the server name to verify. By default, that name is the host in the address.
fn load_tls_settings(socket: &Socket, options: &Tls) -> Result<TlsSettings, Error> {
    let unsupported = |error: String| Error::Unsupported(format!("Error loading TLS settings: {error}"));
    let material = Material::load(&options.files).map_err(|error| unsupported(error.to_string()))?;
    let config = if options.skip_verify { tls::unverified(&material) } else { material.client() };
    let host = match socket {
        Socket::Tcp(authority) => {
            let host = authority.rsplit_once(':').map_or(&**authority, |(host, _)| host);
            host.trim_start_matches('[').trim_end_matches(']')
        }
        Socket::Unix(_) | Socket::InProcess(_) => "localhost",
    };
    let name = options.server_name.as_deref().unwrap_or(host);
    let parsed = ServerName::try_from(name.to_owned());
    let name = parsed.map_err(|_| unsupported(format!("\"{name}\" is not a valid TLS server name")))?;
    Ok(TlsSettings { config, name })
}

/// Describes a failed TLS handshake, with a hint if a command-line option can fix the failure.
fn describe_handshake_error(error: &io::Error) -> String {
    let why = tls::explain(error).unwrap_or_else(|| error.to_string());
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    let hint = match cause {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            " (set -ca-file or CONSUL_CACERT to trust that authority)"
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
            " (if this is the intended agent, set -tls-server-name or CONSUL_TLS_SERVER_NAME)"
        }
        _ => "",
    };
    format!("tls: {why}{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_get_a_default_scheme_and_port() {
        let parsed = |address: &str, ssl| match parse(address, ssl).unwrap() {
            (Socket::Tcp(authority), is_encrypted) => (authority, is_encrypted),
            (other, is_encrypted) => (format!("{other:?}"), is_encrypted),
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
            ("http://x:8500/consul", "only a host and a port"),
            ("user@x", "only a host and a port"),
            ("::1", "needs brackets"),
            ("x:port", "an invalid port"),
            ("x:99999", "an invalid port"),
        ] {
            assert!(parse(address, false).unwrap_err().to_string().contains(why), "{address}");
        }
    }

    #[test]
    fn tls_server_name_defaults_to_the_host() {
        let name = |address: &str, server_name: Option<&str>| {
            let options = Tls { server_name: server_name.map(str::to_owned), skip_verify: true, ..Tls::default() };
            Target::new(address, true, &options).map(|target| target.tls.unwrap().name.to_str().into_owned())
        };
        assert_eq!(name("https://[::1]:9", None).unwrap(), "::1");
        assert_eq!(name("lictor.example:9", None).unwrap(), "lictor.example");
        assert_eq!(name("unix:///tmp/s", None).unwrap(), "localhost");
        assert_eq!(name("10.0.0.1:9", Some("server.dc1.consul")).unwrap(), "server.dc1.consul");
        assert!(name("x", Some("not a name")).unwrap_err().to_string().contains("is not a valid TLS server name"));
    }
}
