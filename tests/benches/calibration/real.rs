//! Runs one trial on real agents, and records what the applications observe.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fs, thread};

use lictor_client::Client;
use lictor_figures::{Application, Event, KEY_PREFIX, Observation, SERVICE};
use lictor_tests::Http;
use lictor_tests::agent::{Process, Signal};
use lictor_tests::wait::until_within;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::case::{AGENTS, Case, FAULT_LENGTH, Fault, SERVERS, WARM_UP, config_file};
use crate::network::{Network, address};

/// The address of the API on each machine.
const API: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8500));

const MANAGEMENT_TOKEN: &str = "0c0c0c0c-0000-4000-8000-000000000001";
const APPLICATION_TOKEN: &str = "0c0c0c0c-0000-4000-8000-000000000002";

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a trial continues after the fault. A simulated run includes the recovery too.
const RECOVERY: Duration = Duration::from_secs(4);

/// The agent's binary, and the certificates that the configuration files name.
pub(crate) struct Installation {
    lictor: PathBuf,
    certificates: TempDir,
}

impl Installation {
    pub(crate) fn new(lictor: PathBuf) -> Self {
        let certificates = tempfile::tempdir().expect("a directory");
        for arguments in [&["ca", "create"][..], &["cert", "create", "-server"], &["cert", "create", "-client"]] {
            let mut command = Command::new(&lictor);
            let output = command.arg("tls").args(arguments).current_dir(&certificates).output();
            assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{command:?}: {output:?}");
        }
        Self { lictor, certificates }
    }

    /// Starts an agent on the calling thread's machine. Its second file has what `lictor-madsim` supplies too.
    fn start(&self, agent: usize, directory: &Path) -> Process {
        let name = format!("n{}", agent + 1);
        let is_server = agent < SERVERS;
        let mut placement = json!({
            "node_name": name,
            "server": is_server,
            "data_dir": directory.join(&name),
            "bind_addr": address(agent),
            "retry_join": (0..SERVERS).map(address).collect::<Vec<_>>(),
            "primary_datacenter": "dc1",
            "acl": { "tokens": { "initial_management": MANAGEMENT_TOKEN, "agent": MANAGEMENT_TOKEN } },
        });
        if is_server {
            placement["bootstrap_expect"] = json!(SERVERS);
        }
        let file = directory.join(format!("{name}.json"));
        fs::write(&file, placement.to_string()).expect("the configuration is written");

        let mut command = Command::new(&self.lictor);
        command.arg("agent").arg("-config-file").arg(config_file(is_server)).arg("-config-file").arg(file);
        command.current_dir(&self.certificates);
        Process::run(command)
    }
}

/// The observations of a trial.
struct Log {
    start: Instant,
    observations: Mutex<Vec<Observation>>,
}

impl Log {
    fn record(&self, event: Event) {
        let mut observations = self.observations.lock().expect("no thread panics with the lock");
        observations.push(Observation { at: self.start.elapsed(), event });
    }
}

/// Starts a new cluster, injects the fault, ends it, and returns the observations. The calling thread stays in the
/// trial's network.
///
/// # Panics
/// Panics if the network cannot be created, or if the cluster does not form.
pub(crate) fn run(installation: &Installation, case: &Case, trial: usize) -> Vec<Observation> {
    let network = &Network::new(case.zones(), case.zone_rtt.unwrap_or_default())
        .expect("the benchmark needs root, `ip` and /dev/net/tun");
    // On one shared disk, each agent would wait for the syncs of all other clusters.
    let directory = tempfile::tempdir_in("/dev/shm").expect("a directory in /dev/shm");
    let start = |agent| {
        network.enter(agent);
        let process = installation.start(agent, directory.path());
        // An agent that finds no server would try again only after 30 s.
        until_within(START_TIMEOUT, "the agent listens", || Http::connect(API).ok());
        process
    };
    let mut agents: Vec<Process> = (0..AGENTS).map(start).collect();
    set_up(network);

    let log = Log { start: Instant::now(), observations: Mutex::default() };
    thread::scope(|scope| {
        let start_application = |agent| {
            let (power, power_cut) = oneshot::channel();
            let log = &log;
            scope.spawn(move || {
                network.enter(agent);
                run_application(&Application::new(agent, &case.zones(), trial as u64), log, power_cut);
            });
            Some(power)
        };
        let mut powers: Vec<_> = (0..AGENTS).map(start_application).collect();
        thread::sleep(WARM_UP);

        let victims = case.victims(leader(network), trial);
        if case.fault != Fault::Crash {
            // After a power cut, no reset may escape for the processes that die next.
            network.cut_off(&victims);
        }
        for &agent in &victims {
            log.record(Event::Presence { agent, is_away: true });
            if case.fault != Fault::Partition {
                agents[agent].signal(Signal::KILL);
            }
            if case.fault == Fault::PowerCut {
                powers[agent] = None;
                log.record(Event::ApplicationKilled { agent });
            }
        }
        thread::sleep(FAULT_LENGTH);

        network.cut_off(&[]);
        for agent in victims {
            if case.fault != Fault::Partition {
                network.enter(agent);
                agents[agent] = installation.start(agent, directory.path());
            }
            log.record(Event::Presence { agent, is_away: false });
            if case.fault == Fault::PowerCut {
                powers[agent] = start_application(agent);
            }
        }
        thread::sleep(RECOVERY);
    });
    log.observations.into_inner().expect("no thread panics with the lock")
}

/// Runs an application until the sender of `power_cut` is dropped.
fn run_application(application: &Application, log: &Log, power_cut: oneshot::Receiver<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::new(&API.to_string()).with_token(APPLICATION_TOKEN);
        tokio::select! {
            biased;
            _ = power_cut => {}
            () = application.run(&client, |event| log.record(event)) => {}
        }
    });
}

/// Waits until the cluster has formed, and creates the applications' token.
fn set_up(network: &Network) {
    let wait_for = |agent, path: &str, wanted: usize, is_good: &dyn Fn(&Value) -> bool| {
        until_within(START_TIMEOUT, &format!("{path} has {wanted} healthy entries"), || {
            let answer = ask(network, agent, "GET", path, &Value::Null)?;
            let entries = answer.get("Servers").unwrap_or(&answer).as_array()?;
            (entries.iter().filter(|entry| is_good(entry)).count() == wanted).then_some(())
        });
    };
    for agent in 0..AGENTS {
        wait_for(agent, "agent/members", AGENTS, &|member| member["Status"] == 1);
        wait_for(agent, "health/state/passing", AGENTS, &|check| check["CheckID"] == "serfHealth");
    }
    wait_for(0, "operator/autopilot/health", SERVERS, &|server| server["Healthy"] == true && server["Voter"] == true);

    let rules = format!(
        r#"key_prefix "{KEY_PREFIX}" {{ policy = "write" }}
        service "{SERVICE}" {{ policy = "write" }}
        session_prefix "" {{ policy = "write" }}
        node_prefix "" {{ policy = "read" }}
        agent_prefix "" {{ policy = "read" }}"#
    );
    let policy = json!({ "Name": "application", "Rules": rules });
    let token = json!({ "SecretID": APPLICATION_TOKEN, "Policies": [{ "Name": "application" }] });
    for (path, body) in [("acl/policy", policy), ("acl/token", token)] {
        ask(network, 0, "PUT", path, &body).unwrap_or_else(|| panic!("PUT {path} has failed"));
    }
    // The followers learn of the last commit with the next heartbeat.
    thread::sleep(Duration::from_secs(1));
}

/// Returns the server that calls itself the leader.
fn leader(network: &Network) -> usize {
    let leads = |server: &usize| {
        let answer = ask(network, *server, "GET", "status/leader", &Value::Null);
        answer.is_some_and(|leader| leader == format!("{}:8300", address(*server)))
    };
    (0..SERVERS).find(leads).expect("a cluster without faults has a leader")
}

/// Sends a request with the management token. Returns the response's JSON if the request has succeeded.
fn ask(network: &Network, agent: usize, method: &str, path: &str, body: &Value) -> Option<Value> {
    network.enter(agent);
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let target = format!("/v1/{path}?token={MANAGEMENT_TOKEN}");
    let answer = Http::connect(API).ok()?.request(method, &target, body.as_bytes()).ok()?;
    (answer.status == 200).then(|| answer.json())
}
