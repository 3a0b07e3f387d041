//! The condition that tests wait for before they use an agent.

use lictor_core::api::{Call, Response, status};
use lictor_runtime::Handle;

/// Returns whether the agent knows a leader and the catalog lists its node. The agent can then serve writes, including
/// sessions on its own node.
pub(crate) async fn is_registered(agent: &Handle) -> bool {
    let leader = agent.call(Call::new(status::Request::Leader)).await;
    let view = agent.view();
    let is_listed = if view.config().server {
        view.store().node(&view.config().settings.node_name).is_some()
    } else {
        agent.statistics().await.is_some_and(|statistics| statistics.is_in_sync)
    };
    matches!(leader, Ok(Response::Leader(Some(_)))) && is_listed
}
