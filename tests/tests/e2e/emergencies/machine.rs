//! A machine on which an operator types the manual's commands: a directory, a shell and the agent that it supervises.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use lictor_tests::wait::{TIMEOUT, until_within};
use lictor_tests::{Answer, Http, binary};
use serde_json::Value;

use crate::acl::ROOT;
use crate::page::{Example, Runner};

/// A replacement for systemd, with the signals of the packaged unit. `.ci/restart` tests the real unit.
const SYSTEMCTL: &str = r#"
systemctl() {
    case "$*" in
    "start lictor" | "enable --now lictor")
        lictor agent -config-dir=etc/lictor >> agent.log 2>&1 &
        agent=$!
        until (: < "/dev/tcp/${CONSUL_HTTP_ADDR/://}") 2> /dev/null; do
            kill -0 $agent || return
            sleep 0.05
        done ;;
    "stop lictor") kill $agent && { wait $agent || true; } ;;
    "restart lictor") kill -40 $agent && { wait $agent; systemctl start lictor; } ;;
    *) return 1 ;;
    esac
}"#;

/// The agent's configuration in the package.
const PACKAGED: &str = include_str!("../../../../cli/packaging/agent.hcl");

/// The commands that an operator repeats until the cluster has settled. `lictor keyring` is repeated until it
/// succeeds. Any other command gets one attempt.
const REPEATED: [&str; 5] =
    ["lictor status", "lictor tls status", "lictor members", "lictor kv get", "lictor acl set-agent-token"];

/// The words that precede a value which differs between runs.
const VARYING: [&str; 6] = ["ID", "index", "(index:", "snapshot", "entry", "term"];

/// Masks indexes, checksums, commits and node IDs, and joins all words with single spaces.
fn normalize(text: &str) -> String {
    // A busy test machine can cause warnings, but not the one about a missing agent token.
    let lines = text.lines().filter(|line| !line.starts_with("WARNING: ") || line.contains("registrations"));
    let mut words = Vec::new();
    for word in lines.flat_map(str::split_whitespace) {
        let is_value = words.last().is_some_and(|last| VARYING.contains(last)) && word.contains(char::is_numeric);
        let is_id = word.starts_with('(') && word.ends_with(')');
        words.push(if is_value || is_id { "_" } else { word });
    }
    words.join(" ")
}

/// A machine whose agent is killed on drop.
pub(super) struct Machine {
    runner: Runner,
    /// The directory that stands for `/`, and in which the commands run.
    root: PathBuf,
    address: SocketAddr,
}

impl Machine {
    /// Installs `binary` and the configuration in `root`, and starts the agent.
    pub(super) fn boot(root: PathBuf, binary: &Path, config: &Value) -> Self {
        for directory in ["bin", "etc/lictor", "var/lib/lictor"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        fs::write(root.join("etc/lictor/agent.json"), config.to_string()).unwrap();
        let address = SocketAddr::new(config["client_addr"].as_str().unwrap().parse().unwrap(), 8500);
        let mut machine = Self { runner: Runner::start(&root, normalize), root, address };
        machine.install(binary);
        machine.runner.output(&format!(
            "export PATH=$PWD/bin:$PATH CONSUL_HTTP_ADDR={address} CONSUL_HTTP_TOKEN={ROOT}
             AGENT_TOKEN={ROOT} REPLICATION_TOKEN={ROOT}
             {SYSTEMCTL}"
        ));
        machine.must("systemctl start lictor");
        machine
    }

    /// Installs the package in `root`, without starting the agent. A wrapper around `lictor` replaces the defaults that
    /// depend on the machine: the host name, the addresses and the directories.
    pub(super) fn with_package(root: PathBuf, name: &str, ip: Ipv4Addr) -> Self {
        for directory in ["bin", "etc/lictor", "var/lib/lictor"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        let data = root.join("var/lib/lictor").display().to_string();
        fs::write(root.join("etc/lictor/agent.hcl"), PACKAGED.replace("/var/lib/lictor", &data)).unwrap();
        let address = SocketAddr::from((ip, 8500));
        let mut machine = Self { runner: Runner::start(&root, normalize), root, address };
        let lictor = binary::lictor().display();
        let host = format!("-node={name} -bind={ip} -client={ip}");
        // The shell writes the wrapper, because a file that any thread of the tests has open cannot be executed.
        machine.runner.output(&format!(
            r#"cat > bin/lictor <<'END'
#!/bin/sh
case $1 in
init | enroll) set -- "$@" {host} -config-dir=etc/lictor -data-dir={data} ;;
agent) set -- "$@" {host} ;;
esac
exec {lictor} "$@"
END
chmod +x bin/lictor
export PATH=$PWD/bin:$PATH CONSUL_HTTP_ADDR={address}
{SYSTEMCTL}"#
        ));
        machine
    }

    /// Runs a command of the manual that starts the agent, which `systemctl` can then stop.
    pub(super) fn start_in_background(&mut self, command: &str) {
        self.must(&format!("{{ {command} >> agent.log 2>&1 & agent=$!; }}"));
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Makes `binary` the machine's `lictor`. The running agent is not affected.
    pub(super) fn install(&self, binary: &Path) {
        symlink(binary, self.path("bin/new")).unwrap();
        fs::rename(self.path("bin/new"), self.path("bin/lictor")).unwrap();
    }

    /// Runs a command of the manual, and asserts that it succeeds and prints `output`.
    pub(super) fn follow(&mut self, command: &str, output: &str) {
        let relative = |text: &str| text.replace("/var/lib/", "var/lib/").replace("/etc/", "etc/");
        let command = relative(command).replace("localhost:8500", &self.address.to_string());
        assert!(!command.contains(" /") && !command.contains("=/"), "{command} leaves the test's directory");
        let commands = format!("{command} || echo \"failed with status $?\"");
        let example = Example { commands: &commands, output: &relative(output) };
        if command.starts_with("lictor keyring") {
            // A member that answers late fails the command, and the manual's ellipsis would match that failure.
            self.retry(&command);
        } else if REPEATED.iter().any(|start| command.starts_with(start)) {
            self.runner.poll(&example);
        } else {
            let printed = self.runner.run(&example);
            // A final ellipsis would match the report of a failure.
            assert!(!printed.contains("failed with status"), "{command}: {printed}");
        }
    }

    /// Runs commands, and returns their output.
    pub(super) fn output(&mut self, commands: &str) -> String {
        self.runner.output(commands)
    }

    /// Runs a command that must succeed.
    pub(super) fn must(&mut self, command: &str) {
        self.follow(command, "…");
    }

    /// Repeats a command until it succeeds.
    pub(super) fn retry(&mut self, command: &str) {
        self.runner.poll(&Example { commands: &format!("{command} && echo succeeded"), output: "…succeeded" });
    }

    /// Repeats a request until the response has the status 200 and satisfies `is_expected`.
    pub(super) fn wait_for(&self, method: &str, target: &str, body: &str, is_expected: impl Fn(&Answer) -> bool) {
        until_within(3 * TIMEOUT, &format!("{} gives the expected response to {target}", self.address), || {
            Some(self.ask(method, target, body)).filter(|answer| answer.status == 200 && is_expected(answer))
        });
    }

    /// Sends a request, with the management token unless `target` names another token.
    pub(super) fn ask(&self, method: &str, target: &str, body: &str) -> Answer {
        let mark = if target.contains('?') { '&' } else { '?' };
        let target = if target.contains("token=") { target.to_owned() } else { format!("{target}{mark}token={ROOT}") };
        Http::connect(self.address).and_then(|mut http| http.request(method, &target, body.as_bytes())).unwrap()
    }

    /// Kills the agent, and deletes its data. The configuration stays.
    pub(super) fn lose_data(&mut self) {
        self.output("kill -KILL $agent; wait $agent");
        self.must("rm -r var/lib/lictor/*");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(self.path("agent.log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("-- the last lines of {}:\n{}", self.address, lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}
