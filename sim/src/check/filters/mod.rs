//! Checks the catalog and health lists that are filtered, cached, blocking, or bounded by `?max_stale`.
//!
//! | rule | guarantee |
//! |---|---|
//! | `filter/exact-result` | A result, cached or not, is the model's result at the index in `X-Consul-Index`. |
//! | `filter/read-is-current` | A read that the leader answers reflects every write that was acknowledged before it began. |
//! | `filter/sorted-by-distance` | `?near` sorts a filtered read by coordinates that existed during the call. |
//! | `filter/max-stale` | The server that answers has heard from the leader within `?max_stale`. |
//! | `filter/no-missed-wake-up` | A stale or cached query does not stay blocked on a server whose result has changed. |
//! | `filter/no-hidden-wake-up` | A stale query that blocked on a server at a current index ignores changes that its filter hides. |
//! | `api/no-spurious-wake-up` | A query that returns before its wait time has a higher index than the client sent. |

pub(crate) mod copies;
pub(crate) mod rows;

use std::collections::BTreeMap;

use lictor_core::api::{ReadMeta, Request, Response, catalog, health};
use lictor_core::id::{CallId, Index};
use lictor_core::time::Duration;
use lictor_model::State;

use super::wakes::{Overdue, own_state};
use super::window::{Window, sees_everything, unwrapped};
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::oracle::session::DRIFT_PERCENT;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;
use rows::{Row, instances_for, normalized, result, rows_of};

/// The time that a secondary datacenter may need to resolve a token. A query blocks only afterwards, so until then any
/// change makes its index outdated.
const TOKEN_LOOKUP: Duration = Duration::from_millis(1_200);

/// The checker, with the queries that are blocked on a server's own store.
#[derive(Debug, Default)]
pub(crate) struct Filters {
    blocked: BTreeMap<CallId, Blocked>,
}

#[derive(Debug)]
struct Blocked {
    /// The index that the client sent.
    index: Index,
    /// The result at `index`.
    known: Option<Vec<Row>>,
    /// Whether the data had not changed since `index` when the query blocked. `None` until the server has processed
    /// the query.
    was_current: Option<bool>,
    /// The server's applied index at the last comparison.
    compared: Index,
    overdue: Overdue,
}

/// Returns whether `response` is the result of `request` in `state`.
pub(crate) fn is_result(state: &State, request: &Request, response: &Response) -> bool {
    let shown = rows_of(unwrapped(response)).map(|(rows, _)| normalized(rows));
    result(state, request).is_none_or(|rows| Some(normalized(rows)) == shown)
}

fn is_judged(world: &World, call: &OpenCall) -> bool {
    matches!(call.call.request.unwrapped(), Request::Catalog(_) | Request::Health(_)) && sees_everything(world, call)
}

fn max_stale(request: &Request) -> Option<Duration> {
    if let Request::Refined(refined) = request { refined.max_stale() } else { None }
}

/// Returns whether a request names a node from which to sort by distance.
fn is_sorted(request: &Request) -> bool {
    let (Request::Catalog(catalog::Request::Nodes { filter, .. } | catalog::Request::Service { filter, .. })
    | Request::Health(
        health::Request::Checks { filter, .. }
        | health::Request::Service { filter, .. }
        | health::Request::State { filter, .. },
    )) = request.unwrapped()
    else {
        return false;
    };
    filter.near.as_ref().is_some_and(|near| near != catalog::THIS_AGENT)
}

/// Returns whether the data that `call` reads on its server is unchanged since `index`. The call's filter is ignored.
fn is_current(world: &World, call: &OpenCall, index: Index) -> bool {
    own_state(world, call).is_some_and(|state| {
        let request = &call.call.request;
        let found = instances_for(state, request).or_else(|| state.read(request.unwrapped()));
        let is_unchanged = found.is_some_and(|found| found.changed <= index);
        state.visible_index() >= index && is_unchanged
    })
}

fn check_result(
    window: Window<'_>,
    request: &Request,
    response: &Response,
    rows: &[Row],
    meta: ReadMeta,
) -> CheckOutcome {
    let state = window.state_at(meta.index);
    require!(
        is_result(&state, request, response),
        "filter/exact-result",
        [],
        "the result is not that of its index {}\n    result:   {rows:?}\n    expected: {:?}",
        meta.index,
        result(&state, request).unwrap_or_default()
    );
    if !matches!(request, Request::Refined(_)) {
        return Ok(());
    }
    let window = Window { is_stale: window.is_stale && !matches!(response, Response::Refetched(_)), ..window };
    require!(
        window.states().iter().any(|state| is_result(state, request, response)),
        "filter/read-is-current",
        [],
        "the result at index {} was outdated before the read began",
        meta.index
    );
    if is_sorted(request) {
        let has_order = |expected: Vec<Row>| expected.iter().map(Row::node_name).eq(rows.iter().map(Row::node_name));
        require!(
            window.states().iter().any(|state| result(state, request).is_none_or(has_order)),
            "filter/sorted-by-distance",
            [],
            "the nodes are not in the order of their distances: {:?}",
            rows.iter().map(Row::node_name).collect::<Vec<_>>()
        );
    }
    require!(
        max_stale(request).is_none_or(|bound| meta.last_contact <= bound),
        "filter/max-stale",
        [],
        "the server had not heard from the leader for {:?}, which exceeds `max_stale`",
        meta.last_contact
    );
    Ok(())
}

/// Checks that a blocking query had a reason to return. The documentation lets cached queries wake early.
fn check_wake(world: &World, call: &OpenCall, index: Index, was_current: bool) -> CheckOutcome {
    let request = &call.call.request;
    let Some(read) = request.read_options().filter(|read| read.index > Index(0)) else { return Ok(()) };
    let took = world.now().since(call.invoked);
    let has_waited = call.is_drained || read.wait.is_none_or(|wait| took >= wait * (100 - DRIFT_PERCENT) / 100);
    if has_waited || max_stale(request).is_some() {
        return Ok(());
    }
    // A query returns when its agent leaves, and when the down policy changes its permissions.
    let is_interrupted =
        |rule| exempts(rule, world.hosts[call.host].leaving.is_some() || Window::of(world, call).may_hide());
    require!(
        index > read.index || is_interrupted("api/no-spurious-wake-up"),
        "api/no-spurious-wake-up",
        [],
        "spurious wake-up: the query returned after {took:?} with index {index}, which is not greater than the requested index"
    );
    let model = &world.record.model;
    let from = model.log_index(read.index);
    if was_current && matches!(request, Request::Refined(_)) {
        let Some(known) = result(model.at(from), request) else { return Ok(()) };
        require!(
            model.restored_in(from, model.applied())
                || model.states(from, model.applied()).rev().any(|it| result(it, request).as_ref() != Some(&known))
                || is_interrupted("filter/no-hidden-wake-up")
                || exempts("filter/no-hidden-wake-up", world.plan.is_secondary() && took < TOKEN_LOOKUP),
            "filter/no-hidden-wake-up",
            [],
            "the query returned early, after {took:?}, although its filtered result had not changed"
        );
    }
    Ok(())
}

impl Checker for Filters {
    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        let request = &call.call.request;
        let index = request.unwrapped().read_options().map_or(Index(0), |read| read.index);
        let window = Window::of(world, call);
        let stays = window.is_stale && window.is_local() && max_stale(request).is_none();
        let exists = index > Index(0) && index <= world.record.model.latest().visible_index();
        if exists && stays && is_judged(world, call) && own_state(world, call).is_some() {
            // The step that handles the call may also apply entries, so the index must be current both before and after
            // that step.
            let was_current = (!is_current(world, call, index)).then_some(false);
            let known = result(&window.state_at(index), request).map(normalized);
            self.blocked.retain(|id, _| world.open_call(*id).is_some());
            self.blocked
                .insert(id, Blocked { index, known, was_current, compared: Index(0), overdue: Overdue::default() });
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let blocked = self.blocked.remove(&id);
        let Answer::Reply(Ok(response)) = answer else { return Ok(()) };
        let request = &call.call.request;
        let is_plain = !matches!(request, Request::Refined(_))
            && request.read_options().is_some_and(|read| read.index == Index(0));
        if is_plain || !is_judged(world, call) {
            return Ok(());
        }
        let Some((rows, meta)) = rows_of(unwrapped(response)) else { return Ok(()) };
        let window = Window::of(world, call);
        check_result(window, request, response, &rows, meta)?;
        check_wake(world, call, meta.index, blocked.is_some_and(|blocked| blocked.was_current == Some(true)))
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if self.blocked.is_empty() || world.has_queued_reads(host) {
            return Ok(());
        }
        let now = world.now();
        let mut released = Vec::new();
        for (id, blocked) in &mut self.blocked {
            let Some(call) = world.open_call(*id).filter(|call| call.host == host) else { continue };
            let Some(state) = own_state(world, call) else {
                exempts("filter/no-missed-wake-up", true);
                released.push(*id);
                continue;
            };
            let request = &call.call.request;
            blocked.was_current.get_or_insert_with(|| is_current(world, call, blocked.index));
            if std::mem::replace(&mut blocked.compared, state.applied) != state.applied {
                let has_changed = state.visible_index() > blocked.index
                    && result(state, request).map(normalized).is_some_and(|rows| Some(rows) != blocked.known);
                blocked.overdue.set(now, has_changed);
            }
            let may_wait = matches!(request, Request::Cached(_)) || world.hosts[host].config.acl.is_on();
            let is_late = blocked.overdue.is_late(now, may_wait);
            if exempts("filter/no-missed-wake-up", is_late && Window::of(world, call).may_hide()) {
                released.push(*id);
                continue;
            }
            require!(
                !is_late,
                "filter/no-missed-wake-up",
                [Host(host), Call(*id), Applied(state.applied)],
                "missed wake-up: {request:?} is still blocked on {}, although its result has changed by index {}",
                name(host),
                state.visible_index()
            );
        }
        self.blocked.retain(|id, _| !released.contains(id));
        Ok(())
    }
}
