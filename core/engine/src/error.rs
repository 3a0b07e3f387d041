//! The errors of calls, in Consul's words: clients and Consul itself search responses for them.

use serde::{Deserialize, Serialize};

use crate::duration;
use crate::id::{Index, UuidError};
use crate::time::Duration;

/// The reason why a call failed. The text is for the user; `lictor-http`'s `reply.rs` decides the HTTP status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// No leader was known for [`crate::config::Limits::leader_wait`]. Nothing was done.
    #[error("No cluster leader")]
    NoLeader,
    /// The leader lost its leadership after the write entered its log: the write may still take place or not.
    #[error("leadership lost while committing log")]
    LeadershipLost,
    /// A call was forwarded to the leader and no answer came back: a write may have taken place or not.
    #[error("rpc error: lost contact with the leader; a write may or may not have taken place")]
    LeaderUnreachable,
    /// `?dc=` names a datacenter that this agent does not know.
    #[error("No path to datacenter")]
    NoPathToDatacenter,
    /// `?dc=` names a datacenter of which no server answers. Nothing was done.
    #[error("No path to datacenter {0}: none of its servers responds")]
    DatacenterUnreachable(String),
    /// A write was sent to another datacenter, and no answer came back: it may have taken place or not.
    #[error("rpc error: lost contact with datacenter {0}; a write may or may not have taken place")]
    DatacenterSilent(String),
    /// A value is over the limit.
    #[error("Value exceeds {limit} byte limit")]
    ValueTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// A key is over the limit.
    #[error("Key exceeds {limit} byte limit")]
    KeyTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// `?acquire=` or `?release=` without a session.
    #[error("missing session")]
    MissingSession,
    /// `?acquire=` has something that is no session ID.
    #[error("failed session lookup: index error: UUID must be 36 characters")]
    MalformedSession,
    /// The same for something of the right length.
    #[error("failed session lookup: index error: {0}")]
    BadSessionId(UuidError),
    /// `?acquire=` names a session that does not exist (any more).
    #[error("invalid session \"{0}\"")]
    InvalidSession(String),
    /// A session to be renewed does not exist (any more) (404).
    #[error("Session id '{0}' not found")]
    NoSuchSession(String),
    /// A session has no node name.
    #[error("Must provide Node")]
    MissingSessionNode,
    /// A session has an unknown behavior.
    #[error("Invalid Behavior setting '{0}'")]
    BadBehavior(String),
    /// A session's TTL is no duration.
    #[error("Session TTL '{text}' invalid: {why}")]
    BadSessionTtl {
        /// The client's text.
        text: String,
        /// The reason, in Go's words.
        why: String,
    },
    /// A session's TTL is out of bounds.
    #[error(
        "Invalid Session TTL '{nanos}', must be between [{}={}]", duration::format(*min), duration::format(*max)
    )]
    SessionTtlOutOfBounds {
        /// The TTL in nanoseconds.
        nanos: i64,
        /// The shortest TTL.
        min: Duration,
        /// The longest TTL.
        max: Duration,
    },
    /// A session's node is not in the catalog.
    #[error("Missing node registration")]
    MissingNodeRegistration,
    /// A check is of a service that is not in the catalog.
    #[error("Missing service registration")]
    MissingServiceRegistration,
    /// A check has neither an ID nor a name.
    #[error("Must provide CheckID or Name of the check")]
    UnnamedCheck,
    /// A session has a check that its node does not have.
    #[error("Missing check '{0}' registration")]
    MissingCheckRegistration(String),
    /// A session has a check that is critical.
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
    /// A value in a transaction is over the limit (413).
    #[error("Value for key {key:?} is too large ({size} > {limit} bytes)")]
    TxnValueTooLarge {
        /// The key, as text.
        key: String,
        /// The size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// A prepared query is invalid, or does not exist where the path names one. The text is Consul's (500).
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
    /// The anonymous token cannot be destroyed (403).
    #[error("Permission denied: Cannot delete anonymous token")]
    AnonymousStays,
    /// A token cannot have the name of one of Consul's built-in policies (403).
    #[error("Permission denied: Cannot modify root ACL")]
    RootStays,
    /// The token to copy does not exist (404).
    #[error("Target ACL not found")]
    NoTokenToClone,
    /// A token's type is unknown.
    #[error("Invalid ACL Type")]
    BadTokenKind,
    /// A token's rules do not compile.
    #[error("ACL rule compilation failed: {0}")]
    BadRules(String),
    /// A token is over the limit (413).
    #[error("Token exceeds {limit} byte limit")]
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
    /// A registration or deregistration is over the limit.
    #[error("Registration exceeds {limit} byte limit")]
    RegistrationTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// A limited resource is exhausted; the client should retry later.
    #[error("{}", what.message(*limit))]
    Busy {
        /// The resource.
        what: Busy,
        /// Its limit.
        limit: u64,
    },
    /// The leader's disk has no room for the log. Reads still work.
    #[error("no space left on the disk that holds the raft log: free some space and try again")]
    DiskFull,
    /// The result of a read that was forwarded is larger than a message between servers may be.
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
    /// The last voter cannot be removed: the cluster could never commit anything again.
    #[error("cannot remove the last voting server of the cluster")]
    LastVoter,
    /// The Raft configuration cannot be changed while another change is in progress.
    #[error("another Raft configuration change is in progress: try again later")]
    ChangeUnderWay,
    /// Leadership cannot be transferred: no other server is up to date.
    #[error("cannot find peer to transfer leadership to")]
    NoSuccessor,
    /// A step of a restoration does not follow the previous one: another restoration has started since, or this one was
    /// aborted.
    #[error("the restore was interrupted because another restore started or this one timed out; start it again")]
    RestoreInterrupted,
    /// The data to restore is no image, or is damaged.
    #[error("cannot restore: {0}")]
    MalformedImage(String),
    /// None of the agents to join has answered. Holds one line for each of them.
    #[error("{}", listed(.0))]
    JoinFailed(Vec<String>),
    /// A filter of a user event is no regular expression.
    #[error("Invalid {which} filter: {why}")]
    InvalidEventFilter {
        /// The filter.
        which: EventFilter,
        /// The reason, in Go's words.
        why: String,
    },
    /// A user event has a tag filter but no service filter.
    #[error("Cannot provide tag filter without service filter")]
    TagFilterAlone,
    /// A user event does not fit into a datagram.
    #[error("user event exceeds limit of {limit} bytes")]
    EventTooLarge {
        /// The maximum encoded size of name, filters and payload together, in bytes.
        limit: usize,
    },
    /// An agent that leaves the pool joins nobody and fires no events.
    #[error("this agent is leaving the gossip pool")]
    Leaving,
    /// Only servers join the WAN pool.
    #[error("Must be a server to join WAN cluster")]
    NotAServer,
    /// The WAN pool is off.
    #[error("the WAN pool is disabled on this server: ports.serf_wan is -1")]
    NoWan,
    /// The definition of a service or check is invalid. The text is Consul's (400).
    #[error("{0}")]
    BadDefinition(String),
    /// The service of a check is not registered with this agent (500).
    #[error("ServiceID {0:?} does not exist")]
    NoSuchService(String),
    /// The reported status of a TTL check is unknown (400).
    #[error("Invalid check status: '{0}'")]
    BadCheckStatus(String),
    /// The check is not registered with this agent, or has no TTL (500).
    #[error("CheckID {0:?} does not have associated TTL")]
    NoTtl(String),
    /// The service for maintenance is not registered with this agent (404).
    #[error("No service registered with ID {0:?}")]
    ServiceNotRegistered(String),
    /// A request for maintenance of a service lacks the service's ID (400).
    #[error("Missing service ID")]
    NoServiceNamed,
    /// A deregistration of a service lacks its ID (500).
    #[error("ServiceID missing")]
    MissingServiceId,
    /// A deregistration of a check lacks its ID (500).
    #[error("CheckID missing")]
    MissingCheckId,
    /// This agent holds no replicated state and knows no server that does.
    #[error("No known Consul servers")]
    NoServers,
    /// The whole state was requested from an agent that holds none of it, or that of another datacenter. A server there does.
    #[error("this agent does not store the requested state: send the request to a server that does, such as {0}")]
    NoStateHere(std::net::IpAddr),
    /// The leader does not keep the copy of which a piece was requested (any more).
    #[error("the server that created this snapshot has discarded it: save the snapshot again")]
    SnapshotGone,
    /// The agent did not complete the operation in time.
    #[error("the operation timed out: check the agent's log and try again")]
    NoAnswer,
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
    /// The output of the job is not collected on this agent (any more) (404).
    #[error("this agent is not collecting the output of this job")]
    NotCollected,
    /// A client wants a server's own service to go.
    #[error("Deregistering the consul service is not allowed")]
    ProtectedService,
    /// The request needs a version of the protocol that is not in force yet. Holds what keeps it back, one text for each server (503).
    #[error("this request requires all servers to be upgraded first: {}", behind.join(", "))]
    NotYet {
        /// The servers that hold it back.
        behind: Vec<String>,
    },
    /// A request contradicts itself or what is stored. The text is Consul's (500).
    #[error("{0}")]
    Invalid(String),
    /// The token or policy that a request is about does not exist (403).
    #[error("ACL not found")]
    NoSuchAclRecord,
    /// There is a management token, or there has been one (403).
    #[error("Permission denied: ACL bootstrap no longer allowed (reset index: {reset_index})")]
    Bootstrapped {
        /// What an operator writes into a file of the leader to allow it again.
        reset_index: Index,
    },
    /// [`PermissionDenied`](Self::PermissionDenied) with the missing rule (403). Clients get it where the `acl` object
    /// configures access control.
    #[error("Permission denied: {token} lacks {rule}")]
    Lacks {
        /// The token, in words without its secret.
        token: String,
        /// The rule that would allow the request.
        rule: String,
    },
    /// The leader cannot commit entries. Reads still work.
    #[error("{cause}{}", if *is_in_log { "; the write may still be committed later" } else { "" })]
    CannotCommit {
        /// The cause.
        cause: CommitFailure,
        /// Whether the write has entered the leader's log. Otherwise nothing was done.
        is_in_log: bool,
    },
    /// A login or logout is not permitted. The text begins with Consul's words (403).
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
}

/// The class of an [`Error::History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Problem {
    /// The request is invalid, or names an index that does not exist yet (400).
    Invalid,
    /// No prefix with history contains the scope (409).
    NotEnabled,
    /// The retained history does not cover the index (410).
    NotCovered,
    /// The rollback or the result exceeds a limit (413).
    TooLarge,
}

impl Problem {
    /// Returns an error of this class.
    #[must_use]
    pub fn error(self, text: impl Into<String>) -> Error {
        Error::History { problem: self, text: text.into() }
    }
}

/// The reason why a leader cannot commit entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CommitFailure {
    /// These servers have no disk space for the log, and the others are no quorum.
    #[error("no space left on the disk that holds the raft log of {}: free some space and try again", .0.join(", "))]
    NoSpace(Vec<String>),
    /// These servers have not stored the pending entries for seconds, and the others are no quorum.
    #[error(
        "the leader cannot commit: the raft log of {} is not advancing; check the disks and the network",
        .0.join(", ")
    )]
    Stalled(Vec<String>),
}

impl Error {
    /// Returns whether the token exists but lacks a rule: [`PermissionDenied`](Self::PermissionDenied) or [`Lacks`](Self::Lacks).
    #[must_use]
    pub const fn is_permission_denied(&self) -> bool {
        matches!(self, Self::PermissionDenied | Self::Lacks { .. })
    }

    /// Returns whether a write that has failed with this error may still have taken place, or may take place later.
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

    /// Returns the error without the missing rule of [`Lacks`](Self::Lacks).
    pub(crate) fn without_cause(self) -> Self {
        if let Self::Lacks { .. } = self { Self::PermissionDenied } else { self }
    }
}

/// Joins several errors into one text, as Consul lists them.
fn listed(errors: &[String]) -> String {
    let mut text = format!("{} error(s) occurred:\n", errors.len());
    errors.iter().for_each(|error| text.extend(["\n* ", error]));
    text
}

/// A filter of a user event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventFilter {
    /// The filter of node names.
    Node,
    /// The filter of service names.
    Service,
    /// The filter of service tags.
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
    /// Unanswered calls, without blocked queries.
    OpenCalls,
    /// Blocked queries.
    BlockedQueries,
    /// Bytes of entries that are proposed and not committed yet.
    UncommittedBytes,
    /// Agents to join.
    Joins,
    /// Services registered with one agent.
    Services,
    /// Checks registered with one agent.
    Checks,
    /// Jobs whose output is collected on one agent.
    Inboxes,
    /// Operations on the gossip encryption keys.
    KeyOperations,
    /// Snapshots that other agents read.
    Snapshots,
    /// The rate of requests from a client agent to the servers. For all rates, the error's limit is the burst size.
    ClientRate,
    /// The rate of requests to one server. Another server may accept the request.
    ServerRate,
    /// The rate of writes to the leader.
    LeaderRate,
    /// Signature checks of logins, per second.
    Logins,
}

impl Busy {
    /// Returns the text of the error. The texts for rates are Consul's.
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

/// What names no session is refused where sessions are looked up.
impl From<UuidError> for Error {
    fn from(why: UuidError) -> Self {
        match why {
            UuidError::Length => Self::MalformedSession,
            why => Self::BadSessionId(why),
        }
    }
}
