//! Black-box tests of service registration, health checks and user events on an agent.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lictor_core::state_file::UNFINISHED;
use lictor_tests::agent::{Signal, server_options};
use lictor_tests::cluster::{check_state, client, joining, own_address, server_of, wait_for_members};
use lictor_tests::{Agent, until};
use serde_json::{Value, json};

/// The interval of every check in these tests.
const INTERVAL: Duration = Duration::from_secs(1);

/// The node name of the single server in these tests.
const NODE: &str = "alone";

/// Starts a single server that stores its data in `directory`, and waits for a leader.
fn start_single_server(directory: &Path, more: &[String]) -> Agent {
    let mut options = server_options(directory);
    options.push(format!("-node={NODE}"));
    options.extend_from_slice(more);
    let agent = Agent::start(&options);
    agent.wait_for_leader();
    agent
}

fn register(agent: &Agent, what: &str, definition: &Value) {
    let answer = agent.ask("PUT", &format!("/v1/agent/{what}/register"), definition.to_string().as_bytes());
    assert_eq!((answer.status, answer.text()), (200, ""), "{definition}");
}

/// Sends a PUT request, and asserts that the response has status 200 and an empty body.
fn put_empty(agent: &Agent, target: &str) {
    let answer = agent.ask("PUT", target, b"");
    assert_eq!((answer.status, answer.text()), (200, ""), "{target}");
}

/// Waits until the catalog reports the given state for a check.
fn wait_for_state(agent: &Agent, check: &str, state: &str) {
    until(&format!("{check} is {state}"), || (check_state(agent, NODE, check).as_deref() == Some(state)).then_some(()));
}

/// A web server that responds with a configurable status code, except that `/moved` always redirects.
struct Web {
    address: SocketAddr,
    status: Arc<AtomicU16>,
    closed: Arc<AtomicBool>,
}

impl Web {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (status, closed) = (Arc::new(AtomicU16::new(200)), Arc::new(AtomicBool::new(false)));
        let (answer, ended) = (Arc::clone(&status), Arc::clone(&closed));
        thread::spawn(move || {
            for stream in listener.incoming() {
                if ended.load(Ordering::Relaxed) {
                    return;
                }
                // Ignore clients that disconnect.
                let Ok(mut stream) = stream else { continue };
                let mut request = [0; 4096];
                let length = stream.read(&mut request).unwrap_or(0);
                let is_moved = request[..length].starts_with(b"GET /moved ");
                let status = if is_moved { 302 } else { answer.load(Ordering::Relaxed) };
                let head = format!(
                    "HTTP/1.1 {status} Said\r\nLocation: /here\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                );
                let _ = stream.write_all(head.as_bytes());
            }
        });
        Self { address, status, closed }
    }
}

impl Drop for Web {
    fn drop(&mut self) {
        self.closed.store(true, Ordering::Relaxed);
        // Connect once to wake the thread, which checks the flag only after accepting a connection.
        let _ = std::net::TcpStream::connect(self.address);
    }
}

#[test]
fn check_states_follow_their_targets() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start_single_server(&directory.path().join("data"), &["-enable-script-checks".to_owned()]);
    let exit = directory.path().join("exit");
    fs::write(&exit, "0").unwrap();
    let web = Web::start();
    // No other test uses this address, so the port stays free while the listener is closed.
    let listener = TcpListener::bind((own_address().trim_start_matches("-bind="), 0)).unwrap();
    let tcp = listener.local_addr().unwrap();
    register(&agent, "service", &json!({"Name": "web", "Port": 80, "Check": {"TTL": "600s"}}));
    let checks = [
        ("script", json!({"Script": format!("exit $(cat {})", exit.display())})),
        ("http", json!({"HTTP": format!("http://{}/health", web.address)})),
        ("tcp", json!({"TCP": tcp.to_string()})),
    ];
    for (id, mut check) in checks {
        check["ID"] = json!(id);
        check["Name"] = json!(format!("the {id} check"));
        check["ServiceID"] = json!("web");
        check["Interval"] = json!("1s");
        register(&agent, "check", &check);
    }
    for id in ["script", "http", "tcp"] {
        wait_for_state(&agent, id, "passing");
    }
    assert_eq!(check_state(&agent, NODE, "service:web").as_deref(), Some("critical"), "nobody has told of it");
    put_empty(&agent, "/v1/agent/check/pass/service:web?note=well");
    wait_for_state(&agent, "service:web", "passing");
    until("the service is healthy", || (healthy(&agent) == 1).then_some(()));

    // Each entry has a check, its expected state, and the change that causes that state.
    let exits = |code: &str| fs::write(&exit, code).unwrap();
    let answers = |status| web.status.store(status, Ordering::Relaxed);
    let changes: [(&str, &str, &dyn Fn()); 5] = [
        ("script", "warning", &|| exits("1")),
        ("http", "warning", &|| answers(429)),
        ("http", "critical", &|| answers(503)),
        ("script", "critical", &|| exits("2")),
        ("script", "passing", &|| exits("0")),
    ];
    for (id, state, change) in changes {
        let start = Instant::now();
        change();
        wait_for_state(&agent, id, state);
        assert_seen_in_time(start, id, state);
    }
    let start = Instant::now();
    drop(listener);
    wait_for_state(&agent, "tcp", "critical");
    assert_seen_in_time(start, "tcp", "critical");
    until("the service is not healthy", || (healthy(&agent) == 0).then_some(()));
    let start = Instant::now();
    let _listener = TcpListener::bind(tcp).unwrap();
    answers(204);
    wait_for_state(&agent, "tcp", "passing");
    wait_for_state(&agent, "http", "passing");
    assert_seen_in_time(start, "tcp and http", "passing");
    until("the service is healthy again", || (healthy(&agent) == 1).then_some(()));
}

/// Returns the number of instances of the service `web` that pass all their checks.
fn healthy(agent: &Agent) -> usize {
    agent.get("/v1/health/service/web?passing").json().as_array().unwrap().len()
}

/// Asserts that a check reported a change in time. If a check run started before the change, it may still report the
/// old state. The next run must report the new state. The time limit includes a margin for busy machines.
fn assert_seen_in_time(start: Instant, check: &str, state: &str) {
    let elapsed = start.elapsed();
    println!("{check} was {state} {elapsed:?} after it changed");
    assert!(elapsed < INTERVAL + Duration::from_secs(4), "{check} was {state} only after {elapsed:?}");
}

#[test]
fn ttl_check_becomes_critical_without_updates() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start_single_server(directory.path(), &[]);
    register(&agent, "check", &json!({"ID": "ttl", "Name": "a promise", "TTL": "1s"}));
    let start = Instant::now();
    put_empty(&agent, "/v1/agent/check/pass/ttl");
    let state = || agent.get("/v1/agent/checks").json()["ttl"]["Status"].clone();
    until("what was told holds no longer", || (state() == "critical").then_some(()));
    let elapsed = start.elapsed();
    assert!(elapsed >= Duration::from_secs(1) && elapsed < Duration::from_secs(6), "{elapsed:?}");
    wait_for_state(&agent, "ttl", "critical");
    let checks = agent.get("/v1/agent/checks").json();
    assert!(checks["ttl"]["Output"].as_str().unwrap().contains("TTL expired"), "{checks}");
}

#[test]
fn registrations_maintenance_and_states_survive_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start_single_server(directory.path(), &[]);
    register(&agent, "service", &json!({"ID": "web1", "Name": "web", "Tags": ["a", "b"], "Port": 8080}));
    register(&agent, "service", &json!({"ID": "web2", "Name": "web", "Port": 8081}));
    register(&agent, "service", &json!({"ID": "gone", "Name": "gone"}));
    register(&agent, "check", &json!({"ID": "ttl", "Name": "a promise", "ServiceID": "web1", "TTL": "600s"}));
    put_empty(&agent, "/v1/agent/check/warn/ttl?note=limping");
    put_empty(&agent, "/v1/agent/service/maintenance/web2?enable=true&reason=repair");
    put_empty(&agent, "/v1/agent/maintenance?enable=true&reason=move");
    put_empty(&agent, "/v1/agent/service/deregister/gone");
    // Exclude the server's own service, whose port changes with each start.
    let registered = |agent: &Agent| {
        let mut services = agent.get("/v1/agent/services").json();
        assert!(services.as_object_mut().unwrap().remove("consul").is_some());
        services
    };
    let (services, checks) = (registered(&agent), agent.get("/v1/agent/checks").json());
    let names: Vec<_> = checks.as_object().unwrap().keys().cloned().collect();
    assert_eq!(names, ["_node_maintenance", "_service_maintenance:web2", "ttl"]);
    // Check states are saved after a short delay. An immediate crash could therefore lose the latest state, but no
    // other data.
    let states = directory.path().join("agent/states");
    // A file that is still being written has a temporary name.
    let is_complete = |file: &fs::DirEntry| !file.file_name().to_string_lossy().ends_with(UNFINISHED);
    until("the state is kept", || fs::read_dir(&states).ok()?.flatten().find(is_complete));
    agent.end(Signal::KILL);

    let agent = start_single_server(directory.path(), &[]);
    assert_eq!(registered(&agent), services);
    assert_eq!(agent.get("/v1/agent/checks").json(), checks);
    wait_for_state(&agent, "ttl", "warning");
    wait_for_state(&agent, "_node_maintenance", "critical");
    wait_for_state(&agent, "_service_maintenance:web2", "critical");
    until("what was deregistered stays away", || {
        (agent.get("/v1/catalog/service/gone").json() == json!([])).then_some(())
    });
    put_empty(&agent, "/v1/agent/maintenance?enable=false");
    until("maintenance is over", || check_state(&agent, NODE, "_node_maintenance").is_none().then_some(()));
}

/// Returns the running processes in the process group of `leader`.
fn group(leader: i32) -> Vec<String> {
    let mut found = Vec::new();
    for process in fs::read_dir("/proc").unwrap().flatten() {
        // The process may exit during the scan.
        let Ok(stat) = fs::read_to_string(process.path().join("stat")) else { continue };
        // The format is `12 (name) S 1 12 …`. The name is followed by the state, the parent and the group. A zombie
        // counts as exited.
        let Some((_, rest)) = stat.rsplit_once(") ") else { continue };
        let fields: Vec<&str> = rest.split(' ').collect();
        if fields[0] != "Z" && fields[2].parse() == Ok(leader) {
            found.push(stat);
        }
    }
    found
}

/// Returns the output of a check in the catalog.
fn output_of(agent: &Agent, check: &str) -> Option<String> {
    let checks = agent.get(&format!("/v1/health/node/{NODE}")).json();
    let found = checks.as_array()?.iter().find(|found| found["CheckID"] == check)?;
    found["Output"].as_str().map(str::to_owned)
}

#[test]
fn check_options_survive_a_crash_and_the_reason_is_synced_immediately() {
    let directory = tempfile::tempdir().unwrap();
    let web = Web::start();
    let url = format!("http://{}/moved", web.address);
    let refused = json!({"Name": "web", "Check": {"HTTP": url, "Intervall": "1s"}}).to_string();
    let agent = start_single_server(directory.path(), &[]);
    let answer = agent.ask("PUT", "/v1/agent/service/register", refused.as_bytes());
    assert!(answer.status == 400 && answer.text().contains(r#"did you mean "Interval"?"#), "{answer:?}");
    for (id, keeps) in [("followed", false), ("kept", true)] {
        register(&agent, "check", &json!({"Name": id, "HTTP": url, "Interval": "1s", "DisableRedirects": keeps}));
    }
    let check = |agent: &Agent| {
        wait_for_state(agent, "followed", "passing");
        // The check starts as critical, so only its output changes. Such a change is normally synced minutes later.
        until("the catalog has the reason", || output_of(agent, "kept").filter(|output| output.contains(": 302 Said")));
        assert_eq!(check_state(agent, NODE, "kept").as_deref(), Some("critical"));
    };
    check(&agent);
    agent.end(Signal::KILL);
    check(&start_single_server(directory.path(), &[]));
}

#[test]
fn hanging_script_is_killed_with_all_its_children() {
    let directory = tempfile::tempdir().unwrap();
    let agent = start_single_server(&directory.path().join("data"), &["-enable-script-checks".to_owned()]);
    let started = directory.path().join("started");
    let script = format!("(sleep 1000 & sleep 1001) & echo $$ >> {}; sleep 1002", started.display());
    register(
        &agent,
        "check",
        &json!({"ID": "hangs", "Name": "x", "Script": script, "Interval": "1s", "Timeout": "1s"}),
    );
    let runs = |least: usize| {
        until("the script has been run often enough", || {
            let text = fs::read_to_string(&started).ok()?;
            let runs: Vec<i32> = text.lines().map(|line| line.parse().unwrap()).collect();
            (runs.len() >= least).then_some(runs)
        })
    };
    // A run lasts only a second, so a slow test may miss the first ones.
    let first = until("it runs, with its children", || runs(1).into_iter().find(|run| group(*run).len() >= 3));
    until("nothing is left of it", || group(first).is_empty().then_some(()));
    until("its end is told", || {
        let checks = agent.get("/v1/agent/checks").json();
        let told = checks["hangs"]["Output"].as_str()?.to_lowercase();
        (checks["hangs"]["Status"] == "critical" && told.contains("time")).then_some(())
    });
    wait_for_state(&agent, "hangs", "critical");

    // Deregistering the check also kills a script that is still running.
    let last = runs(3);
    put_empty(&agent, "/v1/agent/check/deregister/hangs");
    for run in &last {
        until("nothing is left of any", || group(*run).is_empty().then_some(()));
    }
    // Also check the runs that started in the meantime.
    for run in runs(3) {
        until("nothing is left of any", || group(run).is_empty().then_some(()));
    }
}

#[test]
fn reload_deregisters_services_removed_from_the_files() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("services.json");
    let both = r#"{"services": [{"name": "stays", "port": 1}, {"name": "goes", "check": {"ttl": "60s"}}]}"#;
    fs::write(&file, both).unwrap();
    let agent = start_single_server(&directory.path().join("data"), &[format!("-config-file={}", file.display())]);
    register(&agent, "service", &json!({"Name": "registered"}));
    let services = || {
        let services = agent.get("/v1/catalog/services").json();
        services.as_object().unwrap().keys().cloned().collect::<Vec<_>>()
    };
    until("all are in the catalog", || (services() == ["consul", "goes", "registered", "stays"]).then_some(()));
    fs::write(&file, r#"{"services": [{"name": "stays", "port": 2}, {"name": "comes"}]}"#).unwrap();
    agent.signal(Signal::HUP);
    until("the catalog has followed", || (services() == ["comes", "consul", "registered", "stays"]).then_some(()));
    until("the port has changed", || {
        (agent.get("/v1/catalog/service/stays").json()[0]["ServicePort"] == 2).then_some(())
    });
    assert!(check_state(&agent, NODE, "service:goes").is_none());
    assert_eq!(agent.get("/v1/agent/checks").json(), json!({}));

    // An invalid file neither changes the registrations nor stops the agent.
    fs::write(&file, "{").unwrap();
    agent.signal(Signal::HUP);
    agent.wait_for_output("keeping the previous configuration");
    assert_eq!(services(), ["comes", "consul", "registered", "stays"]);
}

#[test]
fn an_event_reaches_another_agent_once() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&server_of(1, "s0", directory.path()));
    let other = Agent::start(&joining(client("c0", directory.path()), &server));
    wait_for_members(&other, &["s0", "c0"]);
    wait_for_members(&server, &["s0", "c0"]);
    let fired: Vec<String> = (0..5)
        .map(|n| {
            let answer = other.ask("PUT", "/v1/event/fire/deploy", format!("{n}").as_bytes());
            assert_eq!(answer.status, 200, "{answer:?}");
            answer.json()["ID"].as_str().unwrap().to_owned()
        })
        .collect();
    let listed = |agent: &Agent| -> Vec<String> {
        let events = agent.get("/v1/event/list?name=deploy").json();
        events.as_array().unwrap().iter().map(|event| event["ID"].as_str().unwrap().to_owned()).collect()
    };
    let sorted = |mut ids: Vec<String>| {
        ids.sort();
        ids
    };
    until("all have arrived", || (listed(&server).len() >= fired.len()).then_some(()));
    assert_eq!(sorted(listed(&server)), sorted(fired.clone()));

    // A join exchanges the full state, including recent events. These events must not be delivered again.
    let target = format!("/v1/agent/join/{}", other.gossip());
    assert_eq!(server.ask("PUT", &target, b"").status, 200);
    let last = other.ask("PUT", "/v1/event/fire/deploy", b"last").json()["ID"].as_str().unwrap().to_owned();
    until("the last one has arrived", || listed(&server).contains(&last).then_some(()));
    assert_eq!(sorted(listed(&server)), sorted([fired, vec![last]].concat()));
    assert_eq!(sorted(listed(&other)), sorted(listed(&server)));
}
