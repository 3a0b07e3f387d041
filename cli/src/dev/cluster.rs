//! Starts, monitors and stops the server processes of a `lictor dev` cluster.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use lictor_agent::daemon::gossip_port;
use lictor_agent::support::ready_file;
use lictor_runtime::guard::{Guard, Guarded, Order};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::janitor::Janitor;
use crate::child::describe_status;

/// The timeout for the cluster to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the servers' files are polled during startup.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of log lines shown when a server fails to start.
const LOG_LINES: usize = 10;
/// The default settings of the servers. The user's configuration may override them.
const DEFAULTS: &str = "performance { raft_multiplier = 1 }\nretry_interval = \"1s\"\n";

/// The default for the web UI. It is left out if the user's files decide, because an agent refuses files that give
/// different values to `ui` and `ui_config.enabled`.
const UI_DEFAULT: &str = "ui_config { enabled = true }\n";

/// The servers that have been started. Dropping the cluster kills them.
pub(super) struct Cluster<'j> {
    janitor: &'j Janitor,
    servers: Vec<Server>,
}

struct Server {
    name: String,
    /// The data directory. The log and the ready file are stored next to it, with the extensions `.log` and `.json`.
    data_dir: PathBuf,
    process: Guarded,
}

impl<'j> Cluster<'j> {
    pub(super) const fn new(janitor: &'j Janitor) -> Self {
        Self { janitor, servers: Vec::new() }
    }

    pub(super) fn directory(&self) -> &'j Path {
        self.janitor.directory()
    }

    /// Starts `count` servers with the user's configuration, and waits until all of them can serve writes. Returns the
    /// content of the cluster's ready file.
    pub(super) async fn start(&mut self, count: u8, files: &[PathBuf], hcl: &[String]) -> Result<Value, String> {
        let deadline = Instant::now() + START_TIMEOUT;
        let defaults = self.directory().join("defaults.hcl");
        let files_set_ui = !files.is_empty()
            && lictor_agent::daemon::interpretation(files, "")
                .is_ok_and(|it| it.given_keys.contains(&"ui_config.enabled"));
        let text = [DEFAULTS, if files_set_ui { "" } else { UI_DEFAULT }].concat();
        fs::write(&defaults, text).map_err(|error| format!("cannot write {}: {error}", defaults.display()))?;
        let mut options: Vec<OsString> = vec!["agent".into(), "-ports=auto".into()];
        options.extend([&defaults].into_iter().chain(files).flat_map(|file| ["-config-file".into(), file.into()]));
        options.extend(hcl.iter().map(|text| format!("-hcl={text}").into()));

        self.add_server(count, &options).await?;
        let port = self.wait_for(0, deadline, |server| gossip_port(&server.data_dir)).await?;
        options.push(format!("-retry-join=127.0.0.1:{port}").into());
        for _ in 1..count {
            self.add_server(count, &options).await?;
        }
        let mut servers = Vec::new();
        for index in 0..self.servers.len() {
            servers.push(self.wait_for(index, deadline, Server::description).await?);
        }
        let first = &servers[0];
        Ok(json!({ "http": first["http"], "https": first["https"], "dns": first["dns"], "servers": servers }))
    }

    /// Prints a message for each server that exits. Returns when all servers have exited.
    pub(super) async fn report_exits(&mut self) {
        let mut exits = exits(&mut self.servers);
        while let Some((_, message)) = exits.next().await {
            complain!("lictor dev: {message}");
        }
    }

    /// Kills the servers and waits until they have exited.
    pub(super) async fn stop(self) {
        let guards: Vec<_> = self.servers.into_iter().filter_map(|server| server.process.end()).collect();
        for mut guard in guards {
            // Errors are ignored, because the janitor also waits for the servers.
            let _ = guard.wait().await;
        }
    }

    async fn add_server(&mut self, count: u8, options: &[OsString]) -> Result<(), String> {
        let name = format!("s{}", self.servers.len() + 1);
        let failed = |error: io::Error| format!("cannot start the server {name}: {error}");
        let data_dir = self.directory().join(&name);
        // These settings are passed as the last HCL fragment, which takes precedence. The user's files therefore cannot
        // point a server at real data.
        let fixed = json!({
            "node_name": name, "data_dir": data_dir, "bind_addr": "127.0.0.1", "advertise_addr": "127.0.0.1",
            "server": true, "bootstrap": false, "bootstrap_expect": count,
        });
        let own = [format!("-hcl={fixed}").into(), "-ready-file".into(), data_dir.with_extension("json").into()];
        let arguments = [options, &own[..]].concat();
        let log = File::create(data_dir.with_extension("log")).map_err(failed)?;
        let errors = log.try_clone().map_err(failed)?;
        let (guard, program) = (Guard::of_this_program().map_err(failed)?, std::env::current_exe().map_err(failed)?);
        let input = Some(self.janitor.lease());
        let order = Order { program: program.as_os_str(), arguments: &arguments, group: true, input };
        let mut process = Guarded::spawn(&guard, &order, |command| {
            command.stdout(log).stderr(errors).env_remove("NOTIFY_SOCKET");
        })
        .map_err(failed)?;
        process.started().await.map_err(failed)?;
        self.servers.push(Server { name, data_dir, process });
        Ok(())
    }

    /// Polls a server until `find` returns a value. Fails if any server exits or the deadline passes.
    async fn wait_for<T>(
        &mut self,
        index: usize,
        deadline: Instant,
        find: impl Fn(&Server) -> Option<T>,
    ) -> Result<T, String> {
        loop {
            let server = &self.servers[index];
            if let Some(found) = find(server) {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                return Err(
                    server.with_log(&format!("the server {} is not ready after {START_TIMEOUT:?}", server.name))
                );
            }
            let mut exits = exits(&mut self.servers);
            tokio::select! {
                Some((server, message)) = exits.next() => return Err(server.with_log(&message)),
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }
}

/// Returns a stream that yields each server when it exits, along with a message about the exit.
fn exits(servers: &mut [Server]) -> FuturesUnordered<impl Future<Output = (&Server, String)>> {
    servers.iter_mut().map(Server::exit).collect()
}

impl Server {
    async fn exit(&mut self) -> (&Self, String) {
        let status = self.process.wait().await;
        let cause = status.map_or_else(|error| error.to_string(), describe_status);
        let message = format!("the server {} has exited ({cause})", self.name);
        (self, message)
    }

    /// Returns the contents of the server's ready file, with the server's log path added. Returns `None` if the server
    /// is not ready yet.
    fn description(&self) -> Option<Value> {
        let mut description = ready_file::read(&self.data_dir.with_extension("json"))?;
        description["log"] = json!(self.data_dir.with_extension("log"));
        Some(description)
    }

    /// Appends the end of the server's log to a message, because the log is about to be deleted.
    fn with_log(&self, message: &str) -> String {
        let log = fs::read(self.data_dir.with_extension("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        format!("{message}. Its log ends with:\n{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"))
    }
}
