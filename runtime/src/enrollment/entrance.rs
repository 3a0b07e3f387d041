//! The server side of enrollment and renewal: handles one request per connection.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};

use lictor_core::api::enrollment::{self, Authorities, Grant, Refusal};
use lictor_core::api::{Call, Error, Response, agent};
use lictor_core::duration;
use lictor_core::enrollment::limits::{
    ANSWER_TIMEOUT, Admission, DECISION_TIMEOUT, MAX_REQUEST_BYTES, REQUEST_TIMEOUT,
};
use lictor_core::enrollment::{
    Answer, Claim, CredentialRequest, Greeting, Hello, Issuance, Rejection, RejectionKind, ServerState,
};
use lictor_core::log_text::{RATE_LIMITED, truncate};
use lictor_core::trust::Pool;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::BINDING_LABEL;
use super::audit::{AuditTrail, Pending};
use super::authorities::KeyCache;
use crate::handle::Handle;
use crate::identity::{Folder, Identity};
use crate::message::{read_message, write_message};
use crate::tls::{self, Holder, TlsAcceptor};

/// The component that enrolls machines and renews their certificates. It exists only on enrolled servers.
pub(crate) struct Entrance {
    agent: Handle,
    datacenter: String,
    domain: String,
    keys: KeyCache,
    admission: Mutex<Admission>,
    /// The audit log, if the agent has one. The entrance is closed until this is set.
    audit: OnceLock<Option<Arc<dyn AuditTrail>>>,
}

impl fmt::Debug for Entrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Entrance")
    }
}

/// An admitted exchange. Dropping it frees its share of the limits.
struct Slot<'a> {
    entrance: &'a Entrance,
    source: IpAddr,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.entrance.admission().release(self.source);
    }
}

/// A request with the connection on which it has arrived.
struct Received {
    stream: TlsStream<TcpStream>,
    binding: [u8; 32],
    request: CredentialRequest,
}

/// Tells a machine why there is no handshake, then closes the connection.
pub(crate) async fn turn_away(mut stream: TcpStream, from: SocketAddr, greeting: Greeting) {
    let why = match greeting {
        Greeting::ClientAgent => "this agent is not a server",
        Greeting::NotEnrolling => "this server is not enrolled, or the port belongs to the WAN pool",
        Greeting::Ready | Greeting::Starting => "this server has not loaded the cluster's state yet",
        Greeting::LacksKey => "this server does not hold the key of the current CA",
        Greeting::Busy => "the limit on the number or the rate of requests has been reached",
        Greeting::ForbiddenSource => "the address is outside serf_lan_allowed_cidrs",
        Greeting::OtherVersion => "the machine uses another version of the exchange",
    };
    if greeting == Greeting::Starting {
        // This is normal: a starting server asks itself for a renewal.
        tracing::debug!("enrollment: refused a connection from {from}: {why}");
    } else {
        tracing::warn!(target: RATE_LIMITED, "enrollment: refused a connection from {from}: {why}");
    }
    // Ignore errors, because the peer may have disconnected.
    let _ = stream.write_all(&[greeting as u8]).await;
    tls::close_after_refusal(stream).await;
}

fn lost(error: &io::Error) -> String {
    format!("the connection failed: {error}")
}

impl Entrance {
    /// Creates the closed entrance of an enrolled server. For any other agent, returns the reason why it has none.
    pub(crate) fn for_agent(agent: &Handle, identity: Option<&Identity>) -> Result<Arc<Self>, Greeting> {
        if !agent.view().config().server {
            return Err(Greeting::ClientAgent);
        }
        let identity = identity.ok_or(Greeting::NotEnrolling)?;
        let credentials = identity.credentials();
        Ok(Arc::new(Self::new(agent.clone(), identity.folder().clone(), &credentials.datacenter, &credentials.domain)))
    }

    /// Creates a closed entrance that signs with the CA keys in `folder`.
    pub(super) fn new(agent: Handle, folder: Folder, datacenter: &str, domain: &str) -> Self {
        Self {
            agent,
            datacenter: datacenter.to_owned(),
            domain: domain.to_owned(),
            keys: KeyCache::new(folder, datacenter, domain),
            admission: Mutex::default(),
            audit: OnceLock::new(),
        }
    }

    /// Starts accepting requests. Only the first call has an effect.
    pub(crate) fn open(&self, audit: Option<Arc<dyn AuditTrail>>) {
        self.audit.get_or_init(|| audit);
    }

    /// Handles a connection whose first byte is [`ENTRANCE`](lictor_core::enrollment::ENTRANCE), then closes it.
    pub(crate) async fn serve(&self, stream: TcpStream, from: SocketAddr) {
        let _slot = match self.admit(from.ip()) {
            Ok(slot) => slot,
            Err(greeting) => return turn_away(stream, from, greeting).await,
        };
        if let Err(why) = self.exchange(stream, from).await {
            tracing::warn!(target: RATE_LIMITED, "enrollment: refused a request from {from}: {why}");
        }
    }

    fn admission(&self) -> MutexGuard<'_, Admission> {
        self.admission.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&self, source: IpAddr) -> Result<Slot<'_>, Greeting> {
        // The server port also admits the networks of other datacenters.
        if self.agent.view().trust().check_connection(&[Pool::Lan], source).is_err() {
            return Err(Greeting::ForbiddenSource);
        }
        if self.audit.get().is_none() {
            return Err(Greeting::Starting);
        }
        if !self.admission().admit(source, self.agent.clock().now()) {
            return Err(Greeting::Busy);
        }
        Ok(Slot { entrance: self, source })
    }

    async fn exchange(&self, stream: TcpStream, from: SocketAddr) -> Result<(), String> {
        let received = timeout(REQUEST_TIMEOUT, self.receive(stream, from)).await;
        let received = received.map_err(|_| format!("no request arrived within {REQUEST_TIMEOUT:?}"))??;
        let Some(Received { mut stream, binding, request }) = received else { return Ok(()) };

        let answering = async {
            let answer = Answer(self.answer(&request, &binding, from).await);
            write_message(&mut stream, &answer.encode()).await.map_err(|error| lost(&error))?;
            tls::close_after_refusal(stream).await;
            answer.0.map(drop).map_err(|rejection| rejection.message)
        };
        let late = |_| Err(format!("the answer was not delivered within {ANSWER_TIMEOUT:?}"));
        let result = timeout(ANSWER_TIMEOUT, answering).await.unwrap_or_else(late);
        result.map_err(|why| format!("node {:?}: {}", truncate(request.name(), 256), truncate(&why, 1024)))
    }

    /// Performs the handshake and reads the request. Returns `None` if the machine has been turned away.
    async fn receive(&self, mut stream: TcpStream, from: SocketAddr) -> Result<Option<Received>, String> {
        let mut hello = [0; Hello::BYTES];
        stream.read_exact(&mut hello).await.map_err(|error| lost(&error))?;
        let acceptor = match self.acceptor(Hello::decode(hello)).await {
            Ok(acceptor) => acceptor,
            Err(greeting) => {
                turn_away(stream, from, greeting).await;
                return Ok(None);
            }
        };
        stream.write_all(&[Greeting::Ready as u8]).await.map_err(|error| lost(&error))?;

        let mut stream = tls::accept(acceptor, stream).await?;
        let binding = stream.get_ref().1.export_keying_material([0; 32], BINDING_LABEL, None);
        let binding = binding.map_err(|error| error.to_string())?;
        let bytes = read_message(&mut stream, MAX_REQUEST_BYTES).await.map_err(|error| lost(&error))?;
        let request = CredentialRequest::decode(&bytes).ok_or("the request is malformed")?;
        Ok(Some(Received { stream, binding, request }))
    }

    async fn acceptor(&self, hello: Option<Hello>) -> Result<TlsAcceptor, Greeting> {
        let hello = hello.ok_or(Greeting::OtherVersion)?;
        let authorities = self.local_authorities().await.ok_or(Greeting::Starting)?;

        let held = self.keys.get(&authorities).await;
        // Without this key, the request could use up a join token and still yield no certificate.
        let can_sign = held.contains_key(&authorities.current.fingerprint());
        let chosen = hello.candidates(&authorities).find_map(|candidate| held.get(&candidate));
        chosen.filter(|_| can_sign).map(|held| held.acceptor.clone()).ok_or(Greeting::LacksKey)
    }

    /// Returns the authorities in this server's store, or `None` if the server has no state yet.
    async fn local_authorities(&self) -> Option<Authorities> {
        let reply = self.agent.call(Call::new(enrollment::Request::ReadLocal)).await.reply;
        let Ok(Response::Enrollment(answer)) = reply else { return None };
        let enrollment::Answer::Local(local) = *answer else { return None };
        local.authorities
    }

    async fn answer(
        &self,
        request: &CredentialRequest,
        binding: &[u8; 32],
        from: SocketAddr,
    ) -> Result<Issuance, Rejection> {
        let grant = self.decide(request, binding, from).await?;
        let issued = self.issue(request, grant).await;
        let issuance = issued.map_err(|why| Rejection::new(RejectionKind::Uncertain, why))?;

        let Issuance { name, role, lifetime, .. } = &issuance;
        let valid = duration::format(*lifetime);
        match request.claim {
            Claim::Enroll(_) => tracing::info!("enrollment: enrolled the {role} {name:?} at {from}"),
            Claim::Renew(_) => tracing::debug!("enrollment: renewed the {role} {name:?} at {from} for {valid}"),
        }
        Ok(issuance)
    }

    /// Asks the cluster for a grant, and records the outcome in the audit log.
    async fn decide(
        &self,
        request: &CredentialRequest,
        binding: &[u8; 32],
        from: SocketAddr,
    ) -> Result<Grant, Rejection> {
        let trail = self.audit.get().and_then(Option::as_deref);
        let call = request.call();
        let mut record = Pending::new(trail, from, &call);
        // Renewals continue, as session renewals do. Refusing them would lock every agent out.
        if matches!(request.claim, Claim::Enroll(_)) && trail.is_some_and(AuditTrail::refuses_writes) {
            let why =
                "the server cannot write its audit log, and audit.refuse_writes_on_failure is set: repair the log";
            record.conclude(&Err(Refusal::Invalid(why.to_owned()).into()));
            return Err(Rejection::new(RejectionKind::Unavailable, why));
        }

        let reply = match request.check(binding) {
            Ok(()) => {
                let completion = timeout(DECISION_TIMEOUT, self.agent.call(call.clone())).await;
                completion.map_or(Err(Error::NoAnswer), |completion| completion.reply)
            }
            Err(refusal) => Err(refusal.into()),
        };
        record.conclude(&reply);

        if let Response::Enrollment(answer) = reply?
            && let enrollment::Answer::Granted(grant) = *answer
        {
            return Ok(grant);
        }
        Err(Rejection::new(RejectionKind::Uncertain, "the leader's reply is not a grant: check its release"))
    }

    /// Signs the certificate and collects the other credentials. The name, role and key come from the grant.
    async fn issue(&self, request: &CredentialRequest, grant: Grant) -> Result<Issuance, String> {
        let held = self.keys.get(&grant.authorities).await;
        let signer = held.get(&grant.authorities.current.fingerprint());
        let signer = signer.ok_or("the server does not hold the key of the current CA yet")?;
        let holder = Holder {
            name: &grant.name,
            role: grant.role,
            public_key: &grant.public_key,
            datacenter: &self.datacenter,
            domain: &self.domain,
            addresses: &request.addresses,
        };
        let chain = signer.authority.certify(&holder, grant.lifetime)?;

        let members = self.agent.call(Call::new(agent::Request::Members { wan: false })).await.reply;
        let (Ok(Response::Members(members)), Some(keyrings)) = (members, self.agent.keyrings().await) else {
            return Err("the server is shutting down".to_owned());
        };
        let view = self.agent.view();
        let server = ServerState {
            name: &view.config().name,
            datacenter: &self.datacenter,
            primary_datacenter: view.config().acl.datacenter.as_deref().unwrap_or(&self.datacenter),
            domain: &self.domain,
            members: &members,
            lan_keys: keyrings.lan.iter().map(|key| key.as_bytes().to_vec()).collect(),
            wan_keys: keyrings.wan.iter().map(|key| key.as_bytes().to_vec()).collect(),
            ca_keys: held.values().map(|held| held.key.clone()).collect(),
        };
        Ok(Issuance::new(grant, chain, server))
    }
}
