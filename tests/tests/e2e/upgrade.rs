//! A cluster of the released build is upgraded agent by agent, and one that is half-way is put back, while clients go on. The released binary
//! lies in `../shared`, beside the checkout; where it is missing or cannot run, these tests say so and do nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::client::Client;
use lictor_tests::cluster::{client, server_of};
use lictor_tests::load::{Background, Load, Written};
use lictor_tests::{Agent, Answer, binary, require, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::acl::{ROOT, ask, configured, wait_for_tokens};

/// A released commit, and the protocol that it speaks.
#[derive(Clone, Copy)]
pub(super) struct Release {
    commit: &'static str,
    protocol: &'static str,
}

const FIRST: Release = Release { commit: "89cece7", protocol: "7" };
pub(super) const SECOND: Release = Release { commit: "78c5138", protocol: "9" };

/// The protocol that is in force once all servers have been upgraded.
const PROTOCOL: &str = "10";
const GOSSIP_KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
/// Three servers, a client agent that stays a member when it is stopped, and one that leaves, as is the default.
const NAMES: [&str; 5] = ["s0", "s1", "s2", "stays", "leaves"];
const SERVERS: usize = 3;
const STAYS: usize = 3;
const LEAVES: usize = 4;
/// How often a lock is renewed, and wanted by somebody else.
const LOCK_PACE: Duration = Duration::from_millis(200);

/// What a restart brings to the agent's own clients, whatever build it has: their connections break, the next ones find nobody, and a question
/// that waits for a change is answered so.
const OWN_ERRORS: [&str; 5] = [
    "unexpected end of file",
    "connection reset",
    "broken pipe",
    "connection refused",
    "503 the agent is shutting down",
];
/// What the restart of a server brings to writers at the other agents, on a busy machine: it may end before it has answered what they passed on.
const WRITE_ERRORS: [&str; 1] =
    ["500 rpc error: lost contact with the leader; a write may or may not have taken place"];
/// What it brings there to a question that has waited for a change for longer than an agent looks for a leader.
const WAITING_ERRORS: [&str; 1] = ["500 No cluster leader"];

/// Unpacks the released binary into a folder; `Err` says why it cannot be had.
pub(super) fn unpack(release: Release, folder: &Path) -> Result<PathBuf, String> {
    let relative = format!("../shared/released/{}/lictor.xz", release.commit);
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(&relative);
    if !cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        return Err("the released binary is for Linux on x86-64".to_owned());
    }
    if !packed.exists() {
        return Err(format!("there is no {relative} beside the checkout"));
    }
    let binary = folder.join("lictor");
    let python = "import lzma, shutil, sys; shutil.copyfileobj(lzma.open(sys.argv[1]), sys.stdout.buffer)";
    let programs: [&[&str]; 2] = [&["xz", "--decompress", "--stdout"], &["python3", "-c", python]];
    let unpacked = programs.iter().any(|program| {
        let output = File::create(&binary).expect("a file can be made");
        let mut command = Command::new(program[0]);
        command.args(&program[1..]).arg(&packed).stdout(output).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    });
    if !unpacked {
        return Err("neither xz nor python3 has unpacked the released binary".to_owned());
    }
    fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).expect("it is ours");
    // A process that another test is starting at this moment may still have the file open for writing.
    let started = until("the released binary is no longer written", || {
        match Command::new(&binary).arg("version").stdout(Stdio::null()).stderr(Stdio::null()).status() {
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => None,
            other => Some(other),
        }
    });
    match started {
        Ok(status) if status.success() => Ok(binary),
        other => Err(format!("the released binary cannot run here: {other:?}")),
    }
}

/// The agents, and the clients that work while these are replaced.
struct Cluster {
    // The agents end before their folder goes.
    agents: Vec<Agent>,
    directory: TempDir,
    released: PathBuf,
    /// The last number of the first agent's address. Each has its own, where nobody takes its ports while it is restarted.
    first: u8,
    /// How many agents were restarted.
    step: Arc<AtomicUsize>,
    /// Which ones, in this order.
    restarted: Vec<usize>,
}

impl Cluster {
    /// Starts a cluster of the released build. `None` if there is none.
    fn start(release: Release, first: u8) -> Option<Self> {
        let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder can be made");
        let released = require("released-binaries", unpack(release, directory.path()))?;
        // It may have to be built first, and the clients do not wait for that.
        binary::lictor();
        let (agents, step, restarted) = (Vec::new(), Arc::default(), Vec::new());
        let mut cluster = Self { agents, directory, released, first, step, restarted };
        for at in 0..NAMES.len() {
            let options = cluster.options(at);
            let agent = Agent::start_build(&cluster.released, &options);
            cluster.agents.push(agent);
        }
        wait_for_tokens(&cluster.agents[0]);
        cluster.wait_until_healthy();
        Some(cluster)
    }

    /// The options of an agent. One that comes back has the ports that it had.
    fn options(&self, at: usize) -> Vec<String> {
        let directory = self.directory.path();
        let options =
            if at < SERVERS { server_of(SERVERS, NAMES[at], directory) } else { client(NAMES[at], directory) };
        let config = json!({
            "acl": { "enabled": true, "default_policy": "deny", "tokens": { "initial_management": ROOT, "agent": ROOT } },
            "encrypt": GOSSIP_KEY,
            "leave_on_terminate": at == LEAVES,
            // The agents write nothing by themselves while stores are compared.
            "disable_coordinates": true,
            // On a busy machine, a restart takes its time.
            "gossip_lan": { "suspicion_mult": 40 },
        });
        let mut options = configured(directory, options, &config);
        let address = format!("127.0.71.{}", usize::from(self.first) + at);
        options.extend([format!("-bind={address}"), format!("-client={address}")]);
        for (other, agent) in self.agents.iter().enumerate() {
            if other != at {
                options.push(format!("-retry-join={}", agent.gossip()));
            }
        }
        options
    }

    /// Stops an agent and starts it again, as another build and perhaps with further options. Then waits until the next one may follow.
    fn restart(&mut self, at: usize, binary: &Path, further: &[&str]) {
        self.restarted.push(at);
        self.step.fetch_add(1, Ordering::SeqCst);
        let mut options = self.options(at);
        let agent = self.agents.remove(at);
        options.push(format!("-http-port={}", agent.address().port()));
        options.push(format!("-serf-lan-port={}", agent.gossip().port()));
        if at < SERVERS {
            let shown = ask(&agent, ROOT, "GET", "/v1/agent/self", "").json();
            options
                .push(format!("-server-port={}", shown["Member"]["Tags"]["port"].as_str().expect("a server's port")));
        }
        options.extend(further.iter().map(|option| (*option).to_owned()));
        agent.end(Signal::TERM);
        self.agents.insert(at, Agent::start_build(binary, &options));
        self.wait_until_healthy();
    }

    fn wait_until_healthy(&self) {
        for (at, agent) in self.agents.iter().enumerate() {
            until("the cluster is healthy", || {
                let read = |target| {
                    let answer = ask(agent, ROOT, "GET", target, "");
                    (answer.status == 200).then(|| answer.json())
                };
                let is_healthy = read("/v1/operator/autopilot/health")?["FailureTolerance"] == 1;
                let (members, nodes) = (read("/v1/agent/members")?, read("/v1/catalog/nodes")?);
                let (members, nodes) = (members.as_array()?, nodes.as_array()?);
                let is_there = |name| {
                    let is_alive = members.iter().any(|member| member["Name"] == name && member["Status"] == 1);
                    is_alive && nodes.iter().any(|node| node["Node"] == name)
                };
                (is_healthy && NAMES.into_iter().all(is_there)).then_some(())
            });
            // What is written now reaches each of them.
            let target = format!("/v1/kv/healthy/{}", NAMES[at]);
            let value = self.restarted.len().to_string();
            until("a write succeeds", || (ask(agent, ROOT, "PUT", &target, &value).status == 200).then_some(()));
            for server in &self.agents[..SERVERS] {
                until("all servers have what is written", || {
                    (ask(server, ROOT, "GET", &format!("{target}?raw&stale"), "").text() == value).then_some(())
                });
            }
        }
    }

    /// Waits until a version of the protocol is in force on all servers, which have been upgraded.
    fn wait_for_protocol(&self, version: &str) {
        for server in &self.agents[..SERVERS] {
            until(&format!("protocol {version} is in force"), || {
                let shown = ask(server, ROOT, "GET", "/v1/agent/self", "").json();
                (shown["Stats"]["raft"]["protocol_in_force"] == version).then_some(())
            });
        }
    }

    /// What `lictor members -versions` prints on an upgraded agent: the protocol of each member by name, and what stands below.
    fn versions(&self, at: usize) -> (BTreeMap<String, String>, String) {
        let mut command = Command::new(binary::lictor());
        let address = format!("-http-addr={}", self.agents[at].address());
        let output = command.args(["members", "-versions", &address, &format!("-token={ROOT}")]).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        let (table, below) = printed.split_once("\n\n").unwrap_or((&printed, ""));
        let rows = table.lines().skip(1).map(|line| {
            let cells: Vec<_> = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
            let [name, build, protocol, "2"] = cells[..] else { panic!("{printed}") };
            assert_eq!(build == "0.1.0 or earlier", protocol == FIRST.protocol, "{printed}");
            (name.to_owned(), protocol.to_owned())
        });
        (rows.collect(), below.trim_end().to_owned())
    }

    /// Checks that the released binary refuses the directory of a server that has been upgraded with all others, and changes nothing.
    fn assert_no_way_back(mut self) {
        let server = self.agents.remove(0);
        server.end(Signal::TERM);
        let directory = self.directory.path().join(NAMES[0]);
        let before = files(&directory);
        let mut refused = Process::agent_of(&self.released, &self.options(0));
        assert_eq!(refused.wait().code(), Some(1));
        let said = refused.output();
        assert!(said.contains("raft/wal-") && said.contains("version"), "{said}");
        assert!(before == files(&directory), "a refusal changes nothing");
    }

    /// Checks that the servers hold the same, each as it tells it by itself. Nobody may write meanwhile.
    fn assert_equal_stores(&self) {
        let servers = &self.agents[..SERVERS];
        let applied = || {
            let applied = |server| {
                ask(server, ROOT, "GET", "/v1/agent/self", "").json()["Stats"]["raft"]["applied_index"].clone()
            };
            let applied: Vec<Value> = servers.iter().map(applied).collect();
            applied.iter().all(|index| index.is_string() && *index == applied[0]).then(|| applied[0].clone())
        };
        let stores = until("the servers have applied the same entries while they are read", || {
            let before = applied()?;
            let stores: Vec<_> = servers.iter().map(pages).collect();
            (applied()? == before).then_some(stores)
        });
        assert!(stores[0].len() > 20, "{:?}", stores[0].keys());
        for (name, store) in NAMES.iter().zip(&stores) {
            for (page, content) in store {
                let (mut content, mut first) = (content.clone(), stores[0].get(page).cloned().unwrap_or_default());
                drop_later_fields(&mut content.1, &mut first.1);
                assert_eq!(content, first, "{page} of {name} is not as that of {}", NAMES[0]);
            }
            assert_eq!(store.len(), stores[0].len());
        }
    }

    /// Checks that restarts explain all that went wrong for a client. Those of agents other than its own bring `other_errors`.
    fn assert_explained(&self, client: &Client, other_errors: &[&str]) {
        for (failure, count) in client.errors() {
            // Before the first restart there is no reason.
            let mut restarted = failure.steps().filter_map(|step| self.restarted.get(step.checked_sub(1)?));
            let is_explained = restarted.any(|at| {
                let is_own = self.agents[*at].address() == client.address();
                let errors = if is_own { &OWN_ERRORS } else { other_errors };
                errors.iter().any(|error| failure.text.starts_with(error))
            });
            assert!(is_explained, "{count} times from {}: {failure:?}", client.address());
        }
    }

    fn client(&self, at: usize) -> Client {
        Client::with_token(&self.agents[at], ROOT, &self.step)
    }
}

/// All files below a directory but the lock, which names the process that has it.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(self::files(&path));
        } else if !path.ends_with("lock") {
            let bytes = fs::read(&path).unwrap();
            files.insert(path, bytes);
        }
    }
    files
}

/// Drops from two pages the fields that only one has because the released build does not show them.
fn drop_later_fields(one: &mut Value, other: &mut Value) {
    const LATER: [&str; 12] = [
        "Connect",
        "IgnoreCheckIDs",
        "MinQuorum",
        "NodeChecks",
        "NodeMeta",
        "ProtocolVersion",
        "RemoveEmptyTags",
        "Segment",
        "ServiceChecks",
        "ServiceMeta",
        "ServiceTags",
        "Type",
    ];
    match (one, other) {
        (Value::Array(one), Value::Array(other)) => {
            one.iter_mut().zip(other).for_each(|(one, other)| drop_later_fields(one, other));
        }
        (Value::Object(one), Value::Object(other)) => {
            for name in LATER {
                if one.contains_key(name) != other.contains_key(name) {
                    one.remove(name);
                    other.remove(name);
                }
            }
            for (name, one) in one {
                other.get_mut(name).into_iter().for_each(|other| drop_later_fields(one, other));
            }
        }
        _ => {}
    }
}

/// All that a server holds, by page, with its index.
fn pages(server: &Agent) -> BTreeMap<String, (Option<String>, Value)> {
    let read = |page: &str| {
        let mark = if page.contains('?') { '&' } else { '?' };
        let answer = ask(server, ROOT, "GET", &format!("{page}{mark}stale"), "");
        assert_eq!(answer.status, 200, "{page}: {answer:?}");
        (answer.header("x-consul-index").map(str::to_owned), answer.json())
    };
    let fixed = [
        "/v1/kv/?recurse",
        "/v1/catalog/nodes",
        "/v1/catalog/services",
        "/v1/health/state/any",
        "/v1/session/list",
        "/v1/query",
        "/v1/acl/list",
        "/v1/coordinate/nodes",
        "/v1/operator/raft/configuration",
        "/v1/operator/autopilot/configuration",
    ];
    let mut pages: BTreeMap<_, _> = fixed.iter().map(|page| ((*page).to_owned(), read(page))).collect();
    let keys = |page: &str| pages[page].1.as_object().expect("an object").keys().cloned().collect::<Vec<_>>();
    let services = keys("/v1/catalog/services").into_iter();
    let services = services.flat_map(|it| [format!("/v1/catalog/service/{it}"), format!("/v1/health/service/{it}")]);
    let nodes = pages["/v1/catalog/nodes"].1.as_array().expect("a list").iter();
    let nodes = nodes.map(|node| format!("/v1/catalog/node/{}", node["Node"].as_str().expect("a name")));
    let more: Vec<_> = services.chain(nodes).map(|page| (page.clone(), read(&page))).collect();
    pages.extend(more);
    pages
}

/// Writes something of each kind through an agent.
fn write_all_kinds(agent: &Agent, name: &str) {
    let write = |target: &str, body: &Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = ask(agent, ROOT, "PUT", target, &body);
        assert_eq!(answer.status, 200, "PUT {target} {body}: {answer:?}");
        answer
    };
    let id = |answer: &Answer| answer.json()["ID"].as_str().expect("an ID").to_owned();
    let key = format!("/v1/kv/kinds/{name}");
    for part in ["a", "b", "c", "d/e", "d/f"] {
        write(&format!("{key}/{part}?flags=7"), &json!(part));
    }
    for deleted in [format!("{key}/b"), format!("{key}/d/?recurse")] {
        assert_eq!(ask(agent, ROOT, "DELETE", &deleted, "").text(), "true");
    }
    let own = format!("kinds/{name}");
    write(
        "/v1/txn",
        &json!([
            { "KV": { "Verb": "set", "Key": format!("{own}/txn"), "Value": "eA==" } },
            { "KV": { "Verb": "delete", "Key": format!("{own}/c") } },
        ]),
    );

    let node = format!("outside-{name}");
    let service = json!({ "Service": name, "ID": "one", "Port": 80, "Tags": ["a", "b"] });
    let check = json!({ "Name": "ping", "CheckID": "ping", "Status": "passing", "ServiceID": "one" });
    let whole = json!({ "Node": node, "Address": "192.0.2.1", "Service": service, "Check": check });
    write("/v1/catalog/register", &whole);
    let other =
        json!({ "Node": node, "Address": "192.0.2.2", "NodeMeta": { "a": "b" }, "Service": { "Service": "gone" } });
    write("/v1/catalog/register", &other);
    write("/v1/catalog/deregister", &json!({ "Node": node, "ServiceID": "gone" }));
    // What becomes of these differs with the build, but not between the servers.
    let lost = json!({ "Node": node, "Address": "192.0.2.3", "Check": { "Name": "lost", "ServiceID": "nowhere" } });
    let same =
        json!({ "Node": node, "Address": "192.0.2.4", "SkipNodeUpdate": true, "Service": { "Service": "same" } });
    for registration in [lost, same] {
        ask(agent, ROOT, "PUT", "/v1/catalog/register", &registration.to_string());
    }

    let session =
        |behavior: &str| id(&write("/v1/session/create", &json!({ "Behavior": behavior, "LockDelay": "0s" })));
    for behavior in ["delete", "release"] {
        let session = session(behavior);
        write(&format!("{key}/{behavior}?acquire={session}"), &json!("held"));
        write(&format!("/v1/session/destroy/{session}"), &Value::Null);
    }
    session("release");

    let query = |suffix: &str| json!({ "Name": format!("{name}-{suffix}"), "Service": { "Service": name } });
    let [_, changed, deleted] = ["a", "b", "c"].map(|suffix| {
        let created = ask(agent, ROOT, "POST", "/v1/query", &query(suffix).to_string());
        id(&created)
    });
    write(&format!("/v1/query/{changed}"), &query("changed"));
    assert_eq!(ask(agent, ROOT, "DELETE", &format!("/v1/query/{deleted}"), "").status, 200);

    let token = |rules: &str| json!({ "Name": name, "Rules": rules });
    let [_, changed, deleted] =
        [(); 3].map(|()| id(&write("/v1/acl/create", &token("key \"a\" { policy = \"read\" }"))));
    write("/v1/acl/update", &json!({ "ID": changed, "Name": name, "Rules": "" }));
    write(&format!("/v1/acl/destroy/{deleted}"), &Value::Null);

    let service = json!({ "Name": "own", "ID": format!("own-{name}"), "Check": { "TTL": "1h", "Status": "passing" } });
    write("/v1/agent/service/register", &service);
}

/// A lock and those who want it.
struct Lock {
    key: String,
    session: String,
    holder: Option<Background<Client>>,
    rival: Background<Client>,
}

impl Lock {
    /// Has a session of an agent's node take a lock. One with a TTL is renewed. Somebody else tries to get it all the time.
    fn take(cluster: &Cluster, at: usize, ttl: Option<&str>) -> Self {
        let agent = &cluster.agents[at];
        let key = format!("/v1/kv/lock/{}-{}", NAMES[at], ttl.unwrap_or("no-ttl"));
        let session = |node: usize, ttl: Option<&str>| {
            let session = json!({ "Node": NAMES[node], "LockDelay": "0s", "TTL": ttl.unwrap_or_default() }).to_string();
            let created = ask(agent, ROOT, "PUT", "/v1/session/create", &session);
            created.json()["ID"].as_str().expect("a session").to_owned()
        };
        let (own, others) = (session(at, ttl), session((at + 1) % SERVERS, None));
        assert_eq!(ask(agent, ROOT, "PUT", &format!("{key}?acquire={own}"), "held").text(), "true");
        let holder = ttl.map(|_| {
            let renewal = format!("/v1/session/renew/{own}");
            Background::start(LOCK_PACE, cluster.client(at), move |client| {
                client.ask("PUT", &renewal, b"");
            })
        });
        let theft = format!("{key}?acquire={others}");
        let rival = Background::start(LOCK_PACE, cluster.client((at + 1) % NAMES.len()), move |client| {
            let taken = client.ask("PUT", &theft, b"stolen");
            assert!(taken.is_none_or(|answer| answer.text() == "false"), "{theft}");
        });
        Self { key, session: own, holder, rival }
    }

    /// Checks that nobody else has ever had it.
    fn finish(self, cluster: &Cluster) -> Vec<Client> {
        let entry = ask(&cluster.agents[0], ROOT, "GET", &format!("{}?consistent", self.key), "").json()[0].clone();
        assert_eq!((&entry["Session"], &entry["LockIndex"]), (&json!(self.session), &json!(1)), "{entry}");
        self.holder.into_iter().chain([self.rival]).map(Background::stop).collect()
    }
}

/// Somebody who waits for changes of a key.
struct Watcher {
    client: Client,
    index: u64,
    values: Vec<String>,
}

impl Watcher {
    const KEY: &str = "/v1/kv/awaited";

    fn start(cluster: &Cluster, at: usize) -> Background<Self> {
        let watcher = Self { client: cluster.client(at), index: 0, values: Vec::new() };
        Background::start(Duration::ZERO, watcher, Self::wait)
    }

    /// Waits for the next change, for a while.
    fn wait(&mut self) {
        let target = format!("{}?raw&wait=15s&index={}", Self::KEY, self.index);
        match self.client.ask("GET", &target, b"") {
            Some(answer) if answer.index() != self.index => {
                self.index = answer.index();
                self.values.push(answer.text().to_owned());
            }
            Some(_) => {}
            None => thread::sleep(Duration::from_millis(10)),
        }
    }
}

/// Upgrades or puts back agents while clients work.
struct Work {
    loads: Vec<(String, Load)>,
    locks: Vec<Lock>,
    watchers: Vec<Background<Watcher>>,
    changes: Vec<String>,
}

impl Work {
    fn start(cluster: &Cluster) -> Self {
        let loads = NAMES.iter().enumerate().map(|(at, name)| {
            let folder = format!("load-{name}");
            let load = Load::by(cluster.client(at), &folder);
            (folder, load)
        });
        let locks = [(0, None), (1, Some("15s")), (STAYS, None), (STAYS, Some("15s"))];
        let mut work = Self {
            loads: loads.collect(),
            locks: locks.map(|(at, ttl)| Lock::take(cluster, at, ttl)).into(),
            watchers: Vec::new(),
            changes: Vec::new(),
        };
        work.change(cluster, "first");
        work.watchers = vec![Watcher::start(cluster, STAYS), Watcher::start(cluster, LEAVES)];
        work
    }

    /// Changes what the watchers wait for.
    fn change(&mut self, cluster: &Cluster, value: &str) {
        assert_eq!(ask(&cluster.agents[0], ROOT, "PUT", Watcher::KEY, value).text(), "true");
        self.changes.push(value.to_owned());
    }

    /// Checks half-way that the servers hold the same.
    fn compare(&mut self, cluster: &Cluster) {
        for (agent, name) in cluster.agents.iter().zip(NAMES) {
            write_all_kinds(agent, &format!("{name}-{}", cluster.restarted.len()));
        }
        self.change(cluster, "half-way");
        let _loads: Vec<_> = self.loads.iter().map(|(_, load)| load.pause()).collect();
        let _rivals: Vec<_> = self.locks.iter().map(|lock| lock.rival.pause()).collect();
        cluster.assert_equal_stores();
    }

    /// Ends all clients, and checks what they have seen.
    fn finish(mut self, cluster: &Cluster) {
        self.watchers.iter().for_each(Background::end);
        self.change(cluster, "last");
        let mut clients = Vec::new();
        for watcher in self.watchers {
            let mut watcher = watcher.stop();
            if watcher.values.len() < self.changes.len() {
                // It was between two questions.
                watcher.wait();
            }
            assert_eq!(watcher.values, self.changes);
            cluster.assert_explained(&watcher.client, &WAITING_ERRORS);
        }
        for lock in self.locks {
            clients.extend(lock.finish(cluster));
        }
        for (folder, load) in self.loads {
            let (written, client) = load.stop_client();
            let Written { acknowledged, refused, longest_pause } = &written;
            println!("{folder}: {} writes, {refused} failed, longest pause {longest_pause:?}", acknowledged.len());
            assert!(acknowledged.len() > 50, "{} writes are no load", acknowledged.len());
            for agent in &cluster.agents {
                assert_all_there(agent, &folder, acknowledged);
            }
            clients.push(client);
        }
        clients.iter().for_each(|client| cluster.assert_explained(client, &WRITE_ERRORS));
        cluster.assert_equal_stores();
    }
}

/// Checks that all acknowledged writes are there, and some of their values.
fn assert_all_there(agent: &Agent, folder: &str, acknowledged: &[u64]) {
    let keys = ask(agent, ROOT, "GET", &format!("/v1/kv/{folder}/?keys&consistent"), "").json();
    let there: BTreeSet<_> = keys.as_array().expect("a list").iter().filter_map(Value::as_str).collect();
    let missing: Vec<_> =
        acknowledged.iter().filter(|number| !there.contains(&*format!("{folder}/{number}"))).collect();
    assert!(missing.is_empty(), "{folder}: acknowledged and lost: {missing:?}");
    for number in acknowledged.iter().step_by(50) {
        let value = ask(agent, ROOT, "GET", &format!("/v1/kv/{folder}/{number}?raw"), "");
        assert_eq!(value.text(), Load::value(*number));
    }
}

#[test]
fn first_release_is_upgraded_under_load() {
    upgrade(FIRST, 1);
}

#[test]
fn second_release_is_upgraded_under_load() {
    upgrade(SECOND, 21);
}

#[test]
fn first_release_upgraded_half_way_is_put_back_under_load() {
    upgrade_half_way_and_return(FIRST, 11);
}

#[test]
fn second_release_upgraded_half_way_is_put_back_under_load() {
    upgrade_half_way_and_return(SECOND, 31);
}

fn upgrade(release: Release, first_address: u8) {
    let Some(mut cluster) = Cluster::start(release, first_address) else { return };
    let mut work = Work::start(&cluster);
    for at in [0, STAYS] {
        cluster.restart(at, binary::lictor(), &[]);
    }
    work.compare(&cluster);
    let (protocols, below) = cluster.versions(0);
    let upgraded: Vec<_> =
        protocols.iter().filter(|(_, protocol)| *protocol == PROTOCOL).map(|(name, _)| name.as_str()).collect();
    assert_eq!((upgraded, protocols.len()), (vec!["s0", "stays"], NAMES.len()));
    let old = release.protocol;
    assert_eq!(
        below,
        format!(
            "The active protocol version is {old}. Version 10 becomes active once all servers support it. \
             Currently, server s1 supports only versions up to {old}, server s2 supports only versions up to {old}."
        )
    );
    for at in [1, LEAVES, 2] {
        cluster.restart(at, binary::lictor(), &[]);
    }
    cluster.wait_for_protocol(PROTOCOL);
    assert_eq!(
        cluster.versions(LEAVES),
        (NAMES.map(|name| (name.to_owned(), PROTOCOL.to_owned())).into(), String::new())
    );
    work.finish(&cluster);
    cluster.assert_no_way_back();
}

fn upgrade_half_way_and_return(release: Release, first_address: u8) {
    let Some(mut cluster) = Cluster::start(release, first_address) else { return };
    let mut work = Work::start(&cluster);
    for at in [LEAVES, 2, STAYS, 1] {
        cluster.restart(at, binary::lictor(), &[]);
    }
    work.compare(&cluster);
    // One server is enough to keep the way back open.
    cluster.restart(0, binary::lictor(), &[&format!("-max-protocol={}", release.protocol)]);
    cluster.wait_for_protocol(release.protocol);
    let released = cluster.released.clone();
    for at in [2, LEAVES, 0, STAYS, 1] {
        cluster.restart(at, &released, &[]);
    }
    work.finish(&cluster);
}
