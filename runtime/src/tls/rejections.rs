//! Remembers which outbound connections have failed because of a certificate. Inbound connections do not count,
//! because anyone who reaches the port can open one.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustls::AlertDescription;
use tokio::time::Instant;

/// The time after which a rejection that has not recurred is forgotten.
const REMEMBERED: Duration = Duration::from_mins(1);

/// The maximum number of peers that are remembered.
const PEERS: usize = 64;

/// The owner of a rejected certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejected {
    Own,
    Peer,
}

impl Rejected {
    /// Returns whose certificate caused `error`, or `None` if the cause is not a certificate.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        match error.get_ref()?.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(_) => Some(Self::Peer),
            rustls::Error::AlertReceived(
                AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRequired
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate,
            ) => Some(Self::Own),
            _ => None,
        }
    }
}

/// The latest rejection for each peer.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    by_peer: HashMap<SocketAddr, (Rejected, Instant)>,
    /// The time at which this agent's certificates last changed.
    replaced: Option<Instant>,
}

impl Rejections {
    pub(super) fn note(&mut self, peer: SocketAddr, whose: Rejected) {
        self.by_peer.retain(|address, (_, at)| *address != peer && at.elapsed() < REMEMBERED);
        if self.by_peer.len() < PEERS {
            self.by_peer.insert(peer, (whose, Instant::now()));
        }
    }

    pub(crate) fn note_replaced(&mut self) {
        self.replaced = Some(Instant::now());
    }

    /// Forgets the rejection by `peer`, and all that predate the current certificates, which have now proved to work.
    pub(crate) fn note_accepted(&mut self, peer: SocketAddr) {
        self.by_peer.retain(|address, (_, at)| *address != peer && Some(*at) > self.replaced);
    }

    /// Returns whether a peer has refused this agent's certificate since it last changed.
    pub(crate) fn concern_current_certificate(&self) -> bool {
        let is_current = |at: &Instant| Some(*at) > self.replaced && at.elapsed() < REMEMBERED;
        self.by_peer.values().any(|(rejected, at)| *rejected == Rejected::Own && is_current(at))
    }

    pub(super) fn has(&self, whose: Rejected) -> bool {
        self.by_peer.values().any(|(rejected, at)| *rejected == whose && at.elapsed() < REMEMBERED)
    }
}
