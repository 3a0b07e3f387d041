//! Checks stale blocking queries of every kind for missed wake-ups. A server must answer such a query as soon as it
//! applies a change to the query's result, or begins to drain.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::catalog::Node;
use lictor_core::api::{Consistency, Read, Reply, Request, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::time::{Duration, Instant};
use lictor_model::State;

use super::window::{Window, sees_everything};
use super::{CheckOutcome, Checker};
use crate::world::event_log::name;
use crate::world::kernel::{OpenCall, World};
use crate::world::tally::{self, exempts};
use crate::{require, violation};

/// The maximum delay before a blocking query wakes after its result changes. Only cached queries and queries that need
/// token resolution are allowed this delay. Server pauses do not count toward it.
const WAKE_WITHIN: Duration = Duration::from_secs(3);

/// The cap on the time between two steps of a host, when that time is counted toward `WAKE_WITHIN`. A longer gap may
/// mean that the host was paused.
const LONGEST_GAP: Duration = Duration::from_millis(200);

/// The time of a server's last step, and how long the server has run since a blocked query's result changed.
#[derive(Debug, Default)]
pub(super) struct Overdue(Option<(Instant, Duration)>);

impl Overdue {
    /// Records whether the result now differs from the one that the client has.
    pub(super) fn set(&mut self, now: Instant, has_changed: bool) {
        self.0 = self.0.or(Some((now, Duration::ZERO))).filter(|_| has_changed);
    }

    /// Counts a step of the server, and returns whether the query should have woken by now.
    pub(super) fn is_late(&mut self, now: Instant, may_wait: bool) -> bool {
        let Some((last, overdue)) = &mut self.0 else { return false };
        *overdue += now.since(*last).min(LONGEST_GAP);
        *last = now;
        !may_wait || *overdue >= WAKE_WITHIN
    }
}

/// Returns the state of the server that received `call`, if that server can serve the call without another server.
pub(super) fn own_state<'a>(world: &'a World, call: &OpenCall) -> Option<&'a State> {
    let host = &world.hosts[call.host];
    let agent =
        host.agent.as_ref().filter(|it| host.config.server && host.leaving.is_none() && it.raft().has_state())?;
    let state: &State = world.record.model.at(agent.store().index());
    let has_token = call.call.token.as_ref().is_some_and(|secret| state.acl.token(secret).is_some());
    (has_token || !host.config.acl.is_on()).then_some(state)
}

/// A checker for stale blocking queries on servers.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    blocked: BTreeMap<CallId, Blocked>,
}

/// A query that is currently blocked.
#[derive(Debug)]
struct Blocked {
    /// The result that the query would have returned when it began to block.
    shown: Reply,
    /// The server's applied index at the last comparison.
    compared: Index,
    overdue: Overdue,
}

/// Evaluates a request on the model. Returns the index of the result's last change, together with the result.
fn shown(state: &State, request: &Request) -> Option<(Index, Reply)> {
    let mut answer = state.read(request)?;
    // A node's modify index changes when its checks change, but such a change wakes only the queries that read those
    // checks.
    let forget = |node: &mut Arc<Node>| Arc::make_mut(node).modify_index = Index(0);
    match &mut answer.reply {
        Ok(Response::Nodes(Read { value: found, .. })) => found.iter_mut().for_each(forget),
        Ok(Response::NodeServices(Read { value: Some(found), .. })) => forget(&mut found.node),
        Ok(Response::Instances(Read { value: found, .. })) => {
            found.iter_mut().for_each(|instance| forget(&mut instance.node));
        }
        // The HTTP API does not show the agent to which a session is bound.
        Ok(Response::Sessions(Read { value: found, .. })) => {
            for session in found {
                Arc::make_mut(session).agent = None;
            }
        }
        // This index advances with every log entry.
        Ok(Response::KvPage(Read { value: page, .. })) => page.store_index = Index(0),
        _ => {}
    }
    Some((answer.changed, answer.reply))
}

impl Checker for Wakes {
    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        let request = &call.call.request;
        let Some(read) = request.read_options() else { return Ok(()) };
        let blocks = read.index > Index(0) && read.consistency == Consistency::Stale;
        // The filter checker covers these.
        let is_list = matches!(request, Request::Refined(_) | Request::Health(_));
        if !blocks || is_list || call.remote.is_some() || !sees_everything(world, call) {
            return Ok(());
        }
        // A lagging server's result may be older than the one that the client already has.
        let Some(state) = own_state(world, call).filter(|state| state.visible_index() >= read.index) else {
            return Ok(());
        };
        if let Some((_, shown)) = shown(state, request).filter(|(changed, _)| *changed <= read.index) {
            self.blocked.insert(id, Blocked { shown, compared: state.applied, overdue: Overdue::default() });
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if self.blocked.is_empty() || world.has_queued_reads(host) {
            return Ok(());
        }
        if world.is_draining(host) {
            tally::checked("drain/queries-return");
        }
        let mut released = Vec::new();
        self.blocked.retain(|id, _| world.open_call(*id).is_some());
        for (id, blocked) in &mut self.blocked {
            let Some(call) = world.open_call(*id).filter(|call| call.host == host) else { continue };
            let Some(state) = own_state(world, call) else {
                exempts("watch/no-missed-wake-up", true);
                released.push(*id);
                continue;
            };
            let request = &call.call.request;
            // With ACLs, the query may still be waiting for its token.
            if world.is_draining(host) && !world.hosts[host].config.acl.is_on() {
                return Err(violation!(
                    "drain/queries-return",
                    [Host(host), Call(*id)],
                    "{request:?} is still blocked on {}, although that agent is draining",
                    name(host)
                ));
            }
            if std::mem::replace(&mut blocked.compared, state.applied) != state.applied {
                blocked.overdue.set(world.now(), shown(state, request).is_some_and(|(_, now)| now != blocked.shown));
            }
            let is_late = blocked.overdue.is_late(world.now(), world.hosts[host].config.acl.is_on());
            if exempts("watch/no-missed-wake-up", is_late && Window::of(world, call).may_hide()) {
                released.push(*id);
                continue;
            }
            require!(
                !is_late,
                "watch/no-missed-wake-up",
                [Host(host), Applied(state.applied)],
                "missed wake-up: {request:?} is still blocked on {}, although its result has changed by index {}",
                name(host),
                state.visible_index()
            );
        }
        self.blocked.retain(|id, _| !released.contains(id));
        Ok(())
    }
}
