//! Decides which CAs `ca_file` and `ca_path` make trusted.
//!
//! As in Consul, `ca_path` is ignored beside `ca_file`. Otherwise:
//!
//! | `ca_path` is | trusted |
//! |---|---|
//! | a directory with certificates at its top level | these certificates |
//! | another directory | the certificates in its subdirectories |
//! | a file | its certificates |
//! | missing, empty or damaged | an error |
//!
//! Consul always reads subdirectories. The first row differs, because an upgrade of Lictor must not add a CA. A
//! [`CaPathWarning`] reports the difference where it has an effect.

mod tree;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use crate::{Error, Files, pem};
use tree::{Listing, MAX_BYTES, Nested};

/// A reason why Consul may trust more CAs with the same `ca_path`.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CaPathWarning {
    /// A subdirectory holds a certificate that is not trusted.
    #[error(
        "ca_path {} has certificates at its top level, so Lictor skips those in its subdirectories, such as {}. Consul \
         trusts them: move them to the top level to trust them, or out of ca_path",
        ca_path.display(), example.display()
    )]
    Skips {
        /// The directory.
        ca_path: PathBuf,
        /// A file with such a certificate.
        example: PathBuf,
    },
    /// A limit has ended the search for skipped certificates.
    #[error("Lictor trusts only the top level of ca_path, and may skip certificates that Consul trusts: {0}")]
    MaySkip(Arc<Error>),
}

/// The trusted CAs.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub(crate) roots: RootCertStore,
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// The `ca_path`, if only its top level was read.
    pub(crate) flat_ca_path: Option<PathBuf>,
}

impl Authorities {
    /// Reads the CAs of `files`. Returns `None` if neither setting is present.
    pub(crate) fn load(files: &Files) -> Result<Option<Self>, Error> {
        Ok(Some(match (&files.ca_file, &files.ca_path) {
            (None, None) => return Ok(None),
            (Some(ca_file), _) => Self::from_file(ca_file)?,
            (None, Some(ca_path)) => Self::from_path(ca_path)?,
        }))
    }

    fn empty() -> Self {
        Self { roots: RootCertStore::empty(), certificates: Vec::new(), flat_ca_path: None }
    }

    fn from_file(file: &Path) -> Result<Self, Error> {
        let mut trusted = Self::empty();
        trusted.add(file, pem::certificates(file)?)?;
        Ok(trusted)
    }

    /// Reads a `ca_path` that is set without `ca_file`.
    fn from_path(ca_path: &Path) -> Result<Self, Error> {
        let listing = match Listing::new(ca_path) {
            Err(error) if io_kind(&error) == Some(ErrorKind::NotADirectory) => return Self::from_file(ca_path),
            listing => listing?,
        };

        let mut trusted = Self::from_top_level(&listing)?;
        if !trusted.certificates.is_empty() {
            trusted.flat_ca_path = Some(ca_path.to_owned());
            return Ok(trusted);
        }

        let Nested { files, unreadable } = Nested::new(ca_path, &listing)?;
        if let Some(error) = unreadable {
            return Err(error);
        }
        let mut budget = MAX_BYTES;
        for file in &files {
            tree::charge(ca_path, file, &mut budget)?;
            trusted.add(file, pem::any_certificates(file)?)?;
        }
        if trusted.certificates.is_empty() {
            let why = "the files in this directory contain no certificate, nor do those in its subdirectories (links \
                       to directories are not followed)";
            return Err(pem::content(ca_path, why));
        }
        Ok(trusted)
    }

    fn from_top_level(listing: &Listing) -> Result<Self, Error> {
        let mut trusted = Self::empty();
        for file in &listing.files {
            trusted.add(file, pem::any_certificates(file)?)?;
        }
        Ok(trusted)
    }

    /// Trusts the `certificates`, which come from `file`.
    fn add(&mut self, file: &Path, certificates: Vec<CertificateDer<'static>>) -> Result<(), Error> {
        for certificate in certificates {
            let added = self.roots.add(certificate.clone());
            added.map_err(|error| pem::content(file, format!("one of the CA certificates cannot be used: {error}")))?;
            self.certificates.push(certificate);
        }
        Ok(())
    }
}

/// Returns the files in subdirectories of `ca_path` from which the CAs would be read now. Returns none if the CAs come
/// from elsewhere, or if the subdirectories exceed a limit.
#[must_use]
pub fn nested_ca_files(ca_path: &Path) -> Vec<PathBuf> {
    let Ok(listing) = Listing::new(ca_path) else { return Vec::new() };
    let has_no_certificate = |file: &PathBuf| pem::any_certificates(file).is_ok_and(|found| found.is_empty());
    if listing.directories.is_empty() || !listing.files.iter().all(has_no_certificate) {
        return Vec::new();
    }
    Nested::new(ca_path, &listing).map_or_default(|nested| nested.files)
}

/// Returns whether the top level of `ca_path` is usable and has a CA that `ca_file` lacks. Releases up to 0.7.0 trusted
/// such a CA.
#[must_use]
pub fn adds_to_ca_file(ca_path: &Path, ca_file: &Path) -> bool {
    let Ok(added) = Listing::new(ca_path).and_then(|listing| Authorities::from_top_level(&listing)) else {
        return false;
    };
    Authorities::from_file(ca_file).is_ok_and(|trusted| has_untrusted(&added.certificates, &trusted.roots))
}

/// Reads the subdirectories of `ca_path`, and returns a warning if they may hold certificates that `roots` lacks.
pub(crate) fn skipped_warning(ca_path: &Path, roots: &RootCertStore) -> Option<CaPathWarning> {
    match skipped_file(ca_path, roots) {
        Ok(found) => found.map(|example| CaPathWarning::Skips { ca_path: ca_path.to_owned(), example }),
        Err(error) => Some(CaPathWarning::MaySkip(Arc::new(error))),
    }
}

/// Returns a file below the top level of `ca_path` with a certificate that `roots` lacks. Fails only at a limit.
fn skipped_file(ca_path: &Path, roots: &RootCertStore) -> Result<Option<PathBuf>, Error> {
    // What cannot be read is no loss: it could not be trusted anyway.
    let Ok(listing) = Listing::new(ca_path) else { return Ok(None) };
    let mut budget = MAX_BYTES;
    for file in Nested::new(ca_path, &listing)?.files {
        tree::charge(ca_path, &file, &mut budget)?;
        if pem::any_certificates(&file).is_ok_and(|certificates| has_untrusted(&certificates, roots)) {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Returns whether one of the `certificates` would add to `roots`. A renewed certificate of a trusted CA adds nothing.
fn has_untrusted(certificates: &[CertificateDer<'_>], roots: &RootCertStore) -> bool {
    let mut anchors = certificates.iter().filter_map(|certificate| webpki::anchor_from_trusted_cert(certificate).ok());
    anchors.any(|anchor| !roots.roots.contains(&anchor.to_owned()))
}

fn io_kind(error: &Error) -> Option<ErrorKind> {
    match error {
        Error::Read { source, .. } => Some(source.kind()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
