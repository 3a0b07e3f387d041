//! A hostile client that sends every kind of request with narrowly scoped, missing, revoked and expired tokens. The
//! requests go to servers, to client agents and through other datacenters.
//! [`AccessControl`](crate::check::access::AccessControl) checks the effects and replies.

mod catalog;
mod extensions;
mod requests;
mod targets;
mod twins;

use std::collections::BTreeMap;

use lictor_core::api::filter::Criteria;
use lictor_core::api::{self, Reply, Request, health, refined};

use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::Board;
use super::tenant::LOCAL_TIMEOUT;
use super::tokens::{NARROW, OUTSIDER, narrow_name, secret, short_lived_name, team_token};
use super::{AccessPlan, DownPolicy};
use crate::check::access::{Ledger, is_about_agent, is_refusal};
use crate::traffic::workload::Workload;
use crate::traffic::workload::client::{Step, Traffic, Turn};
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::world::tally::exempts;
use targets::Targets;

/// The number of concurrent clients.
pub(super) const CLIENTS: usize = 12;

/// The timeout of each call. It is longer than the wait time of any blocking query.
const TIMEOUT: Duration = Duration::from_secs(6);

counts! {
    /// Counts of the hostile client's calls.
    Calls {
        /// Calls that were sent.
        sent: "hostile calls",
        /// Calls to client agents.
        at_clients: "at client agents",
        /// Calls with a token that never existed or no longer exists.
        invalid: "with invalid tokens",
        /// Calls that succeeded.
        allowed: "allowed",
        /// Calls that access control denied.
        refused: "refused",
        /// Comparisons between the response for a hidden object and the response for a nonexistent object.
        compared: "comparisons of hidden and absent objects",
    }
}

/// The progress of two requests whose replies must be indistinguishable.
#[derive(Debug)]
enum Comparison {
    /// The request for a hidden object is open. The field is the matching request for an absent object.
    Hidden(Box<Request>),
    /// The request for the absent object is open. The field is the reply for the hidden object.
    Absent(Box<Reply>),
}

/// The hostile clients of a datacenter.
#[derive(Debug)]
pub(super) struct Hostile {
    plan: AccessPlan,
    /// The comparisons in progress, by client.
    comparisons: BTreeMap<usize, Comparison>,
    counts: Calls,
}

impl Hostile {
    pub(super) fn new(plan: AccessPlan) -> Self {
        Self { plan, comparisons: BTreeMap::new(), counts: Calls::default() }
    }

    fn draw_token(rng: &mut Rng, world: &World) -> String {
        match rng.below(20) {
            0..3 => String::new(),
            3 => secret(&format!("unknown-{}", rng.below(3))),
            4..13 => secret(&narrow_name(rng.below(NARROW.len() as u64) as usize)),
            _ => {
                // Usually pick a recent token, which may still be valid or cached.
                let age = if rng.one_in(4) { rng.below(12) } else { rng.below(3) };
                secret(&short_lived_name(world.record.shared.lock::<Board>().short_lived.saturating_sub(1 + age)))
            }
        }
    }

    /// Records a call in the ledger, and returns the step that sends it.
    fn step(&mut self, world: &World, client: usize, host: usize, token: &str, request: Request) -> Option<Step> {
        let config = &world.hosts[host].config;
        // An agent of the previous release has no route for newer requests.
        if Protocol::needed_by(&request) > config.protocol || world.agent(host).is_none() {
            return None;
        }
        let mut ledger = world.record.shared.lock::<Ledger>();
        ledger.add_attempt((world.datacenter_number(), client), token, world.now());
        self.counts.invalid += u64::from(!token.is_empty() && !ledger.has_token(token));
        self.counts.sent += 1;
        self.counts.at_clients += u64::from(!config.server);
        let is_local_write = matches!(&request, Request::Agent(request) if !request.is_read());
        let may_use_remote = !is_about_agent(&request);
        let ask = Ask::new(request).with_token(Some(token.to_owned())).hostile(may_use_remote);
        Some(Step::from(ask.within(if is_local_write { LOCAL_TIMEOUT } else { TIMEOUT })).at(host).direct())
    }

    fn attack(&mut self, world: &World, Turn { rng, client, host }: Turn<'_>) -> Option<Step> {
        let is_near_miss = rng.one_in(8);
        let token = if is_near_miss { team_token() } else { Self::draw_token(rng, world) };
        let config = &world.hosts[host].config;
        // With the down policy `allow`, every request succeeds during an outage, so avoid requests that would break the
        // other workloads.
        let may_allow = self.plan.down_policy == DownPolicy::Allow;
        let spares_cluster = may_allow && !world.is_primary();
        let spares_agent = spares_cluster || may_allow && !config.server;
        let mark = world.record.shared.lock::<Ledger>().next_mark();
        let store = world.record.model.latest();
        let agents = world.hosts.iter().map(|host| host.config.name.clone()).collect();
        let mut targets = Targets { rng, store, agents, config, mark, token: &token, spares_cluster, spares_agent };
        let is_extension = targets.rng.one_in(if store.history.prefixes().next().is_some() { 3 } else { 20 });
        let request = if is_near_miss {
            targets.near_miss()
        } else if is_extension {
            targets.extension()
        } else {
            targets.request()
        };
        let request = if rng.one_in(4) { refine(rng, request) } else { request };
        self.step(world, client, host, &token, request)
    }

    /// Sends two matching requests, whose responses must be indistinguishable. One targets an object that ACLs hide,
    /// and the other targets a nonexistent object. Sends nothing if the ACL down policy could make the responses
    /// differ.
    fn compare(&mut self, world: &World, Turn { rng, client, host }: Turn<'_>) -> Option<Step> {
        let token = if rng.one_in(2) { String::new() } else { secret(OUTSIDER.name) };
        let [hidden, absent] = twins::draw(rng);
        if !world.is_primary() || is_about_agent(&hidden) && !world.hosts[host].config.server {
            return None;
        }
        let step = self.step(world, client, host, &token, hidden)?;
        self.comparisons.insert(client, Comparison::Hidden(Box::new(absent)));
        Some(step)
    }
}

/// Extends a catalog read with a filter that matches every record, and sometimes with `max_stale`. These parameters
/// must not change how access control applies.
fn refine(rng: &mut Rng, request: Request) -> Request {
    let field = match &request {
        Request::Health(health::Request::Service { .. }) => "Node.Node",
        Request::Health(_)
        | Request::Catalog(api::catalog::Request::Nodes { .. } | api::catalog::Request::Service { .. }) => "Node",
        _ => return request,
    };
    let mut criteria = Criteria::default();
    criteria.expression = format!("{field} != absent");
    let refined = refined::Request::new(request).with_filter(criteria);
    if rng.one_in(2) { refined.with_max_stale(Duration::from_millis(10)) } else { refined }.into()
}

impl Workload for Hostile {
    fn name(&self) -> &'static str {
        "hostile"
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("access", self.counts.named())]
    }
}

impl Traffic for Hostile {
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step> {
        self.comparisons.remove(&turn.client);
        if turn.rng.one_in(10) { self.compare(world, turn) } else { self.attack(world, turn) }
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let Answer::Reply(reply) = answer else { return Ok(None) };
        self.counts.refused += u64::from(is_refusal(&reply));
        self.counts.allowed += u64::from(reply.is_ok() && !is_refusal(&reply));
        match self.comparisons.remove(&call.client) {
            // A denial names no rule if a secondary's down policy decided it.
            Some(_)
                if exempts(
                    "access/hidden-equals-absent",
                    matches!(reply, Err(api::Error::PermissionDenied)) && call.remote.is_some(),
                ) => {}
            Some(Comparison::Hidden(absent)) => {
                self.comparisons.insert(call.client, Comparison::Absent(Box::new(reply)));
                return Ok(self.step(world, call.client, call.host, &call.call.token.unwrap_or_default(), *absent));
            }
            Some(Comparison::Absent(hidden)) => {
                self.counts.compared += u64::from(twins::compare(&call.call.request, *hidden, reply)?);
            }
            None => {}
        }
        Ok(None)
    }
}
