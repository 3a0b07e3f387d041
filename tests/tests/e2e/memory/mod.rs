//! Tests that no request, and no number of requests, exhausts an agent whose memory is capped.

mod inputs;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

use lictor_tests::{Agent, require_full_size, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

const ROOT: &str = "root";

/// A token that may write data, but may not stop or reconfigure the agent.
const WRITER: &str = "0f0f0f0f-1111-4222-8333-444444444444";

struct Input {
    method: String,
    url: String,
    body: String,
}

impl Input {
    fn new(method: &str, url: impl Into<String>, body: impl Into<String>) -> Self {
        Self { method: method.to_owned(), url: url.into(), body: body.into() }
    }

    /// Sends the request, and leaves the response unread.
    fn send(&self, agent: &Agent, token: &str) -> TcpStream {
        self.write(agent, token, &format!("Content-Length: {}\r\n\r\n{}", self.body.len(), self.body))
    }

    /// Asks whether the agent accepts a body of `bytes` bytes.
    fn announce(&self, agent: &Agent, token: &str, bytes: usize) -> TcpStream {
        self.write(agent, token, &format!("Content-Length: {bytes}\r\nExpect: 100-continue\r\n\r\n"))
    }

    fn write(&self, agent: &Agent, token: &str, rest: &str) -> TcpStream {
        let Self { method, url, .. } = self;
        let mut stream = TcpStream::connect(agent.address()).unwrap_or_else(|_| panic!("{}", agent.output()));
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        // The agent may answer before it has read the whole request.
        let _ = stream.write_all(
            format!("{method} {url} HTTP/1.1\r\nHost: lictor\r\nX-Consul-Token: {token}\r\n{rest}").as_bytes(),
        );
        stream
    }
}

fn status(stream: &mut TcpStream) -> Option<u16> {
    let mut start = [0; 12];
    stream.read_exact(&mut start).ok()?;
    str::from_utf8(&start[9..]).ok()?.parse().ok()
}

/// Returns a command that runs its arguments with `mib` MiB of memory.
fn capped(mib: usize) -> Command {
    let mut command = Command::new("sh");
    let script = format!("ulimit -c 0; ulimit -d {}; exec \"$@\"", mib << 10);
    // Thread stacks count toward the cap, so their number must not depend on the machine.
    command.env("TOKIO_WORKER_THREADS", "4").args(["-c", &script, "sh"]);
    command
}

fn capped_agent(default_policy: &str) -> Agent {
    let acl = format!(
        r#"-hcl=acl {{ enabled=true default_policy="{default_policy}" tokens {{ master="{ROOT}" agent="{ROOT}" }} }}"#
    );
    let agent = Agent::start_by(capped(1024), &["-dev", "-ui", "-log-level=warn", &acl]);
    agent.wait_for_catalog(ROOT);
    let rules = ["key", "service", "node", "session", "query", "event"]
        .map(|kind| format!("{kind}_prefix \"\" {{ policy = \"write\" }}\n"));
    for (path, body) in [
        ("acl/policy", json!({"Name": "writer", "Rules": rules.concat() + "exec = \"write\"\nacl = \"read\""})),
        ("acl/token", json!({"SecretID": WRITER, "Policies": [{"Name": "writer"}]})),
        ("agent/service/register", json!({"Name": "web"})),
        ("kv/folder/key", json!(1)),
    ] {
        assert_eq!(agent.ask("PUT", &format!("/v1/{path}?token={ROOT}"), body.to_string().as_bytes()).status, 200);
    }
    agent
}

/// Asserts that the agent runs, and that a field of its status in `/proc` is below `limit` MiB.
fn assert_memory(agent: &Agent, field: &str, limit: usize, what: &str) {
    let status = fs::read_to_string(format!("/proc/{}/status", agent.id())).unwrap_or_default();
    let size = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB")?.trim().parse().ok());
    assert!(size.is_some_and(|kib: usize| kib >> 10 < limit), "{field} {size:?} KiB after {what}");
}

/// Asserts that the agent runs, and that its resident memory has never exceeded `limit` MiB.
fn assert_peak(agent: &Agent, limit: usize, what: &str) {
    assert_memory(agent, "VmHWM:", limit, what);
}

/// The budget for connections rests on the memory that each one reserves, which depends on the allocator and on hyper.
#[test]
fn admitted_watchers_leave_a_margin_below_the_cap() {
    if !require_full_size("opens about 7,000 connections") {
        return;
    }
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let agent = Agent::start_by(capped(256), &["-dev", "-log-level=warn"]);
    agent.wait_for_leader();
    agent.put("/v1/kv/a", b"1");
    let watch = format!("/v1/kv/a?index={}", agent.get("/v1/kv/a").index());

    let mut watchers = Vec::new();
    loop {
        let mut watcher = agent.http();
        if !watcher.request("GET", "/v1/kv/a", b"").is_ok_and(|answer| answer.status == 200) {
            break;
        }
        watcher.send("GET", &watch, b"").unwrap();
        watchers.push(watcher);
    }
    assert!(watchers.len() > 6_000, "only {} watchers were admitted", watchers.len());
    assert_memory(&agent, "VmData:", 244, "the last watcher");
}

#[test]
fn every_route_and_form_survives_its_most_expansive_input() {
    if !require_full_size("sends the largest input to every route and form") {
        return;
    }
    let agent = capped_agent("deny");
    let mut all = inputs::of_forms(&agent);
    all.extend(inputs::of_routes(&agent));
    all.extend(inputs::products());
    for input in &all {
        let what = format!("{} {:.60} with {:.60}", input.method, input.url, input.body);
        assert!(status(&mut input.send(&agent, WRITER)).is_some(), "no response to {what}");
        assert_peak(&agent, 300, &what);
    }
    let queue = Mutex::new(all.iter().flat_map(|input| [(input, ""), (input, "guess"), (input, WRITER)]));
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| {
                while let Some((input, token)) = next() {
                    assert!(status(&mut input.send(&agent, token)).is_some(), "no response to {:.60}", input.url);
                }
            });
        }
    });
    assert_peak(&agent, 600, "all inputs at once");
}

#[test]
fn waiting_requests_without_a_token_leave_memory_for_those_with_one() {
    let keys: Vec<_> = (0..50_000).map(|number| format!("{number:040}")).collect();
    let stream = Input::new("POST", "/v1/changes?heartbeat=1m", json!({"Keys": keys}).to_string());
    let parameters = Input::new("PUT", format!("/v1/kv/a?{}", "ns&&".repeat(15_000)), "");
    let filter =
        Input::new("GET", "/v1/catalog/nodes?filter=Node+matches+`a{999}a{999}`+or+Node+matches+`b{999}b{999}`", "");
    for is_stream in [true, false] {
        let agent = capped_agent("deny");
        let request =
            |token| if is_stream { stream.send(&agent, token) } else { parameters.announce(&agent, token, 1) };
        let mut open = Vec::new();
        while open.last_mut().is_none_or(|last| status(last) != Some(503)) {
            assert!(open.len() < 50, "no request was refused");
            open.push(request(["", "anonymous"][open.len() % 2]));
        }
        assert_eq!(status(&mut filter.send(&agent, "guess")), Some(503));
        assert_eq!(status(&mut filter.send(&agent, WRITER)), Some(200));
        assert!(matches!(status(&mut request(WRITER)), Some(100 | 200)));
        drop(open);
        until("the memory is released", || (status(&mut filter.send(&agent, "")) == Some(200)).then_some(()));
        assert_peak(&agent, 300, "the waiting requests");
    }
}

#[test]
fn unread_events_count_as_responses() {
    let agent = capped_agent("allow");
    for number in 0..40 {
        let service = json!({"Service": "large", "Tags": ["x".repeat(400_000)]});
        let body = json!({"Node": format!("n{number}"), "Address": "192.0.2.1", "Service": service});
        agent.put("/v1/catalog/register", body.to_string().as_bytes());
    }
    let stream = Input::new("GET", "/v1/changes?service=large", "");
    let mut unread: Vec<_> = (0..40).map(|_| stream.send(&agent, "")).collect();
    assert_eq!(status(&mut stream.send(&agent, WRITER)), Some(200));
    let statuses: Vec<_> = unread.iter_mut().map(status).collect();
    assert!(statuses.contains(&Some(200)) && statuses.contains(&Some(503)), "{statuses:?}");
    assert_peak(&agent, 300, "the unread streams");
}
