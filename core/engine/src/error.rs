//! The errors that calls return. Messages use Consul's wording where it exists, because clients and Consul itself match
//! on the text.

pub(crate) mod enrollment;

use serde::{Deserialize, Serialize};

use crate::duration;
use crate::id::{Index, UuidError};
use crate::time::Duration;

/// The reason why a call failed. The message is meant for the user. `response.rs` in `lictor-api` chooses the HTTP
/// status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// No leader became known within [`crate::config::Limits::leader_wait`]. The call had no effect.
    #[error("No cluster leader")]
    NoLeader,
    /// The leader lost its leadership after appending the write to its log. The write may or may not take effect.
    #[error("leadership lost while committing log")]
    LeadershipLost,
    /// A call was forwarded to the leader, but no response arrived. A write may or may not have taken effect.
    #[error("rpc error: lost contact with the leader; a write may or may not have taken place")]
    LeaderUnreachable,
    /// `?dc=` names a datacenter that this agent does not know.
    #[error("No path to datacenter")]
    NoPathToDatacenter,
    /// `?dc=` names a datacenter whose servers do not respond. The call had no effect.
    #[error("No path to datacenter {0}: none of its servers responds")]
    DatacenterUnreachable(String),
    /// A write was sent to another datacenter, but no response arrived. The write may or may not have taken effect.
    #[error("rpc error: lost contact with datacenter {0}; a write may or may not have taken place")]
    DatacenterSilent(String),
    /// A value exceeds the size limit.
    #[error("Value exceeds {limit} byte limit")]
    ValueTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// A key exceeds the size limit.
    #[error("Key exceeds {limit} byte limit")]
    KeyTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// `?acquire=` or `?release=` was given without a session.
    #[error("missing session")]
    MissingSession,
    /// A session ID has the wrong length.
    #[error("failed session lookup: index error: UUID must be 36 characters")]
    MalformedSession,
    /// A session ID has the right length but is not a valid UUID.
    #[error("failed session lookup: index error: {0}")]
    BadSessionId(UuidError),
    /// `?acquire=` names a session that does not exist or has ended.
    #[error("invalid session \"{0}\"")]
    InvalidSession(String),
    /// The session to renew does not exist or has ended (404).
    #[error("Session id '{0}' not found")]
    NoSuchSession(String),
    /// A session has no node name.
    #[error("Must provide Node")]
    MissingSessionNode,
    /// A session has an unknown behavior.
    #[error("Invalid Behavior setting '{0}'")]
    BadBehavior(String),
    /// A session's TTL is not a valid duration.
    #[error("Session TTL '{text}' invalid: {why}")]
    BadSessionTtl {
        /// The TTL as the client sent it.
        text: String,
        /// The parse error, worded as in Go.
        why: String,
    },
    /// A session's TTL is out of bounds.
    #[error(
        "Invalid Session TTL '{nanos}', must be between [{}={}]", duration::format(*min), duration::format(*max)
    )]
    SessionTtlOutOfBounds {
        /// The TTL in nanoseconds.
        nanos: i64,
        /// The minimum TTL.
        min: Duration,
        /// The maximum TTL.
        max: Duration,
    },
    /// A session's node is not in the catalog.
    #[error("Missing node registration")]
    MissingNodeRegistration,
    /// A check belongs to a service that is not in the catalog.
    #[error("Missing service registration")]
    MissingServiceRegistration,
    /// A check has neither an ID nor a name.
    #[error("Must provide CheckID or Name of the check")]
    UnnamedCheck,
    /// A session refers to a check that is not registered on its node.
    #[error("Missing check '{0}' registration")]
    MissingCheckRegistration(String),
    /// A session refers to a check that is critical.
    #[error("Check '{0}' is in critical state")]
    CriticalCheck(String),
    /// A transaction has too many operations (413).
    #[error("Transaction contains too many operations ({count} > {limit})")]
    TxnTooLong {
        /// The number of operations.
        count: usize,
        /// The limit.
        limit: usize,
    },
    /// A transaction is too large (413).
    #[error("Transaction exceeds {limit} byte limit")]
    TxnTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// A value in a transaction exceeds the size limit (413).
    #[error("Value for key {key:?} is too large ({size} > {limit} bytes)")]
    TxnValueTooLarge {
        /// The key, as text.
        key: String,
        /// The size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// A prepared query is invalid, or the URL path names a query that does not exist. The message matches Consul's
    /// (500).
    #[error("{0}")]
    BadQuery(String),
    /// The prepared query does not exist (404).
    #[error("Query not found")]
    NoSuchQuery,
    /// The token does not allow the operation (403).
    #[error("Permission denied")]
    PermissionDenied,
    /// The token does not exist (403).
    #[error("ACL not found")]
    UnknownToken,
    /// The token is the name of one of Consul's built-in policies (403).
    #[error("Cannot resolve root ACL")]
    RootToken,
    /// Access control is disabled (401).
    #[error("ACL support disabled")]
    AclDisabled,
    /// The request tried to destroy the anonymous token, which is not allowed (403).
    #[error("Permission denied: Cannot delete anonymous token")]
    AnonymousStays,
    /// A token cannot have the name of one of Consul's built-in policies (403).
    #[error("Permission denied: Cannot modify root ACL")]
    RootStays,
    /// The token to clone does not exist (404).
    #[error("Target ACL not found")]
    NoTokenToClone,
    /// A token's type is unknown.
    #[error("Invalid ACL Type")]
    BadTokenKind,
    /// A token's rules do not compile.
    #[error("ACL rule compilation failed: {0}")]
    BadRules(String),
    /// A token, policy, role, auth method or binding rule exceeds the size limit (413).
    #[error("ACL record exceeds {limit} byte limit: shorten its rules, description or configuration")]
    TokenTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// A registration lacks the node's name or address.
    #[error("Must provide node and address")]
    MissingNodeOrAddress,
    /// A service has an ID but no name.
    #[error("Must provide service name with ID")]
    MissingServiceName,
    /// A deregistration lacks the node's name.
    #[error("Must provide node")]
    MissingNode,
    /// A registration or deregistration exceeds the size limit.
    #[error("Registration exceeds {limit} byte limit")]
    RegistrationTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// A limited resource is exhausted. The client should retry later.
    #[error("{}", what.message(*limit))]
    Busy {
        /// The resource.
        what: Busy,
        /// The resource's limit.
        limit: u64,
    },
    /// The leader's disk has no space for the log. Reads still work.
    #[error("no space left on the disk that holds the data directory: free some space and try again")]
    DiskFull,
    /// The result of a forwarded read exceeds the maximum size of a message between servers.
    #[error(
        "a response of {size} bytes is too large to forward between servers: query the leader directly, or request \
         less data"
    )]
    AnswerTooLarge {
        /// The approximate size in bytes.
        size: usize,
    },
    /// The server to remove is not in the Raft configuration.
    #[error("address \"{0}\" was not found in the Raft configuration")]
    NoSuchPeerAddress(String),
    /// The server to remove, named by its ID, is not in the Raft configuration.
    #[error("id \"{0}\" was not found in the Raft configuration")]
    NoSuchPeerId(String),
    /// The address belongs to another server.
    #[error("address \"{0}\" belongs to another server in the Raft configuration")]
    AddressTaken(String),
    /// The last voter cannot be removed, because the cluster could never commit anything again.
    #[error("cannot remove the last voting server of the cluster")]
    LastVoter,
    /// The Raft configuration cannot be changed while another change is in progress.
    #[error("another Raft configuration change is in progress: try again later")]
    ChangeUnderWay,
    /// Leadership cannot be transferred, because no other server is up to date.
    #[error("cannot find peer to transfer leadership to")]
    NoSuccessor,
    /// A restore step is out of sequence, because another restore has started or this restore was aborted.
    #[error("the snapshot restore timed out or was interrupted by another restore: try again")]
    RestoreInterrupted,
    /// The data to restore is not a snapshot image, or is corrupt.
    #[error("cannot restore: {0}")]
    MalformedImage(String),
    /// No agent responded to the join attempt. Contains one error line per agent.
    #[error("{}", listed(.0))]
    JoinFailed(Vec<String>),
    /// A filter of a user event is not a valid regular expression.
    #[error("Invalid {which} filter: {why}")]
    InvalidEventFilter {
        /// The invalid filter.
        which: EventFilter,
        /// The parse error, worded as in Go.
        why: String,
    },
    /// A user event has a tag filter but no service filter.
    #[error("Cannot provide tag filter without service filter")]
    TagFilterAlone,
    /// A user event does not fit into a datagram.
    #[error("user event exceeds limit of {limit} bytes")]
    EventTooLarge {
        /// The size limit of a user event, in bytes. It covers the encoded name, filters and payload together.
        limit: usize,
    },
    /// The agent is leaving the gossip pool, so it cannot join other agents or fire events.
    #[error("this agent is leaving the gossip pool")]
    Leaving,
    /// A client agent was asked to join the WAN pool, which only servers can do.
    #[error("Must be a server to join WAN cluster")]
    NotAServer,
    /// The WAN pool is disabled.
    #[error("the WAN pool is disabled on this server: ports.serf_wan is -1")]
    NoWan,
    /// The definition of a service or check is invalid. The message matches Consul's (400).
    #[error("{0}")]
    BadDefinition(String),
    /// A check belongs to a service that is not registered with this agent (500).
    #[error("ServiceID {0:?} does not exist")]
    NoSuchService(String),
    /// The status reported for a TTL check is invalid (400).
    #[error("Invalid check status: '{0}'")]
    BadCheckStatus(String),
    /// The check is not registered with this agent, or has no TTL (500).
    #[error("CheckID {0:?} does not have associated TTL")]
    NoTtl(String),
    /// A maintenance request names a service that is not registered with this agent (404).
    #[error("No service registered with ID {0:?}")]
    ServiceNotRegistered(String),
    /// A service maintenance request has no service ID (400).
    #[error("Missing service ID")]
    NoServiceNamed,
    /// A service deregistration has no service ID (500).
    #[error("ServiceID missing")]
    MissingServiceId,
    /// A check deregistration has no check ID (500).
    #[error("CheckID missing")]
    MissingCheckId,
    /// This agent holds no replicated state and knows no server to forward the call to.
    #[error("No known Consul servers")]
    NoServers,
    /// This agent does not store the requested state. Either it is a client agent, or the request is for another
    /// datacenter. The field holds the address of a server that stores the state.
    #[error("this agent is not a server of the requested datacenter: send the request to a server, such as {0}")]
    NoStateHere(std::net::IpAddr),
    /// The request asked for a snapshot chunk, but the leader no longer holds that snapshot.
    #[error(
        "the snapshot download was interrupted because the server no longer has the snapshot: start a new download"
    )]
    SnapshotGone,
    /// The agent did not complete the operation in time.
    #[error("the operation timed out: check the agent's log and try again")]
    NoAnswer,
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
    /// This agent is not collecting the job's output, or has stopped collecting it (404).
    #[error("this agent does not know the exec job, or has stopped collecting the job's output")]
    NotCollected,
    /// A client tried to deregister the built-in `consul` service.
    #[error("Deregistering the consul service is not allowed")]
    ProtectedService,
    /// The request needs a protocol version that is not active yet (503).
    #[error("this request requires all servers to be upgraded first: {}", behind.join(", "))]
    NotYet {
        /// A description of each server that prevents the upgrade.
        behind: Vec<String>,
    },
    /// A request is inconsistent, or conflicts with the stored data (500). The message is the same as in Consul.
    #[error("{0}")]
    Invalid(String),
    /// The token or policy that a request refers to does not exist (403).
    #[error("ACL not found")]
    NoSuchAclRecord,
    /// ACLs cannot be bootstrapped, because a management token already exists or existed earlier (403).
    #[error("Permission denied: ACL bootstrap no longer allowed (reset index: {reset_index})")]
    Bootstrapped {
        /// The reset index. To allow another bootstrap, an operator must write this index to the leader's reset file.
        reset_index: Index,
    },
    /// Like [`PermissionDenied`](Self::PermissionDenied), but names the missing rule (403). Clients get this error if
    /// access control is configured through the `acl` object.
    #[error("Permission denied: {token} lacks {rule}")]
    Lacks {
        /// A description of the token. The description does not include the token's secret.
        token: String,
        /// The rule that would allow the request.
        rule: String,
    },
    /// The leader cannot commit this write. Reads still work, unless the leader has committed nothing since its election.
    #[error("{cause}{}", if *is_in_log { "; the write may still be committed later" } else { "" })]
    CannotCommit {
        /// The cause.
        cause: CommitFailure,
        /// Whether the write was appended to the leader's log. If not, the call had no effect.
        is_in_log: bool,
    },
    /// A login or logout was denied. The message starts with Consul's wording (403).
    #[error("{0}")]
    LoginDenied(String),
    /// An operation on key history failed.
    #[error("{text}")]
    History {
        /// The class of the error, which determines the HTTP status.
        problem: Problem,
        /// The message.
        text: String,
    },
    /// An operation on enrollment was refused.
    #[error("{0}")]
    Enrollment(enrollment::Refusal),
}

/// The class of an [`Error::History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Problem {
    /// The request is invalid, or names an index that does not exist yet (400).
    Invalid,
    /// The requested keys are not under a prefix that has history enabled (409).
    NotEnabled,
    /// The retained history does not cover the index (410).
    NotCovered,
    /// The rollback, the deletion or the result exceeds a limit (413).
    TooLarge,
}

impl Problem {
    /// Returns an error of this class.
    #[must_use]
    pub fn error(self, text: impl Into<String>) -> Error {
        Error::History { problem: self, text: text.into() }
    }
}

/// The reason why a write cannot be stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CommitFailure {
    /// These servers have no disk space for the log, and the remaining servers do not form a quorum.
    #[error("no space left on the disk that holds the raft log of {}: free some space and try again", .0.join(", "))]
    NoSpace(Vec<String>),
    /// The leader cannot commit, because the listed servers have not persisted the pending entries for several seconds.
    /// The other servers are too few to form a quorum.
    #[error(
        "the leader cannot commit: the raft log of {} is not advancing; check the disks and the network",
        .0.join(", ")
    )]
    Stalled(Vec<String>),
    /// The write would grow the stored data beyond its quota. Writes that do not grow the data still commit.
    #[error(
        "storage quota exceeded: the servers store {stored} bytes, and this write does not fit into the quota of {quota} \
         bytes; delete or purge data (`lictor operator storage` shows the largest), give the servers more memory, or \
         raise limits.storage_quota_bytes"
    )]
    #[non_exhaustive]
    OverQuota {
        /// The quota in bytes.
        quota: u64,
        /// The size of the stored data in bytes, including uncommitted writes.
        stored: u64,
    },
    /// The snapshot to restore does not fit into the quota for stored data.
    #[error(
        "storage quota exceeded: the snapshot was not restored, because it does not fit into the quota of {quota} bytes, \
         or into memory beside the current data; give the servers more memory, raise limits.storage_quota_bytes, or \
         restore with -force"
    )]
    #[non_exhaustive]
    RestoreOverQuota {
        /// The quota in bytes.
        quota: u64,
    },
    /// The snapshot to restore does not fit into the servers' memory beside the current data.
    #[error(
        "storage quota exceeded: the snapshot was not restored, because it does not fit beside the current data into the \
         servers' memory of {memory_limit} bytes; give the servers more memory, restore into an empty cluster, or \
         restore with -force and risk that the servers run out of memory"
    )]
    #[non_exhaustive]
    RestoreOverMemory {
        /// The memory limit of a quorum of the servers in bytes.
        memory_limit: u64,
    },
    /// A service or check does not fit into the memory of the agent with which it was to be registered.
    #[error(
        "too many services and checks on this agent: they would need {needed} bytes of memory, and the limit is {limit} \
         bytes; deregister or shrink some, end blocking queries, or give the agent more memory"
    )]
    #[non_exhaustive]
    AgentFull {
        /// The memory that is available for registrations, in bytes.
        limit: u64,
        /// The memory that the registrations would need, in bytes.
        needed: u64,
    },
}

impl Error {
    /// Returns whether a rate limit has rejected the request.
    #[must_use]
    pub const fn is_rate_limit(&self) -> bool {
        matches!(self, Self::Busy { what: Busy::ClientRate | Busy::ServerRate | Busy::LeaderRate, .. })
    }

    /// Returns whether the [quota](crate::api::storage::Quota) for stored data has refused the write. Such a write had no
    /// effect, and a retry fails until the data shrinks.
    #[must_use]
    pub const fn is_over_quota(&self) -> bool {
        matches!(
            self,
            Self::CannotCommit {
                cause: CommitFailure::OverQuota { .. }
                    | CommitFailure::RestoreOverQuota { .. }
                    | CommitFailure::RestoreOverMemory { .. },
                ..
            }
        )
    }

    /// Returns whether the token exists but lacks a permission. This is true for
    /// [`PermissionDenied`](Self::PermissionDenied) and [`Lacks`](Self::Lacks).
    #[must_use]
    pub const fn is_permission_denied(&self) -> bool {
        matches!(self, Self::PermissionDenied | Self::Lacks { .. })
    }

    /// Returns whether this error leaves the outcome of a write unknown. Such a write may have taken effect, or may
    /// take effect later.
    #[must_use]
    pub const fn is_outcome_unknown(&self) -> bool {
        matches!(
            self,
            Self::LeadershipLost
                | Self::LeaderUnreachable
                | Self::DatacenterSilent(_)
                | Self::CannotCommit { is_in_log: true, .. }
        )
    }

    /// Converts [`Lacks`](Self::Lacks) into a plain `PermissionDenied`, and returns other errors unchanged.
    pub(crate) fn without_cause(self) -> Self {
        if let Self::Lacks { .. } = self { Self::PermissionDenied } else { self }
    }
}

/// Joins several errors into one message, in Consul's format.
fn listed(errors: &[String]) -> String {
    format!("{} error(s) occurred:\n\n* {}", errors.len(), abridge_errors(errors, "\n* ", "\n"))
}

/// The maximum number of a join's errors in one message.
const MAX_LISTED_ERRORS: usize = 5;

/// Concatenates the errors of a join. A long list shows one error for each cause, and then `before_count` and the number
/// of other errors. The one address that fails differently from the rest is usually the one that matters.
pub(crate) fn abridge_errors(errors: &[String], separator: &str, before_count: &str) -> String {
    if errors.len() <= MAX_LISTED_ERRORS {
        return errors.join(separator);
    }

    let mut causes = std::collections::BTreeSet::new();
    let distinct = errors.iter().map(String::as_str).filter(|error| causes.insert(error.rsplit(": ").next()));
    let shown: Vec<_> = distinct.take(MAX_LISTED_ERRORS).collect();
    format!("{}{before_count}and {} more", shown.join(separator), errors.len() - shown.len())
}

/// A filter of a user event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventFilter {
    /// The filter on node names.
    Node,
    /// The filter on service names.
    Service,
    /// The filter on service tags.
    Tag,
}

impl std::fmt::Display for EventFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Node => "node",
            Self::Service => "service",
            Self::Tag => "tag",
        })
    }
}

/// A resource with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Busy {
    /// Unanswered calls, excluding blocked queries.
    OpenCalls,
    /// Blocked queries.
    BlockedQueries,
    /// The total size of the entries that are proposed but not yet committed.
    UncommittedBytes,
    /// Agents to join.
    Joins,
    /// Services registered with one agent.
    Services,
    /// Checks registered with one agent.
    Checks,
    /// The buffers in which this agent collects the output of remote execution jobs, one per job.
    Inboxes,
    /// Operations on the gossip encryption keys.
    KeyOperations,
    /// Snapshots that other agents are downloading.
    Snapshots,
    /// The rate limit on a client agent's requests to the servers. As with every rate limit, the error's `limit` field
    /// holds the burst size.
    ClientRate,
    /// One server's limit on the request rate. Another server may still accept the request.
    ServerRate,
    /// The rate of writes to the leader.
    LeaderRate,
    /// The rate of signature verifications for logins.
    Logins,
}

impl Busy {
    /// Returns the error message. The messages for request rates match Consul's.
    fn message(self, limit: u64) -> String {
        match self {
            Self::ClientRate => "RPC rate limit exceeded".to_owned(),
            Self::ServerRate => "rate limit exceeded, try again later or against a different server".to_owned(),
            Self::LeaderRate => {
                "rate limit exceeded for operation that can only be performed by the leader, try again later".to_owned()
            }
            _ => format!("too many {self}: the limit of {limit} is reached, try again later"),
        }
    }
}

impl std::fmt::Display for Busy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::OpenCalls => "open calls",
            Self::BlockedQueries => "blocked queries",
            Self::UncommittedBytes => "uncommitted bytes",
            Self::Joins => "agents to join",
            Self::Services => "services on this agent",
            Self::Checks => "checks on this agent",
            Self::Inboxes => "jobs collecting output on this agent",
            Self::KeyOperations => "gossip keyring operations",
            Self::Snapshots => "snapshot downloads by other agents",
            Self::ClientRate | Self::ServerRate | Self::LeaderRate => "requests per second",
            Self::Logins => "logins per second",
        })
    }
}

/// Converts a session ID's parse error into the error for a failed session lookup.
impl From<UuidError> for Error {
    fn from(why: UuidError) -> Self {
        match why {
            UuidError::Length => Self::MalformedSession,
            why => Self::BadSessionId(why),
        }
    }
}
