//! The reasons why an exchange fails, and what they mean for the machine.

use std::fmt;

use lictor_core::enrollment::{Greeting, Rejection, RejectionKind};

/// The reason why the exchange with one address has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// No connection or no handshake was completed.
    Unreachable(String),
    /// The peer does not know the exchange.
    NoEntrance,
    /// The agent has declined the handshake.
    TurnedAway(Greeting),
    /// The peer's certificate does not come from a pinned CA.
    OtherCluster,
    /// The peer's certificate comes from a pinned CA, but lacks this server name.
    NotAServer(String),
    /// The peer's certificate is not valid at this machine's time.
    ClockSkew,
    /// A verified server has issued nothing. This is the only failure that follows the sending of the request.
    Rejected(Rejection),
}

impl Failure {
    /// Returns a failure after which the cluster may have recorded the request.
    pub(super) fn uncertain(message: String) -> Self {
        Self::Rejected(Rejection::new(RejectionKind::Uncertain, message))
    }

    const fn rejection(&self) -> Option<RejectionKind> {
        match self {
            Self::Rejected(rejection) => Some(rejection.kind),
            _ => None,
        }
    }

    /// Returns whether the cluster has decided, so that no other server needs to be asked.
    pub(super) const fn is_decision(&self) -> bool {
        matches!(
            self.rejection(),
            Some(RejectionKind::Final | RejectionKind::UnknownMachine | RejectionKind::NameIsLive)
        )
    }

    /// Returns whether the address leads to something that will not serve this machine later either.
    const fn is_wrong_address(&self) -> bool {
        matches!(
            self,
            Self::OtherCluster
                | Self::NotAServer(_)
                | Self::TurnedAway(Greeting::ClientAgent | Greeting::NotEnrolling | Greeting::OtherVersion)
        )
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable(why) => {
                return write!(
                    f,
                    "cannot reach the server: {why}: check that it runs, and that no firewall blocks its port"
                );
            }
            Self::NotAServer(name) => {
                return write!(
                    f,
                    "the peer is not a server: its certificate is not valid for {name}. No secret was sent: check who \
                     uses this address"
                );
            }
            Self::NoEntrance => {
                "the peer does not answer enrollment requests: check that this is the server port of Lictor 0.8 or \
                 later, and that the server's connection limits and allowed networks admit this machine"
            }
            Self::OtherCluster => {
                "the server belongs to another cluster, or the cluster has replaced its CA. No secret was sent: check \
                 the address, or create a new join token"
            }
            Self::ClockSkew => "the server's certificate is not valid at this machine's time: correct the clocks",
            Self::Rejected(rejection) => &rejection.message,
            Self::TurnedAway(Greeting::ClientAgent) => {
                "the agent is a client agent, not a server. No secret was sent: create a new join token, which has \
                 the servers' current addresses"
            }
            Self::TurnedAway(Greeting::NotEnrolling) => {
                "the server does not enroll machines on this port. No secret was sent: use the server port of a \
                 cluster that `lictor init` created"
            }
            Self::TurnedAway(Greeting::Ready | Greeting::Starting) => {
                "the server has not loaded the cluster's state yet: try again"
            }
            Self::TurnedAway(Greeting::LacksKey) => {
                "the server does not hold the key of the current CA: try again, or check the server's log"
            }
            Self::TurnedAway(Greeting::Busy) => "the server has too many enrollment requests: try again",
            Self::TurnedAway(Greeting::ForbiddenSource) => {
                "the server does not admit this machine's address: add it to serf_lan_allowed_cidrs"
            }
            Self::TurnedAway(Greeting::OtherVersion) => {
                "the server uses another version of enrollment: install the same release on both machines"
            }
        })
    }
}

/// The reasons why no server has issued credentials. The text contains no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExchangeError {
    /// Each address that was tried, with its failure.
    pub(super) failures: Vec<(String, Failure)>,
}

impl ExchangeError {
    fn any(&self, test: impl Fn(&Failure) -> bool) -> bool {
        self.failures.iter().any(|(_, failure)| test(failure))
    }

    /// Returns whether a retry is useless: the cluster has refused the request, or every address is the wrong one.
    #[must_use]
    pub fn is_final(&self) -> bool {
        let are_all_wrong = !self.failures.is_empty() && !self.any(|failure| !failure.is_wrong_address());
        are_all_wrong || self.any(Failure::is_decision)
    }

    /// Returns whether the cluster may have recorded the request. The machine must then keep its key.
    #[must_use]
    pub fn may_be_recorded(&self) -> bool {
        self.any(|failure| failure.rejection() == Some(RejectionKind::Uncertain))
    }

    /// Returns whether the cluster does not know the machine's key, so that the machine must enroll again.
    #[must_use]
    pub fn is_unknown_machine(&self) -> bool {
        self.any(|failure| failure.rejection() == Some(RejectionKind::UnknownMachine))
    }

    /// Returns whether a live member has the machine's name.
    #[must_use]
    pub fn is_name_live(&self) -> bool {
        self.any(|failure| failure.rejection() == Some(RejectionKind::NameIsLive))
    }

    /// Returns whether no address could be reached.
    pub(crate) fn is_unreachable(&self) -> bool {
        !self.failures.is_empty() && !self.any(|failure| !matches!(failure, Failure::Unreachable(_)))
    }

    /// Returns whether a server has proved that it belongs to the machine's cluster.
    pub(crate) fn has_verified_server(&self) -> bool {
        self.any(|failure| failure.rejection().is_some())
    }

    /// Returns whether a peer has presented an unknown CA, and no server a pinned one. The cluster may have been rebuilt,
    /// or the machine may have missed a CA rotation. Nothing authenticates this evidence.
    #[must_use]
    pub fn is_other_cluster(&self) -> bool {
        self.any(|failure| *failure == Failure::OtherCluster) && !self.has_verified_server()
    }
}

impl fmt::Display for ExchangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((address, decision)) = self.failures.iter().find(|(_, failure)| failure.is_decision()) {
            return write!(f, "the server at {address} refused the request: {decision}");
        }
        if self.failures.is_empty() {
            return f.write_str("no server address is known: create a new join token, or set retry_join");
        }

        // Sorting gives repeated attempts the same text, whatever the order of their addresses.
        let mut failures: Vec<_> = self.failures.iter().map(|(address, why)| (why.to_string(), &**address)).collect();
        failures.sort();
        let describe = |same: &[(String, &str)]| {
            let addresses: Vec<_> = same.iter().map(|(_, address)| *address).collect();
            format!("{}: {}", addresses.join(", "), same[0].0)
        };
        f.write_str(&failures.chunk_by(|a, b| a.0 == b.0).map(describe).collect::<Vec<_>>().join("; "))
    }
}

impl std::error::Error for ExchangeError {}
