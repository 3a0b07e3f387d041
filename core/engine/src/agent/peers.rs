//! Tracks the addresses from which other servers send their messages. A server may have moved since the raft
//! configuration recorded its address.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use crate::id::PeerId;
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

/// The maximum number of election candidates whose addresses this server remembers.
const MAX_CANDIDATES: usize = 16;

/// The last contact with a server.
#[derive(Clone, Copy, Debug)]
struct ObservedAddress {
    address: SocketAddr,
    /// The address that the raft configuration listed for the peer when this observation was made.
    listed: Option<SocketAddr>,
    at: Instant,
    /// The newest protocol version that the peer supported when it was heard from. `None` if the peer's address was
    /// learned indirectly, from another server.
    knows: Option<Protocol>,
}

/// The observed addresses and protocol versions of other servers.
#[derive(Debug, Default)]
pub(super) struct Peers {
    heard: BTreeMap<PeerId, ObservedAddress>,
    /// The servers that have requested a vote, most recent first.
    candidates: VecDeque<(PeerId, SocketAddr)>,
}

impl Peers {
    /// Records a server's observed address. `listed` is its address in the raft configuration. Returns whether the
    /// observed address changed.
    pub(super) fn note(
        &mut self,
        now: Instant,
        id: PeerId,
        (address, listed): (SocketAddr, Option<SocketAddr>),
        knows: Option<Protocol>,
    ) -> bool {
        let before = self.heard.insert(id, ObservedAddress { address, listed, at: now, knows });
        before.is_some_and(|before| before.address != address)
    }

    /// Records a candidate's address. The candidate may need this server's vote even if this server's log does not list
    /// the candidate as a member yet (Raft thesis, section 4.1).
    pub(super) fn note_candidate(&mut self, id: PeerId, address: SocketAddr) {
        self.candidates.retain(|(other, _)| *other != id);
        self.candidates.push_front((id, address));
        self.candidates.truncate(MAX_CANDIDATES);
    }

    /// Returns the address from which a server requested a vote.
    pub(super) fn candidate_address(&self, id: PeerId) -> Option<SocketAddr> {
        self.candidates.iter().find(|(other, _)| *other == id).map(|(_, address)| *address)
    }

    /// Returns a server's observed address. Returns `None` if the server's address in the raft configuration (`listed`)
    /// has changed since the observation.
    pub(super) fn address(&self, id: PeerId, listed: Option<SocketAddr>) -> Option<SocketAddr> {
        self.heard.get(&id).filter(|heard| heard.listed == listed).map(|heard| heard.address)
    }

    /// Returns the newest protocol version that a server supports. Returns `None` unless a message from that server
    /// arrived within `window`.
    pub(super) fn knows(&self, now: Instant, window: Duration, id: PeerId) -> Option<Protocol> {
        self.heard.get(&id).filter(|heard| now.since(heard.at) < window).and_then(|heard| heard.knows)
    }

    /// Detects two running servers with the same `id`. Returns the other server's address if `id` has sent a message
    /// from an address other than `address` within the last `window`.
    ///
    /// A server that has moved stops sending from its old address. Two active addresses therefore mean that the sender
    /// at `address` runs on a copy of the server's disk.
    pub(super) fn conflicting_address(
        &self,
        now: Instant,
        window: Duration,
        id: PeerId,
        address: SocketAddr,
    ) -> Option<SocketAddr> {
        let heard = self.heard.get(&id).filter(|heard| heard.address != address)?;
        (now < heard.at + window).then_some(heard.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_is_distinguished_from_a_moved_server() {
        let [old, new]: [SocketAddr; 2] = ["10.0.0.1:8300", "10.0.0.2:8300"].map(|address| address.parse().unwrap());
        let (id, window) = (PeerId::numbered(1), Duration::from_secs(1));
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut peers = Peers::default();
        assert!(!peers.note(at(0), id, (old, Some(old)), Some(Protocol::V8)));
        assert_eq!(peers.conflicting_address(at(0), window, id, new), Some(old));
        assert_eq!(peers.conflicting_address(at(1), window, id, new), None);
        assert!(peers.note(at(1), id, (new, Some(old)), Some(Protocol::V8)));
        assert_eq!(peers.address(id, Some(old)), Some(new));
        assert_eq!(peers.address(id, Some(new)), None, "what was heard before the members changed counts no more");
        assert_eq!([at(1), at(2)].map(|now| peers.knows(now, window, id)), [Some(Protocol::V8), None]);
    }
}
