//! The inputs and outputs of an [`Agent`](crate::agent::Agent).
//!
//! An owner (a simulator, or a program with sockets and disks) feeds every [`Input`] that is at hand, then drains every
//! [`Output`]. The first poll after an input closes the batch: one [`Write`], one append for each follower, one
//! evaluation of each watch. Outputs may be carried out in any order and at the same time, with two exceptions that the
//! owner must keep:
//!
//! - writes reach the disk in the order of their [`WriteSeq`], and
//! - a [`View`] is published before the replies and messages that follow it are sent, so that a client that has its
//!   acknowledgement also finds its write, and a lease that was given up is not used any more.
//!
//! Each input comes with the time. Read the clock *after* an input is at hand, as reads within a leader's lease rely on
//! it.
//!
//! What must wait for something (a vote for the disk, a reply for a quorum) waits inside the agent.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;

use crate::api::{Call, Reply};
pub use crate::disk::file::{FileName, FileOp, Job, JobOutcome, Write};
use crate::gossip::{Encryption, Received, Transmit};
use crate::id::{CallId, CheckRunId, JobId, RunId, WriteSeq};
pub use crate::notice::{Notice, PoolEvent, ServerEvent, SnapshotEvent};
use crate::peers::rpc::{Envelope, SentCall};
use crate::peers::wire::Malformed;
pub use crate::services::check_run::{CheckResult, CheckRun};
use crate::services::exec;
use crate::state::store::Store;
use crate::state::view::View;
use crate::time::Duration;

/// An event for an agent to handle.
#[derive(Clone, Debug)]
pub enum Input {
    /// A call from a client.
    Call {
        /// The ID, chosen by the owner and different from those of all open calls.
        id: CallId,
        /// The call itself.
        call: Call,
    },
    /// The client of a call has disconnected, so the reply is not needed any more. A write may still happen.
    Hangup {
        /// The ID of the call.
        id: CallId,
    },
    /// A message from a peer.
    Message(Envelope),
    /// A datagram from a member of the gossip pool, or from someone who claims to be one.
    Datagram {
        /// The sender's address.
        from: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// Gossip that came over a stream.
    Stream {
        /// The sender's address. Its port has no meaning.
        from: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// The content of an [`Output::Stream`] could not be delivered.
    Unreachable {
        /// The receiver's address.
        to: SocketAddr,
        /// The reason in a few words for an operator ("connect: connection refused").
        reason: String,
    },
    /// Gossip among the servers of all datacenters has arrived, or could not be delivered. It is to the WAN pool what
    /// `Datagram`, `Stream` and `Unreachable` are to the LAN pool.
    Wan(Received),
    /// The answer to [`Output::Resolve`].
    Resolved {
        /// The host name.
        name: String,
        /// The host's addresses; empty if it has none, or the lookup failed.
        addresses: Vec<IpAddr>,
    },
    /// The answer to [`Output::RunCheck`].
    CheckDone {
        /// The ID of the run.
        id: CheckRunId,
        /// The result of the run.
        finding: CheckResult,
    },
    /// An event of a command that [`Output::Child`] started.
    Child {
        /// The ID of the run.
        id: RunId,
        /// The event.
        event: exec::child::Event,
    },
    /// Bytes that are no valid frame arrived. The agent counts them.
    InvalidFrame {
        /// The sender's address, if known.
        from: Option<SocketAddr>,
        /// The reason why the frame is invalid.
        reason: Malformed,
    },
    /// All writes up to and including this one are on disk and survive a power loss.
    Persisted(WriteSeq),
    /// The answer to [`Output::Job`]. Tasks are answered in their order.
    JobDone {
        /// The ID of the task.
        id: JobId,
        /// The result of the task.
        outcome: JobOutcome,
    },
    /// The answer to [`Output::Reserve`].
    Reserved {
        /// The file of the request.
        file: FileName,
        /// The size of the request.
        size: u64,
        /// Whether the disk had the room. If not, the file is unchanged.
        granted: bool,
    },
    /// The answer to [`Output::ReadFile`].
    FileRead {
        /// The file of the request.
        file: FileName,
        /// Its beginning; empty if it cannot be read.
        bytes: Bytes,
    },
    /// The time of day, since the beginning of 1970. Tokens expire by it, so an owner whose clock may be set tells it now and then.
    TimeOfDay(Duration),
    /// The time that [`poll_timeout`](crate::agent::Agent::poll_timeout) returned has come. Feeding this early or twice
    /// does no harm.
    Timeout,
    /// The connection for [`Output::Message`] to a peer has ended, or could not be opened. An owner need not report this, but it spares
    /// clients errors when a server restarts.
    Disconnected {
        /// The peer's address.
        to: SocketAddr,
        /// The [calls](crate::rpc::Body::unrepeatable_call) of which no byte was sent, and none will be. The agent sends them elsewhere.
        unsent: Vec<SentCall>,
    },
    /// The disk has run out of space although it was reserved, as a copy-on-write file system may, or has space again. Meanwhile the
    /// owner keeps retrying the writes that it was given, and the agent accepts no others that it can refuse.
    DiskSpace {
        /// Whether there is space.
        is_available: bool,
    },
    /// The answer to [`Output::Discover`].
    Discovered {
        /// The command.
        command: String,
        /// The command's standard output, or the cause of its failure ("exited with code 1").
        output: Result<Bytes, String>,
    },
    /// The answer to [`Output::Fetch`].
    Fetched {
        /// The ID of the request.
        id: u64,
        /// The body of a response with status 200, or the reason for the failure. The reason never quotes the body.
        result: Result<Bytes, String>,
    },
    /// The state of this server's scheduled snapshots, which the agent publishes in its gossip tags.
    Backups(crate::backup::Report),
}

/// An HTTP `GET` request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetch {
    /// The ID that the answer repeats.
    pub id: u64,
    /// The HTTP or HTTPS URL.
    pub url: String,
    /// The certificate authorities to trust, in PEM. If empty, the system's authorities are trusted.
    pub ca_pem: String,
    /// The maximum size of the body in bytes.
    pub limit: usize,
    /// The time after which the owner gives up.
    pub timeout: Duration,
}

/// An action for the owner to carry out.
#[derive(Clone, Debug)]
pub enum Output {
    /// Sends the reply to a call and closes the call.
    Reply {
        /// The ID of the call.
        id: CallId,
        /// The reply.
        reply: Reply,
    },
    /// Sends a message to a peer. It may get lost, or arrive twice or out of order.
    Message {
        /// The peer's address.
        to: SocketAddr,
        /// The message.
        envelope: Envelope,
    },
    /// Sends a datagram to a member of the gossip pool. It may get lost.
    Datagram {
        /// The receiver's address.
        to: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// Sends gossip over a stream, as it may be large. The receiver sends nothing back on it.
    Stream {
        /// The receiver's address.
        to: SocketAddr,
        /// The content.
        bytes: Bytes,
    },
    /// Sends gossip among the servers of all datacenters, from the address that other datacenters know.
    Wan(Transmit),
    /// Sends a message to a server of another datacenter, as [`Output::Message`] does to one of this agent's own.
    MessageAbroad {
        /// The server's address.
        to: SocketAddr,
        /// The server's datacenter, which its certificate names.
        datacenter: String,
        /// The message.
        envelope: Envelope,
    },
    /// Authenticates connections between agents by these gossip keys from now on. At the start, those of
    /// [`Agent::gossip`](crate::agent::Agent::gossip) count.
    Authenticate(Encryption),
    /// Resolves a host name; answered by [`Input::Resolved`].
    Resolve {
        /// The host name.
        name: String,
    },
    /// Runs a shell command that prints addresses to join, within the limits in [`discovery`](crate::discovery); answered by
    /// [`Input::Discovered`].
    Discover {
        /// The command, from the configuration.
        command: String,
    },
    /// Runs a check; answered by [`Input::CheckDone`].
    RunCheck(CheckRun),
    /// Cancels a running check. It is not answered then, unless it was already.
    CancelCheck(CheckRunId),
    /// Starts or controls a command of remote execution. Actions on one command are carried out in their order.
    Child(exec::child::Action),
    /// Writes to files and makes the writes durable; answered by [`Input::Persisted`].
    Persist(Write),
    /// Carries out a file task that must not delay the log's writes; answered by [`Input::JobDone`].
    Job(Job),
    /// Preallocates disk space, so that later appends cannot fail for lack of room: makes `file` (which may not exist
    /// yet) at least `size` bytes long, reading as zeros beyond what was written. Answered by [`Input::Reserved`]. It
    /// needs no sync and may overtake writes.
    Reserve {
        /// The file, relative to the data directory.
        file: FileName,
        /// The size in bytes.
        size: u64,
    },
    /// Reads a file that an operator may have written; answered by [`Input::FileRead`]. Without an answer it counts as missing.
    ReadFile {
        /// The file, relative to the data directory.
        file: FileName,
        /// Most bytes that are read.
        limit: u64,
    },
    /// Drops a state that is obsolete. That takes time in proportion to what only this state still holds: a large one
    /// is best dropped on a background thread.
    Discard(Box<Store>),
    /// Publishes a newer read snapshot of the store, for reads that need not enter the engine.
    Publish(Arc<View>),
    /// Reports something that an operator, a test or a checker may want to know. It requires no action.
    Notice(Notice),
    /// Fetches a document with keys for an auth method; answered by [`Input::Fetched`]. Without an answer the fetch times out.
    Fetch(Fetch),
}
