//! Gives the agents TLS certificates, of which some lack the servers' name.
//! [`check::server_names`](crate::check::server_names) has the rules.

use lictor_core::io::{Input, NameSettings};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{HostChange, Kind, Workload, backups, json, read};
use crate::check::server_names::{Verification, verifies_own_servers};
use crate::check::{CheckOutcome, Checker};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::{RngExt as _, Stream, stream};
use crate::world::kernel::{Phase, World};
use crate::world::stats::Counts;

const KEY: &str = "server_names";

/// The interval at which the operator looks at the certificates.
const PERIOD: Duration = Duration::from_secs(1);

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |_, settings| Ok(Box::new(ServerNames { settings: read(settings)?, rng: Rng::seeded(0), renewals: 0 })),
};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    /// Whether each server starts with a certificate that lacks the name.
    unnamed: Vec<bool>,
    /// The chance per second during the faults that such a server gets a certificate with the name.
    renewal_percent: u64,
    /// The host that has `verify_server_hostname = false`.
    disabled: Option<usize>,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        let is_mixed = rng.one_in(2);
        Self {
            unnamed: (0..5).map(|_| is_mixed && rng.one_in(2)).collect(),
            renewal_percent: *rng.pick(&[0, 20, 50]),
            disabled: rng.one_in(4).then(|| rng.below(7) as usize),
        }
    }
}

/// Adds this workload to one in three generated plans.
pub(crate) fn add(plan: &mut Plan) {
    let rng = &mut stream(plan.seed, Stream::Workload(KEY, 1));
    if rng.one_in(3) {
        plan.workloads.insert(KEY.to_owned(), json(&Settings::draw(rng)));
    }
}

#[derive(Debug)]
struct ServerNames {
    settings: Settings,
    rng: Rng,
    renewals: u64,
}

/// Replaces the certificate of a server, and reloads its agent.
fn install(world: &mut World, host: usize, has_name: bool) {
    let Some(settings) = &mut world.hosts[host].name_settings else { return };
    settings.has_name = Some(has_name);
    let input = Input::ServerName(settings.clone());
    if world.agent(host).is_some() {
        world.feed(host, input);
    }
}

impl Workload for ServerNames {
    fn name(&self) -> &'static str {
        KEY
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Verification::default())]
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng(KEY, 0);
        // The reports travel in gossip tags, for which that workload's padding leaves no space.
        if world.plan.pool.is_none() || world.plan.has(backups::KIND.key) {
            return Ok(());
        }
        for (number, host) in world.hosts.iter_mut().enumerate() {
            host.name_settings = Some(NameSettings {
                domain: "consul".to_owned(),
                has_name: Some(host.config.server && self.settings.unnamed.get(number) != Some(&true)),
                is_disabled: self.settings.disabled == Some(number),
            });
        }
        Ok(())
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.set_timer(PERIOD, 0);
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        // The operator gives a replacement a client agent's certificate by mistake.
        if change == HostChange::Wiped && world.phase() == Phase::Faults && self.rng.one_in(2) {
            install(world, host, false);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        world.set_timer(PERIOD, timer);
        let is_required = world.agents().any(|(_, agent)| verifies_own_servers(world, agent));
        for host in 0..world.host_count() {
            let target = &world.hosts[host];
            let lacks_name = target.name_settings.as_ref().is_some_and(|settings| settings.has_name == Some(false));
            if !target.config.server || !lacks_name {
                continue;
            }

            // The operator follows the warning of a refused server.
            let is_refused = is_required && target.agent.is_some();
            if is_refused || world.phase() == Phase::Faults && self.rng.percent(self.settings.renewal_percent) {
                install(world, host, true);
                self.renewals += 1;
            }
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KEY, vec![("certificates that gained the name", self.renewals)])]
    }
}
