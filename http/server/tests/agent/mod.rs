//! Tests the `/v1/agent` endpoints, including those that the host process handles.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use lictor_core::api::agent::{AgentInfo, CheckDefinition, Member, MemberStatus, Request, ServiceDefinition, Settings};
use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::{Call, Error, Response};
use lictor_core::coordinate::Coordinate;
use lictor_http::{Hooks, Options};

use crate::client::{Server, until};
use crate::{blocker, recorder};

/// Sends a request and returns the resulting call to the agent.
async fn call_of(method: &str, target: &str, body: &str) -> Call {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let answer = server.client().request(method, target, body.as_bytes()).await;
    assert_eq!((answer.status, answer.text()), (200, ""), "{target}");
    assert_eq!(answer.header("content-type"), None);
    calls.lock().unwrap().pop().unwrap()
}

async fn assert_request(method: &str, target: &str, request: Request) {
    // The token is empty rather than `None`, because a call without a token would have the host process's privileges.
    let expected = Call { token: Some(String::new()), ..Call::new(request) };
    assert_eq!(call_of(method, target, "").await, expected, "{target}");
}

#[tokio::test]
async fn each_path_maps_to_its_request() {
    let (addresses, wan) = (|to: &str| vec![to.to_owned()], false);
    assert_request("GET", "/v1/agent/join/10.0.0.1:8301", Request::Join { addresses: addresses("10.0.0.1:8301"), wan })
        .await;
    assert_request("PUT", "/v1/agent/join/?wan=1&dc=x", Request::Join { addresses: addresses(""), wan: true }).await;
    assert_request("GET", "/v1/agent/force-leave/a%20b", Request::ForceLeave { node: "a b".into(), prune: false })
        .await;
    assert_request("PUT", "/v1/agent/force-leave/a?prune", Request::ForceLeave { node: "a".into(), prune: true }).await;
    assert_request("PUT", "/v1/agent/leave", Request::Leave).await;
    assert_request("GET", "/v1/agent/service/deregister/s/1", Request::DeregisterService { id: "s/1".into() }).await;
    assert_request("PUT", "/v1/agent/check/deregister/service:s", Request::DeregisterCheck { id: "service:s".into() })
        .await;
    let update = |status: &str, output: &str| Request::UpdateCheck {
        id: "c".into(),
        status: status.into(),
        output: output.into(),
    };
    assert_request("GET", "/v1/agent/check/pass/c", update("passing", "")).await;
    assert_request("PUT", "/v1/agent/check/warn/c?note=hm+hm%0A", update("warning", "hm hm\n")).await;
    assert_request("GET", "/v1/agent/check/fail/c?note=down%21", update("critical", "down!")).await;
    let reason = || String::from("a b");
    assert_request(
        "PUT",
        "/v1/agent/maintenance?enable=1&reason=a%20b",
        Request::NodeMaintenance { enable: true, reason: reason() },
    )
    .await;
    let ended = Request::ServiceMaintenance { id: "s".into(), enable: false, reason: String::new() };
    assert_request("PUT", "/v1/agent/service/maintenance/s?enable=False", ended).await;
}

#[tokio::test]
async fn bodies_are_parsed_into_definitions_and_check_updates() {
    let call =
        call_of("PUT", "/v1/agent/service/register?token=t", r#"{"Name": "s", "Check": {}, "Token": "u"}"#).await;
    let checks = vec![CheckDefinition::default()];
    let definition = ServiceDefinition { name: "s".into(), token: "t".into(), checks, ..ServiceDefinition::default() };
    assert_eq!(call.request, Request::RegisterService(Box::new(definition)).into());
    assert_eq!(call.token.as_deref(), Some("t"));
    let call = call_of("POST", "/v1/agent/check/register", r#"{"name": "c", "tcp": "x:1", "interval": "1s"}"#).await;
    let interval = Duration::from_secs(1);
    let definition = CheckDefinition { name: "c".into(), tcp: "x:1".into(), interval, ..CheckDefinition::default() };
    assert_eq!(call.request, Request::RegisterCheck(Box::new(definition)).into());
    let call = call_of("PUT", "/v1/agent/check/update/c", r#"{"status": "passing", "Output": "o"}"#).await;
    let update = Request::UpdateCheck { id: "c".into(), status: "passing".into(), output: "o".into() };
    assert_eq!(call.request, update.into());
}

#[tokio::test]
async fn empty_fields_do_not_prevent_registration() {
    for body in [
        r#"{"Name": "s", "Check": null, "Checks": [null, {}, {"Interval": "10s"}]}"#,
        r#"{"Name": "s", "Kind": "", "Connect": {"Native": false, "SidecarService": null}, "SocketPath": ""}"#,
        r#"{"Name": "s", "Colour": "", "Check": {"TTL": "10s", "Colour": null, "UDP": "", "FailuresBeforeCritical": 0}}"#,
    ] {
        call_of("PUT", "/v1/agent/service/register", body).await;
    }
}

#[tokio::test]
async fn invalid_requests_are_refused_in_consuls_wording() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let mut client = server.client();
    for (request, body, status, text) in [
        ("PUT /v1/agent/maintenance", "", 400, "Missing value for enable"),
        ("PUT /v1/agent/maintenance?enable=", "", 400, "Invalid value for enable: \"\""),
        ("PUT /v1/agent/service/maintenance/?enable=true", "", 400, "Missing service ID"),
        ("PUT /v1/agent/service/maintenance/s?enable=x", "", 400, "Invalid value for enable: \"x\""),
        ("PUT /v1/agent/service/register", "", 400, "Request decode failed: EOF"),
        ("GET /v1/agent/check/register", "", 400, "Request decode failed: EOF"),
        (
            "PUT /v1/agent/check/register",
            r#"{"TTL": "10"}"#,
            400,
            "Request decode failed: TTL: time: missing unit in duration \"10\"",
        ),
        (
            "PUT /v1/agent/service/register",
            r#"{"Name": "mail", "Check": {"HTTP": "http://x/", "Intervall": "10s"}}"#,
            400,
            r#"Request decode failed: json: unknown field "Intervall" in Check: did you mean "Interval"?"#,
        ),
        (
            "PUT /v1/agent/service/register",
            r#"{"Name": "mail", "Check": {"Htp": "http://x/", "Interval": "10s"}}"#,
            400,
            r#"Request decode failed: json: unknown field "Htp" in Check: did you mean "HTTP"?"#,
        ),
        (
            "PUT /v1/agent/service/register",
            r#"{"Name": "mail", "SocketPath": "/run/mail.sock"}"#,
            400,
            "Failed to register service 'mail': SocketPath is not supported in this release",
        ),
        (
            "PUT /v1/agent/check/register",
            r#"{"Name": "c", "GRPC": "h:1"}"#,
            400,
            "Failed to register check 'c': the check has no interval: set Interval, for example to \"10s\"",
        ),
        ("GET /v1/agent/monitor?loglevel=nosuch", "", 400, "Unknown log level: NOSUCH"),
    ] {
        let (method, target) = request.split_once(' ').unwrap();
        let answer = client.request(method, target, body.as_bytes()).await;
        assert_eq!((answer.status, answer.text()), (status, text), "{request}");
    }
    for request in [
        "GET /v1/agent/leave",
        "POST /v1/agent/leave",
        "GET /v1/agent/maintenance?enable=true",
        "GET /v1/agent/service/maintenance/s?enable=true",
        "GET /v1/agent/check/update/c",
        "GET /v1/agent/reload",
        "PUT /v1/agent/monitor",
        "PUT /v1/agent/version",
    ] {
        let (method, target) = request.split_once(' ').unwrap();
        let answer = client.request(method, target, b"").await;
        assert_eq!(answer.status, 405, "{request}");
        assert!(answer.header("allow").is_some());
    }
    assert!(calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn agent_errors_map_to_status_codes() {
    for (target, error, status) in [
        ("/v1/agent/check/pass/c", Error::NoTtl("c".into()), 500),
        ("/v1/agent/service/maintenance/s?enable=true", Error::ServiceNotRegistered("s".into()), 404),
    ] {
        let text = error.to_string();
        let server = Server::start(move |_| ready(Err(error.clone())));
        let answer = server.client().request("PUT", target, b"").await;
        assert_eq!((answer.status, answer.text()), (status, &*text));
        assert_eq!(answer.header("x-consul-index"), None);
    }
}

#[tokio::test]
async fn registrations_are_listed_by_id() {
    async fn body_of(reply: Response, target: &str) -> String {
        let server = Server::start(move |_| ready(Ok(reply.clone())));
        server.client().get(target).await.text().to_owned()
    }
    let service = Service { id: "s1".into(), name: "s".into(), tags: Some(vec![]), ..Service::default() };
    assert_eq!(
        body_of(Response::LocalServices(vec![service]), "/v1/agent/services").await,
        r#"{"s1":{"ID":"s1","Service":"s","Tags":[],"Meta":{},"Address":"","Port":0,"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"CreateIndex":0,"ModifyIndex":0}}"#
    );
    let check = Check { node: "n".into(), id: "c".into(), output: "o".into(), ..Check::default() };
    assert_eq!(
        body_of(Response::LocalChecks(vec![check]), "/v1/agent/checks").await,
        r#"{"c":{"Node":"n","CheckID":"c","Name":"","Status":"","Notes":"","Output":"o","ServiceID":"","ServiceName":"","ServiceTags":[],"Type":"","CreateIndex":0,"ModifyIndex":0}}"#
    );
    assert_eq!(body_of(Response::LocalChecks(vec![]), "/v1/agent/checks").await, "{}");
    let member = Member {
        name: "n.dc1".into(),
        address: [10, 0, 0, 1].into(),
        port: 8302,
        tags: [("dc".to_owned(), "dc1".to_owned())].into(),
        status: MemberStatus::Failed,
    };
    assert_eq!(
        body_of(Response::Members(vec![member]), "/v1/agent/members?wan=0").await,
        r#"[{"Name":"n.dc1","Addr":"10.0.0.1","Port":8302,"Tags":{"dc":"dc1","segment":""},"Status":4,"ProtocolMin":1,"ProtocolMax":5,"ProtocolCur":2,"DelegateMin":2,"DelegateMax":4,"DelegateCur":4}]"#
    );
}

#[tokio::test]
async fn version_comes_from_the_agent_settings() {
    let config = Settings { version: "0.1.0".into(), revision: "17d74fb".into(), ..Settings::default() };
    let member = Member {
        name: "n".into(),
        address: [10, 0, 0, 1].into(),
        port: 8301,
        tags: BTreeMap::new(),
        status: MemberStatus::Alive,
    };
    let info = AgentInfo { config, member, coordinate: Coordinate::default(), stats: BTreeMap::new() };
    let server = Server::start(move |_| ready(Ok(Response::AgentInfo(Box::new(info.clone())))));
    let answer = server.client().get("/v1/agent/version").await;
    assert_eq!(answer.text(), r#"{"BuildDate":"","FIPS":"","HumanVersion":"0.1.0","SHA":"17d74fb"}"#);
}

#[tokio::test]
async fn wan_parameter_needs_a_true_value() {
    for (target, wan) in [
        ("members", false),
        ("members?wan", false),
        ("members?wan=", false),
        ("members?wan=0", false),
        ("members?wan=1", true),
    ] {
        let (calls, call) = recorder();
        let server = Server::start(call);
        server.client().get(&format!("/v1/agent/{target}")).await;
        assert_eq!(calls.lock().unwrap()[0].request, Request::Members { wan }.into(), "{target}");
    }
}

#[tokio::test]
async fn reload_calls_the_host_process_hook() {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    let hooks = Hooks::default().on_reload(move || {
        let nth = counted.fetch_add(1, Ordering::SeqCst);
        ready(if nth == 0 { Ok(Vec::new()) } else { Err("a.json: no such key".to_owned()) })
    });
    let server = Server::start_hooked(&Options::default(), hooks, recorder().1);
    let mut client = server.client();
    let done = client.request("PUT", "/v1/agent/reload", b"").await;
    assert_eq!((done.status, done.text()), (200, ""));
    let failed = client.request("PUT", "/v1/agent/reload", b"").await;
    assert_eq!((failed.status, failed.text()), (500, "a.json: no such key"));
    assert_eq!(count.load(Ordering::SeqCst), 2);

    let bare = Server::start(recorder().1);
    assert_eq!(bare.client().request("PUT", "/v1/agent/reload", b"").await.status, 501);
    assert_eq!(bare.client().get("/v1/agent/monitor").await.status, 501);
}

/// A guard that decrements the number of open log streams when dropped.
struct Listening(Arc<AtomicUsize>);

impl Drop for Listening {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn monitor_streams_the_log_until_the_client_disconnects() {
    let open = Arc::new(AtomicUsize::new(0));
    let opened = open.clone();
    let hooks = Hooks::default().on_monitor(move |level| {
        opened.fetch_add(1, Ordering::SeqCst);
        let (first, listening) = (format!("from {level} on\n"), Listening(opened.clone()));
        stream::unfold((Some(first), listening), |(line, listening)| async move {
            match line {
                Some(line) => Some((Bytes::from(line), (None, listening))),
                None => std::future::pending().await,
            }
        })
    });
    let server = Server::start_hooked(&Options::default(), hooks, blocker().1);
    let mut client = server.client();
    client.write(b"GET /v1/agent/monitor?loglevel=warn HTTP/1.1\r\nHost: x\r\n\r\n").await;
    let (status, head) = client.read_head().await.unwrap();
    assert_eq!(status, 200);
    assert!(head.contains("text/plain"), "{head}");
    assert_eq!(client.read_chunk().await.as_deref(), Some(&b"from WARN on\n"[..]));
    assert_eq!(open.load(Ordering::SeqCst), 1);
    drop(client);
    until(|| open.load(Ordering::SeqCst) == 0).await;
}
