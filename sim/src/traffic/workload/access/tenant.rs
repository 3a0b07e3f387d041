//! The tenant workload, which owns the objects that the hostile client targets. The tenant registers a service with
//! agents, using that service's token. It also maintains an external node with a session, a lock and prepared queries.
//! The hostile client may legitimately create objects on the agents and their nodes. The tenant removes these objects
//! at the end of a run.

use bytes::Bytes;
use lictor_core::api::Request;
use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::api::event::{self, Event};
use lictor_core::api::health::PASSING;
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::session::{self, NewSession};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::service_token;
use crate::check::CheckOutcome;
use crate::check::access::{EXTERNAL, LOCAL_MARK, TENANT};
use crate::traffic::workload::Workload;
use crate::traffic::workload::client::{Step, Traffic, Turn};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Ask, World};

/// A name that two clients share on purpose. The hostile client uses it as a service name, and the legitimate client
/// (the tenant) uses it as the ID of a service instance.
pub(super) const SHOP: &str = "shop";

/// The ID of the check that belongs to the tenant's service instance `SHOP`.
pub(super) const SHOP_CHECK: &str = "up";

/// The ID of a node check on the tenant's nodes.
pub(super) const NODE_CHECK: &str = "fan";

/// The name of the prepared query that embeds the tenant's token.
pub(super) const OPEN_QUERY: &str = "payroll-open";

/// The timeout of a write to an agent. The checker cannot attribute an agent's changes once such a write is abandoned.
pub(super) const LOCAL_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) const TTL: Duration = Duration::from_secs(36_000);

/// Returns an external node whose ID is derived from its name.
pub(super) fn external_node(name: &str) -> Node {
    let id = Uuid::new_v5(&Uuid::NAMESPACE_DNS, name.as_bytes()).to_string();
    Node { name: format!("{EXTERNAL}{name}"), id, address: "192.0.2.7".to_owned(), ..Node::default() }
}

/// The tenant workload.
#[derive(Debug)]
pub(super) struct Tenant;

impl Tenant {
    /// Picks one of the tenant's two service instances, and returns its ID and the ID of its check.
    fn instance(rng: &mut Rng) -> (String, String) {
        if rng.one_in(2) { (TENANT.into(), format!("service:{TENANT}")) } else { (SHOP.into(), SHOP_CHECK.into()) }
    }

    fn draw(rng: &mut Rng, world: &World) -> Ask {
        let node = external_node(TENANT);
        let session = world.record.model.latest().sessions().find(|session| session.node == node.name);
        let local_check = |id: String| CheckDefinition {
            name: id.clone(),
            id,
            notes: "private".to_owned(),
            status: PASSING.to_owned(),
            ttl: TTL,
            ..CheckDefinition::default()
        };
        let request: Request = match rng.below(12) {
            0..3 => {
                let (id, check) = Self::instance(rng);
                let checks = vec![local_check(check)];
                let service = ServiceDefinition { id, name: TENANT.to_owned(), checks, ..ServiceDefinition::default() };
                return Ask::new(agent::Request::RegisterService(Box::new(service)))
                    .with_token(Some(service_token(TENANT)))
                    .within(LOCAL_TIMEOUT);
            }
            3 => {
                let check = Box::new(local_check(NODE_CHECK.to_owned()));
                return Ask::new(agent::Request::RegisterCheck(check)).within(LOCAL_TIMEOUT);
            }
            4..7 => {
                let (id, check_id) = Self::instance(rng);
                let check = |id, service_id| Check { id, service_id, status: PASSING.to_owned(), ..Check::default() };
                let checks = vec![check(check_id, id.clone()), check(NODE_CHECK.to_owned(), String::new())];
                let service = Some(Service { id, name: TENANT.to_owned(), ..Service::default() });
                catalog::Request::Register(Box::new(Registration { node, service, checks })).into()
            }
            7 | 8 if session.is_none() => {
                let (node, checks) = (Some(node.name), Some(vec![NODE_CHECK.to_owned()]));
                let session = NewSession { node, checks, lock_delay: Duration::ZERO, ..NewSession::default() };
                session::Request::Create(session).into()
            }
            7 | 8 => {
                let key = Bytes::from(*rng.pick(&["pay/payroll", "pay/deep/payroll", "shop/secret"]));
                let mode = session.map_or(PutMode::Set, |session| PutMode::Acquire(session.id.to_string()));
                kv::Request::Put { key, value: Bytes::from_static(b"private"), flags: 0, mode }.into()
            }
            9 | 10 => {
                let name = *rng.pick(&[TENANT, OPEN_QUERY]);
                let token = if name == OPEN_QUERY { service_token(TENANT) } else { String::new() };
                let service = prepared::Service { service: TENANT.to_owned(), ..prepared::Service::default() };
                prepared::Request::Create(Box::new(Query { name: name.to_owned(), token, service, ..Query::default() }))
                    .into()
            }
            _ => event::Request::Fire(Event { name: TENANT.to_owned(), ..Event::default() }).into(),
        };
        Ask::new(request)
    }

    /// Removes the hostile client's services and checks from an agent and from the agent's catalog node. These objects
    /// may occupy IDs that the agent's own services need.
    fn clean(world: &mut World, host: usize) {
        let is_hostile = |service: &str| service.to_lowercase().starts_with(SHOP);
        let Some(local) = world.agent(host).map(|agent| agent.local()) else { return };
        let services = local.services().filter(|service| service.meta.values().any(|value| value == LOCAL_MARK));
        let checks = local.checks().filter(|check| check.notes == LOCAL_MARK);
        let mut requests: Vec<Request> = services
            .map(|service| agent::Request::DeregisterService { id: service.id.clone() }.into())
            .chain(checks.map(|check| agent::Request::DeregisterCheck { id: check.id.clone() }.into()))
            .collect();
        let node = &world.hosts[host].config.name;
        let stored = world.record.model.latest().services_of(node);
        requests.extend(stored.filter(|service| is_hostile(&service.name)).map(|service| {
            let what = Deregistration { node: node.clone(), service_id: service.id.clone(), check_id: String::new() };
            catalog::Request::Deregister(what).into()
        }));
        for request in requests {
            world.ask(host, Ask::new(request).within(LOCAL_TIMEOUT));
        }
    }
}

impl Workload for Tenant {
    fn name(&self) -> &'static str {
        "tenant"
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.handle_timer(world, 0)
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        (0..world.host_count()).for_each(|host| Self::clean(world, host));
        world.set_timer(Duration::from_secs(1), 0);
        Ok(())
    }
}

impl Traffic for Tenant {
    fn next(&mut self, world: &mut World, Turn { rng, .. }: Turn<'_>) -> Option<Step> {
        // Slow down over time: the objects must be created early, and later only need repairs.
        rng.one_in(1 + world.now().as_nanos() / 4_000_000_000).then(|| Self::draw(rng, world).into())
    }
}
