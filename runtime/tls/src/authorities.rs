//! Decides which CAs `ca_file` and `ca_path` make trusted.
//!
//! | `ca_path` is | without `ca_file` | beside `ca_file` |
//! |---|---|---|
//! | a directory with certificates at its top level | these certificates | these certificates, and `ca_file` |
//! | another directory | the certificates in its subdirectories | only `ca_file` |
//! | a file | its certificates | only `ca_file` |
//! | missing, empty or damaged | an error | only `ca_file` |
//!
//! Consul ignores `ca_path` beside `ca_file`, and always reads subdirectories. The first row differs, because an upgrade
//! of Lictor must neither add a CA nor remove one. A [`CaPathWarning`] reports the difference where it has an effect.

mod tree;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use crate::{Error, Files, pem};
use tree::{Listing, MAX_BYTES, Nested};

/// A reason why `ca_path` may not do what its user expects.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CaPathWarning {
    /// `ca_path` adds a CA to those of `ca_file`.
    #[error(
        "ca_path {} adds CAs that are not in ca_file, such as the one in {}. Lictor trusts these CAs, but Consul \
         ignores ca_path beside ca_file: remove ca_path, and copy the CAs that you need into ca_file",
        ca_path.display(), example.display()
    )]
    Widens {
        /// The directory.
        ca_path: PathBuf,
        /// A file with such a CA.
        example: PathBuf,
    },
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
    /// Beside `ca_file`, `ca_path` is not a directory with certificates at its top level.
    #[error("ca_path is ignored, and only ca_file is trusted: {0}")]
    Unused(Arc<Error>),
    /// Beside `ca_file`, the directory or one of its files is unreadable or corrupt.
    #[error("ca_path is ignored, and only ca_file is trusted: {cause}")]
    Damaged {
        /// The directory.
        ca_path: PathBuf,
        /// The error of the directory or the file.
        cause: Arc<Error>,
    },
}

impl CaPathWarning {
    /// Returns whether Consul trusts other CAs with the same settings.
    #[must_use]
    pub const fn differs_from_consul(&self) -> bool {
        matches!(self, Self::Widens { .. } | Self::Skips { .. } | Self::MaySkip(_))
    }
}

/// The trusted CAs.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub(crate) roots: RootCertStore,
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) ca_path: CaPathUse,
}

/// What has become of `ca_path`.
#[derive(Debug)]
pub(crate) enum CaPathUse {
    /// The setting is absent, or means what it means to Consul.
    Plain,
    /// Only the top level of this directory was read.
    TopLevel(PathBuf),
    Warning(CaPathWarning),
}

impl CaPathUse {
    /// Returns the warning, if there is one. Reads the skipped subdirectories, to find certificates that `roots` lacks.
    pub(crate) fn warning(&self, roots: &RootCertStore) -> Option<CaPathWarning> {
        match self {
            Self::Plain => None,
            Self::Warning(warning) => Some(warning.clone()),
            Self::TopLevel(ca_path) => match skipped_file(ca_path, roots) {
                Ok(found) => found.map(|example| CaPathWarning::Skips { ca_path: ca_path.clone(), example }),
                Err(error) => Some(CaPathWarning::MaySkip(Arc::new(error))),
            },
        }
    }
}

impl Authorities {
    /// Reads the CAs of `files`. Returns `None` if neither setting is present.
    pub(crate) fn load(files: &Files) -> Result<Option<Self>, Error> {
        Ok(Some(match (&files.ca_file, &files.ca_path) {
            (None, None) => return Ok(None),
            (Some(ca_file), None) => Self::from_file(ca_file)?,
            (None, Some(ca_path)) => Self::from_path(ca_path)?,
            (Some(ca_file), Some(ca_path)) => Self::from_file(ca_file)?.with_top_level(ca_path),
        }))
    }

    fn empty() -> Self {
        Self { roots: RootCertStore::empty(), certificates: Vec::new(), ca_path: CaPathUse::Plain }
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

        let mut trusted = Self::empty();
        for file in &listing.files {
            trusted.add(file, pem::any_certificates(file)?)?;
        }
        if !trusted.certificates.is_empty() {
            trusted.ca_path = CaPathUse::TopLevel(ca_path.to_owned());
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

    /// Adds the top level of `ca_path` to the CAs of `ca_file`. Adds nothing unless the whole top level is usable.
    fn with_top_level(mut self, ca_path: &Path) -> Self {
        let mut added = Self::empty();
        let mut example = None;
        let read = Listing::new(ca_path).and_then(|listing| {
            for file in listing.files {
                let certificates = pem::any_certificates(&file)?;
                if example.is_none() && has_untrusted(&certificates, &self.roots) {
                    example = Some(file.clone());
                }
                added.add(&file, certificates)?;
            }
            Ok(())
        });

        let ca_path = ca_path.to_owned();
        let warning = match read {
            Err(error) if matches!(io_kind(&error), Some(ErrorKind::NotFound | ErrorKind::NotADirectory)) => {
                Some(CaPathWarning::Unused(Arc::new(error)))
            }
            Err(error) => Some(CaPathWarning::Damaged { ca_path, cause: Arc::new(error) }),
            Ok(()) if added.certificates.is_empty() => {
                let error = pem::content(&ca_path, "the top level of this directory has no certificate");
                Some(CaPathWarning::Unused(Arc::new(error)))
            }
            Ok(()) => {
                self.roots.roots.append(&mut added.roots.roots);
                self.certificates.append(&mut added.certificates);
                example.map(|example| CaPathWarning::Widens { ca_path, example })
            }
        };
        self.ca_path = warning.map_or(CaPathUse::Plain, CaPathUse::Warning);
        self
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
