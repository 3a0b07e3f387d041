//! Checks `block_endpoints` against every route of the route table, with every combination of its parameters.

use super::*;
use crate::restrictions::{BLOCKED, Restrictions};

/// The first path segments that Consul also has. Any other route must be blocked together with the keys.
const CONSUL_ROUTES: &str = "acl agent catalog config connect coordinate discovery-chain event health kv operator \
                             peering peerings query session snapshot status txn";
const SESSION: &str = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";

fn translate(blocked: &str, method: &str, target: &str) -> Translation {
    let restrictions = Restrictions::new(&[blocked.to_owned()], &[]).unwrap();
    let request = http::Request::builder().method(method).uri(target).body(Bytes::from_static(b"{}"));
    Api::new(Options { restrictions, ..Options::new("dc1") }).translate(request.unwrap(), Peer::local())
}

fn is_blocked(blocked: &str, method: &str, target: &str) -> bool {
    matches!(translate(blocked, method, target), Translation::Respond(response) if response.body() == BLOCKED.as_bytes())
}

/// Returns a request target in which every name is `app/`.
fn target(route: &Route, params: &[&str]) -> String {
    let name = match route.name {
        "" => "",
        "<session>" => SESSION,
        _ => "app/",
    };
    let param = |name: &&str| match *name {
        "key" | "prefix" => format!("{name}=app/"),
        "ttl" | "wait" | "heartbeat" => format!("{name}=30s"),
        _ => format!("{name}=1"),
    };
    format!(
        "/v1/{}{name}{}?{}",
        route.path,
        route.name_suffix(),
        params.iter().map(param).collect::<Vec<_>>().join("&")
    )
}

/// Checks one request. Returns whether the request is valid and reaches keys or uses a route that Consul lacks.
fn check(route: &Route, method: &str, params: &[&str], is_consul_route: bool) -> bool {
    let target = target(route, params);
    let expect = |blocked: &str, expected: bool| {
        assert_eq!(is_blocked(blocked, method, &target), expected, "{method} {target} with {blocked} blocked");
    };
    expect("/v1/kv/other/", false);
    let call = match translate("/v1/kv/other/", method, &target) {
        Translation::Ask(question) => format!("{:?}", question.call.request),
        Translation::Unsupported(_) => String::new(),
        Translation::Respond(_) => return false,
    };
    // Keys are byte strings, and other names are text.
    let names_key = call.contains("b\"app/") || call.contains("prefix: \"app/");
    if is_consul_route && !names_key {
        expect("/v1/kv/app/secret", false);
        return false;
    }
    if params.contains(&"service") {
        expect("/v1/health/service/1", true);
        if !names_key {
            return false;
        }
    }
    expect("/v1/kv/", true);
    if names_key {
        expect("/v1/kv/ap", true);
        let is_prefix =
            route.name == "<prefix>" || ["recurse", "keys", "prefix"].iter().any(|name| params.contains(name));
        expect(&format!("/v1/kv/app/{SESSION}/secret"), is_prefix);
    }
    if call.starts_with("History") {
        expect("/v1/history/", true);
        expect("/v1/history/kv/app/", names_key);
    }
    true
}

#[test]
fn no_route_or_parameter_reaches_a_blocked_object() {
    // The OpenAPI description contains no stored objects, and `restrictions/tests.rs` covers snapshots.
    for route in routes::all().filter(|route| route.path != openapi::PATH && route.path != "snapshot") {
        let lists_keys = ["operator/storage", "operator/locks"].contains(&route.path);
        let is_consul_route =
            !lists_keys && CONSUL_ROUTES.split(' ').any(|first| route.path.split('/').next() == Some(first));
        let all: Vec<&str> = route.params.split_whitespace().collect();
        for method in route.methods.split(", ") {
            let mut is_covered = is_consul_route;
            for subset in 0..1_u32 << all.len() {
                let params: Vec<&str> =
                    (0..all.len()).filter(|bit| (subset >> bit) & 1 == 1).map(|bit| all[bit]).collect();
                if lists_keys && !params.contains(&"prefix") {
                    // The request covers all keys.
                    let translation = translate("/v1/kv/other/", method, &target(route, &params));
                    assert!(matches!(translation, Translation::Respond(_)), "{params:?}");
                    continue;
                }
                is_covered |= check(route, method, &params, is_consul_route);
            }
            assert!(is_covered, "no valid request was generated for {method} {}: extend `target`", route.path);
        }
    }
}

#[test]
fn openapi_description_is_served_unless_it_is_blocked() {
    let status = |blocked, method| match translate(blocked, method, "/v1/openapi.json") {
        Translation::Respond(response) => response.status().as_u16(),
        other => panic!("the description needs no call: {other:?}"),
    };
    assert_eq!(status("/v1/agent/", "GET"), 200);
    assert_eq!(status("/v1/agent/", "PUT"), 405);
    assert_eq!(status("/v1/openapi.json", "GET"), 403);
    assert_eq!(status("/v1/", "GET"), 403);
}

#[test]
fn each_step_of_a_job_blocks_remote_execution() {
    for step in ["/v1/session/create", "/v1/session/destroy", "/v1/kv/_rexec", "/v1/event/fire/_rexec"] {
        assert!(is_blocked(step, "PUT", "/v1/exec"), "{step}");
    }
    assert!(is_blocked("/v1/event/fire/_rexec", "PUT", "/v1/event/fire/_lictor-run:reboot"));
    assert!(!is_blocked("/v1/event/fire/_rexec", "PUT", "/v1/event/fire/deploy"));
}

#[test]
fn misleading_entries_are_refused() {
    let check = |entry: &str| Restrictions::check_entry(entry, routes::all().map(|route| route.path));
    for entry in ["/V1/kv/", "/v1/KV/a", "/V1", "/kv/", "/v1/kv/?recurse", "/v1/snapshot/", "/v1/acls", "/v2"] {
        assert!(check(entry).is_err(), "{entry}");
    }
    let others = ["/", "/v1", "/ui", "/ui/dc1/kv", "/v1/kv/A%3F", "/V1/ACL", "/debug/pprof"].map(str::to_owned);
    for entry in routes::all().map(|route| format!("/v1/{}", route.path)).chain(others) {
        assert_eq!(check(&entry), Ok(()));
    }
}
