//! The results of trial TLS handshakes with the members of a datacenter, for
//! [`agent::Request::TlsStatus`](super::agent::Request::TlsStatus).

use std::net::SocketAddr;

use crate::time::Duration;

/// The certificate that an agent presents to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The name of the CA that has signed the certificate.
    pub issuer: String,
    /// The name of the CA at which the presented chain ends. It differs from `issuer` if there are intermediates.
    pub authority: String,
    /// The first expiry in the chain, as the time since 1970.
    pub expires: Duration,
    /// Whether the certificate comes from `auto_encrypt`, and is therefore replaced when a peer refuses it.
    pub is_automatic: bool,
}

/// What a driver has learned from one trial handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The peer's certificate, if it has presented one.
    pub certificate: Option<Certificate>,
    /// The names of the CAs that the peer trusts.
    pub trusted: Vec<String>,
    /// The reason why the handshake has no result, such as a timeout.
    pub silence: Option<String>,
    /// The reason why the peer refuses this agent.
    pub refusal: Option<String>,
    /// The reason why this agent refuses the peer's certificate.
    pub distrust: Option<String>,
    /// Whether this agent requires TLS, or the peer demands a certificate.
    pub is_required: bool,
    /// Whether this agent's certificate comes from `auto_encrypt`.
    pub is_own_automatic: bool,
}

/// The side that prevents a new connection between two agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The peer refuses this agent.
    Refused,
    /// This agent refuses the peer's certificate, or the peer has none.
    Refuses,
}

impl Findings {
    /// Returns the fault that lasts until an operator acts, if there is one.
    pub(crate) fn fault(&self) -> Option<Fault> {
        let is_peer_automatic = self.certificate.as_ref().is_some_and(|certificate| certificate.is_automatic);
        if !self.is_required || self.silence.is_some() {
            None
        } else if self.distrust.is_some() && !is_peer_automatic || self.lacks_tls() {
            Some(Fault::Refuses)
        } else {
            (self.refusal.is_some() && !self.is_own_automatic).then_some(Fault::Refused)
        }
    }

    /// Returns whether the peer has ended the handshake without a certificate and without a reason.
    pub(crate) const fn lacks_tls(&self) -> bool {
        self.certificate.is_none() && self.silence.is_none() && self.refusal.is_none()
    }
}

/// The verdict on the handshake with one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// Both sides accept each other.
    Works,
    /// The member has no certificate, and needs none.
    NoTls,
    /// The handshake fails, but no agent depends on it.
    Unused,
    /// The handshake fails, so a restart would separate the two agents.
    Fails,
    /// The member has failed, or has not completed the handshake.
    NoAnswer,
    /// The request's time has run out before the member's turn.
    Unchecked,
}

impl Verdict {
    /// Returns the stable identifier for JSON output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Works => "ok",
            Self::NoTls => "no-tls",
            Self::Unused => "unused",
            Self::Fails => "failed",
            Self::NoAnswer => "no-answer",
            Self::Unchecked => "unchecked",
        }
    }
}

/// The TLS state of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The node name.
    pub name: String,
    /// The address at which the member accepts connections from agents.
    pub address: SocketAddr,
    /// Whether the member is a server.
    pub is_server: bool,
    /// Whether the member speaks the protocol of release 0.7 or an older one. Those releases do not warn of a lockout.
    pub is_old: bool,
    /// The member's certificate, if it has presented one.
    pub certificate: Option<Certificate>,
    /// The names of the CAs that the member trusts.
    pub trusted: Vec<String>,
    /// The verdict on the handshake.
    pub verdict: Verdict,
    /// The explanation of the verdict, or an empty string if none is needed. It may quote the member's certificate.
    pub reason: String,
    /// The member's own warnings about certificates.
    pub warnings: Vec<String>,
    /// Whether one of the warnings needs action before the next restart.
    pub has_urgent_warning: bool,
}

impl Member {
    /// Returns whether the member is known to have no problem.
    #[must_use]
    pub const fn is_healthy(&self) -> bool {
        matches!(self.verdict, Verdict::Works | Verdict::NoTls | Verdict::Unused) && !self.has_urgent_warning
    }
}

/// The TLS state of a datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The node name of the agent that has made the handshakes.
    pub agent: String,
    /// The members that have not left, sorted by name.
    pub members: Vec<Member>,
    /// Whether the datacenter has members that the token may not read.
    pub is_filtered: bool,
}

impl Report {
    /// Returns whether no member is hidden, and all selected members are known to have no problem.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        !self.is_filtered && self.members.iter().all(Member::is_healthy)
    }
}
