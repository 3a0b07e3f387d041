//! Divides the process's file descriptors. Each kind of connection gets a share, and a reserve is kept for the agent's
//! files.
//!
//! The clients of a port can exhaust only that port's share. The shares together always leave `RESERVE` descriptors
//! free, because an agent has to stop if it cannot open a log file. Each component reads the process's descriptor limit
//! when the component starts.

use rustix::process::{Resource, getrlimit};

/// The number of descriptors reserved for uses other than connections: the log and other files, listeners, health
/// checks and commands.
const RESERVE: usize = 96;

/// The maximum number of file descriptors that are reserved for uses other than connections. A process with a low
/// descriptor limit reserves fewer.
const MAX_RESERVE: usize = 768;

/// The number of equal parts into which the descriptor budget is divided. [`TAKEN`] of these parts are assigned to
/// sockets.
const PARTS: usize = 64;
const TAKEN: usize = 58;

/// The maximum number of HTTP connections, regardless of the descriptor limit.
const MAX_HTTP: usize = 16_384;

/// A category of sockets. Each category has its own share of the process's file descriptor limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Client connections to the HTTP API, across all listeners.
    Http,
    /// Connections from other agents to the server port. Outbound connections borrow from this share when their own
    /// share is used up.
    Server,
    /// Connections from other agents to the LAN gossip port. A client agent receives all of its messages on this port.
    Lan,
    /// Connections from servers in other datacenters to the WAN gossip port.
    Wan,
    /// Outbound connections to other agents.
    Outbound,
    /// Outbound connections to members of the LAN or WAN gossip pool. Each connection carries one gossip message.
    Gossip,
    /// Client connections to the DNS port, across all listeners.
    Dns,
    /// Sockets for forwarded DNS queries. Each socket waits for a response from a recursor (an upstream DNS server).
    Recursors,
}

impl Share {
    /// The file descriptor budget for each kind of socket, as `(kind, share, maximum)`. A kind gets `share / PARTS` of
    /// the available descriptors, but no more than `maximum`.
    const ALL: [(Self, usize, usize); 8] = [
        (Self::Http, 24, MAX_HTTP),
        (Self::Server, 14, 16_384),
        (Self::Lan, 4, 4096),
        (Self::Wan, 2, 4096),
        (Self::Outbound, 2, 4096),
        (Self::Gossip, 2, 128),
        (Self::Dns, 2, 512),
        (Self::Recursors, 8, 4096),
    ];

    /// Returns how many descriptors sockets of this kind may use in this process. The result is at least 1.
    #[must_use]
    pub fn size(self) -> usize {
        self.of(limit())
    }

    /// Returns what the operator should do when this share of the file descriptors is used up. The text is meant to be
    /// embedded in a log message.
    pub(crate) fn remedy(self) -> &'static str {
        if self.size() < self.of(usize::MAX) {
            "raise the hard limit on open files (ulimit -Hn, or LimitNOFILE= under systemd) and restart the agent"
        } else {
            "the limit is at its maximum, so split the agents into several datacenters"
        }
    }

    /// Returns the number of descriptors in this share, given the process's descriptor `limit`.
    fn of(self, limit: usize) -> usize {
        let (_, parts, most) =
            Self::ALL.into_iter().find(|(share, ..)| *share == self).expect("`Share::ALL` lists every share");
        // Shrink the shares if they would leave fewer than `RESERVE` descriptors free.
        let divided = limit.min(limit.saturating_sub(RESERVE).saturating_mul(PARTS) / TAKEN);
        let mut size = divided / PARTS * parts + divided % PARTS * parts / PARTS;
        if self == Self::Server {
            // Only this share grows with the number of client agents, so it gets all remaining descriptors.
            let others = Self::ALL.iter().filter(|(share, ..)| *share != self).map(|(share, ..)| share.of(limit));
            size = size.max(limit.saturating_sub(others.sum::<usize>() + MAX_RESERVE));
        }
        size.clamp(1, most)
    }
}

/// Returns the maximum number of HTTP API connections. If the agent uses no DNS recursors, HTTP also gets the
/// descriptors that are set aside for recursors.
#[must_use]
pub fn http_connections(asks_recursors: bool) -> usize {
    http_connections_of(limit(), asks_recursors)
}

fn http_connections_of(limit: usize, asks_recursors: bool) -> usize {
    let unused = if asks_recursors { 0 } else { Share::Recursors.of(limit) };
    (Share::Http.of(limit) + unused).min(MAX_HTTP)
}

/// Returns the maximum number of health checks that run concurrently.
///
/// Checks have no share, because they hold descriptors only while their targets hang. A network check needs one
/// descriptor and a script three, so checks alone use less than half of the limit.
pub(crate) fn concurrent_checks() -> usize {
    (limit() / 8).max(1)
}

/// Returns the maximum number of outbound connections of one gossip pool. The LAN and WAN pools get equal parts.
pub(crate) fn gossip_streams() -> usize {
    Share::Gossip.size().div_ceil(2)
}

/// Returns how many of a pool's [connections](gossip_streams) joins may occupy.
pub(crate) fn join_streams() -> usize {
    gossip_streams() * 3 / 4
}

/// Returns how many descriptors this process may have open.
fn limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_the_reserve_for_any_limit() {
        for limit in [128, 200, 256, 1000, 1024, 4096, 20_000, 65_536, 1 << 20, usize::MAX] {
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
        assert_eq!((Share::Server.of(1024), Share::Lan.of(1024), Share::Recursors.of(1024)), (224, 64, 128));
        assert_eq!((http_connections_of(1 << 20, true), Share::Server.of(1 << 20)), (MAX_HTTP, 16_384));
    }

    #[test]
    fn five_thousand_client_agents_fit_into_20_000_files() {
        // One connection per client agent plus 20% leaves capacity for reconnects and for the other servers.
        assert_eq!(Share::Server.of(20_000), 6092);
        assert_eq!(http_connections_of(20_000, false), 10_000);
    }

    #[test]
    fn higher_limit_never_shrinks_the_server_port() {
        for limit in (1024..70_000).step_by(PARTS) {
            assert!(Share::Server.of(limit + PARTS) >= Share::Server.of(limit), "{limit}");
        }
    }
}
