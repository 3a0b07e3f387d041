//! The server side of `auto_encrypt`: handles one certificate request per connection.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use lictor_core::api::Error;
use lictor_core::auto_encrypt::{Answer, CertificateRequest, MAX_MESSAGE_BYTES, SigningRate};
use lictor_core::duration;
use lictor_core::log_text::{RATE_LIMITED, truncate};
use lictor_core::trust::Pool;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{KEY_PROOF_LABEL, TIMEOUT};
use crate::clock::time_of_day;
use crate::handle::Handle;
use crate::message::{read_message, write_message};
use crate::tls::{self, Authority, ClusterKeys, PeerTls};

/// The component that issues TLS certificates to client agents. It exists only on servers that set
/// `auto_encrypt.allow_tls`.
#[derive(Debug)]
pub(crate) struct Issuer {
    authority: Arc<Authority>,
    tls: PeerTls,
    keys: ClusterKeys,
    agent: Handle,
    rate: Mutex<SigningRate>,
}

impl Issuer {
    /// Creates the issuer, or returns `None` if this server does not issue certificates.
    pub(crate) fn new(tls: &PeerTls, keys: &ClusterKeys, agent: &Handle) -> Option<Arc<Self>> {
        let (authority, rate) = (tls.authority()?, Mutex::default());
        Some(Arc::new(Self { authority, tls: tls.clone(), keys: keys.clone(), agent: agent.clone(), rate }))
    }

    /// Handles a connection whose first byte is [`ENTRANCE`](super::ENTRANCE), then closes the connection.
    pub(crate) async fn serve(&self, stream: TcpStream, from: SocketAddr) {
        let late = |_| Err(format!("the request timed out after {TIMEOUT:?}"));
        if let Err(why) = timeout(TIMEOUT, self.exchange(stream, from)).await.unwrap_or_else(late) {
            tracing::warn!(target: RATE_LIMITED, "auto_encrypt: refused a certificate request from {from}: {why}");
        }
    }

    async fn exchange(&self, mut stream: TcpStream, from: SocketAddr) -> Result<(), String> {
        let lost = |error: std::io::Error| format!("the connection failed: {error}");
        stream.read_u8().await.map_err(lost)?;
        let mut stream = tls::accept(self.tls.entrance_acceptor()?, stream).await?;
        let secret = stream.get_ref().1.export_keying_material([0; 32], KEY_PROOF_LABEL, None);
        let secret = secret.map_err(|error| error.to_string())?;
        let request = read_message(&mut stream, MAX_MESSAGE_BYTES).await.map_err(lost)?;
        let issued = self.issue(&request, &secret, from).await;
        let answer = issued.clone().unwrap_or_else(Answer::Refused);
        write_message(&mut stream, &answer.encode()).await.map_err(lost)?;
        tls::close_after_refusal(stream).await;
        issued.map(drop)
    }

    async fn issue(&self, request: &[u8], secret: &[u8; 32], from: SocketAddr) -> Result<Answer, String> {
        // The server port also admits the networks of other datacenters.
        self.agent.view().trust().check_connection(&[Pool::Lan], from.ip()).map_err(|why| why.to_string())?;
        let request = CertificateRequest::decode(request)?;
        // A certificate grants the same access to ports that the gossip key grants. The client must therefore prove
        // that it already has the key.
        if !self.keys.accepts_proofs(secret, &request.key_proofs) {
            return Err(
                "the client agent does not have the cluster's gossip key: set `encrypt` to that key in the client \
                 agent's configuration"
                    .to_owned(),
            );
        }
        let (datacenter, domain) = self.tls.name_parts();
        let names = request.names(datacenter, domain)?;
        let node = truncate(&request.node, 256);
        self.agent.call(request.authorization()).await.reply.map_err(|error| {
            if error.is_permission_denied() || error == Error::UnknownToken {
                format!("{error}: set acl.tokens.agent to a token that has write permission for the node {node:?}")
            } else {
                format!("cannot check the ACL token: {error}")
            }
        })?;
        self.rate.lock().unwrap_or_else(PoisonError::into_inner).admit(self.agent.clock().now())?;
        let server = self.tls.own_certificate().ok_or("the server has no certificate")?;
        let now = time_of_day().ok_or("the server's clock is not set")?;
        let (chain, lifetime) = self.authority.issue(&server, (&request.node, &request.public_key), &names, now)?;
        let valid = duration::format(lifetime);
        tracing::info!("auto_encrypt: issued a certificate to the node {node:?} at {from}, valid for {valid}");
        Ok(Answer::Issued { chain, lifetime })
    }
}
