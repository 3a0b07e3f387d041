//! The issuer workload, which administers access control and configures all agents. In the primary datacenter, it also
//! creates any missing permanent tokens, for example after a restore. It continually creates, changes and revokes the
//! hostile client's short-lived tokens.

use lictor_core::acl::Enforced;
use lictor_core::api::acl::{Change, Request, TokenSpec};
use lictor_core::config::{self, Config};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::Board;
use super::tokens::{self, FILES, Holder, NARROW, OUTSIDER, PROFILES, ROLE, accessor, change, secret, service_token};
use super::{AccessPlan, DownPolicy, TENANT, any_host};
use crate::check::access::AccessControl;
use crate::check::access::Ledger;
use crate::check::{CheckOutcome, Checker};
use crate::kernel::remote::datacenter_name;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::workload::registrations::SERVICE_NAMES;
use crate::workload::tokens::MASTER;
use crate::workload::{HostChange, Workload};

/// The ID of the timer that creates missing permanent tokens.
const PROVIDE: u64 = 0;
const PROVIDE_EVERY: Duration = Duration::from_millis(200);

/// The ID of the timer that creates, changes and revokes short-lived tokens.
const CHURN: u64 = 1;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The name of the token that is used for token replication.
pub(super) const REPLICATION: &str = "replicator";

/// The issuer workload.
#[derive(Debug)]
pub(super) struct Issuer {
    plan: AccessPlan,
    rng: Rng,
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

impl Issuer {
    pub(super) fn new(plan: AccessPlan) -> Self {
        Self { plan, rng: Rng::seeded(0), open: 0 }
    }

    fn create(&self, name: &str, holder: &Holder) -> Request {
        if self.plan.legacy_tokens { holder.set_legacy(name) } else { change(Change::CreateToken(holder.spec(name))) }
    }

    fn delete(&self, name: &str) -> Request {
        match self.plan.legacy_tokens {
            true => Request::Destroy { id: secret(name) },
            false => change(Change::DeleteToken(accessor(name))),
        }
    }

    /// Returns the next requests that the issuer must send. Missing policies are created first, and then the role. Once
    /// these exist, the requests create the missing tokens and delete the revoked ones.
    fn missing(&self, world: &World) -> Vec<Request> {
        let (ledger, board) = (world.record.shared.lock::<Ledger>(), world.record.shared.lock::<Board>());
        if !self.plan.legacy_tokens {
            let policies = PROFILES.iter().filter(|profile| !ledger.has_named(profile.name));
            let policies: Vec<Request> = policies.map(|profile| profile.create()).collect();
            if !policies.is_empty() {
                return policies;
            }
            if !ledger.has_named(ROLE) {
                return vec![tokens::create_role()];
            }
        }
        let absent = board.wanted.iter().filter(|(name, _)| !ledger.has_token(&secret(name)));
        let lingering = board.revoked.iter().filter(|name| ledger.has_token(&secret(name)));
        absent.map(|(name, holder)| self.create(name, holder)).chain(lingering.map(|name| self.delete(name))).collect()
    }

    /// Returns a request that creates a short-lived token, or changes or revokes a recent one.
    fn churn(&mut self, world: &World) -> Request {
        let holder = self.rng.pick(&NARROW);
        let mut board = world.record.shared.lock::<Board>();
        let recent = tokens::short_lived_name(board.short_lived.saturating_sub(1 + self.rng.below(2)));
        match self.rng.below(8) {
            0..3 => self.delete(&recent),
            3 | 4 if self.plan.legacy_tokens => holder.set_legacy(&recent),
            3 | 4 => change(Change::UpdateToken(holder.spec(&recent))),
            _ => {
                let name = tokens::short_lived_name(board.short_lived);
                board.short_lived += 1;
                if self.plan.legacy_tokens {
                    return holder.set_legacy(&name);
                }
                let ttl = self.rng.one_in(2).then(|| Duration::from_millis(self.rng.between(500, 3_000)));
                let datacenters = world.plan.datacenter.as_ref().map_or(1, |place| place.datacenters as u64);
                let local_to = self.rng.one_in(5).then(|| datacenter_name(self.rng.below(datacenters) as usize));
                change(Change::CreateToken(TokenSpec { ttl, local_to, ..holder.spec(&name) }))
            }
        }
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
        vec![Box::new(AccessControl::new(self.plan.clone()))]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("issuer", 0);
        (0..world.host_count()).for_each(|host| want_agent_token(world, host));
        if !world.is_primary() {
            return Ok(());
        }
        let services = SERVICE_NAMES.into_iter().chain([TENANT]).map(|name| (name.to_owned(), Holder::Service(name)));
        let policies = [&FILES, &OUTSIDER].map(|profile| (profile.name.to_owned(), Holder::Policy(profile)));
        let narrow = NARROW.into_iter().enumerate().map(|(number, holder)| (tokens::narrow_name(number), holder));
        let replication = (REPLICATION.to_owned(), Holder::Replication);
        world.record.shared.lock::<Board>().wanted.extend(services.chain(policies).chain(narrow).chain([replication]));
        world.set_timer(PROVIDE_EVERY, PROVIDE);
        world.set_timer(PROVIDE_EVERY, CHURN);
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

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let host = any_host(world, &mut self.rng);
        if timer == PROVIDE {
            world.set_timer(PROVIDE_EVERY, PROVIDE);
            if self.open == 0 && world.leader().is_some() {
                for request in self.missing(world) {
                    self.open += usize::from(world.ask(host, Ask::new(request).within(TIMEOUT)).is_some());
                }
            }
        } else if world.has_clients() {
            let (low, high) = self.plan.pause_ms;
            world.set_timer(Duration::from_millis(self.rng.between(low, high) * 20 + 1), CHURN);
            let request = self.churn(world);
            world.ask(host, Ask::new(request).by(CHURN as usize).within(TIMEOUT));
        }
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, call: OpenCall, _: Answer) -> CheckOutcome {
        self.open -= usize::from(call.client != CHURN as usize);
        Ok(())
    }
}
