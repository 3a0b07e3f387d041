//! The states of the model that a read may have observed.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::{Consistency, Request, Response};
use lictor_core::id::Index;
use lictor_core::time::Instant;
use lictor_model::State;

use super::{CheckOutcome, Checker};
use crate::world::kernel::{OpenCall, World};

/// The history of each datacenter, which the checkers of all datacenters share.
type Histories = BTreeMap<String, History>;

#[derive(Default)]
struct History {
    /// The state after each committed entry.
    states: Vec<Arc<State>>,
    /// Each change of the datacenter's progress, with its time.
    progress: Vec<(Instant, Progress)>,
}

/// How far a datacenter has advanced. As a checker, this records the history from which windows are taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    committed: Index,
    /// The oldest index from which a running server could serve a stale read.
    slowest: Index,
    /// The highest index that a client has observed.
    observed: Index,
    may_miss_primary: bool,
}

impl Checker for Progress {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.handle_outputs(world, host)
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let model = &world.record.model;
        let published = world.servers().filter_map(|(_, host)| {
            let applied = host.agent.as_ref()?.store().index();
            Some(host.view.as_ref().map_or(applied, |view| view.index().min(applied)))
        });
        let progress = Self {
            committed: model.applied(),
            slowest: published.min().unwrap_or(self.slowest),
            observed: world.record.reads.highest(),
            may_miss_primary: world.may_miss_primary_since(world.now()),
        };
        if progress != *self {
            let mut histories = world.record.shared.lock::<Histories>();
            let history = histories.entry(world.hosts[host].config.datacenter.clone()).or_default();
            history.states.pop();
            history.states.extend(model.states(self.committed, progress.committed).cloned());
            history.progress.push((world.now(), progress));
            *self = progress;
        }
        Ok(())
    }
}

impl History {
    /// Returns the progress just before `since`, followed by all later changes.
    fn progress_since(&self, since: Instant) -> impl Iterator<Item = Progress> {
        let (before, after) = self.progress.split_at(self.progress.partition_point(|(at, _)| *at < since));
        let first = before.last().map_or_default(|(_, progress)| *progress);
        std::iter::once(first).chain(after.iter().map(|(_, progress)| *progress))
    }
}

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

    /// Returns whether `acl.down_policy` may have hidden a change from a waiting read, because a fault kept a secondary
    /// datacenter from resolving the read's token.
    pub(crate) fn may_hide(&self) -> bool {
        self.world.may_miss_primary_since(self.since) || self.has_been(|it| it.may_miss_primary)
    }

    /// Returns whether a condition has held during the window, in the read's datacenter or the local one.
    fn has_been(&self, holds: fn(Progress) -> bool) -> bool {
        let histories = self.world.record.shared.lock::<Histories>();
        let both = [self.datacenter, self.world.hosts[0].config.datacenter.as_str()];
        both.iter().filter_map(|name| histories.get(*name)).any(|history| history.progress_since(self.since).any(holds))
    }

    /// Returns the states in the window, newest first. There is at least one.
    pub(crate) fn states(&self) -> Vec<Arc<State>> {
        let histories = self.world.record.shared.lock::<Histories>();
        let Some(history) = histories.get(self.datacenter) else { return vec![Arc::default()] };
        let floor = |it: Progress| if self.is_stale { it.slowest } else { it.slowest.max(it.observed) };
        let low = history.progress_since(self.since).map(floor).min().unwrap_or_default();
        let first = history.states.partition_point(|state| state.applied <= low).saturating_sub(1);
        history.states[first..].iter().rev().cloned().collect()
    }

    /// Returns the datacenter's state at an index that a client has seen.
    pub(crate) fn state_at(&self, index: Index) -> Arc<State> {
        if self.is_local() {
            return Arc::clone(self.world.record.model.at(self.world.record.model.log_index(index)));
        }
        let all = Self { since: Instant::ZERO, is_stale: true, ..*self }.states();
        all.into_iter().find(|state| state.visible_index() <= index).unwrap_or_default()
    }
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
