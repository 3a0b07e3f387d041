//! An operator starts the cluster from another cluster's snapshot, while clients read and servers crash. The operator
//! may skip some servers, or give them a wrong snapshot at first.

use bytes::Bytes;
use lictor_core::api::catalog::Filter;
use lictor_core::api::kv::Entry;
use lictor_core::api::{Consistency, ReadOptions, catalog, kv, session};
use lictor_core::id::Index;
use lictor_core::io::{FileOp, Notice, ServerEvent};
use lictor_core::recovery::bootstrap::{self, Options};
use lictor_core::rng::Rng;
use lictor_core::store::{Contents, Store};
use lictor_core::time::Duration;
use lictor_model::State;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::imports::contents;
use super::{Built, Kind, Workload, json, read, upgrade};
use crate::check::bootstrap::{Bootstrap, SAVED_KEY};
use crate::check::{CheckOutcome, Checker, restores};
use crate::violation;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;
use crate::world::stats::{Counts, counts};

pub(crate) const KIND: Kind = Kind {
    key: "bootstrap",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |plan, settings| build(plan, read(settings)?),
};

/// The snapshot that the operator gives to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Given {
    Right,
    /// An empty snapshot, which the operator replaces later.
    Wrong,
    Nothing,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    /// The snapshot of each server. Further servers get the right one, and so does at least one founder.
    given: Vec<Given>,
    /// The time at which the operator replaces the wrong snapshots.
    corrected_ms: u64,
    /// An index that all new indexes must exceed.
    min_index: u32,
    /// Whether the operator omits `min_index`, so that the founder continues at its time of day.
    follows_clock: bool,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        let choices = [Given::Right, Given::Right, Given::Nothing, Given::Nothing, Given::Wrong];
        let count = if rng.one_in(3) { 0 } else { 5 };
        let given = (0..count).map(|_| *rng.pick(&choices)).collect();
        let corrected_ms = rng.between(100, 4_000);
        let min_index = *rng.pick(&[None, Some(0), Some(500), Some(1 << 30)]);
        Self { given, corrected_ms, min_index: min_index.unwrap_or_default(), follows_clock: min_index.is_none() }
    }
}

counts! {
    /// Counts of the complications during a bootstrap.
    Complications {
        /// Servers that got no snapshot.
        skipped: "servers without the snapshot",
        /// Servers that got a wrong snapshot at first.
        corrected: "wrong snapshots",
        /// Foundings after a founder had crashed before its first log write.
        repeated: "repeated foundings",
    }
}

#[derive(Debug)]
struct Operator {
    settings: Settings,
    is_founded: bool,
    counts: Complications,
}

/// Returns the servers that found the cluster. Fails if they could not start from a snapshot.
pub(super) fn founders(plan: &Plan) -> Result<Vec<usize>, String> {
    let expects = plan.pool.as_ref().is_some_and(|pool| pool.expects);
    let founders: Vec<usize> = (0..plan.servers()).filter(|host| expects || !plan.hosts[*host].joins).collect();
    if founders.is_empty() || !expects && founders.len() > 1 {
        return Err("set `pool.expects`, or set `joins` on all servers but one".to_owned());
    }
    Ok(founders)
}

fn build(plan: &Plan, mut settings: Settings) -> Built {
    let founders = founders(plan)?;
    let last = founders[founders.len() - 1];
    if plan.has(upgrade::KIND.key) {
        return Err("earlier releases cannot start from a snapshot: remove `upgrade`".to_owned());
    }
    settings.given.resize(plan.servers(), Given::Right);
    if founders.iter().all(|host| settings.given[*host] != Given::Right) {
        settings.given[last] = Given::Right;
    }
    let operator = Operator { settings, is_founded: false, counts: Complications::default() };
    Ok(Clients::boxed(operator, 4, (1, 150)))
}

/// Generates the other cluster's store. It has no settings or ACL records, which could lock the clients out.
fn draw_store(rng: &mut Rng) -> Store {
    let Contents { index, nodes, mut services, checks, sessions, mut entries, .. } = contents::draw(rng);
    // The generated addresses are arbitrary text, which DNS cannot serve.
    services.iter_mut().for_each(|service| service.address.clear());
    entries.push(Entry {
        key: Bytes::from_static(SAVED_KEY),
        value: Bytes::new(),
        flags: 0,
        create_index: index,
        modify_index: index,
        lock_index: 0,
        session: None,
    });
    let contents = Contents { index, nodes, services, checks, sessions, entries, ..Contents::default() };
    contents.into_store().expect("generated contents should be consistent")
}

/// Runs `lictor snapshot bootstrap` on a stopped host. A first attempt may end in a power loss.
pub(super) fn run_command(world: &mut World, host: usize, store: &Store, options: &Options) -> CheckOutcome {
    let target = &mut world.hosts[host];
    for is_interrupted in [target.disk_rng.one_in(3), false] {
        let checksum = store.kv_len() as u64;
        let mut ops: Vec<FileOp> = bootstrap::prepare(&mut target.disk, store.clone(), checksum, options.clone())
            .map_err(|why| {
                violation!("bootstrap/repeatable", [Host(host)], "{} refused a snapshot: {why}", name(host))
            })?
            .collect();
        if is_interrupted {
            ops.truncate(target.disk_rng.below(ops.len() as u64) as usize);
            target.disk.repair(&ops);
            target.disk.lose_power(&mut target.disk_rng);
        } else {
            ops.iter().for_each(|op| target.place_file(op));
        }
    }
    Ok(())
}

impl Workload for Operator {
    fn name(&self) -> &'static str {
        KIND.key
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Bootstrap)]
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        let saved = draw_store(&mut world.rng(KIND.key, 0));
        let mut options = Options::default();
        options.min_index = (!self.settings.follows_clock).then(|| Index(self.settings.min_index.into()));
        options.datacenter = Some(world.hosts[0].config.datacenter.clone());
        let prepared = State::bootstrapped(&State::of(&saved), options.min_index.unwrap_or_default());
        world.record.unraised_state = self.settings.follows_clock.then(|| prepared.clone());
        world.record.initial_state = Some(prepared);
        for (host, given) in self.settings.given.iter().enumerate() {
            match given {
                Given::Right => run_command(world, host, &saved, &options)?,
                Given::Nothing => self.counts.skipped += 1,
                Given::Wrong => {
                    self.counts.corrected += 1;
                    run_command(world, host, &Store::default(), &options)?;
                    let saved = saved.clone();
                    let options = options.clone();
                    let after = Duration::from_millis(self.settings.corrected_ms.min(world.plan.fault_ms));
                    world.schedule(
                        after,
                        format!("the operator corrects the snapshot of {}", name(host)),
                        move |world| {
                            // A fault may have replaced the server.
                            if world.hosts[host].server != host {
                                return Ok(());
                            }
                            world.stop_host(host, false)?;
                            run_command(world, host, &saved, &options)?;
                            world.start_host(host)
                        },
                    );
                }
            }
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Servers(ServerEvent::Bootstrapped { .. }) = notice else { return Ok(()) };
        self.counts.repeated += u64::from(std::mem::replace(&mut self.is_founded, true));
        if let Some(agent) = world.agent(host).filter(|_| self.settings.follows_clock) {
            restores::check_follows_clock(world, agent.store().restored_at())?;
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KIND.key, self.counts.named())]
    }
}

impl Traffic for Operator {
    fn next(&mut self, _: &mut World, Turn { rng, .. }: Turn<'_>) -> Option<Step> {
        let consistency = *rng.pick(&[Consistency::Stale, Consistency::Stale, Consistency::Default]);
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        Some(match rng.below(4) {
            0 => Step::new(catalog::Request::Nodes { filter: Filter::default(), read }),
            1 => Step::new(session::Request::List { read }),
            _ => Step::new(kv::Request::Get { key: Bytes::from_static(SAVED_KEY), read }),
        })
    }
}
