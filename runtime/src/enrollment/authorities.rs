//! The CAs whose keys a server holds. The identity folder is the only source, and this module caches it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lictor_core::api::enrollment::{Authorities, Authority, Fingerprint, LIFETIME, MAX_REPORTED, Role};
use lictor_core::enrollment::CaKey;
use lictor_core::log_text::RATE_LIMITED;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::identity::Folder;
use crate::tls::{ClusterAuthority, Holder, TlsAcceptor, generate_authority, generate_key, pinned_acceptor};

/// The age at which the cache is rebuilt. The entrance's certificates therefore soon follow a corrected clock.
const MAX_AGE: Duration = Duration::from_secs(10);

/// Generates a CA for a rotation and stores its key durably. Returns the certificate in DER format. This function blocks.
///
/// # Errors
///
/// Fails if the key cannot be stored, or if the folder holds too many keys.
pub fn create_authority(folder: &Folder) -> Result<Vec<u8>, String> {
    if folder.ca_keys().map_err(|error| error.to_string())?.len() >= MAX_REPORTED {
        return Err(format!(
            "this server already holds {MAX_REPORTED} CA keys: use another server, or wait until this one has deleted \
             the unused keys"
        ));
    }
    let authority = generate_authority()?;
    folder.save_ca_key(&authority).map_err(|error| error.to_string())?;
    Ok(authority.certificate)
}

/// A CA whose key this server holds.
pub(super) struct Held {
    pub(super) key: CaKey,
    pub(super) authority: ClusterAuthority,
    /// The entrance's TLS configuration under this CA. It does not use the server's own certificate, which may have
    /// expired or may come from another CA.
    pub(super) acceptor: TlsAcceptor,
}

/// The held CAs, by fingerprint.
pub(super) type HeldKeys = Arc<BTreeMap<Fingerprint, Held>>;

/// The cache of the held CAs.
pub(super) struct KeyCache {
    loader: Arc<Loader>,
    loaded: Arc<Mutex<Option<(Instant, HeldKeys)>>>,
}

struct Loader {
    folder: Folder,
    datacenter: String,
    domain: String,
}

impl KeyCache {
    pub(super) fn new(folder: Folder, datacenter: &str, domain: &str) -> Self {
        let loader = Loader { folder, datacenter: datacenter.to_owned(), domain: domain.to_owned() };
        Self { loader: Arc::new(loader), loaded: Arc::default() }
    }

    /// Returns the held CAs. Reads the folder if the cache is old, or lacks one of `authorities`.
    pub(super) async fn get(&self, authorities: &Authorities) -> HeldKeys {
        let mut loaded = Arc::clone(&self.loaded).lock_owned().await;
        if let Some((at, held)) = &*loaded
            && at.elapsed() < MAX_AGE
            && authorities.trusted().map(Authority::fingerprint).all(|wanted| held.contains_key(&wanted))
        {
            return Arc::clone(held);
        }

        let (loader, now) = (Arc::clone(&self.loader), Instant::now());
        // The thread keeps the lock, so that a hung disk blocks only one thread.
        let loading = spawn_blocking(move || Arc::clone(&loaded.insert((now, loader.load())).1));
        loading.await.unwrap_or_default()
    }
}

impl Loader {
    /// Loads all usable keys, and logs the others.
    fn load(&self) -> HeldKeys {
        let warn = |why: &dyn std::fmt::Display| {
            tracing::warn!(target: RATE_LIMITED, "enrollment: cannot use a CA key of this server: {why}");
        };
        let keys = self.folder.ca_keys().inspect_err(|error| warn(error)).unwrap_or_default();
        let held = keys.into_iter().filter_map(|key| self.prepare(key).inspect_err(|why| warn(why)).ok());
        Arc::new(held.map(|held| (Fingerprint::from_der(&held.key.certificate), held)).collect())
    }

    fn prepare(&self, key: CaKey) -> Result<Held, String> {
        let authority = ClusterAuthority::new(&key)?;
        let own_key = generate_key().map_err(|error| error.to_string())?;
        let holder = Holder {
            name: "entrance",
            role: Role::Server,
            public_key: own_key.public_key_raw(),
            datacenter: &self.datacenter,
            domain: &self.domain,
            addresses: &[],
        };
        let mut chain = authority.certify(&holder, LIFETIME)?;
        chain.push(key.certificate.clone());
        let acceptor = pinned_acceptor(chain, &own_key).map_err(|error| error.to_string())?;
        Ok(Held { key, authority, acceptor })
    }
}
