//! Runs `lictor agent` as a child process for tests. The agent listens on ephemeral ports and is killed on drop.

use std::io::{BufRead as _, BufReader, Read};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use rustix::process::{Pid, kill_process};

pub use rustix::process::Signal;

use crate::binary::lictor;
use crate::http::{Answer, Http};
use crate::netns::Namespace;
use crate::ports::Ports;
use crate::wait::until;

/// The default options of test agents, which select the loopback address and ephemeral ports. A test can override each
/// option.
const OPTIONS: [&str; 7] = [
    "-bind=127.0.0.1",
    "-client=127.0.0.1",
    "-http-port=0",
    "-dns-port=-1",
    "-server-port=0",
    "-serf-lan-port=0",
    "-serf-wan-port=-1",
];

/// A running agent.
#[derive(Debug)]
pub struct Agent {
    process: Process,
    /// Declared after `process`, which must release the ports first.
    ports: Ports,
    address: SocketAddr,
    gossip: SocketAddr,
    namespace: Option<Namespace>,
}

impl Agent {
    /// Starts an agent with `options` in addition to the defaults, and waits until it serves HTTP.
    ///
    /// # Panics
    /// Panics with the agent's output if the agent fails to start.
    #[must_use]
    pub fn start<S: AsRef<str>>(options: &[S]) -> Self {
        Self::wait_for_startup(Process::agent(options), None)
    }

    /// Starts an agent in a network namespace, and waits until it serves HTTP.
    ///
    /// # Panics
    /// Panics with the agent's output if the agent fails to start.
    #[must_use]
    pub fn start_in<S: AsRef<str>>(namespace: &Namespace, options: &[S]) -> Self {
        let mut command = namespace.command(lictor());
        command.arg("agent").args(with_defaults(options));
        Self::wait_for_startup(Process::run(command), Some(namespace.clone()))
    }

    /// Starts an agent that may open at most `files` files, and waits until it serves HTTP.
    ///
    /// # Panics
    /// Panics with the agent's output if the agent fails to start.
    #[must_use]
    pub fn start_with_files<S: AsRef<str>>(files: u32, options: &[S]) -> Self {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("ulimit -n {files}; exec \"$@\""), "sh"]);
        Self::start_by(command, options)
    }

    /// Starts an agent through a wrapper `command`, and waits until it serves HTTP. The agent's command line is
    /// appended to the wrapper's arguments.
    ///
    /// # Panics
    /// Panics with the agent's output if the agent fails to start.
    #[must_use]
    pub fn start_by<S: AsRef<str>>(mut command: Command, options: &[S]) -> Self {
        command.arg(lictor()).arg("agent").args(with_defaults(options));
        Self::wait_for_startup(Process::run(command), None)
    }

    /// Starts an agent from another build's `binary`, and waits until it serves HTTP.
    ///
    /// # Panics
    /// Panics with the agent's output if the agent fails to start.
    #[must_use]
    pub fn start_build<S: AsRef<str>>(binary: &Path, options: &[S]) -> Self {
        Self::wait_for_startup(Process::agent_of(binary, options), None)
    }

    /// Starts an agent with `command`, without the default options, and waits until it serves HTTP.
    ///
    /// # Panics
    /// Panics with the agent's output if the agent fails to start.
    #[must_use]
    pub fn start_exactly(command: Command) -> Self {
        Self::wait_for_startup(Process::run(command), None)
    }

    /// Waits until the process has printed its HTTP and gossip addresses.
    fn wait_for_startup(process: Process, namespace: Option<Namespace>) -> Self {
        let (address, gossip) = until("the agent serves HTTP", || {
            let lines = process.output();
            if let Some(addresses) = http_address(&lines).zip(gossip_address(&lines)) {
                return Some(addresses);
            }
            assert!(!process.has_ended(), "the agent did not start:\n{lines}");
            None
        });
        Self { ports: Ports(banner_ports(&process.output())), process, address, gossip, namespace }
    }

    /// Starts an agent in development mode, which keeps all state in memory.
    #[must_use]
    pub fn dev() -> Self {
        Self::start(&["-dev"])
    }

    /// Starts an agent in development mode, and waits until it is the leader.
    #[must_use]
    pub fn dev_with_leader() -> Self {
        let agent = Self::dev();
        agent.wait_for_leader();
        agent
    }

    /// Starts an agent in development mode, and waits until it is [in the catalog](Self::wait_for_catalog).
    #[must_use]
    pub fn dev_in_catalog() -> Self {
        let agent = Self::dev();
        agent.wait_for_catalog("");
        agent
    }

    /// Starts a single-server cluster that stores its data in `directory`.
    #[must_use]
    pub fn on(directory: &Path) -> Self {
        Self::start(&server_options(directory))
    }

    /// Returns the agent's HTTP address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the agent's LAN gossip address, which other agents can join.
    #[must_use]
    pub fn gossip(&self) -> SocketAddr {
        self.gossip
    }

    /// Opens a new HTTP connection to the agent.
    ///
    /// # Panics
    /// Panics if the connection fails.
    #[must_use]
    pub fn http(&self) -> Http {
        let connection = match &self.namespace {
            Some(namespace) => namespace.within(|| Http::connect(self.address)),
            None => Http::connect(self.address),
        };
        connection.expect("the agent takes connections")
    }

    /// Returns whether the agent has stopped accepting HTTP connections.
    #[must_use]
    pub fn http_is_closed(&self) -> bool {
        Http::connect(self.address).is_err()
    }

    /// Sends one request on a new connection.
    ///
    /// # Panics
    /// Panics if no response arrives.
    pub fn ask(&self, method: &str, target: &str, body: &[u8]) -> Answer {
        self.http().request(method, target, body).unwrap_or_else(|error| panic!("{method} {target}: {error}"))
    }

    /// Sends a GET request on a new connection.
    pub fn get(&self, target: &str) -> Answer {
        self.ask("GET", target, b"")
    }

    /// Sends a PUT request and asserts that the write succeeded.
    ///
    /// # Panics
    /// Panics unless the response has the status 200 and the body `true`.
    pub fn put(&self, target: &str, body: &[u8]) {
        let answer = self.ask("PUT", target, body);
        assert_eq!((answer.status, answer.text()), (200, "true"), "PUT {target}");
    }

    /// Returns a `lictor` command that connects to this agent.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(lictor());
        command.args(arguments).env("CONSUL_HTTP_ADDR", self.address.to_string());
        command
    }

    /// Runs a [command](Self::command). Returns whether it succeeded, and its standard output followed by its errors.
    ///
    /// # Panics
    /// Panics if the command cannot be started, or if its output is not UTF-8.
    pub fn run(&self, arguments: &[&str]) -> (bool, String) {
        let output = self.command(arguments).output().expect("lictor can be run");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("lictor prints UTF-8");
        (output.status.success(), text)
    }

    /// Waits until the agent's output contains `text`.
    pub fn wait_for_output(&self, text: &str) {
        self.process.wait_for_output(text);
    }

    /// Waits until the agent knows a leader.
    pub fn wait_for_leader(&self) {
        until("there is a leader", || {
            // A client agent that has not reached a server yet responds with an error.
            let answer = self.get("/v1/status/leader");
            (answer.status == 200 && answer.text() != "\"\"").then_some(())
        });
    }

    /// Waits until at least one server is in the catalog. `token` may be empty.
    ///
    /// The leader registers the servers some time after its election. Until then, clients can neither create sessions
    /// on a server's node nor look up the service `consul`.
    pub fn wait_for_catalog(&self, token: &str) {
        until("a server is in the catalog", || {
            let answer = self.get(&format!("/v1/health/service/consul?token={token}"));
            (answer.status == 200 && answer.text().contains("serfHealth")).then_some(())
        });
    }

    /// Returns the TCP ports that are listed in the agent's startup banner.
    #[must_use]
    pub fn ports(&self) -> Vec<u16> {
        self.ports.0.clone()
    }

    /// Returns the agent's output so far.
    #[must_use]
    pub fn output(&self) -> String {
        self.process.output()
    }

    /// Stops reading the agent's output until the returned guard is dropped.
    pub fn leave_output(&self) -> MutexGuard<'_, String> {
        self.process.leave_output()
    }

    /// Returns the process ID.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Sends a signal to the agent.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Sends a signal to the agent and waits for the agent to exit.
    pub fn end(self, signal: Signal) -> ExitStatus {
        self.process.signal(signal);
        self.wait()
    }

    /// Waits for the agent to exit.
    pub fn wait(mut self) -> ExitStatus {
        self.process.wait()
    }
}

/// Returns the options for a single-server cluster that stores its data in `directory`.
#[must_use]
pub fn server_options(directory: &Path) -> Vec<String> {
    vec!["-server".into(), "-bootstrap".into(), format!("-data-dir={}", directory.display())]
}

/// Parses the ports in the banner's address lines.
fn banner_ports(output: &str) -> Vec<u16> {
    let lines = output.lines().filter(|line| line.contains(" Addr: "));
    let words = lines.flat_map(|line| line.split_once('(').map_or("", |(_, ports)| ports).split([' ', ',', ')']));
    words.filter_map(|word| word.parse().ok()).filter(|port| *port > 0).collect()
}

/// Parses the address in the banner line `Client Addr: 127.0.0.1 (HTTP: 40123, …`.
fn http_address(output: &str) -> Option<SocketAddr> {
    let line = output.lines().find_map(|line| line.trim_start().strip_prefix("Client Addr: "))?;
    let (hosts, ports) = line.split_once(" (HTTP: ")?;
    // The IP address may be followed by a Unix socket.
    let ip = hosts.split(' ').next()?;
    let port = ports.split([',', ')']).next()?;
    format!("{ip}:{port}").parse().ok()
}

/// Parses the address in the banner line `Cluster Addr: 127.0.0.1 (LAN: 40124, …`.
fn gossip_address(output: &str) -> Option<SocketAddr> {
    let line = output.lines().find_map(|line| line.trim_start().strip_prefix("Cluster Addr: "))?;
    let (ip, ports) = line.split_once(" (LAN: ")?;
    let port = ports.split([',', ')']).next()?;
    format!("{ip}:{port}").parse().ok()
}

/// Returns `options`, preceded by the defaults that `options` does not override.
fn with_defaults<S: AsRef<str>>(options: &[S]) -> Vec<String> {
    let given = |key: &str| options.iter().any(|option| option.as_ref().split('=').next() == Some(key));
    let defaults = OPTIONS.iter().filter(|option| !option.split('=').next().is_some_and(given));
    defaults.copied().chain(options.iter().map(AsRef::as_ref)).map(str::to_owned).collect()
}

/// A `lictor` process and its captured output. The process is killed on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    output: Arc<Mutex<String>>,
    readers: Vec<thread::JoinHandle<()>>,
}

impl Process {
    /// Spawns `lictor agent` with `options` in addition to the defaults.
    ///
    /// # Panics
    /// Panics if the binary cannot be run.
    #[must_use]
    pub fn agent<S: AsRef<str>>(options: &[S]) -> Self {
        Self::agent_of(lictor(), options)
    }

    /// Spawns an agent from another build's `binary`, with `options` in addition to the defaults.
    ///
    /// # Panics
    /// Panics if the binary cannot be run.
    #[must_use]
    pub fn agent_of<S: AsRef<str>>(binary: &Path, options: &[S]) -> Self {
        let mut command = Command::new(binary);
        command.arg("agent").args(with_defaults(options));
        Self::run(command)
    }

    /// Spawns `command` and captures its output. The command must be the `lictor` binary, or a wrapper that starts the
    /// binary with `exec`.
    ///
    /// # Panics
    /// Panics if the command cannot be run.
    #[must_use]
    pub fn run(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("lictor can be run");
        let output = Arc::new(Mutex::new(String::new()));
        let readers = vec![
            follow(child.stdout.take().expect("a pipe"), &output),
            follow(child.stderr.take().expect("a pipe"), &output),
        ];
        Self { child, output, readers }
    }

    /// Returns the output of the process so far.
    ///
    /// # Panics
    /// Panics if a reader thread has panicked.
    #[must_use]
    pub fn output(&self) -> String {
        self.output.lock().expect("the readers do not panic").clone()
    }

    /// Waits until the output contains `text`.
    pub fn wait_for_output(&self, text: &str) {
        until(&format!("the output contains {text:?}"), || self.output().contains(text).then_some(()));
    }

    /// Stops reading the output of the process until the returned guard is dropped.
    ///
    /// # Panics
    /// Panics if a reader thread has panicked.
    pub fn leave_output(&self) -> MutexGuard<'_, String> {
        self.output.lock().expect("the readers do not panic")
    }

    /// Returns whether the process has closed its output, which happens when it exits.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.readers.iter().all(thread::JoinHandle::is_finished)
    }

    /// Returns the process ID.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to the process.
    ///
    /// # Panics
    /// Panics if the process no longer exists.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process is there");
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// Panics if the process does not exit in time.
    pub fn wait(&mut self) -> ExitStatus {
        let status = until("the process ends", || self.child.try_wait().expect("a child can be waited for"));
        for reader in self.readers.drain(..) {
            reader.join().expect("the readers do not panic");
        }
        status
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore errors, because the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking()
            && let Ok(output) = self.output.lock()
        {
            let lines: Vec<&str> = output.lines().collect();
            eprintln!("-- the last lines of process {}:", self.child.id());
            lines[lines.len().saturating_sub(20)..].iter().for_each(|line| eprintln!("{line}"));
        }
    }
}

/// Spawns a thread that appends each line from `pipe` to `output`.
fn follow(pipe: impl Read + Send + 'static, output: &Arc<Mutex<String>>) -> thread::JoinHandle<()> {
    let output = Arc::clone(output);
    thread::spawn(move || {
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
            let mut output = output.lock().expect("the other reader does not panic");
            output.push_str(&line);
            output.push('\n');
        }
    })
}
