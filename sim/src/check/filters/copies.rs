//! Checks the reads of services and checks that a client agent can answer from its copies, and its lists of services.
//! The other checkers treat these like any read, but judge only some tokens, and see only the wake-ups on servers.
//!
//! | rule | guarantee |
//! |---|---|
//! | `copies/read-is-current` | The result is what the token could read on a server at one moment during the call. |
//! | `copies/wakes-in-time` | Without faults, a blocking query returns soon after its result has changed on all servers. |

use lictor_core::acl::Access;
use lictor_core::api::{Request, catalog, health};
use lictor_core::config::DefaultPolicy;
use lictor_core::id::{CallId, Index};
use lictor_core::time::{Duration, Instant};
use lictor_model::State;
use lictor_model::acl::Tables;

use super::rows::{Row, normalized, result, rows_of};
use crate::check::window::{Window, sees_everything, unwrapped};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The time within which a change on all servers reaches a blocked query.
const WAKE_WITHIN: Duration = Duration::from_secs(2);

/// The checker of the reads at client agents.
#[derive(Debug)]
pub(crate) struct Copies;

/// Returns the rows of `state` that a call's token may read by the rules in `acl`, or `None` if the token does not exist.
fn readable(world: &World, call: &OpenCall, state: &State, acl: &Tables) -> Option<Vec<Row>> {
    let mut rows = normalized(result(state, &call.call.request)?);
    let config = &world.hosts[call.host].config;
    if !sees_everything(world, call) {
        let default = if config.acl.by_default == DefaultPolicy::Deny { Access::Deny } else { Access::Write };
        let rights = acl.rights(call.call.token.as_ref()?, &config.datacenter, default)?.enforcing(config.acl.enforced);
        rows.retain(|row| {
            let may_read_node = row.node_name().is_empty() || rights.allows("node", row.node_name(), Access::Read);
            may_read_node && rights.allows("service", row.service_name(), Access::Read)
        });
    }
    Some(rows)
}

/// Returns whether the rules apply to a request. A filtered list of services depends on nodes that its rows do not name.
fn is_judged(request: &Request) -> bool {
    match request.unwrapped() {
        Request::Health(health::Request::Service { .. } | health::Request::State { .. })
        | Request::Catalog(catalog::Request::Service { .. }) => true,
        Request::Catalog(catalog::Request::Services { node_meta, .. }) => {
            node_meta.is_empty() && matches!(request, Request::Catalog(_))
        }
        _ => false,
    }
}

impl Checker for Copies {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let request = &call.call.request;
        if !is_judged(request) {
            return Ok(());
        }
        let (Answer::Reply(Ok(response)), Some(read)) = (answer, request.read_options()) else { return Ok(()) };
        let (host, window) = (&world.hosts[call.host], Window::of(world, call));
        // Only the primary datacenter has the tokens and the catalog in one log.
        let knows_token = host.config.acl.is_on()
            && world.is_primary()
            && window.is_local()
            && call.call.token.as_ref().is_some_and(|token| !token.is_empty());
        if host.config.server || call.remote.is_some() || !knows_token && !sees_everything(world, call) {
            return Ok(());
        }
        let states = window.states();
        let is_incomplete = states.iter().any(|state| state.is_incomplete);
        if exempts("copies/read-is-current", is_incomplete) || result(&states[0], request).is_none() {
            return Ok(());
        }
        let state_filter = match request.unwrapped() {
            Request::Health(health::Request::State { filter, .. }) => Some(filter),
            _ => None,
        };
        let is_sorted_by_node = state_filter.is_some_and(|filter| filter.near.is_none());
        let shown =
            rows_of(unwrapped(response)).map(|(rows, _)| if is_sorted_by_node { rows } else { normalized(rows) });
        let expected = |state: &State| readable(world, call, state, &state.acl);
        require!(
            states.iter().any(|state| expected(state) == shown),
            "copies/read-is-current",
            [],
            "no server had this result during the call\n    result: {shown:?}\n    latest: {:?}",
            expected(&states[0])
        );

        let due = Instant::ZERO + world.now().since(Instant::ZERO).saturating_sub(WAKE_WITHIN);
        // The hostile client's tokens are deleted and created again, which no index shows.
        if read.index > Index(0) && call.invoked < due && !call.is_hostile && window.is_local() {
            let at_index = window.state_at(read.index);
            // A result can be older than its token.
            let known = expected(&at_index).or_else(|| readable(world, call, &at_index, &states[0].acl));
            let is_unchanged = |state: &State| state.visible_index() <= read.index || expected(state) == known;
            require!(
                Window::local(world, due).states().iter().any(|state| is_unchanged(state))
                    || exempts("copies/wakes-in-time", !world.is_calm_since(call.invoked) || window.may_hide()),
                "copies/wakes-in-time",
                [],
                "missed wake-up: the query returned more than {WAKE_WITHIN:?} after its result had changed on all servers"
            );
        }
        Ok(())
    }
}
