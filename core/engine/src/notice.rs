//! Notices of an agent for whoever observes it: operators, tests, checkers. They require no action, and their texts are
//! for people.

use std::net::{IpAddr, SocketAddr};

use uuid::Uuid;

use crate::disk::file::FileName;
use crate::error::CommitFailure;
use crate::gossip;
use crate::id::{Index, PeerId};
use crate::peers::wire::Malformed;
use crate::protocol::Protocol;
use crate::raft;
use crate::services::exec;
use crate::services::registrations;
use crate::time::Duration;

/// A notice of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// An event of Raft.
    Raft(raft::Event),
    /// An event of the gossip pool.
    Pool(PoolEvent),
    /// An event of the pool of all datacenters' servers.
    Wan(PoolEvent),
    /// The agent has left the pool for good: the owner stops it ([`Notice::is_fatal`]).
    Left,
    /// An event of snapshots.
    Snapshot(SnapshotEvent),
    /// An event of the cluster's servers.
    Servers(ServerEvent),
    /// An event of this agent's services and checks.
    Local(registrations::RegistrationEvent),
    /// An event of remote execution.
    Exec(exec::JobEvent),
    /// The members of the Raft configuration were replaced with those that the operator listed in `raft/peers.json`,
    /// which was removed.
    PeersRecovered,
    /// A user event has arrived that concerns this agent.
    UserEvent {
        /// The event's name.
        name: String,
        /// Its ID.
        id: Uuid,
    },
    /// An invalid message was dropped.
    Dropped {
        /// The sender's address, if known.
        from: Option<SocketAddr>,
        /// The reason why it is invalid.
        reason: Malformed,
    },
    /// A token allows nothing, as its rules cannot be read: another version of the program took them for valid.
    UselessToken {
        /// The token's name. Its ID is a secret.
        name: String,
        /// The index of its last change.
        index: Index,
        /// The reason why its rules are unreadable.
        reason: String,
    },
    /// The leader cannot fetch the keys of an auth method. Consecutive failures are reported once.
    KeyFetchFailed {
        /// The URL, without credentials.
        url: String,
        /// The reason for the failure.
        reason: String,
    },
    /// A client's call was refused.
    Denied {
        /// Its token, in words without the secret.
        token: String,
        /// The rule that would have allowed it.
        rule: String,
    },
    /// Everything is denied by default, and no token may make others.
    NoManagementToken {
        /// What an operator must name to bootstrap access control; 0 if it needs nothing.
        reset_index: Index,
    },
    /// The disk has no room for the log: writes are refused until it has.
    DiskFull,
    /// The disk has room for the log again.
    DiskHasRoom {
        /// How long writes were refused.
        after: Duration,
    },
}

impl Notice {
    /// Returns whether the agent stops with this notice: the owner carries out the remaining outputs, then stops it.
    #[must_use]
    pub const fn is_fatal(&self) -> bool {
        matches!(
            self,
            Self::Left
                | Self::Pool(PoolEvent::NameLost { .. } | PoolEvent::IdLost { .. } | PoolEvent::GaveUp { .. })
                | Self::Wan(PoolEvent::GaveUp { .. })
        )
    }
}

/// An event in the life of snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotEvent {
    /// This agent's own snapshot is on the disk, and the log before it can be compacted.
    Taken {
        /// The last log entry in the snapshot.
        position: raft::Position,
        /// The size on disk in bytes.
        bytes: u64,
    },
    /// A snapshot is being sent to a follower that lacks compacted entries.
    Sending {
        /// The follower.
        to: PeerId,
        /// The last log entry in the snapshot.
        position: raft::Position,
    },
    /// A leader's snapshot has replaced this agent's log and store.
    Installed {
        /// The leader.
        from: PeerId,
        /// The last log entry in the snapshot.
        position: raft::Position,
        /// The size on disk in bytes.
        bytes: u64,
    },
    /// A leader sent a snapshot that this program cannot read.
    Refused {
        /// The leader.
        from: PeerId,
        /// The reason why it is unreadable.
        reason: String,
    },
    /// The disk has no room for a snapshot; the agent retries later.
    NoRoom,
}

/// An event among the servers of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServerEvent {
    /// This agent has bootstrapped a cluster.
    #[error("bootstrapped a cluster of {members} servers")]
    Bootstrapped {
        /// The number of initial members.
        members: usize,
    },
    /// Another server leads.
    #[error("New leader elected: {name}")]
    NewLeader {
        /// The leader's node name.
        name: String,
    },
    /// No cluster is bootstrapped before there are as many servers as expected.
    #[error("found {found} of {expects} servers; waiting for {} more: {names}", *expects as usize - found)]
    WaitingForOthers {
        /// The number of servers that are there, this one included.
        found: usize,
        /// The number that this agent expects.
        expects: u32,
        /// The names of those that are there.
        names: String,
    },
    /// No cluster is bootstrapped, as a server bootstraps one alone.
    #[error("not bootstrapping a cluster: {name} has -bootstrap set and bootstraps a cluster by itself")]
    BootstrapsAlone {
        /// The server's name.
        name: String,
    },
    /// No cluster is bootstrapped, as servers disagree on the expected number.
    #[error(
        "not bootstrapping a cluster: {name} expects {expects} servers, but this agent expects {we}; set the same \
        -bootstrap-expect on all servers"
    )]
    ExpectMismatch {
        /// The other server's name.
        name: String,
        /// The number that the other server expects; 0 if it does not wait for others.
        expects: u32,
        /// The number that this agent expects.
        we: u32,
    },
    /// No cluster is bootstrapped, as there is one: it will add this agent.
    #[error("not bootstrapping a cluster: {name} is or was already part of a cluster")]
    AlreadyInCluster {
        /// The name of a server that belongs to it.
        name: String,
    },
    /// A version of the protocol is in force.
    #[error("protocol version {version} is now active: earlier releases can no longer read this server's data")]
    InForce {
        /// The version.
        version: Protocol,
    },
    /// The build of a server is too old for the cluster.
    #[error(
        "server {name} cannot participate in the cluster: it supports protocol version {knows}, but the active version \
         is {needed}; upgrade it"
    )]
    TooOld {
        /// The server's name.
        name: String,
        /// The newest version that it knows.
        knows: Protocol,
        /// The version that it must know.
        needed: Protocol,
    },
    /// No cluster is bootstrapped before a failed server returns or is forced to leave (`force-leave`).
    #[error(
        "not bootstrapping a cluster while server {name} is marked as failed: that server may already be part of \
        a cluster"
    )]
    WaitingForFailed {
        /// The failed server's name.
        name: String,
    },
    /// This server leads, but its disk is full, hangs or is too slow: another one is asked to lead.
    #[error("this server's disk is full, stalled or too slow: transferring leadership to server {to}")]
    HandsOver {
        /// The other server.
        to: PeerId,
    },
    /// Autopilot has given a server a vote.
    #[error("promoted {name} ({address}) to voter: it has been healthy for long enough")]
    Promoted {
        /// The server's name.
        name: String,
        /// Its address.
        address: SocketAddr,
    },
    /// Autopilot has removed a dead server from the cluster.
    #[error("removed {name} ({address}) from the cluster: it has not responded for {}s and is no longer \
        needed", silent_for.as_secs())]
    RemovedDead {
        /// The server's name.
        name: String,
        /// Its address.
        address: SocketAddr,
        /// The time since this leader last heard it, or was elected.
        silent_for: Duration,
    },
    /// A server is not added to the cluster, as both it and another one bootstrap alone.
    #[error("not adding {name} to the cluster: more than one server has -bootstrap set; set it on one server only")]
    SecondBootstrap {
        /// The server's name.
        name: String,
    },
    /// An attempt to replicate the primary datacenter's tokens has failed, and will be repeated.
    #[error("acl: token replication from {primary} failed: {reason}")]
    ReplicationFailed {
        /// The primary datacenter.
        primary: String,
        /// The cause.
        reason: String,
        /// Whether the same cause was reported within the last minute. Such a failure is counted, but need not be logged.
        is_repeated: bool,
    },
    /// Token replication has caught up after a failure.
    #[error("acl: token replication from {primary} is up to date")]
    ReplicationResumed {
        /// The primary datacenter.
        primary: String,
    },
    /// The leader has created the configured management token in a cluster that has had tokens before.
    #[error(
        "acl: created the missing management token configured in acl.tokens.initial_management (acl_master_token); to \
         delete it permanently, also remove that setting from all servers"
    )]
    InitialTokenCreated,
    /// This server leads and cannot commit entries.
    #[error("writes are failing, but reads still work: {cause}")]
    CannotCommit {
        /// The cause.
        cause: CommitFailure,
    },
    /// This server commits entries again.
    #[error("the cluster is committing writes again")]
    CommitsAgain,
    /// A follower needs a snapshot although it has not caught up from the last one.
    #[error(
        "server {name} needs another snapshot before it has caught up from the previous one: its network or disk may \
         be too slow for the write rate"
    )]
    SnapshotRepeated {
        /// The follower's name.
        name: String,
    },
}

/// An event in the gossip pool.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolEvent {
    /// A member has joined, or is back.
    #[error("{name} at {address} has joined")]
    Joined {
        /// The member's name.
        name: String,
        /// The member's gossip address.
        address: SocketAddr,
    },
    /// A member has new tags or another address.
    #[error("{name} at {address} has changed its tags or address")]
    Updated {
        /// The member's name.
        name: String,
        /// The member's gossip address.
        address: SocketAddr,
    },
    /// A member does not answer any more and has not announced that it leaves.
    #[error("{name} at {address} has failed")]
    Failed {
        /// The member's name.
        name: String,
        /// The member's last gossip address.
        address: SocketAddr,
    },
    /// A member left on purpose, or was forced to after it failed.
    #[error("{name} at {address} has left")]
    Left {
        /// The member's name.
        name: String,
        /// The member's last gossip address.
        address: SocketAddr,
    },
    /// A failed or left member was removed from the pool.
    #[error("removed {name} from the member list: it had failed or left")]
    Reaped {
        /// The member's name.
        name: String,
    },
    /// Others took this agent for failed, and it refuted that.
    #[error("refuted a report that this agent has failed: check for UDP packet loss or an overloaded machine")]
    Refuted,
    /// Two agents have the same name, or one has moved and not all members know yet. The one that was known first keeps
    /// the name.
    #[error(
        "two agents claim the node name {name}: the agent at {known} keeps the name, and the claim from {claimed} is \
         rejected"
    )]
    Conflict {
        /// The name: this agent's own, or that of another member.
        name: String,
        /// The address of the agent that keeps the name.
        known: SocketAddr,
        /// The address of the agent that claims it.
        claimed: SocketAddr,
    },
    /// Most members know another agent by this agent's name, and that agent answers to it. This agent is out of the
    /// pool and silent, and ends ([`Notice::is_fatal`]).
    #[error(
        "the node name {name} belongs to the agent at {holder}: give this agent another name. If this agent is a \
         clone of the other one, also empty its data directory"
    )]
    NameLost {
        /// This agent's name.
        name: String,
        /// The address of the agent that has it.
        holder: SocketAddr,
    },
    /// Two agents have the same ID: one runs on a copy of the other's data. The one that was known first keeps it, and the
    /// other is not taken into the pool.
    #[error(
        "two agents have the same node ID, so one runs on a copy of the other's data directory: {known} at {at} keeps \
         the ID, and {claimed_by} at {claimed} is rejected"
    )]
    IdConflict {
        /// The name of the agent that keeps the ID.
        known: String,
        /// Its address.
        at: SocketAddr,
        /// The name of the other agent.
        claimed_by: String,
        /// The other agent's address.
        claimed: SocketAddr,
    },
    /// This agent's ID belongs to another one that is alive. This agent is out of the pool and silent, and ends
    /// ([`Notice::is_fatal`]).
    #[error(
        "the node ID of this agent belongs to {holder} at {at}: start this agent with an empty data directory instead \
         of a copy"
    )]
    IdLost {
        /// The name of the agent that has it.
        holder: String,
        /// Its address.
        at: SocketAddr,
    },
    /// A server of the pool of all datacenters says that it belongs to this datacenter, and is not in its pool: two datacenters have one
    /// name.
    #[error(
        "server {name} at {address} belongs to a different datacenter with the same name as this one, so requests from \
         here never reach it. Rename one of the two datacenters"
    )]
    SameDatacenter {
        /// The server's name in the pool.
        name: String,
        /// Its address there.
        address: SocketAddr,
    },
    /// A server of the pool of all datacenters names a datacenter that it does not belong to: two datacenters have one name.
    #[error(
        "server {name} at {address} uses the datacenter name {datacenter}, which belongs to a different datacenter, so \
         requests for {datacenter} never reach it. Rename that server's datacenter. If that datacenter replaces the \
         former {datacenter}, start its servers with -datacenter-id={expected} instead"
    )]
    NameTaken {
        /// The server's name in the pool.
        name: String,
        /// Its address there.
        address: SocketAddr,
        /// The datacenter.
        datacenter: String,
        /// The ID by which this agent knows the datacenter.
        expected: Uuid,
    },
    /// Servers of the pool of all datacenters have the name of one datacenter and different IDs, and this agent does not know to which the
    /// name belongs.
    #[error(
        "servers that use the datacenter name {datacenter} have different datacenter IDs, and requests for that name \
         may reach any of them: {servers}. If these are two datacenters, rename one of them"
    )]
    NameUndecided {
        /// The datacenter.
        datacenter: String,
        /// The servers with their IDs.
        servers: String,
    },
    /// An agent of another pool, most likely of another datacenter, sends gossip to this one. Reported once for each
    /// address.
    #[error("dropping gossip from the agent at {from}: it belongs to another datacenter or gossip pool")]
    ForeignAgent {
        /// The sender's address.
        from: IpAddr,
    },
    /// An agent's gossip is refused: it has another gossip encryption key or none, or another version. Reported once for
    /// each address and reason.
    #[error("dropping gossip from the agent at {from}: {reason}")]
    RefusedAgent {
        /// The sender's address.
        from: IpAddr,
        /// The reason.
        reason: gossip::packet::Malformed,
    },
    /// The configuration has a gossip encryption key that the keyring in the data directory lacks. The keyring counts.
    #[error(
        "the gossip key in the configuration is NOT used: the keyring {file} in the data directory takes precedence \
         and does not contain that key. If the cluster has rotated its key, update the encrypt setting. To rotate the \
         key, see docs/guide/security.md#replacing-a-key"
    )]
    KeyUnused {
        /// The file of the keyring.
        file: &'static str,
    },
    /// The agents from the configuration are joined.
    #[error("joined the gossip pool: {contacted} of the configured agents responded")]
    RetrySucceeded {
        /// The number of configured agents that answered.
        contacted: usize,
    },
    /// None of the agents from the configuration has answered. Another attempt follows.
    #[error("attempt {attempt} to join the configured agents failed, retrying in {again_in:.1?}: {reason}")]
    RetryFailed {
        /// The number of the attempt, from 1.
        attempt: u32,
        /// The errors of all agents.
        reason: String,
        /// The time until the next attempt.
        again_in: Duration,
    },
    /// The last allowed attempt to join the configured agents has failed. The agent ends ([`Notice::is_fatal`]).
    #[error("gave up joining the configured agents after {attempts} attempts: {reason}")]
    GaveUp {
        /// The number of attempts.
        attempts: u32,
        /// The errors of all agents in the last attempt.
        reason: String,
    },
    /// This agent has rejoined the members of its previous run.
    #[error("rejoined the previously known members through {address}")]
    Rejoined {
        /// The address of the member that answered.
        address: SocketAddr,
    },
    /// None of the members of the previous run has answered. The agent retries as long as it is alone.
    #[error("none of the {asked} previously known members responded; retrying every {again_in:.1?}")]
    RejoinFailed {
        /// The number of members that were asked.
        asked: usize,
        /// The time between two attempts.
        again_in: Duration,
    },
    /// A discovery command has failed in an attempt of `retry_join` that succeeded nevertheless.
    #[error("{reason}")]
    DiscoveryFailed {
        /// The program's name and the cause of the failure.
        reason: String,
    },
    /// The state file of the pool from a previous run is unreadable.
    #[error("cannot read {file}, so it will be recreated: {reason}")]
    Unreadable {
        /// The state file.
        file: FileName,
        /// The reason why it is unreadable.
        reason: String,
    },
}
