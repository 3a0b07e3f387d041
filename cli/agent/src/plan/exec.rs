//! Builds the configuration of remote execution.

use lictor_core::api::exec::Commands;
use lictor_core::config::Exec;

use crate::settings::PartialConfig;

/// Builds the configuration. Fails if a named command is invalid, even if remote execution is disabled.
pub(super) fn config(config: &PartialConfig) -> Result<Exec, String> {
    let mut commands = Commands::default();
    commands.defined = config.exec_commands.clone().unwrap_or_default();
    commands.only_named = config.exec_only_named_commands()?;
    commands.check().map_err(|why| format!("exec.commands: {why}"))?;
    Ok(Exec { enabled: config.has_remote_exec(), commands, ..Exec::default() })
}
