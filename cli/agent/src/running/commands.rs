//! Connects the HTTP server to the agent's current settings for running commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lictor_core::config::ApiScripts;
use lictor_core::registrations::{CommandPolicy, ScriptDefault};
use lictor_http::Hooks;
use lictor_runtime::{Handle, Runtime};

use crate::plan::Plan;

/// The source of the agent's [`CommandPolicy`]. Clones share their state.
#[derive(Clone)]
pub(crate) struct Commands {
    agent: Handle,
    scripts: ScriptDefault,
    /// Whether `disable_remote_exec` is not set to false, so that only development mode can enable remote execution.
    is_exec_implied: Arc<AtomicBool>,
}

impl Commands {
    pub(super) fn new(runtime: &Runtime, plan: &Plan) -> Self {
        let is_exec_implied = Arc::default();
        let commands = Self { agent: runtime.handle(), scripts: runtime.script_default(), is_exec_implied };
        commands.follow(plan);
        commands
    }

    /// Applies the settings that the engine does not know.
    pub(crate) fn follow(&self, plan: &Plan) {
        self.is_exec_implied.store(plan.given.0.disable_remote_exec != Some(false), Ordering::Relaxed);
    }

    pub(super) fn policy(&self) -> CommandPolicy {
        CommandPolicy::new(self.scripts, self.agent.view().config(), self.is_exec_implied.load(Ordering::Relaxed))
    }

    /// Makes the HTTP server follow the engine's current settings, so that a reload changes both at once.
    pub(super) fn with_hooks(&self, hooks: Hooks) -> Hooks {
        let for_exec = self.agent.clone();
        let for_scripts = self.agent.clone();
        let commands = self.clone();
        hooks
            .on_remote_exec(move || for_exec.view().config().exec.enabled)
            .on_remote_scripts(move || {
                let view = for_scripts.view();
                view.config().local.api_scripts == ApiScripts::Allowed || view.config().acl.guards_checks()
            })
            .on_command_policy(move || commands.policy())
    }
}
