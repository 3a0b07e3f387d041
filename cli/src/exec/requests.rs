//! Converts a coordinator's requests to HTTP, and the responses to its answers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use lictor_core::api::agent::{AgentInfo, Member, MemberStatus, Settings};
use lictor_core::api::kv::{Entry, PutMode};
use lictor_core::api::session::{Behavior, NewSession, Session, Ttl};
use lictor_core::api::{
    Call, Consistency, Read, ReadMeta, ReadOptions, Request, Response, agent, catalog, event, exec, health, kv, session,
};
use lictor_core::coordinate::Coordinate;
use lictor_core::duration;
use lictor_core::exec::coordinator::{Answer, RequestError};
use lictor_core::id::{Index, PeerId, SessionId};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::client::{self, Client};

/// Timeout for an agent's response, in addition to the time for which the request may block. Nothing else reveals a
/// machine without power or a stopped agent. It is longer than agents wait for a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

/// HTTP request.
#[derive(Debug, PartialEq, Eq)]
struct Http {
    method: Method,
    path: String,
    query: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Http {
    fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), query: Vec::new(), body: Bytes::new() }
    }

    fn get(path: impl Into<String>, read: &ReadOptions) -> Self {
        let mut http = Self::new(Method::GET, path);
        match read.consistency {
            Consistency::Default => {}
            Consistency::Consistent => http = http.with("consistent", ""),
            Consistency::Stale => http = http.with("stale", ""),
        }
        if read.index > Index(0) {
            http = http.with("index", read.index.to_string());
        }
        match read.wait {
            Some(wait) => http.with("wait", duration::format(wait)),
            None => http,
        }
    }

    fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.push((name, value.into()));
        self
    }

    /// Adds a parameter unless its value is empty.
    fn with_some(self, name: &'static str, value: &str) -> Self {
        if value.is_empty() { self } else { self.with(name, value) }
    }
}

/// Sends a call to an agent.
pub(super) async fn send(client: &Client, call: Call) -> Answer {
    send_within(client, call, TIMEOUT).await
}

async fn send_within(client: &Client, call: Call, timeout: Duration) -> Answer {
    let limit = may_block(&call.request).saturating_add(timeout);
    let late = |_| RequestError { text: format!("no answer within {}", duration::format(limit)), is_transient: true };
    tokio::time::timeout(limit, exchange(client, call)).await.unwrap_or_else(|elapsed| Err(late(elapsed)))
}

/// Returns the time for which an agent may block this request.
fn may_block(request: &Request) -> Duration {
    let wait = match request {
        Request::Exec(exec::Request::Collect { wait, .. }) => *wait,
        _ => request.read_options().and_then(|read| read.wait),
    };
    wait.unwrap_or_default()
}

async fn exchange(client: &Client, call: Call) -> Answer {
    let unknown = || RequestError { text: format!("no HTTP request for {:?}", call.request), is_transient: false };
    let mut http = request(&call.request).ok_or_else(unknown)?;
    if let Some(datacenter) = &call.datacenter {
        http = http.with("dc", datacenter.clone());
    }
    let query: Vec<(&str, &str)> = http.query.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let answer =
        client.ask(&http.method, &http.path, &query, http.body.clone()).await.map_err(|error| request_error(&error))?;
    let meta = ReadMeta { index: Index(answer.index.unwrap_or(0)), known_leader: true, ..ReadMeta::default() };
    let missing = answer.status == StatusCode::NOT_FOUND;
    let body = match (&call.request, missing) {
        // No entries are a valid answer.
        (Request::Kv(_), true) => Bytes::from_static(b"[]"),
        _ => answer.ok().map_err(|error| request_error(&error))?,
    };
    let unreadable =
        || RequestError { text: format!("unreadable answer to {} {}", http.method, http.path), is_transient: false };
    let value: Value = serde_json::from_slice(&body).map_err(|_| unreadable())?;
    response(&call.request, meta, &value).ok_or_else(unreadable)
}

fn request_error(error: &client::Error) -> RequestError {
    RequestError { text: error.to_string(), is_transient: error.is_transient() }
}

/// Converts a request to HTTP; `None` for those that no coordinator sends.
fn request(request: &Request) -> Option<Http> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    Some(match request {
        Request::Agent(agent::Request::AgentInfo) => Http::new(Method::GET, "agent/self"),
        Request::Agent(agent::Request::Members { wan: false }) => {
            Http::new(Method::GET, "agent/members").with("all-tags", "")
        }
        Request::Catalog(catalog::Request::Node { name, read }) => Http::get(format!("catalog/node/{name}"), read),
        Request::Health(health::Request::State { state, read, .. }) => Http::get(format!("health/state/{state}"), read),
        Request::Health(health::Request::Service { name, passing: true, read, .. }) => {
            Http::get(format!("health/service/{name}"), read).with("passing", "1")
        }
        Request::Session(session::Request::Create(session)) => {
            Http { body: session_json(session).to_string().into(), ..Http::new(Method::PUT, "session/create") }
        }
        Request::Session(session::Request::Renew { id }) => Http::new(Method::PUT, format!("session/renew/{id}")),
        Request::Session(session::Request::Destroy { id }) => Http::new(Method::PUT, format!("session/destroy/{id}")),
        Request::Kv(kv::Request::Put { key, value, mode: PutMode::Acquire(session), .. }) => {
            let http = Http::new(Method::PUT, format!("kv/{}", text(key))).with("acquire", session.clone());
            Http { body: value.clone(), ..http }
        }
        Request::Kv(kv::Request::Keys { prefix, read, .. }) => {
            Http::get(format!("kv/{}", text(prefix)), read).with("keys", "")
        }
        Request::Kv(kv::Request::Get { key, read }) => Http::get(format!("kv/{}", text(key)), read),
        Request::Kv(kv::Request::DeleteTree { prefix }) => {
            Http::new(Method::DELETE, format!("kv/{}", text(prefix))).with("recurse", "")
        }
        Request::Event(event::Request::Fire(event)) => {
            let http = Http::new(Method::PUT, format!("event/fire/{}", event.name))
                .with_some("node", &event.node_filter)
                .with_some("service", &event.service_filter)
                .with_some("tag", &event.tag_filter);
            Http { body: event.payload.clone(), ..http }
        }
        Request::Exec(request) => {
            let method = match request {
                exec::Request::Open { .. } => Method::PUT,
                exec::Request::Collect { .. } => Method::POST,
                exec::Request::Close { .. } => Method::DELETE,
            };
            let http = Http::new(method, format!("exec/output/{}", request.session()));
            let http = http.with("prefix", request.prefix());
            match request {
                exec::Request::Collect { progress, wait, .. } => {
                    let wait = wait.map(duration::format).unwrap_or_default();
                    Http { body: progress_json(progress).to_string().into(), ..http.with_some("wait", &wait) }
                }
                _ => http,
            }
        }
        _ => return None,
    })
}

/// Returns the progress of all nodes as the endpoint's JSON.
fn progress_json(progress: &BTreeMap<String, exec::Progress>) -> Value {
    let nodes =
        progress.iter().map(|(node, progress)| json!({ "Node": node, "Taken": progress.taken, "Have": progress.have }));
    json!({ "Nodes": nodes.collect::<Vec<_>>() })
}

/// Returns a new session as the endpoint's JSON. Defaults are left out.
fn session_json(session: &NewSession) -> Value {
    let mut session_json = json!({ "Name": session.name, "Behavior": session.behavior, "TTL": session.ttl.text });
    if let Some(node) = &session.node {
        session_json["Node"] = node.as_str().into();
    }
    if let Some(checks) = &session.checks {
        session_json["Checks"] = json!(checks);
    }
    session_json
}

/// Converts a response, as far as coordinators use it; `None` if it is malformed.
fn response(request: &Request, meta: ReadMeta, value: &Value) -> Option<Response> {
    Some(match request {
        Request::Agent(agent::Request::AgentInfo) => Response::AgentInfo(Box::new(agent_info(value)?)),
        Request::Agent(_) => Response::Members(value.as_array()?.iter().map(member).collect::<Option<_>>()?),
        Request::Catalog(_) => {
            let node = if value.is_null() { None } else { Some(node_services(value)?) };
            Response::NodeServices(Read { meta, value: node })
        }
        Request::Health(health::Request::State { .. }) => {
            let checks = value.as_array()?.iter().map(|check| {
                let (node, id) = (string(&check["Node"])?, string(&check["CheckID"])?);
                Some(Arc::new(catalog::Check { node, id, ..Default::default() }))
            });
            Response::Checks(Read { meta, value: checks.collect::<Option<_>>()? })
        }
        Request::Health(_) => {
            let instances = value.as_array()?.iter().map(|instance| {
                let node = catalog::Node { name: string(&instance["Node"]["Node"])?, ..Default::default() };
                Some(health::Instance { node: node.into(), service: Arc::default(), checks: Vec::new() })
            });
            Response::HealthOf(Read { meta, value: instances.collect::<Option<_>>()? })
        }
        Request::Session(session::Request::Create(_)) => {
            Response::SessionCreated(SessionId::parse(value["ID"].as_str()?)?)
        }
        Request::Session(session::Request::Renew { id }) => Response::Renewed(Arc::new(renewed(SessionId::parse(id)?))),
        Request::Kv(kv::Request::Keys { .. }) => {
            let keys =
                value.as_array()?.iter().map(|key| key.as_str().map(|key| Bytes::copy_from_slice(key.as_bytes())));
            Response::KvKeys(Read { meta, value: keys.collect::<Option<_>>()? })
        }
        Request::Kv(kv::Request::Get { .. }) => {
            Response::KvEntries(Read { meta, value: value.as_array()?.iter().map(entry).collect::<Option<_>>()? })
        }
        Request::Session(_) | Request::Kv(_) => Response::Done(value.as_bool()?),
        Request::Exec(exec::Request::Open { .. }) => Response::Inbox(exec::Inbox {
            id: Uuid::parse_str(value["ID"].as_str()?).ok()?,
            peer: PeerId(Uuid::parse_str(value["Peer"].as_str()?).ok()?),
            address: value["Address"].as_str()?.parse().ok()?,
        }),
        Request::Exec(exec::Request::Collect { .. }) => {
            Response::Collected(value.as_array()?.iter().map(piece).collect::<Option<_>>()?)
        }
        Request::Exec(exec::Request::Close { .. }) => Response::Done(value.as_bool()?),
        Request::Event(event::Request::Fire(event)) => {
            let id = Uuid::parse_str(value["ID"].as_str()?).ok()?;
            Response::Fired(event::Event { id, ..event.clone() })
        }
        _ => return None,
    })
}

fn agent_info(value: &Value) -> Option<AgentInfo> {
    let config = &value["Config"];
    let stats = value["Stats"].as_object().map(|subjects| {
        let figures = |subject: &Value| -> BTreeMap<String, String> {
            let figures = subject.as_object().into_iter().flatten();
            figures.filter_map(|(name, figure)| Some((name.clone(), string(figure)?))).collect()
        };
        subjects.iter().map(|(name, subject)| (name.clone(), figures(subject))).collect()
    });
    let datacenter = string(&config["Datacenter"])?;
    Some(AgentInfo {
        config: Settings {
            node_name: string(&config["NodeName"])?,
            // Later releases of Consul do not tell it here: there may be access control.
            acl_datacenter: string(&config["ACLDatacenter"]).unwrap_or_else(|| datacenter.clone()),
            datacenter,
            ..Settings::default()
        },
        // Later releases of Consul omit it if gossip is disabled. It is not used here.
        member: member(&value["Member"]).unwrap_or_else(|| unknown_member(String::new())),
        coordinate: Coordinate::default(),
        stats: stats.unwrap_or_default(),
    })
}

fn member(value: &Value) -> Option<Member> {
    let status = match value["Status"].as_u64()? {
        1 => MemberStatus::Alive,
        2 => MemberStatus::Leaving,
        3 => MemberStatus::Left,
        4 => MemberStatus::Failed,
        _ => MemberStatus::None,
    };
    let tags = value["Tags"].as_object().into_iter().flatten();
    let tags = tags.filter_map(|(name, value)| Some((name.clone(), string(value)?))).collect();
    Some(Member { status, tags, ..unknown_member(string(&value["Name"])?) })
}

fn unknown_member(name: String) -> Member {
    let address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    Member { name, address, port: 0, tags: BTreeMap::new(), status: MemberStatus::None }
}

fn node_services(value: &Value) -> Option<catalog::NodeServices> {
    let node = catalog::Node { name: string(&value["Node"]["Node"])?, ..Default::default() };
    let services = value["Services"].as_object()?.values().map(|service| {
        let tags = service["Tags"].as_array().map(|tags| tags.iter().filter_map(string).collect());
        let (id, name) = (string(&service["ID"])?, string(&service["Service"])?);
        Some(Arc::new(catalog::Service { id, name, tags, ..Default::default() }))
    });
    Some(catalog::NodeServices { node: node.into(), services: services.collect::<Option<_>>()? })
}

fn entry(value: &Value) -> Option<Arc<Entry>> {
    let key = Bytes::from(string(&value["Key"])?);
    let stored = match &value["Value"] {
        Value::Null => Vec::new(),
        text => STANDARD.decode(text.as_str()?).ok()?,
    };
    let session = value["Session"].as_str().and_then(SessionId::parse);
    let (create_index, modify_index) = (Index(0), Index(value["ModifyIndex"].as_u64().unwrap_or(0)));
    let lock_index = value["LockIndex"].as_u64().unwrap_or(0);
    Some(Arc::new(Entry { key, value: stored.into(), flags: 0, create_index, modify_index, lock_index, session }))
}

fn piece(value: &Value) -> Option<exec::Piece> {
    let number = u32::try_from(value["Number"].as_u64()?).ok()?;
    let output = STANDARD.decode(value["Output"].as_str()?).ok()?;
    Some(exec::Piece { node: string(&value["Node"])?, number, output: output.into() })
}

/// Makes a renewed session of which only the ID is known.
fn renewed(id: SessionId) -> Session {
    Session {
        id,
        name: String::new(),
        node: String::new(),
        checks: Vec::new(),
        lock_delay: session::DEFAULT_LOCK_DELAY,
        behavior: Behavior::Delete,
        ttl: Ttl::default(),
        create_index: Index(0),
        check_lists: None,
    }
}

fn string(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stopped agent still accepts connections.
    #[tokio::test]
    async fn unresponsive_agent_times_out() {
        let agent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::at(agent.local_addr().unwrap().to_string());
        let call = Call::new(Request::Agent(agent::Request::AgentInfo));
        let error = send_within(&client, call, Duration::from_millis(50)).await.unwrap_err();
        assert_eq!(error, RequestError { text: "no answer within 50ms".to_owned(), is_transient: true });
    }

    #[test]
    fn blocking_requests_have_longer_timeouts() {
        let wait = Some(Duration::from_secs(30));
        let read = ReadOptions { index: Index(7), wait, consistency: Consistency::Default };
        let keys = kv::Request::Keys { prefix: "x".into(), separator: Bytes::new(), read };
        assert_eq!(may_block(&keys.into()), Duration::from_secs(30));
        let session = SessionId::parse("adf4238a-882b-9ddc-4a9d-5b6758e4159e").unwrap();
        let (prefix, progress) = ("p".to_owned(), BTreeMap::new());
        let collect = exec::Request::Collect { prefix, session, progress, wait };
        assert_eq!(may_block(&collect.into()), Duration::from_secs(30));
        assert_eq!(may_block(&agent::Request::AgentInfo.into()), Duration::ZERO);
    }

    fn formatted(request_: impl Into<Request>) -> String {
        let http = request(&request_.into()).unwrap();
        let query: Vec<_> = http.query.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let body = String::from_utf8_lossy(&http.body);
        format!("{} {}?{} {body}", http.method, http.path, query.join("&"))
    }

    #[test]
    fn requests_equal_those_of_consuls_command() {
        let wait = Some(Duration::from_secs(2));
        let read = ReadOptions { index: Index(7), wait, consistency: Consistency::Stale };
        let keys = kv::Request::Keys { prefix: "_rexec/x/".into(), separator: Bytes::new(), read };
        assert_eq!(formatted(keys), "GET kv/_rexec/x/?stale=&index=7&wait=2s&keys= ");
        let ttl = Ttl { text: "15s".into(), nanos: 15_000_000_000 };
        let session =
            NewSession { name: "Remote Exec".into(), behavior: "delete".into(), ttl, ..NewSession::default() };
        assert_eq!(formatted(session::Request::Create(session)), {
            r#"PUT session/create? {"Behavior":"delete","Name":"Remote Exec","TTL":"15s"}"#
        });
        let event = event::Event {
            name: "_rexec".into(),
            payload: "{}".into(),
            node_filter: "a&b".into(),
            ..Default::default()
        };
        assert_eq!(formatted(event::Request::Fire(event)), "PUT event/fire/_rexec?node=a&b {}");
        let put = kv::Request::Put { key: "k".into(), value: "v".into(), flags: 0, mode: PutMode::Acquire("s".into()) };
        assert_eq!(formatted(put), "PUT kv/k?acquire=s v");
        let session = SessionId(Uuid::from_u128(1));
        let (prefix, progress) = ("p".to_owned(), exec::Progress { taken: 1, have: 2 });
        assert_eq!(formatted(exec::Request::Open { prefix: prefix.clone(), session }), {
            "PUT exec/output/00000000-0000-0000-0000-000000000001?prefix=p "
        });
        let progress = [("n".to_owned(), progress)].into();
        assert_eq!(formatted(exec::Request::Collect { prefix, session, progress, wait }), {
            "POST exec/output/00000000-0000-0000-0000-000000000001?prefix=p&wait=2s {\"Nodes\":[{\"Have\":2,\"Node\":\"n\",\"Taken\":1}]}"
        });
    }

    #[test]
    fn responses_are_converted() {
        let answer = |request_: Request, value: Value| response(&request_, ReadMeta::default(), &value);
        let this = json!({ "Config": { "NodeName": "n", "Datacenter": "dc1" },
            "Stats": { "serf_lan": { "members": "3" }, "runtime": { "x": 1 } } });
        let Some(Response::AgentInfo(agent_info)) = answer(agent::Request::AgentInfo.into(), this) else {
            panic!("unreadable")
        };
        assert_eq!((&*agent_info.config.node_name, &*agent_info.stats["serf_lan"]["members"]), ("n", "3"));
        for (told, acl_datacenter) in [(json!(""), ""), (json!("dc2"), "dc2"), (Value::Null, "dc1")] {
            let this = json!({ "Config": { "NodeName": "n", "Datacenter": "dc1", "ACLDatacenter": told } });
            assert_eq!(super::agent_info(&this).unwrap().config.acl_datacenter, acl_datacenter);
        }
        let members = json!([{ "Name": "a", "Status": 1 }, { "Name": "b", "Status": 4 }]);
        let Some(Response::Members(members)) = answer(agent::Request::Members { wan: false }.into(), members) else {
            panic!("unreadable")
        };
        assert_eq!((members[0].status, members[1].status), (MemberStatus::Alive, MemberStatus::Failed));
        let get = || kv::Request::Get { key: "k".into(), read: ReadOptions::default() };
        let entries = json!([{ "Key": "k", "Value": "aGk=", "Session": "x" }]);
        let Some(Response::KvEntries(read)) = answer(get().into(), entries) else { panic!("unreadable") };
        assert_eq!(read.value[0].value, "hi");
        assert_eq!(answer(get().into(), json!([{ "Key": "k", "Value": "&" }])), None);
        assert_eq!(answer(get().into(), json!({})), None);
        let (prefix, session) = (String::new(), SessionId(Uuid::from_u128(1)));
        let open = exec::Request::Open { prefix: prefix.clone(), session };
        let id = Uuid::from_u128(7).to_string();
        let inbox = answer(open.into(), json!({ "ID": id, "Peer": id, "Address": "10.0.0.1:8300" }));
        assert!(matches!(inbox, Some(Response::Inbox(inbox)) if inbox.address.port() == 8300), "{inbox:?}");
        let collect =
            || exec::Request::Collect { prefix: prefix.clone(), session, progress: BTreeMap::new(), wait: None };
        let pieces = answer(collect().into(), json!([{ "Node": "n", "Number": 3, "Output": "aGk=" }]));
        let piece = exec::Piece { node: "n".into(), number: 3, output: "hi".into() };
        assert_eq!(pieces, Some(Response::Collected(vec![piece])));
        assert_eq!(answer(collect().into(), json!([{ "Node": "n", "Number": -3, "Output": "" }])), None);
        let node = catalog::Request::Node { name: "a".into(), read: ReadOptions::default() };
        let services =
            json!({ "Node": { "Node": "a" }, "Services": { "w": { "ID": "w", "Service": "web", "Tags": null } } });
        let Some(Response::NodeServices(read)) = answer(node.into(), services) else { panic!("unreadable") };
        assert_eq!(read.value.unwrap().services[0].id, "w");
    }
}
