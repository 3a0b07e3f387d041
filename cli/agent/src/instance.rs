//! A running agent with its watches and its reloadable configuration. The daemon and the embedded agent share this
//! code. On a reload, this module applies the settings that are marked `on reload` in `settings/mod.rs`, as
//! far as `settings/reload.rs` allows.

use std::sync::Arc;
use std::time::Duration;

use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::api::{Call, Response};
use lictor_core::registrations::check_definitions;
use lictor_runtime::descriptors::http_connections;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tracing::{info, warn};

use crate::blocking::unblock;
use crate::inputs::Inputs;
use crate::notify::{self, State};
use crate::plan::Plan;
use crate::plan::sources::ChangeDetector;
use crate::running::{Certificates, Process, ReloadRequest, Running, in_process_client};
use crate::settings::{Count, PartialConfig};
use crate::watch::WatchSet;

/// The interval at which `auto_reload_config` checks the files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An event that may cause a configuration reload.
pub(crate) enum ReloadTrigger {
    /// A client has called `/v1/agent/reload`.
    Request(ReloadRequest),
    /// The `auto_reload_config` timer has fired, so the files must be checked for changes.
    Poll,
}

/// The result of reading the configuration again.
struct Plans {
    /// The plan that a restart would use.
    wanted: Plan,
    /// The plan that the reload applies.
    plan: Plan,
}

impl Plans {
    /// Reads and validates the configuration for an agent that runs with the settings `applied`. This may block.
    fn read(inputs: &Inputs, applied: &PartialConfig, certificates: &Certificates) -> Result<Self, String> {
        let checked = |plan: Plan| {
            check_definitions(&plan.core.local.definitions, &plan.core.local).map_err(|error| error.to_string())?;
            plan.check_peers()?;
            Ok(plan)
        };
        let mut wanted = inputs.plan().and_then(checked)?;
        let next = applied.reloaded(&wanted.given.0, certificates.needs_restart_for(&wanted));
        let postponed = next.postponed(&wanted.given.0).join(", ");
        if !postponed.is_empty() {
            wanted.warnings.push(format!(
                "a changed setting that limits access needs a restart, so these changes also wait for the restart, \
                 because they could allow more: {postponed}"
            ));
        }
        let pending = next.changed(&wanted.given.0).join(", ");
        if pending.is_empty() {
            return Ok(Self { plan: wanted.clone(), wanted });
        }
        let plan = Plan::of(next).and_then(checked);
        let plan = plan.map_err(|why| format!("{why}. Restart the agent to apply the changes to: {pending}"))?;
        Ok(Self { wanted, plan })
    }
}

/// A running agent with its configuration.
pub(crate) struct Instance {
    inputs: Arc<Inputs>,
    /// The plan with which the agent started.
    pub(crate) plan: Arc<Plan>,
    /// The settings that are in force.
    applied: PartialConfig,
    pub(crate) running: Running,
    process: Option<Process>,
    watches: WatchSet,
    changes: ChangeDetector,
    polls: Interval,
    /// The task that renews an enrolled agent's credentials.
    _renewals: JoinSet<()>,
}

impl Instance {
    pub(crate) fn new(inputs: Inputs, plan: Arc<Plan>, running: Running, process: Option<Process>) -> Self {
        let guard = process.as_ref().map(|process| process.guard.clone());
        let watches = WatchSet::new(running.handle(), in_process_client(running.connector.clone()), guard);
        let changes = ChangeDetector::new(plan.sources.clone());
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            _renewals: running.start_renewals(&plan, &inputs.secrets),
            inputs: Arc::new(inputs),
            applied: plan.given.0.clone(),
            plan,
            running,
            process,
            watches,
            changes,
            polls,
        }
    }

    /// Starts the configured watches.
    pub(crate) fn start_watches(&mut self) {
        self.watches.set(self.plan.given.0.watches.as_deref().unwrap_or_default(), false);
    }

    /// Ends the watches, and sends SIGTERM to their running handlers.
    pub(crate) fn stop_watches(&mut self) {
        self.watches.stop();
    }

    /// Stops all handlers, script checks and jobs, and waits for their end. The agent serves their requests meanwhile.
    pub(crate) async fn stop_commands(&mut self) {
        self.running.refuse_reloads();
        self.stop_watches();
        self.running.runtime.stop_commands(self.watches.stopped()).await;
    }

    /// Waits for the next reload trigger. This method is cancel safe.
    pub(crate) async fn next_trigger(&mut self) -> ReloadTrigger {
        tokio::select! {
            Some(request) = self.running.reloads.recv() => ReloadTrigger::Request(request),
            _ = self.polls.tick(), if self.plan.reloads_automatically => ReloadTrigger::Poll,
            else => std::future::pending().await,
        }
    }

    /// Handles a reload trigger. If a client requested the reload, sends the result to that client.
    pub(crate) async fn handle_trigger(&mut self, trigger: ReloadTrigger) {
        match trigger {
            // The client may have disconnected.
            ReloadTrigger::Request(request) => drop(request.send(self.reload().await)),
            ReloadTrigger::Poll => self.reload_if_changed().await,
        }
    }

    /// Reads the configuration files again and applies them. Returns the settings that have changed but take effect
    /// only after a restart.
    pub(crate) async fn reload(&mut self) -> Result<Vec<String>, String> {
        self.notify(State::Reloading);
        let reloaded = self.try_reload().await;
        self.notify(State::Ready);
        reloaded
    }

    /// Reports the state to systemd, unless the agent is embedded.
    fn notify(&self, state: State) {
        if self.process.is_some() {
            notify::report(state);
        }
    }

    /// Reloads if a configuration file or a certificate has changed.
    async fn reload_if_changed(&mut self) {
        let sources = self.changes.sources().clone();
        if self.changes.poll(unblock(move || sources.current()).await) {
            info!("agent: reloading because a configuration file or certificate changed");
            // `reload` logs its own errors.
            let _ = self.reload().await;
        }
    }

    async fn try_reload(&mut self) -> Result<Vec<String>, String> {
        let token_before = self.default_token();
        let Plans { wanted, plan } = self.switch_settings().await.inspect_err(|why| {
            warn!("agent: reload failed, keeping the previous configuration: {why}");
        })?;
        let has_new_token = self.default_token() != token_before;
        if let Some(process) = &self.process {
            process.log.set_level(plan.log_level);
        }
        self.apply_to_listeners(&plan);
        self.running.handle().set_quota(plan.quota());
        self.running.handle().set_check_settings(plan.checks);
        // The trusted CAs or the agent token may have changed.
        self.running.certificates.renew();
        let lacks_tls = self.running.certificates.needs_restart_for(&wanted);
        self.running.debug_config.reload(&plan.given.0, if lacks_tls { &self.plan.tls } else { &plan.tls });
        self.watches.set(plan.given.0.watches.as_deref().unwrap_or_default(), has_new_token);
        self.running.metrics.reload(plan.telemetry);
        self.changes = ChangeDetector::new(wanted.sources);
        // The engine has validated the definitions, so only a concurrent change or overload can fail these calls.
        let definitions = Request::Redefine(Box::new(plan.core.local.definitions));
        for request in [Request::SetLogLevel(plan.core.settings.log_level.clone()), definitions] {
            let failed = |why| format!("the settings were reloaded, but the services and checks were not: {why}");
            self.call(request).await.map_err(failed).inspect_err(|why| warn!("agent: {why}"))?;
        }
        let mut need_restart = self.applied.changed(&wanted.given.0);
        need_restart.extend(lacks_tls.then(|| "tls (it was off when the agent started)".to_owned()));
        if !need_restart.is_empty() {
            warn!("agent: restart the agent to apply the changes to these settings: {}", need_restart.join(", "));
        }
        info!("agent: configuration reloaded, the log level is {}", plan.core.settings.log_level);
        Ok(need_restart)
    }

    /// Reads the configuration, and applies the engine's settings and the TLS settings. On error, nothing changes.
    async fn switch_settings(&mut self) -> Result<Plans, String> {
        let inputs = self.inputs.clone();
        let certificates = self.running.certificates.clone();
        let applied = self.applied.clone();
        let read = move || {
            let plans = Plans::read(&inputs, &applied, &certificates)?;
            let replace_certificates = certificates.prepare(&plans.plan)?;
            Ok::<_, String>((plans, replace_certificates))
        };
        let (plans, replace_certificates) = unblock(read).await?;
        for warning in &plans.wanted.warnings {
            warn!("agent: {warning}");
        }
        let mut settings = Reloadable::of(&plans.plan.core);
        // An agent that has started without TLS ignores the new certificates until its restart.
        settings.peer_tls.take_if(|_| self.running.certificates.peers.is_none());
        settings.next_definitions = Some(plans.plan.core.local.definitions.clone());
        let reply = self.call(Request::Reconfigure(Box::new(settings))).await?;
        replace_certificates();
        self.applied.clone_from(&plans.plan.given.0);
        if reply == Response::Done(false) {
            warn!(
                "agent: ignoring the new ACL token in the configuration, because the token saved in the data directory \
                 takes precedence (see acl.enable_token_persistence). To replace the saved token, run 'lictor acl \
                 set-agent-token'"
            );
        }
        Ok(plans)
    }

    fn default_token(&self) -> Option<String> {
        self.running.handle().view().config().acl.token.clone()
    }

    /// Applies the DNS settings and the connection limits.
    fn apply_to_listeners(&self, plan: &Plan) {
        let options = plan.dns.options.clone();
        let total = http_connections(!options.recursors.is_empty());
        self.running.dns.set_options(options);
        self.running.dns.set_caching(plan.dns.caching);
        self.running.dns.set_soa(plan.dns.soa);
        let limit = |given: Option<Count>| given.and_then(Count::positive);
        self.running.http.connections().set_limits(total, limit(plan.given.0.http_max_conns_per_client));
        self.running.http.connections().set_memory(&plan.quota());
        self.running.runtime.set_connections_per_address(limit(plan.given.0.rpc_max_conns_per_client));
    }

    async fn call(&self, request: Request) -> Result<Response, String> {
        self.running.handle().call(Call::new(request)).await.reply.map_err(|error| error.to_string())
    }
}
