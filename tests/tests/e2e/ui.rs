//! Tests of the web UI with plain HTTP requests, without a browser.

use std::time::Duration;

use lictor_tests::agent::server_options;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, Answer, Http, until};
use serde_json::{Value, json};

pub(crate) const ROOT: &str = "5e1f5e1f-0000-4000-8000-000000000001";

/// The option that enables ACLs with a default policy of deny.
pub(crate) const GUARDED: &str = r#"-hcl=acl { enabled = true default_policy = "deny" tokens { initial_management = "5e1f5e1f-0000-4000-8000-000000000001" } }"#;

/// A name that attempts both HTML injection and path traversal.
pub(crate) const HOSTILE: &str = "\"><img src=x onerror=alert(1)>/../<script>alert(2)</script>";

/// Sends a write with the management token. An agent without access control ignores the token.
pub(crate) fn write(agent: &Agent, path: &str, body: &Value) -> Value {
    let answer = agent.ask("PUT", &format!("{path}?token={ROOT}"), body.to_string().as_bytes());
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer.json()
}

/// Registers an instance on a node without an agent. The instance has a check unless `status` is empty.
pub(crate) fn register(agent: &Agent, service: &str, node: &str, status: &str, output: &str) {
    let id = format!("{service}-{node}");
    let check = json!({ "CheckID": id, "Name": "ready", "ServiceID": id, "Status": status, "Output": output });
    let body = json!({
        "Node": node,
        "Address": format!("10.0.1.{}", node.trim_start_matches('c').parse().unwrap_or(9)),
        "Service": { "ID": id, "Service": service, "Port": 8080, "Tags": ["v2"] },
        "Checks": if status.is_empty() { json!([]) } else { json!([check]) },
    });
    write(agent, "/v1/catalog/register", &body);
}

/// Fills a [`GUARDED`] agent with public and classified data. Returns a token that can read only the public data.
pub(crate) fn guard(agent: &Agent) -> Value {
    until("the token is valid", || (agent.get(&format!("/v1/acl/tokens?token={ROOT}")).status == 200).then_some(()));
    register(agent, "web", "c1", "passing", "");
    register(agent, "classified", "c1", "critical", "classified output");
    register(agent, "web", "classified-node", "critical", "classified output");
    let session = write(agent, "/v1/session/create", &json!({ "Name": "classified", "Node": "c1", "Checks": [] }));
    agent.put(&format!("/v1/kv/classified?token={ROOT}&acquire={}", session["ID"].as_str().unwrap()), b"classified");
    agent.put(&format!("/v1/kv/public/motd?token={ROOT}"), b"hello");
    let rules =
        r#"service "web" { policy = "read" } node "c1" { policy = "read" } key_prefix "public/" { policy = "read" }"#;
    write(agent, "/v1/acl/policy", &json!({ "Name": "read-web", "Rules": rules }));
    write(agent, "/v1/acl/role", &json!({ "Name": "support", "Policies": [{ "Name": "read-web" }] }));
    write(agent, "/v1/acl/token", &json!({ "Description": "on call", "Roles": [{ "Name": "support" }] }))
}

/// Sends a request with additional header lines.
fn send(agent: &Agent, request: &str, headers: &[&str], body: &str) -> Http {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let head = format!("{request} HTTP/1.1\r\nHost: {}\r\n{headers}Content-Length: {}", agent.address(), body.len());
    let mut http = agent.http();
    http.write(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    http
}

fn ask(agent: &Agent, request: &str, headers: &[&str], body: &str) -> Answer {
    send(agent, request, headers, body).read().unwrap()
}

fn dev() -> Agent {
    let agent = Agent::dev();
    until("the agent is in the catalog", || agent.get("/v1/catalog/services").text().contains("consul").then_some(()));
    agent
}

#[test]
fn ui_is_served_only_when_enabled() {
    let directory = tempfile::tempdir().unwrap();
    let server =
        |name: &str, option: &str| [server_options(&directory.path().join(name)), vec![option.to_owned()]].concat();
    for (options, is_served) in [
        (server("a", "-node=a"), false),
        (server("b", "-ui"), true),
        (server("c", "-hcl=ui = true"), true),
        (server("d", "-hcl=ui_config { enabled = true }"), true),
        (vec!["-dev".to_owned()], true),
        (vec!["-dev".to_owned(), "-ui=false".to_owned()], false),
    ] {
        let agent = Agent::start(&options);
        assert_eq!(agent.get("/ui/lictor.js").status, if is_served { 200 } else { 404 }, "{options:?}");
        let root = ask(&agent, "GET /", &["Accept: text/html,*/*"], "");
        assert_eq!(root.header("location"), is_served.then_some("/ui/dc1/overview"), "{options:?}");
        assert_eq!(agent.get("/").status, 200, "programs are not led there");
    }
}

#[test]
fn pages_show_only_data_that_the_token_may_read() {
    let agent = Agent::start(&["-dev", "-node=classified-server", GUARDED]);
    let token = guard(&agent);
    let secret = token["SecretID"].as_str().unwrap();
    let (reader, root) = (format!("X-Consul-Token: {secret}"), format!("X-Consul-Token: {ROOT}"));
    let main = |page: &str, headers: &[&str]| {
        let answer = ask(&agent, &format!("GET /ui/dc1/{page}"), headers, "");
        assert!(!answer.text().contains(secret) && !answer.text().contains(ROOT), "{page} shows a secret");
        answer.text().split("<footer").next().unwrap().to_owned()
    };
    for page in [
        "overview",
        "activity",
        "services",
        "services/web",
        "nodes",
        "nodes/c1",
        "kv/",
        "kv/?q=cl",
        "locks",
        "servers",
        "find?q=cl",
    ] {
        assert!(main(page, &[&root]).contains("classified"), "{page}");
        for headers in [&[&*reader][..], &[], &["X-Consul-Token: unknown"]] {
            assert!(!main(page, headers).contains("classified"), "{page} with {headers:?}");
        }
    }
    let own = format!("acls/tokens/{}", token["AccessorID"].as_str().unwrap());
    assert!(main(&own, &[&root]).contains("support") && !main(&own, &[&reader]).contains("support"));
    assert!(!main(&format!("services?token={ROOT}"), &[]).contains("classified"), "a token in the URL counts");

    let index = agent.get(&format!("/v1/kv/public/motd?token={ROOT}")).index();
    for form in [format!("index={index}&flags=0&crlf=0&value=x"), format!("index={index}&do=delete")] {
        assert_eq!(ask(&agent, "POST /ui/dc1/kv/public/motd/edit", &[&reader], &form).status, 403, "{form}");
    }
    let session = agent.get(&format!("/v1/session/list?token={ROOT}")).json()[0]["ID"].as_str().unwrap().to_owned();
    let end = |token: &str| ask(&agent, &format!("POST /ui/dc1/locks/{session}"), &[token], "do=end").status;
    assert_eq!((end(&reader), end(&root)), (403, 303));
    assert_eq!(agent.get(&format!("/v1/session/list?token={ROOT}")).json(), json!([]));
    assert_eq!(agent.get(&format!("/v1/kv/public/motd?raw&token={ROOT}")).text(), "hello");
}

#[test]
fn service_list_says_that_the_token_may_hide_instances() {
    let agent = Agent::start(&["-dev", GUARDED]);
    let token = guard(&agent);
    let has_notice = |secret: &str| {
        let answer = ask(&agent, "GET /ui/dc1/services", &[&format!("X-Consul-Token: {secret}")], "");
        answer.text().contains("only the instances that it can read")
    };
    assert!(has_notice(token["SecretID"].as_str().unwrap()));
    assert!(!has_notice(ROOT));
}

#[test]
fn service_with_a_dot_shows_no_dns_name() {
    let agent = dev();
    for (service, has_dns_name) in [("db", true), ("primary.db", false)] {
        register(&agent, service, "c1", "passing", "");
        let page = agent.get(&format!("/ui/dc1/services/{service}"));
        assert_eq!(page.status, 200, "{service}");
        assert_eq!(page.text().contains("db.service.consul"), has_dns_name, "{service}");
    }
}

#[test]
fn other_sites_can_link_to_pages_and_do_nothing_else() {
    let agent = dev();
    let link = ["Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: document"];
    let page = ask(&agent, "GET /ui/dc1/services", &link, "");
    assert_eq!(page.status, 200);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    let form = "key=a&index=0&flags=0&crlf=0&value=x";
    for (request, headers) in [
        ("GET /v1/agent/leave", &link[..]),
        ("GET /ui/dc1/services", &["Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: iframe"]),
        ("POST /ui/dc1/kv/", &link),
        ("POST /ui/dc1/kv/", &["Origin: http://other.example"]),
    ] {
        assert_eq!(ask(&agent, request, headers, form).status, 403, "{request} with {headers:?}");
    }
    assert_eq!(agent.get("/v1/kv/a").status, 404);
}

#[test]
fn content_path_is_an_alias_whose_urls_stay_below_it() {
    for option in
        ["-ui-content-path=a/b", r#"-hcl=ui_content_path = "/a/b""#, r#"-hcl=ui_config { content_path = "/a/b/" }"#]
    {
        let agent = Agent::start(&["-dev", option]);
        agent.wait_for_leader();
        for root in ["/a/b", "/ui"] {
            assert_eq!(agent.get(root).header("location"), Some(&*format!("{root}/dc1/overview")), "{option}");
            let page = agent.get(&format!("{root}/dc1/kv/"));
            let urls: Vec<_> = page.text().split("=\"/").skip(1).filter(|url| !url.starts_with('"')).collect();
            assert!(urls.len() > 10 && urls.iter().all(|url| url.starts_with(&root[1..])), "{}", page.text());
        }
        assert_eq!(ask(&agent, "GET /", &["Accept: text/html"], "").header("location"), Some("/a/b/dc1/overview"));
        let paths = ["/a/b/lictor.js", "/v1/status/leader", "/a/b/v1/status/leader", "/a/bc", "/a/"];
        assert_eq!(paths.map(|path| agent.get(path).status), [200, 200, 404, 404, 404]);
    }
}

#[test]
fn content_path_that_would_hide_the_api_only_warns() {
    for path in ["/", "/v1/"] {
        let agent = Agent::start(&["-dev", &format!("-ui-content-path={path}")]);
        agent.wait_for_leader();
        assert_eq!(agent.get("/ui/dc1/kv/").status, 200);
        agent.wait_for_output("would hide the API");
    }
}

#[test]
fn restrictions_apply_below_the_content_path() {
    let restricted = r#"-hcl=http_config {
        block_endpoints = ["/ui/dc1/locks", "/a/dc1/nodes", "/v1/kv/secret"]
        allow_write_http_from = ["192.0.2.0/24"]
    }"#;
    let agent = Agent::start(&["-dev", "-ui-content-path=a", restricted]);
    agent.wait_for_leader();
    let paths = ["/a/dc1/locks", "/%61/dc1/locks", "/a/dc1/nodes", "/a/dc1/kv/secret/edit", "/a/dc1/kv/"];
    assert_eq!(paths.map(|path| agent.get(path).status), [403, 403, 403, 403, 200]);
    assert_eq!(ask(&agent, "POST /a/dc1/kv/", &[], "key=a&index=0&flags=0&crlf=0&value=x").status, 403);
}

#[test]
fn unknown_datacenter_has_a_page_that_passes_a_probe_but_no_write_succeeds() {
    let agent = Agent::start(&["-dev", GUARDED]);
    agent.wait_for_catalog(ROOT);
    let page = agent.get("/ui/dc9/services");
    assert_eq!(page.status, 200);
    assert!(page.text().contains("no datacenter named dc9") && page.text().contains("/ui/dc1/overview"));
    assert_eq!(ask(&agent, "POST /ui/dc9/kv/", &[], "key=a&index=0&flags=0&crlf=0&value=x").status, 500);
    assert_eq!(["/ui/dc9/keys/export", "/v1/catalog/nodes?dc=dc9"].map(|path| agent.get(path).status), [500; 2]);
}

#[test]
fn forms_reject_stale_and_invalid_submissions() {
    let agent = dev();
    agent.put("/v1/kv/a", b"theirs");
    for (page, form, status) in [
        ("kv/", "key=a&index=0&flags=0&crlf=0&value=mine", 409),
        ("kv/a/edit", "index=1&flags=0&crlf=0&value=mine", 409),
        ("kv/a/edit", "index=1&do=delete", 409),
        ("kv/a/edit", "value=mine", 400),
        ("kv/a/edit", "index=1&flags=0&crlf=0&value=%FF", 400),
        ("services", "do=delete", 400),
    ] {
        assert_eq!(ask(&agent, &format!("POST /ui/dc1/{page}"), &[], form).status, status, "{form}");
    }
    assert_eq!(agent.get("/v1/kv/a?raw").text(), "theirs");
    let large = format!("key=b&index=0&flags=0&crlf=0&value={}", "x".repeat(600 << 10));
    let refused = ask(&agent, "POST /ui/dc1/kv/", &[], &large);
    assert!(refused.status == 413 && refused.text().contains(&"x".repeat(600 << 10)), "the draft is lost");

    // This key cannot be addressed by any API URL.
    let odd = ask(&agent, "POST /ui/dc1/kv/", &[], "key=b//../c&index=0&flags=0&crlf=0&value=odd");
    assert!(agent.get(odd.header("location").unwrap()).text().contains("odd</textarea>"));
}

#[test]
fn tab_waits_until_its_own_page_changes() {
    let agent = dev();
    register(&agent, "web", "c1", "passing", "");
    // A change of the banner also ends the wait, so the banner must have its final text.
    let page = until("the banner reports a healthy server", || {
        Some(agent.get("/ui/dc1/services/web")).filter(|page| page.text().contains("The cluster has one server."))
    });
    let cursor = page.text().split("data-cursor=\"").nth(1).unwrap().split('"').next().unwrap();
    let mut waiting = send(&agent, "GET /ui/dc1/services/web", &[&format!("X-Lictor-Seen: {cursor}")], "");
    agent.put("/v1/kv/unrelated", b"x");
    assert!(waiting.is_silent(Duration::from_millis(500)));
    register(&agent, "web", "c1", "critical", "it broke");
    let update = waiting.read().unwrap();
    assert!(update.text().contains("it broke") && !update.text().contains("id=\"banner\""), "{}", update.text());
}

#[test]
fn changes_show_a_timestamp() {
    let agent = dev();
    // If a change precedes the agent's first time sample, only an upper bound for its time is known. Retry in that
    // case.
    until("a change has a time", || {
        agent.put("/v1/kv/a", b"x");
        let index = agent.get("/v1/kv/a").index();
        agent.put("/v1/kv/a", index.to_string().as_bytes());
        agent.get("/ui/dc1/kv/a/edit").text().contains(", <time").then_some(())
    });
}

#[test]
fn long_lists_are_paged_with_failures_first() {
    let agent = dev();
    (0..120).for_each(|number| register(&agent, &format!("svc{number:03}"), "c1", "passing", ""));
    register(&agent, "svc119", "c2", "passing", "");
    register(&agent, "svc120", "c2", "critical", "a symptom");
    let node_check = json!({ "Name": "disk", "Status": "critical", "Output": "disk is full" });
    write(&agent, "/v1/catalog/register", &json!({ "Node": "c2", "Address": "10.0.1.2", "Check": node_check }));
    let names = |query: &str| {
        let page = agent.get(&format!("/ui/dc1/services?{query}"));
        let rows = page.text().split("<tr data-key=\"").skip(1);
        rows.map(|row| row.split('"').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names("")[..3], ["svc120", "svc119", "consul"]);
    assert_eq!((names("").len(), names("page=3").len()), (50, 22));
    assert_eq!((names("q=SVC11").len(), names("q=v2&page=3").len()), (10, 21));
    assert_eq!([&names("sort=name")[1], &names("sort=-name")[1]], ["svc000", "svc119"]);
    assert_eq!([names("state=down"), names("state=degraded")], [["svc120"], ["svc119"]]);
    assert_eq!(names("state=%22%3E&sort=%00"), names(""));
    assert_eq!(agent.get("/ui/dc1/services").text().matches(">c2: disk is full<").count(), 2);
}

#[test]
fn client_agent_shows_the_times_and_events_from_before_its_start() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&[server_of(1, "s1", directory.path()), vec!["-ui".to_owned()]].concat());
    server.wait_for_leader();
    register(&server, "pay", "c2", "critical", "it broke");
    let session = |name: &str| {
        let created = write(&server, "/v1/session/create", &json!({ "Name": name, "Node": "c2", "Checks": [] }));
        created["ID"].as_str().unwrap().to_owned()
    };
    let (holder, job) = (session("export"), session("Remote Exec"));
    for verb in ["acquire", "acquire", "release"] {
        server.put(&format!("/v1/kv/jobs/lock?{verb}={holder}"), b"");
    }
    for (key, value) in [("job", r#"{"Command": "uptime"}"#), ("c2/ack", ""), ("c2/exit", "3"), ("c2/exit", "3")] {
        server.put(&format!("/v1/kv/_rexec/{job}/{key}?acquire={job}"), value.as_bytes());
    }
    assert!(server.get("/ui/dc1/activity").text().contains("was started"));
    server.put(&format!("/v1/session/destroy/{job}"), b"");

    let options = [joining(client("c1", directory.path()), &server), vec!["-ui".to_owned()]].concat();
    let other = Agent::start(&options);
    let page = until("the client agent has joined", || {
        Some(other.get("/ui/dc1/activity").text().to_owned()).filter(|page| page.contains("c1</a> joined"))
    });
    let result = "uptime · failed on c2 (exit code 3)<";
    for event in ["became the leader", "became critical", "acquired the lock", "released the lock", result] {
        assert_eq!(page.matches(event).count(), 1, "{event}: {page}");
    }
    assert!(!page.contains("was started"), "{page}");
    assert!(other.get("/ui/dc1/overview").text().contains("since <time"));

    // A restarted server replays the failure from its log, and does not know when the failure happened.
    drop((other, server));
    let server = Agent::start(&[server_of(1, "s1", directory.path()), vec!["-ui".to_owned()]].concat());
    server.wait_for_leader();
    let page = until("the log is replayed", || {
        Some(server.get("/ui/dc1/services/pay").text().to_owned()).filter(|page| page.contains("it broke"))
    });
    assert!(!page.split("<main").nth(1).unwrap().contains("<time"), "{page}");
    assert!(!server.get("/ui/dc1/activity").text().contains("became critical"));
}

#[test]
fn activity_shows_restores_and_hides_commands_without_access_to_their_keys() {
    let agent = Agent::start(&["-dev", GUARDED]);
    guard(&agent);
    let rules = r#"session_prefix "" { policy = "read" }"#;
    write(&agent, "/v1/acl/policy", &json!({ "Name": "sessions", "Rules": rules }));
    let token = write(&agent, "/v1/acl/token", &json!({ "Policies": [{ "Name": "sessions" }] }));
    let page = |secret: &str| {
        ask(&agent, "GET /ui/dc1/activity", &[&format!("X-Consul-Token: {secret}")], "").text().to_owned()
    };

    let session = write(&agent, "/v1/session/create", &json!({ "Name": "Remote Exec", "Node": "c1", "Checks": [] }));
    let id = session["ID"].as_str().unwrap();
    agent.put(&format!("/v1/kv/_rexec/{id}/job?token={ROOT}&acquire={id}"), br#"{"Command": "cat motd"}"#);
    let narrow = page(token["SecretID"].as_str().unwrap());
    assert!(narrow.contains("was started") && !narrow.contains("cat motd"), "{narrow}");
    assert!(page(ROOT).contains("cat motd"));

    let snapshot = agent.get(&format!("/v1/snapshot?token={ROOT}"));
    assert_eq!(agent.ask("PUT", &format!("/v1/snapshot?token={ROOT}"), &snapshot.body).status, 200);
    assert_eq!(page(ROOT).matches("A snapshot was restored").count(), 1);
}

#[test]
fn pages_explain_the_service_count_and_a_check_without_output() {
    let agent = dev();
    register(&agent, "new", "c1", "critical", "");
    register(&agent, "slow", "c1", "warning", "");
    assert!(agent.get("/ui/dc1/services/new").text().contains("A new check is critical"));
    let page = agent.get("/ui/dc1/services/slow");
    assert!(page.text().contains("This check has no output.") && !page.text().contains("A new check is critical"));
    assert!(agent.get("/ui/dc1/overview").text().contains(">plus consul<"));
}

#[test]
fn names_from_forms_and_consul_urls_resolve_to_valid_pages() {
    let agent = dev();
    let form = ["Content-Type: application/x-www-form-urlencoded"];
    for (typed, key) in [("/app/db", "app/db"), ("app//x", "app/x"), ("app/../y", "y")] {
        let answer = ask(&agent, "POST /ui/dc1/kv/", &form, &format!("key={typed}&value=1&index=0&flags=0&crlf=0"));
        assert_eq!((answer.status, agent.get(&format!("/v1/kv/{key}?raw")).text()), (303, "1"), "{typed}");
    }
    assert_eq!(agent.get("/ui/dc1/kv/app").header("Location"), Some("/ui/dc1/kv/app/"));
    assert_eq!([agent.get("/ui/dc1/kv/app/edit").status, agent.get("/ui/dc1/kv/y").status], [200; 2]);
    register(&agent, "a/b", "c1", "passing", "its output");
    assert!(agent.get("/ui/dc1/services/a%2Fb").text().contains("its output"));
}

/// Returns the status of a browser's request for the host name `host`.
fn status_at(agent: &Agent, host: &str, request: &str, headers: &str) -> u16 {
    let browser = "User-Agent: Mozilla/5.0\r\nAccept-Language: en\r\nContent-Length: 0";
    let mut http = agent.http();
    http.write(format!("{request} HTTP/1.1\r\nHost: {host}:8500\r\n{browser}\r\n{headers}\r\n").as_bytes()).unwrap();
    http.read().unwrap().status
}

#[test]
fn browsers_may_use_only_the_dns_names_of_this_agent() {
    let agent = Agent::start(&["-dev", "-node=S1", r#"-hcl=alt_domain = "corp.test.""#]);
    agent.wait_for_catalog("");
    assert_eq!(
        agent.ask("PUT", "/v1/agent/service/register", br#"{"Name": "alias", "Address": "elsewhere.test"}"#).status,
        200
    );
    assert_eq!(agent.ask("PUT", "/v1/agent/service/register", br#"{"Name": "ui", "Tags": ["blue"]}"#).status, 200);
    write(
        &agent,
        "/v1/catalog/register",
        &json!({ "Node": "other", "Address": "127.0.0.1", "Service": { "Service": "web" } }),
    );
    for name in ["alias", "ui", "web"] {
        let query = json!({ "Name": name, "Service": { "Service": name } });
        assert_eq!(agent.ask("POST", "/v1/query", query.to_string().as_bytes()).status, 200);
        until(name, || agent.get("/v1/catalog/services").json().get(name).map(drop));
    }
    for (own, foreign) in [
        ("consul.service.consul", "consul.service.consul.elsewhere.test"),
        ("Consul.service.dc1.consul.", "consul.service.dc2.consul"),
        ("s1.node.dc1.dc.corp.test", "other.node.consul"),
        ("7f000001.addr.consul", "www.corp.test"),
        ("ui.service.consul", "web.service.consul"),
        ("ui.service.corp.test", "alias.service.consul"),
        ("blue.ui.service.consul", "green.ui.service.consul"),
        ("ui.query.consul", "web.query.consul"),
        ("ui.query.dc1.consul", "missing.query.consul"),
    ] {
        assert_eq!([own, foreign].map(|host| status_at(&agent, host, "GET /ui/dc1/nodes", "")), [200, 403], "{own}");
    }
    let link = "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: document\r\n";
    for (request, headers, status) in [
        ("PUT /v1/kv/a", "Origin: http://ui.service.consul:8500\r\n", 200),
        ("PUT /v1/kv/a", "Origin: http://ui.service.consul:8080\r\n", 403),
        ("GET /ui/dc1/nodes", link, 200),
        ("GET /v1/kv/a", link, 403),
    ] {
        assert_eq!(status_at(&agent, "ui.service.consul", request, headers), status, "{request} {headers}");
    }
}

#[test]
fn host_names_reveal_no_service_that_dns_hides() {
    let agent = Agent::start(&["-dev", GUARDED]);
    agent.wait_for_catalog(ROOT);
    assert_eq!(agent.ask("PUT", &format!("/v1/agent/service/register?token={ROOT}"), br#"{"Name": "ui"}"#).status, 200);
    until("the service", || agent.get(&format!("/v1/catalog/services?token={ROOT}")).json().get("ui").map(drop));
    let status = |host| status_at(&agent, host, "GET /ui/lictor.js", "");
    assert_eq!(["consul.service.consul", "ui.service.consul"].map(status), [200, 403]);
    assert_eq!(
        agent
            .ask("PUT", &format!("/v1/agent/token/dns?token={ROOT}"), json!({ "Token": ROOT }).to_string().as_bytes())
            .status,
        200
    );
    until("the DNS token applies", || (status("ui.service.consul") == 200).then_some(()));
}

#[test]
fn new_check_is_an_incident_only_once_it_has_failed() {
    let agent = dev();
    for (service, status, output, expected) in [
        ("web", "critical", "", [1, 0]),
        ("web", "passing", "", [1, 0]),
        ("web", "critical", "", [1, 1]),
        ("pay", "critical", "", [2, 1]),
        ("pay", "critical", "refused", [2, 2]),
        ("pay", "critical", "timeout", [2, 2]),
    ] {
        register(&agent, service, "c1", status, output);
        let page = agent.get("/ui/dc1/activity");
        assert_eq!(["was registered", "became critical"].map(|event| page.text().matches(event).count()), expected);
    }
}

#[test]
fn node_pages_mark_the_servers_and_the_leader() {
    let agent = Agent::start(&["-dev", "-node=s1"]);
    agent.wait_for_catalog("");
    register(&agent, "web", "c1", "", "");
    register(&agent, "consul", "s2", "", "");
    for (page, expected) in [("nodes", [1, 1]), ("nodes/s1", [1, 0]), ("nodes/s2", [0, 1]), ("nodes/c1", [0, 0])] {
        until(page, || {
            let page = agent.get(&format!("/ui/dc1/{page}"));
            ([">leader<", ">server<"].map(|mark| page.text().matches(mark).count()) == expected).then_some(())
        });
    }
    assert!(agent.get("/ui/dc2/servers").text().contains("dc2 can list"));
}

#[test]
fn dev_agent_prints_the_url_and_nothing_about_stored_data() {
    let agent = dev();
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    let output = until("the reload", || Some(agent.output()).filter(|output| output.contains("reloaded")));
    assert!(output.contains(&format!("http://{}/ui/\n", agent.address())), "{output}");
    assert!(!output.contains("earlier releases"), "{output}");
}
