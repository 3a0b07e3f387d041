//! Tests two third-party Consul client libraries, and the blocking queries that such clients rely on. `.ci/run`
//! installs the libraries.

use std::process::Command;
use std::time::Duration;

use lictor_tests::agent::Process;
use lictor_tests::{Agent, Http, require, until};
use serde_json::json;

/// How long a query must stay unanswered to count as blocking.
const BLOCKING_TIME: Duration = Duration::from_millis(200);

/// Runs a script that uses the Consul client `library` against an agent. `program` is the interpreter, and `import`
/// holds arguments that make the interpreter load the library. The test is skipped if the library cannot be loaded.
fn run_script(program: &str, library: &str, import: [&str; 2], script: &str) {
    let loaded = Command::new(program).args(import).output().ok().filter(|output| output.status.success());
    let Some(_) = require(library, loaded.ok_or(format!("{program} or the library is not installed"))) else { return };
    let agent = Agent::start(&["-dev", r#"-hcl=acl { enabled = true default_policy = "deny" }"#]);
    agent.wait_for_leader();
    let mut command = Command::new(program);
    command.arg(format!("{}/clients/{script}", env!("CARGO_MANIFEST_DIR"))).arg(agent.address().port().to_string());
    command.env("no_proxy", "127.0.0.1");
    let mut process = Process::run(command);
    assert!(process.wait().success(), "{}", process.output());
}

#[test]
fn py_consul_works() {
    run_script("python3", "py-consul", ["-c", "import consul.api.acl.role"], "py_consul.py");
}

#[test]
fn npm_consul_works() {
    run_script("node", "npm-consul", ["-e", "require('consul')"], "npm_consul.js");
}

/// Sends a blocking query and asserts that it blocks.
fn block(agent: &Agent, target: &str) -> Http {
    let mut http = agent.http();
    http.send("GET", target, b"").unwrap();
    assert!(http.is_silent(BLOCKING_TIME), "{target}");
    http
}

fn register(agent: &Agent, id: &str, port: u32) {
    let body = json!({ "Node": id, "Address": "192.0.2.1", "Service": { "ID": id, "Service": "web", "Port": port } });
    agent.put("/v1/catalog/register", body.to_string().as_bytes());
}

#[test]
fn filtered_query_keeps_blocking_on_changes_that_its_filter_excludes() {
    let agent = Agent::dev_with_leader();
    register(&agent, "ours", 80);
    let read = "/v1/health/service/web?filter=Service.ID==ours";
    let mut ports = 81..;
    // Retry if the query arrives after the write. Such a query returns immediately, because its client may have missed
    // a change.
    let mut blocked = until("a query sleeps through a change of another instance", || {
        let mut blocked = block(&agent, &format!("{read}&index={}", agent.get(read).index()));
        register(&agent, "other", ports.next()?);
        blocked.is_silent(BLOCKING_TIME).then_some(blocked)
    });
    register(&agent, "ours", 81);
    assert_eq!(blocked.read().unwrap().json()[0]["Service"]["Port"], 81);
}

#[test]
fn read_of_a_service_blocks_on_its_hash() {
    let agent = Agent::dev();
    let register = |name: &str, port: u32| {
        let body = json!({ "Name": name, "Port": port }).to_string();
        assert_eq!(agent.ask("PUT", "/v1/agent/service/register", body.as_bytes()).status, 200);
    };
    register("web", 80);
    let target = format!(
        "/v1/agent/service/web?hash={}",
        agent.get("/v1/agent/service/web").header("x-consul-contenthash").unwrap()
    );
    let mut blocked = block(&agent, &target);
    register("db", 1);
    register("web", 80);
    assert!(blocked.is_silent(BLOCKING_TIME));
    assert_eq!(agent.get(&format!("{target}&wait=1ms")).json()["Port"], 80);
    register("web", 81);
    assert_eq!(blocked.read().unwrap().json()["Port"], 81);
}

#[test]
fn cached_read_follows_the_catalog() {
    let agent = Agent::dev_with_leader();
    let target = "/v1/health/service/web?cached";
    assert_eq!(agent.get(target).header("x-cache"), Some("MISS"));
    for port in [80, 81] {
        register(&agent, "one", port);
        until("the cache has the change", || {
            let answer = agent.get(target);
            (answer.header("x-cache") == Some("HIT") && answer.json()[0]["Service"]["Port"] == port).then_some(())
        });
    }
}
