//! A table of the cases in which Consul 0.7.2 and 1.10 behave differently. The tests run each case against an agent,
//! and check that `docs/reference/consul-differences.md` contains the same table.

use lictor_tests::Agent;
use serde_json::json;

const PAGE: &str = include_str!("../../../docs/reference/consul-differences.md");

/// The source that Lictor follows when Consul releases conflict. Earlier variants take precedence over later ones.
#[derive(Clone, Copy)]
enum Source {
    /// The documents that define the API.
    Documents,
    /// The behavior of Consul 0.7.2, where clients written for that release depend on it.
    OldClients,
    /// Consul 1.10.
    Today,
}

/// A behavior that differs between Consul releases, with a request that shows which behavior Lictor follows.
struct Row {
    subject: &'static str,
    lictor: &'static str,
    /// The conflicting behavior of another Consul release. Lictor does not implement this behavior.
    other: &'static str,
    source: Source,
    /// The method, target and body, separated by spaces.
    request: &'static str,
    /// The expected status code, and a text that the response must contain.
    answer: (u16, &'static str),
}

#[rustfmt::skip]
const TABLE: &[Row] = &[
    Row {
        subject: "`GET` on `agent/check/pass`, `agent/check/warn`, `agent/check/fail`, `agent/join` or `agent/force-leave`",
        lictor: "Works like `PUT`.",
        other: "1.10 returns status 405.", source: Source::Documents,
        request: "GET /v1/agent/check/pass/ttl?token=root", answer: (200, ""),
    },
    Row {
        subject: "The `Checks` field of a new session",
        lictor: "Replaces the default check, `serfHealth`. `NodeChecks` does the same.",
        other: "1.10 keeps `serfHealth` in addition to the listed checks.", source: Source::Documents,
        request: r#"PUT /v1/session/create?token=root {"Node": "far", "Checks": ["disk"]}"#, answer: (200, "ID"),
    },
    Row {
        subject: "`?passing=false` in a health query",
        lictor: "Returns all instances.",
        other: "0.7.2 ignores the value.", source: Source::Today,
        request: "GET /v1/health/service/web?passing=false&token=root", answer: (200, "critical"),
    },
    Row {
        subject: "An unknown field in a request body",
        lictor: "Returns status 400, unless the value is empty.",
        other: "0.7.2 ignores the field.", source: Source::Today,
        request: r#"PUT /v1/agent/service/register?token=root {"Name": "db", "Colour": "red"}"#, answer: (400, "Colour"),
    },
    Row {
        subject: "`agent/force-leave` for an unknown node",
        lictor: "Returns status 200, because the node is already gone.",
        other: "1.10 returns status 500.", source: Source::OldClients,
        request: "PUT /v1/agent/force-leave/nobody?token=root", answer: (200, ""),
    },
    Row {
        subject: "`agent/force-leave` with `?prune` for an unknown node",
        lictor: "Returns status 500, with an error that names the node.",
        other: "0.7.2 returns status 200.", source: Source::Today,
        request: "PUT /v1/agent/force-leave/nobody?prune&token=root", answer: (500, "No node found with name 'nobody'"),
    },
    Row {
        subject: "`status/leader` for an unknown datacenter",
        lictor: "Returns `\"\"`, as for any datacenter without a leader.",
        other: "1.10 returns status 500.", source: Source::OldClients,
        request: "GET /v1/status/leader?dc=nosuch", answer: (200, "\"\""),
    },
    Row {
        subject: "`status/peers` for an unknown datacenter",
        lictor: "Returns status 500.",
        other: "0.7.2 returns the servers of the local datacenter.", source: Source::Today,
        request: "GET /v1/status/peers?dc=nosuch", answer: (500, "No path to datacenter"),
    },
    Row {
        subject: "Several `?tag=` parameters",
        lictor: "Returns the instances that have all the tags.",
        other: "0.7.2 uses only the first tag.", source: Source::Today,
        request: "GET /v1/catalog/service/web?tag=blue&tag=green&token=root", answer: (200, "[]"),
    },
    Row {
        subject: "`agent/services` on a server",
        lictor: "Lists the built-in service `consul`, which cannot be deregistered.",
        other: "1.10 omits this service.", source: Source::OldClients,
        request: "GET /v1/agent/services?token=root", answer: (200, "consul"),
    },
    Row {
        subject: "`acl/list`",
        lictor: "Lists the anonymous token.",
        other: "1.10 omits this token if `acl.enabled` is `true`.", source: Source::OldClients,
        request: "GET /v1/acl/list?token=root", answer: (200, "anonymous"),
    },
    Row {
        subject: "`event/list` with `?node`, `?service` or `?tag`",
        lictor: "Lists only the events that were fired with the same values of these parameters.",
        other: "1.7.3 and 1.10 ignore the parameters.", source: Source::Documents,
        request: "GET /v1/event/list?service=nobody&token=root", answer: (200, "[]"),
    },
    Row {
        subject: "The checks of a session in a response",
        lictor: "Returns both `Checks` and `NodeChecks`. An empty list is `[]`.",
        other: "1.10 omits `Checks`, and returns `null` instead of `[]`.", source: Source::Documents,
        request: "GET /v1/session/list?token=root", answer: (200, "\"Checks\""),
    },
    Row {
        subject: "A request for a key that the token cannot read",
        lictor: "Returns status 403. If you enable ACLs with the legacy setting `acl_datacenter`, the status is 404.",
        other: "0.7.2 always returns status 404.", source: Source::Today,
        request: "GET /v1/kv/secret", answer: (403, "Permission denied"),
    },
];

#[test]
fn each_conflict_is_resolved_as_the_table_says() {
    let acl = r#"-hcl=acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;
    let agent = Agent::start(&["-dev", acl]);
    agent.wait_for_leader();
    let far = json!({
        "Node": "far", "Address": "192.0.2.1", "Service": { "Service": "web", "Tags": ["blue"] },
        "Checks": [{ "Name": "disk", "Status": "passing" }, { "Name": "page", "ServiceID": "web", "Status": "critical" }],
    });
    agent.put("/v1/catalog/register?token=root", far.to_string().as_bytes());
    let check = br#"{"Name": "ttl", "TTL": "1h"}"#;
    assert_eq!(agent.ask("PUT", "/v1/agent/check/register?token=root", check).status, 200);
    assert_eq!(agent.ask("PUT", "/v1/event/fire/deploy?token=root", b"").status, 200);
    for Row { subject, request, answer: (status, text), .. } in TABLE {
        let mut words = request.splitn(3, ' ');
        let [method, target, body] = [(); 3].map(|()| words.next().unwrap_or_default());
        let answer = agent.ask(method, target, body.as_bytes());
        let has_text = if *text == "[]" { answer.json() == json!([]) } else { answer.text().contains(text) };
        assert!(answer.status == *status && has_text, "{subject}: {} {}", answer.status, answer.text());
    }
}

#[test]
fn page_has_the_table() {
    let line = |Row { subject, lictor, other, source, .. }: &Row| {
        let source = match source {
            Source::Documents => "API documentation",
            Source::OldClients => "Consul 0.7.2",
            Source::Today => "Consul 1.10",
        };
        format!("| {subject} | {lictor} | {other} | {source} |\n")
    };
    let table: String = TABLE.iter().map(line).collect();
    assert!(PAGE.contains(&format!("|---|\n{table}\n")), "consul-differences.md lacks this table:\n{table}");
}
