//! Mixes local changes, changes to the catalog, lost requests and restarts at random. Whatever the order, the catalog
//! must converge to the agent's registrations, and the agent must then stop writing.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::agent::CheckDefinition;
use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::registrations::{Registrations, StateFileChange};
use lictor_core::rng::Rng;
use lictor_core::state_file::FOLDER;
use lictor_core::time::{Duration, Instant};

use super::agent::{Agent, Catalog};
use super::{check, service, start};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVICES: [&str; 3] = ["s0", "s1", "s2"];
/// The IDs of checks. They have no slash, because a check may belong to any service here, whatever its ID.
const CHECKS: [&str; 4] = ["c0", "c1", "s0-a", "s1-b"];

/// An agent and its state files.
struct History {
    agent: Agent,
    files: BTreeMap<String, Bytes>,
}

pub(in crate::services) fn converges(rng: &mut Rng) -> CheckOutcome {
    let mut history = History { agent: start(rng, crate::harness::config(0)), files: BTreeMap::new() };
    // The episodes check the times of comparisons. Here, a comparison may start at any time.
    history.agent.next_comparison.0 = Instant::ZERO;

    for _ in 0..rng.below(80) {
        match rng.below(32) {
            0..12 => history.change_registrations(rng),
            12..17 => history.change_catalog(rng),
            17..28 => history.answer(rng),
            28..31 => history.wait(rng)?,
            _ => history.restart(rng)?,
        }
        history.agent.flush()?;
    }
    history.converge()?;
    history.restart(rng)
}

fn draw_tags(rng: &mut Rng) -> Option<Vec<String>> {
    rng.one_in(2).then(|| vec![rng.below(3).to_string()])
}

impl History {
    /// Makes a random change. A change that refers to a missing service or check fails, and has no effect.
    fn change_registrations(&mut self, rng: &mut Rng) {
        let Agent { local, now, .. } = &mut self.agent;
        let service_id = *rng.pick(&SERVICES);
        let check_id = *rng.pick(&CHECKS);
        let changes = match rng.below(13) {
            0..4 => {
                let mut service = service(service_id, &["a", "b"][..rng.below(3) as usize]);
                service.checks.iter_mut().for_each(|check| check.id = check.id.replace('/', "-"));
                service.name = format!("name-{}", rng.below(2));
                service.port = *rng.pick(&[0, 1]);
                service.tags = draw_tags(rng);
                service.enable_tag_override = rng.one_in(2);
                local.register_service(*now, &service)
            }
            4..6 => local.deregister_service(service_id),
            6..8 => {
                let service_id = if rng.one_in(2) { service_id.to_owned() } else { String::new() };
                let ttl = Duration::from_secs(50);
                local.register_check(*now, &CheckDefinition { service_id, ttl, ..check(CHECKS[rng.below(2) as usize]) })
            }
            8 => local.deregister_check(check_id),
            9 => local.set_node_maintenance(*now, rng.one_in(2), ("", "")),
            10 => local.set_service_maintenance(*now, service_id, rng.one_in(2), ("", "")),
            _ => {
                let status = *rng.pick(&[PASSING, WARNING, CRITICAL]);
                local.update_check(*now, check_id, status, rng.below(3).to_string()).map(|()| Vec::new())
            }
        };

        for StateFileChange { name, content } in changes.unwrap_or_default() {
            let file = format!("{FOLDER}{name}");
            match content {
                Some(bytes) => self.files.insert(file, bytes.into()),
                None => self.files.remove(&file),
            };
        }
    }

    fn change_catalog(&mut self, rng: &mut Rng) {
        let Agent { catalog, node, .. } = &mut self.agent;
        let service_id = (*rng.pick(&SERVICES)).to_owned();
        let check_id = (*rng.pick(&CHECKS)).to_owned();
        match rng.below(6) {
            0 | 1 => {
                let service = Service {
                    node: node.name.clone(),
                    id: service_id.clone(),
                    name: "foreign".to_owned(),
                    tags: draw_tags(rng),
                    enable_tag_override: rng.one_in(2),
                    ..Service::default()
                };
                catalog.services.insert(service_id, service);
            }
            2 => {
                let service_id = if catalog.services.contains_key(&service_id) { service_id } else { String::new() };
                catalog.checks.insert(check_id.clone(), Check { id: check_id, service_id, ..Check::default() });
            }
            3 => {
                catalog.services.remove(&service_id);
                catalog.checks.retain(|_, check| check.service_id != service_id);
            }
            4 => drop(catalog.checks.remove(&check_id)),
            _ => *catalog = Catalog::default(),
        }
    }

    /// Ends a random request. A failed request may have taken effect.
    fn answer(&mut self, rng: &mut Rng) {
        let Agent { local, now, catalog, pending, .. } = &mut self.agent;
        if pending.is_empty() {
            return;
        }
        let pending = pending.remove(rng.below(pending.len() as u64) as usize);
        let reply = match rng.below(12) {
            0 => Err(Error::NoLeader),
            1 => catalog.execute(&pending.request).and(Err(Error::LeaderUnreachable)),
            _ => catalog.execute(&pending.request),
        };
        local.handle_answer(*now, pending.number, reply);
    }

    /// Ends all pending requests without a reply. Some of them take effect.
    fn lose_requests(&mut self, rng: &mut Rng) {
        for pending in std::mem::take(&mut self.agent.pending) {
            if rng.one_in(2) {
                drop(self.agent.catalog.execute(&pending.request));
            }
        }
    }

    /// Ends the pending requests. Then waits for the next request, or for at most 40 seconds.
    fn wait(&mut self, rng: &mut Rng) -> CheckOutcome {
        if rng.one_in(3) {
            self.lose_requests(rng);
        }
        self.answer_all()?;
        let until = self.agent.now + Duration::from_millis(rng.below(40_000));
        while self.agent.now < until && self.agent.pending.is_empty() {
            self.agent.tick(until)?;
        }
        Ok(())
    }

    fn answer_all(&mut self) -> CheckOutcome {
        let agent = &mut self.agent;
        for _ in 0..1_000 {
            agent.flush()?;
            let Some(pending) = agent.pending.pop() else { return Ok(()) };
            let reply = agent.catalog.execute(&pending.request);
            agent.local.handle_answer(agent.now, pending.number, reply);
        }
        Err(violation!("sync/requests", "the agent never stops sending requests, such as {:?}", agent.lines()))
    }

    /// Restarts the agent from its files, and checks that it keeps its services and checks.
    fn restart(&mut self, rng: &mut Rng) -> CheckOutcome {
        let ids = |local: &Registrations| -> Vec<String> {
            local.services().map(|it| it.id.clone()).chain(local.checks().map(|it| it.id.clone())).collect()
        };
        self.lose_requests(rng);
        let agent = &mut self.agent;
        let before = ids(&agent.local);
        agent.local = Registrations::new(&agent.config, &self.files, Rng::seeded(rng.u64()), agent.now);
        agent.scale = 1;
        same!("sync/state", ids(&agent.local), before, "the services and checks after a restart");
        Ok(())
    }

    /// Answers every request until all timeouts, TTLs and repairs must be over.
    fn converge(&mut self) -> CheckOutcome {
        let longest_interval = self.agent.config.local.sync_interval * self.agent.scale * 2;
        let until = self.agent.now + Duration::from_secs(120) + longest_interval * 3;
        while self.agent.now < until {
            self.answer_all()?;
            self.agent.tick(until)?;
        }
        self.answer_all()?;

        self.agent.events.clear();
        self.agent.next_comparison.1 = until + longest_interval;
        self.agent.settle()
    }
}
