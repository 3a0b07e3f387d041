//! Holds the certificate that a client agent obtains through `auto_encrypt`, and supplies it to TLS handshakes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use lictor_core::auto_encrypt::Names;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::{Notify, watch};

use super::authority::expiry;
use crate::clock::time_of_day;

/// A client agent's current certificate from `auto_encrypt`. The certificate and its key exist only in memory. Every
/// handshake uses the newest certificate.
#[derive(Debug)]
pub struct Issued {
    names: Names,
    current: watch::Sender<Option<Arc<CertifiedKey>>>,
    renewal: Notify,
    failures: AtomicU64,
    /// Whether the last attempt to obtain a certificate failed.
    is_failing: AtomicBool,
    /// Whether a peer has refused the current certificate.
    is_refused: watch::Sender<bool>,
}

impl Issued {
    /// Creates an empty holder for a certificate. The certificate request will include `names` in addition to the
    /// default names.
    #[must_use]
    pub fn new(names: Names) -> Arc<Self> {
        Arc::new(Self {
            names,
            current: watch::Sender::new(None),
            renewal: Notify::new(),
            failures: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            is_refused: watch::Sender::new(false),
        })
    }

    /// Makes the agent request a new certificate without waiting for the renewal time.
    pub fn renew(&self) {
        self.renewal.notify_one();
    }

    /// Returns the time until the certificate expires, or zero if there is no valid certificate.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        let expires = self.current.borrow().as_ref().and_then(|current| expiry(current.cert.first()?));
        expires.unwrap_or_default().saturating_sub(time_of_day().unwrap_or_default())
    }

    /// Returns the number of failed attempts to obtain a certificate. An attempt fails if none of the servers issues
    /// one.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(crate) fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.is_failing.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    pub(super) fn note_refused(&self) {
        self.is_refused.send_replace(true);
    }

    /// Waits until a peer has refused the current certificate.
    pub(crate) async fn refused(&self) {
        // The wait cannot fail, because `self` owns the channel's sender.
        let _ = self.is_refused.subscribe().wait_for(|is_refused| *is_refused).await;
    }

    /// Waits until [`renew`](Self::renew) is called.
    pub(crate) async fn renewal_requested(&self) {
        self.renewal.notified().await;
    }

    pub(crate) const fn names(&self) -> &Names {
        &self.names
    }

    pub(crate) fn replace(&self, certificate: CertifiedKey) {
        self.current.send_replace(Some(Arc::new(certificate)));
        self.is_refused.send_replace(false);
        self.is_failing.store(false, Ordering::Relaxed);
    }

    /// Waits until a certificate is available.
    pub(crate) async fn available(&self) {
        // The wait cannot fail, because `self` owns the channel's sender.
        let _ = self.current.subscribe().wait_for(Option::is_some).await;
    }
}

impl ResolvesServerCert for Issued {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current.borrow().clone()
    }
}

impl ResolvesClientCert for Issued {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current.borrow().clone()
    }

    fn has_certs(&self) -> bool {
        self.current.borrow().is_some()
    }
}

/// The issued certificate without its endorsement, for HTTPS. Only agents can verify an endorsement, and some TLS
/// libraries reject a chain that contains one.
#[derive(Debug)]
pub(super) struct LeafOnly(pub(super) Arc<Issued>);

impl ResolvesServerCert for LeafOnly {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.0.current.borrow().clone()?;
        Some(Arc::new(CertifiedKey::new(vec![current.cert.first()?.clone()], Arc::clone(&current.key))))
    }
}
