//! Notices that an agent emits for operators, tests and checkers. Most notices require no action, and their messages
//! are meant for humans.

use std::net::{IpAddr, SocketAddr};

use uuid::Uuid;

use crate::disk::file::{Disowned, FileName};
use crate::error::CommitFailure;
use crate::gossip;
use crate::id::{Index, PeerId};
use crate::peers::wire::Malformed;
use crate::protocol::Protocol;
use crate::raft;
use crate::services::exec;
use crate::services::registrations;
use crate::time::Duration;

/// An event that an agent reports to its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A Raft event.
    Raft(raft::Event),
    /// An event in the LAN gossip pool.
    Pool(PoolEvent),
    /// An event in the WAN gossip pool.
    Wan(PoolEvent),
    /// The agent has permanently left the pool, and the driver must stop it ([`Notice::is_fatal`]).
    Left,
    /// A snapshot event.
    Snapshot(SnapshotEvent),
    /// An event that concerns the cluster's servers.
    Servers(ServerEvent),
    /// An event that concerns this agent's services and checks.
    Local(registrations::RegistrationEvent),
    /// A remote execution event.
    Exec(exec::JobEvent),
    /// The agent has replaced the Raft configuration with the servers listed in `raft/peers.json`, and has removed that
    /// file.
    PeersRecovered,
    /// A user event that targets this agent has arrived.
    UserEvent {
        /// The event's name.
        name: String,
        /// The event's ID.
        id: Uuid,
    },
    /// An invalid message was dropped.
    Dropped {
        /// The sender's address, if known.
        from: Option<SocketAddr>,
        /// The reason why the message is invalid.
        reason: Malformed,
    },
    /// A token grants no permissions because its rules cannot be parsed. Another version of Lictor accepted the rules
    /// as valid.
    UselessToken {
        /// The token's name. The ID is not reported because it is a secret.
        name: String,
        /// The token's modify index.
        index: Index,
        /// The reason why the rules cannot be parsed.
        reason: String,
    },
    /// The leader cannot fetch the keys of an auth method. Consecutive failures are reported once.
    KeyFetchFailed {
        /// The URL, without credentials.
        url: String,
        /// The reason for the failure.
        reason: String,
    },
    /// A client's call was denied by access control.
    Denied {
        /// A description of the call's token that omits its secret.
        token: String,
        /// The rule that would have allowed the call.
        rule: String,
    },
    /// Tokens cannot be created: no existing token has the required permission, and the default policy denies
    /// everything.
    NoManagementToken {
        /// The reset index, or 0 if no reset is needed. To bootstrap access control again, an operator must write this
        /// index to the reset file.
        reset_index: Index,
    },
    /// An event that concerns the loss of a server's files.
    Files(FilesEvent),
    /// The disk has no space for the log. Writes are rejected until space is available.
    DiskFull,
    /// The disk has space for the log again.
    DiskHasRoom {
        /// How long writes were rejected.
        after: Duration,
    },
}

impl Notice {
    /// Returns whether the agent must stop after this notice. If so, the driver must carry out the remaining outputs
    /// and then stop the agent.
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

/// An event that concerns the loss of a server's files.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilesEvent {
    /// Files that the server relies on were deleted, truncated or replaced.
    #[error(
        "files in the data directory were changed by another program: {}. This server does not vote or acknowledge \
         writes until it has written its state again from memory. Do not kill it",
        files.join(", ")
    )]
    Lost {
        /// The files.
        files: Vec<FileName>,
    },
    /// The disk has no space for the lost state.
    #[error(
        "no space left on the disk to write this server's lost files again: free some space. Until then, a restart may \
         lose this server's data, which `lictor snapshot save -stale` can save"
    )]
    NoSpace,
    /// The server has lost its data directory.
    #[error(
        "this server no longer owns its data directory: {0}. It writes nothing, does not vote and acknowledges no \
         writes. A restart may lose its data: unless other servers are healthy, first run `lictor snapshot save -stale` \
         on this server. See \"Deleted files\" in docs/guide/recovery.md"
    )]
    Disowned(Disowned),
    /// A check has found all files again, and the server has resumed.
    #[error(
        "the data directory has this server's complete state again: resuming after {after:.1?}. Find out which program \
         changed the directory"
    )]
    Complete {
        /// How long the server was suspended.
        after: Duration,
    },
}

/// An event that concerns a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotEvent {
    /// This agent has written a snapshot to disk, so the log up to the snapshot can be compacted.
    Taken {
        /// The last log entry in the snapshot.
        position: raft::Position,
        /// The size on disk in bytes.
        bytes: u64,
    },
    /// This leader is sending a snapshot to a follower, because the entries that the follower needs have been
    /// compacted.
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
    /// A leader sent a snapshot that this agent cannot read.
    Refused {
        /// The leader.
        from: PeerId,
        /// The reason why the snapshot is unreadable.
        reason: String,
    },
    /// The disk has no space for a snapshot. The agent will retry later.
    NoRoom,
}

/// An event that concerns the cluster's servers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServerEvent {
    /// This agent has bootstrapped a cluster.
    #[error("bootstrapped a cluster of {members} servers")]
    Bootstrapped {
        /// The number of initial members.
        members: usize,
    },
    /// Another server has become the leader.
    #[error("New leader elected: {name}")]
    NewLeader {
        /// The leader's node name.
        name: String,
    },
    /// Bootstrapping is waiting until the expected number of servers has been found.
    #[error("found {found} of {expects} servers ({names}); waiting for {} more", *expects as usize - found)]
    WaitingForOthers {
        /// The number of servers found, including this one.
        found: usize,
        /// The number of servers that this agent expects.
        expects: u32,
        /// The names of the servers found.
        names: String,
    },
    /// This agent will not bootstrap a cluster, because another server has `-bootstrap` set and will create the cluster
    /// by itself.
    #[error("not bootstrapping a cluster: {name} has -bootstrap set, so that server creates the cluster")]
    BootstrapsAlone {
        /// The server's name.
        name: String,
    },
    /// This agent is not bootstrapping a cluster, because the servers disagree on the expected number of servers.
    #[error(
        "not bootstrapping a cluster: {name} expects {expects} servers, but this agent expects {we}; set the same \
        -bootstrap-expect on all servers"
    )]
    ExpectMismatch {
        /// The other server's name.
        name: String,
        /// The number of servers that the other server expects, or 0 if it does not wait for others.
        expects: u32,
        /// This agent's `bootstrap_expect` value: the number of servers to wait for.
        we: u32,
    },
    /// This agent is not bootstrapping a cluster, because one already exists and will add this agent.
    #[error("not bootstrapping a cluster: server {name} already belongs to an existing cluster")]
    AlreadyInCluster {
        /// The name of a server in the existing cluster.
        name: String,
    },
    /// A new protocol version has become active.
    #[error("protocol version {version} is now active: releases without this version cannot read this server's data")]
    InForce {
        /// The version.
        version: Protocol,
    },
    /// A server's build is too old for the cluster.
    #[error(
        "server {name} cannot participate in the cluster: it supports protocol versions only up to {knows}, but the \
         active version is {needed}; upgrade that server"
    )]
    TooOld {
        /// The server's name.
        name: String,
        /// The newest version that the server supports.
        knows: Protocol,
        /// The version that the server must support.
        needed: Protocol,
    },
    /// Bootstrapping is waiting until a failed server returns or is removed with `force-leave`.
    #[error(
        "not bootstrapping a cluster while server {name} is marked as failed: that server may already be part of \
        a cluster. Restart that server, or remove it with `lictor force-leave`"
    )]
    WaitingForFailed {
        /// The failed server's name.
        name: String,
    },
    /// This server is transferring leadership because its disk is full, stalled or too slow.
    #[error("this server's disk is full, stalled or too slow: transferring leadership to server {to}")]
    HandsOver {
        /// The server that is asked to take over.
        to: PeerId,
    },
    /// Autopilot has promoted a server to voter.
    #[error("promoted {name} ({address}) to voter: it has been healthy for long enough")]
    Promoted {
        /// The server's name.
        name: String,
        /// The server's address.
        address: SocketAddr,
    },
    /// Autopilot has removed a dead server from the cluster.
    #[error("removed {name} ({address}) from the cluster: it has not responded for {}s, and the remaining servers \
        have a quorum without it", silent_for.as_secs())]
    RemovedDead {
        /// The server's name.
        name: String,
        /// The server's address.
        address: SocketAddr,
        /// The time since this leader last heard from the server. If it has never heard from the server, the time
        /// counts from the leader's election.
        silent_for: Duration,
    },
    /// A server was not added to the cluster, because both that server and another server are configured to bootstrap
    /// alone.
    #[error("not adding {name} to the cluster: more than one server has -bootstrap set; set it on one server only")]
    SecondBootstrap {
        /// The server's name.
        name: String,
    },
    /// An attempt to replicate the primary datacenter's tokens has failed and will be retried.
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
    /// The leader has created the management token from its configuration, although the cluster already had other
    /// tokens.
    #[error(
        "acl: created a management token from the setting acl.tokens.initial_management (acl_master_token). If you do \
         not want this token, remove the setting from all servers, then delete the token"
    )]
    InitialTokenCreated,
    /// This server is the leader but cannot commit entries.
    #[error("writes are failing: {cause}")]
    CannotCommit {
        /// The cause.
        cause: CommitFailure,
    },
    /// This server is committing entries again.
    #[error("the cluster is committing writes again")]
    CommitsAgain,
    /// A follower is still catching up after one snapshot and already needs another.
    #[error(
        "server {name} needs another snapshot, because it did not catch up after the previous one: its network or disk \
         may be too slow for the write rate"
    )]
    SnapshotRepeated {
        /// The follower's name.
        name: String,
    },
}

/// An event in the gossip pool.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolEvent {
    /// A member has joined or rejoined.
    #[error("{name} at {address} has joined")]
    Joined {
        /// The member's name.
        name: String,
        /// The member's gossip address.
        address: SocketAddr,
    },
    /// A member's tags or address have changed.
    #[error("{name} at {address} has changed its tags or address")]
    Updated {
        /// The member's name.
        name: String,
        /// The member's gossip address.
        address: SocketAddr,
    },
    /// A member has stopped responding without announcing that it is leaving.
    #[error("{name} at {address} has failed")]
    Failed {
        /// The member's name.
        name: String,
        /// The member's last gossip address.
        address: SocketAddr,
    },
    /// A member has left gracefully, or was forced to leave after it failed.
    #[error("{name} at {address} has left")]
    Left {
        /// The member's name.
        name: String,
        /// The member's last gossip address.
        address: SocketAddr,
    },
    /// A member that had failed or left was removed from the pool.
    #[error("removed {name} from the member list: it had failed or left")]
    Reaped {
        /// The member's name.
        name: String,
    },
    /// Other members reported that this agent had failed, and this agent has refuted the report.
    #[error("another member wrongly reported this agent as failed: check for UDP packet loss or an overloaded machine")]
    Refuted,
    /// Two addresses claim the same node name. Either two agents have that name, or one agent has changed its address
    /// and some members do not know this yet. The agent that was known first keeps the name.
    #[error(
        "two agents claim the node name {name}: the agent at {known} keeps the name, and the claim from {claimed} is \
         rejected"
    )]
    Conflict {
        /// The contested name, which may be this agent's or another member's.
        name: String,
        /// The address of the agent that wins the name conflict.
        known: SocketAddr,
        /// The address of the agent whose claim is rejected.
        claimed: SocketAddr,
    },
    /// According to most members, this agent's name belongs to another live agent. This agent leaves the pool, stops
    /// gossiping and exits ([`Notice::is_fatal`]).
    #[error(
        "the node name {name} belongs to the agent at {holder}: give this agent another name. If this agent is a clone \
         of the other one, also empty this agent's data directory"
    )]
    NameLost {
        /// This agent's name.
        name: String,
        /// The address of the agent that holds the name.
        holder: SocketAddr,
    },
    /// Two agents have the same ID, because one runs on a copy of the other's data directory. The agent that was known
    /// first keeps the ID, and the other is not admitted to the pool.
    #[error(
        "two agents have the same node ID, probably because a data directory was copied: {known} at {at} keeps the \
         ID, and {claimed_by} at {claimed} is rejected"
    )]
    IdConflict {
        /// The name of the agent that keeps the ID.
        known: String,
        /// The address of the agent that wins the node ID conflict.
        at: SocketAddr,
        /// The name of the rejected agent.
        claimed_by: String,
        /// The address of the rejected agent.
        claimed: SocketAddr,
    },
    /// Another live agent already uses this agent's node ID. This agent therefore leaves the pool, stops gossiping and
    /// exits ([`Notice::is_fatal`]).
    #[error(
        "the node ID of this agent belongs to {holder} at {at}: the data directory was probably copied. Start this \
         agent with an empty data directory"
    )]
    IdLost {
        /// The name of the agent that holds the ID.
        holder: String,
        /// The address of the agent that holds the ID.
        at: SocketAddr,
    },
    /// A server in the WAN pool claims to belong to this datacenter but is not in the LAN pool. This means that two
    /// datacenters have the same name.
    #[error(
        "not forwarding requests to server {name} at {address}: it belongs to a different datacenter that has the same \
         name as this one. Rename one of the two datacenters"
    )]
    SameDatacenter {
        /// The server's name in the WAN pool.
        name: String,
        /// The server's address in the WAN pool.
        address: SocketAddr,
    },
    /// A server in the WAN pool claims a datacenter name that already belongs to a different datacenter.
    #[error(
        "not forwarding requests to server {name} at {address}: it is in a new datacenter named {datacenter}, but that \
         name is already taken. If these are two separate datacenters, rename the new one. If you rebuilt \
         {datacenter}, start the rebuilt servers with -datacenter-id={expected}"
    )]
    NameTaken {
        /// The server's name in the WAN pool.
        name: String,
        /// The server's address in the WAN pool.
        address: SocketAddr,
        /// The datacenter name that the server claims.
        datacenter: String,
        /// The ID that this agent has recorded for the datacenter.
        expected: Uuid,
    },
    /// Servers in the WAN pool report the same datacenter name but different datacenter IDs. This agent cannot
    /// determine which ID is the right one for that name.
    #[error(
        "servers that use the datacenter name {datacenter} have different datacenter IDs: {servers}. Requests for \
         {datacenter} may reach any of these servers. If they belong to two separate datacenters, rename one \
         datacenter"
    )]
    NameUndecided {
        /// The contested datacenter name.
        datacenter: String,
        /// The servers with their IDs.
        servers: String,
    },
    /// An agent from another pool, most likely in another datacenter, is sending gossip to this agent. Reported once
    /// per address.
    #[error("dropping gossip from the agent at {from}: it belongs to another datacenter or gossip pool")]
    ForeignAgent {
        /// The sender's address.
        from: IpAddr,
    },
    /// This agent drops another agent's gossip. The packets are unencrypted, are encrypted with a different key, or
    /// have a different version. Reported once per address and reason.
    #[error("dropping gossip from the agent at {from}: {reason}")]
    RefusedAgent {
        /// The sender's address.
        from: IpAddr,
        /// The reason.
        reason: gossip::packet::Malformed,
    },
    /// The configured gossip encryption key is not in the data directory's keyring. The keyring takes precedence.
    #[error(
        "the gossip key in the configuration is NOT used: the keyring {file} in the data directory takes precedence \
         and does not contain that key. If the configured key is outdated, set `encrypt` to the cluster's current key. \
         To switch the cluster to the configured key, see docs/guide/security.md#replacing-a-key"
    )]
    KeyUnused {
        /// The keyring file.
        file: &'static str,
    },
    /// This agent has joined the pool through the configured agents.
    #[error("joined the gossip pool: {contacted} of the retry-join addresses responded")]
    RetrySucceeded {
        /// The number of configured agents that responded.
        contacted: usize,
    },
    /// None of the configured agents responded. The agent will try again.
    #[error("attempt {attempt} to join through the retry-join addresses failed, retrying in {again_in:.1?}: {reason}")]
    RetryFailed {
        /// The number of the attempt, starting at 1.
        attempt: u32,
        /// The errors from all agents that were tried.
        reason: String,
        /// The time until the next attempt.
        again_in: Duration,
    },
    /// The agent could not join any of the configured agents and has no attempts left. The agent exits
    /// ([`Notice::is_fatal`]).
    #[error("gave up joining through the retry-join addresses after {attempts} attempts: {reason}")]
    GaveUp {
        /// The number of attempts.
        attempts: u32,
        /// The errors of the last join attempt, combined across all agents that it tried to contact.
        reason: String,
    },
    /// This agent has rejoined the members that it knew before its restart.
    #[error("rejoined the gossip pool through the previously known member at {address}")]
    Rejoined {
        /// The address of the member that responded.
        address: SocketAddr,
    },
    /// None of the previously known members responded. The agent keeps retrying while it is alone in the pool.
    #[error(
        "cannot rejoin the gossip pool: none of the {asked} previously known members responded; \
         retrying every {again_in:.1?}"
    )]
    RejoinFailed {
        /// The number of members that were contacted.
        asked: usize,
        /// The time between two attempts.
        again_in: Duration,
    },
    /// A discovery command failed, but the `retry_join` attempt succeeded anyway.
    #[error("{reason}")]
    DiscoveryFailed {
        /// The program's name and the cause of the failure.
        reason: String,
    },
    /// The agent cannot read the gossip state file that it saved before the restart.
    #[error("cannot read {file}, so it will be recreated: {reason}")]
    Unreadable {
        /// The state file.
        file: FileName,
        /// The reason why the file is unreadable.
        reason: String,
    },
}
