//! The identity of an enrolled agent: its key and its credentials, in the data directory and in memory.
//!
//! | name in `identity/` | contents |
//! |---|---|
//! | `key.pem` | the machine's private key, which is written first and never leaves the machine |
//! | `credentials.json` | the [`Credentials`], which each renewal replaces |
//! | `ca.pem` | the trusted CAs, for other programs |
//! | `ca-ID.pem`, `ca-ID-key.pem` | on a server, the certificate and the key of each CA |
//! | `former/` | the certificates and keys of the CAs that an enrollment has replaced, which nothing reads |

mod credentials;
mod folder;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
pub use credentials::Credentials;
pub use folder::Folder;
pub(crate) use folder::delete;
pub use lictor_core::enrollment::CaKey;
use lictor_core::renewal::{LastRenewal, is_overdue};
use lictor_core::status::Inspection;
use rcgen::KeyPair;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::CertifiedKey;

pub use crate::tls::Error;
use crate::tls::Material;

/// The key and the current credentials of a running agent.
pub struct Identity {
    folder: Folder,
    key: KeyPair,
    credentials: ArcSwap<Credentials>,
    last_renewal: Mutex<LastRenewal>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("folder", &self.folder).finish_non_exhaustive()
    }
}

impl Identity {
    /// Loads the identity in `folder`. Returns `None` if the machine has not enrolled. Writes nothing.
    ///
    /// # Errors
    /// Fails if a file is missing or damaged, or if the certificate is for another key.
    pub fn load(folder: &Folder) -> Result<Option<Arc<Self>>, Error> {
        let Some(credentials) = folder.load()? else { return Ok(None) };
        let identity = Self {
            folder: folder.clone(),
            key: folder.read_key()?,
            credentials: ArcSwap::from_pointee(credentials),
            last_renewal: Mutex::default(),
        };
        identity.certified_key(&identity.credentials())?;
        Ok(Some(Arc::new(identity)))
    }

    /// Returns the folder that stores the identity.
    #[must_use]
    pub const fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Returns the machine's public key, as an uncompressed point.
    pub(crate) fn public_key(&self) -> &[u8] {
        self.key.public_key_raw()
    }

    /// Returns the credentials that are in effect.
    #[must_use]
    pub fn credentials(&self) -> Arc<Credentials> {
        self.credentials.load_full()
    }

    /// Completes `material` with the current certificate unless it has one, and with the CAs if `adds_cas` is set.
    #[must_use]
    pub fn complete(&self, material: Material, adds_cas: bool) -> Material {
        let credentials = self.credentials();
        let certificate = self.certified_key(&credentials).expect("credentials are checked before they take effect");
        material.with_enrolled(certificate, if adds_cas { &credentials.authorities } else { &[] })
    }

    /// Returns the result of the latest renewal.
    #[must_use]
    pub fn last_renewal(&self) -> LastRenewal {
        *self.last_renewal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records in `inspection` whether renewals fail, and whether a CA rotation is unfinished.
    pub fn inspect(&self, inspection: &mut Inspection) {
        let last = self.last_renewal();
        inspection.must_enroll = last.is_conclusive_refusal();
        inspection.meets_other_ca = last.is_refusal() && !last.is_conclusive_refusal();
        let is_unrenewed = last == LastRenewal::Unconfirmed || inspection.meets_other_ca;
        let time_left = is_unrenewed.then(|| self.credentials().time_left());
        inspection.overdue = time_left.filter(|time_left| is_overdue(*time_left));
        inspection.is_rotating_ca = self.credentials().authorities.len() > 1;
    }

    pub(crate) const fn key(&self) -> &KeyPair {
        &self.key
    }

    /// Puts `credentials` into effect, without storing them.
    pub(crate) fn replace(&self, credentials: Credentials) -> Result<(), Error> {
        self.certified_key(&credentials)?;
        self.credentials.store(Arc::new(credentials));
        Ok(())
    }

    pub(crate) fn set_last_renewal(&self, last: LastRenewal) {
        *self.last_renewal.lock().unwrap_or_else(PoisonError::into_inner) = last;
    }

    fn certified_key(&self, credentials: &Credentials) -> Result<CertifiedKey, Error> {
        let chain = credentials.chain.iter().cloned().map(Into::into).collect();
        let key = PrivatePkcs8KeyDer::from(self.key.serialize_der());
        CertifiedKey::from_der(chain, key.into(), &lictor_tls::provider()).map_err(|_| {
            folder::damaged(self.folder.path(), "the certificate in credentials.json is not for the key in key.pem")
        })
    }
}
