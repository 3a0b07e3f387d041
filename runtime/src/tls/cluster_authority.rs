//! The certificate authority of an enrolled cluster, which signs the certificates of servers and client agents.
//!
//! Every server holds the key. The key is never passed to the engine, so it cannot leak into a log entry, snapshot or
//! response.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use lictor_core::api::enrollment::Role;
use lictor_core::enrollment::{CaKey, certificate_names};
use lictor_tls::trust::names_issuer;
use rcgen::{Issuer, KeyUsagePurpose};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::key::generate_key;
use super::signer::{Signer, satisfies_name_constraints};
use super::signing::{authority_name, dated, named, sign_agent, sign_authority};
use crate::clock::time_of_day;

/// The lifetime of a generated CA.
const AUTHORITY_LIFETIME: Duration = Duration::from_hours(3650 * 24);

/// The amount by which each certificate is backdated. A peer whose clock is further behind would refuse the machine after
/// every renewal.
const CLOCK_TOLERANCE: Duration = Duration::from_hours(1);

/// Generates the CA of an enrolled cluster.
///
/// # Errors
///
/// Fails if the system's clock or random number generator is unavailable.
pub fn generate_authority() -> Result<CaKey, String> {
    let now = now()?;
    let parameters = dated(named(&authority_name()), now.saturating_sub(CLOCK_TOLERANCE), now + AUTHORITY_LIFETIME);
    let (certificate, key) = sign_authority(parameters).map_err(|error| format!("cannot create the CA: {error}"))?;
    Ok(CaKey { certificate: certificate.der().to_vec(), key: key.serialize_der() })
}

fn now() -> Result<Duration, String> {
    time_of_day().ok_or_else(|| "cannot sign a certificate, because the clock is not set: set the time".to_owned())
}

/// The machine for which a certificate is signed.
#[derive(Clone, Copy, Debug)]
pub struct Holder<'a> {
    /// The node name. It appears only in the subject, where it grants nothing.
    pub name: &'a str,
    /// The role. A server's certificate identifies its holder as a server.
    pub role: Role,
    /// The public key: an uncompressed point on the curve P-256.
    pub public_key: &'a [u8],
    /// The datacenter's name.
    pub datacenter: &'a str,
    /// The cluster's DNS domain.
    pub domain: &'a str,
    /// Additional IP addresses.
    pub addresses: &'a [IpAddr],
}

/// A CA that is ready to sign.
pub struct ClusterAuthority {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, Signer>,
}

impl fmt::Debug for ClusterAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterAuthority")
    }
}

impl ClusterAuthority {
    /// Prepares a CA for signing.
    ///
    /// # Errors
    ///
    /// Fails if the certificate is corrupt, is not a CA's or has an unsupported subject, or if the key is unusable or
    /// belongs to another certificate.
    pub fn new(ca: &CaKey) -> Result<Self, String> {
        let unusable = |why: String| format!("the CA certificate cannot be used: {why}");
        let key = PrivateKeyDer::try_from(ca.key.clone()).map_err(|why| format!("the CA key is corrupt: {why}"))?;
        let signer = Signer::new(key)?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(&ca.certificate).map_err(|error| unusable(error.to_string()))?;
        if parsed.public_key().raw != signer.public_key() {
            return Err("the CA key does not match the CA certificate".to_owned());
        }

        let certificate = CertificateDer::from(ca.certificate.clone());
        let issuer = Issuer::from_ca_cert_der(&certificate, signer).map_err(|error| unusable(error.to_string()))?;
        // A certificate that lists no key usages is unrestricted.
        let may_sign = issuer.key_usages().is_empty() || issuer.key_usages().contains(&KeyUsagePurpose::KeyCertSign);
        if !parsed.is_ca() || !may_sign {
            return Err("this certificate cannot sign other certificates: use a CA certificate".to_owned());
        }

        // `rcgen` rebuilds the issuer's name and keeps one value per attribute. Peers compare the names byte for byte.
        let trial = generate_key().and_then(|key| named("trial").signed_by(&key, &issuer));
        if !names_issuer(trial.map_err(|error| unusable(error.to_string()))?.der(), &certificate) {
            return Err(unusable(
                "its subject repeats an attribute, such as OU or DC: use a CA without that".to_owned(),
            ));
        }
        Ok(Self { certificate, issuer })
    }

    /// Signs a machine's certificate, and returns the chain in DER format. The chain omits the CA, which peers have.
    ///
    /// # Errors
    ///
    /// Fails if there are too many addresses, or if the CA's name constraints forbid a name.
    pub fn certify(&self, holder: &Holder<'_>, lifetime: Duration) -> Result<Vec<Vec<u8>>, String> {
        let Holder { name, role, public_key, datacenter, domain, addresses } = *holder;
        let names = certificate_names(role, datacenter, domain, addresses)?;
        let now = now()?;
        // The spaces prevent other programs from interpreting the common name as a host name.
        let subject = named(&format!("Lictor {role} {name}"));
        let parameters = dated(subject, now.saturating_sub(CLOCK_TOLERANCE), now + lifetime);
        let certificate = sign_agent(parameters, &names, public_key, &self.issuer)
            .map_err(|error| format!("cannot sign the certificate: {error}"))?;

        if !satisfies_name_constraints(certificate.der(), std::slice::from_ref(&self.certificate)) {
            let all: Vec<_> = names.dns.into_iter().chain(names.ips.iter().map(ToString::to_string)).collect();
            return Err(format!(
                "the CA's name constraints do not permit all of {}: use a CA that permits them",
                all.join(", ")
            ));
        }
        Ok(vec![certificate.der().to_vec()])
    }
}
