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
use lictor_core::id::CallId;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::Board;
use super::tokens::{NARROW, OUTSIDER, narrow_name, secret, short_lived_name};
use super::{AccessPlan, DownPolicy, any_host, leader_store};
use crate::check::CheckOutcome;
use crate::check::access::Ledger;
use crate::check::access::{is_about_agent, is_refusal};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};
use crate::workload::Workload;
use targets::Targets;

/// The maximum number of open calls.
const MAX_OPEN_CALLS: usize = 12;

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

/// The hostile client of a datacenter.
#[derive(Debug)]
pub(super) struct Hostile {
    plan: AccessPlan,
    rng: Rng,
    /// The random number generator that decides which reads get a filter or `max_stale`.
    refinements: Rng,
    /// The open calls. Some calls are sent in pairs so that their replies can be compared. Such a call maps to the ID
    /// of its partner.
    open: BTreeMap<CallId, Option<CallId>>,
    /// The first reply of each pair of calls. The reply is kept for comparison until the second reply arrives.
    halves: BTreeMap<CallId, Reply>,
    counts: Calls,
}

impl Hostile {
    pub(super) fn new(plan: AccessPlan) -> Self {
        Self {
            plan,
            rng: Rng::seeded(0),
            refinements: Rng::seeded(0),
            open: BTreeMap::new(),
            halves: BTreeMap::new(),
            counts: Calls::default(),
        }
    }

    fn draw_token(&mut self, world: &World) -> String {
        match self.rng.below(20) {
            0..3 => String::new(),
            3 => secret(&format!("unknown-{}", self.rng.below(3))),
            4..13 => secret(&narrow_name(self.rng.below(NARROW.len() as u64) as usize)),
            _ => {
                // Usually pick a recent token, which may still be valid or cached.
                let age = if self.rng.one_in(4) { self.rng.below(12) } else { self.rng.below(3) };
                secret(&short_lived_name(world.record.shared.lock::<Board>().short_lived.saturating_sub(1 + age)))
            }
        }
    }

    fn send(&mut self, world: &mut World, host: usize, token: &str, request: Request) -> Option<CallId> {
        let config = &world.hosts[host].config;
        // An agent of the previous release has no route for newer requests.
        if Protocol::needed_by(&request) > config.protocol || world.agent(host).is_none() {
            return None;
        }
        let number = {
            let mut ledger = world.record.shared.lock::<Ledger>();
            self.counts.invalid += u64::from(!token.is_empty() && !ledger.has_token(token));
            ledger.add_attempt(token, world.now())
        };
        self.counts.sent += 1;
        self.counts.at_clients += u64::from(!config.server);
        // Writes to an agent have no timeout, so that the checker knows when they may take effect.
        let has_timeout = !matches!(&request, Request::Agent(request) if !request.is_read());
        let may_use_remote = !is_about_agent(&request);
        let ask = Ask::new(request).with_token(Some(token.to_owned())).by(number).hostile(may_use_remote);
        let id = world.ask(host, if has_timeout { ask.within(TIMEOUT) } else { ask })?;
        self.open.insert(id, None);
        Some(id)
    }

    fn attack(&mut self, world: &mut World, host: usize) {
        let token = self.draw_token(world);
        let config = &world.hosts[host].config;
        // With the down policy `allow`, every request succeeds during an outage, so avoid requests that would break the
        // other workloads.
        let may_allow = self.plan.down_policy == DownPolicy::Allow;
        let spares_cluster = may_allow && !world.is_primary();
        let spares_agent = spares_cluster || may_allow && !config.server;
        let mark = world.record.shared.lock::<Ledger>().next_mark();
        let store = leader_store(world).cloned().unwrap_or_default();
        let agents = world.hosts.iter().map(|host| host.config.name.clone()).collect();
        let mut targets =
            Targets { rng: &mut self.rng, store, agents, config, mark, token: &token, spares_cluster, spares_agent };
        let is_extension = targets.store.has_history() && targets.rng.one_in(3);
        let request = if is_extension { targets.extension() } else { targets.request() };
        let request = if self.refinements.one_in(4) { refine(&mut self.refinements, request) } else { request };
        self.send(world, host, &token, request);
    }

    /// Sends two matching requests, whose responses must be indistinguishable. One targets an object that ACLs hide,
    /// and the other targets a nonexistent object. Sends nothing if the ACL down policy could make the responses
    /// differ.
    fn compare(&mut self, world: &mut World, host: usize) {
        let token = if self.rng.one_in(2) { String::new() } else { secret(OUTSIDER.name) };
        let [hidden, absent] = twins::draw(&mut self.rng);
        if !world.is_primary() || is_about_agent(&hidden) && !world.hosts[host].config.server {
            return;
        }
        if let Some(hidden) = self.send(world, host, &token, hidden)
            && let Some(absent) = self.send(world, host, &token, absent)
        {
            self.open.extend([(hidden, Some(absent)), (absent, Some(hidden))]);
        }
    }

    fn pause(&mut self, world: &mut World) {
        let (low, high) = self.plan.pause_ms;
        world.set_timer(self.rng.micros((low * 1_000 + 1, high * 1_000 + 1)), 0);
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

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("hostile", 0);
        self.refinements = world.rng("hostile", 1);
        self.pause(world);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        self.pause(world);
        let host = any_host(world, &mut self.rng);
        match self.rng.one_in(10) {
            _ if self.open.len() >= MAX_OPEN_CALLS => {}
            true => self.compare(world, host),
            false => self.attack(world, host),
        }
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let twin = self.open.remove(&id).flatten();
        let other = twin.and_then(|twin| self.halves.remove(&twin));
        let Answer::Reply(reply) = answer else { return Ok(()) };
        self.counts.refused += u64::from(is_refusal(&reply));
        self.counts.allowed += u64::from(reply.is_ok() && !is_refusal(&reply));
        match other {
            Some(other) => self.counts.compared += u64::from(twins::compare(&call.call.request, reply, other)?),
            None if twin.is_some_and(|twin| self.open.contains_key(&twin)) => drop(self.halves.insert(id, reply)),
            None => {}
        }
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.open.keys().for_each(|id| world.cancel(*id));
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("access", self.counts.named())]
    }
}
