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

use super::{any_host, leader_store, service_token};
use crate::check::CheckOutcome;
use crate::check::access::{EXTERNAL, LOCAL_MARK, TENANT};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Ask, World};
use crate::workload::Workload;

/// A name that two clients share on purpose. The hostile client uses it as a service name, and the legitimate client
/// (the tenant) uses it as the ID of a service instance.
pub(super) const SHOP: &str = "shop";

/// The ID of the check that belongs to the tenant's service instance `SHOP`.
pub(super) const SHOP_CHECK: &str = "up";

/// The ID of a node check on the tenant's nodes.
pub(super) const NODE_CHECK: &str = "fan";

/// The name of the prepared query that embeds the tenant's token.
pub(super) const OPEN_QUERY: &str = "payroll-open";

pub(super) const TTL: Duration = Duration::from_secs(36_000);

/// Returns whether a service belongs to the tenant or to the hostile client.
pub(crate) fn is_tenants(service: &str) -> bool {
    service.eq_ignore_ascii_case(TENANT) || service.to_lowercase().starts_with(SHOP)
}

/// Returns an external node whose ID is derived from its name.
pub(super) fn external_node(name: &str) -> Node {
    let id = Uuid::new_v5(&Uuid::NAMESPACE_DNS, name.as_bytes()).to_string();
    Node { name: format!("{EXTERNAL}{name}"), id, address: "192.0.2.7".to_owned(), ..Node::default() }
}

/// The tenant workload.
#[derive(Debug)]
pub(super) struct Tenant {
    rng: Rng,
}

impl Tenant {
    pub(super) fn new() -> Self {
        Self { rng: Rng::seeded(0) }
    }

    /// Picks one of the tenant's two service instances, and returns its ID and the ID of its check.
    fn instance(&mut self) -> (String, String) {
        if self.rng.one_in(2) { (TENANT.into(), format!("service:{TENANT}")) } else { (SHOP.into(), SHOP_CHECK.into()) }
    }

    fn draw(&mut self, world: &World) -> Ask {
        let node = external_node(TENANT);
        let store = leader_store(world);
        let session = store.and_then(|store| store.sessions().find(|session| session.node == node.name));
        let local_check = |id: String| CheckDefinition {
            name: id.clone(),
            id,
            notes: "private".to_owned(),
            status: PASSING.to_owned(),
            ttl: TTL,
            ..CheckDefinition::default()
        };
        let request: Request = match self.rng.below(12) {
            0..3 => {
                let (id, check) = self.instance();
                let checks = vec![local_check(check)];
                let service = ServiceDefinition { id, name: TENANT.to_owned(), checks, ..ServiceDefinition::default() };
                return Ask::new(agent::Request::RegisterService(Box::new(service)))
                    .with_token(Some(service_token(TENANT)));
            }
            3 => agent::Request::RegisterCheck(Box::new(local_check(NODE_CHECK.to_owned()))).into(),
            4..7 => {
                let (id, check_id) = self.instance();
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
                let key = Bytes::from(*self.rng.pick(&["pay/payroll", "pay/deep/payroll", "shop/secret"]));
                let mode = session.map_or(PutMode::Set, |session| PutMode::Acquire(session.id.to_string()));
                kv::Request::Put { key, value: Bytes::from_static(b"private"), flags: 0, mode }.into()
            }
            9 | 10 => {
                let name = *self.rng.pick(&[TENANT, OPEN_QUERY]);
                let token = if name == OPEN_QUERY { service_token(TENANT) } else { String::new() };
                let service = prepared::Service { service: TENANT.to_owned(), ..prepared::Service::default() };
                prepared::Request::Create(Box::new(Query { name: name.to_owned(), token, service, ..Query::default() }))
                    .into()
            }
            _ => event::Request::Fire(Event { name: TENANT.to_owned(), ..Event::default() }).into(),
        };
        Ask::new(request).within(Duration::from_secs(600))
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
        let stored = leader_store(world).into_iter().flat_map(|store| store.services_of(node));
        requests.extend(stored.filter(|service| is_hostile(&service.name)).map(|service| {
            let what = Deregistration { node: node.clone(), service_id: service.id.clone(), check_id: String::new() };
            catalog::Request::Deregister(what).into()
        }));
        for request in requests {
            world.ask(host, Ask::new(request).within(Duration::from_secs(600)));
        }
    }
}

impl Workload for Tenant {
    fn name(&self) -> &'static str {
        "tenant"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("tenant", 0);
        world.set_timer(Duration::from_millis(500), 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            (0..world.host_count()).for_each(|host| Self::clean(world, host));
            world.set_timer(Duration::from_secs(1), 0);
            return Ok(());
        }
        let (host, ask) = (any_host(world, &mut self.rng), self.draw(world));
        world.ask(host, ask);
        // Slow down over time: the objects must be created early, and later only need repairs.
        let longest = 100 + world.now().as_nanos() / 30_000_000;
        world.set_timer(Duration::from_millis(self.rng.between(20, longest)), 0);
        Ok(())
    }
}
