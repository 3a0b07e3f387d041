//! The issuer workload, which administers access control and configures all agents. In the primary datacenter, it also
//! creates any missing permanent tokens, for example after a restore. It continually creates, changes and revokes the
//! hostile client's short-lived tokens.

use lictor_core::acl::Enforced;
use lictor_core::api::acl::{Change, Request, Token, TokenSpec};
use lictor_core::config::{self, Config};
use lictor_core::id::CallId;
use lictor_core::protocol::Protocol;
use lictor_core::time::Duration;

use super::Board;
use super::tokens::{
    self, FILES, Holder, NARROW, OUTSIDER, PROFILES, ROLE, ROUTER, accessor, change, secret, service_token,
};
use super::{AccessPlan, DownPolicy, TENANT};
use crate::check::access::{self, AccessControl};
use crate::check::{CheckOutcome, Checker};
use crate::traffic::workload::client::{Client, Step, Traffic, Turn};
use crate::traffic::workload::registrations::SERVICE_NAMES;
use crate::traffic::workload::tokens::MASTER;
use crate::traffic::workload::{HostChange, Workload};
use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};

/// The interval at which the issuer creates missing permanent tokens.
const PROVIDE_EVERY: Duration = Duration::from_millis(200);

const TIMEOUT: Duration = Duration::from_secs(2);

/// The name of the token that is used for token replication.
pub(super) const REPLICATION: &str = "replicator";

/// A change to the short-lived tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Revoke,
    Update,
    Create,
}

/// The operations to draw from. A frequent operation is listed more often.
const OPERATIONS: [Operation; 8] = {
    use Operation::{Create, Revoke, Update};
    [Revoke, Revoke, Revoke, Update, Update, Create, Create, Create]
};

/// The issuer workload.
#[derive(Debug)]
pub(super) struct Issuer {
    plan: AccessPlan,
    client: Client,
    /// The number of open calls that create or revoke permanent tokens.
    open: usize,
}

fn agent_name(config: &Config) -> String {
    format!("agent {}.{}", config.name, config.datacenter)
}

/// Asks the token issuer to create a token for the agent on `host`.
fn want_agent_token(world: &World, host: usize) {
    let config = &world.hosts[host].config;
    let holder = Holder::Agent { node: config.name.clone(), datacenter: config.datacenter.clone() };
    world.record.shared.lock::<Board>().wanted.insert(agent_name(config), holder);
}

/// Returns a token's accessor. The servers choose the accessor of a token that was created before an upgrade.
fn stored_accessor(world: &World, name: &str) -> uuid::Uuid {
    world.record.model.latest().acl.token(&secret(name)).map_or_else(|| accessor(name), Token::accessor)
}

impl Issuer {
    pub(super) fn new(plan: AccessPlan) -> Self {
        Self { plan, client: Client::new("provider"), open: 0 }
    }

    /// Returns whether tokens get inline rules. The first tokens are requested before the cluster has formed.
    fn is_legacy(&self, world: &World) -> bool {
        self.plan.legacy_tokens || world.record.model.latest().protocol < Protocol::FLOOR
    }

    fn create(&self, world: &World, name: &str, holder: &Holder) -> Request {
        if self.is_legacy(world) { holder.set_legacy(name) } else { change(Change::CreateToken(holder.spec(name))) }
    }

    fn delete(&self, world: &World, name: &str) -> Request {
        match self.is_legacy(world) {
            true => Request::Destroy { id: secret(name) },
            false => change(Change::DeleteToken(stored_accessor(world, name))),
        }
    }

    /// Returns the next requests that the issuer must send. Missing policies are created first, and then the role. Once
    /// these exist, the requests create the missing tokens and delete the revoked ones.
    fn missing(&self, world: &World) -> Vec<Request> {
        let tables = &world.record.model.latest().acl;
        let board = world.record.shared.lock::<Board>();
        if tables.token(MASTER).is_none() {
            return Vec::new();
        }
        if !self.is_legacy(world) {
            let policies = PROFILES.iter().filter(|profile| tables.policy_named(profile.name).is_none());
            let policies: Vec<Request> = policies.map(|profile| profile.create()).collect();
            if !policies.is_empty() {
                return policies;
            }
            if tables.role_named(ROLE).is_none() {
                return vec![tokens::create_role()];
            }
        }
        let absent = board.wanted.iter().filter(|(name, _)| !tables.tokens.contains_key(&secret(name)));
        let lingering = board.revoked.iter().filter(|name| tables.tokens.contains_key(&secret(name)));
        absent
            .map(|(name, holder)| self.create(world, name, holder))
            .chain(lingering.map(|name| self.delete(world, name)))
            .collect()
    }
}

impl Traffic for Issuer {
    /// Creates a short-lived token, or changes or revokes a recent one.
    fn next(&mut self, world: &mut World, Turn { rng, .. }: Turn<'_>) -> Option<Step> {
        if !world.is_primary() {
            return None;
        }
        let holder = rng.pick(&NARROW);
        let mut board = world.record.shared.lock::<Board>();
        let operation = *rng.pick(&OPERATIONS);
        let number = if operation == Operation::Create {
            board.short_lived += 1;
            board.short_lived - 1
        } else {
            board.short_lived.saturating_sub(rng.between(1, 2))
        };
        let name = tokens::short_lived_name(number);

        let request = match operation {
            Operation::Revoke => self.delete(world, &name),
            Operation::Update | Operation::Create if self.is_legacy(world) => holder.set_legacy(&name),
            Operation::Update => {
                change(Change::UpdateToken(TokenSpec { accessor: stored_accessor(world, &name), ..holder.spec(&name) }))
            }
            Operation::Create => {
                let ttl = rng.one_in(2).then(|| Duration::from_millis(rng.between(500, 3_000)));
                let datacenters = world.plan.datacenter.as_ref().map_or(1, |place| place.datacenters as u64);
                let local_to = rng.one_in(5).then(|| datacenter_name(rng.below(datacenters) as usize));
                let mut token = TokenSpec { ttl, local_to, ..holder.spec(&name) };
                if rng.one_in(3) {
                    let time_of_day = world.hosts[0].time_of_day(world.now());
                    token.expires = token.ttl.take().map(|ttl| time_of_day + ttl);
                }
                // The issuer can look up a generated accessor only if the primary datacenter stores the token.
                if token.local_to.is_none() && rng.one_in(3) {
                    token.accessor = uuid::Uuid::nil();
                }
                change(Change::CreateToken(token))
            }
        };
        Some(Ask::new(request).within(TIMEOUT).into())
    }
}

impl Workload for Issuer {
    fn name(&self) -> &'static str {
        "issuer"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        let primary = datacenter_name(0);
        let replicates = self.plan.replicates && config.server && config.datacenter != primary;
        config.limits.token_ttl_min = Duration::ZERO;
        config.acl = config::Acl {
            datacenter: Some(primary),
            by_default: config::DefaultPolicy::Deny,
            when_down: match self.plan.down_policy {
                DownPolicy::Allow => config::DownPolicy::Allow,
                DownPolicy::Deny => config::DownPolicy::Deny,
                DownPolicy::ExtendCache => config::DownPolicy::ExtendCache,
            },
            master_token: Some(MASTER.to_owned()),
            agent_token: Some(secret(&agent_name(config))),
            replication_token: replicates.then(|| secret(REPLICATION)),
            enforced: Enforced { version_8: true, ..Enforced::default() },
            ttl: Some(self.plan.token_ttl()),
            refuses_openly: true,
            ..config::Acl::default()
        };
        for service in &mut config.local.definitions.services {
            service.token = service_token(&service.name);
        }
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        let mut checkers = access::checkers();
        checkers.push(Box::new(AccessControl::new(self.plan.clone())));
        checkers
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        (0..world.host_count()).for_each(|host| want_agent_token(world, host));
        if !world.is_primary() {
            return Ok(());
        }
        let services = SERVICE_NAMES.into_iter().chain([TENANT]).map(|name| (name.to_owned(), Holder::Service(name)));
        let policies = [&FILES, &OUTSIDER, &ROUTER].map(|profile| (profile.name.to_owned(), Holder::Policy(profile)));
        let narrow = NARROW.into_iter().enumerate().map(|(number, holder)| (tokens::narrow_name(number), holder));
        let replication = (REPLICATION.to_owned(), Holder::Replication);
        world.record.shared.lock::<Board>().wanted.extend(services.chain(policies).chain(narrow).chain([replication]));
        world.set_timer(PROVIDE_EVERY, 0);
        Ok(())
    }

    /// Assigns a new token to an agent whose name changed when its disk was wiped.
    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        if change == HostChange::Wiped {
            let config = &mut world.hosts[host].config;
            config.acl.agent_token = Some(secret(&agent_name(config)));
            want_agent_token(world, host);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        world.set_timer(PROVIDE_EVERY, 0);
        if self.open == 0 && world.leader().is_some() {
            let host = self.client.pick_host(world);
            for request in self.missing(world) {
                let step = Step::from(Ask::new(request).within(TIMEOUT)).at(host);
                self.open += usize::from(self.client.send(world, step)?.is_some());
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.open -= 1;
        self.client.receive(id, &call, &answer)
    }
}
