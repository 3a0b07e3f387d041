//! Builds the requests that a job's coordinator should send according to the documentation. Also defines the simplified
//! replies that the model works with.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use lictor_core::api::exec::{Inbox, Piece, Progress};
use lictor_core::api::filter::Criteria;
use lictor_core::api::kv::PutMode;
use lictor_core::api::session::{NewSession, Ttl};
use lictor_core::api::{
    Call, Consistency, ReadOptions, Request, agent, catalog, event, exec, health, kv, refined, session,
};
use lictor_core::exec::coordinator::NodeStatus;
use lictor_core::exec::layout::CommandSpec;
use lictor_core::id::{Index, PeerId};
use lictor_core::time::Duration;
use serde_json::{Value, json};
use uuid::Uuid;

use super::case::{AGENT, COMMAND, Case, HOME};

/// The longest time that a request blocks.
pub(super) const BLOCK: Duration = Duration::from_secs(30);
/// The server of the remote datacenter.
pub(super) const SERVER: &str = "far";
/// The text of every injected error.
pub(super) const ERROR: &str = "injected error";
/// The fixed ID that the scripted cluster assigns to every fired event.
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
    OpenInbox,
    WriteJob,
    Fire(Vec<String>),
    List,
    /// A read of a node's output or exit code. The fields are:
    ///
    /// - The node's name.
    /// - The number of the output chunk, or `None` to read the exit code.
    /// - Whether the read must be consistent.
    Read(String, Option<u32>, bool),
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

/// A reply in the abstract form that the model uses.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// The request succeeded. This variant carries no data, because the model derives the result from the [`Case`].
    Done,
    /// The request found nothing, or could not acquire its key.
    Nothing,
    /// The response has the wrong type.
    Unexpected,
    Error {
        is_transient: bool,
    },
    Listing(Index, Vec<(Bytes, Key)>),
    Chunk(Bytes),
    Exit(Exit),
    Pieces(Vec<Piece>),
}

/// The job state that is needed to build the expected requests.
#[derive(Debug, Default)]
pub(super) struct Context {
    /// The `?index=` value for the next blocking query that lists the job's keys.
    pub(super) index: Index,
    pub(super) has_inbox: bool,
    /// The job's value as the coordinator wrote it.
    pub(super) job: Bytes,
    pub(super) progress: BTreeMap<String, Progress>,
    /// Whether the next request for output must be a keepalive, which only keeps the inbox open.
    pub(super) is_keepalive: bool,
}

/// Returns the API call that the coordinator is expected to make for the step that `purpose` identifies.
pub(super) fn call(case: &Case, context: &Context, purpose: &Purpose) -> Call {
    let options = &case.options;
    let consistency = if options.stale { Consistency::Stale } else { Consistency::Default };
    let read = ReadOptions { consistency, ..ReadOptions::default() };
    let (session, filter) = (case.session, catalog::Filter::default());
    let request: Request = match purpose {
        Purpose::AgentInfo => agent::Request::AgentInfo.into(),
        Purpose::Members if case.is_remote() => health::Request::State { state: "any".to_owned(), filter, read }.into(),
        Purpose::Members => agent::Request::Members { wan: false }.into(),
        Purpose::Selection => selection(case, read),
        Purpose::Services(name) => catalog::Request::Node { name: name.clone(), read }.into(),
        Purpose::FindServer => {
            health::Request::Service { name: "consul".to_owned(), tag: None, passing: true, filter, read }.into()
        }
        Purpose::CreateSession => session::Request::Create(new_session(case)).into(),
        Purpose::OpenInbox => exec::Request::Open { prefix: case.prefix(), session }.into(),
        Purpose::WriteJob => {
            let (value, mode) = (job(case, context).to_string().into(), PutMode::Acquire(session.to_string()));
            kv::Request::Put { key: case.key("job").into(), value, flags: 0, mode }.into()
        }
        Purpose::Fire(nodes) => event::Request::Fire(announcement(case, context, nodes)).into(),
        Purpose::List => {
            let read = ReadOptions { index: context.index, wait: Some(BLOCK), ..read };
            kv::Request::Keys { prefix: case.key("").into(), separator: Bytes::new(), read }.into()
        }
        Purpose::Read(node, number, is_consistent) => {
            let rest = number.map_or_else(|| format!("{node}/exit"), |number| format!("{node}/out/{number:05x}"));
            let consistency = if *is_consistent { Consistency::Consistent } else { consistency };
            kv::Request::Get { key: case.key(&rest).into(), read: ReadOptions { consistency, ..read } }.into()
        }
        Purpose::Collect => {
            let (mut progress, mut wait) = (context.progress.clone(), Some(BLOCK));
            if context.is_keepalive {
                progress.values_mut().for_each(|progress| *progress = Progress { taken: 0, have: u32::MAX });
                wait = Some(Duration::from_nanos(1));
            }
            exec::Request::Collect { prefix: case.prefix(), session, progress, wait }.into()
        }
        Purpose::Renew => session::Request::Renew { id: session.to_string() }.into(),
        Purpose::CloseInbox => exec::Request::Close { prefix: case.prefix(), session }.into(),
        Purpose::Destroy => session::Request::Destroy { id: session.to_string() }.into(),
        Purpose::DeleteKeys => kv::Request::DeleteTree { prefix: case.key("").into() }.into(),
    };
    let is_for_agent = matches!(request, Request::Agent(_) | Request::Exec(_));
    Call { datacenter: options.datacenter.clone().filter(|_| !is_for_agent), token: options.token.clone(), request }
}

/// Returns whether two calls are equal, apart from the formatting of their JSON.
pub(super) fn is_same(call: &Call, other: &Call) -> bool {
    fn split(call: &Call) -> (Call, Option<Value>) {
        let mut call = call.clone();
        let json = match &mut call.request {
            Request::Kv(kv::Request::Put { value, .. }) => std::mem::take(value),
            Request::Event(event::Request::Fire(event)) => std::mem::take(&mut event.payload),
            _ => Bytes::new(),
        };
        (call, serde_json::from_slice(&json).ok())
    }
    let has_json = matches!(call.request, Request::Kv(kv::Request::Put { .. }) | Request::Event(_));
    if has_json { split(call) == split(other) } else { call == other }
}

fn selection(case: &Case, read: ReadOptions) -> Request {
    let options = &case.options;
    let filter = catalog::Filter { near: None, node_meta: options.node_meta.clone() };
    let request: Request = match options.service_name.as_str() {
        "" => catalog::Request::Nodes { filter, read }.into(),
        name => health::Request::Service { name: name.to_owned(), tag: None, passing: false, filter, read }.into(),
    };
    if options.filter.is_empty() {
        return request;
    }
    let mut criteria = Criteria::default();
    criteria.expression.clone_from(&options.filter);
    refined::Request::new(request).with_filter(criteria).into()
}

fn new_session(case: &Case) -> NewSession {
    let name = match (case.is_named(), case.is_remote()) {
        (true, _) => format!("Remote Exec command {COMMAND}"),
        (false, true) => format!("Remote Exec via {AGENT}@{HOME}"),
        (false, false) => "Remote Exec".to_owned(),
    };
    NewSession {
        name,
        node: case.is_remote().then(|| SERVER.to_owned()),
        checks: case.is_remote().then(Vec::new),
        behavior: "delete".to_owned(),
        ttl: Ttl { text: "15s".to_owned(), nanos: 15_000_000_000 },
        ..NewSession::default()
    }
}

fn job(case: &Case, context: &Context) -> Value {
    let (options, nanos) = (&case.options, |time: Duration| json!(time.as_nanos() as u64));
    let mut job = match &case.command {
        CommandSpec::Command(line) => json!({ "Command": line }),
        CommandSpec::Program(words) => json!({ "Args": words }),
        CommandSpec::Script(script) => json!({ "Script": BASE64_STANDARD.encode(script) }),
        CommandSpec::Named { name, params } => json!({ "Name": name, "Params": params }),
    };
    job["Wait"] = nanos(options.wait);
    if case.needs_new_agents() || case.collects == Some(true) {
        job["Details"] = json!(true);
    }
    if let Some(timeout) = options.timeout {
        job["Timeout"] = nanos(timeout);
    }
    if let Some(limit) = options.wait_healthy {
        job["WaitHealthy"] = json!(options.service_name);
        job["HealthTimeout"] = nanos(limit);
    }
    if context.has_inbox {
        let (id, peer) = (INBOX.id.simple().to_string(), INBOX.peer.0.simple().to_string());
        job["Inbox"] = json!({ "ID": id, "Peer": peer, "Address": INBOX.address.to_string() });
    }
    job
}

/// Returns a pattern that matches a node's name literally.
pub(super) fn escaped(name: &str) -> String {
    name.replace('.', "\\.").replace('+', "\\+")
}

fn announcement(case: &Case, context: &Context, nodes: &[String]) -> event::Event {
    let (options, session) = (&case.options, case.session.to_string());
    let (name, payload) = if case.is_named() {
        let digest = BASE64_STANDARD.encode(ring::digest::digest(&ring::digest::SHA256, &context.job));
        (format!("_lictor-run:{COMMAND}"), json!({ "Session": session, "SHA256": digest }))
    } else if case.needs_new_agents() {
        ("_rexec".to_owned(), json!({ "Prefix": case.prefix(), "Session": { "ID": session } }))
    } else {
        ("_rexec".to_owned(), json!({ "Prefix": case.prefix(), "Session": session }))
    };
    let names = nodes.iter().map(|name| escaped(name)).collect::<Vec<_>>().join("|");
    event::Event {
        name,
        payload: payload.to_string().into(),
        node_filter: match nodes.len() {
            0 => options.node.clone(),
            1 => format!("^{names}$"),
            _ => format!("^({names})$"),
        },
        service_filter: options.service.clone(),
        tag_filter: if options.service.is_empty() { String::new() } else { options.tag.clone() },
        ..event::Event::default()
    }
}
