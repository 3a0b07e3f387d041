//! The cluster configuration: the set of members, as stored in a log entry.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use lictor_base::id::PeerId;

/// A member of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The address at which the server receives raft messages.
    pub address: SocketAddr,
    /// Whether the server counts towards quorums. A non-voter still receives the log, so that it can catch up before
    /// the cluster depends on it (thesis 4.2.1).
    pub voter: bool,
}

/// The members of a cluster. Consecutive configurations in a log differ by at most one voter, so their majorities
/// always overlap (thesis 4.1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The members, by identifier.
    pub servers: BTreeMap<PeerId, Server>,
}

impl Configuration {
    /// Creates a configuration in which all members are voters.
    pub fn new(voters: impl IntoIterator<Item = (PeerId, SocketAddr)>) -> Self {
        let voter = |(id, address)| (id, Server { address, voter: true });
        Self { servers: voters.into_iter().map(voter).collect() }
    }

    /// Returns the IDs of the voters.
    pub fn voters(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.servers.iter().filter(|(_, server)| server.voter).map(|(id, _)| *id)
    }

    /// Returns the number of voters.
    #[must_use]
    pub fn voter_count(&self) -> usize {
        self.voters().count()
    }

    /// Returns whether `id` is a voter.
    #[must_use]
    pub fn is_voter(&self, id: PeerId) -> bool {
        self.servers.get(&id).is_some_and(|server| server.voter)
    }

    /// Returns whether `id` is a member, either as a voter or as a non-voter.
    #[must_use]
    pub fn is_member(&self, id: PeerId) -> bool {
        self.servers.contains_key(&id)
    }

    /// Returns the address of `id`, if it is a member.
    #[must_use]
    pub fn address(&self, id: PeerId) -> Option<SocketAddr> {
        self.servers.get(&id).map(|server| server.address)
    }

    /// Returns the IDs of all members except `me`.
    pub fn others(&self, me: PeerId) -> impl Iterator<Item = PeerId> + '_ {
        self.servers.keys().copied().filter(move |id| *id != me)
    }
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, voter: bool| {
            let ids = self.servers.iter().filter(|(_, server)| server.voter == voter).map(|(id, _)| id);
            for (n, id) in ids.enumerate() {
                write!(f, "{}{id}", if n == 0 { "" } else { " " })?;
            }
            Ok(())
        };

        f.write_str("voters=(")?;
        list(f, true)?;
        f.write_str(")")?;

        if self.voter_count() < self.servers.len() {
            f.write_str(" others=(")?;
            list(f, false)?;
            f.write_str(")")?;
        }
        Ok(())
    }
}
