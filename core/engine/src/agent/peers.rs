//! The observed addresses of servers, which may have moved since the log named them.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use crate::id::PeerId;
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

/// The most candidates whose addresses are kept.
const MAX_CANDIDATES: usize = 16;

/// The last contact with a server.
#[derive(Clone, Copy, Debug)]
struct ObservedAddress {
    address: SocketAddr,
    /// Its address among raft's members at that time.
    listed: Option<SocketAddr>,
    at: Instant,
    /// The newest version of the protocol that it knew; `None` if others have told where it is.
    knows: Option<Protocol>,
}

/// The servers that were heard.
#[derive(Debug, Default)]
pub(super) struct Peers {
    heard: BTreeMap<PeerId, ObservedAddress>,
    /// The servers that have asked for a vote, the latest first.
    candidates: VecDeque<(PeerId, SocketAddr)>,
}

impl Peers {
    /// Records where a server is. `listed` is its address among raft's members. Returns whether it was elsewhere
    /// before.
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

    /// Records where a candidate is. It may be a member by entries that this server lacks, and need its vote (thesis 4.1).
    pub(super) fn note_candidate(&mut self, id: PeerId, address: SocketAddr) {
        self.candidates.retain(|(other, _)| *other != id);
        self.candidates.push_front((id, address));
        self.candidates.truncate(MAX_CANDIDATES);
    }

    /// Returns the address from which a server has asked for a vote.
    pub(super) fn candidate_address(&self, id: PeerId) -> Option<SocketAddr> {
        self.candidates.iter().find(|(other, _)| *other == id).map(|(_, address)| *address)
    }

    /// Returns the address from which a server was heard since it got the one that raft's members have.
    pub(super) fn address(&self, id: PeerId, listed: Option<SocketAddr>) -> Option<SocketAddr> {
        self.heard.get(&id).filter(|heard| heard.listed == listed).map(|heard| heard.address)
    }

    /// Returns the newest version of the protocol that a server knows, if it was heard for less than `lately`.
    pub(super) fn knows(&self, now: Instant, lately: Duration, id: PeerId) -> Option<Protocol> {
        self.heard.get(&id).filter(|heard| now.since(heard.at) < lately).and_then(|heard| heard.knows)
    }

    /// Returns another address from which a server was heard within `lately`. A server that has moved is silent at its
    /// old address, so the one at `address` runs on a copy of its disk.
    pub(super) fn conflicting_address(
        &self,
        now: Instant,
        lately: Duration,
        id: PeerId,
        address: SocketAddr,
    ) -> Option<SocketAddr> {
        let heard = self.heard.get(&id).filter(|heard| heard.address != address)?;
        (now < heard.at + lately).then_some(heard.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_told_from_a_server_that_has_moved() {
        let [old, new]: [SocketAddr; 2] = ["10.0.0.1:8300", "10.0.0.2:8300"].map(|address| address.parse().unwrap());
        let (id, lately) = (PeerId::numbered(1), Duration::from_secs(1));
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut peers = Peers::default();
        assert!(!peers.note(at(0), id, (old, Some(old)), Some(Protocol::V8)));
        assert_eq!(peers.conflicting_address(at(0), lately, id, new), Some(old));
        assert_eq!(peers.conflicting_address(at(1), lately, id, new), None);
        assert!(peers.note(at(1), id, (new, Some(old)), Some(Protocol::V8)));
        assert_eq!(peers.address(id, Some(old)), Some(new));
        assert_eq!(peers.address(id, Some(new)), None, "what was heard before the members changed counts no more");
        assert_eq!([at(1), at(2)].map(|now| peers.knows(now, lately, id)), [Some(Protocol::V8), None]);
    }
}
