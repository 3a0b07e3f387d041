//! The inputs and outputs of an [`Agent`](crate::agent::Agent).
//!
//! A driver (the simulator, or a program with sockets and disks) feeds all available [`Input`]s and then drains every
//! [`Output`]. The first poll after an input closes the batch. A batch produces at most one [`Write`], one append
//! message per follower, and one evaluation of each watch. The driver may carry out outputs concurrently and in any
//! order, with two exceptions:
//!
//! - Writes must reach the disk in the order of their [`WriteSeq`].
//! - A [`View`] must be published before any later reply or message is sent. This order ensures that a client can read
//!   its acknowledged write. It also ensures that no read uses a lease that the leader has given up.
//!
//! Each input is passed with the current time. Read the clock *after* the input has arrived, because the safety of
//! lease-based reads depends on that order.
//!
//! The agent itself holds back any output that must wait, such as a vote that is not yet on disk or a reply that needs
//! a quorum.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;

use crate::api::{Call, Completion};
pub use crate::disk::file::{FileName, FileOp, Job, JobOutcome, Write};
use crate::gossip::{Encryption, Received, Transmit};
use crate::id::{CallId, CheckRunId, JobId, RunId, WriteSeq};
pub use crate::notice::{FilesEvent, Notice, PoolEvent, ServerEvent, SnapshotEvent};
pub use crate::peers::packet::Packet;
use crate::peers::rpc::SentCall;
use crate::peers::wire::Malformed;
pub use crate::services::check_run::{CheckResult, CheckRun};
use crate::services::exec;
pub use crate::state::background::{BackgroundTask, ReadOutcome};
use crate::state::store::Store;
use crate::state::view::View;
use crate::time::Duration;

/// An event for an agent to handle.
#[derive(Clone, Debug)]
pub enum Input {
    /// A call from a client.
    Call {
        /// The call's ID. The driver chooses it, and it must be unique among the open calls.
        id: CallId,
        /// The call itself.
        call: Call,
        /// Whether the reply must include the call's [attribution](Completion::attribution).
        is_audited: bool,
    },
    /// The client has disconnected, so the reply to its call is no longer needed. If the call is a write, it may still
    /// take effect.
    Hangup {
        /// The ID of the call.
        id: CallId,
    },
    /// A message from a peer.
    Packet(Packet),
    /// A gossip datagram. The sender may or may not be a member of the pool.
    Datagram {
        /// The sender's address.
        from: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// Gossip that arrived over a stream.
    Stream {
        /// The sender's address. The port is not meaningful.
        from: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// The driver could not deliver the gossip of an [`Output::Stream`].
    Unreachable {
        /// The receiver's address.
        to: SocketAddr,
        /// A short reason for the operator, such as `connect: connection refused`.
        reason: String,
    },
    /// WAN gossip has arrived or could not be delivered. This is the WAN pool's equivalent of `Datagram`, `Stream` and
    /// `Unreachable`.
    Wan(Received),
    /// The answer to [`Output::Resolve`].
    Resolved {
        /// The host name.
        name: String,
        /// The host's addresses. Empty if the host has none or the lookup failed.
        addresses: Vec<IpAddr>,
    },
    /// The answer to [`Output::RunCheck`].
    CheckDone {
        /// The ID of the run.
        id: CheckRunId,
        /// The result of the run.
        finding: CheckResult,
    },
    /// An event from a command that [`Output::Child`] started.
    Child {
        /// The ID of the run.
        id: RunId,
        /// The event.
        event: exec::child::Event,
    },
    /// The driver received bytes that are not a valid frame. The agent counts such frames.
    InvalidFrame {
        /// The sender's address, if known.
        from: Option<SocketAddr>,
        /// The reason why the frame is invalid.
        reason: Malformed,
    },
    /// All writes up to and including this one are durable.
    Persisted(WriteSeq),
    /// The answer to [`Output::Job`]. File tasks must be answered in the order in which they were issued.
    JobDone {
        /// The ID of the task.
        id: JobId,
        /// The result of the task.
        outcome: JobOutcome,
    },
    /// The answer to [`Output::Reserve`].
    Reserved {
        /// The file named in the request.
        file: FileName,
        /// The requested size.
        size: u64,
        /// Whether the disk had enough space. If not, the file is unchanged.
        granted: bool,
    },
    /// The answer to [`Output::ReadFile`].
    FileRead {
        /// The file named in the request.
        file: FileName,
        /// The file's content, truncated to the requested limit. Empty if the file cannot be read.
        bytes: Bytes,
    },
    /// The wall-clock time as a duration since 1970. Token expiry and the stored deadlines of TTL checks depend on this
    /// time, so the driver should send it periodically if the system clock can be adjusted. Running timers ignore it.
    TimeOfDay(Duration),
    /// A timeout is due: the clock has reached the deadline from [`poll_timeout`](crate::agent::Agent::poll_timeout).
    /// Feeding this input early or twice is harmless.
    Timeout,
    /// The driver's connection to a peer was closed or could not be opened. This connection carries
    /// [`Output::Packet`]. A driver does not have to report disconnects, but reporting them avoids client errors when
    /// a server restarts.
    Disconnected {
        /// The peer's address.
        to: SocketAddr,
        /// The [calls](crate::rpc::Body::unrepeatable_call) that were not sent. The driver has not begun to send them
        /// and will never send them, so the agent sends them to another server.
        unsent: Vec<SentCall>,
    },
    /// The disk has become full, or has space again. While the disk is full, the driver keeps retrying its pending
    /// writes, and the agent rejects new writes where possible.
    ///
    /// Preallocation does not rule out a full disk, because it can be ineffective on a copy-on-write file system.
    DiskSpace {
        /// Whether the disk has space.
        is_available: bool,
    },
    /// The answer to a [check of a server's files](crate::agent::Agent::file_check). A driver checks at least once a
    /// second, and before a graceful stop.
    Files(Box<crate::disk::file::FileReport>),
    /// The answer to [`Output::Discover`].
    Discovered {
        /// The command.
        command: String,
        /// The command's standard output, or the cause of its failure, such as `exited with code 1`.
        output: Result<Bytes, String>,
    },
    /// The answer to [`Output::Fetch`].
    Fetched {
        /// The ID of the request.
        id: u64,
        /// The response body if the status was 200, and otherwise the reason for the failure. The reason never quotes
        /// the body.
        result: Result<Bytes, String>,
    },
    /// A report on this server's scheduled snapshots. The agent publishes the report in its gossip tags.
    Backups(crate::backup::Report),
    /// The answer to [`Output::Background`], if the task has an outcome.
    ReadDone(ReadOutcome),
    /// The state of the driver's certificates, audit log and disk. The agent updates and gossips its
    /// [conditions](crate::agent::Agent::conditions) on this input, so a driver sends it about once a second.
    Inspection(Box<crate::status::Inspection>),
    /// The announcement that the agent is about to restart. From now on, the blocking queries of the agent's own clients
    /// return their current result at once, and a change stream fails with
    /// [`Error::ShuttingDown`](crate::api::Error::ShuttingDown). All other calls are served as before.
    Drain,
    /// A server's memory limit and configured quota. A driver sends them before the first call, and after a reload.
    /// Without this input, the server's memory limit counts as unknown.
    Quota(crate::api::storage::Settings),
    /// The time after its failure at which the cluster removes this client agent (`advertise_reconnect_timeout`). A driver
    /// sends it after the start. A server ignores it.
    ReconnectTimeout(Duration),
    /// Whether many replies wait for their callers to take them. Meanwhile, but for at most a second, the agent evaluates
    /// no woken query and no expensive read. Without this input, the replies to all watchers can be in memory at once.
    Backlog(bool),
    /// The settings for all checks. A driver sends them before the first poll, and after a reload.
    CheckSettings(crate::services::check_run::CheckSettings),
    /// The TLS settings that concern the servers' name. A driver with TLS sends them before any other input, and after a
    /// reload.
    ServerName(NameSettings),
    /// The tokens and gossip keys of an enrolled agent. A driver sends them at the start, and after a renewal.
    Credentials(Box<Update>),
    /// The answer to [`Output::Handshake`].
    Handshake {
        /// The ID of the handshake.
        id: u64,
        /// The result.
        findings: Box<crate::api::tls::Findings>,
    },
}

/// The part of an enrolled agent's credentials that the engine uses.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Update {
    /// The agent token. A token from the configuration or the API takes precedence.
    pub agent_token: String,
    /// The token for DNS queries. A token from the configuration or the API takes precedence.
    pub dns_token: String,
    /// A replacement for the keyring of the LAN pool.
    pub lan: Option<crate::gossip::Keyring>,
    /// A replacement for the keyring of the WAN pool.
    pub wan: Option<crate::gossip::Keyring>,
}

impl std::fmt::Debug for Update {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Update").field("lan", &self.lan).field("wan", &self.wan).finish_non_exhaustive()
    }
}

/// The TLS settings from which an agent decides whether servers must prove the name `server.<datacenter>.<domain>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameSettings {
    /// The domain in that name, in lowercase and without a trailing dot.
    pub domain: String,
    /// Whether this agent's certificate has the name, or `None` if no connection between agents must use TLS.
    pub has_name: Option<bool>,
    /// Whether `verify_server_hostname` is explicitly false.
    pub is_disabled: bool,
}

impl Input {
    /// Returns whether this is one of the driver's settings. At the start, a driver sends all of them before any other
    /// input and before the first poll, in any order.
    #[must_use]
    pub const fn is_setting(&self) -> bool {
        matches!(self, Self::ServerName(_) | Self::CheckSettings(_) | Self::ReconnectTimeout(_) | Self::Quota(_))
    }
}

impl From<Packet> for Input {
    fn from(packet: Packet) -> Self {
        Self::Packet(packet)
    }
}

/// An HTTP `GET` request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetch {
    /// The request ID, which the answer must include.
    pub id: u64,
    /// The HTTP or HTTPS URL.
    pub url: String,
    /// The certificate authorities to trust, in PEM format. If this is empty, the system's authorities are trusted.
    pub ca_pem: String,
    /// The maximum size of the body in bytes.
    pub limit: usize,
    /// The timeout of the request.
    pub timeout: Duration,
}

impl Fetch {
    /// The start of the error that a driver reports if the body exceeds [`limit`](Self::limit). The agent does not
    /// treat this error as an outage of the server.
    pub const TOO_LARGE: &str = "the response exceeds the limit";
}

/// A trial TLS handshake with an agent of this datacenter, on a new connection that carries no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Handshake {
    /// The ID, which the answer must include.
    pub id: u64,
    /// The peer's address. With `None`, the driver describes its own certificate and CAs instead.
    pub to: Option<SocketAddr>,
    /// Whether the peer is a server.
    pub is_server: bool,
}

/// An action for the driver to carry out.
#[derive(Clone, Debug)]
pub enum Output {
    /// Sends the reply to a call and closes the call.
    Reply {
        /// The ID of the call.
        id: CallId,
        /// The reply, with its attribution and warnings.
        completion: Completion,
    },
    /// Sends a message to a peer. The message may be lost, duplicated or reordered.
    Packet {
        /// The peer's address.
        to: SocketAddr,
        /// The message.
        packet: Packet,
    },
    /// Sends a datagram to a member of the gossip pool. The datagram may be lost.
    Datagram {
        /// The receiver's address.
        to: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// Sends gossip over a stream, because the gossip may be too large for a datagram. The receiver does not reply on
    /// that stream.
    Stream {
        /// The receiver's address.
        to: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// Sends WAN gossip, using this server's WAN address as the source.
    Wan(Transmit),
    /// Sends a message to a server in another datacenter. This is the remote equivalent of [`Output::Packet`].
    RemotePacket {
        /// The server's address.
        to: SocketAddr,
        /// The server's datacenter. The server's certificate must name this datacenter.
        datacenter: String,
        /// The message.
        packet: Packet,
    },
    /// Sets the gossip keys that the driver uses to authenticate connections between agents. The initial keys come from
    /// [`Agent::gossip`](crate::agent::Agent::gossip).
    Authenticate(Encryption),
    /// Sets the datacenters whose servers must prove their name, unless `verify_server_hostname` is explicit. This applies
    /// to all later messages. The initial set comes from
    /// [`Agent::verified_datacenters`](crate::agent::Agent::verified_datacenters).
    VerifyServers(BTreeSet<String>),
    /// Resolves a host name; answered by [`Input::Resolved`].
    Resolve {
        /// The host name.
        name: String,
    },
    /// Runs a shell command that prints the addresses to join; answered by [`Input::Discovered`]. The
    /// [`discovery`](crate::discovery) module defines the limits for the command.
    Discover {
        /// The command, from the configuration.
        command: String,
    },
    /// Runs a check; answered by [`Input::CheckDone`].
    RunCheck(CheckRun),
    /// Cancels a running check. The driver does not report a result for it afterwards.
    CancelCheck(CheckRunId),
    /// Starts or controls a remote execution command. Actions for the same command must be carried out in order.
    Child(exec::child::Action),
    /// Writes to files and makes the writes durable; answered by [`Input::Persisted`].
    Persist(Write),
    /// Carries out a file task; answered by [`Input::JobDone`]. The task must not delay writes to the raft log.
    Job(Job),
    /// Preallocates disk space so that later appends cannot fail on a full disk. Creates or extends `file` to at least
    /// `size` bytes, with the new part reading as zeros. Answered by [`Input::Reserved`]. The operation needs no fsync
    /// and may be reordered ahead of writes.
    Reserve {
        /// The file, relative to the data directory.
        file: FileName,
        /// The size in bytes.
        size: u64,
    },
    /// Reads a file that an operator may have created; answered by [`Input::FileRead`]. If the driver does not answer,
    /// the file is treated as missing.
    ReadFile {
        /// The file, relative to the data directory.
        file: FileName,
        /// The maximum number of bytes to read.
        limit: u64,
    },
    /// Drops an obsolete store. Dropping takes time in proportion to the data that no other store shares, so a large
    /// store is best dropped on a background thread.
    Discard(Box<Store>),
    /// Publishes a new read-only view of the store, which lets other threads serve reads without involving the agent.
    Publish(Arc<View>),
    /// Reports an event to operators, tests or checkers. No action is required.
    Notice(Notice),
    /// Fetches a document that holds an auth method's keys; answered by [`Input::Fetched`]. If the driver does not
    /// answer, the fetch times out.
    Fetch(Fetch),
    /// Runs a task outside the agent's thread. If the task returns an outcome, the driver must pass it back as
    /// [`Input::ReadDone`], because other expensive reads wait until then. The agent emits this output only if
    /// [`offload_rows`](crate::config::Limits::offload_rows) is set.
    Background(BackgroundTask),
    /// Warns the operator that a prefix has lost its history, because one write changed too many keys.
    HistoryDiscarded {
        /// The prefix.
        prefix: crate::api::kv::Key,
        /// The index of the write.
        index: crate::id::Index,
    },
    /// Warns the operator of a problem with the identity of this agent or another one. No action is required.
    Identity(crate::identity::Event),
    /// Tries a TLS handshake with the current certificates; answered by [`Input::Handshake`] within a few seconds.
    Handshake(Handshake),
}
