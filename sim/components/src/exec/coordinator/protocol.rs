//! The requests of a coordinator and the replies of the mock cluster, reduced to their meaning.

use bytes::Bytes;
use lictor_core::api::exec::{Inbox, Piece};
use lictor_core::api::{Consistency, Request, agent, catalog, event, exec, health, kv, session};
use lictor_core::exec::coordinator::NodeStatus;
use lictor_core::id::{Index, PeerId};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::case::Case;

/// The longest time that a request blocks.
pub(super) const BLOCK: Duration = Duration::from_secs(30);
/// The server of the remote datacenter.
pub(super) const SERVER: &str = "far";
/// The text of every injected error.
pub(super) const ERROR: &str = "injected error";
/// The fixed ID that the mock cluster assigns to every fired event.
pub(super) const EVENT_ID: Uuid = Uuid::from_u128(9);
/// The inbox on the coordinator's agent.
pub(super) const INBOX: Inbox = Inbox {
    id: Uuid::from_u128(5),
    peer: PeerId(Uuid::from_u128(6)),
    address: std::net::SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)), 8300),
};

/// A kind of request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    AgentInfo,
    Members,
    Selection,
    Services(String),
    FindServer,
    CreateSession,
    Lock,
    /// A read of the service's health during a rollout.
    Health,
    OpenInbox,
    WriteJob,
    Fire(Vec<String>),
    List,
    /// A read of a node's output or exit code.
    Read,
    Collect,
    Renew,
    CloseInbox,
    Destroy,
    DeleteKeys,
}

/// The meaning of a key under the job's prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Job,
    Ack(String),
    Chunk(String, u32),
    Exit(String),
    /// A key that does not have the documented format.
    Foreign,
}

/// The raw value of a node's `exit` key, together with the exit code and details that the value encodes.
#[derive(Clone, Debug)]
pub(super) struct Exit {
    pub(super) text: Bytes,
    pub(super) code: i32,
    /// The node's status, the reason for that status, and the duration. `None` if the `exit` key contains no valid
    /// details.
    pub(super) details: Option<(NodeStatus, String, Option<Duration>)>,
}

/// A reply of the mock cluster.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// The request succeeded. The result follows from the [`Case`].
    Done,
    /// The request found nothing, or could not acquire its key.
    Nothing,
    /// The response has the wrong type.
    Unexpected,
    Error {
        is_transient: bool,
    },
    Listing(Index, Vec<Bytes>),
    Chunk(Bytes),
    Exit(Exit),
    Pieces(Vec<Piece>),
}

impl Purpose {
    pub(super) fn of(case: &Case, request: &Request) -> Result<Self, String> {
        Ok(match request {
            Request::Agent(agent::Request::AgentInfo) => Self::AgentInfo,
            Request::Agent(agent::Request::Members { wan: false }) if !case.is_remote() => Self::Members,
            Request::Health(health::Request::State { .. }) if case.is_remote() => Self::Members,
            Request::Health(health::Request::Service { name, .. }) if name == "consul" => Self::FindServer,
            Request::Health(health::Request::Service { read, .. }) if read.consistency == Consistency::Consistent => {
                Self::Health
            }
            Request::Health(health::Request::Service { passing: false, filter, .. })
            | Request::Catalog(catalog::Request::Nodes { filter, .. })
                if filter.node_meta == case.options.node_meta && case.options.filter.is_empty() =>
            {
                Self::Selection
            }
            Request::Refined(_) => Self::Selection,
            Request::Catalog(catalog::Request::Node { name, .. }) => Self::Services(name.clone()),
            Request::Session(session::Request::Create(_)) => Self::CreateSession,
            Request::Session(session::Request::Renew { .. }) => Self::Renew,
            Request::Session(session::Request::Destroy { .. }) => Self::Destroy,
            Request::Exec(exec::Request::Open { .. }) => Self::OpenInbox,
            Request::Exec(exec::Request::Collect { .. }) => Self::Collect,
            Request::Exec(exec::Request::Close { .. }) => Self::CloseInbox,
            Request::Kv(kv::Request::Put { key, .. }) if *key == case.key("job") => Self::WriteJob,
            Request::Kv(kv::Request::Put { key, .. }) if key.ends_with(b"/rollouts/web/lock") => Self::Lock,
            Request::Kv(kv::Request::Keys { prefix, .. }) if *prefix == case.key("") => Self::List,
            Request::Kv(kv::Request::DeleteTree { prefix }) if *prefix == case.key("") => Self::DeleteKeys,
            Request::Kv(kv::Request::Get { .. }) => Self::Read,
            Request::Event(event::Request::Fire(event))
                if case.names_targets() || event.node_filter != case.options.node =>
            {
                let names = event.node_filter.replace(['^', '(', ')', '$', '\\'], "");
                Self::Fire(names.split('|').map(str::to_owned).collect())
            }
            Request::Event(event::Request::Fire(_)) => Self::Fire(Vec::new()),
            other => return Err(violation!("exec/known-requests", "the coordinator sent {other:?}")),
        })
    }
}
