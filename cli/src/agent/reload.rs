//! Reloads the configuration of a running agent. The rows marked `on reload` in `settings/mod.rs` are applied here.

use std::time::Duration;

use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::api::{Call, Response};
use lictor_core::registrations::check_definitions;
use lictor_runtime::descriptors::http_connections;
use tracing::{info, warn};

use super::notify::{self, State};
use super::plan::Plan;
use super::sources::ChangeDetector;
use super::{Agent, beside};

/// The interval at which `auto_reload_config` checks the files.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Agent {
    /// Reads the configuration files again and applies them. Returns the changed settings that need a restart.
    pub(super) async fn reload(&mut self) -> Result<Vec<String>, String> {
        notify::tell(State::Reloading);
        let reloaded = self.try_reload().await;
        if let Err(why) = &reloaded {
            warn!("agent: reload failed, the configuration stays as it was: {why}");
        }
        notify::tell(State::Ready);
        reloaded
    }

    /// Reloads if a configuration file or a certificate has changed.
    pub(super) async fn reload_if_changed(&mut self) {
        let sources = self.changes.sources().clone();
        if self.changes.poll(beside(move || sources.current()).await) {
            info!("agent: reloading, because a configuration file or a certificate has changed");
            // An error is logged.
            let _ = self.reload().await;
        }
    }

    async fn try_reload(&mut self) -> Result<Vec<String>, String> {
        let (args, certificates) = (self.args.clone(), self.running.certificates.clone());
        let started = self.plan.clone();
        let read = move || {
            let plan = args.plan()?;
            // Validate the definitions first, so that a failed reload changes nothing.
            check_definitions(&plan.core.local.definitions, &started.core.local).map_err(|error| error.to_string())?;
            certificates.reload(&plan)?;
            Ok::<_, String>(plan)
        };
        let plan = beside(read).await?;
        let default_token = || self.running.handle().view().config().acl.token.clone();
        let token_before = default_token();
        // The tokens come first, as new services may need them.
        if self.call(Request::Reconfigure(Box::new(Reloadable::of(&plan.core)))).await? == Response::Done(false) {
            warn!(
                "agent: a changed token in the configuration has no effect, because a token that was set through the \
                 API is stored (acl.enable_token_persistence): replace it with lictor acl set-agent-token"
            );
        }
        self.call(Request::Redefine(Box::new(plan.core.local.definitions.clone()))).await?;
        let has_new_token = default_token() != token_before;
        self.call(Request::SetLogLevel(plan.core.settings.log_level.clone())).await?;
        self.log.set_level(plan.log_level);
        self.apply_to_listeners(&plan);
        let lacks_tls = self.running.certificates.needs_restart_for(&plan);
        self.running.debug_config.reload(&plan.given.0, if lacks_tls { &self.plan.tls } else { &plan.tls });
        self.watches.set(plan.given.0.watches.as_deref().unwrap_or_default(), has_new_token);
        self.running.metrics.reload(plan.telemetry);
        self.changes = ChangeDetector::new(plan.sources);
        let mut need_restart = self.plan.given.0.changed(&plan.given.0);
        need_restart.extend(lacks_tls.then(|| "tls (it was off when the agent started)".to_owned()));
        if !need_restart.is_empty() {
            warn!("agent: these settings change only with a restart: {}", need_restart.join(", "));
        }
        info!("agent: configuration reloaded, the log level is {}", plan.core.settings.log_level);
        Ok(need_restart)
    }

    /// Applies the DNS settings and the connection limits.
    fn apply_to_listeners(&self, plan: &Plan) {
        let (started, mut options) = (&self.plan.dns.options.names, plan.dns.options.clone());
        // These settings need a restart.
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
