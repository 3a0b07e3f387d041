//! Checks the reads of services that a client agent can answer from its copies. The other checkers treat these like any
//! read, but judge only some tokens, and see only the wake-ups on servers.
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

use super::rows::{Row, normalized, result, rows_of};
use crate::check::window::{Window, sees_everything, unwrapped};
use crate::check::{CheckOutcome, Checker};
use crate::kernel::{Answer, OpenCall, World};
use crate::require;
use crate::tally::exempts;

/// The time within which a change on all servers reaches a blocked query.
const WAKE_WITHIN: Duration = Duration::from_secs(2);

/// The checker of the reads at client agents.
#[derive(Debug)]
pub(crate) struct Copies;

/// Returns the rows that a call's token may read in `state`, or `None` if the token does not exist.
fn readable(world: &World, call: &OpenCall, service: &str, state: &State) -> Option<Vec<Row>> {
    let mut rows = normalized(result(state, &call.call.request)?);
    let config = &world.hosts[call.host].config;
    if !sees_everything(world, call) {
        let default = if config.acl.by_default == DefaultPolicy::Deny { Access::Deny } else { Access::Write };
        let rights =
            state.acl.rights(call.call.token.as_ref()?, &config.datacenter, default)?.enforcing(config.acl.enforced);
        rows.retain(|row| {
            rights.allows("service", service, Access::Read) && rights.allows("node", row.node_name(), Access::Read)
        });
    }
    Some(rows)
}

impl Checker for Copies {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let request = &call.call.request;
        let (Request::Health(health::Request::Service { name, .. })
        | Request::Catalog(catalog::Request::Service { name, .. })) = request.unwrapped()
        else {
            return Ok(());
        };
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
        if states.iter().any(|state| state.is_incomplete) || result(&states[0], request).is_none() {
            return Ok(());
        }
        let shown = rows_of(unwrapped(response)).map(|(rows, _)| normalized(rows));
        let expected = |state: &State| readable(world, call, name, state);
        let is_hidden = || shown.as_ref().is_some_and(Vec::is_empty) && window.may_hide();
        require!(
            states.iter().any(|state| expected(state) == shown)
                || exempts("copies/read-is-current", is_hidden() || window.may_lack_fields()),
            "copies/read-is-current",
            [],
            "no server had this result during the call\n    result: {shown:?}\n    latest: {:?}",
            expected(&states[0])
        );

        let due = Instant::ZERO + world.now().since(Instant::ZERO).saturating_sub(WAKE_WITHIN);
        if read.index > Index(0) && call.invoked < due && sees_everything(world, call) && window.is_local() {
            let known = expected(&window.state_at(read.index));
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
