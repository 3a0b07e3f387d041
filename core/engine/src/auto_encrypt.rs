//! The logic of `auto_encrypt`, which lets servers issue TLS certificates to client agents.
//!
//! A client agent finds the [`servers`] through gossip and sends one of them a [`CertificateRequest`]. The server
//! checks the [names](CertificateRequest::names), [authorizes](CertificateRequest::authorization) the token, applies
//! the [`SigningRate`] and sends an [`Answer`]. The [`Schedule`] determines when the client agent sends its next
//! request. The driver handles keys, signatures and connections.
//!
//! A request is not a PKCS#10 signing request. It supplies only a bare public key and two lists of names. The requester
//! therefore cannot influence any other part of the certificate.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use lictor_base::codec;
use serde::{Deserialize, Serialize};

use crate::api::agent::{self, Member, MemberStatus};
use crate::api::{Call, acl};
use crate::config::Config;
use crate::log_text::truncate;
use crate::peers::server_info::{ROLE, ROLE_OF_SERVERS};
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// The maximum size of an encoded request or answer, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 64 << 10;

/// The maximum number of DNS names in a request. The same limit applies to IP addresses.
pub const MAX_NAMES: usize = 64;

/// The maximum number of key proofs in a certificate request. Each proof shows that the client agent has a particular
/// gossip key.
pub const MAX_KEY_PROOFS: usize = 64;

/// The maximum number of certificates that a server signs per second.
pub const SIGNATURES_PER_SECOND: u32 = 50;

/// The longest certificate lifetime that a client agent accepts. A huge lifetime would overflow the agent's renewal
/// timer.
const MAX_LIFETIME: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The size of an uncompressed point on the curve P-256.
const PUBLIC_KEY_BYTES: usize = 65;

/// The names in a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Names {
    /// DNS names, in lowercase and without a trailing dot.
    pub dns: Vec<String>,
    /// IP addresses.
    pub ips: Vec<IpAddr>,
}

impl Names {
    /// Validates and normalizes the names that a client agent requests. `domain` is the cluster's DNS domain.
    ///
    /// # Errors
    /// Fails if there are too many names, or if a name is malformed, is a wildcard, or is reserved for servers.
    pub fn new(dns: &[String], ips: &[IpAddr], domain: &str) -> Result<Self, String> {
        if dns.len().max(ips.len()) > MAX_NAMES {
            return Err(format!(
                "auto_encrypt.dns_san and auto_encrypt.ip_san may each have at most {MAX_NAMES} entries"
            ));
        }
        let suffix = format!(".{}", normalize(domain));
        let checked = |given: &String| {
            let name = normalize(given);
            match flaw(&name, &suffix) {
                Some(flaw) => Err(format!("the name {:?} in auto_encrypt.dns_san {flaw}", truncate(given, 256))),
                None => Ok(name),
            }
        };
        Ok(Self { dns: dns.iter().map(checked).collect::<Result<_, _>>()?, ips: ips.to_vec() })
    }

    /// Adds `role_name`, such as `client.dc1.consul`, and the names of the loopback interface.
    pub(crate) fn with_defaults(mut self, role_name: &str) -> Self {
        self.dns.extend([normalize(role_name), "localhost".to_owned()]);
        self.ips.extend([IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)]);
        self.dns.sort();
        self.dns.dedup();
        self.ips.sort();
        self.ips.dedup();
        self
    }
}

fn normalize(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

/// Returns why a client agent's certificate may not contain the normalized DNS name `name`, or `None` if the name is
/// allowed. `suffix` is the cluster's domain with a leading dot.
fn flaw(name: &str, suffix: &str) -> Option<&'static str> {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_'))
    };
    if name.contains('*') {
        Some("is a wildcard, which could match a server's name: list each name instead")
    } else if name.parse::<IpAddr>().is_ok() {
        Some("is an IP address: move it to auto_encrypt.ip_san")
    } else if name.len() > 253 || !name.split('.').all(is_label) {
        Some("is not a valid DNS name: use only letters, digits, hyphens and underscores between dots")
    } else if name.strip_suffix(suffix).is_some_and(|rest| rest.rsplit('.').nth(1) == Some("server")) {
        Some("is reserved for servers: remove it")
    } else {
        None
    }
}

/// A client agent's request for a certificate. It does not implement `Debug`, because it contains a token.
#[derive(Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CertificateRequest {
    /// The node name of the client agent.
    pub node: String,
    /// The public key: an uncompressed point on the curve P-256.
    pub public_key: Vec<u8>,
    /// Proofs that the client agent has a gossip key. They are valid for one connection only.
    pub key_proofs: Vec<[u8; 32]>,
    token: String,
    wanted: Names,
}

impl CertificateRequest {
    /// Creates the request for a client agent with this configuration. The request uses the agent token if one is set,
    /// and the default token otherwise.
    #[must_use]
    pub fn new(config: &Config, wanted: Names, public_key: Vec<u8>, mut key_proofs: Vec<[u8; 32]>) -> Self {
        let token = config.acl.agent_token.as_ref().or(config.acl.token.as_ref()).cloned().unwrap_or_default();
        key_proofs.truncate(MAX_KEY_PROOFS);
        Self { node: config.name.clone(), public_key, key_proofs, token, wanted }
    }

    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// Fails if the bytes are not a well-formed request.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let is_valid = |request: &Self| {
            !request.node.is_empty()
                && request.key_proofs.len() <= MAX_KEY_PROOFS
                && request.public_key.len() == PUBLIC_KEY_BYTES
                && request.public_key[0] == 4
        };
        codec::decode(bytes).ok().filter(is_valid).ok_or_else(|| "the certificate request is malformed".to_owned())
    }

    /// Returns all names to put in the certificate. Pass the signing server's `datacenter` and `domain`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Names::new`].
    pub fn names(&self, datacenter: &str, domain: &str) -> Result<Names, String> {
        let names = Names::new(&self.wanted.dns, &self.wanted.ips, domain)?;
        Ok(names.with_defaults(&format!("client.{datacenter}.{domain}")))
    }

    /// Returns the call that authorizes this request. The server signs the certificate only if the call succeeds.
    #[must_use]
    pub fn authorization(&self) -> Call {
        let mut call = Call::new(agent::Request::AuthorizeCertificate(self.node.clone()));
        // A call without a token would be treated as coming from the driver, and a call with an empty token would get
        // the server's default token.
        call.token = Some(if self.token.is_empty() { acl::ANONYMOUS.to_owned() } else { self.token.clone() });
        call
    }
}

/// A server's answer to a [`CertificateRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    /// The server has issued a certificate.
    Issued {
        /// The certificate followed by its issuer chain, in DER format.
        chain: Vec<Vec<u8>>,
        /// The time until the certificate expires.
        lifetime: Duration,
    },
    /// The server rejected the request for this reason.
    Refused(String),
}

impl Answer {
    /// Encodes the answer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes an answer, and returns the chain and the lifetime of the certificate.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid answer. If the server rejected the request, fails with the server's reason.
    pub fn decode(bytes: &[u8]) -> Result<(Vec<Vec<u8>>, Duration), String> {
        match codec::decode(bytes) {
            Ok(Self::Issued { chain, lifetime }) => Ok((chain, lifetime.min(MAX_LIFETIME))),
            Ok(Self::Refused(why)) => Err(truncate(&why, 1024).into_owned()),
            Err(_) => Err("the server's answer is malformed".to_owned()),
        }
    }
}

/// A rate limiter that allows bursts.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeakyBucket {
    /// The time at which the bucket will have drained completely.
    drained_at: Instant,
}

impl LeakyBucket {
    /// Adds one event to a bucket that holds `burst` events and drains `per_second`. Returns whether the event fits.
    pub(crate) fn add(&mut self, now: Instant, per_second: u32, burst: u32) -> bool {
        let interval = Duration::from_secs(1) / per_second;
        let drained_at = self.drained_at.max(now) + interval;
        if drained_at > now + interval * burst {
            return false;
        }
        self.drained_at = drained_at;
        true
    }

    pub(crate) fn is_empty(&self, now: Instant) -> bool {
        self.drained_at <= now
    }
}

/// A server's rate limiter for signing certificates. It is a leaky bucket that holds one second's worth of signatures.
#[derive(Clone, Debug, Default)]
pub struct SigningRate(LeakyBucket);

impl SigningRate {
    /// Counts one certificate against the rate limit for signing. Call this after authorization, so that unauthorized
    /// requests cannot use up the limit.
    ///
    /// # Errors
    /// Fails if the limit has been reached.
    pub fn admit(&mut self, now: Instant) -> Result<(), String> {
        if !self.0.add(now, SIGNATURES_PER_SECOND, SIGNATURES_PER_SECOND) {
            return Err(format!("the server hit its signing limit of {SIGNATURES_PER_SECOND} certificates per second"));
        }
        Ok(())
    }
}

/// Returns the addresses of a datacenter's live servers, rotated to start at a random server.
#[must_use]
pub fn servers(members: &[Member], datacenter: &str, rng: &mut Rng) -> Vec<SocketAddr> {
    let alive = members.iter().filter(|member| member.status == MemberStatus::Alive);
    let mut found: Vec<SocketAddr> = alive.filter_map(|member| server_address(member, datacenter)).collect();
    rotate_randomly(&mut found, rng);
    found
}

/// Returns the address of a member's server port, if the member is a server of `datacenter`.
pub(crate) fn server_address(member: &Member, datacenter: &str) -> Option<SocketAddr> {
    let tag = |name: &str| member.tags.get(name).map(String::as_str);
    let is_wanted = tag(ROLE) == Some(ROLE_OF_SERVERS) && tag("dc") == Some(datacenter);
    Some(SocketAddr::new(member.address, tag("port").filter(|_| is_wanted)?.parse().ok()?))
}

pub(crate) fn rotate_randomly(servers: &mut [SocketAddr], rng: &mut Rng) {
    let first = rng.below(servers.len().max(1) as u64);
    servers.rotate_left(usize::try_from(first).unwrap_or(0));
}

/// The delays between a client agent's attempts to get a certificate.
#[derive(Clone, Debug, Default)]
pub struct Schedule {
    /// The number of consecutive attempts in which no server was known.
    searches: u32,
    /// The number of failed attempts since the last success. An attempt counts as failed if it failed on every server.
    failures: u32,
    /// The number of consecutive certificates that a peer has refused.
    refusals: u32,
    /// Whether a peer has refused the current certificate.
    is_refused: bool,
}

impl Schedule {
    /// Returns the time until renewal: between 60 and 90% of the lifetime, and at least one second. The jitter spreads
    /// out the renewals of agents that started together.
    pub fn after_success(&mut self, lifetime: Duration, rng: &mut Rng) -> Duration {
        *self = Self { refusals: if self.is_refused { self.refusals } else { 0 }, ..Self::default() };
        rng.duration(lifetime / 10 * 6, lifetime / 10 * 9).max(Duration::from_secs(1))
    }

    /// Returns the time until a certificate that a peer has refused is replaced. The time doubles up to one minute while
    /// the replacements are refused too, because the fault may be the peer's.
    pub fn after_refusal(&mut self, rng: &mut Rng) -> Duration {
        self.is_refused = true;
        let longest = backoff(&mut self.refusals, Duration::from_secs(1), Duration::from_mins(1));
        rng.duration(longest / 2, longest)
    }

    /// Returns the backoff after all servers have failed. The backoff doubles each time, up to ten seconds.
    pub fn after_failure(&mut self, rng: &mut Rng) -> Duration {
        self.searches = 0;
        let longest = backoff(&mut self.failures, Duration::from_millis(250), Duration::from_secs(10));
        rng.duration(longest / 2, longest)
    }

    /// Returns the backoff to use when gossip has not found any server yet. The backoff doubles each time, up to one
    /// second.
    pub fn without_servers(&mut self) -> Duration {
        backoff(&mut self.searches, Duration::from_millis(20), Duration::from_secs(1))
    }
}

/// Returns a pause that doubles from `first` to `longest`, and counts the attempt.
pub(crate) fn backoff(attempts: &mut u32, first: Duration, longest: Duration) -> Duration {
    let pause = first * (1 << (*attempts).min(16));
    *attempts = attempts.saturating_add(1);
    pause.min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::PeerId;

    /// Builds a request that skips the checks of [`Names::new`]. A modified client agent could send such a request.
    fn request(dns: &[&str]) -> CertificateRequest {
        let config = Config::new(PeerId::default(), "c1", "10.0.0.1:8300".parse().unwrap());
        let wanted = Names { dns: dns.iter().map(|name| (*name).to_owned()).collect(), ips: Vec::new() };
        CertificateRequest::new(&config, wanted, vec![4; PUBLIC_KEY_BYTES], Vec::new())
    }

    #[test]
    fn renewals_back_off_until_a_certificate_is_not_refused() {
        let (mut schedule, mut rng) = (Schedule::default(), Rng::seeded(1));
        let mut renew = |is_refused: bool| {
            schedule.after_success(Duration::from_hours(1), &mut rng);
            is_refused.then(|| schedule.after_refusal(&mut rng).as_secs())
        };
        let pauses = [true; 9].map(&mut renew);
        assert!(matches!(pauses, [Some(0..=1), .., Some(30..=60)]), "{pauses:?}");
        assert!(matches!([false, true].map(renew), [None, Some(0..=1)]));
    }

    #[test]
    fn server_names_are_never_issued() {
        for (name, why) in [
            ("server.dc1.consul", "reserved"),
            ("SERVER.Dc1.Consul.", "reserved"),
            ("server.dc2.consul", "reserved"),
            ("s1.server.dc1.consul", "reserved"),
            ("*.dc1.consul", "wildcard"),
            ("s*r.dc1.consul", "wildcard"),
            ("server.dc1.consul..", "not a valid"),
            ("server.dc1.consul\0.example", "not a valid"),
            (" server.dc1.consul", "not a valid"),
            ("\u{17f}erver.dc1.consul", "not a valid"),
            ("", "not a valid"),
            ("10.0.0.1", "ip_san"),
        ] {
            let error = request(&[name]).names("dc1", "Consul.").unwrap_err();
            assert!(error.contains(why), "{name}: {error}");
        }
        assert!(request(&["server.dc1.a.example"]).names("dc1", "a.example").is_err());
        assert!(request(&["a"; MAX_NAMES + 1]).names("dc1", "consul").unwrap_err().contains("at most 64"));
    }

    #[test]
    fn other_names_are_added_to_the_defaults() {
        let names = request(&["Server.Example.com.", "localhost"]).names("dc1", "consul").unwrap();
        assert_eq!(names.dns, ["client.dc1.consul", "localhost", "server.example.com"]);
        assert_eq!(names.ips.len(), 2);
    }

    #[test]
    fn request_without_token_is_anonymous() {
        assert_eq!(request(&[]).authorization().token.as_deref(), Some(acl::ANONYMOUS));
    }

    #[test]
    fn malformed_requests_are_rejected() {
        let bytes = request(&["a"]).encode();
        assert!(CertificateRequest::decode(&bytes).is_ok());
        assert!((0..bytes.len()).all(|length| CertificateRequest::decode(&bytes[..length]).is_err()));
        let keyless = CertificateRequest { public_key: Vec::new(), ..request(&[]) };
        assert!(CertificateRequest::decode(&keyless.encode()).is_err());
    }

    #[test]
    fn lifetime_in_an_answer_is_bounded() {
        let answer = Answer::Issued { chain: Vec::new(), lifetime: MAX_LIFETIME * 100 };
        assert_eq!(Answer::decode(&answer.encode()), Ok((Vec::new(), MAX_LIFETIME)));
    }

    #[test]
    fn signatures_are_limited() {
        let mut rate = SigningRate::default();
        let mut admitted = |millis| (0..1000).filter(|_| rate.admit(Instant::from_millis(millis)).is_ok()).count();
        assert_eq!([0, 0, 100, 60_000].map(&mut admitted), [50, 0, 5, 50]);
    }

    #[test]
    fn renewal_precedes_expiry_and_retries_back_off() {
        let (mut schedule, mut rng) = (Schedule::default(), Rng::seeded(1));
        let pauses: Vec<Duration> = (0..100).map(|_| schedule.after_failure(&mut rng)).collect();
        assert!(pauses[0] <= Duration::from_millis(250) && (5..=10).contains(&pauses[99].as_secs()));
        for _ in 0..100 {
            assert!((600..=900).contains(&schedule.after_success(Duration::from_secs(1000), &mut rng).as_secs()));
        }
        assert!(schedule.after_failure(&mut rng) <= Duration::from_millis(250));
    }
}
