//! Builds the initial autopilot settings of a new cluster. Autopilot is the leader's monitor of server health.

use lictor_core::api::operator::Autopilot;

use crate::settings::PartialConfig;

/// Returns the initial autopilot settings, or `None` if the configuration sets none of them.
pub(crate) fn settings(config: &PartialConfig) -> Result<Option<Autopilot>, String> {
    let is_given = config.cleanup_dead_servers.is_some()
        || config.last_contact_threshold.is_some()
        || config.max_trailing_logs.is_some()
        || config.server_stabilization_time.is_some();
    let settings = Autopilot {
        cleanup_dead_servers: config.cleanup_dead_servers()?,
        last_contact_threshold: config.last_contact_threshold()?,
        max_trailing_logs: config.max_trailing_logs()?.into(),
        server_stabilization_time: config.server_stabilization_time()?,
        ..Autopilot::default()
    };
    Ok(is_given.then_some(settings))
}
