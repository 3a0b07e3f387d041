//! Simulates clients that watch an agent's service, using blocking queries on the service's content hash. Meanwhile, a
//! writer changes one field of the service at a time.

use std::collections::BTreeMap;

use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::api::catalog::{Service, ServiceAddress, ServiceDetails, Weights};
use lictor_core::api::{Error, Reply, Request as AnyRequest, Response};
use lictor_core::time::Duration;

use super::client::{Clients, Step, Traffic, Turn};
use super::{Kind, Workload};
use crate::check::CheckOutcome;
use crate::check::session::DRIFT_PERCENT;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::world::tally::exempts;

pub(super) const KIND: Kind = Kind {
    key: "service_watchers",
    draw: |_, _| serde_json::json!({}),
    build: |plan, _| {
        let hosts = plan.hosts.len();
        let watchers = ServiceWatchers {
            variants: vec![0; hosts],
            hashed: BTreeMap::new(),
            had_token: vec![false; 3 * hosts],
            counts: Watches::default(),
        };
        Ok(Clients::boxed(watchers, 3 * hosts, (1, 1_000 * hosts as u64)))
    },
};

const ID: &str = "watched";
const WAIT: Duration = Duration::from_secs(2);

/// The number of service fields that vary. Each field alternates between two values.
const FIELDS: u64 = 8;

counts! {
    /// Counts of the blocking queries for a service.
    Watches {
        /// Queries that were woken by a change.
        woken: "woken",
        /// Queries that ended without a change.
        expired: "expired",
    }
}

/// One writer and two watchers for each agent.
#[derive(Debug)]
struct ServiceWatchers {
    /// Each agent's latest service definition as a bit mask. Each bit selects one of two possible values for a field.
    variants: Vec<u64>,
    /// All service definitions seen so far, keyed by content hash.
    hashed: BTreeMap<String, Service>,
    /// For each client, whether its agent stored the token of its last query when the query was sent.
    had_token: Vec<bool>,
    counts: Watches,
}

fn definition(variant: u64) -> ServiceDefinition {
    let has = |field: u64| (variant >> field) & 1 == 1;
    let wan = has(0).then(|| ("wan".to_owned(), ServiceAddress { address: "203.0.113.1".to_owned(), port: 443 }));
    let weights = Weights { passing: 1 + i64::from(has(1)), warning: 1 };
    ServiceDefinition {
        id: ID.to_owned(),
        name: if has(2) { ID } else { "renamed" }.to_owned(),
        tags: Some(vec![has(3).to_string()]),
        address: if has(4) { "192.0.2.4" } else { "" }.to_owned(),
        port: 80 + i64::from(has(5)),
        enable_tag_override: has(6),
        meta: [("key".to_owned(), has(7).to_string())].into(),
        details: ServiceDetails::of(weights, wan.into_iter().collect()),
        ..ServiceDefinition::default()
    }
}

fn service_at(world: &World, host: usize) -> Option<&Service> {
    world.agent(host)?.local().services().find(|service| service.id == ID)
}

impl ServiceWatchers {
    fn check_write(&mut self, world: &World, call: &OpenCall) -> CheckOutcome {
        let (host, current) = (call.host, service_at(world, call.host));
        if world.agent(host).is_none() || world.hosts[host].generation != call.generation {
            return Ok(());
        }
        let hash = current.map(Service::content_hash);
        if let Some((service, hash)) = current.zip(hash.clone()) {
            let first = self.hashed.entry(hash).or_insert_with(|| service.clone());
            require!(
                first == service,
                "service/hash-changes",
                [],
                "the different services {first:?} and {service:?} have the same content hash"
            );
        }
        if world.has_queued_reads(host) {
            return Ok(());
        }
        let has_tokens = !world.plan.is_secondary() && world.leader() == Some(host);
        for (watch, open) in world.open_calls().filter(|(_, open)| open.host == host && open.invoked < call.invoked) {
            let AnyRequest::Agent(Request::Service { id, known, .. }) = &open.call.request else { continue };
            // A query may wait until another agent has resolved its token. An election does not end that wait.
            let is_resolved = has_tokens && self.had_token.get(open.client) == Some(&true);
            let may_wait = world.hosts[host].config.acl.is_on() && !is_resolved;
            require!(
                id != ID || hash.as_ref() == Some(known) || exempts("service/no-missed-wake-up", may_wait),
                "service/no-missed-wake-up",
                [Host(host), Call(watch)],
                "missed wake-up: a query with the hash {known:?} is still blocked on {}, whose service has the hash {hash:?}",
                name(host)
            );
        }
        Ok(())
    }

    fn check_watch(&mut self, world: &World, call: &OpenCall, known: &str, reply: &Reply) -> CheckOutcome {
        let Ok(Response::LocalHealth(found)) = reply else { return Ok(()) };
        let (took, is_unchanged) =
            (world.now().since(call.invoked), found.iter().any(|(it, _)| it.content_hash() == known));
        self.counts.expired += u64::from(is_unchanged);
        self.counts.woken += u64::from(!is_unchanged && !known.is_empty());
        let is_leaving = world.hosts[call.host].leaving.is_some();
        require!(
            !is_unchanged || is_leaving || call.is_drained || took >= WAIT * (100 - DRIFT_PERCENT) / 100,
            "service/no-spurious-wake-up",
            [Host(call.host)],
            "spurious wake-up: {} answered a query after {took:?}, although the service still has the hash {known}",
            name(call.host)
        );
        Ok(())
    }
}

impl Traffic for ServiceWatchers {
    fn next(&mut self, world: &mut World, Turn { rng, client, .. }: Turn<'_>) -> Option<Step> {
        let host = client % self.variants.len();
        let request = match rng.below(7) {
            _ if client != host => {
                let token = world.hosts[host].config.acl.master_token.as_deref();
                self.had_token[client] = token.and_then(|token| world.agent(host)?.store().token(token)).is_some();
                let known = service_at(world, host).map_or_default(Service::content_hash);
                Request::Service { id: ID.to_owned(), known, wait: Some(WAIT) }
            }
            0 => Request::DeregisterService { id: ID.to_owned() },
            1 if world.hosts[host].config.server => {
                Request::DeregisterService { id: (*rng.pick(&["consul", "Consul"])).to_owned() }
            }
            _ => {
                // One registration in five changes nothing.
                self.variants[host] ^= u64::from(!rng.one_in(5)) << rng.below(FIELDS);
                Request::RegisterService(Box::new(definition(self.variants[host])))
            }
        };
        Some(Step::from(Ask::new(request).within(WAIT * 3)).at(host))
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let (Answer::Reply(reply), AnyRequest::Agent(request)) = (answer, &call.call.request) else { return Ok(None) };
        match request {
            Request::Service { known, .. } => self.check_watch(world, &call, known, &reply)?,
            Request::DeregisterService { id } if id != ID => {
                let may_fail = world.hosts[call.host].config.acl.is_on() || !world.is_calm_since(call.invoked);
                require!(
                    reply == Err(Error::ProtectedService)
                        || exempts("service/server-service-stays", reply.is_err() && may_fail),
                    "service/server-service-stays",
                    [Host(call.host)],
                    "the server {} answered the deregistration of the protected service `{id}` with {reply:?}",
                    name(call.host)
                );
            }
            _ if reply.is_ok() => self.check_write(world, &call)?,
            _ => {}
        }
        Ok(None)
    }
}

impl Workload for ServiceWatchers {
    fn name(&self) -> &'static str {
        "service watchers"
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("service watchers", self.counts.named())]
    }
}
