//! Sends the requests of a `lictor exec` job over HTTP. The job's coordinator uses the engine's request and response
//! types, so this module converts between those types and the client library's.

use std::convert::identity;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use lictor_client::endpoints::agent::Pool;
use lictor_client::endpoints::session::NewSession;
use lictor_client::types::{self, ExecChunk, ExecInbox};
use lictor_client::{Client, Error, Query};
use lictor_core::api::agent::{AgentInfo, Member, MemberStatus, Settings};
use lictor_core::api::kv::{Entry, PutMode};
use lictor_core::api::session::{Behavior, Session, Ttl};
use lictor_core::api::{
    Call, Consistency, Read, ReadMeta, ReadOptions, Request, Response, agent, catalog, event, exec, health, kv, session,
};
use lictor_core::coordinate::Coordinate;
use lictor_core::duration;
use lictor_core::exec::coordinator::{Answer, RequestError};
use lictor_core::id::{Index, PeerId, SessionId};
use serde_json::json;

use crate::client;

/// How long to wait for an agent's response. The timeout detects a powered-off machine or a suspended agent. It is
/// longer than the time that the agent itself waits for a leader. A blocking query gets its own wait time on top of
/// this timeout.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A filter expression that matches no node, used to test whether an agent evaluates filters.
const MATCHES_NO_NODE: &str = "Node == \"\"";

/// Sends a call to an agent.
pub(super) async fn send(client: &Client, call: Call) -> Answer {
    send_within(client, call, TIMEOUT).await
}

async fn send_within(client: &Client, call: Call, timeout: Duration) -> Answer {
    let limit = max_blocking_time(&call.request).saturating_add(timeout);
    // Each call names its own datacenter and consistency mode.
    let client = client.clone().with_datacenter(call.datacenter.unwrap_or_default()).with_stale_reads(false);
    let Some(response) = client.timeout(limit, exchange(&client, &call.request)).await else {
        return Err(RequestError {
            text: format!("the agent did not respond within {}", duration::format(limit)),
            is_transient: true,
        });
    };
    response
        .map_err(client::Error::from)
        .map_err(|error| RequestError { text: error.to_string(), is_transient: error.is_transient() })
}

/// Returns how long an agent may block this request.
fn max_blocking_time(request: &Request) -> Duration {
    let wait = match request {
        Request::Exec(exec::Request::Collect { wait, .. }) => *wait,
        _ => request.read_options().and_then(|read| read.wait),
    };
    wait.unwrap_or_default()
}

/// Sends the HTTP equivalent of `request`. The response contains only the fields that the coordinator reads.
async fn exchange(client: &Client, request: &Request) -> Result<Response, Error> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    Ok(match request {
        Request::Agent(agent::Request::AgentInfo) => {
            Response::AgentInfo(Box::new(agent_info(client.agent().info().await?)))
        }
        Request::Agent(agent::Request::Members { wan: false }) => {
            Response::Members(client.agent().members(Pool::Lan).all_tags().await?.into_iter().map(member).collect())
        }
        Request::Catalog(catalog::Request::Node { name, read }) => {
            Response::NodeServices(query(client.catalog().node(name), read, |node| node.map(node_services)).await?)
        }
        Request::Health(health::Request::State { state, read, .. }) => {
            let checks = |checks: Vec<_>| checks.into_iter().map(check).collect();
            Response::Checks(query(client.health().state(&state.to_string()), read, checks).await?)
        }
        Request::Health(health::Request::Service { .. }) | Request::Catalog(catalog::Request::Nodes { .. }) => {
            select(client, request, "").await?
        }
        Request::Refined(refined) => {
            select(client, &refined.request, refined.criteria().map_or("", |criteria| &criteria.expression)).await?
        }
        Request::Session(session::Request::Create(session)) => {
            let id = client.sessions().create(&new_session(session)).await?;
            Response::SessionCreated(session_id(&id)?)
        }
        Request::Session(session::Request::Renew { id }) => {
            // Use the untyped request, because it reports an ended session as an error that contains the agent's
            // message.
            client.request(Method::PUT, format!("session/renew/{id}")).send().await?.ok()?;
            Response::Renewed(Arc::new(renewed(session_id(id)?)))
        }
        Request::Session(session::Request::Destroy { id }) => {
            client.sessions().destroy(id).await.map(|()| Response::Done(true))?
        }
        Request::Kv(kv::Request::Put { key, value, mode: PutMode::Acquire(session), .. }) => {
            Response::Done(client.kv().put(&text(key), value).acquire(session).await?)
        }
        Request::Kv(kv::Request::Keys { prefix, read, .. }) => {
            let keys = |keys: Vec<String>| keys.into_iter().map(Bytes::from).collect();
            Response::KvKeys(query(client.kv().keys(&text(prefix), ""), read, keys).await?)
        }
        Request::Kv(kv::Request::Get { key, read }) => {
            let entries = |found: Option<_>| found.into_iter().map(entry).collect();
            Response::KvEntries(query(client.kv().get(&text(key)), read, entries).await?)
        }
        Request::Kv(kv::Request::DeleteTree { prefix }) => {
            Response::Done(client.kv().delete_tree(&text(prefix)).await?)
        }
        Request::Event(event::Request::Fire(event)) => {
            let fire = client.events().fire(&event.name, &event.payload);
            let fired = fire.node(&event.node_filter).service(&event.service_filter).tag(&event.tag_filter).await?;
            Response::Fired(event::Event { id: parsed(&fired.id)?, ..event.clone() })
        }
        Request::Exec(request) => output(client, request).await?,
        _ => return Err(no_equivalent(request)),
    })
}

fn no_equivalent(request: &Request) -> Error {
    Error::Invalid(format!("{request:?} has no HTTP equivalent"))
}

/// Lists the nodes or service instances that match the request's metadata and a filter expression.
///
/// Old Consul agents ignore the metadata and the filter, and return everything. This function fails in that case,
/// because the job would otherwise run on nodes that the user has excluded.
async fn select(client: &Client, request: &Request, expression: &str) -> Result<Response, Error> {
    let unsupported = |option| {
        Error::Invalid(format!("the agent or its servers do not support {option}: upgrade them, or use -node"))
    };
    if !expression.is_empty() && !client.catalog().nodes().filter(MATCHES_NO_NODE).await?.is_empty() {
        return Err(unsupported("-filter"));
    }
    let check_meta = |filter: &catalog::Filter, node: &types::Node| {
        let matches = filter.node_meta.iter().all(|(key, value)| node.meta.get(key) == Some(value));
        if matches { Ok(()) } else { Err(unsupported("-node-meta")) }
    };
    match request {
        Request::Health(health::Request::Service { name, passing, filter, read, .. }) => {
            let all = client.health().service(name);
            let selected = filtered(if *passing { all.passing() } else { all }, filter, expression);
            let Read { meta, value } = query(selected, read, identity).await?;
            value.iter().try_for_each(|instance| check_meta(filter, &instance.node))?;
            Ok(Response::HealthOf(Read { meta, value: value.into_iter().map(instance).collect() }))
        }
        Request::Catalog(catalog::Request::Nodes { filter, read }) => {
            let Read { meta, value } =
                query(filtered(client.catalog().nodes(), filter, expression), read, identity).await?;
            value.iter().try_for_each(|node| check_meta(filter, node))?;
            Ok(Response::Nodes(Read { meta, value: value.into_iter().map(node).collect() }))
        }
        _ => Err(no_equivalent(request)),
    }
}

fn filtered<T>(query: Query<T>, filter: &catalog::Filter, expression: &str) -> Query<T> {
    let query = filter.node_meta.iter().fold(query, |query, (key, value)| query.node_meta(key, value));
    if expression.is_empty() { query } else { query.filter(expression) }
}

/// Runs a query with the coordinator's options, and converts its result.
async fn query<T, U>(query: Query<T>, read: &ReadOptions, convert: impl FnOnce(T) -> U) -> Result<Read<U>, Error> {
    let query = match read.consistency {
        Consistency::Default => query,
        Consistency::Consistent => query.consistent(),
        Consistency::Stale => query.stale(),
    };
    let found = read.wait.into_iter().fold(query.after(read.index.0), Query::wait).indexed().await?;
    let meta = ReadMeta { index: Index(found.index), known_leader: true, ..ReadMeta::default() };
    Ok(Read { meta, value: convert(found.value) })
}

/// Sends a request that opens, reads or closes a job's inbox. The inbox is where the agent collects the job's output.
async fn output(client: &Client, request: &exec::Request) -> Result<Response, Error> {
    let http =
        |method| client.request(method, format!("exec/output/{}", request.session())).param("prefix", request.prefix());
    Ok(match request {
        exec::Request::Open { .. } => {
            let inbox: ExecInbox = http(Method::PUT).send().await?.json()?;
            let (id, peer, address) = (parsed(&inbox.id)?, PeerId(parsed(&inbox.peer)?), parsed(&inbox.address)?);
            Response::Inbox(exec::Inbox { id, peer, address })
        }
        exec::Request::Collect { progress, wait, .. } => {
            let nodes = progress.iter().map(|(node, at)| json!({ "Node": node, "Taken": at.taken, "Have": at.have }));
            let mut collect = http(Method::POST).json(&json!({ "Nodes": nodes.collect::<Vec<_>>() }));
            if let Some(wait) = wait {
                collect = collect.param("wait", duration::format(*wait));
            }
            let chunks: Vec<ExecChunk> = collect.send().await?.json()?;
            let piece = |ExecChunk { node, number, output, .. }| exec::Piece { node, number, output };
            Response::Collected(chunks.into_iter().map(piece).collect())
        }
        exec::Request::Close { .. } => Response::Done(http(Method::DELETE).send().await?.json()?),
    })
}

fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, Error> {
    text.parse().map_err(|error| Error::Decode(format!("{text:?}: {error}")))
}

fn session_id(text: &str) -> Result<SessionId, Error> {
    SessionId::parse(text).ok_or_else(|| Error::Decode(format!("{text:?} is not a session ID")))
}

fn new_session(session: &session::NewSession) -> NewSession {
    let mut new = NewSession::new(&session.name);
    if let Some(Some(ttl)) = duration::parse_positive(&session.ttl.text) {
        new = new.ttl(ttl);
    }
    if session.behavior == "delete" {
        new = new.delete_keys();
    }
    if session.lock_delay != session::DEFAULT_LOCK_DELAY {
        new = new.lock_delay(session.lock_delay);
    }
    if let Some(node) = &session.node {
        new = new.node(node);
    }
    if let Some(checks) = &session.checks {
        new = new.checks(checks.iter().cloned());
    }
    new
}

fn agent_info(info: types::AgentInfo) -> AgentInfo {
    let types::AgentConfig { node_name, datacenter, acl_datacenter, .. } = info.config;
    // Later releases of Consul do not report the ACL datacenter, so assume that ACLs are enabled.
    let acl_datacenter = acl_datacenter.unwrap_or_else(|| datacenter.clone());
    AgentInfo {
        config: Settings { node_name, acl_datacenter, datacenter, ..Settings::default() },
        member: member(info.member),
        coordinate: Coordinate::default(),
        stats: info.stats,
    }
}

fn member(member: types::Member) -> Member {
    let status = match member.status_name() {
        "alive" => MemberStatus::Alive,
        "leaving" => MemberStatus::Leaving,
        "left" => MemberStatus::Left,
        "failed" => MemberStatus::Failed,
        _ => MemberStatus::None,
    };
    Member { name: member.name, address: IpAddr::V4(Ipv4Addr::UNSPECIFIED), port: 0, tags: member.tags, status }
}

fn node(node: types::Node) -> Arc<catalog::Node> {
    Arc::new(catalog::Node { name: node.node, ..Default::default() })
}

fn service(types::Service { id, service: name, tags, .. }: types::Service) -> Arc<catalog::Service> {
    Arc::new(catalog::Service { id, name, tags: Some(tags), ..Default::default() })
}

fn check(types::Check { node, id, status, service_id, .. }: types::Check) -> Arc<catalog::Check> {
    Arc::new(catalog::Check { node, id, status, service_id, ..Default::default() })
}

fn instance(instance: types::ServiceHealth) -> health::Instance {
    let checks = instance.checks.into_iter().map(check).collect();
    health::Instance { node: node(instance.node), service: service(instance.service), checks }
}

fn node_services(found: types::NodeServices) -> catalog::NodeServices {
    catalog::NodeServices { node: node(found.node), services: found.services.into_values().map(service).collect() }
}

fn entry(entry: types::Entry) -> Arc<Entry> {
    Arc::new(Entry {
        key: entry.key.into(),
        value: entry.value,
        flags: entry.flags,
        create_index: Index(entry.create_index),
        modify_index: Index(entry.modify_index),
        lock_index: entry.lock_index,
        session: entry.session.as_deref().and_then(SessionId::parse),
    })
}

/// Builds a placeholder for a renewed session. Only its ID is meaningful.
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
        agent: None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Mutex;

    use lictor_client::transport::{Body, BoxFuture, Transport, TransportError};
    use lictor_core::api::filter::Criteria;
    use lictor_core::api::refined;
    use serde_json::Value;
    use uuid::Uuid;

    use super::*;

    /// Checks that a request times out if the agent never responds. A suspended agent process still accepts
    /// connections, so only a timeout can detect it.
    #[tokio::test]
    async fn unresponsive_agent_times_out() {
        let agent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = client::Client::at(agent.local_addr().unwrap().to_string());
        let call = Call::new(Request::Agent(agent::Request::AgentInfo));
        let error = send_within(client.api(), call, Duration::from_millis(50)).await.unwrap_err();
        assert_eq!(
            error,
            RequestError { text: "the agent did not respond within 50ms".to_owned(), is_transient: true }
        );
    }

    #[test]
    fn blocking_requests_have_longer_timeouts() {
        let wait = Some(Duration::from_secs(30));
        let read = ReadOptions { index: Index(7), wait, consistency: Consistency::Default };
        let keys = kv::Request::Keys { prefix: "x".into(), separator: Bytes::new(), read };
        assert_eq!(max_blocking_time(&keys.into()), Duration::from_secs(30));
        let session = SessionId::parse("adf4238a-882b-9ddc-4a9d-5b6758e4159e").unwrap();
        let (prefix, progress) = ("p".to_owned(), BTreeMap::new());
        let collect = exec::Request::Collect { prefix, session, progress, wait };
        assert_eq!(max_blocking_time(&collect.into()), Duration::from_secs(30));
        assert_eq!(max_blocking_time(&agent::Request::AgentInfo.into()), Duration::ZERO);
    }

    /// A mock transport that records the request and returns a fixed response.
    struct MockTransport {
        response: Value,
        seen: Arc<Mutex<String>>,
    }

    impl Transport for MockTransport {
        fn send(&self, request: hyper::Request<Bytes>) -> BoxFuture<'_, Result<hyper::Response<Body>, TransportError>> {
            let body = String::from_utf8_lossy(request.body());
            *self.seen.lock().unwrap() = format!("{} {} {body}", request.method(), request.uri());
            Box::pin(async { Ok(hyper::Response::new(Bytes::from(self.response.to_string()).into())) })
        }

        fn now(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'_, ()> {
            Box::pin(std::future::pending())
        }

        fn spawn(&self, _: BoxFuture<'static, ()>) {
            unreachable!("single requests need no task");
        }
    }

    /// Sends `request` to a mock that replies with `response`. Returns the HTTP request as text, and the converted
    /// response.
    fn exchanged(request: Request, response: Value) -> (String, Option<Response>) {
        let seen = Arc::default();
        let client = Client::with_transport(MockTransport { response, seen: Arc::clone(&seen) });
        let answer = futures_util::FutureExt::now_or_never(send(&client, Call::new(request))).unwrap();
        (seen.lock().unwrap().clone(), answer.ok())
    }

    fn formatted(request: impl Into<Request>) -> String {
        exchanged(request.into(), Value::Null).0
    }

    #[test]
    fn requests_match_consul_exec() {
        let wait = Some(Duration::from_secs(2));
        let read = ReadOptions { index: Index(7), wait, consistency: Consistency::Stale };
        let keys = kv::Request::Keys { prefix: "_rexec/x/".into(), separator: Bytes::new(), read };
        assert_eq!(formatted(keys), "GET /v1/kv/_rexec/x/?keys=&separator=&index=7&wait=2s&stale= ");
        let ttl = Ttl { text: "15s".into(), nanos: 15_000_000_000 };
        let session =
            session::NewSession { name: "Remote Exec".into(), behavior: "delete".into(), ttl, ..Default::default() };
        assert_eq!(formatted(session::Request::Create(session)), {
            r#"PUT /v1/session/create {"Name":"Remote Exec","TTL":"15s","Behavior":"delete"}"#
        });
        let event = event::Event {
            name: "_rexec".into(),
            payload: "{}".into(),
            node_filter: "a&b".into(),
            ..Default::default()
        };
        assert_eq!(formatted(event::Request::Fire(event)), "PUT /v1/event/fire/_rexec?node=a%26b {}");
        let put = kv::Request::Put { key: "k".into(), value: "v".into(), flags: 0, mode: PutMode::Acquire("s".into()) };
        assert_eq!(formatted(put), "PUT /v1/kv/k?acquire=s v");
        let session = SessionId(Uuid::from_u128(1));
        let (prefix, progress) = ("p".to_owned(), exec::Progress { taken: 1, have: 2 });
        assert_eq!(formatted(exec::Request::Open { prefix: prefix.clone(), session }), {
            "PUT /v1/exec/output/00000000-0000-0000-0000-000000000001?prefix=p "
        });
        let progress = [("n".to_owned(), progress)].into();
        assert_eq!(formatted(exec::Request::Collect { prefix, session, progress, wait }), {
            "POST /v1/exec/output/00000000-0000-0000-0000-000000000001?prefix=p&wait=2s {\"Nodes\":[{\"Have\":2,\"Node\":\"n\",\"Taken\":1}]}"
        });
    }

    #[test]
    fn agent_that_ignores_a_selector_is_an_error() {
        let nodes = |rack: &str| {
            let filter = catalog::Filter { near: None, node_meta: [("rack".to_owned(), rack.to_owned())].into() };
            catalog::Request::Nodes { filter, read: ReadOptions::default() }
        };
        let is_accepted =
            |request: Request| exchanged(request, json!([{ "Node": "a", "Meta": { "rack": "1" } }])).1.is_some();
        assert!(is_accepted(nodes("1").into()));
        assert!(!is_accepted(nodes("2").into()));
        let mut criteria = Criteria::default();
        criteria.expression = "Node == a".to_owned();
        assert!(!is_accepted(refined::Request::new(nodes("1")).with_filter(criteria).into()));
    }

    #[test]
    fn responses_are_converted() {
        let answer = |request, value| exchanged(request, value).1;
        let this = json!({ "Config": { "NodeName": "n", "Datacenter": "dc1" },
            "Stats": { "serf_lan": { "members": "3" }, "runtime": { "x": "1" } } });
        let Some(Response::AgentInfo(agent_info)) = answer(agent::Request::AgentInfo.into(), this) else {
            panic!("unreadable")
        };
        assert_eq!((&*agent_info.config.node_name, &*agent_info.stats["serf_lan"]["members"]), ("n", "3"));
        for (told, acl_datacenter) in [(json!(""), ""), (json!("dc2"), "dc2"), (Value::Null, "dc1")] {
            let this = json!({ "Config": { "NodeName": "n", "Datacenter": "dc1", "ACLDatacenter": told } });
            assert_eq!(super::agent_info(serde_json::from_value(this).unwrap()).config.acl_datacenter, acl_datacenter);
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
