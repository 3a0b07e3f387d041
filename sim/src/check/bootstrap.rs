//! Checks a cluster that starts from a snapshot:
//!
//! - No server has a log that starts with another state.
//! - No read shows an empty store, or an index from before the snapshot.
//! - No bootstrap file remains, because it could bring the snapshot back after a wipe.

use lictor_core::api::{Request, kv};
use lictor_core::id::{CallId, Index};
use lictor_core::recovery::bootstrap;
use lictor_core::time::Duration;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::history::entries_of;
use crate::world::kernel::{Answer, OpenCall, World};

/// A key that every snapshot for a bootstrap contains.
pub(crate) const SAVED_KEY: &[u8] = b"saved";

/// The checker of a bootstrap from a snapshot.
#[derive(Debug)]
pub(crate) struct Bootstrap;

/// Returns the index that clients see for the log's first entry.
fn first_index(world: &World) -> Index {
    world.record.initial_state.as_ref().map_or(Index(0), lictor_model::State::index)
}

impl Checker for Bootstrap {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else { return Ok(()) };
        require!(
            agent.raft_status().last.index == Index(0) || agent.store().restored_at() >= first_index(world),
            "bootstrap/log-starts-with-snapshot",
            [Host(host), Snapshot],
            "{} has a log, but not the state of the operator's snapshot",
            name(host)
        );
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let request = &call.call.request;
        let reads_store =
            matches!(request, Request::Kv(_) | Request::Catalog(_) | Request::Health(_) | Request::Session(_));
        let Answer::Reply(Ok(response)) = answer else { return Ok(()) };
        if !reads_store || call.call.datacenter.is_some() {
            return Ok(());
        }
        let Some(meta) = response.clone().meta_mut().copied() else { return Ok(()) };
        require!(
            meta.index >= first_index(world),
            "bootstrap/index-continues",
            [Host(call.host)],
            "a read returned the index {}, but the cluster started at {}",
            meta.index,
            first_index(world)
        );
        if matches!(request, Request::Kv(kv::Request::Get { key, .. }) if key == SAVED_KEY) {
            let was_deleted = world.record.model.versions(SAVED_KEY).iter().any(|version| version.row.is_none());
            require!(
                was_deleted || entries_of(response).is_some_and(|entries| !entries.is_empty()),
                "bootstrap/never-empty",
                [Host(call.host)],
                "a read did not find a key of the operator's snapshot"
            );
        }
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for (host, server) in world.servers().filter(|(host, _)| world.is_wanted(*host)) {
            require!(
                !server.disk.list().iter().any(|file| file.starts_with(bootstrap::FILE)),
                "bootstrap/file-deleted",
                [Host(host), Disk],
                "{} still has its bootstrap file",
                name(host)
            );
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time()
    }
}
