//! The readiness check that `-ready-file` and embedded agents wait for.

use lictor_core::api::{Call, Response, status};
use lictor_runtime::Handle;

/// Returns whether the agent knows a leader and the catalog lists the agent's node. If so, the agent can serve writes,
/// and clients can create sessions on its node.
pub(crate) async fn is_registered(agent: &Handle) -> bool {
    let leader = agent.call(Call::new(status::Request::Leader)).await.reply;
    let view = agent.view();
    let is_listed = if view.config().server {
        view.store().node(&view.config().settings.node_name).is_some()
    } else {
        agent.statistics().await.is_some_and(|statistics| statistics.is_in_sync)
    };
    matches!(leader, Ok(Response::Leader(Some(_)))) && is_listed
}
