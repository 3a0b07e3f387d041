//! Simulates an operator who deregisters the nodes of replaced machines after the faults.
//!
//! A leader that has never met such a machine waits for up to three minutes before it removes the node. A short run would
//! spend most of its processor time on that wait.

use std::collections::BTreeSet;

use lictor_core::api::catalog::{Deregistration, Request};
use lictor_core::time::Duration;

use super::{HostChange, Kind, Workload};
use crate::world::kernel::{Ask, CheckOutcome, World};

pub(crate) const KIND: Kind =
    Kind { key: "cleanup", draw: |_, _| serde_json::json!({}), build: |_, _| Ok(Box::new(Cleanup::default())) };

/// The interval at which the operator looks at the catalog.
const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Cleanup {
    /// The names of all agents that have run.
    names: BTreeSet<String>,
}

impl Workload for Cleanup {
    fn name(&self) -> &'static str {
        KIND.key
    }

    fn handle_host(&mut self, world: &mut World, host: usize, _: HostChange) -> CheckOutcome {
        self.names.insert(world.hosts[host].config.name.clone());
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        world.set_timer(INTERVAL, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        world.set_timer(INTERVAL, 0);
        let Some(leader) = world.leader() else { return Ok(()) };
        for node in &self.names {
            let is_gone = world.hosts.iter().all(|host| host.config.name != *node || host.left_for_good);
            // The leader itself must handle the members that its gossip knows.
            let is_unknown = world.agent(leader).is_some_and(|agent| agent.gossip().member(node).is_none());
            if is_gone && is_unknown && world.record.model.latest().node(node).is_some() {
                let what = Deregistration { node: node.clone(), ..Deregistration::default() };
                world.ask(leader, Ask::new(Request::Deregister(what)).within(INTERVAL));
            }
        }
        Ok(())
    }
}
