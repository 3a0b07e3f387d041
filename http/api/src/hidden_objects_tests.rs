//! Checks that no response depends on an object that the caller may not read. Two agents that differ only in such
//! objects receive the same requests, which are generated from the route table.

use bytes::Bytes;
use lictor_core::acl::Enforced;
use lictor_core::agent::Agent;
use lictor_core::api::{Call, Reply};
use lictor_core::config::{Acl, Config, DefaultPolicy};
use lictor_core::file::JobOutcome;
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::{Input, Output};
use lictor_core::raft::Configuration;
use lictor_core::recovery::Recovered;
use lictor_core::time::{Duration, Instant};
use lictor_test_require::sweep;
use serde_json::json;

use crate::form::Route;
use crate::options::Options;
use crate::response::HttpResponse;
use crate::routes;
use crate::translate::{Api, Peer, Translation};

/// The secret of each token, and its access to everything that is not hidden.
const TOKENS: [(&str, &str); 3] = [("nobody", "deny"), ("reader", "read"), ("writer", "write")];

/// The names for the placeholder in a path. All names that contain `hidden` are denied.
const NAMES: [&str; 8] = ["", "app/", "app/hidden/", "app/hidden/a", "app/hidden/a1", "hidden-a", "web", "app/z"];

/// The headers that may reveal that something has changed, but not what.
const INDEX_HEADERS: [&str; 2] = ["x-consul-index", "x-lictor-store-index"];

/// A single server with a virtual clock and without a disk.
struct Server {
    agent: Agent,
    api: Api,
    now: Instant,
}

impl Server {
    fn start() -> Self {
        let (id, address) = (PeerId::numbered(1), "127.0.0.1:8300".parse().unwrap());
        let acl = Acl {
            datacenter: Some("dc1".to_owned()),
            by_default: DefaultPolicy::Deny,
            master_token: Some("root".to_owned()),
            agent_token: Some("root".to_owned()),
            enforced: Enforced { version_8: true, key_list: false },
            refuses_openly: true,
            ..Acl::default()
        };
        let bootstrap = Some(Configuration::new([(id, address)]));
        let config = Config { bootstrap, acl, ..Config::new(id, "n1", address) };
        let api = Api::new(Options { acl_datacenter: Some("dc1".to_owned()), ..Options::new("dc1") });
        let now = Instant::ZERO;
        let mut server = Self { agent: Agent::start(config, 1, Recovered::default(), now), api, now };
        server.feed(Input::TimeOfDay(Duration::from_secs(1_500_000_000)));
        while server.now < now + Duration::from_secs(3) {
            server.tick();
        }
        server
    }

    /// Handles an input and the disk operations that follow from it. Returns the reply, if there is one.
    fn feed(&mut self, input: Input) -> Option<Reply> {
        let mut inputs = vec![input];
        let mut answer = None;
        while !inputs.is_empty() {
            inputs.drain(..).for_each(|input| self.agent.handle(self.now, input));
            while let Some(output) = self.agent.poll() {
                match output {
                    Output::Reply { completion, .. } => answer = Some(completion.reply),
                    Output::Persist(write) => inputs.push(Input::Persisted(write.seq)),
                    Output::Job(job) => inputs.push(Input::JobDone { id: job.id, outcome: JobOutcome::Done }),
                    Output::Reserve { file, size } => inputs.push(Input::Reserved { file, size, granted: true }),
                    _ => {}
                }
            }
        }
        answer
    }

    fn tick(&mut self) -> Option<Reply> {
        self.now = self.now.max(self.agent.poll_timeout().unwrap());
        self.feed(Input::Timeout)
    }

    fn call(&mut self, call: &Call) -> Reply {
        let reply = self.feed(Input::Call { id: CallId(1), call: call.clone(), is_audited: false });
        reply.or_else(|| (0..10_000).find_map(|_| self.tick())).unwrap_or_else(|| panic!("no reply to {call:?}"))
    }

    fn send(&mut self, token: &str, request: &str, body: &str) -> HttpResponse {
        let (method, target) = request.split_once(' ').unwrap();
        let head = http::Request::builder().method(method).uri(format!("/v1/{target}")).header("x-consul-token", token);
        match self.api.translate(head.body(Bytes::from(body.to_owned())).unwrap(), Peer::local()) {
            Translation::Ask(question) => question.respond(self.call(&question.call)),
            Translation::Respond(response) | Translation::Unsupported(response) => response,
        }
    }

    /// Sends a request with the management token. Returns the index afterwards.
    fn must(&mut self, request: &str, body: &str) -> u64 {
        let response = self.send("root", request, body);
        assert_eq!(response.status(), 200, "{request}: {response:?}");
        self.agent.store().visible_index().0
    }

    /// Creates the visible objects, the hidden objects named `hidden`, and hidden keys that start with `keys`. Returns
    /// the indexes between the changes to keys.
    fn populate(&mut self, hidden: &str, keys: &str) -> Vec<u64> {
        for (secret, access) in TOKENS {
            let allow = |kind| format!(r#"{kind} "" {{ policy = "{access}" }} {kind} "hidden" {{ policy = "deny" }}"#);
            let rules = ["key", "service", "node", "session", "query"].map(allow).join("\n")
                + r#" key "app/hidden/" { policy = "deny" }"#;
            self.must("PUT acl/create", &json!({ "ID": secret, "Rules": rules }).to_string());
        }
        for (node, service) in [("web", "web"), ("web", hidden), (hidden, hidden), (hidden, "web")] {
            let check = json!({ "Name": service, "ServiceID": service });
            let body =
                json!({ "Node": node, "Address": "10.0.0.1", "Service": { "Service": service }, "Check": check });
            self.must("PUT catalog/register", &body.to_string());
        }
        self.must("PUT session/create", &json!({ "Node": hidden, "Checks": [] }).to_string());
        // A request by name reveals whether a query exists, as in Consul, so this name is not in `NAMES`.
        self.must(
            "POST query",
            &json!({ "Name": format!("{hidden}-query"), "Service": { "Service": "web" } }).to_string(),
        );
        self.must(&format!("PUT history/prefix/{hidden}"), "");
        self.must(&format!("PUT kv/{keys}0"), "unchanged");
        self.must("PUT history/prefix/app/", r#"{"MaxVersions": 3}"#);
        let mut indexes = vec![0, self.must("PUT kv/app/a", "1"), 1 << 40];
        for value in ["1", "2", "3", "4"] {
            self.must(&format!("PUT kv/{keys}1"), value);
        }
        indexes.push(self.must("PUT kv/app/z", "1"));
        self.must(&format!("PUT kv/{keys}2"), "purged");
        indexes.push(self.must(&format!("DELETE kv/{keys}2?purge"), ""));
        self.must(&format!("PUT kv/{keys}3"), "new");
        indexes.push(self.must("PUT kv/app/z", "2"));
        indexes
    }
}

/// Returns the query strings that combine up to three of a route's parameters, or two in the short form.
fn queries(route: &Route, indexes: &[u64]) -> Vec<String> {
    let max_parameters = sweep(2, 3);
    let mut queries = vec![String::new()];
    for name in route.params.split_whitespace() {
        let values: Vec<String> = match name {
            // These parameters decide where and when a request is answered.
            "reads" | "dc" | "stale" | "consistent" | "cached" | "index" | "wait" => continue,
            "at" | "from" | "to" | "cas" => indexes.iter().map(u64::to_string).collect(),
            "cursor" => vec![format!("{}.YXBwL2E", indexes[indexes.len() - 1])],
            "after" => vec!["app/a".to_owned()],
            "prefix" => vec!["app/".to_owned()],
            "separator" => vec!["/".to_owned()],
            _ => vec!["1".to_owned()],
        };
        let short = queries.iter().filter(|query| query.matches('&').count() < max_parameters);
        let longer: Vec<_> =
            short.flat_map(|query| values.iter().map(move |value| format!("{query}{name}={value}&"))).collect();
        queries.extend(longer);
    }
    queries
}

/// Returns the bodies to send to a route, which refer to the object `name`.
fn bodies(route: &Route, name: &str) -> Vec<String> {
    let verbs = ["get", "get-tree", "check-not-exists", "check-index", "cas", "delete-cas", "delete-tree"];
    match route.path {
        "txn" => verbs.map(|verb| json!([{ "KV": { "Verb": verb, "Key": name } }]).to_string()).into(),
        "catalog/register" | "session/create" => vec![json!({ "Node": name, "Address": "10.0.0.1" }).to_string()],
        _ => vec![String::new()],
    }
}

/// Starts two servers that differ only in hidden objects. Also returns the indexes from [`Server::populate`].
fn populated_servers() -> ([Server; 2], Vec<u64>) {
    let mut servers = [Server::start(), Server::start()];
    let indexes = servers[0].populate("hidden-a", "app/hidden/a");
    assert_eq!(servers[1].populate("hidden-b", "hidden/b"), indexes);
    (servers, indexes)
}

#[test]
fn no_response_depends_on_a_hidden_object() {
    let mut differences = Vec::new();
    let mut reusable = None;
    for route in routes::all() {
        let (mut servers, indexes) = reusable.take().unwrap_or_else(populated_servers);
        let queries = queries(route, &indexes);
        // Without a placeholder or a body, further names only repeat the same requests.
        let uses_name = !route.name.is_empty() || bodies(route, "") != [""];
        let names = if uses_name { &NAMES[..] } else { sweep(&NAMES[..1], &NAMES[..]) };
        let mut requests = Vec::new();
        for (method, name) in route.methods.split(", ").flat_map(|method| names.iter().map(move |name| (method, *name)))
        {
            let path = [route.path, if route.name.is_empty() { "" } else { name }, route.name_suffix()].concat();
            for body in bodies(route, name) {
                requests.extend(queries.iter().map(|query| (format!("{method} {path}?{query}"), body.clone())));
            }
        }
        let mut cases = TOKENS.iter().flat_map(|(token, _)| requests.iter().map(move |request| (token, request)));
        differences.extend(cases.find_map(|(token, (request, body))| {
            let [one, other] = servers.each_mut().map(|server| {
                let (mut head, body) = server.send(token, request, body).into_parts();
                for name in INDEX_HEADERS {
                    head.headers.remove(name);
                }
                (head.status, head.headers, body)
            });
            (one != other).then(|| format!("{token}: {request} {body}\n    {one:?}\n    {other:?}"))
        }));

        // Populating costs more than most routes do, so the short form reuses unchanged servers.
        let has_written = servers.iter().any(|server| Some(&server.agent.store().visible_index().0) != indexes.last());
        let may_change_agent = route.path.starts_with("agent/") && route.methods != "GET";
        if !has_written && !may_change_agent {
            reusable = sweep(Some((servers, indexes)), None);
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
