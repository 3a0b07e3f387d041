//! Checks that an acknowledged update of a service from a configuration file survives reloads and restarts, for as long
//! as the service exists. The workload `administrator` never changes the definition of such a service.

use std::collections::BTreeSet;

use lictor_core::api::{Request, agent};
use lictor_core::id::CallId;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, OpenCall, World};

/// The metadata key that the covered updates set.
pub(crate) const UPDATED: &str = "updated";

/// The checker of updates to services from configuration files.
#[derive(Debug, Default)]
pub(crate) struct FileUpdates {
    /// The host and the ID of each service with an acknowledged update.
    updated: BTreeSet<(usize, String)>,
}

/// Returns whether a service has the update, or `None` if the host has no such service.
fn has_update(world: &World, host: usize, id: &str) -> Option<bool> {
    Some(world.agent(host)?.local().service(id)?.meta.contains_key(UPDATED))
}

impl FileUpdates {
    fn check(&mut self, world: &World, host: usize) -> CheckOutcome {
        if world.agent(host).is_none() {
            return Ok(());
        }
        self.updated.retain(|(at, id)| *at != host || has_update(world, host, id).is_some());
        for (_, id) in self.updated.iter().filter(|(at, _)| *at == host) {
            require!(
                has_update(world, host, id) == Some(true),
                "registration/file-update-persists",
                [Host(host), Subject::name(id)],
                "{} has lost the update of the service {id}, although its definition is unchanged",
                name(host)
            );
        }
        Ok(())
    }
}

impl Checker for FileUpdates {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if world.hosts[host].started_empty == Some(world.now()) {
            self.updated.retain(|(at, _)| *at != host);
        }
        self.check(world, host)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.check(world, host)
    }

    /// Forgets the services that a reload removes, because another reload may define them again within the same step.
    fn handle_request(&mut self, _: &mut World, host: usize, request: &Request) -> CheckOutcome {
        if let Request::Agent(agent::Request::Redefine(files)) = request {
            self.updated.retain(|(at, id)| *at != host || files.services.iter().any(|service| service.id == *id));
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        // A reload may have removed the service while the update was being stored.
        if let (Request::Agent(agent::Request::UpdateService(update)), Answer::Reply(Ok(_))) =
            (&call.call.request, answer)
            && update.set_meta.contains_key(UPDATED)
            && has_update(world, call.host, &update.id) == Some(true)
        {
            self.updated.insert((call.host, update.id.clone()));
        }
        Ok(())
    }
}
