//! A running agent with its watches and its reloadable configuration. The daemon and the embedded agent share this
//! code. On a reload, this module applies the settings that are marked `on reload` in `settings/mod.rs`.

use std::sync::Arc;
use std::time::Duration;

use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::api::{Call, Response};
use lictor_core::registrations::check_definitions;
use lictor_runtime::descriptors::http_connections;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tracing::{info, warn};

use crate::blocking::unblock;
use crate::inputs::Inputs;
use crate::notify::{self, State};
use crate::plan::Plan;
use crate::plan::sources::ChangeDetector;
use crate::running::{Process, ReloadRequest, Running, in_process_client};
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

/// A running agent with its configuration.
pub(crate) struct Instance {
    inputs: Arc<Inputs>,
    /// The plan with which the agent started.
    pub(crate) plan: Arc<Plan>,
    pub(crate) running: Running,
    process: Option<Process>,
    watches: WatchSet,
    changes: ChangeDetector,
    polls: Interval,
}

impl Instance {
    pub(crate) fn new(inputs: Inputs, plan: Arc<Plan>, running: Running, process: Option<Process>) -> Self {
        // Unlike checks, watch handlers inherit the raised open file limit.
        let guard = process.as_ref().map(|process| process.guard.clone().with_file_limit(None));
        let watches = WatchSet::new(in_process_client(running.connector.clone()), guard);
        let changes = ChangeDetector::new(plan.sources.clone());
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { inputs: Arc::new(inputs), plan, running, process, watches, changes, polls }
    }

    /// Starts the configured watches.
    pub(crate) fn start_watches(&mut self) {
        self.watches.set(self.plan.given.0.watches.as_deref().unwrap_or_default(), false);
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
        if let Err(why) = &reloaded {
            warn!("agent: reload failed, keeping the previous configuration: {why}");
        }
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
        let (inputs, certificates) = (self.inputs.clone(), self.running.certificates.clone());
        let started = self.plan.clone();
        let read = move || {
            let plan = inputs.plan()?;
            // Validate the definitions first, so that a failed reload changes nothing.
            check_definitions(&plan.core.local.definitions, &started.core.local).map_err(|error| error.to_string())?;
            certificates.reload(&plan)?;
            Ok::<_, String>(plan)
        };
        let plan = unblock(read).await?;
        for warning in &plan.warnings {
            warn!("agent: {warning}");
        }
        let default_token = || self.running.handle().view().config().acl.token.clone();
        let token_before = default_token();
        // Update the tokens first, because new services may need them.
        if self.call(Request::Reconfigure(Box::new(Reloadable::of(&plan.core)))).await? == Response::Done(false) {
            warn!(
                "agent: ignoring the new ACL token in the configuration, because the token saved in the data directory \
                 takes precedence (see acl.enable_token_persistence). To replace the saved token, run 'lictor acl \
                 set-agent-token'"
            );
        }
        self.call(Request::Redefine(Box::new(plan.core.local.definitions.clone()))).await?;
        let has_new_token = default_token() != token_before;
        self.call(Request::SetLogLevel(plan.core.settings.log_level.clone())).await?;
        if let Some(process) = &self.process {
            process.log.set_level(plan.log_level);
        }
        self.apply_to_listeners(&plan);
        // The trusted CAs or the agent token may have changed.
        self.running.certificates.renew();
        let lacks_tls = self.running.certificates.needs_restart_for(&plan);
        self.running.debug_config.reload(&plan.given.0, if lacks_tls { &self.plan.tls } else { &plan.tls });
        self.watches.set(plan.given.0.watches.as_deref().unwrap_or_default(), has_new_token);
        self.running.metrics.reload(plan.telemetry);
        self.changes = ChangeDetector::new(plan.sources);
        let mut need_restart = self.plan.given.0.changed(&plan.given.0);
        need_restart.extend(lacks_tls.then(|| "tls (it was off when the agent started)".to_owned()));
        if !need_restart.is_empty() {
            warn!("agent: restart the agent to apply the changes to these settings: {}", need_restart.join(", "));
        }
        info!("agent: configuration reloaded, the log level is {}", plan.core.settings.log_level);
        Ok(need_restart)
    }

    /// Applies the DNS settings and the connection limits.
    fn apply_to_listeners(&self, plan: &Plan) {
        let (started, mut options) = (&self.plan.dns.options.names, plan.dns.options.clone());
        // Changes to these settings need a restart, so keep their startup values.
        options.names.domain.clone_from(&started.domain);
        options.names.alt_domain.clone_from(&started.alt_domain);
        options.names.datacenter.clone_from(&started.datacenter);
        options.names.translates_addresses = started.translates_addresses;
        let total = http_connections(!options.recursors.is_empty());
        self.running.dns.set_options(options);
        let limit = |given: Option<usize>| given.filter(|most| *most > 0);
        self.running.http.connections().set_limits(total, limit(plan.given.0.http_max_conns_per_client));
        self.running.runtime.set_connections_per_address(limit(plan.given.0.rpc_max_conns_per_client));
    }

    async fn call(&self, request: Request) -> Result<Response, String> {
        self.running.handle().call(Call::new(request)).await.map_err(|error| error.to_string())
    }
}
