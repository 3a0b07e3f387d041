//! An agent in a network namespace of its own, which a single file configures. It has the default ports and addresses.

use std::fs;
use std::path::{Path, PathBuf};

use lictor_tests::agent::{Process, Signal};
use lictor_tests::binary::lictor;
use lictor_tests::netns::{Namespace, Net};
use lictor_tests::{Answer, Http, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::acl::ROOT;
use super::upgrade::files;

/// A machine with a data directory and a configuration file.
pub(super) struct Machine {
    // Declared before `directory`, so that the agent stops before its files are removed.
    process: Option<Process>,
    directory: TempDir,
    namespace: Namespace,
    /// The content of the configuration file at the next start or validation.
    pub(super) settings: Value,
}

impl Machine {
    /// Creates the machine of a node in `net`. Its agent is named `n0`, `n1` and so on.
    pub(super) fn new(net: &Net, number: usize, settings: &Value) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let settings_of_all = json!({
            "node_name": format!("n{number}"),
            "data_dir": directory.path().join("data"),
            "retry_interval": "1s",
            "retry_interval_wan": "1s",
            "performance": { "raft_multiplier": 1 },
        });
        let mut machine =
            Self { process: None, directory, namespace: net.node(number).clone(), settings: settings_of_all };
        machine.set(settings);
        machine
    }

    /// Replaces top-level settings. A `null` removes a setting.
    pub(super) fn set(&mut self, settings: &Value) {
        let all = self.settings.as_object_mut().unwrap();
        all.extend(settings.as_object().unwrap().clone());
        all.retain(|_, value| !value.is_null());
    }

    fn file(&self) -> PathBuf {
        let file = self.directory.path().join("agent.json");
        fs::write(&file, self.settings.to_string()).unwrap();
        file
    }

    fn spawn(&self, binary: &Path, command: &str) -> Process {
        let mut line = self.namespace.command(binary);
        line.args([command, "-config-file"]).arg(self.file());
        Process::run(line)
    }

    /// Stops the agent, if it runs.
    pub(super) fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.signal(Signal::TERM);
            process.wait();
        }
    }

    /// Starts or restarts the agent with `binary`, and waits until it serves HTTP.
    pub(super) fn start_build(&mut self, binary: &Path) {
        self.stop();
        let process = self.spawn(binary, "agent");
        until("the agent serves HTTP", || {
            assert!(!process.has_ended(), "the agent did not start:\n{}", process.output());
            self.namespace.within(|| Http::connect(([127, 0, 0, 1], 8500).into())).ok()
        });
        self.process = Some(process);
    }

    /// Starts or restarts the agent with the current build, after `lictor validate` has accepted its settings.
    pub(super) fn start(&mut self) {
        assert!(self.is_valid(), "{}", self.settings);
        self.start_build(lictor());
    }

    /// Returns whether `lictor validate` accepts the settings.
    pub(super) fn is_valid(&self) -> bool {
        self.spawn(lictor(), "validate").wait().success()
    }

    /// Asserts that `lictor validate` fails while the agent may still run, and that the current build then refuses to start
    /// without changing the data directory. Both messages must contain `cause`.
    pub(super) fn assert_refused(&mut self, cause: &str) {
        let mut validation = self.spawn(lictor(), "validate");
        assert!(!validation.wait().success() && validation.output().contains(cause), "{}", validation.output());

        self.stop();
        let data = self.directory.path().join("data");
        let contents = || data.exists().then(|| files(&data));
        let before = contents();
        let mut agent = self.spawn(lictor(), "agent");
        assert!(!agent.wait().success() && agent.output().contains(cause), "{}", agent.output());
        assert!(contents() == before, "the refusal has changed the data directory");
    }

    /// Writes the configuration file, and asks the agent to reload it.
    pub(super) fn reload(&self) -> Answer {
        self.file();
        self.ask("PUT", "/v1/agent/reload", "")
    }

    /// Sends a request with the management token.
    pub(super) fn ask(&self, method: &str, target: &str, body: &str) -> Answer {
        let mut http = self.namespace.within(|| Http::connect(([127, 0, 0, 1], 8500).into())).unwrap();
        let mark = if target.contains('?') { '&' } else { '?' };
        http.request(method, &format!("{target}{mark}token={ROOT}"), body.as_bytes()).unwrap()
    }

    /// Returns what `lictor status` prints.
    pub(super) fn status(&self) -> String {
        let output = self.namespace.command(lictor()).args(["status", "-token", ROOT]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until a write through this agent succeeds.
    pub(super) fn write(&self, key: &str) {
        until("a write succeeds", || (self.ask("PUT", &format!("/v1/kv/{key}"), key).status == 200).then_some(()));
    }

    /// Waits until this agent reads a key that [`write`](Self::write) has stored.
    pub(super) fn read(&self, key: &str) {
        until("the key is read", || (self.ask("GET", &format!("/v1/kv/{key}?raw"), "").text() == key).then_some(()));
    }

    /// Returns the address of each member that this agent knows.
    pub(super) fn members(&self) -> Vec<String> {
        let members = until("the members are listed", || {
            Some(self.ask("GET", "/v1/agent/members", "")).filter(|it| it.status == 200)
        });
        members.json().as_array().unwrap().iter().map(|member| member["Addr"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits until the agent has logged `text`.
    pub(super) fn wait_for_log(&self, text: &str) {
        self.process.as_ref().unwrap().wait_for_output(text);
    }

    /// Waits until the data directory has a file that contains `text`.
    pub(super) fn wait_for_file(&self, name: &str, text: &str) {
        let path = self.directory.path().join("data").join(name);
        until(name, || String::from_utf8_lossy(&fs::read(&path).ok()?).contains(text).then_some(()));
    }
}

/// Returns the settings of a server with `bootstrap_expect`.
pub(super) fn server(expect: u32) -> Value {
    json!({ "server": true, "bootstrap_expect": expect })
}

/// Returns the settings of default deny.
pub(super) fn default_deny() -> Value {
    json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": { "initial_management": ROOT, "agent": ROOT } } })
}

/// Creates a CA and a server's certificate in `directory`, and returns the settings that name them.
pub(super) fn server_certificate(directory: &Path) -> Value {
    for words in [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server"]] {
        let output = std::process::Command::new(lictor()).args(words).current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    json!({
        "ca_file": directory.join("consul-agent-ca.pem"),
        "cert_file": directory.join("dc1-server-consul-0.pem"),
        "key_file": directory.join("dc1-server-consul-0-key.pem"),
    })
}
