//! Builds clusters with `lictor init` and `lictor enroll`, as an operator does.
//!
//! Each machine has a directory and a loopback address of its own, and uses the default ports.

use std::cell::Cell;
use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::agent::Agent;
use crate::binary::lictor;
use crate::http::Answer;
use crate::wait::until;

/// A temporary directory, and a range of loopback addresses that no other test uses.
#[derive(Debug)]
pub struct Site {
    directory: TempDir,
    /// A port whose number makes the addresses unique.
    held: TcpListener,
    machines: Cell<u8>,
}

impl Site {
    /// Creates a site without machines.
    ///
    /// # Panics
    /// Panics if the directory or the port is unavailable.
    #[must_use]
    #[expect(clippy::new_without_default, reason = "a site acquires resources")]
    pub fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let held = TcpListener::bind("127.0.0.1:0").expect("a free port");
        Self { directory, held, machines: Cell::new(0) }
    }

    /// Adds a machine with an empty directory and a new address. Several machines may have the same node name.
    ///
    /// # Panics
    /// Panics if the directory cannot be created.
    #[must_use]
    pub fn machine(&self, name: &str) -> Machine {
        let number = self.machines.get() + 1;
        self.machines.set(number);
        let [high, low] = self.held.local_addr().expect("a bound socket").port().to_be_bytes();
        let root = self.directory.path().join(format!("{number}-{name}"));
        fs::create_dir(&root).expect("a writable directory");
        Machine { name: name.to_owned(), ip: Ipv4Addr::new(127, high, low, number), root }
    }

    /// Runs `lictor init` on a new machine, starts its agent, and waits until the agent leads.
    ///
    /// # Panics
    /// Panics if a step fails.
    #[must_use]
    pub fn found(&self, name: &str) -> Node {
        let machine = self.machine(name);
        machine.init(&[]).success();
        let token = machine.management_token();
        let node = machine.start(&token);
        node.agent.wait_for_catalog(&token);
        node
    }

    /// Enrolls a new machine with a join token of `member`'s cluster, starts its agent, and waits until it is ready.
    ///
    /// # Panics
    /// Panics if a step fails.
    #[must_use]
    pub fn join(&self, name: &str, join_token: &str, member: &Node) -> Node {
        let machine = self.machine(name);
        machine.enroll(join_token, &[]).success();
        let node = machine.start(&member.token);
        node.run(&["ready", "-wait=2m"]).success();
        node
    }
}

/// A node name, an address and a directory, in which the machine's commands run.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The node name.
    pub name: String,
    /// The address for `-bind` and `-client`.
    pub ip: Ipv4Addr,
    /// The working directory, which also holds the configuration and the data.
    pub root: PathBuf,
}

impl Machine {
    /// Returns the configuration directory, which `init` and `enroll` create.
    #[must_use]
    pub fn config_dir(&self) -> PathBuf {
        self.root.join("config")
    }

    /// Returns the data directory, which `init` and `enroll` create.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.root.join("data")
    }

    /// Returns the options that give `init`, `enroll` or `agent` this machine's name, addresses and data directory.
    #[must_use]
    pub fn options(&self) -> [String; 4] {
        [
            format!("-node={}", self.name),
            format!("-bind={}", self.ip),
            format!("-client={}", self.ip),
            format!("-data-dir={}", self.data_dir().display()),
        ]
    }

    /// Returns a `lictor` command that runs in the machine's directory, and connects to the machine's agent.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(lictor());
        command.args(arguments).current_dir(&self.root).env("CONSUL_HTTP_ADDR", format!("{}:8500", self.ip));
        command
    }

    /// Runs `lictor init` with the machine's options and `options`.
    pub fn init(&self, options: &[&str]) -> Outcome {
        Outcome::from_command(self.configuring("init").args(self.options()).args(options), "")
    }

    /// Runs `lictor enroll` with the machine's options and `options`, and passes the join token on standard input.
    pub fn enroll(&self, join_token: &str, options: &[&str]) -> Outcome {
        let mut command = self.configuring("enroll");
        Outcome::from_command(command.arg("-token-file=-").args(self.options()).args(options), join_token)
    }

    fn configuring(&self, subcommand: &str) -> Command {
        self.command(&[subcommand, &format!("-config-dir={}", self.config_dir().display())])
    }

    /// Returns the token that `init` has saved on this machine.
    ///
    /// # Panics
    /// Panics if the file is missing.
    #[must_use]
    pub fn management_token(&self) -> String {
        fs::read_to_string(self.root.join("management.token")).expect("init has saved the token").trim().to_owned()
    }

    /// Returns the command that runs the agent from the configuration directory.
    #[must_use]
    pub fn agent_command(&self) -> Command {
        self.configuring("agent")
    }

    /// Starts the agent from the configuration directory, and waits until it serves HTTP. The returned node sends
    /// `token` with its requests and commands.
    #[must_use]
    pub fn start(&self, token: &str) -> Node {
        self.start_by(self.agent_command(), token)
    }

    /// Starts the agent as [`start`](Self::start) does, but with the given command.
    #[must_use]
    pub fn start_by(&self, command: Command, token: &str) -> Node {
        Node { agent: Agent::start_exactly(command), machine: self.clone(), token: token.to_owned() }
    }

    /// Returns the paths of all files on the machine, sorted.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        files_below(&self.root)
    }
}

/// Returns the paths of all regular files below `directory`, sorted. A missing directory has no files.
#[must_use]
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            files.extend(files_below(&path));
        } else if path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// A machine's running agent, which is killed on drop.
#[derive(Debug)]
pub struct Node {
    /// The process.
    pub agent: Agent,
    /// The machine, which can start the agent again.
    pub machine: Machine,
    /// The ACL token for requests and commands.
    pub token: String,
}

impl Node {
    /// Runs a `lictor` command against the agent, with the node's token.
    pub fn run(&self, arguments: &[&str]) -> Outcome {
        Outcome::from_command(self.machine.command(arguments).env("CONSUL_HTTP_TOKEN", &self.token), "")
    }

    /// Sends a request with the node's token.
    pub fn ask(&self, method: &str, target: &str, body: &str) -> Answer {
        let mark = if target.contains('?') { '&' } else { '?' };
        self.agent.ask(method, &format!("{target}{mark}token={}", self.token), body.as_bytes())
    }

    /// Runs `lictor join-token create` with `options`, and returns the join token.
    ///
    /// # Panics
    /// Panics if the command fails.
    #[must_use]
    pub fn join_token(&self, options: &[&str]) -> String {
        self.run(&[&["join-token", "create"], options].concat()).success().trim().to_owned()
    }

    /// Waits until raft's members are exactly the named servers, and all of them vote.
    pub fn wait_for_voters(&self, names: &[&str]) {
        until(&format!("the voters are {names:?}"), || {
            let answer = self.ask("GET", "/v1/operator/raft/configuration", "");
            let configuration = (answer.status == 200).then(|| answer.json())?;
            let servers = configuration["Servers"].as_array()?;
            let votes = |name: &&str| servers.iter().any(|server| server["Node"] == *name && server["Voter"] == true);
            (servers.len() == names.len() && names.iter().all(votes)).then_some(())
        });
    }
}

/// The result of a command that has ended.
#[derive(Debug)]
pub struct Outcome {
    /// Whether the exit status was 0.
    pub is_success: bool,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Outcome {
    /// Runs a command with `input` on its standard input.
    ///
    /// # Panics
    /// Panics if the command cannot be started.
    pub fn from_command(command: &mut Command, input: &str) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("lictor can be run");
        // The command may fail before it reads its input.
        let _ = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
        let output = child.wait_with_output().expect("a child can be waited for");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self { is_success: output.status.success(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// Returns the standard output.
    ///
    /// # Panics
    /// Panics if the command has failed.
    #[track_caller]
    pub fn success(self) -> String {
        assert!(self.is_success, "the command failed:\n{}{}", self.stdout, self.stderr);
        self.stdout
    }

    /// Returns the standard output, followed by the standard error.
    ///
    /// # Panics
    /// Panics if the command has succeeded.
    #[track_caller]
    pub fn failure(self) -> String {
        assert!(!self.is_success, "the command succeeded:\n{}{}", self.stdout, self.stderr);
        self.stdout + &self.stderr
    }
}
