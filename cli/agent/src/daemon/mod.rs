//! `lictor agent`: an agent that owns its process.
//!
//! The daemon does everything that an embedded [`Agent`](crate::Agent) does. It also handles signals, installs the
//! global logger and a panic hook, raises the open file limit, prints a banner and reports to systemd.

mod allocator;
mod args;
mod init;
mod ready;
mod self_enrollment;
mod signals;
mod statistics;
mod stop_status;

use std::convert::Infallible;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

pub use args::Args;
use lictor_core::api::agent::Request;
use lictor_core::api::{Call, Response};
use lictor_core::io::Notice;
use lictor_core::trust::Trust;
use lictor_runtime::guard::Guard;
use lictor_runtime::{Handle, Runtime};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio::time::timeout;
use tracing::{info, warn};

use self::signals::{REQUESTS, RestartSignal};
use crate::auto_ports;
pub use crate::auto_ports::gossip_port;
use crate::blocking::unblock;
pub use crate::configtest::validate;
use crate::inputs::Inputs;
use crate::instance::Instance;
use crate::log::console::{self, say};
use crate::log::{Log, json_line};
use crate::notify::{self, State};
use crate::pid_file;
use crate::plan::Plan;
use crate::running::{CLEANUP_TIMEOUT, Process, Running};
use crate::settings::Secrets;
pub use crate::settings::{ignored_options, with_ignored_options};
use crate::socket_store::{self, Inherited};
use crate::support::line::one_line;
use crate::support::ready_file::ReadyFile;
use crate::support::signals::{ENDING, Signals, go_name};
use crate::version::{VERSION, consul_version, is_named_consul};
#[doc(hidden)]
pub use crate::{
    config_dir::ConfigDir,
    configtest::{
        Interpretation, Placement, certificate_faults, check_options, engine_config, interpretation, placement,
    },
    plan::auto_join::{check_cloud_entry, discover_obstacle},
    settings::{Ambiguity, reason_ignored},
};

/// The overall timeout for leaving the cluster. It covers removing a server from raft, gossiping the intent to leave,
/// and gossiping that the agent has left. Each of these steps also has its own timeout.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The grace period for a new server to join a cluster. The server logs a warning if it has not been added to a cluster
/// by then.
const JOIN_GRACE: Duration = Duration::from_secs(10);

/// The reason why an agent exits.
#[derive(Debug, PartialEq, Eq)]
enum ExitReason {
    /// The agent left the cluster gracefully.
    Left,
    /// A signal stopped the agent without leaving. The other members will detect a failure.
    Stopped,
    /// A signal stopped the agent, and its attempt to leave failed for the given reason.
    StoppedAfterFailedLeave(String),
    /// The agent shut down without leaving, and its supervisor will start it again.
    Restarting,
    /// The agent hit a fatal error.
    Failed(String),
}

/// The process-level options that are not part of the agent's configuration.
struct Startup {
    /// Whether the operating system chooses the ports.
    has_auto_ports: bool,
    ready_file: Option<ReadyFile>,
    /// The open file limit for child processes, or `None` if the agent has not raised its own limit.
    files: Option<u64>,
    release_memory: fn(),
    inherited: Inherited,
}

/// Runs an agent until it is stopped. As in Consul, the exit status is 0 only if the agent has left the cluster.
/// Otherwise it is 1, unless a signal has stopped the agent and `LICTOR_STOP_EXIT_STATUS` selects another status.
///
/// `ignored` is the result of [`ignored_options`]. `release_memory` is called every second, and should make the
/// program's allocator return unused memory to the system. The calling program must also be able to run as a [`Guard`]
/// process. Call this function before starting a thread, because it removes systemd's variables and the secrets
/// from the environment.
pub fn run(args: Args, ignored: &[&'static str], release_memory: fn()) -> ExitCode {
    if init::is_pid_one() {
        return init::run().unwrap_or_else(|why| {
            console::print_error(&format!("==> {why}"));
            ExitCode::FAILURE
        });
    }
    let ended = try_run(args, ignored, release_memory);
    console::flush();
    match ended {
        Ok((ExitReason::Left, _)) => ExitCode::SUCCESS,
        Ok((ExitReason::Stopped | ExitReason::Restarting, stop_status)) => stop_status,
        Ok((ExitReason::StoppedAfterFailedLeave(why), stop_status)) => {
            console::print_error(&format!("==> {why}"));
            stop_status
        }
        Ok((ExitReason::Failed(why), _)) | Err(why) => {
            console::print_error(&format!("==> {why}"));
            ExitCode::FAILURE
        }
    }
}

/// Closes the sockets that systemd has kept from an agent's previous run, so that clients are refused instead of waiting.
/// Call this function if the program exits without calling [`run`], and before starting a thread.
pub fn release_kept_sockets() {
    drop(Inherited::from_environment());
}

/// Runs an agent. Returns the reason for its exit, and the exit status that applies if a signal has stopped it.
fn try_run(args: Args, ignored: &[&str], release_memory: fn()) -> Result<(ExitReason, ExitCode), String> {
    let inherited = Inherited::from_environment();
    let stop_status = stop_status::take_from_environment();
    let (has_auto_ports, ready_file) = (args.ports.is_some(), args.ready_file.clone());
    let deprecation = args.deprecation();
    let mut inputs = args.into_inputs(take_secrets());
    let mut plan = inputs.plan().inspect_err(|_| {
        if inputs.wants_json_log() {
            json_line::enable();
        }
    })?;
    if has_auto_ports && let Some(data_dir) = &plan.data_dir {
        auto_ports::reuse(data_dir, &mut inputs.defaults);
        plan = inputs.plan()?;
    }
    if plan.given.0.log_json()? {
        json_line::enable();
    }
    // The error is reported only now, so that it has the configured log format.
    let stop_status = stop_status.map_err(|why| format!("Error starting agent: {why}"))?;
    if let Some(file) = &plan.log_file {
        file.open().and_then(console::copy_to).map_err(|why| format!("Error starting agent: {why}"))?;
    }
    if let Some(syslog) = plan.syslog.clone() {
        console::copy_to_syslog(syslog).map_err(|why| format!("Error starting agent: {why}"))?;
    }
    let ready_file =
        ready_file.map(ReadyFile::prepare).transpose().map_err(|why| format!("Error starting agent: {why}"))?;
    if self_enrollment::run(&plan, &inputs.secrets).map_err(|why| format!("Error starting agent: {why}"))? {
        plan = inputs.plan()?;
    }
    plan.warnings.splice(0..0, deprecation.map(str::to_owned));
    if !ignored.is_empty() {
        plan.warnings.push(format!("ignoring options that have no effect in this release: -{}", ignored.join(", -")));
    }
    for warning in &plan.warnings {
        say(&format!("==> WARNING: {warning}"));
    }
    // Other programs may wait for these lines, so they use Consul's format.
    say(&format!("==> Starting {} agent...", product()));
    let log = Log::start(plan.log_level);
    console::print_panics();
    let (last, file) = (log.clone(), ready_file.clone());
    Runtime::before_fatal_exit(move || {
        ready::withdraw(file.as_ref());
        last.release();
        console::flush();
    });
    let startup = Startup {
        has_auto_ports,
        ready_file: ready_file.clone(),
        files: raise_file_limit(),
        release_memory,
        inherited,
    };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = crate::memory_limit::detect().memory().and_then(crate::memory_shares::threads) {
        builder.worker_threads(threads);
    }
    let runtime = builder.enable_all().build();
    let runtime = runtime.map_err(|error| format!("Error starting agent: {error}"))?;
    let plan = Arc::new(plan);
    let ended = runtime.block_on(start(inputs, plan.clone(), log.clone(), startup));
    runtime.shutdown_timeout(CLEANUP_TIMEOUT);
    // Remove the ready file again, because a write to it may have been in progress when shutdown began.
    ready::withdraw(ready_file.as_ref());
    if let Some(path) = &plan.pid_file {
        pid_file::remove(path);
    }
    // If startup failed, the buffered log lines may explain why.
    log.release();
    Ok((ended?, stop_status))
}

/// Captures the secrets, and removes their variables so that no child process inherits them. Call this function before the
/// process starts a thread.
#[expect(unsafe_code, reason = "the standard library has no safe way to remove a variable")]
fn take_secrets() -> Secrets {
    let secrets = Secrets::from_environment();
    for variable in Secrets::variables().filter(|variable| std::env::var_os(variable).is_some()) {
        // SAFETY: no other thread exists yet, so nothing reads the environment concurrently.
        unsafe { std::env::remove_var(variable) };
    }
    secrets
}

/// Starts an agent and runs it until it exits. This task handles SIGINT and SIGTERM, so it must not block. Blocking
/// work runs in [`unblock`], and the task stops waiting for that work when a signal arrives.
async fn start(inputs: Inputs, plan: Arc<Plan>, log: Log, startup: Startup) -> Result<ExitReason, String> {
    let Startup { has_auto_ports, ready_file, files, release_memory, inherited } = startup;
    let failed = |why: String| format!("Error starting agent: {why}");
    let handle = |signals: &[Signal]| Signals::new(signals).map_err(|error| failed(error.to_string()));
    let (requests, mut ending) = (handle(&REQUESTS)?, handle(&ENDING)?);
    let restart = RestartSignal::new().map_err(|error| failed(error.to_string()))?;
    let guard = Guard::of_this_program()
        .map_err(|error| failed(format!("cannot find the path of the running executable: {error}")))?;
    let process = Process { log: log.clone(), guard: guard.with_file_limit(files) };
    let starting = {
        let (plan, process) = (plan.clone(), process.clone());
        move || {
            let running = allocator::on_own_thread(|| Running::start(&plan, Some(&process), inherited))?;
            if has_auto_ports && let Some(data_dir) = &plan.data_dir {
                auto_ports::remember(data_dir, running.ports)?;
            }
            Ok::<_, String>(running)
        }
    };
    let running = tokio::select! {
        running = unblock(starting) => running.map_err(failed)?,
        signal = ending.next_ending() => return Ok(interrupted(signal)),
    };
    tokio::spawn(allocator::collect(release_memory));
    let daemon = Daemon {
        agent: Instance::new(inputs, plan, running, Some(process)),
        log,
        requests,
        ready_file,
        stop_signals: 0,
    };
    Ok(daemon.run(ending, restart).await)
}

/// Logs what unauthenticated hosts can do through the ports between agents.
fn warn_of_open_ports(trust: &Trust) {
    if !trust.is_open_to_private_networks() {
        return;
    }
    let effect = match trust.adds_servers() {
        true => "so any such host can control the cluster",
        false => "so this server admits no new server of its datacenter",
    };
    warn!(
        "agent: the cluster ports accept unauthenticated connections from private networks, {effect}. Set encrypt (the \
         gossip key) or verify_incoming (TLS) in the configuration (see docs/guide/security.md)"
    );
}

/// Reports that a signal has stopped the agent during startup.
fn interrupted(signal: Signal) -> ExitReason {
    say(&format!("==> Caught signal: {}", signal_name(signal)));
    ExitReason::Stopped
}

/// A running agent, together with the signal handlers and the log of its process.
struct Daemon {
    agent: Instance,
    log: Log,
    /// The signals that do not stop the agent.
    requests: Signals,
    ready_file: Option<ReadyFile>,
    /// The number of signals that have asked the agent to stop.
    stop_signals: u8,
}

impl Daemon {
    /// Runs the agent until it exits or a signal stops it.
    async fn run(mut self, mut ending: Signals, mut restart: RestartSignal) -> ExitReason {
        let address_file = ready::publish_addresses(&self.agent.running);
        let mut end = self.join(&mut ending).await;
        if end.is_none() {
            say(&banner(&self.agent.plan, &self.agent.running));
            self.log.release();
            if is_named_consul() {
                // Testcontainers for Rust waits for this line, which current releases of Consul log.
                info!("agent: Consul agent running!");
            }
            tokio::spawn(warn_without_cluster(self.agent.plan.clone(), self.agent.running.handle()));
            warn_of_open_ports(&self.agent.plan.trust());
            self.agent.start_watches();
            notify::report(State::Ready);
            end = Some(self.wait_for_end(&mut ending, &mut restart).await);
        }
        self.agent.stop_watches();
        ready::withdraw(self.ready_file.as_ref());
        ready::withdraw(address_file.get());
        notify::report(State::Stopping);
        let end = end.unwrap_or(ExitReason::Stopped);
        if end == ExitReason::Left && !self.agent.plan.leaving.drain.is_zero() {
            info!(
                "agent: left the cluster, but will serve requests for another {:?} before shutting down",
                self.agent.plan.leaving.drain
            );
            tokio::select! {
                () = tokio::time::sleep(self.agent.plan.leaving.drain) => {}
                _ = ending.next_ending() => self.stop_signals += 1,
            }
        }
        self.stop_commands(&mut ending).await;
        tokio::select! {
            () = self.stop(&end) => info!("agent: shutdown complete"),
            _ = ending.next_ending() => warn!("agent: received a second signal, exiting immediately"),
        }
        end
    }

    /// Gives the agent's commands their grace period, which only a second signal cuts short. The first signal may come
    /// from a supervisor whose stop command is `lictor leave`.
    async fn stop_commands(&mut self, ending: &mut Signals) {
        let second_signal = async {
            for _ in self.stop_signals..2 {
                ending.next_ending().await;
            }
        };
        tokio::select! {
            biased;
            () = self.agent.stop_commands() => {}
            () = second_signal => {}
        }
    }

    /// Stops the agent. Before a restart, passes the sockets to systemd and finishes the requests in progress.
    async fn stop(mut self, reason: &ExitReason) {
        if *reason == ExitReason::Restarting {
            let sockets = std::mem::take(&mut self.agent.running.sockets);
            let permissions = self.agent.plan.unix_sockets;
            unblock(move || socket_store::store(&sockets, permissions)).await;
            self.agent.running.drain().await;
        }
        self.agent.running.stop().await;
    }

    /// At startup, joins the agents that are listed in `start_join` and `start_join_wan`. Returns an exit reason if a
    /// join fails or is interrupted.
    async fn join(&self, ending: &mut Signals) -> Option<ExitReason> {
        for (addresses, wan) in self.agent.plan.initial_joins() {
            if let Some(end) = self.join_pool(addresses, wan, ending).await {
                return Some(end);
            }
        }
        None
    }

    async fn join_pool(&self, addresses: Vec<String>, wan: bool, ending: &mut Signals) -> Option<ExitReason> {
        let pool = if wan { " -wan" } else { "" };
        say(&format!("==> Joining{pool} cluster..."));
        let request = Request::Join { addresses, wan };
        let handle = self.agent.running.handle();
        let joined = tokio::select! {
            joined = handle.call(Call::new(request)) => joined.reply,
            signal = ending.next_ending() => return Some(interrupted(signal)),
        };
        match joined {
            Ok(Response::Joined(number)) => {
                say(&format!("    Join{pool} completed. Synced with {number} initial agents"));
                None
            }
            Ok(_) => None,
            Err(error) => Some(ExitReason::Failed(error.to_string())),
        }
    }

    /// Handles reloads and signals until the agent must exit. A reload that blocks on a file does not delay the exit.
    async fn wait_for_end(&mut self, ending: &mut Signals, restart: &mut RestartSignal) -> ExitReason {
        let ended = self.agent.running.runtime.ended();
        let published = ready::publish(self.ready_file.clone(), &self.agent.running);
        let signal = tokio::select! {
            why = ended => return exit_reason(&why),
            why = published => return ExitReason::Failed(why),
            signal = ending.next_ending() => signal,
            () = restart.received() => {
                say("==> Caught signal: restart");
                self.stop_signals += 1;
                return ExitReason::Restarting;
            }
            never = self.serve() => match never {},
        };
        say(&format!("==> Caught signal: {}", signal_name(signal)));
        self.stop_signals += 1;
        // Leaving changes the catalog, which must not start any handler.
        self.agent.stop_watches();

        let leaving = &self.agent.plan.leaving;
        let leave = if signal == Signal::INT { leaving.on_interrupt } else { leaving.on_terminate };
        if leave { self.leave(ending).await } else { ExitReason::Stopped }
    }

    /// Handles reloads (from SIGHUP, the API or a changed file) and requests for statistics.
    async fn serve(&mut self) -> Infallible {
        loop {
            let signal = tokio::select! {
                trigger = self.agent.next_trigger() => {
                    self.agent.handle_trigger(trigger).await;
                    continue;
                }
                signal = self.requests.next() => signal,
            };
            match signal {
                Signal::USR1 => statistics::print(&self.agent.running).await,
                Signal::HUP => {
                    say(&format!("==> Caught signal: {}", signal_name(signal)));
                    say("==> Reloading configuration...");
                    // `reload` logs its own errors.
                    let _ = self.agent.reload().await;
                }
                _ => {}
            }
        }
    }

    /// Leaves the cluster gracefully. A second signal aborts the leave.
    async fn leave(&mut self, ending: &mut Signals) -> ExitReason {
        say("==> Gracefully shutting down agent...");
        let handle = self.agent.running.handle();
        tokio::select! {
            left = timeout(LEAVE_TIMEOUT, handle.call(Call::new(Request::Leave))) => match left.map(|left| left.reply) {
                Ok(Ok(_)) => ExitReason::Left,
                Ok(Err(error)) => ExitReason::StoppedAfterFailedLeave(format!("Error on leave: {error}")),
                Err(_) => {
                    ExitReason::StoppedAfterFailedLeave(format!("Error on leave: timed out after {LEAVE_TIMEOUT:?}"))
                }
            },
            _ = ending.next_ending() => {
                self.stop_signals += 1;
                ExitReason::Stopped
            }
        }
    }
}

/// Logs a warning if this server does not belong to a cluster and is not configured to bootstrap one.
async fn warn_without_cluster(plan: Arc<Plan>, agent: Handle) {
    let settings = &plan.core.settings;
    let may_found = settings.dev_mode || settings.bootstrap || settings.bootstrap_expect > 0;
    if !settings.server || may_found || plan.enrollment.is_some() {
        return;
    }
    if !plan.start_join.is_empty() || !plan.core.gossip.retry_join.is_empty() {
        tokio::time::sleep(JOIN_GRACE).await;
    }
    if agent.statistics().await.and_then(|statistics| statistics.raft).is_some_and(|raft| raft.term.0 == 0) {
        warn!(
            "agent: this server is not part of a cluster and is waiting to be added to one. To create a new \
             cluster, start N servers with -bootstrap-expect=N and join them to each other"
        );
    }
}

/// Converts the agent's final notice to an exit reason. An agent that stops by itself without leaving has failed.
fn exit_reason(why: &Notice) -> ExitReason {
    match why {
        Notice::Left => ExitReason::Left,
        Notice::Pool(event) | Notice::Wan(event) => ExitReason::Failed(one_line(&event.to_string()).into_owned()),
        _ => ExitReason::Failed("the agent has stopped after a fatal error: see its log".to_owned()),
    }
}

fn signal_name(signal: Signal) -> &'static str {
    go_name(signal).unwrap_or("unknown")
}

/// Raises the soft limit on open files to the hard limit. Returns the previous soft limit if it was lower. Child
/// processes keep the previous limit, because a high limit makes some programs slow.
fn raise_file_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        return None;
    }
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        warn!("agent: cannot raise the open file limit, so the current limit (ulimit -n) still applies: {error}");
    }
    current
}

/// Returns the product name for the startup messages: "Consul" if the program was started as `consul`, and otherwise
/// "Lictor". The Testcontainers library waits for a line that mentions Consul.
fn product() -> &'static str {
    if is_named_consul() { "Consul" } else { "Lictor" }
}

/// Returns the URL of the web UI, or `None` if the agent does not serve the UI over TCP.
fn ui_url(plan: &Plan, running: &Running) -> Option<String> {
    let listeners = [("http", &running.addresses.http), ("https", &running.addresses.https)];
    let (scheme, address) = listeners
        .into_iter()
        .find_map(|(scheme, all)| Some((scheme, all.iter().find_map(|address| address.tcp())?)))?;
    plan.serves_ui().then(|| format!("{scheme}://{}/ui/", ready::connectable(address)))
}

/// Returns the startup banner, which lists only the ports on which the agent listens.
fn banner(plan: &Plan, running: &Running) -> String {
    let server = running.ports.server.map_or_else(String::new, |port| format!(", Server: {port}"));
    let wan = running.ports.wan.map_or_else(String::new, |port| format!(", WAN: {port}"));
    let (settings, tls) = (&plan.core.settings, &plan.tls.policy);
    // Append the note to an existing row, because programs that parse the banner know only Consul's rows.
    let build =
        if cfg!(debug_assertions) { " (debug build, several times slower than a build with --release)" } else { "" };
    let version = if is_named_consul() {
        format!("'v{}' (Lictor v{VERSION})", consul_version())
    } else {
        format!("'v{VERSION}'")
    };
    let rows = [
        ("Version", format!("{version}{build}")),
        ("Node name", format!("'{}'", settings.node_name)),
        ("Datacenter", format!("'{}'", settings.datacenter)),
        ("Server", format!("{} (bootstrap: {})", settings.server, settings.bootstrap)),
        ("Client Addr", running.addresses.to_string()),
        ("Cluster Addr", format!("{} (LAN: {}{wan}{server})", plan.peer_addresses.advertise, running.ports.gossip)),
        (
            "Gossip encrypt",
            format!("{}, RPC-TLS: {}, TLS-Incoming: {}", plan.has_keyring(), tls.verify_outgoing, tls.verify_incoming),
        ),
    ];
    let rows = rows.into_iter().chain(ui_url(plan, running).map(|url| ("Web UI", url)));
    let rows: String = rows.map(|(name, value)| format!("{name:>18}: {value}\n")).collect();
    format!("==> {} agent running!\n{rows}\n==> Log data will now stream in as it occurs:\n", product())
}
