//! A stand-in for the driver of an enrolled machine. It signs real requests and follows the engine's renewal schedule.
//! A certificate is only an issuer and an expiry.

use lictor_core::api::enrollment::{
    Answer, Authority, CreatedToken, Enrollment, Fingerprint, Grant, Local, Proof, Refusal, Renewal, Report, Role,
    Secret, TokenSpec,
};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::renewal::{self, Adoption, Held, Offer, Outcome, Schedule, Symptoms};
use lictor_core::rng::Rng;
use lictor_core::store::enrollment::{Applicant, Command, Stamp};
use lictor_core::store::{Founding, Store};
use lictor_core::time::{Duration, Instant};
use ring::rand::SecureRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};

/// The management token of a cluster that [`found`] creates.
pub const MANAGEMENT_TOKEN: &str = "0e0e0e0e-0000-4000-8000-000000000001";

/// Returns a source of randomness that repeats `seed`, so that keys and signatures are the same in every run.
#[expect(deprecated, reason = "ring has no other way to supply randomness")]
fn fixed_random(seed: &[u8; 32]) -> impl SecureRandom {
    ring::test::rand::FixedSliceRandom { bytes: seed }
}

/// A machine's private key.
#[derive(Debug)]
pub struct Key {
    pair: EcdsaKeyPair,
}

impl Key {
    /// Generates a key.
    pub fn draw(rng: &mut Rng) -> Self {
        let mut seed: [u8; 32] = rng.bytes();
        // The seed must be below the order of the curve.
        seed[0] &= 0x7F;
        let random = fixed_random(&seed);
        let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("the seed should be a valid key");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).expect("the key should be valid");
        Self { pair }
    }

    /// Returns the public key.
    pub fn public(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    /// Signs a message.
    pub fn sign(&self, message: &[u8]) -> Secret<Vec<u8>> {
        let signature = self.pair.sign(&fixed_random(&[0; 32]), message).expect("signing should succeed");
        Secret(signature.as_ref().to_vec())
    }
}

/// The credentials that a machine has stored.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The generation of the trusted authorities.
    pub generation: u64,
    /// The trusted authorities, the certificate's issuer and the CA keys.
    pub report: Report,
    /// The time at which the certificate expires.
    pub expires: Instant,
    /// The secret of the agent token.
    pub agent_token: String,
    /// The secret of the DNS token.
    pub dns_token: String,
}

impl Credentials {
    fn from_grant(grant: &Grant, now: Instant) -> Self {
        let trusted: Vec<Fingerprint> = grant.authorities.trusted().map(Authority::fingerprint).collect();
        let keys = if grant.includes_keys() { trusted.clone() } else { Vec::new() };
        Self {
            generation: grant.authorities.generation,
            report: Report { trusted, issuer: grant.authorities.current.fingerprint(), keys },
            expires: now + grant.lifetime,
            agent_token: grant.agent_token.0.clone(),
            dns_token: grant.dns_token.0.clone(),
        }
    }

    /// Takes the parts of a grant that the engine's rules select.
    fn adopt(&mut self, grant: &Grant, now: Instant) {
        let offered = Self::from_grant(grant, now);
        let held = Held { generation: self.generation, time_left: self.expires.since(now), is_refused: false };
        let is_confirmed = !grant.is_provisional;
        let adoption =
            Adoption::new(held, Offer { generation: offered.generation, lifetime: grant.lifetime, is_confirmed });

        if adoption.certificate {
            self.report.issuer = offered.report.issuer;
            self.expires = offered.expires;
        }
        if adoption.authorities {
            self.generation = offered.generation;
            self.report.trusted = offered.report.trusted;
        }
        if adoption.tokens {
            self.report.keys = offered.report.keys;
            self.agent_token = offered.agent_token;
            self.dns_token = offered.dns_token;
        }
    }
}

/// A machine with its key, its credentials and its schedule.
#[derive(Debug)]
pub struct Machine {
    /// The node name.
    pub name: String,
    /// The role that the machine expects.
    pub role: Role,
    /// The private key.
    pub key: Key,
    /// The credentials, or `None` if the machine must enroll.
    pub credentials: Option<Credentials>,
    /// The time of the next renewal.
    pub schedule: Schedule,
}

impl Machine {
    /// Creates a machine with a new key and without credentials.
    pub fn new(name: impl Into<String>, role: Role, rng: &mut Rng) -> Self {
        let schedule = Schedule::new(Instant::ZERO, 0);
        Self { name: name.into(), role, key: Key::draw(rng), credentials: None, schedule }
    }

    /// Forgets everything that is not on disk.
    pub fn restart(&mut self, now: Instant) {
        self.schedule = Schedule::new(now, self.credentials.as_ref().map_or(0, |held| held.generation));
    }

    /// Shows the schedule what an agent knows.
    pub fn observe(&mut self, now: Instant, local: &Local, rng: &mut Rng) {
        let is_overdue = self.credentials.as_ref().is_some_and(|held| renewal::is_overdue(held.expires.since(now)));
        let symptoms =
            Symptoms { generation: local.advertised, members: local.members, is_overdue, ..Symptoms::default() };
        self.schedule.observe(now, &symptoms, rng);
    }

    /// Returns a signed request to enroll with a join token.
    pub fn enrollment(&self, token: &CreatedToken, rng: &mut Rng) -> Enrollment {
        let mut request = Enrollment {
            token: token.token.id,
            secret: token.secret.clone(),
            name: self.name.clone(),
            public_key: self.key.public().to_vec(),
            role: self.role,
            proof: Proof { binding: rng.bytes(), ..Proof::default() },
        };
        request.proof.signature = self.key.sign(&request.signed_bytes());
        request
    }

    /// Returns a signed request to renew.
    pub fn renewal(&self, rng: &mut Rng) -> Renewal {
        let mut request = Renewal {
            name: self.name.clone(),
            role: self.role,
            report: self.credentials.as_ref().map_or_default(|held| held.report.clone()),
            proof: Proof { binding: rng.bytes(), ..Proof::default() },
        };
        request.proof.signature = self.key.sign(&request.signed_bytes());
        request
    }

    /// Stores the grant of an enrollment. The agent then starts.
    pub fn finish_enrollment(&mut self, now: Instant, grant: &Grant) {
        self.credentials = Some(Credentials::from_grant(grant, now));
        self.restart(now);
    }

    /// Handles the reply to a renewal, which is `None` if it was lost, and schedules the next renewal.
    pub fn finish_renewal(&mut self, now: Instant, reply: Option<&Reply>, rng: &mut Rng) -> Outcome {
        let outcome = match (reply.and_then(grant_in), &mut self.credentials) {
            (Some(grant), Some(held)) => {
                let reported = held.report.clone();
                held.adopt(grant, now);
                let must_report = held.report != reported;
                let confirmed =
                    Outcome::Confirmed { lifetime: grant.lifetime, generation: held.generation, must_report };
                if grant.is_provisional { Outcome::Provisional } else { confirmed }
            }
            _ if matches!(reply, Some(Err(Error::Enrollment(Refusal::UnknownMachine(_))))) => Outcome::Refused,
            _ => Outcome::Failed,
        };
        self.schedule.finish(now, outcome, rng);
        outcome
    }

    /// Enrolls the machine in a store that no cluster runs yet.
    pub fn enroll_offline(&mut self, store: &mut Store, now: Instant, rng: &mut Rng) {
        let id = rng.uuid();
        let spec = TokenSpec { role: self.role, uses: 1, ttl: Duration::from_secs(1), exec: false };
        apply(store, Command::CreateToken { id, hash: [0; 32], spec, time: Duration::ZERO })
            .expect("the join token should fit");

        let public_key = self.key.public().to_vec();
        let applicant =
            Applicant { token: id, name: self.name.clone(), public_key, role: self.role, is_name_live: false };
        let stamp = Stamp {
            agent_secret: Secret(rng.uuid()),
            dns_secret: Secret(rng.uuid()),
            time: Duration::ZERO,
            datacenter: "dc1".to_owned(),
            is_local: false,
        };
        let reply = apply(store, Command::Enroll { applicant, stamp });
        self.finish_enrollment(now, grant_in(&reply).expect("the enrollment should succeed"));
    }
}

/// Applies a command to a store as its next log entry.
pub fn apply(store: &mut Store, command: Command) -> Reply {
    store.apply(store.index().next(), command.into()).response
}

/// Returns an authority with a new fingerprint. The engine does not parse certificates.
pub fn draw_authority(rng: &mut Rng) -> Authority {
    Authority { certificate: rng.bytes::<16>().to_vec() }
}

/// Builds the first store of the datacenter `dc1` as `lictor init` does, and gives `server` its credentials.
pub fn found(server: &mut Machine, now: Instant, rng: &mut Rng) -> Store {
    let founding = Founding {
        datacenter: "dc1".to_owned(),
        authority: draw_authority(rng),
        name: server.name.clone(),
        public_key: server.key.public().to_vec(),
        exec: false,
        management_token: Secret(MANAGEMENT_TOKEN.to_owned()),
        wall_clock: Duration::ZERO,
        saved: None,
    };
    let (store, grant) = Store::founded(founding, rng).expect("the founding should be valid");
    server.finish_enrollment(now, &grant);
    store
}

/// Returns the answer in a reply to a request about enrollment.
pub fn answer_in(reply: &Reply) -> Option<&Answer> {
    match reply {
        Ok(Response::Enrollment(answer)) => Some(answer),
        _ => None,
    }
}

/// Returns the grant in a reply.
pub fn grant_in(reply: &Reply) -> Option<&Grant> {
    match answer_in(reply)? {
        Answer::Granted(grant) => Some(grant),
        _ => None,
    }
}
