//! Opens TLS connections for health checks, with or without verifying the server's certificate.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::check_runner::exchange::Stream;
use crate::check_runner::tcp::without_zone;
use crate::tls::{Material, explain, unverified};

/// The certificates that health checks use. By default, checks trust the system's CAs and present no certificate. Clones
/// share their state.
#[derive(Clone, Default)]
pub struct CheckTls(Arc<ArcSwap<Tls>>);

impl CheckTls {
    /// Makes all later runs present the certificate of `agent`, and trust its CAs besides those of the system. `None`
    /// restores the default.
    pub fn replace(&self, agent: Option<&Material>) {
        self.0.store(Arc::new(Tls { agent: agent.cloned().map(Arc::new), ..Tls::default() }));
    }

    pub(in crate::check_runner) fn current(&self) -> Tls {
        Tls::clone(&self.0.load())
    }
}

impl fmt::Debug for CheckTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CheckTls")
    }
}

/// The TLS client configurations for checks. They are created lazily because loading the system's certificates is
/// expensive.
#[derive(Clone, Default)]
pub(in crate::check_runner) struct Tls {
    /// The agent's own credentials, if checks use them.
    agent: Option<Arc<Material>>,
    verified: Arc<OnceCell<Arc<ClientConfig>>>,
    unverified: Arc<OnceCell<Arc<ClientConfig>>>,
}

impl Tls {
    /// Returns TLS client configurations that trust only `certificate`, instead of the system's root certificates.
    #[cfg(test)]
    pub(super) fn trusting(certificate: rustls::pki_types::CertificateDer<'static>) -> Self {
        Self::trusting_all(vec![certificate])
    }

    /// Returns configurations that trust only `authorities` instead of the system's CAs.
    pub(super) fn trusting_all(authorities: Vec<rustls::pki_types::CertificateDer<'static>>) -> Self {
        let verified = Material::trusting(authorities).client();
        Self { verified: Arc::new(OnceCell::new_with(Some(verified))), ..Self::default() }
    }

    /// Performs the TLS handshake. On failure, returns a message for the check's output.
    pub(in crate::check_runner) async fn secure<S: Stream>(
        &self,
        stream: S,
        host: String,
        skip_verify: bool,
    ) -> Result<TlsStream<S>, String> {
        let config = self.config(skip_verify).await?;
        handshake(config, stream, host).await
    }

    /// Performs the TLS handshake and offers HTTP/2 through ALPN.
    pub(in crate::check_runner) async fn secure_http2(
        &self,
        stream: TcpStream,
        host: String,
        skip_verify: bool,
    ) -> Result<TlsStream<TcpStream>, String> {
        let mut config = ClientConfig::clone(&*self.config(skip_verify).await?);
        config.alpn_protocols = vec![b"h2".to_vec()];
        handshake(Arc::new(config), stream, host).await
    }

    async fn config(&self, skip_verify: bool) -> Result<Arc<ClientConfig>, String> {
        let material = || self.agent.as_deref().map_or_default(Material::without_restrictions);
        let config = if skip_verify {
            self.unverified.get_or_init(|| async { unverified(&material()) }).await
        } else {
            self.verified.get_or_try_init(|| verified(material())).await?
        };
        if self.agent.is_none() {
            return Ok(config.clone());
        }
        // A resumed session keeps its old client certificate, or has none if `auto_encrypt` issued it later.
        let mut config = ClientConfig::clone(config);
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

/// Returns the name to verify in a server's certificate. This is `host`, unless the check overrides it with a non-empty
/// `named`.
pub(in crate::check_runner) fn name_of(host: &str, named: &str) -> String {
    if named.is_empty() { host } else { named }.to_owned()
}

/// Performs the TLS handshake with `host` as the server name.
pub(in crate::check_runner) async fn handshake<S: Stream>(
    config: Arc<ClientConfig>,
    stream: S,
    host: String,
) -> Result<TlsStream<S>, String> {
    let name = ServerName::try_from(without_zone(&host).to_owned()).map_err(|error| format!("tls: {error}"))?;
    let connected = TlsConnector::from(config).connect(name, stream).await;
    connected.map_err(|error| format!("tls: {}", explain(&error).unwrap_or_else(|| error.to_string())))
}

/// Returns a configuration that trusts the CAs of `material` and of the system. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace
/// the latter.
async fn verified(material: Material) -> Result<Arc<ClientConfig>, String> {
    let load = move || material.client_trusting_system();
    tokio::task::spawn_blocking(load).await.map_err(|error| error.to_string())
}
