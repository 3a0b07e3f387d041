//! The client side of `auto_encrypt`: obtains a certificate from the servers, and renews it for as long as the agent
//! runs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use lictor_core::api::{Call, Response, agent};
use lictor_core::auto_encrypt::{Answer, CertificateRequest, MAX_MESSAGE_BYTES, Schedule, servers};
use lictor_core::duration;
use lictor_core::rng::Rng;
use rustls::sign::CertifiedKey;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::{ENTRANCE, KEY_PROOF_LABEL, TIMEOUT};
use crate::clock::time_of_day;
use crate::error::describe;
use crate::handle::Handle;
use crate::message::{read_message, write_message};
use crate::random::random_seed;
use crate::source::Source;
use crate::tls::{ClusterKeys, Issued, PeerTls, explain};

/// The timeout for connecting to a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between wall-clock checks in `wait`. This is also the interval between log lines for a repeated
/// failure.
const MINUTE: Duration = Duration::from_secs(60);

/// Obtains a certificate, stores it in `issued`, and keeps renewing it. Never returns.
pub(crate) async fn keep_certified(
    issued: Arc<Issued>,
    tls: PeerTls,
    keys: ClusterKeys,
    agent: Handle,
    source: Source,
) {
    let client = Client { issued, tls, keys, agent, source };
    let (mut schedule, mut rng) = (Schedule::default(), Rng::seeded(random_seed()));
    let mut reported: Option<(Instant, String)> = None;
    // The issuer of the last certificate that a peer refused. Its clock or its own certificate may be wrong.
    let mut suspect = None;
    tracing::info!("auto_encrypt: requesting a certificate from the servers");
    loop {
        let mut servers = client.servers(&mut rng).await;
        servers.sort_by_key(|server| Some(*server) == suspect);
        let result = client.request_from_any(&servers).await;
        let signer = result.as_ref().ok().map(|(server, _)| *server);
        let pause = match result {
            Ok((server, lifetime)) => {
                reported = None;
                let valid = duration::format(lifetime);
                tracing::info!("auto_encrypt: received a certificate from the server at {server}, valid for {valid}");
                schedule.after_success(lifetime, &mut rng)
            }
            Err(_) if servers.is_empty() => schedule.without_servers(),
            Err(why) => {
                client.issued.count_failure();
                if reported.as_ref().is_none_or(|(at, before)| *before != why || at.elapsed() >= MINUTE) {
                    tracing::warn!("auto_encrypt: cannot get a certificate, and will retry: {why}");
                    reported = Some((Instant::now(), why));
                }
                schedule.after_failure(&mut rng)
            }
        };
        let refused = async {
            client.issued.refused().await;
            sleep(schedule.after_refusal(&mut rng)).await;
        };
        tokio::select! {
            () = refused, if signer.is_some() => {
                tracing::warn!("auto_encrypt: a peer has refused this agent's certificate: requesting a new one");
                suspect = signer;
            }
            () = wait(pause) => {}
            () = client.issued.renewal_requested() => {}
        }
    }
}

/// Sleeps until `pause` has elapsed on either the monotonic clock or the wall clock. Certificates expire by the wall
/// clock, which keeps advancing while the machine is suspended.
async fn wait(pause: Duration) {
    let (deadline, due) = (Instant::now() + pause, time_of_day().map(|now| now + pause));
    while Instant::now() < deadline && due.is_none_or(|due| time_of_day() < Some(due)) {
        sleep(deadline.saturating_duration_since(Instant::now()).min(MINUTE)).await;
    }
}

struct Client {
    issued: Arc<Issued>,
    tls: PeerTls,
    keys: ClusterKeys,
    agent: Handle,
    source: Source,
}

impl Client {
    /// Returns the addresses of the servers that gossip has discovered. The caller should try them in the returned
    /// order.
    async fn servers(&self, rng: &mut Rng) -> Vec<SocketAddr> {
        match self.agent.call(Call::new(agent::Request::Members { wan: false })).await.reply {
            Ok(Response::Members(members)) => servers(&members, &self.agent.view().config().datacenter, rng),
            _ => Vec::new(),
        }
    }

    /// Tries each server in order until one issues a certificate. If all fail, the error lists the reason for each
    /// server.
    async fn request_from_any(&self, servers: &[SocketAddr]) -> Result<(SocketAddr, Duration), String> {
        let mut reasons = Vec::new();
        for server in servers {
            let late = |_| Err(format!("no answer within {TIMEOUT:?}"));
            match timeout(TIMEOUT, self.request(*server)).await.unwrap_or_else(late) {
                Ok(lifetime) => return Ok((*server, lifetime)),
                Err(why) => reasons.push(format!("server {server}: {why}")),
            }
        }
        reasons.sort();
        Err(reasons.join("; "))
    }

    /// Generates a new key, obtains a certificate for it and installs the certificate. Returns the certificate's
    /// lifetime.
    async fn request(&self, server: SocketAddr) -> Result<Duration, String> {
        let key = crate::tls::generate_key().map_err(|error| format!("cannot generate a key: {error}"))?;
        let answer = self.exchange(server, key.public_key_raw()).await.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                "the server closed the connection: check that it has auto_encrypt.allow_tls set, and that \
                 verify_server_hostname is not false"
                    .to_owned()
            }
            _ => explain(&error).unwrap_or_else(|| describe(&error)),
        })?;
        let (chain, lifetime) = Answer::decode(&answer)?;
        let chain = chain.into_iter().map(Into::into).collect();
        let certificate = CertifiedKey::from_der(chain, key.into(), &lictor_tls::provider());
        self.issued.replace(certificate.map_err(|error| format!("the issued certificate cannot be used: {error}"))?);
        self.tls.rejections().note_replaced();
        Ok(lifetime)
    }

    /// Sends the certificate request and returns the encoded response. The ACL token is sent only after the peer has
    /// authenticated as a server.
    async fn exchange(&self, server: SocketAddr, public_key: &[u8]) -> io::Result<Vec<u8>> {
        let (connector, name) = self.tls.entrance_connector().ok_or_else(|| io::Error::other("ca_file is not set"))?;
        let mut stream = self.source.connect(server, CONNECT_TIMEOUT).await??;
        stream.set_nodelay(true)?;
        stream.write_all(&[ENTRANCE]).await?;
        let mut stream = connector.connect(name, stream).await?;
        let secret = stream.get_ref().1.export_keying_material([0; 32], KEY_PROOF_LABEL, None);
        let proofs = self.keys.proofs(&secret.map_err(io::Error::other)?);
        let names = self.issued.names().clone();
        let request = CertificateRequest::new(self.agent.view().config(), names, public_key.to_vec(), proofs);
        write_message(&mut stream, &request.encode()).await?;
        read_message(&mut stream, MAX_MESSAGE_BYTES).await
    }
}
