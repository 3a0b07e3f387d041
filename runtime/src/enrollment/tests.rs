//! Runs the exchange against a real single-server cluster, and against peers that only pretend to be its server.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lictor_core::api::enrollment::{
    self, Authority, Fingerprint, LIFETIME, Report, Role, Rotation, Secret, Step, TokenSpec,
};
use lictor_core::api::{Call, Reply, Response};
use lictor_core::auto_encrypt::MAX_NAMES;
use lictor_core::config::Config;
use lictor_core::enrollment::limits::{MAX_EXCHANGES_PER_SOURCE, MAX_REQUEST_BYTES};
use lictor_core::enrollment::{CaKey, Claim, Greeting, Hello, Issuance, JoinToken, RejectionKind};
use lictor_core::gossip::Key;
use lictor_core::id::PeerId;
use lictor_core::recovery::bootstrap;
use lictor_core::rng::Rng;
use lictor_core::store::{Founding, Store};
use rcgen::KeyPair;
use rustls::pki_types::UnixTime;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::client::{ask, connect};
use super::failure::Failure;
use super::{Application, AuditTrail, Entrance, ExchangeError, Purpose, Target, create_authority, exchange};
use crate::clock::time_of_day;
use crate::identity::Folder;
use crate::tls::{ClusterAuthority, Holder, generate_authority, generate_key, pinned_acceptor, verify_signed};
use crate::{DataDir, GossipSockets, Options, Runtime, Storage, bootstrap_directory};

const TIMEOUT: Duration = Duration::from_secs(60);
const GOSSIP_KEY: [u8; 32] = [5; 32];
const MANAGEMENT_TOKEN: &str = "6f1c1f0e-7c0a-4a57-8d0e-0d1b8f6f2a11";

/// An audit log that keeps each operation's name and whether it succeeded.
#[derive(Default)]
struct Trail {
    records: Mutex<Vec<(String, bool)>>,
    is_failing: AtomicBool,
}

impl AuditTrail for Trail {
    fn refuses_writes(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    fn record(&self, _: SocketAddr, call: &Call, reply: &Reply) {
        self.records.lock().unwrap().push((call.request.audit_name().to_owned(), reply.is_ok()));
    }
}

/// A cluster with the single server `s1`, whose entrance listens at `address`.
struct Cluster {
    runtime: Runtime,
    address: SocketAddr,
    ca: CaKey,
    folder: Folder,
    trail: Arc<Trail>,
    directory: tempfile::TempDir,
}

fn start_agent(is_server: bool, id: PeerId, storage: Storage) -> Runtime {
    let gossip = GossipSockets::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = is_server.then(|| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let address = listener.as_ref().map_or(gossip.address(), std::net::TcpListener::local_addr).unwrap();
    let mut config = Config::new(id, "s1", address);
    config.server = is_server;
    config.gossip.address = gossip.address().unwrap();
    config.gossip.encryption.key = Some(Key::new(&GOSSIP_KEY).unwrap());
    config.acl.datacenter = Some("dc1".to_owned());
    let options = Options {
        config,
        storage,
        listener,
        gossip,
        wan: None,
        tls: None,
        identity: None,
        connections_per_address: None,
        seed: 1,
        guard: None,
        reconnect_timeout: None,
        checks: lictor_core::check_run::CheckSettings::default(),
        check_tls: crate::CheckTls::default(),
    };
    Runtime::start(options).unwrap()
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

impl Cluster {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ca = generate_authority().unwrap();
        let founding = Founding {
            datacenter: "dc1".to_owned(),
            authority: Authority { certificate: ca.certificate.clone() },
            name: "s1".to_owned(),
            public_key: generate_key().unwrap().public_key_raw().to_vec(),
            exec: false,
            management_token: Secret(MANAGEMENT_TOKEN.to_owned()),
            wall_clock: time_of_day().unwrap(),
            saved: None,
        };
        let (store, _) = Store::founded(founding, &mut Rng::seeded(1)).unwrap();
        let mut options = bootstrap::Options::default();
        options.founds_alone = true;
        bootstrap_directory(directory.path(), store, 1, options).unwrap();
        let folder = Folder::new(directory.path());
        folder.save_ca_key(&ca).unwrap();

        let data_dir = DataDir::open(directory.path()).unwrap();
        let runtime = start_agent(true, data_dir.node_id(), data_dir.into());
        let trail = Arc::new(Trail::default());
        let entrance = Arc::new(Entrance::new(runtime.handle(), folder.clone(), "dc1", "consul"));
        entrance.open(Some(trail.clone()));
        let (listener, address) = listen().await;
        tokio::spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                let entrance = Arc::clone(&entrance);
                tokio::spawn(async move { entrance.serve(stream, from).await });
            }
        });
        Self { runtime, address, ca, folder, trail, directory }
    }

    /// Stops the server before its directory is deleted.
    async fn stop(self) {
        self.runtime.abort().await;
        drop(self.directory);
    }

    /// Calls the server as an operator, and retries until it has become the leader.
    async fn manage(&self, request: enrollment::Request) -> enrollment::Answer {
        let mut call = Call::new(request);
        call.token = Some(MANAGEMENT_TOKEN.to_owned());
        let calling = async {
            loop {
                match self.runtime.handle().call(call.clone()).await.reply {
                    Ok(Response::Enrollment(answer)) => return *answer,
                    Err(lictor_core::api::Error::NoLeader) => sleep(Duration::from_millis(10)).await,
                    other => panic!("unexpected: {other:?}"),
                }
            }
        };
        timeout(TIMEOUT, calling).await.unwrap()
    }

    async fn token(&self, role: Role) -> JoinToken {
        let spec = TokenSpec { role, uses: 1, ttl: Duration::from_hours(1), exec: false };
        let enrollment::Answer::TokenCreated(created) = self.manage(enrollment::Request::CreateToken(spec)).await
        else {
            panic!("no token was created");
        };
        JoinToken { servers: vec![self.address.to_string()], ..JoinToken::from_created(&created, "consul.") }
    }

    fn records(&self) -> Vec<(String, bool)> {
        self.trail.records.lock().unwrap().clone()
    }
}

/// A machine with its key and its join token.
struct Machine {
    name: &'static str,
    key: KeyPair,
    token: JoinToken,
}

impl Machine {
    fn new(name: &'static str, token: JoinToken) -> Self {
        Self { name, key: generate_key().unwrap(), token }
    }

    fn application<'a>(&'a self, purpose: Purpose<'a>) -> Application<'a> {
        Application { name: self.name, key: &self.key, addresses: Vec::new(), purpose }
    }

    fn enrollment(&self, role: Role) -> Application<'_> {
        self.application(Purpose::Enroll { token: &self.token, role })
    }

    fn renewal(&self, role: Role) -> Application<'_> {
        let report = Report { trusted: vec![self.token.pin], issuer: self.token.pin, keys: Vec::new() };
        self.application(Purpose::Renew { role, report })
    }

    fn target(&self) -> Target {
        Target::from_join_token(&self.token)
    }

    async fn send(&self, application: Application<'_>) -> Result<Issuance, ExchangeError> {
        exchange(&self.target(), &application).await
    }

    async fn enroll_at(&self, servers: &[SocketAddr]) -> Result<Issuance, ExchangeError> {
        let target = Target { servers: servers.iter().map(ToString::to_string).collect(), ..self.target() };
        exchange(&target, &self.enrollment(self.token.role)).await
    }
}

fn identifies_a_server(issuance: &Issuance) -> bool {
    let (certificate, authority) = (issuance.chain[0].clone().into(), issuance.authorities[0].clone().into());
    verify_signed(&certificate, &authority, &"server.dc1.consul".try_into().unwrap(), UnixTime::now()).is_ok()
}

#[track_caller]
fn assert_refused(result: Result<Issuance, ExchangeError>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.is_final() && !error.may_be_recorded() && error.to_string().contains(expected), "{error}");
}

/// A join token for a cluster that is not running.
fn offline_token(ca: &CaKey) -> JoinToken {
    JoinToken {
        datacenter: "dc1".to_owned(),
        domain: "consul".to_owned(),
        role: Role::Client,
        servers: Vec::new(),
        pin: Fingerprint::from_der(&ca.certificate),
        id: uuid::Uuid::from_u128(1),
        secret: Secret([1; 32]),
    }
}

/// Accepts one connection with a certificate for `role` from `signer`, and presents `shown` as the CA. If the handshake
/// succeeds, the task reads from the request and closes the connection. It returns whether any request has arrived.
async fn pretend(signer: &CaKey, shown: &CaKey, role: Role) -> (SocketAddr, JoinHandle<bool>) {
    let key = generate_key().unwrap();
    let holder = Holder {
        name: "server.dc1.consul",
        role,
        public_key: key.public_key_raw(),
        datacenter: "dc1",
        domain: "consul",
        addresses: &[],
    };
    let mut chain = ClusterAuthority::new(signer).unwrap().certify(&holder, LIFETIME).unwrap();
    chain.extend([shown.certificate.clone(), signer.certificate.clone()]);
    let acceptor = pinned_acceptor(chain, &key).unwrap();
    let (listener, address) = listen().await;
    let serving = tokio::spawn(async move {
        let mut stream = listener.accept().await.unwrap().0;
        stream.read_exact(&mut [0; Hello::BYTES]).await.unwrap();
        stream.write_u8(Greeting::Ready as u8).await.unwrap();
        let Ok(mut stream) = acceptor.accept(stream).await else { return false };
        stream.read_u8().await.is_ok()
    });
    (address, serving)
}

#[tokio::test]
async fn machines_enroll_and_renew_and_only_servers_get_ca_keys() {
    let cluster = Cluster::start().await;
    for (name, role) in [("c1", Role::Client), ("s2", Role::Server)] {
        let machine = Machine::new(name, cluster.token(role).await);
        // The second enrollment repeats the first, as after a lost reply.
        for application in [machine.enrollment(role), machine.enrollment(role), machine.renewal(role)] {
            let issuance = machine.send(application).await.unwrap();
            assert_eq!((&*issuance.name, issuance.lifetime), (name, LIFETIME));
            assert_eq!(issuance.lan_keys, [GOSSIP_KEY]);
            assert_eq!(issuance.servers, [cluster.runtime.address()]);
            assert_eq!(identifies_a_server(&issuance), role == Role::Server);
            assert_eq!(issuance.ca_keys.first(), (role == Role::Server).then_some(&cluster.ca));
        }
        assert_refused(Machine::new("other", machine.token).enroll_at(&[cluster.address]).await, "used up");
    }

    let (enroll, renew) = ("enrollment.enroll".to_owned(), "enrollment.renew".to_owned());
    assert_eq!(cluster.records()[1..4], [(enroll.clone(), true), (renew, true), (enroll, false)]);
    cluster.stop().await;
}

#[tokio::test]
async fn client_cannot_obtain_a_servers_certificate() {
    let cluster = Cluster::start().await;
    let machine = Machine::new("c1", cluster.token(Role::Client).await);

    assert_refused(machine.send(machine.enrollment(Role::Server)).await, "not permitted to be a server");
    let addresses = vec![[127, 0, 0, 2].into(); MAX_NAMES + 1];
    assert_refused(machine.send(Application { addresses, ..machine.enrollment(Role::Client) }).await, "at most 64");
    assert_refused(machine.send(Application { name: "S1", ..machine.enrollment(Role::Client) }).await, "belongs to a");

    // The refusals have cost no use.
    machine.send(machine.enrollment(Role::Client)).await.unwrap();

    assert_refused(machine.send(machine.renewal(Role::Server)).await, "not permitted to be a server");
    let error = machine.send(Application { name: "s1", ..machine.renewal(Role::Server) }).await.unwrap_err();
    assert!(error.is_unknown_machine(), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn proof_from_another_connection_is_refused() {
    let cluster = Cluster::start().await;
    let machine = Machine::new("s2", cluster.token(Role::Server).await);
    for application in [machine.enrollment(Role::Server), machine.renewal(Role::Server)] {
        let (mut own, binding) = connect(cluster.address, &machine.target()).await.unwrap();
        let request = application.sign(binding).unwrap();
        ask(&mut own, &request).await.unwrap();

        for is_rebound in [false, true] {
            let (mut other, other_binding) = connect(cluster.address, &machine.target()).await.unwrap();
            let mut replayed = request.clone();
            match &mut replayed.claim {
                _ if !is_rebound => {}
                Claim::Enroll(enrollment) => enrollment.proof.binding = other_binding,
                Claim::Renew(renewal) => renewal.proof.binding = other_binding,
            }
            let failure = ask(&mut other, &replayed).await.unwrap_err();
            assert!(failure.is_decision(), "{failure}");
        }
    }
    assert_eq!(cluster.records().iter().filter(|(_, is_granted)| !is_granted).count(), 4);
    cluster.stop().await;
}

#[tokio::test]
async fn nothing_is_sent_to_a_peer_without_a_server_certificate_from_the_pinned_ca() {
    let (own, other) = (generate_authority().unwrap(), generate_authority().unwrap());
    let machine = Machine::new("c1", offline_token(&own));
    for (signer, shown, role, expected) in [
        (&own, &own, Role::Client, "the peer is not a server"),
        (&other, &other, Role::Server, "another cluster"),
        (&other, &own, Role::Server, "another cluster"),
    ] {
        let (address, serving) = pretend(signer, shown, role).await;
        assert_refused(machine.enroll_at(&[address]).await, expected);
        assert!(!serving.await.unwrap(), "a request was sent");
    }

    let (address, serving) = pretend(&own, &own, Role::Server).await;
    let error = machine.enroll_at(&[address]).await.unwrap_err();
    assert!(serving.await.unwrap() && error.may_be_recorded() && !error.is_final(), "{error}");
}

#[tokio::test]
async fn every_address_is_tried_and_each_failure_is_explained() {
    let cluster = Cluster::start().await;
    let other_cluster = Cluster::start().await;
    other_cluster.token(Role::Client).await;
    let client_agent = start_agent(false, PeerId::numbered(7), Storage::Memory);
    let plain_server = start_agent(true, PeerId::numbered(8), Storage::Memory);
    // An earlier release closes the connection, because the first bytes are not a frame's header.
    let (listener, earlier_release) = listen().await;
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    // A bound socket that does not listen refuses connections, and keeps other tests off its port.
    let stopped = tokio::net::TcpSocket::new_v4().unwrap();
    stopped.bind(([127, 0, 0, 1], 0).into()).unwrap();

    let machine = Machine::new("c1", cluster.token(Role::Client).await);
    let wrong = [
        (other_cluster.address, "belongs to another cluster", true),
        (client_agent.address(), "is a client agent", true),
        (plain_server.address(), "does not enroll machines", true),
        (earlier_release, "Lictor 0.8 or later", false),
        (stopped.local_addr().unwrap(), "cannot reach the server", false),
    ];
    for (address, expected, is_final) in wrong {
        let error = machine.enroll_at(&[address]).await.unwrap_err();
        let text = error.to_string();
        assert!(text.starts_with(&address.to_string()) && text.contains(expected), "{text}");
        assert_eq!((error.is_final(), error.may_be_recorded()), (is_final, false), "{text}");
        assert_eq!(error.is_other_cluster(), address == other_cluster.address, "{text}");
    }

    let all: Vec<_> = wrong.iter().map(|(address, ..)| *address).chain([cluster.address]).collect();
    machine.enroll_at(&all).await.unwrap();
    assert_eq!(other_cluster.records(), []);
    tokio::join!(cluster.stop(), other_cluster.stop(), client_agent.abort(), plain_server.abort());
}

#[tokio::test]
async fn key_of_a_new_ca_is_handed_out_only_after_the_rotation_has_begun() {
    let cluster = Cluster::start().await;
    let machine = Machine::new("s2", cluster.token(Role::Server).await);
    let certificate = create_authority(&cluster.folder).unwrap();
    let first = machine.send(machine.enrollment(Role::Server)).await.unwrap();
    assert_eq!((first.authorities.len(), first.ca_keys.len()), (1, 1));

    let step = Step::Begin(Authority { certificate: certificate.clone() });
    cluster.manage(enrollment::Request::Rotate(Rotation { step, generation: first.generation, force: false })).await;
    let second = machine.send(machine.renewal(Role::Server)).await.unwrap();
    assert_eq!(second.authorities, [cluster.ca.certificate.clone(), certificate.clone()]);
    assert_eq!(second.ca_keys.len(), 2);

    // The server identifies itself under whichever trusted CA the machine knows.
    let target = Target { pins: vec![Fingerprint::from_der(&certificate)], ..machine.target() };
    exchange(&target, &machine.renewal(Role::Server)).await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn failing_audit_log_stops_enrollments_but_not_renewals() {
    let cluster = Cluster::start().await;
    let machine = Machine::new("c1", cluster.token(Role::Client).await);
    machine.send(machine.enrollment(Role::Client)).await.unwrap();

    cluster.trail.is_failing.store(true, Ordering::Relaxed);
    let error = machine.send(machine.enrollment(Role::Client)).await.unwrap_err();
    let is_unavailable =
        |failure: &Failure| matches!(failure, Failure::Rejected(it) if it.kind == RejectionKind::Unavailable);
    assert!(is_unavailable(&error.failures[0].1) && error.to_string().contains("audit log"), "{error}");
    machine.send(machine.renewal(Role::Client)).await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn size_time_and_connections_are_limited() {
    let cluster = Cluster::start().await;
    let machine = Machine::new("c1", cluster.token(Role::Client).await);

    let mut silent = Vec::new();
    for _ in 0..=MAX_EXCHANGES_PER_SOURCE {
        silent.push(TcpStream::connect(cluster.address).await.unwrap());
    }
    let mut replies = Vec::new();
    for mut stream in silent {
        timeout(TIMEOUT, stream.read_to_end(&mut replies)).await.unwrap().unwrap();
    }
    assert_eq!(replies, [Greeting::Busy as u8], "one connection is turned away, and the others time out");

    let name = "a".repeat(MAX_REQUEST_BYTES);
    let oversized = Application { name: &name, ..machine.enrollment(Role::Client) };
    let error = machine.send(oversized).await.unwrap_err();
    assert!(error.to_string().contains("failed before the answer"), "{error}");
    assert_eq!(cluster.records(), []);

    machine.send(machine.enrollment(Role::Client)).await.unwrap();
    cluster.stop().await;
}

#[test]
fn only_a_ca_with_its_own_key_can_sign() {
    let (ca, other) = (generate_authority().unwrap(), generate_authority().unwrap());
    let error = ClusterAuthority::new(&CaKey { key: other.key, ..ca }).unwrap_err();
    assert!(error.contains("does not match"), "{error}");

    let key = generate_key().unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap().der().to_vec();
    let error = ClusterAuthority::new(&CaKey { certificate, key: key.serialize_der() }).unwrap_err();
    assert!(error.contains("cannot sign"), "{error}");
}

#[test]
fn ca_whose_name_cannot_be_reproduced_is_refused() {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, "a");
    // This is the same attribute, given by its object identifier.
    parameters.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 11]), "b");
    let (certificate, key) = crate::tls::sign_authority(parameters).unwrap();
    let ca = CaKey { certificate: certificate.der().to_vec(), key: key.serialize_der() };
    assert!(ClusterAuthority::new(&ca).unwrap_err().contains("repeats an attribute"));
}
