//! Simulates clients that watch an agent's service, using blocking queries on the service's content hash. Meanwhile, a
//! writer changes one field of the service at a time.

use std::collections::BTreeMap;

use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::api::catalog::{Service, ServiceAddress, ServiceDetails, Weights};
use lictor_core::api::{Error, Reply, Request as AnyRequest, Response};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{Kind, Workload};
use crate::check::CheckOutcome;
use crate::check::session::DRIFT_PERCENT;
use crate::event_log::name;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;
use crate::stats::{Counts, counts};

pub(super) const KIND: Kind = Kind {
    key: "service_watchers",
    draw: |_, _| serde_json::json!({}),
    build: |plan, _| {
        let hosts = plan.hosts.iter().map(|_| Host::default()).collect();
        Ok(Box::new(ServiceWatchers {
            rng: Rng::seeded(0),
            hosts,
            hashed: BTreeMap::new(),
            counts: Watches::default(),
        }))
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

#[derive(Debug, Default)]
struct Host {
    /// The latest service definition as a bit mask. Each bit selects one of two possible values for a field.
    variant: u64,
    /// The write that is waiting for a reply. Writes are sent one at a time, so that each write's effect can be checked
    /// as soon as the reply arrives.
    write: Option<CallId>,
    /// The pending blocking queries. Each value is the content hash that was sent with the query.
    watches: BTreeMap<CallId, String>,
}

#[derive(Debug)]
struct ServiceWatchers {
    rng: Rng,
    hosts: Vec<Host>,
    /// All service definitions seen so far, keyed by content hash.
    hashed: BTreeMap<String, Service>,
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
    fn check_write(&mut self, world: &World, id: CallId, call: &OpenCall) -> CheckOutcome {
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
        // With access control, a woken query may have to wait for its token.
        for (watch, known) in self.hosts[host].watches.range(..id).filter(|_| !world.plan.has_access_control()) {
            require!(
                world.open_call(*watch).is_none() || hash.as_ref() == Some(known),
                "service/no-missed-wake-up",
                [Host(host), Call(*watch)],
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
            !is_unchanged || is_leaving || took >= WAIT * (100 - DRIFT_PERCENT) / 100,
            "service/no-spurious-wake-up",
            [Host(call.host)],
            "spurious wake-up: {} answered a query after {took:?}, although the service still has the hash {known}",
            name(call.host)
        );
        Ok(())
    }
}

impl Workload for ServiceWatchers {
    fn name(&self) -> &'static str {
        "service watchers"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("service_watchers", 0);
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        world.set_timer(Duration::from_millis(self.rng.between(1, 400)), 0);
        let host = self.rng.below(world.host_count() as u64) as usize;
        let state = &mut self.hosts[host];
        let request = match self.rng.below(16) {
            0..6 if state.write.is_some() => return Ok(()),
            0 => Request::DeregisterService { id: ID.to_owned() },
            1..6 => {
                // One registration in five changes nothing.
                state.variant ^= u64::from(!self.rng.one_in(5)) << self.rng.below(FIELDS);
                Request::RegisterService(Box::new(definition(state.variant)))
            }
            6 if world.hosts[host].config.server => {
                let id = (*self.rng.pick(&["consul", "Consul"])).to_owned();
                world.ask(host, Ask::new(Request::DeregisterService { id }).within(WAIT));
                return Ok(());
            }
            _ => {
                let known = service_at(world, host).map(Service::content_hash).unwrap_or_default();
                let request = Request::Service { id: ID.to_owned(), known: known.clone(), wait: Some(WAIT) };
                state.watches.extend(world.ask(host, Ask::new(request).within(WAIT * 3)).map(|id| (id, known)));
                return Ok(());
            }
        };
        state.write = world.ask(host, Ask::new(request));
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let state = &mut self.hosts[call.host];
        let (write, known) = (state.write.take_if(|write| *write == id), state.watches.remove(&id));
        let Answer::Reply(reply) = answer else { return Ok(()) };
        match (write, known, &call.call.request) {
            (Some(_), ..) if reply.is_ok() => self.check_write(world, id, &call),
            (_, Some(known), _) => self.check_watch(world, &call, &known, &reply),
            (None, None, AnyRequest::Agent(Request::DeregisterService { id })) => {
                require!(
                    reply == Err(Error::ProtectedService) || reply.is_err() && world.plan.has_access_control(),
                    "service/server-service-stays",
                    [Host(call.host)],
                    "the server {} answered the deregistration of the protected service `{id}` with {reply:?}, \
                     expected `ProtectedService`",
                    name(call.host)
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("service watchers", self.counts.named())]
    }
}
