//! The states of the model that a read may have observed.

use std::sync::Arc;

use lictor_core::api::{Consistency, Request, Response};
use lictor_core::id::Index;
use lictor_core::time::Instant;
use lictor_model::State;

use super::store_history::StoreHistory;
use crate::kernel::{OpenCall, World};

/// The datacenter and the time span of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window<'a> {
    pub(crate) world: &'a World,
    pub(crate) datacenter: &'a str,
    pub(crate) since: Instant,
    pub(crate) is_stale: bool,
}

impl<'a> Window<'a> {
    /// Returns the window of a call. A cached result may be arbitrarily old.
    pub(crate) fn of(world: &'a World, call: &'a OpenCall) -> Self {
        let request = &call.call.request;
        Self {
            world,
            datacenter: call.call.datacenter.as_deref().unwrap_or(&world.hosts[call.host].config.datacenter),
            since: if matches!(request, Request::Cached(_)) { Instant::ZERO } else { call.invoked },
            is_stale: request.read_options().is_none_or(|read| read.consistency == Consistency::Stale),
        }
    }

    /// Returns the window of a stale read in the local datacenter.
    pub(crate) fn local(world: &'a World, since: Instant) -> Self {
        Self { world, datacenter: &world.hosts[0].config.datacenter, since, is_stale: true }
    }

    /// Returns whether the read stays in the local datacenter.
    pub(crate) fn is_local(&self) -> bool {
        self.datacenter == self.world.hosts[0].config.datacenter
    }

    /// Returns whether the read's token must be resolved in another datacenter. If that fails, `acl.down_policy`
    /// applies, and may hide all rows.
    pub(crate) fn may_hide(&self) -> bool {
        let primary = self.world.hosts[0].config.acl.datacenter.as_deref();
        primary.is_some_and(|primary| primary != self.datacenter || !self.is_local())
    }

    /// Returns the states in the window, newest first.
    pub(crate) fn states(&self) -> Vec<Arc<State>> {
        StoreHistory::states(self.world, self.datacenter, self.since, self.is_stale)
    }

    /// Returns the datacenter's state at an index that a client has seen.
    pub(crate) fn state_at(&self, index: Index) -> Arc<State> {
        if self.is_local() {
            return Arc::clone(self.world.record.model.at(log_index(self.world, index)));
        }
        let all = Self { since: Instant::ZERO, is_stale: true, ..*self }.states();
        all.into_iter().find(|state| state.visible_index() <= index).unwrap_or_default()
    }
}

/// Returns the last committed entry that an index from a response covers.
pub(crate) fn log_index(world: &World, index: Index) -> Index {
    let model = &world.record.model;
    model.log_index(index).min(model.applied())
}

/// Returns whether a call's token may read everything. The access control checker judges the other calls.
pub(crate) fn sees_everything(world: &World, call: &OpenCall) -> bool {
    let acl = &world.hosts[call.host].config.acl;
    !call.is_hostile && (!acl.is_on() || call.call.token.is_some() && call.call.token == acl.master_token)
}

/// Strips the wrappers that a cache and `?max_stale` add to a response.
pub(crate) fn unwrapped(response: &Response) -> &Response {
    match response {
        Response::Cached(answer) => unwrapped(&answer.response),
        Response::Refetched(inner) => unwrapped(inner),
        other => other,
    }
}
