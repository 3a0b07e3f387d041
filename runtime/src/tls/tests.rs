//! Tests TLS handshakes between agents with various kinds of certificates.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
};
use rustls::pki_types::UnixTime;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

pub(crate) const SERVER: &str = "server.dc1.consul";

/// A test CA, with a temporary directory for its files.
pub(crate) struct Authority {
    directory: tempfile::TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        // Each CA gets a unique name, because verification looks up issuers by name.
        params.distinguished_name.push(DnType::CommonName, format!("authority {}", crate::random_seed()));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, super::generate_key().unwrap()).unwrap();
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("ca.pem"), issuer.pem()).unwrap();
        Self { directory, issuer }
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.directory.path().join(name))
    }

    /// Issues a certificate for `name`. The certificate expires at the start of `last_year`. Returns the paths of the
    /// certificate, the key and the CA certificate.
    pub(crate) fn sign(&self, name: &str, last_year: i32) -> Files {
        self.sign_between(name, 1975, last_year)
    }

    /// Issues a certificate that is valid from the start of `first_year` to the start of `last_year`.
    fn sign_between(&self, name: &str, first_year: i32, last_year: i32) -> Files {
        self.sign_with(name, |params| {
            (params.not_before, params.not_after) = (date_time_ymd(first_year, 1, 1), date_time_ymd(last_year, 1, 1));
        })
    }

    /// Issues a certificate after applying `change` to the default parameters.
    fn sign_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Files {
        let key = super::generate_key().unwrap();
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let number = crate::random_seed();
        let (cert_file, key_file) = (format!("{name}-{number}.pem"), format!("{name}-{number}-key.pem"));
        std::fs::write(self.path(&cert_file).unwrap(), certificate.pem()).unwrap();
        std::fs::write(self.path(&key_file).unwrap(), key.serialize_pem()).unwrap();
        Files {
            ca_file: self.path("ca.pem"),
            cert_file: self.path(&cert_file),
            key_file: self.path(&key_file),
            ..Files::default()
        }
    }
}

/// Returns the TLS configuration of an agent that verifies server names. Without `verify_incoming`, the agent also
/// accepts plaintext connections.
pub(crate) fn agent(files: &Files, verify_incoming: bool) -> PeerTls {
    PeerTls::new(policy(verify_incoming), &Material::load(files).unwrap()).unwrap()
}

fn policy(verify_incoming: bool) -> Policy {
    Policy {
        verify_incoming,
        verify_outgoing: true,
        verify_server_hostname: Some(true),
        server_name: SERVER.to_owned(),
    }
}

/// Connects two agents. On success, returns the sender's identity as the receiver sees it. On failure, returns the
/// errors of both sides.
async fn connect(from: &PeerTls, to: &PeerTls, proof: Proof) -> Result<PeerIdentity, [String; 2]> {
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let (connector, name) = from.connector([127, 0, 0, 1].into(), &proof).unwrap();
    let send = async {
        let mut stream = connector.connect(name, ours).await?;
        stream.write_all(b"x").await?;
        stream.flush().await?;
        // The receiver rejects a client certificate only after the sender's handshake has completed, so read to get the
        // alert.
        stream.read(&mut [0]).await.map(drop)
    };
    let receive = async {
        let stream = accept(to.acceptor().unwrap(), theirs).await?;
        Ok::<_, String>(to.identity(stream.get_ref().1.peer_certificates()))
    };
    match tokio::join!(send, receive) {
        (_, Ok(identity)) => Ok(identity),
        (sent, Err(why)) => Err([explain(&sent.unwrap_err()).unwrap_or_default(), why]),
    }
}

#[tokio::test]
async fn certificate_name_determines_the_peer_identity() {
    let authority = Authority::new();
    let server = agent(&authority.sign(SERVER, 4000), true);
    let client = agent(&authority.sign("client.dc1.consul", 4000), true);
    let elsewhere = agent(&authority.sign("server.dc2.consul", 4000), true);
    assert_eq!(connect(&server, &client, Proof::Agent).await, Ok(PeerIdentity::Server));
    assert_eq!(connect(&client, &server, Proof::Server).await, Ok(PeerIdentity::Agent));
    assert_eq!(connect(&elsewhere, &server, Proof::ServerOf("dc1".into())).await, Ok(PeerIdentity::Agent));
    assert_eq!(connect(&server, &elsewhere, Proof::ServerOf("dc2".into())).await, Ok(PeerIdentity::Server));
    assert!(connect(&server, &elsewhere, Proof::Server).await.is_err(), "the peer is not a server of this datacenter");
    let [ours, theirs] = connect(&server, &client, Proof::Server).await.unwrap_err();
    assert_eq!(ours, "the certificate is valid for client.dc1.consul, not for server.dc1.consul");
    assert!(theirs.contains("the peer refused the connection"), "{theirs}");
}

#[test]
fn certificate_proves_a_server_only_of_the_datacenter_that_it_names() {
    let authority = Authority::new();
    let server = agent(&authority.sign(SERVER, 4000), true);
    let served = |name: &str| {
        let identity = Material::load(&authority.sign(name, 4000)).unwrap().identity.unwrap();
        server.datacenters_served(Some(&identity.cert))
    };
    for name in ["server.dc2.consul", "Server.DC2.Consul", "*.dc2.consul"] {
        assert_eq!(served(name), [lictor_core::wire::cluster_tag("dc2")], "{name}");
    }
    for name in ["client.dc2.consul", "server.dc2.example", "server.a.dc2.consul"] {
        assert!(served(name).is_empty(), "{name}");
    }
}

#[tokio::test]
async fn untrusted_and_expired_certificates_are_rejected_on_both_sides() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = agent(&authority.sign(SERVER, 4000), true);
    let foreign = agent(&Files { ca_file: authority.path("ca.pem"), ..other.sign(SERVER, 4000) }, true);
    let expired = agent(&authority.sign(SERVER, 2020), true);
    let [ours, theirs] = connect(&foreign, &server, Proof::Server).await.unwrap_err();
    assert_eq!(theirs, "the certificate is signed by an unknown authority");
    assert!(ours.ends_with("it does not trust the CA that signed our certificate"), "{ours}");
    let [ours, theirs] = connect(&expired, &server, Proof::Server).await.unwrap_err();
    assert_eq!(theirs, "the certificate has expired");
    assert!(ours.ends_with("our certificate has expired or is not valid yet"), "{ours}");
    let [ours, _] = connect(&server, &expired, Proof::Server).await.unwrap_err();
    assert_eq!(ours, "the certificate has expired");
}

#[tokio::test]
async fn not_yet_valid_certificate_is_not_reported_as_expired() {
    let authority = Authority::new();
    let (server, early) = (authority.sign(SERVER, 4000), authority.sign_between(SERVER, 3000, 4001));
    let why = "the certificate is not valid yet: check the clocks on both machines";
    assert_eq!(Material::load(&early).unwrap().warning().as_deref(), Some(why));
    let (server, early) = (agent(&server, true), agent(&early, true));
    let [ours, theirs] = connect(&early, &server, Proof::Server).await.unwrap_err();
    assert_eq!(theirs, why);
    assert!(ours.contains("is not valid yet"), "{ours}");
    assert_eq!(connect(&server, &early, Proof::Server).await.unwrap_err()[0], why);
}

#[tokio::test]
async fn replaced_certificates_apply_to_new_connections() {
    let (old, new) = (Authority::new(), Authority::new());
    let (first, second) = (agent(&old.sign(SERVER, 4000), true), agent(&new.sign(SERVER, 4000), true));
    assert!(connect(&first, &second, Proof::Server).await.is_err());
    let replace = |files| first.prepare(&policy(true), &Material::load(&files).unwrap()).map(|apply| apply());
    replace(new.sign("client.dc1.consul", 4000)).unwrap();
    assert_eq!(connect(&first, &second, Proof::Server).await, Ok(PeerIdentity::Agent));
    let incomplete = Files { ca_file: old.path("ca.pem"), ..Files::default() };
    assert!(replace(incomplete).unwrap_err().to_string().contains("cert_file"));
    assert_eq!(connect(&first, &second, Proof::Server).await, Ok(PeerIdentity::Agent));
}

#[test]
fn certificate_that_peers_cannot_verify_is_a_warning() {
    let authority = Authority::new();
    let files = authority.sign("server.dc1.consul", 4000);
    let material = Material::load(&files).unwrap();
    assert_eq!(material.name_warning("server.dc1.consul"), None);
    assert!(material.name_warning("server.dc2.consul").unwrap().contains("subject alternative names"));

    // Replace ecdsa-with-SHA256 by ecdsa-with-SHA224, which is as unsupported as SHA-1.
    let sha256 = [0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 3, 2];
    let mut der = material.identity.as_ref().unwrap().cert[0].to_vec();
    while let Some(at) = der.windows(sha256.len()).position(|window| window == sha256) {
        der[at + sha256.len() - 1] = 1;
    }
    let pem = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(der));
    std::fs::write(files.cert_file.as_ref().unwrap(), pem).unwrap();
    assert!(Material::load(&files).unwrap().warning().unwrap().contains("signature cannot be verified"));
}

#[test]
fn an_expired_certificate_is_a_warning_and_a_wrong_key_an_error() {
    let authority = Authority::new();
    let (valid, expired) = (authority.sign("a", 4000), authority.sign("b", 2020));
    assert_eq!(Material::load(&valid).unwrap().warning(), None);
    assert_eq!(Material::load(&expired).unwrap().warning().as_deref(), Some("the certificate has expired"));
    let mixed = Files { key_file: expired.key_file, ..valid.clone() };
    assert!(Material::load(&mixed).unwrap_err().to_string().contains("the key does not match the certificate"));
    let half = Files { key_file: None, ..valid };
    assert_eq!(Material::load(&half).unwrap_err().to_string(), "a certificate file is set, but its key file is not");
}

#[test]
fn sec1_private_key_is_accepted() {
    let authority = Authority::new();
    let files = authority.sign("a", 4000);
    let file = files.key_file.clone().unwrap();
    let key = private_key(&file).unwrap();
    // The SEC1 encoding is the last 109 bytes of the PKCS#8 encoding.
    let older = STANDARD.encode(&key.secret_der()[key.secret_der().len() - 109..]);
    std::fs::write(&file, format!("-----BEGIN EC PRIVATE KEY-----\n{older}\n-----END EC PRIVATE KEY-----\n")).unwrap();
    assert!(Material::load(&files).is_ok());
}

#[tokio::test]
async fn any_extended_key_usage_is_valid_for_servers_and_clients() {
    let authority = Authority::new();
    let with_usage =
        |usage| agent(&authority.sign_with(SERVER, |params| params.extended_key_usages = vec![usage]), true);
    let any = with_usage(ExtendedKeyUsagePurpose::Any);
    assert_eq!(connect(&any, &any, Proof::Server).await, Ok(PeerIdentity::Server));
    assert_eq!(connect(&any, &any, Proof::Agent).await, Ok(PeerIdentity::Server));
    for other in [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::TimeStamping] {
        let [_, theirs] = connect(&with_usage(other), &any, Proof::Server).await.unwrap_err();
        assert_eq!(
            theirs,
            "the certificate's extended key usage does not allow its use on this side of the connection"
        );
    }
}

#[tokio::test]
async fn trusted_self_signed_certificate_is_accepted_from_a_peer() {
    let directory = tempfile::tempdir().unwrap();
    for (number, is_ca) in
        [IsCa::NoCa, IsCa::ExplicitNoCa, IsCa::Ca(BasicConstraints::Unconstrained)].into_iter().enumerate()
    {
        let key = super::generate_key().unwrap();
        let mut params = CertificateParams::new([SERVER.to_owned()]).unwrap();
        params.is_ca = is_ca;
        let own = directory.path().join(format!("{number}.pem"));
        std::fs::write(&own, params.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
        let files = |trusted: &PathBuf| Files {
            ca_file: Some(trusted.clone()),
            cert_file: Some(own.clone()),
            key_file: Some(own.clone()),
            ..Files::default()
        };
        let both = agent(&files(&own), true);
        assert_eq!(connect(&both, &both, Proof::Server).await, Ok(PeerIdentity::Server), "{number}");
        let untrusting = agent(&files(&Authority::new().sign(SERVER, 4000).cert_file.unwrap()), true);
        assert!(
            connect(&both, &untrusting, Proof::Agent).await.is_err(),
            "{number}: an agent with another CA rejects the certificate"
        );
    }
}

/// An X.509 version 1 certificate for `CN=old tool`. `openssl x509 -req` creates such certificates when no extensions
/// are given.
const VERSION_1: &str = "\
MIIBIjCByQIUCIqBmTyLnE9uzpzT+NTXX9lwaNYwCgYIKoZIzj0EAwIwEzERMA8GA1UEAwwIb2xkIHRvb2wwIBcNMjYxMjI0MjA0\
MTQ5WhgPMzAyNjA0MjYyMDQxNDlaMBMxETAPBgNVBAMMCG9sZCB0b29sMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEkwjjs7T1\
Ky5yWPTkBn8DMoeoUBh5YmqtFq2M5XRFtz0ptHyFgcIoqLSII4bRLz/oxLSPqUxo3D3z6mk/2L56QDAKBggqhkjOPQQDAgNIADBF\
AiAOpoaURJ3fOXGQf+OaO0ANX1pr2ShP7N8kGx1cRjaOzgIhAKhyWpPP02Jhe7cw/PAHGpshfrdi/st91CjnZFxKQ2Ch";

#[tokio::test]
async fn ca_and_version_1_certificates_are_rejected_with_their_subject() {
    let authority = Authority::new();
    let server = agent(&authority.sign(SERVER, 4000), true);
    let of_an_authority = authority.sign_with(SERVER, |params| {
        params.distinguished_name.push(DnType::CommonName, "web 1");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    });
    assert!(Material::load(&of_an_authority).unwrap().warning().unwrap().contains("(CA:TRUE)"));
    let of_an_authority = agent(&of_an_authority, true);
    let why = "the certificate of \"CN=web 1\" is a CA certificate (CA:TRUE), not an end-entity certificate. Create a \
               new one with `lictor tls cert create -ca=<CA certificate> -key=<CA key>`, adding -server for a \
               server, -client for a client agent, or -cli for an API client";
    assert!(connect(&of_an_authority, &server, Proof::Agent).await.unwrap_err()[1].starts_with(why));
    assert!(connect(&server, &of_an_authority, Proof::Server).await.unwrap_err()[0].starts_with(why));

    let mut files = authority.sign(SERVER, 4000);
    let old = authority.path("old.pem").unwrap();
    std::fs::write(&old, format!("-----BEGIN CERTIFICATE-----\n{VERSION_1}\n-----END CERTIFICATE-----\n")).unwrap();
    let verifies = Material::load(&files).unwrap();
    let certificate = certificates(&old).unwrap().remove(0);
    let why = "the certificate of \"CN=old tool\" uses X.509 version 1, which cannot specify a key usage. Create a \
               new one with";
    let refused = verifies.client_verifier(true).unwrap().verify_client_cert(&certificate, &[], UnixTime::now());
    assert!(explain(&refused.unwrap_err()).unwrap().starts_with(why));
    files.cert_file = Some(old);
    assert!(Material::load(&files).unwrap_err().to_string().contains(why));
}

/// Returns the TLS configuration of a client agent that uses `auto_encrypt`. The agent's certificate was issued `age`
/// ago by the server `issuer`, and has a lifetime of one hour.
///
/// The certificate deliberately contains the name that is reserved for servers. This simulates an issuer that fails to
/// validate the requested names.
fn certified_by(issuer: &Files, age: std::time::Duration) -> PeerTls {
    let mut names = lictor_core::auto_encrypt::Names::default();
    names.dns.push(SERVER.to_owned());
    let key = super::generate_key().unwrap();
    let own = Material::load(issuer).unwrap().identity.unwrap();
    let authority = super::Authority::open(None, std::time::Duration::from_secs(3600)).unwrap();
    let then = crate::clock::time_of_day().unwrap() - age;
    let (chain, _) = authority.issue(&own, ("c", key.public_key_raw()), &names, then).unwrap();
    let (issued, chain) = (Issued::new(names), chain.into_iter().map(Into::into).collect());
    issued.replace(rustls::sign::CertifiedKey::from_der(chain, key.into(), &lictor_tls::provider()).unwrap());
    let trusting = Material::load(&Files { ca_file: issuer.ca_file.clone(), ..Files::default() }).unwrap();
    let policy = Policy { verify_server_hostname: Some(true), server_name: SERVER.to_owned(), ..Policy::default() };
    PeerTls::new(policy, &trusting.with_issued(Some(issued))).unwrap()
}

#[tokio::test]
async fn issued_certificate_proves_an_agent_and_never_a_server() {
    let authority = Authority::new();
    let server = agent(&authority.sign(SERVER, 4000), true);
    let client = certified_by(&authority.sign(SERVER, 4000), std::time::Duration::ZERO);
    assert_eq!(connect(&client, &server, Proof::Server).await, Ok(PeerIdentity::Agent));
    assert_eq!(connect(&server, &client, Proof::Agent).await, Ok(PeerIdentity::Server));
    let [ours, _] = connect(&server, &client, Proof::Server).await.unwrap_err();
    assert_eq!(ours, "the certificate is signed by an unknown authority");
}

#[tokio::test]
async fn issued_certificate_needs_a_current_endorsement_by_a_local_server() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = agent(&authority.sign(SERVER, 4000), true);
    for (issuer, hours, why) in [
        (authority.sign("client.dc1.consul", 4000), 0, "not for server.dc1.consul"),
        (authority.sign("server.dc2.consul", 4000), 0, "not for server.dc1.consul"),
        (Files { ca_file: authority.path("ca.pem"), ..other.sign(SERVER, 4000) }, 0, "unknown authority"),
        (authority.sign(SERVER, 4000), 2, "has expired"),
    ] {
        let client = certified_by(&issuer, std::time::Duration::from_hours(hours));
        let [_, theirs] = connect(&client, &server, Proof::Server).await.unwrap_err();
        let [ours, _] = connect(&server, &client, Proof::Agent).await.unwrap_err();
        assert!(theirs.contains(why) && ours.contains(why), "{theirs}; {ours}");
    }
}

#[test]
fn name_constraints_of_the_issuer_and_its_ancestors_apply() {
    let authority = |name: &str, domain: Option<&str>| {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.name_constraints = domain.map(|domain| rcgen::NameConstraints {
            permitted_subtrees: vec![rcgen::GeneralSubtree::DnsName(domain.to_owned())],
            excluded_subtrees: Vec::new(),
        });
        parameters
    };
    let key = || generate_key().unwrap();
    let root = CertifiedIssuer::self_signed(authority("root", Some("consul")), key()).unwrap();
    let unrelated = CertifiedIssuer::self_signed(authority("unrelated", Some("other")), key()).unwrap();
    let issuer = CertifiedIssuer::signed_by(authority("issuer", None), key(), &root).unwrap();
    let authorities = [&issuer, &unrelated, &root].map(|ca| ca.der().clone());

    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| {
        std::fs::write(directory.path().join(name), text).unwrap();
        Some(directory.path().join(name))
    };
    for (name, is_permitted) in [("server.dc1.consul", true), ("ui.other", false)] {
        let key = key();
        let leaf = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        assert_eq!(satisfies_name_constraints(leaf.der(), &authorities), is_permitted, "{name}");

        let files = Files {
            ca_file: write("ca.pem", root.pem()),
            cert_file: write("chain.pem", leaf.pem() + &issuer.pem()),
            key_file: write("key.pem", key.serialize_pem()),
            ..Files::default()
        };
        let warning = Material::load(&files).unwrap().warning();
        assert_eq!(warning.map(|why| why.contains("name constraints")), (!is_permitted).then_some(true), "{name}");
    }
}
