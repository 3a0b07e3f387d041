//! Checks service discovery: [DNS answers](dns), [prepared queries](queries), and [sorted or translated catalog
//! reads](catalog).

mod catalog;
pub(crate) mod dns;
pub(crate) mod queries;

use lictor_core::api::health::Instance;
use lictor_core::api::prepared::ExecutedQuery;
use lictor_core::api::{Request, Response};
use lictor_core::id::CallId;
use lictor_model::State;

use super::window::{Window, sees_everything, unwrapped};
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};

/// The number of consecutive results in catalog order which shows that prepared queries do not shuffle them.
const MAX_UNSHUFFLED: u32 = 40;

/// A checker for the executions of prepared queries, and for the order and addresses of catalog reads.
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    unshuffled: u32,
    /// The same count for cached results. They are counted apart, because the others would end each series.
    unshuffled_cached: u32,
}

impl Checker for Discovery {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let request = call.call.request.unwrapped();
        let (Answer::Reply(reply), Request::Catalog(_) | Request::Health(_) | Request::Prepared(_)) = (answer, request)
        else {
            return Ok(());
        };
        if !sees_everything(world, call) {
            return Ok(());
        }
        let config = &world.hosts[call.host].config;
        let window = Window::of(world, call);
        queries::check(window, &config.name, request, reply)?;
        let Ok(response) = reply else { return Ok(()) };
        let is_cached = matches!(response, Response::Cached(_));
        if let Response::Executed(read) = unwrapped(response)
            && (!is_cached || cache_knows_ties(window, &read.value))
            // Instances on the same node have the same distance from any origin, so they are always shuffled.
            && let Some(pair) = read.value.instances.windows(2).find(|pair| pair[0].node == pair[1].node)
        {
            let unshuffled = if is_cached { &mut self.unshuffled_cached } else { &mut self.unshuffled };
            *unshuffled = if pair[0].service.id < pair[1].service.id { *unshuffled + 1 } else { 0 };
            require!(
                *unshuffled < MAX_UNSHUFFLED,
                "query/random-order",
                [],
                "prepared queries do not shuffle their results"
            );
        }
        catalog::check_list(window, call, unwrapped(response))?;
        catalog::check_translation(unwrapped(response), call.call.datacenter.as_deref(), &config.datacenter)
    }
}

/// Returns whether the server of a cached execution must have reported which instances the cache may shuffle.
fn cache_knows_ties(window: Window<'_>, result: &ExecutedQuery) -> bool {
    window.is_local() && result.failovers == 0
}

/// Returns the instances of the named service, or of all services if `name` is `None`, ordered by node and ID.
fn instances_of(state: &State, name: Option<&str>) -> Vec<Instance> {
    let named = state.catalog.services().filter(|(_, it)| name.is_none_or(|name| it.name.eq_ignore_ascii_case(name)));
    named.map(|(node, service)| node.health_of(service)).collect()
}

fn has_tag(instance: &Instance, tag: &str) -> bool {
    instance.service.tags.iter().flatten().any(|own| own.eq_ignore_ascii_case(tag))
}

fn is_healthy(instance: &Instance, only_passing: bool, ignored: &[String]) -> bool {
    let fails = |status: &str| status == "critical" || only_passing && status != "passing";
    !instance.checks.iter().any(|check| fails(&check.status) && !ignored.contains(&check.id))
}
