//! The certificate authority with which one server signs certificates for `auto_encrypt`.
//!
//! Each server has its own authority. The authority's private key is never passed to the engine, so it cannot leak into
//! a log entry, snapshot or response.

use std::io;
use std::path::Path;
use std::time::Duration;

use lictor_core::auto_encrypt::Names;
use lictor_core::status::Validity;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData as _};
use rustls::sign::CertifiedKey;

use super::endorsement::ENDORSER;
use super::signing::{dated, named, sign_agent};
use super::{Error, Signer, pem};
use crate::disk::create_directories;
use crate::error::describe;
use crate::new_file::NewFile;

/// The subdirectory of the data directory that holds the authority's files.
const FOLDER: &str = "auto-encrypt";

/// The amount by which each certificate is backdated. This allows for machines whose clocks are behind.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// One server's certificate authority for client agents.
pub struct Authority {
    key: KeyPair,
    /// The lifetime of the certificates that this authority issues.
    lifetime: Duration,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authority")
    }
}

impl Authority {
    /// Loads the authority from `data_dir`, or creates it there if it does not exist. If `data_dir` is `None`, the
    /// authority exists only in memory.
    ///
    /// # Errors
    ///
    /// Fails if the key file is corrupt or a file cannot be written.
    pub fn open(data_dir: Option<&Path>, lifetime: Duration) -> Result<Self, Error> {
        let failed = |error: rcgen::Error| Error::Incomplete(format!("cannot create the auto_encrypt CA: {error}"));
        let created = || super::generate_key().map(|key| Self { key, lifetime }).map_err(failed);
        let Some(folder) = data_dir.map(|directory| directory.join(FOLDER)) else { return created() };
        let (key_file, ca_file) = (folder.join("ca-key.pem"), folder.join("ca.pem"));
        let authority = if key_file.exists() {
            let key = pem::private_key(&key_file).ok().and_then(|key| KeyPair::try_from(&key).ok());
            let why =
                "the key of the auto_encrypt CA cannot be read: restore the file, or delete it to create a new CA";
            Self { key: key.ok_or_else(|| pem::content(&key_file, why))?, lifetime }
        } else {
            let authority = created()?;
            write(&folder, &key_file, &authority.key.serialize_pem())?;
            authority
        };
        let subject_key = authority.key.subject_public_key_info();
        let has_key = |der: &[u8]| der.windows(subject_key.len()).any(|part| part == subject_key);
        if !pem::certificates(&ca_file).is_ok_and(|found| found.iter().any(|certificate| has_key(certificate))) {
            write(&folder, &ca_file, &authority.parameters().self_signed(&authority.key).map_err(failed)?.pem())?;
        }
        Ok(authority)
    }

    /// Returns the parameters of the authority's own certificate.
    fn parameters(&self) -> CertificateParams {
        // The authorities of different servers need different names, because users put them into one file.
        let id = self.key.public_key_raw().iter().take(9).fold(0, |id: u64, byte| id << 8 | u64::from(*byte));
        let mut parameters = named(&format!("Lictor auto_encrypt CA {id:016x}"));
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        parameters
    }

    /// Issues a certificate for a client agent. The server's own certificate endorses the new one, as the `endorsement`
    /// module describes. `now` is the time since the Unix epoch. Returns the certificate chain and the time until the
    /// chain expires.
    pub(crate) fn issue(
        &self,
        server: &CertifiedKey,
        (node, public_key): (&str, &[u8]),
        names: &Names,
        now: Duration,
    ) -> Result<(Vec<Vec<u8>>, Duration), String> {
        let failed = |error: rcgen::Error| format!("cannot sign the certificate: {error}");
        let now = Duration::from_secs(now.as_secs());
        // The chain cannot outlive the server's certificate, so the client agent must renew before that certificate
        // expires.
        let expires = server.cert.iter().filter_map(|der| expiry(der)).fold(now + self.lifetime, Duration::min);
        if expires <= now {
            return Err(
                "the server cannot issue a client certificate because its own certificate has expired: replace \
                 cert_file on that server"
                    .to_owned(),
            );
        }
        let dated = |parameters| dated(parameters, now.saturating_sub(CLOCK_TOLERANCE), expires);

        let endorser = Issuer::new(named(ENDORSER), Signer::of(server.key.clone())?);
        let endorsement = dated(self.parameters()).signed_by(&self.key, &endorser).map_err(failed)?;

        // The spaces prevent other programs from interpreting the common name as a host name.
        let parameters = dated(named(&format!("Lictor client agent {node}")));
        let issuer = Issuer::new(self.parameters(), &self.key);
        let certificate = sign_agent(parameters, names, public_key, &issuer).map_err(failed)?;

        let chain = [certificate.der(), endorsement.der()].into_iter().chain(&server.cert);
        Ok((chain.map(|der| der.to_vec()).collect(), expires - now))
    }
}

/// Returns a certificate's expiry time, as a duration since the Unix epoch.
pub(super) fn expiry(der: &[u8]) -> Option<Duration> {
    validity(der).map(|validity| validity.not_after)
}

/// Returns a certificate's validity period.
pub(super) fn validity(der: &[u8]) -> Option<Validity> {
    let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
    let [not_before, not_after] = [parsed.validity().not_before, parsed.validity().not_after]
        .map(|time| Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0)));
    Some(Validity::new(not_before, not_after))
}

/// Atomically writes a file that only its owner can read.
fn write(folder: &Path, path: &Path, text: &str) -> Result<(), Error> {
    create_directories(folder)
        .map_err(io::Error::from)
        .and_then(|()| NewFile::create(path, 0o600)?.write(text))
        .map_err(|error| pem::content(path, format!("cannot write the file: {}", describe(&error))))
}
