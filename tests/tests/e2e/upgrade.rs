//! Tests of a rolling upgrade from the latest release and of its rollback, while clients keep working, and of a restart of
//! all agents from each earlier release. If a released binary is missing or cannot run, the tests report that and are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::client::Client;
use lictor_tests::cluster::{client, server_of};
use lictor_tests::load::{Background, Load, Written};
use lictor_tests::{Agent, Answer, binary, require, sweep, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::acl::{ROOT, ask, configured, wait_for_tokens};
use super::ready::wait_until_ready;
use super::releases::{FIFTH, FIRST, FOURTH, LATEST, PROTOCOL, Release, SECOND, SIXTH, THIRD, unpack};

const GOSSIP_KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
/// The names of three servers and two client agents. The agent `stays` remains a member when it is stopped. The agent
/// `leaves` leaves the pool, which is the default behavior.
const NAMES: [&str; 5] = ["s0", "s1", "s2", "stays", "leaves"];
const SERVERS: usize = 3;
const STAYS: usize = 3;
const LEAVES: usize = 4;

/// The errors that a client may get while its own agent restarts. Open connections break, new connections are refused,
/// and blocking queries get a shutdown error. These errors are expected with every build.
const OWN_ERRORS: [&str; 5] = [
    "unexpected end of file",
    "connection reset",
    "broken pipe",
    "connection refused",
    "503 the agent is shutting down",
];
/// The errors that are allowed for a blocking query while a server restarts, for clients that are connected to a
/// different agent. A query gets such an error if it is already older than the agent's timeout for finding a leader.
const WAITING_ERRORS: [&str; 1] = ["500 No cluster leader"];

/// The agents of the cluster under test, and a record of their restarts.
struct Cluster {
    // Declared before `directory`, so that the agents stop before it is removed.
    agents: Vec<Agent>,
    directory: TempDir,
    released: PathBuf,
    /// The last octet of the first agent's address. Each agent has a unique address, so that no other process takes its
    /// ports during a restart.
    first: u8,
    /// The number of restarts so far.
    step: Arc<AtomicUsize>,
    /// The positions of the restarted agents, in order.
    restarted: Vec<usize>,
}

impl Cluster {
    /// Starts a cluster of the released build. Returns `None` if that build is unavailable.
    fn start(release: Release, first: u8) -> Option<Self> {
        let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder can be made");
        let released = require("released-binaries", unpack(release))?;
        // Build the current binary up front, so that the build does not stall the clients later.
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

    /// Returns the options of the agent at position `at`, except for its ports.
    fn options(&self, at: usize) -> Vec<String> {
        let directory = self.directory.path();
        let options =
            if at < SERVERS { server_of(SERVERS, NAMES[at], directory) } else { client(NAMES[at], directory) };
        let config = json!({
            "acl": { "enabled": true, "default_policy": "deny", "tokens": { "initial_management": ROOT, "agent": ROOT } },
            "encrypt": GOSSIP_KEY,
            "leave_on_terminate": at == LEAVES,
            // Disable background writes, which would interfere with comparing the stores.
            "disable_coordinates": true,
            // A restart can be slow on a busy machine.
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

    /// Returns the options with which the running agent at position `at` gets the same ports again.
    fn restart_options(&self, at: usize) -> Vec<String> {
        let agent = &self.agents[at];
        let mut options = self.options(at);
        options.push(format!("-http-port={}", agent.address().port()));
        options.push(format!("-serf-lan-port={}", agent.gossip().port()));
        if at < SERVERS {
            let shown = ask(agent, ROOT, "GET", "/v1/agent/self", "").json();
            let port = shown["Member"]["Tags"]["port"].as_str().expect("a server's port");
            options.push(format!("-server-port={port}"));
        }
        options
    }

    /// Restarts an agent on the same ports with `binary` and the `further` options, and waits until the cluster is
    /// healthy.
    fn restart(&mut self, at: usize, binary: &Path, further: &[&str]) {
        self.restarted.push(at);
        self.step.fetch_add(1, Ordering::SeqCst);
        let mut options = self.restart_options(at);
        options.extend(further.iter().map(|option| (*option).to_owned()));
        self.agents.remove(at).end(Signal::TERM);
        self.agents.insert(at, Agent::start_build(binary, &options));
        if binary == binary::lictor() {
            wait_until_ready(&self.agents[at]);
        }
        self.wait_until_healthy();
    }

    /// Stops all agents, starts them with the current build, and waits until the cluster is healthy.
    fn restart_all(&mut self) {
        let options: Vec<_> = (0..NAMES.len()).map(|at| self.restart_options(at)).collect();
        self.restarted.extend(0..NAMES.len());
        // The client agents stop first, so that `leaves` still finds the servers.
        while let Some(agent) = self.agents.pop() {
            agent.end(Signal::TERM);
        }

        self.agents = options.iter().map(|options| Agent::start(options)).collect();
        self.agents.iter().for_each(wait_until_ready);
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
                let (members, checks) = (read("/v1/agent/members")?, read("/v1/health/state/passing")?);
                let (members, checks) = (members.as_array()?, checks.as_array()?);
                let is_there = |name| {
                    let is_alive = members.iter().any(|member| member["Name"] == name && member["Status"] == 1);
                    // A session needs `serfHealth`, which the leader may add after the agent has registered its node.
                    is_alive && checks.iter().any(|check| check["Node"] == name && check["CheckID"] == "serfHealth")
                };
                (is_healthy && NAMES.into_iter().all(is_there)).then_some(())
            });
            // Check that a write through this agent reaches every server.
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

    /// Waits until a protocol version is active on all servers. The servers must already be upgraded.
    fn wait_for_protocol(&self, version: &str) {
        for server in &self.agents[..SERVERS] {
            until(&format!("protocol {version} is in force"), || {
                let shown = ask(server, ROOT, "GET", "/v1/agent/self", "").json();
                (shown["Stats"]["raft"]["protocol_in_force"] == version).then_some(())
            });
        }
    }

    /// Waits until all agents report the same log ID, and asserts that no agent has refused another.
    fn wait_for_log_id(&self) {
        until("all agents have the same log ID", || {
            let stats = |agent| ask(agent, ROOT, "GET", "/v1/agent/self", "").json()["Stats"]["cluster"].take();
            let all: Vec<_> = self.agents.iter().map(stats).collect();
            assert!(all.iter().all(|stats| stats["refusal_1"].is_null()), "{all:?}");
            (all[0]["log_id"].as_str()?.len() == 16 && all.iter().all(|stats| *stats == all[0])).then_some(())
        });
    }

    /// Runs `lictor members -versions` against an upgraded agent. Returns each member's protocol version by name, and
    /// the text below the table.
    fn versions(&self, at: usize) -> (BTreeMap<String, String>, String) {
        let mut command = Command::new(binary::lictor());
        let address = format!("-http-addr={}", self.agents[at].address());
        let output = command.args(["members", "-versions", &address, &format!("-token={ROOT}")]).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        let (table, below) = printed.split_once("\n\n").unwrap_or((&printed, ""));
        let rows = table.lines().skip(1).map(|line| {
            let cells: Vec<_> = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
            let [name, _build, protocol, "2"] = cells[..] else { panic!("{printed}") };
            (name.to_owned(), protocol.to_owned())
        });
        (rows.collect(), below.trim_end().to_owned())
    }

    /// Asserts that `lictor members -versions` names the servers that still run the latest release. Only `s0` and `stays`
    /// must have been upgraded.
    fn assert_activation_is_blocked(&self) {
        // The version of the restarted client agent arrives by gossip.
        let (protocols, below) = until("a server shows the new version of a client agent", || {
            Some(self.versions(0)).filter(|(protocols, _)| protocols.get(NAMES[STAYS]).is_some_and(|it| it == PROTOCOL))
        });
        let upgraded: Vec<_> =
            protocols.iter().filter(|(_, protocol)| *protocol == PROTOCOL).map(|(name, _)| name.as_str()).collect();
        assert_eq!((upgraded, protocols.len()), (vec!["s0", "stays"], NAMES.len()));
        let old = LATEST.protocol;
        assert_eq!(
            below,
            format!(
                "The active protocol version is {old}. Version {PROTOCOL} becomes active once all servers support it. \
                 Currently, server s1 supports only versions up to {old}, server s2 supports only versions up to {old}."
            )
        );
    }

    /// Asserts that the released binary cannot be used after a complete upgrade. The binary must reject a server's data
    /// directory and leave the directory unchanged.
    fn assert_downgrade_is_refused(mut self) {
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

    /// Asserts that all servers hold the same data, by reading each server's local state. There must be no concurrent
    /// writes.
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
                assert_eq!(Some(content), stores[0].get(page), "{page} of {name} is not as that of {}", NAMES[0]);
            }
            assert_eq!(store.len(), stores[0].len());
        }
    }

    /// Asserts that each of a client's errors was caused by a restart. A restart of the client's own agent may cause
    /// `OWN_ERRORS`. A restart of any other agent may cause only `other_errors`.
    fn assert_explained(&self, client: &Client, other_errors: &[&str]) {
        for (failure, count) in client.errors() {
            // No error is acceptable before the first restart.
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

/// Returns the contents of all files below a directory. Skips the lock file, because it contains a process ID.
pub(super) fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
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

/// Reads all of a server's data. Returns the index and the body of each response, by URL.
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

/// Makes writes of every kind through an agent.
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
    // The outcome of these registrations depends on the active protocol, but must be the same on all servers.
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

/// Reads the data that `write_all_kinds` has written under the name `old`. Keeps only the fields that all releases report.
fn stored_data(agent: &Agent) -> Vec<BTreeSet<String>> {
    let listings: [(&str, &[&str]); 5] = [
        ("/v1/kv/kinds/?recurse&consistent", &["Key", "Value", "Flags", "LockIndex", "CreateIndex", "ModifyIndex"]),
        ("/v1/catalog/service/old?consistent", &["Node", "Address", "ServiceID", "ServicePort", "ServiceTags"]),
        ("/v1/session/list?consistent", &["ID", "Node", "Behavior", "CreateIndex"]),
        ("/v1/query?consistent", &["ID", "Name"]),
        ("/v1/acl/list?consistent", &["ID", "Name", "Rules"]),
    ];
    let read = |(target, fields): (&str, &[&str])| {
        let answer = ask(agent, ROOT, "GET", target, "");
        assert_eq!(answer.status, 200, "{target}: {answer:?}");
        let select = |item: &Value| fields.iter().map(|field| item[*field].clone()).collect::<Value>().to_string();
        let items: BTreeSet<_> = answer.json().as_array().expect("a list").iter().map(select).collect();
        assert!(!items.is_empty(), "{target} is empty");
        items
    };
    listings.into_iter().map(read).collect()
}

/// A held lock, with the clients that renew it and compete for it.
struct Lock {
    key: String,
    session: String,
    holder: Option<Background<Client>>,
    rival: Background<Client>,
}

impl Lock {
    /// Acquires a lock, using a session on the node of agent `at`. If the session has a TTL, keeps renewing it. A rival
    /// client keeps trying to acquire the lock.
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
        let interval = Duration::from_millis(sweep(1_000, 200));
        let holder = ttl.map(|_| {
            let renewal = format!("/v1/session/renew/{own}");
            Background::start(interval, cluster.client(at), move |client| {
                client.ask("PUT", &renewal, b"");
            })
        });
        let theft = format!("{key}?acquire={others}");
        let rival = Background::start(interval, cluster.client((at + 1) % NAMES.len()), move |client| {
            let taken = client.ask("PUT", &theft, b"stolen");
            assert!(taken.is_none_or(|answer| answer.text() == "false"), "{theft}");
        });
        Self { key, session: own, holder, rival }
    }

    /// Asserts that the lock has never changed hands. Stops the lock's clients and returns them.
    fn finish(self, cluster: &Cluster) -> Vec<Client> {
        let entry = ask(&cluster.agents[0], ROOT, "GET", &format!("{}?consistent", self.key), "").json()[0].clone();
        assert_eq!((&entry["Session"], &entry["LockIndex"]), (&json!(self.session), &json!(1)), "{entry}");
        self.holder.into_iter().chain([self.rival]).map(Background::stop).collect()
    }
}

/// A client that watches a key with blocking queries.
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

    /// Waits for the next change, or until the query times out.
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

/// The client workload that runs while agents are upgraded or rolled back.
struct Work {
    loads: Vec<(String, Load)>,
    locks: Vec<Lock>,
    watchers: Vec<Background<Watcher>>,
    changes: Vec<String>,
}

impl Work {
    fn start(cluster: &Cluster) -> Self {
        let loads = sweep(vec![1, STAYS], (0..NAMES.len()).collect()).into_iter().map(|at| {
            let folder = format!("load-{}", NAMES[at]);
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

    /// Writes a new value to the watched key.
    fn change(&mut self, cluster: &Cluster, value: &str) {
        assert_eq!(ask(&cluster.agents[0], ROOT, "PUT", Watcher::KEY, value).text(), "true");
        self.changes.push(value.to_owned());
    }

    /// Makes writes of every kind, and asserts that the servers of the partially upgraded cluster hold the same data.
    fn compare(&mut self, cluster: &Cluster) {
        // The first two servers run different builds, both in an upgrade and before a rollback.
        for at in sweep(vec![0, 1, STAYS], (0..NAMES.len()).collect()) {
            write_all_kinds(&cluster.agents[at], &format!("{}-{}", NAMES[at], cluster.restarted.len()));
        }
        self.change(cluster, "half-way");
        let _loads: Vec<_> = self.loads.iter().map(|(_, load)| load.pause()).collect();
        let _rivals: Vec<_> = self.locks.iter().map(|lock| lock.rival.pause()).collect();
        cluster.assert_equal_stores();
    }

    /// Stops all clients, and checks their results.
    fn finish(mut self, cluster: &Cluster) {
        self.watchers.iter().for_each(Background::end);
        self.change(cluster, "last");
        let mut clients = Vec::new();
        for watcher in self.watchers {
            let mut watcher = watcher.stop();
            if watcher.values.len() < self.changes.len() {
                // The watcher was stopped between two queries, so it has not seen the last change yet.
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
            assert!(acknowledged.len() > sweep(5, 50), "{} writes are no load", acknowledged.len());
            for agent in &cluster.agents {
                assert_all_there(agent, &folder, acknowledged);
            }
            clients.push(client);
        }
        // The restart of another agent must fail no write.
        clients.iter().for_each(|client| cluster.assert_explained(client, &[]));
        cluster.assert_equal_stores();
    }
}

/// Asserts that all acknowledged writes exist, and checks a sample of the values.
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
fn latest_release_is_upgraded_under_load() {
    let Some(mut cluster) = Cluster::start(LATEST, 121) else { return };
    let mut work = Work::start(&cluster);
    for at in [0, STAYS] {
        cluster.restart(at, binary::lictor(), &[]);
    }
    work.compare(&cluster);
    cluster.assert_activation_is_blocked();

    for at in [1, LEAVES, 2] {
        cluster.restart(at, binary::lictor(), &[]);
    }
    cluster.wait_for_protocol(PROTOCOL);
    cluster.wait_for_log_id();
    // A client agent learns the servers' versions by gossip, which can be slower than the activation.
    let all_upgraded = (NAMES.map(|name| (name.to_owned(), PROTOCOL.to_owned())).into(), String::new());
    until("a client agent shows the new versions", || (cluster.versions(LEAVES) == all_upgraded).then_some(()));
    work.finish(&cluster);
    cluster.assert_downgrade_is_refused();
}

#[test]
fn postponed_upgrade_is_rolled_back_under_load() {
    let Some(mut cluster) = Cluster::start(LATEST, 131) else { return };
    let mut work = Work::start(&cluster);
    for at in [LEAVES, 2, STAYS, 1] {
        cluster.restart(at, binary::lictor(), &[]);
    }
    work.compare(&cluster);
    // Limiting the protocol version of one server is enough to keep a rollback possible.
    cluster.restart(0, binary::lictor(), &[&format!("-max-protocol={}", LATEST.protocol)]);
    cluster.wait_for_protocol(LATEST.protocol);

    let released = cluster.released.clone();
    for at in [2, LEAVES, 0, STAYS, 1] {
        cluster.restart(at, &released, &[]);
    }
    work.finish(&cluster);
}

#[test]
fn first_release_is_upgraded_by_a_full_restart() {
    upgrade_by_full_restart(FIRST, 11);
}

#[test]
fn second_release_is_upgraded_by_a_full_restart() {
    upgrade_by_full_restart(SECOND, 21);
}

#[test]
fn third_release_is_upgraded_by_a_full_restart() {
    upgrade_by_full_restart(THIRD, 31);
}

#[test]
fn fourth_release_is_upgraded_by_a_full_restart() {
    upgrade_by_full_restart(FOURTH, 41);
}

#[test]
fn fifth_release_is_upgraded_by_a_full_restart() {
    upgrade_by_full_restart(FIFTH, 51);
}

#[test]
fn sixth_release_is_upgraded_by_a_full_restart() {
    upgrade_by_full_restart(SIXTH, 61);
}

fn upgrade_by_full_restart(release: Release, first_address: u8) {
    let Some(mut cluster) = Cluster::start(release, first_address) else { return };
    write_all_kinds(&cluster.agents[STAYS], "old");
    let before = stored_data(&cluster.agents[0]);

    cluster.restart_all();
    cluster.wait_for_protocol(PROTOCOL);
    cluster.wait_for_log_id();
    assert_eq!(stored_data(&cluster.agents[STAYS]), before);
    until("the client agent's saved service is healthy", || {
        let instances = ask(&cluster.agents[0], ROOT, "GET", "/v1/health/service/own?passing", "");
        instances.text().contains("own-old").then_some(())
    });

    write_all_kinds(&cluster.agents[STAYS], "new");
    cluster.assert_equal_stores();
    cluster.assert_downgrade_is_refused();
}
