//! The budget of file descriptors: a share for each kind of connection, and a reserve for the agent's own files.
//!
//! Whoever reaches a port can fill the share behind it, and nothing else. An agent that could not open a file of its log would
//! have to stop, so all shares together leave `RESERVE` free. The limit of the process is read when a part of the agent starts.

use rustix::process::{Resource, getrlimit};

/// Descriptors that are no connection's: those of the log and other files, of listeners, of health checks and of commands.
const RESERVE: usize = 96;

/// Number of parts into which the descriptors are divided. All shares together take [`TAKEN`] of them.
const PARTS: usize = 64;
const TAKEN: usize = 58;

/// Most HTTP connections, whatever the limit is.
const MAX_HTTP: usize = 16_384;

/// A kind of sockets that has a share of all descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Connections of clients to the HTTP API, over all its listeners.
    Http,
    /// Connections of other agents to the port for servers.
    Server,
    /// Connections of other agents to the gossip port, which a client agent uses for all messages.
    Lan,
    /// Connections of servers of other datacenters to their gossip port.
    Wan,
    /// Connections to other agents.
    Outbound,
    /// Connections that carry one gossip message each, to members of both pools.
    Gossip,
    /// Connections of clients to the DNS port, over all its listeners.
    Dns,
    /// Questions about other domains that wait for a recursor.
    Recursors,
}

impl Share {
    /// All shares, with their parts and the most that each needs.
    const ALL: [(Self, usize, usize); 8] = [
        (Self::Http, 24, MAX_HTTP),
        (Self::Server, 8, 4096),
        (Self::Lan, 4, 4096),
        (Self::Wan, 2, 4096),
        (Self::Outbound, 8, 4096),
        (Self::Gossip, 2, 128),
        (Self::Dns, 2, 512),
        (Self::Recursors, 8, 4096),
    ];

    /// Returns how many descriptors sockets of this kind may take in this process. At least 1.
    #[must_use]
    pub fn size(self) -> usize {
        self.of(limit())
    }

    /// Returns the share of so many descriptors.
    fn of(self, limit: usize) -> usize {
        let (_, parts, most) =
            Self::ALL.into_iter().find(|(share, ..)| *share == self).expect("`Share::ALL` lists every share");
        // Where the rest would be smaller than the reserve, the shares are.
        let divided = limit.min(limit.saturating_sub(RESERVE).saturating_mul(PARTS) / TAKEN);
        (divided / PARTS * parts + divided % PARTS * parts / PARTS).clamp(1, most)
    }
}

/// Returns how many connections clients of the HTTP API may open. Without recursors, that includes their share.
#[must_use]
pub fn http_connections(asks_recursors: bool) -> usize {
    http_connections_of(limit(), asks_recursors)
}

fn http_connections_of(limit: usize, asks_recursors: bool) -> usize {
    let unused = if asks_recursors { 0 } else { Share::Recursors.of(limit) };
    (Share::Http.of(limit) + unused).min(MAX_HTTP)
}

/// Returns one part in `parts` of the descriptors that this process may open: at least 1, and at most `most`.
#[deprecated(note = "use `descriptors::Share`, which divides the open file limit among all uses without exceeding it")]
#[must_use]
pub fn share_of_files(parts: usize, most: usize) -> usize {
    let limit = limit();
    if limit == usize::MAX { most } else { (limit / parts).clamp(1, most) }
}

/// Returns how many descriptors this process may have open.
fn limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_the_reserve_whatever_the_limit_is() {
        for limit in [128, 200, 256, 1000, 1024, 4096, 65_536, 1 << 20, usize::MAX] {
            let taken: usize = Share::ALL.iter().map(|(share, ..)| share.of(limit)).sum();
            assert!(limit - taken >= RESERVE.min(limit - Share::ALL.len()), "{taken} of {limit} are taken");
            let of_clients =
                http_connections_of(limit, false) + taken - Share::Http.of(limit) - Share::Recursors.of(limit);
            assert!(of_clients <= taken, "{limit}");
            assert!(Share::Recursors.of(limit) <= limit / 8, "{limit}");
        }
        assert_eq!(Share::ALL.iter().map(|(_, parts, _)| parts).sum::<usize>(), TAKEN);
    }

    #[test]
    fn common_limits_give_round_shares() {
        assert_eq!([false, true].map(|recursors| http_connections_of(1024, recursors)), [512, 384]);
        assert_eq!((Share::Server.of(1024), Share::Lan.of(1024), Share::Recursors.of(1024)), (128, 64, 128));
        assert_eq!((http_connections_of(1 << 20, true), Share::Server.of(1 << 20)), (MAX_HTTP, 4096));
    }
}
