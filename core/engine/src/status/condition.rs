//! The problems that one agent can have, and their encoding in a gossip tag.

use crate::api::tls::Fault;
use crate::gossip::{Identity, Tags};

/// The name of the tag. Its value is a comma-separated list. Each item is the letter of a [`Kind`], in uppercase for a
/// failure, followed by the detail. The encoding is terse because all tags of a member must fit in 512 bytes.
const TAG: &str = "lictor_warn";

/// The prefix of a failure whose kind has a digit instead of a letter.
const FAILING: char = '!';

/// The urgency of a problem. The most urgent level sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Level {
    /// The problem makes the datacenter count as degraded.
    Failing,
    /// The problem does not affect the datacenter's verdict.
    Warning,
}

impl Level {
    /// Returns the level's lowercase name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Warning => "warning",
        }
    }

    pub(super) const fn failing_if(is_failing: bool) -> Self {
        if is_failing { Self::Failing } else { Self::Warning }
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $letter:literal, $name:literal, $subject:literal;)+) => {
        /// The type of a problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Kind {
            $($(#[$doc])* $kind,)+
        }

        impl Kind {
            /// Returns the stable identifier for JSON output.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)+ }
            }

            /// Returns the title of the affected feature.
            #[must_use]
            pub const fn subject(self) -> &'static str {
                match self { $(Self::$kind => $subject,)+ }
            }

            const fn letter(self) -> char {
                match self { $(Self::$kind => $letter,)+ }
            }

            const fn of_letter(letter: char) -> Option<Self> {
                match letter { $($letter => Some(Self::$kind),)+ _ => None }
            }
        }
    };
}

// Releases up to 0.7 gossip the letters `k` and `x` for other kinds. Do not reuse them.
kinds! {
    /// Another program has deleted or replaced files that a server relies on.
    DataFiles = '4', "data-files", "Data directory";
    /// The agent has recently refused an agent of another cluster.
    OtherCluster = 'f', "other-cluster", "Another cluster";
    /// The certificate for connections between agents expires soon or has expired.
    CertificateExpiry = 'c', "certificate-expiry", "Certificate";
    /// The separate certificate for HTTPS expires soon or has expired.
    HttpsExpiry = 'h', "https-certificate-expiry", "HTTPS certificate";
    /// The CA certificate expires soon or has expired.
    CaExpiry = 'a', "ca-expiry", "CA certificate";
    /// A peer refuses the agent's certificate.
    CertificateRefused = 'r', "certificate-refused", "Refused certificate";
    /// The agent refuses a peer's certificate.
    PeerRefused = 'p', "peer-certificate-refused", "Refused peer";
    /// A new TLS connection between the agent and a peer would fail, although the open ones may still work.
    Lockout = '5', "restart-lockout", "Lockout at restart";
    /// A server's certificate lacks the name that its datacenter verifies.
    ServerName = '9', "server-name", "Server name";
    /// No server has answered the last `auto_encrypt` request with a certificate.
    AutoEncrypt = 'e', "auto-encrypt", "Automatic certificate";
    /// The cluster does not know an enrolled agent, or the agent trusts none of the cluster's CAs.
    EnrollAgain = '0', "enroll-again", "Enrollment";
    /// An enrolled agent's renewal is overdue.
    Renewal = '6', "renewal", "Renewal";
    /// The ACL replica does not follow the primary datacenter.
    Replication = 't', "acl-replication", "ACL replication";
    /// Scheduled snapshots fail.
    Backup = 'b', "backup", "Backups";
    /// The newest scheduled snapshot is too old.
    BackupOverdue = 'o', "backup-overdue", "Overdue backup";
    /// The audit log cannot be written.
    Audit = 'u', "audit", "Audit log";
    /// No server of a remote datacenter is alive.
    Datacenter = 'd', "datacenter-unreachable", "Remote datacenter";
    /// The audit log cannot be rotated.
    AuditRotation = 'g', "audit-rotation", "Audit log rotation";
    /// The audit log has dropped records.
    AuditLoss = 'l', "audit-loss", "Lost audit records";
    /// The servers reject the agent's registrations, or the agent cannot reach them.
    CatalogSync = 's', "catalog-sync", "Registrations";
    /// The stored data is near its quota, or has reached it.
    Quota = 'q', "storage-quota", "Storage quota";
    /// The stored data exceeds the default quota, which is not enforced because the data predates it.
    QuotaSuspended = 'w', "storage-quota-suspended", "Suspended storage quota";
    /// The agent refuses some writes for lack of disk space, memory or quota.
    WritesRefused = '3', "writes-refused", "Refused writes";
    /// A server's disk has no room for a raft snapshot.
    RaftSnapshot = '1', "raft-snapshot", "Raft snapshots";
    /// The file system of the data directory has few free inodes.
    Inodes = '2', "inodes", "Inodes";
    /// A server has less memory than a quorum of the servers, and too little for the stored data.
    SmallServer = 'm', "small-server", "Small server";
    /// No other server answers a server's gossip, so the leader may be unable to fail dead nodes.
    GossipPort = 'i', "gossip-port", "Gossip port";
    /// A server's large packets do not reach another server, although small ones do.
    LargePackets = '7', "large-packets-lost", "Large packets";
    /// The agent's wall clock is far from those of the other agents.
    Clock = '8', "clock", "Wall clock";
    /// A server answers gossip, but not on its server port.
    ServerPort = 'n', "server-port", "Server port";
    /// The agent's node has services that the agent does not have, and that its token cannot read.
    HiddenServices = 'j', "hidden-services", "Leftover services";
    /// The agent's newest protocol is below the floor. Such an agent cannot know that, so its version tag implies this kind.
    OldAgent = 'v', "old-agent", "Old agent";
    /// A remote datacenter has a live server whose newest protocol is below the floor.
    OldDatacenter = 'y', "old-datacenter", "Old datacenter";
    /// A server has a gossip key or a certificate, but still accepts peers without one.
    Unenforced = 'z', "unauthenticated-peers", "Unauthenticated peers";
}

impl Kind {
    /// Returns whether the problem concerns the certificates for connections between agents.
    pub(crate) const fn concerns_peer_tls(self) -> bool {
        matches!(
            self,
            Self::CertificateExpiry
                | Self::CaExpiry
                | Self::CertificateRefused
                | Self::PeerRefused
                | Self::Lockout
                | Self::ServerName
                | Self::AutoEncrypt
                | Self::EnrollAgain
                | Self::Renewal
        )
    }
}

/// A current problem of one agent. The most important conditions sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Condition {
    /// The urgency.
    pub level: Level,
    /// The type.
    pub kind: Kind,
    /// A certificate's expiry in Unix seconds, the name of a datacenter, node or setting, a quota in bytes, addresses that are
    /// separated by spaces, a clock's lead in seconds, or an empty string.
    pub(crate) detail: String,
}

impl Condition {
    pub(crate) const fn new(level: Level, kind: Kind) -> Self {
        Self { level, kind, detail: String::new() }
    }

    /// The detail of [`Kind::DataFiles`] if the server has lost its whole data directory.
    pub(crate) const DISOWNED: &str = "lost";
    /// The detail of [`Kind::DataFiles`] if the disk has no space for the lost files.
    pub(crate) const NO_SPACE: &str = "full";

    /// The prefix of the peer's name in the detail of [`Kind::Lockout`] if that peer refuses the agent.
    pub(super) const REFUSED_BY: char = '<';
    /// The prefix of the peer's name in the detail of [`Kind::Lockout`] if the agent refuses that peer.
    pub(super) const REFUSES: char = '>';

    /// Creates the report of a failed handshake with `peer`.
    pub(crate) fn lockout(fault: Fault, peer: &str) -> Self {
        let prefix = match fault {
            Fault::Refused => Self::REFUSED_BY,
            Fault::Refuses => Self::REFUSES,
        };
        Self { level: Level::Failing, kind: Kind::Lockout, detail: format!("{prefix}{peer}") }
    }

    /// Returns the conditions that a member advertises. Skips the kinds of later releases.
    pub(crate) fn of_tags(tags: &Tags) -> impl Iterator<Item = Self> {
        tags.get(TAG).into_iter().flat_map(|tag| tag.split(',')).filter_map(|item| {
            let mut chars = item.trim_start_matches(FAILING).chars();
            let letter = chars.next()?;
            let kind = Kind::of_letter(letter.to_ascii_lowercase())?;
            let level = Level::failing_if(letter.is_ascii_uppercase() || item.starts_with(FAILING));
            Some(Self { level, kind, detail: chars.collect() })
        })
    }

    fn encode(&self) -> String {
        let letter = self.kind.letter();
        let detail = self.detail.replace(',', "");
        match self.level {
            Level::Failing if letter.is_ascii_digit() => format!("{FAILING}{letter}{detail}"),
            Level::Failing => format!("{}{detail}", letter.to_ascii_uppercase()),
            Level::Warning => format!("{letter}{detail}"),
        }
    }
}

/// Returns whether a member's tags contain a condition of this kind.
pub(crate) fn advertises(tags: &Tags, kind: Kind) -> bool {
    Condition::of_tags(tags).any(|condition| condition.kind == kind)
}

/// Returns whether a member's tags say that its large packets do not reach the node `name`.
pub(crate) fn loses_large_packets_to(tags: &Tags, name: &str) -> bool {
    Condition::of_tags(tags).any(|condition| condition.kind == Kind::LargePackets && condition.detail == name)
}

/// Adds sorted conditions to a member's tags. If space is short, drops details and then conditions, starting with the
/// least important.
pub(crate) fn advertise(conditions: &[Condition], identity: &mut Identity) {
    let mut items: Vec<String> = conditions.iter().map(Condition::encode).collect();
    while !items.is_empty() {
        identity.tags.insert(TAG.to_owned(), items.join(","));
        if identity.check().is_ok() {
            return;
        }
        let detail_start = |item: &str| 1 + usize::from(item.starts_with(FAILING));
        if let Some(item) = items.iter_mut().rfind(|item| item.len() > detail_start(item)) {
            item.truncate(detail_start(item));
        } else {
            items.pop();
        }
        items.dedup();
    }
    identity.tags.remove(TAG);
}
