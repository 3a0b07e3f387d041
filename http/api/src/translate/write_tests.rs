//! Checks that no write is wider than its request, and that the requests of real clients are accepted.

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use super::*;
use crate::{ServerTask, exec};

const ID: &str = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";

/// A valid body with every nested object, for each write that takes JSON. A row applies to the paths that start with
/// its first word, and the first matching row is used.
const BODIES: &str = r#"
txn [{"KV": {"Verb": "delete-tree", "Key": "a/"}}, {"Node": {"Verb": "delete", "Node": {"Node": "n"}}}, {"Service": {"Verb": "set", "Node": "n", "Service": {"ID": "s", "Weights": {"Passing": 2}}}}, {"Check": {"Verb": "set", "Check": {"CheckID": "c", "Definition": {"TCP": "h:1"}}}}]
session/create {"TTL": "10s", "ServiceChecks": [{"ID": "c"}]}
catalog/register {"Node": "n", "Service": {"Service": "s", "Weights": {"Passing": 2}, "TaggedAddresses": {"wan": {"Port": 1}}}, "Check": {"Name": "c", "Definition": {"TCP": "h:1"}}, "Checks": [{"Name": "d"}]}
catalog/deregister {"Node": "n"}
agent/service/register {"Name": "s", "Weights": {"Passing": 2}, "TaggedAddresses": {"wan": {"Port": 1}}, "Check": {"TTL": "1m"}, "Checks": [{"TTL": "1m"}]}
agent/service-update/ {"AddTags": ["a"], "Weights": {"Passing": 2}}
agent/check/register {"Name": "c", "TTL": "1m"}
agent/check/update/ {"Status": "passing"}
agent/token/ {"Token": "t"}
history/ {}
exec/output/ {}
exec {"Command": "uptime"}
query {"Name": "q", "Template": {}, "DNS": {}, "Service": {"Service": "s", "Failover": {}}}
coordinate/update {"Node": "n", "Coord": {"Vec": [0, 0, 0, 0, 0, 0, 0, 0]}}
operator/autopilot/ {"MaxTrailingLogs": 7}
operator/keyring {"Key": "k"}
operator/enrollment/rotate {"Step": "issue", "Generation": 2}
acl/join-token {"Role": "server", "Uses": 2}
acl/bootstrap {}
acl/token/<accessor>/clone {"Description": "d"}
acl/token {"Policies": [{"Name": "p"}], "Roles": [{"Name": "r"}], "ServiceIdentities": [{"ServiceName": "s"}], "NodeIdentities": [{"NodeName": "n"}]}
acl/policy {"Name": "p"}
acl/role {"Name": "r", "Policies": [{"Name": "p"}]}
acl/auth-method {"Type": "jwt"}
acl/binding-rule {"AuthMethod": "m", "BindVars": {"Name": "n"}}
acl/login {"AuthMethod": "m", "BearerToken": "b"}
acl/create {"Name": "a"}
acl/update {"ID": "a"}
"#;

/// The reviewed list of objects that ignore an unknown field, by the end of their JSON pointer. The catalog only stores
/// a check's definition for external monitors, and Consul accepts any field in it.
const LENIENT_OBJECTS: [&str; 1] = ["/Definition"];

/// The reviewed list of writes that ignore their body, as in Consul. Their path and query say everything.
const WITHOUT_BODY: &str = "kv/ session/renew/ session/destroy/ agent/service/deregister/ agent/service/maintenance/ \
    agent/check/pass/ agent/check/warn/ agent/check/fail/ agent/check/deregister/ agent/join/ agent/force-leave/ \
    agent/leave agent/reload agent/maintenance query/ operator/raft/peer operator/raft/transfer-leader acl/token/ \
    acl/policy/ acl/role/ acl/auth-method/ acl/binding-rule/ acl/logout acl/destroy/ acl/clone/ acl/join-token/";

/// The reviewed list of parameters that a write may ignore. Client libraries add them to all requests.
const IGNORED: &str = "dc=dc1 datacenter=dc1 pretty raw ns=default partition=default peer= stale=1 consistent leader \
    cached max_stale=1s index=7 hash=a wait=1s near=_agent wan=1 connect=true global merge-central-config \
    relay-factor=1 filter= node-meta=";

/// The reviewed list of parameters that only one path ignores.
const IGNORED_AT: [(&str, &str); 2] = [("kv/", "recurse"), ("catalog/register", "node-meta")];

/// Returns the effect of a request such as `PUT kv/a?cas=1`, or the status and the text of its refusal.
fn effect(line: &str, body: &str) -> Result<String, (u16, String)> {
    let (method, target) = line.split_once(' ').unwrap();
    let body = Bytes::copy_from_slice(body.as_bytes());
    let request = http::Request::builder().method(method).uri(format!("/v1/{target}")).header("x-consul-token", ID);
    let api = Api::new(Options { acl_datacenter: Some("dc1".to_owned()), ..Options::new("dc1") });
    let head = api.head(request.body(()).unwrap().into_parts().0, Peer::local());
    let path = api.path(&head).unwrap();
    let refused = |refusal: Refusal| (refusal.status.as_u16(), refusal.text.into_owned());

    let routed = api.route(&head, &path).map_err(|response| (response.status().as_u16(), format!("{response:?}")))?;
    match api.parse(&routed, Some(body.clone()), &drop) {
        Ok(Parsed::Call(call)) => {
            let Call { datacenter, request, .. } = api.question(&routed, call).map_err(refused)?.call;
            Ok(format!("{request:?} in {}", datacenter.as_deref().unwrap_or("dc1")))
        }
        Ok(Parsed::Server(_, ServerTask::StartJob)) => {
            exec::read(&body, &Params::default(), None).map(|job| format!("{job:?}")).map_err(refused)
        }
        Ok(Parsed::Server(_, task)) => Ok(format!("{task:?}")),
        Err(Unparsed::Refused(refusal)) => Err(refused(refusal)),
        Err(other) => panic!("{line}: {other:?}"),
    }
}

fn assert_refused(line: &str, body: &str, reason: &str) {
    let result = effect(line, body);
    assert!(matches!(&result, Err((400, text)) if text.contains(reason)), "{line} {body}: {result:?}");
}

/// A valid request for one method of a route.
struct Write {
    route: &'static Route,
    /// The method and the target, which ends with `?` or `&`.
    line: String,
    body: Option<Value>,
    effect: String,
}

impl Write {
    fn new(method: &str, route: &'static Route) -> Self {
        let query = match route.path {
            "agent/maintenance" | "agent/service/maintenance/" => "enable=true&",
            "history/rollback/" => "to=1&",
            "operator/raft/peer" => "address=10.0.0.1:8300&",
            _ => "",
        };
        let name = match route.path {
            "agent/token/" => "default",
            _ if route.name.is_empty() => "",
            _ => ID,
        };
        let line = format!("{method} {}{name}{}?{query}", route.path, route.name_suffix());

        let template = format!("{}{}", route.path, route.name);
        let row = BODIES.lines().filter_map(|row| row.split_once(' ')).find(|(start, _)| template.starts_with(start));
        let ignores_body =
            WITHOUT_BODY.split(' ').any(|path| path == route.path) && (row.is_none() || method == "DELETE");
        let has_json = !ignores_body && !route.body.starts_with("bytes");
        let body = has_json.then(|| match (method, route.path) {
            ("POST", "exec/output/") => json!({"Nodes": [{"Node": "n"}]}),
            _ => serde_json::from_str(row.unwrap_or_else(|| panic!("add {line} to a list of this test")).1).unwrap(),
        });
        let effect = effect(&line, &body.as_ref().map_or_default(Value::to_string));
        let effect = effect.unwrap_or_else(|refusal| panic!("{line}: {refusal:?}"));
        Self { route, line, body, effect }
    }

    fn with_parameter(&self, parameter: &str) -> Result<String, (u16, String)> {
        effect(&format!("{}{parameter}", self.line), &self.body.as_ref().map_or_default(Value::to_string))
    }
}

/// Returns every write of the route table, except for the one that always fails.
fn writes() -> Vec<Write> {
    let routes = routes::all().filter(|route| !route.has(&Method::GET) && route.path != "config");
    routes.flat_map(|route| route.methods.split(", ").map(move |method| Write::new(method, route))).collect()
}

/// Returns the JSON pointers of all objects with fixed field names.
fn objects(value: &Value, pointer: &str) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(fields) => fields.iter().map(|(key, child)| (key.clone(), child)).collect(),
        Value::Array(values) => values.iter().enumerate().map(|(at, child)| (at.to_string(), child)).collect(),
        _ => Vec::new(),
    };
    let own = (value.is_object() && !pointer.ends_with("/TaggedAddresses")).then(|| pointer.to_owned());
    let below = children.into_iter().flat_map(|(key, child)| objects(child, &format!("{pointer}/{key}")));
    own.into_iter().chain(below).collect()
}

/// Returns a runner with a fixed seed.
fn runner() -> TestRunner {
    let config = ProptestConfig { cases: 16, failure_persistence: None, ..ProptestConfig::default() };
    let rng = proptest::test_runner::TestRng::deterministic_rng(config.rng_algorithm);
    TestRunner::new_with_rng(config, rng)
}

#[test]
fn unknown_field_is_refused_unless_it_is_empty_or_its_object_is_reviewed() {
    let values = vec![json!(true), json!(-1), json!(0.5), json!("a"), json!([0]), json!({"A": {"B": 1}})];
    let empty = vec![json!(null), json!(false), json!(0), json!(""), json!([]), json!({"A": {}})];
    let additions = ("[Xx][A-Za-z_]{0,9}", prop::sample::select(values), prop::sample::select(empty));
    let writes = writes();

    let result = runner().run(&additions, |(name, value, empty)| {
        for write in &writes {
            let Some(body) = &write.body else { continue };
            for pointer in objects(body, "") {
                let with = |value: &Value| {
                    let mut body = body.clone();
                    body.pointer_mut(&pointer).unwrap()[&name] = value.clone();
                    effect(&write.line, &body.to_string())
                };
                let place = format!("{} at {pointer:?}", write.line);
                prop_assert_eq!(with(&empty), Ok(write.effect.clone()), "{}", place);
                if LENIENT_OBJECTS.iter().any(|end| pointer.ends_with(end)) {
                    prop_assert_eq!(with(&value), Ok(write.effect.clone()), "{}", place);
                } else {
                    let is_named = matches!(with(&value), Err((400, text)) if text.contains(&format!("{name:?}")));
                    prop_assert!(is_named, "{}: {:?}", place, with(&value));
                }
            }
        }
        Ok(())
    });
    result.unwrap();
}

#[test]
fn unknown_or_malformed_parameter_is_refused() {
    let writes = writes();
    let additions = "(x[a-z-]{0,9}|CAS|Dc|recurse_)(=[a-z0-9]{0,4})?|(cas|dc|token|pretty|%)=?[0-9]?%[g-z]?";
    let result = runner().run(&additions, |parameter| {
        for write in &writes {
            let result = write.with_parameter(&parameter);
            prop_assert!(matches!(result, Err((400, _))), "{}: {:?}", write.line, result);
        }
        Ok(())
    });
    result.unwrap();
}

#[test]
fn parameter_of_another_route_is_refused_unless_it_is_reviewed() {
    let is_reviewed = |name: &str| IGNORED.split(' ').any(|pair| pair.split('=').next() == Some(name));
    let mut names: Vec<_> = routes::all().flat_map(|route| route.params.split_whitespace()).collect();
    names.retain(|name| !is_reviewed(name) || matches!(*name, "filter" | "node-meta"));
    names.sort_unstable();
    names.dedup();

    for write in writes() {
        let is_foreign = |pair: &&str| !write.route.takes(pair.split('=').next().unwrap());
        for pair in IGNORED.split(' ').filter(is_foreign) {
            assert_eq!(write.with_parameter(pair), Ok(write.effect.clone()), "{}{pair}", write.line);
        }
        for name in names.iter().copied().filter(is_foreign) {
            let result = write.with_parameter(&format!("{name}=1"));
            if IGNORED_AT.contains(&(write.route.path, name)) {
                assert_eq!(result, Ok(write.effect.clone()), "{}{name}", write.line);
            } else {
                assert!(matches!(result, Err((400, _))), "{}{name}: {result:?}", write.line);
            }
        }
    }
}

#[test]
fn ambiguous_write_is_refused_with_the_reason() {
    for (line, reason) in [
        ("PUT kv/a?CAS=1", "did you mean ?cas?"),
        ("PUT kv/a?cas=1%", "percent-encoding"),
        ("GET kv/a?dc=dc2%", "percent-encoding"),
        ("PUT kv/a?cas=", "invalid syntax"),
        ("PUT kv/a?cas=1&cas=2", "several values"),
        ("PUT kv/a?dc=&dc=dc2", "several values"),
        ("PUT kv/a?dc=dc1&datacenter=dc2", "different datacenters"),
        ("PUT event/fire/a?tag=a&tag=b", "several values"),
        ("PUT session/destroy/a?index=x", "Invalid index"),
        ("DELETE kv/a?recurse&dry-run", "has no parameter"),
        ("DELETE kv/a?recurse&limit=5", "has no parameter"),
        ("DELETE kv/a?recurse=False", "?recurse takes no value"),
        ("DELETE kv/a?recurse&recurse=0", "?recurse takes no value"),
        ("DELETE kv/a?purge=false", "?purge takes no value"),
        ("DELETE history/kv/a?delete=0", "?delete takes no value"),
        ("PUT history/rollback/a?to=3&recurse=false", "?recurse takes no value"),
        ("PUT agent/force-leave/a?prune=no", "?prune takes no value"),
        ("PUT snapshot?force=maybe", "use true or false"),
    ] {
        assert_refused(line, "", reason);
    }
    for (line, body, reason) in [
        ("PUT txn", r#"[{"KV": {"Verb": "delete-tree", "Prefix": "a/"}}]"#, "needs a Key"),
        ("PUT txn", r#"[{"KV": {"Verb": "delete", "Key": "a", "Cas": 7}}]"#, r#""Cas" in [0].KV"#),
        ("PUT txn", r#"[{"KV": {"Verb": "delete-tree", "Key": null}}]"#, "needs a Key"),
        ("PUT txn", r#"[{"KV": {"Verb": "delete-tree", "Key": "a/", "Index": 7}}]"#, "would ignore the Index"),
        ("PUT txn", r#"[{"KV": {"Verb": "delete-tree", "Key": "", "key": "a/"}}]"#, "contradicts"),
        ("PUT txn", r#"[{"KV": {"Verb": "delete-tree", "Key": "a/", "Key": ""}}]"#, "several values"),
        ("PUT txn", r#"[{"KV": {"Verb": "delete-tree", "Key": "", "Namespace": "a"}}]"#, "Enterprise"),
        ("PUT txn", r#"[{"KV": {"Verb": "delete", "Key": "a"}, "Check": {"Verb": "get"}}]"#, "several types"),
        ("PUT catalog/deregister", r#"{"Node": "n", "Service": "s"}"#, r#"did you mean "ServiceID"?"#),
        ("PUT session/create", r#"{"Behaviour": "delete"}"#, r#"did you mean "Behavior"?"#),
        ("PUT acl/role", r#"{"Name": "r", "Roles": [{"Name": "a"}]}"#, r#"unknown field "Roles""#),
    ] {
        assert_refused(line, body, reason);
    }
}

#[test]
fn false_flag_is_off() {
    for (line, flag) in [
        ("GET kv/a?", "recurse"),
        ("GET kv/a?", "keys"),
        ("GET kv/a?", "ttl"),
        ("GET kv/a?", "stale"),
        ("GET kv/a?", "consistent"),
        ("GET kv/a?at=1&", "recurse"),
        ("GET history/kv/a?", "recurse"),
        ("GET health/service/a?", "passing"),
        ("GET health/service/a?", "cached"),
        ("GET agent/members?", "wan"),
        ("GET operator/usage?", "global"),
        ("PUT agent/join/a?", "wan"),
        ("PUT agent/service/register?", "replace-existing-checks"),
    ] {
        let with = |query: &str| effect(&format!("{line}{query}"), r#"{"Name": "s"}"#);
        for value in ["false", "False", "FALSE", "f", "0", "no", "off"] {
            assert_eq!(with(&format!("{flag}={value}")), with(""), "{line}{flag}={value}");
        }
        for value in ["true", "True", "TRUE", "1", "yes"] {
            assert_ne!(with(&format!("{flag}={value}")), with(""), "{line}{flag}={value}");
        }
    }
}

/// Requests in the shapes that real clients send. Each row has the client, the method, the target and the body.
const CLIENTS: &str = r#"
Go PUT txn?consistent=&dc=dc1&datacenter=dc1 [{"KV": {"Verb": "delete-tree", "Key": "", "Value": null, "Flags": 0, "Index": 0, "Session": "", "Namespace": "default"}, "Node": null, "Service": null, "Check": null}]
Go PUT txn [{"Node": {"Verb": "cas", "Node": {"ID": "", "Node": "n", "Address": "a", "Datacenter": "dc1", "TaggedAddresses": null, "Meta": null, "CreateIndex": 4, "ModifyIndex": 5, "Locality": {"Region": "r"}}}}]
Go PUT txn [{"Service": {"Verb": "cas", "Node": "n", "Service": {"ID": "s", "Service": "s", "Weights": {"Passing": 1, "Warning": 1}, "CreateIndex": 4, "ModifyIndex": 5, "ContentHash": "a", "Datacenter": "dc1", "Proxy": {"MeshGateway": {}, "Expose": {}}, "Connect": {}}}}]
Go PUT acl/token/adf4238a-882b-9ddc-4a9d-5b6758e4159e/clone {"CreateIndex": 0, "ModifyIndex": 0, "AccessorID": "", "SecretID": "", "Description": "d", "Local": false, "CreateTime": "0001-01-01T00:00:00Z"}
Go PUT acl/update {"CreateIndex": 4, "ModifyIndex": 5, "ID": "a", "Name": "a", "Type": "client", "Rules": ""}
Go PUT agent/force-leave/n?prune=1 null
Go DELETE kv/a?recurse= null
Go POST operator/keyring?relay-factor=2 {"Key": "k"}
Vault PUT session/create {"Name": "Vault Lock", "TTL": "15s", "LockDelay": "15000ms"}
Vault PUT agent/service/register {"ID": "vault:a:8200", "Name": "vault", "Tags": ["active"], "Port": 8200, "Meta": {"external-source": "vault"}, "Check": null, "Checks": null}
Nomad PUT agent/service/register?replace-existing-checks=true&ns=default {"ID": "_nomad-task-a", "Name": "a", "Weights": {"Passing": 1, "Warning": 1}, "Check": null, "Checks": null, "Namespace": "default", "Locality": {"Region": "r", "Zone": "z"}}
Nomad PUT agent/check/register {"ID": "_nomad-check-a", "Name": "a", "ServiceID": "s", "Interval": "10s", "Timeout": "2s", "HTTP": "http://a/", "Header": {"A": ["b"]}, "H2PingUseTLS": true, "Namespace": "default"}
Nomad POST acl/login {"AuthMethod": "nomad-workloads", "BearerToken": "b", "Meta": {"requested_by": "nomad"}}
Terraform PUT catalog/register?dc=dc1 {"ID": "", "Node": "n", "Address": "a", "TaggedAddresses": null, "NodeMeta": null, "Datacenter": "dc1", "Service": {"Service": "s", "Weights": {"Passing": 0, "Warning": 0}}, "Check": null, "Checks": [{"Node": "n", "CheckID": "c", "ServiceTags": ["a"], "ExposedPort": 0, "CreateIndex": 4, "Definition": {"HTTP": "http://a/", "Interval": "5s", "IntervalDuration": 5000000000}}], "SkipNodeUpdate": true}
Terraform PUT catalog/deregister {"Node": "n", "Address": "a", "Datacenter": "dc1", "ServiceID": "s", "CheckID": ""}
Terraform PUT query/a {"ID": "a", "Name": "q", "Session": "", "Token": "", "Service": {"Service": "s", "Near": "", "Failover": {"NearestN": 0, "Datacenters": null, "Targets": null}, "Connect": false}, "DNS": {"TTL": ""}, "Template": {"Type": "", "Regexp": "", "RemoveEmptyTags": false}}
Terraform PUT operator/autopilot/configuration {"CleanupDeadServers": true, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250, "MinQuorum": 0, "ServerStabilizationTime": "10s", "RedundancyZoneTag": "", "DisableUpgradeMigration": false, "UpgradeVersionTag": "", "CreateIndex": 4, "ModifyIndex": 5}
Terraform PUT acl/token {"CreateIndex": 0, "AccessorID": "", "Description": "d", "Policies": [{"ID": "", "Name": "p"}], "Local": false, "CreateTime": "0001-01-01T00:00:00Z", "Hash": "YQ=="}
Spring PUT agent/service/register?token= {"ID": "a-8080", "Name": "a", "Tags": [], "Address": "a", "Meta": {"secure": "false"}, "Port": 8080, "EnableTagOverride": false, "Check": {"Interval": "10s", "HTTP": "http://a/", "Header": {}, "TLSSkipVerify": false, "DeregisterCriticalServiceAfter": "1m"}}
Spring PUT agent/check/pass/service:a?note=ok&token=t null
ecwid PUT catalog/register {"Datacenter": "dc1", "Node": "n", "Address": "a", "WriteRequest": {"Token": "t"}, "SkipNodeUpdate": false}
ecwid PUT kv/a?token=t&flags=1&cas=0&dc=dc1&stale&wait=5s&index=7 null
py-consul PUT catalog/register?token=t&node-meta=a:1&node-meta=b:2 {"node": "n", "address": "a", "datacenter": "dc1", "WriteRequest": {"Token": "t"}}
py-consul PUT catalog/deregister {"node": "n", "serviceid": "s", "WriteRequest": {"Token": "t"}}
py-consul PUT agent/service/register {"name": "s", "enabletagoverride": true, "tagged_addresses": {"wan": {"address": "a", "port": 1}}, "checks": [{"grpc": "a:1", "interval": "1s", "grpc_use_tls": true}]}
py-consul PUT agent/maintenance?enable=True&reason= null
py-consul DELETE kv/a?recurse=1 null
Node PUT kv/a?dc=dc1&wan=1&stale=1&wait=30s&cas=0 null
Node PUT agent/check/register {"CheckID": "c", "ID": "d", "Name": "c", "H2Ping": "a:1", "Interval": "1s"}
Node POST query {"Name": "q", "Near": "_agent", "Service": {"Service": "s"}}
"#;

#[test]
fn requests_of_real_clients_are_accepted() {
    for row in CLIENTS.lines().filter(|row| !row.is_empty()) {
        let [client, method, target, body] = row.splitn(4, ' ').collect::<Vec<_>>()[..] else { panic!("{row}") };
        let result = effect(&format!("{method} {target}"), body);
        assert!(result.is_ok(), "{client}: {method} {target} {body}: {result:?}");
    }
}
