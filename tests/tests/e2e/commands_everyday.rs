//! Tests everyday use of the commands: `services`, JSON output, hints, and snapshots in pipes.

use std::fs;
use std::process::{Command, Stdio};

use lictor_test_require::require_program;
use lictor_tests::agent::server_options;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, binary, until};
use serde_json::{Value, json};

use super::acl::{ROOT, configured, token, wait_for_tokens};
use super::operator::run;

fn dev() -> Agent {
    let agent = Agent::start(&["-dev", "-node=one", "-encrypt=pUqJrVyVRj5jsiYEkM/tFQ=="]);
    agent.wait_for_catalog("");
    agent
}

/// Splits `args` at spaces, and runs the resulting command against `agent`.
fn line(agent: &Agent, args: &str) -> (i32, String, String) {
    run(agent, &args.split(' ').collect::<Vec<_>>())
}

fn json_of(agent: &Agent, args: &str) -> Value {
    let (_, output, errors) = line(agent, args);
    serde_json::from_str(&output).unwrap_or_else(|error| panic!("{args}: {error}\n{output}{errors}"))
}

/// Runs a program with the binary's path in `$LICTOR`, and returns its exit status and combined output.
fn with_binary(agent: &Agent, program: &str, args: &[&str]) -> (i32, String) {
    let mut command = Command::new(program);
    command.args(args).env("LICTOR", binary::lictor()).env("CONSUL_HTTP_ADDR", agent.address().to_string());
    let output = command.env("SHELL", "/bin/sh").stdin(Stdio::null()).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Asserts that a command prints a hint if its output is a terminal, but not if its output is a pipe.
#[track_caller]
fn assert_hint(agent: &Agent, args: &str, hint: &str) {
    let script = format!("\"$LICTOR\" {args}");
    let (status, shown) = with_binary(agent, "script", &["-qec", &script, "/dev/null"]);
    assert!(shown.lines().any(|line| line.starts_with("Hint: ") && line.contains(hint)), "{args}: {shown}");
    let piped = with_binary(agent, "sh", &["-c", &script]);
    assert!(piped.0 == status && !piped.1.contains("Hint"), "{args}: {piped:?}");
}

#[test]
fn services_are_registered_from_options_and_files() {
    let (agent, directory) = (dev(), tempfile::tempdir().unwrap());
    let options = "-name=web -id=web-1 -port=80 -tag=a -tag=b -meta=k=v -tagged-address=wan=[::1]:443";
    assert_eq!(line(&agent, &format!("services register {options}")).1, "Registered service: web\n");
    let web = agent.get("/v1/agent/service/web-1").json();
    assert_eq!((&web["Port"], &web["Tags"], &web["Meta"]), (&json!(80), &json!(["a", "b"]), &json!({ "k": "v" })));
    assert_eq!(web["TaggedAddresses"]["wan"], json!({ "Address": "::1", "Port": 443 }));

    let file = |name: &str, text: &str| {
        fs::write(directory.path().join(name), text).unwrap();
        directory.path().join(name).display().to_string()
    };
    let db = file("db.hcl", "\u{feff}service {\r\n name = \"db\"\r\n check { id = \"up\", ttl = \"1h\" }\r\n}\r\n");
    let two = file("two.json", r#"{"services": [{"name": "x"}, {"name": "y", "id": "y/1"}]}"#);
    assert_eq!(run(&agent, &["services", "register", &db, &two]).1.lines().count(), 3);
    assert_eq!(agent.get("/v1/agent/checks").json()["up"]["ServiceID"], "db");
    let removed = run(&agent, &["services", "deregister", &db, &two]);
    assert_eq!(removed.1, "Deregistered service: db\nDeregistered service: x\nDeregistered service: y/1\n");

    for (args, why) in [
        (format!("{db} {}", file("typo.json", r#"{"service": {"name": "t", "prot": 80}}"#)), "unknown key prot"),
        (format!("{db} {}", file("broken.json", "{")), "unexpected EOF"),
        (file("body.json", r#"{"Name": "t", "Port": 80}"#), "invalid keys"),
        (file("empty.json", ""), "define no service"),
        (format!("-port=1 {db}"), "not with both"),
        ("-port=1".to_owned(), "either -name or"),
        ("-name=t -port=99999".to_owned(), "between 0 and 65535"),
    ] {
        let (status, output, errors) = line(&agent, &format!("services register {args}"));
        assert!((status, &*output) == (1, "") && errors.contains(why), "{args:?}: {output}{errors}");
    }
    let (_, output, errors) = line(&agent, "services deregister -id=web");
    assert!(
        output.is_empty() && errors.starts_with("Nothing was deregistered") && errors.contains("web-1"),
        "{errors}"
    );
    assert_eq!(line(&agent, "services deregister -id=web-1").1, "Deregistered service: web-1\n");
    let left = agent.get("/v1/agent/services").json();
    assert_eq!(left.as_object().unwrap().keys().collect::<Vec<_>>(), ["consul"]);
}

#[test]
fn commands_that_show_something_print_json() {
    let agent = dev();
    assert_eq!(line(&agent, "kv put -base64 a/b /wA=").0, 0);
    assert_eq!(line(&agent, "maint -enable -reason=disk").0, 0);
    for (args, pointer, expected) in [
        ("status -format=json", "/Servers/0/Role", json!("leader")),
        ("members -format=json", "/0/StatusName", json!("alive")),
        ("members -format=json -status=failed", "", json!([])),
        ("info -format=json", "/raft/state", json!("Leader")),
        ("catalog datacenters -format=json", "", json!(["dc1"])),
        ("catalog nodes -format=json -filter=Node==one", "/0/Node", json!("one")),
        ("catalog nodes -format=json -filter=Node==two", "", json!([])),
        ("catalog services -format=json", "", json!({ "consul": [] })),
        ("kv get -format=json a/b", "/Value", json!("/wA=")),
        ("kv get -format=json -recurse a", "/0/Key", json!("a/b")),
        ("kv get -format=json -keys", "", json!(["a/"])),
        ("kv get -format=json -recurse none", "", json!([])),
        ("kv export -format=json", "/0/key", json!("a/b")),
        ("maint -format=json", "", json!([{ "Node": "one", "ServiceID": null, "Reason": "disk" }])),
        ("keyring -format=json -list -local-only", "/0/WAN", json!(false)),
        ("operator raft list-peers -format=json", "/Servers/0/Leader", json!(true)),
        ("operator autopilot get-config -format=json", "/MaxTrailingLogs", json!(250)),
        ("operator autopilot state -format=json", "/FailureTolerance", json!(0)),
    ] {
        let printed = json_of(&agent, args);
        assert_eq!(printed.pointer(pointer), Some(&expected), "{args}: {printed}");
    }
    for args in
        ["members -format=json -status=(", "members -format=yaml", "kv put -base64 a ?", "kv put -if-absent a/b"]
    {
        let (status, output, errors) = line(&agent, args);
        assert!((status, &*output) == (1, "") && !errors.is_empty(), "{args}: {output}");
    }
    assert_eq!(line(&agent, "kv put -if-absent new").0, 0);
    for status in [0, 1] {
        assert_eq!(line(&agent, "kv put -cas -modify-index=0 newer").0, status);
    }
}

#[test]
fn terminal_shows_a_hint_when_a_command_did_nothing() {
    if !require_program("script") {
        return;
    }
    let agent = dev();
    agent.put("/v1/kv/a/b", b"1");
    for (args, hint) in [
        ("kv delete a/", "use -recurse a/"),
        ("kv delete -recurse none", "no key has the prefix"),
        ("kv get a", "use -recurse or -keys"),
        ("kv get a/ -recurse", "Options go before"),
        ("kv get -datacenter=none a", "lictor catalog datacenters"),
        ("members -status=failed", "No member has"),
        ("force-leave nobody", "no member named"),
    ] {
        assert_hint(&agent, args, hint);
    }
    let deleted = with_binary(&agent, "script", &["-qec", "\"$LICTOR\" kv delete a/b", "/dev/null"]);
    assert_eq!(deleted.1.trim_end(), "Success! Deleted key: a/b");
}

#[test]
fn client_agent_says_that_only_a_server_knows_the_active_protocol() {
    if !require_program("script") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&server_of(1, "s1", directory.path()));
    let agent = Agent::start(&joining(client("c1", directory.path()), &server));
    assert_hint(&agent, "members -versions", "ask a server");
    let (_, shown) = with_binary(&server, "script", &["-qec", "\"$LICTOR\" members -versions", "/dev/null"]);
    assert!(shown.contains("s1") && !shown.contains("Hint"), "{shown}");
}

#[test]
fn terminal_shows_why_a_request_was_denied() {
    if !require_program("script") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let tokens = json!({ "master": ROOT, "agent": ROOT });
    let config = json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens } });
    let agent = Agent::start(&configured(directory.path(), server_options(directory.path()), &config));
    wait_for_tokens(&agent);
    let narrow = token(&agent, r#"key "web" { policy = "write" }"#);
    assert_hint(&agent, "kv get web/x", "No token was given");
    assert_hint(&agent, &format!("kv get -token={narrow} other"), r#"lacks key "other" { policy = "read" }"#);
    assert_hint(&agent, "kv get -token=unknown other", "SecretID");
    let root = format!("-token={ROOT}");
    assert_eq!(run(&agent, &["services", "register", &root, "-name=web", "-id=web-1"]).0, 0);
    let by_name = run(&agent, &["services", "deregister", &root, "-id=web"]);
    assert!(by_name.0 == 1 && by_name.2.ends_with("these IDs: web-1\n"), "{by_name:?}");
    let refused = run(&agent, &["acl", "policy", "create", &root, "-name=p", r#"-rules=key "a" { policy = "wirte" }"#]);
    assert!(refused.2.contains(r#"must be "read", "list", "write" or "deny""#), "{refused:?}");
}

#[test]
fn a_lock_accepts_a_separator_before_its_command() {
    let agent = dev();
    assert_eq!(line(&agent, "lock job -- echo hi"), (0, "hi\n".to_owned(), String::new()));
    assert_eq!(line(&agent, "lock job --").0, 1);
}

#[test]
fn snapshots_pass_through_pipes() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    agent.put("/v1/kv/app/web/port", b"80");
    agent.put("/v1/kv/other", b"1");
    let shell =
        |script: &str| with_binary(&agent, "sh", &["-c", &format!("lictor() {{ \"$LICTOR\" \"$@\"; }}; {script}")]);
    for format in ["lictor", "consul"] {
        let save = format!("lictor snapshot save -format={format} - 2>/dev/null");
        let (_, shown) = shell(&format!("{save} | lictor snapshot inspect -format=json -kvfilter=app -"));
        let shown: Value = serde_json::from_str(&shown).unwrap_or_else(|_| panic!("{shown}"));
        assert_eq!(shown["SavedBy"], format);
        assert_eq!(shown["StatsKV"], json!([{ "Name": "app/web", "Count": 1, "Sum": 14 }]));
        assert_eq!(shown["Counts"]["Keys"], 2);
        assert!(shown["Date"].as_str().unwrap().starts_with("20"), "{shown}");

        let (_, shown) = shell(&format!("{save} | lictor snapshot inspect -detailed -"));
        assert!(shown.contains("\nDate         20") && shown.contains("\nKeys         2\n"), "{shown}");
    }
    let (status, shown) = shell("lictor snapshot save - | lictor snapshot restore -");
    assert!(status == 0 && shown.starts_with("Restored snapshot\nSaved and verified"), "{shown}");
    let (status, shown) = shell("lictor snapshot save - >/dev/full");
    assert!(status == 1 && shown.contains("No space left"), "{shown}");
    assert_eq!(shell("echo text | lictor snapshot inspect -").0, 2);
    assert_eq!(
        shell("lictor snapshot restore -"),
        (1, "Error restoring snapshot: standard input is empty\n".to_owned())
    );
    assert_eq!(agent.get("/v1/kv/other?raw").text(), "1");
}

#[test]
fn tokens_and_response_headers_may_be_outside_ascii() {
    let acl = r#"acl { enabled = true, default_policy = "deny", tokens { initial_management = "clé" } }"#;
    let headers = r#"http_config { response_headers { X-Site = "Zürich", X-Broken = "a\nX-Forged: b" } }"#;
    let agent = Agent::start(&["-dev", &format!("-hcl={acl}"), &format!("-hcl={headers}")]);
    until("the token works", || (line(&agent, "kv put -token=clé a b").0 == 0).then_some(()));
    assert!(line(&agent, "kv put -token=clè a b").2.contains("403"));
    for token in ["clé\r", "cl\né"] {
        let (status, output, errors) = run(&agent, &["kv", "get", &format!("-token={token}x"), "a"]);
        assert!(status == 1 && errors.contains("not allowed in an HTTP header"), "{output}{errors}");
    }

    let answer = agent.get("/v1/agent/health/service/name/caf%C3%A9?token=cl%C3%A9");
    assert_eq!(answer.header("x-consul-reason"), Some("ServiceName café Not Found"));
    assert_eq!(answer.header("x-site"), Some("Zürich"));
    assert_eq!((answer.header("x-broken"), answer.header("x-forged")), (None, None));
}
