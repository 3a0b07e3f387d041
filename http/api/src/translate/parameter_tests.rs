//! Checks every route of the route table against the query parameters of Consul 1.22.

use std::collections::BTreeMap;

use lictor_core::api::Response;
use lictor_core::api::keyring::Ring;

use super::*;

const ID: &str = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";

/// The parameters that Consul 1.22 reads, except for those of all routes: `token`, `pretty`, `ns`, `partition` and
/// `peer`. Each row starts with a method and the start of a path, and the first matching row applies. A parameter is
/// implemented, unless it is marked as refused (`!`), or as ignored because the result is still right (`~`).
///
/// `force-leave` refuses `wan` only with a name that lacks a datacenter, such as [`ID`].
const CONSUL: &str = "
    GET kv/ reads recurse keys separator seperator raw
    PUT kv/ dc flags cas acquire release
    DELETE kv/ dc recurse cas
    PUT txn dc stale consistent
    PUT session/ dc
    GET session/ reads
    GET health/service/ reads cached passing tag near node-meta filter !sg !sameness-group ~merge-central-config ~leader
    GET health/node/ reads filter
    GET health/checks/ reads near node-meta filter
    GET health/state/ reads near node-meta filter
    GET health/ reads filter ~passing ~near ~node-meta ~merge-central-config
    GET catalog/services reads cached node-meta filter
    GET catalog/service/ reads cached tag near node-meta filter ~merge-central-config
    GET catalog/nodes reads near node-meta filter
    GET catalog/node reads filter ~merge-central-config
    GET catalog/datacenters cached
    GET catalog/connect/ reads filter ~near ~node-meta
    GET catalog/gateway-services/ reads
    PUT catalog/ dc
    PUT agent/service/register replace-existing-checks
    PUT agent/service-update/
    PUT agent/service/deregister/
    PUT agent/service/maintenance/ enable reason
    GET agent/service/ hash wait
    GET agent/health/ format
    GET agent/services filter
    GET agent/checks filter
    PUT agent/check/pass/ note
    PUT agent/check/warn/ note
    PUT agent/check/fail/ note
    PUT agent/check/
    GET agent/self
    GET agent/metrics format
    GET agent/host
    GET agent/version
    GET agent/members wan filter !segment
    PUT agent/join/ wan
    PUT agent/force-leave/ prune !wan
    PUT agent/leave
    PUT agent/reload
    PUT agent/maintenance enable reason
    GET agent/monitor loglevel logjson
    PUT agent/token/
    PUT event/fire/ dc node service tag
    GET event/list name index wait
    GET query/<name>/execute dc stale consistent cached limit near connect
    GET query/<name>/explain dc stale consistent
    GET query reads
    * query dc
    GET coordinate/datacenters
    GET coordinate/node reads segment
    PUT coordinate/update dc
    GET status/ dc
    GET operator/raft/configuration dc stale consistent
    DELETE operator/raft/peer dc address id
    * operator/raft/transfer-leader dc id
    GET operator/autopilot/configuration dc stale consistent
    PUT operator/autopilot/configuration dc cas
    GET operator/autopilot/ dc
    GET operator/usage dc stale consistent !global ~index ~wait
    GET operator/keyring local-only ~relay-factor
    * operator/keyring !local-only ~relay-factor
    GET snapshot dc stale consistent
    PUT snapshot dc
    PUT acl/bootstrap
    GET acl/token/self reads
    GET acl/token/ reads expanded
    GET acl/tokens reads policy role authmethod servicename !authmethod-ns
    * acl/token dc
    GET acl/roles stale consistent index wait policy ~dc
    GET acl/role stale consistent index wait ~dc
    GET acl/polic stale consistent index wait ~dc
    * acl/role ~dc
    * acl/policy ~dc
    GET acl/binding-rules reads authmethod
    GET acl/binding-rule reads
    GET acl/auth-method reads
    * acl/binding-rule dc
    * acl/auth-method dc
    POST acl/log dc
    GET acl/replication dc
    GET config/ reads ~filter
    * config
    * connect/
    * agent/connect/
    * discovery-chain/
    * peering
";

/// The starts of the paths that Consul 1.22 lacks.
const OTHER_PATHS: &str = "changes history/ exec agent/ready agent/tls operator/top operator/storage operator/visibility \
                           acl/rules/ acl/create acl/update acl/destroy/ acl/clone/ acl/info/ acl/list openapi.json \
                           acl/join-token operator/enrollment operator/activity operator/locks acl/check";

/// Returns the parameters of a route in [`CONSUL`], or `None` if no row matches.
fn consul_params(method: &str, route: &Route) -> Option<Vec<&'static str>> {
    let template = format!("{}{}", route.path, route.name);
    CONSUL.lines().find_map(|row| {
        let mut words = row.split_whitespace();
        let has_method = words.next().is_some_and(|own| own == method || own == "*");
        let matches = has_method && template.starts_with(words.next()?);
        let expand = |word: &'static str| match word {
            "reads" => vec!["dc", "stale", "consistent", "index", "wait"],
            _ => vec![word],
        };
        matches.then(|| words.flat_map(expand).collect())
    })
}

/// Returns a parameter with a valid value that differs from the default.
fn sample(name: &str) -> String {
    let value = match name {
        "acquire" | "release" | "policy" | "role" | "id" => ID,
        "address" => "10.0.0.1:8300",
        "wait" => "3s",
        "format" => "text",
        _ => "1",
    };
    format!("{name}={value}")
}

fn translate(method: &str, route: &Route, query: &str) -> Translation {
    let (name, body) = match route.path {
        "agent/token/" => ("default", "{}"),
        "acl/token" | "acl/binding-rule" | "acl/login" => ("", "{}"),
        "catalog/register" | "catalog/deregister" | "operator/autopilot/configuration" | "operator/keyring" => {
            ("", "{}")
        }
        "txn" => ("", r#"[{"KV": {"Verb": "get", "Key": "a"}}]"#),
        "coordinate/update" => ("", r#"{"Node": "a", "Coord": {"Vec": [0, 0, 0, 0, 0, 0, 0, 0]}}"#),
        _ if route.name.is_empty() => ("", r#"{"Name": "a"}"#),
        _ => (ID, "{}"),
    };
    let target = format!("/v1/{}{name}{}?{query}", route.path, route.name_suffix());
    let request = http::Request::builder()
        .method(method)
        .uri(target)
        .header("x-consul-token", ID)
        .body(Bytes::from_static(body.as_bytes()));
    let options = Options { acl_datacenter: Some("dc1".to_owned()), ..Options::new("dc1") };
    Api::new(options).translate(request.unwrap(), Peer::local())
}

/// Returns what is wrong with a route's handling of one parameter.
fn problem(method: &str, route: &Route, marked: &str) -> Option<&'static str> {
    let name = marked.trim_start_matches(['!', '~']);
    // Some parameters have a meaning only together with another.
    let context = match name {
        "separator" | "seperator" => "keys",
        "reason" => "enable=1",
        "wait" if route.takes("hash") => "hash=1",
        "dc" if route.takes("address") => "address=10.0.0.1:8300",
        _ => "",
    };
    let without = translate(method, route, context);
    let with = translate(method, route, &format!("{context}&{}", sample(name)));
    let is_refused = matches!(&with, Translation::Respond(response) if !response.status().is_success());
    let has_effect = format!("{with:?}") != format!("{without:?}");

    match marked.chars().next() {
        Some('!') => (!is_refused || !has_effect).then_some("is not refused"),
        Some('~') => (is_refused && has_effect).then_some("is refused"),
        // The HTTP server reads the parameters of its own tasks.
        _ if matches!(without, Translation::Unsupported(_)) => (!route.takes(name)).then_some("is not listed"),
        // `1` is a malformed expression, so only a route that parses it refuses it.
        _ if name == "filter" => (!is_refused || !has_effect).then_some("is ignored"),
        _ if is_refused => Some("is refused"),
        _ => (!has_effect).then_some("is ignored"),
    }
}

#[test]
fn no_parameter_of_consul_is_ignored_if_it_changes_the_result() {
    let mut problems = Vec::new();
    for route in routes::all() {
        for method in route.methods.split(", ") {
            let request = format!("{method} {}{}", route.path, route.name);
            let outcome = |query: &str| format!("{:?}", translate(method, route, query));
            if outcome("datacenter=dc2") != outcome("dc=dc2") {
                problems.push(format!("{request}: ?datacenter differs from ?dc"));
            }
            let is_read = route.has(&Method::GET);
            if is_read && outcome("unknown=1") != outcome("") {
                problems.push(format!("{request}: an unknown parameter has an effect"));
            }

            if OTHER_PATHS.split(' ').any(|path| route.path.starts_with(path)) {
                continue;
            }
            if is_read && !route.takes("filter") && outcome("filter=1") != outcome("") {
                problems.push(format!("{request}: ?filter has an effect, but is not listed"));
            }
            let params = consul_params(method, route).unwrap_or_else(|| panic!("add {request} to a list of this test"));
            for param in params {
                problems.extend(problem(method, route, param).map(|problem| format!("{request}: ?{param} {problem}")));
            }
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn local_only_omits_the_other_pools_and_their_failures() {
    let route = routes::all().find(|route| route.path == "operator/keyring").unwrap();
    let keys = BTreeMap::from([("a==".to_owned(), 1)]);
    let local = Ring { datacenter: "dc1".to_owned(), keys, nodes: 1, ..Ring::default() };
    let wan = Ring { wan: true, ..local.clone() };
    let remote = Ring { datacenter: "dc2".to_owned(), refused: Some("down".to_owned()), ..Ring::default() };
    let reply = Ok(Response::Keyrings(vec![wan, local, remote]));
    let respond = |query: &str| {
        let Translation::Ask(question) = translate("GET", route, query) else { panic!("?{query} is refused") };
        question.respond(reply.clone())
    };

    assert_eq!(respond("local-only=false").status(), StatusCode::INTERNAL_SERVER_ERROR);
    for query in ["local-only=true", "local-only=true&dc=dc2"] {
        assert_eq!(respond(query).body(), r#"[{"WAN":false,"Datacenter":"dc1","Keys":{"a==":1},"NumNodes":1}]"#);
    }
}
