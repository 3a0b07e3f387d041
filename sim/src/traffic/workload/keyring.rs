//! Simulates operators who rotate the gossip keys of all pools, concurrently and without agreeing on a key. Agents
//! crash or pause in the middle of a command. `check/keyring.rs` checks the results.
//!
//! A member that is absent during a rotation cannot rejoin with its old keys. If members can leave or lose their disks,
//! the operators therefore change the primary key only after the faults.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use lictor_core::api::keyring::Request;
use lictor_core::api::{self, Response};
use lictor_core::gossip::{Gossip, Key, Status, Tags};
use lictor_core::id::CallId;
use lictor_core::keyring::format_key;
use lictor_core::rng::Rng;
use lictor_core::state_file;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::client::{Client, Step};
use super::{HostChange, Kind, Workload, json, read};
use crate::check::keyring::{Keyrings, Ledger, MAX_OPERATIONS, is_invalid};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::machines::Crash;
use crate::world::fault::{Fault as _, Needs, Severity, Target};
use crate::world::kernel::remote::{TIME_TO_MEET, datacenter_at};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::world::stats::{Counts, counts};
use crate::world::tally::exempts;

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "keyring",
    draw: |rng, _| json(&KeyringPlan::draw(rng)),
    build: |_, settings| Ok(Operators::boxed("keyring", read(settings)?, false)),
};

/// The maximum number of polls while waiting for a command to change a keyring.
const MAX_POLLS: u32 = 100;

/// The number of the key to which all agents rotate at the end of a run.
const LAST_KEY: u8 = u8::MAX;

/// The pause between two commands after the faults.
const LAST_PAUSE: Duration = Duration::from_secs(1);

/// The settings of the keyring workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyringPlan {
    /// The number of operators.
    pub operators: usize,
    /// The number of keys that the operators choose from, in addition to the initial key.
    pub keys: u8,
    /// The minimum and maximum time that an operator waits between commands, in milliseconds.
    pub pause_ms: (u64, u64),
    /// The range of an operator's timeout.
    pub timeout_ms: (u64, u64),
    /// The percentage of commands that are interrupted by a crash of the agent. Applies only if the plan allows such
    /// faults.
    pub crash_percent: u64,
}

impl KeyringPlan {
    fn draw(rng: &mut Rng) -> Self {
        let pause = *rng.pick(&[50, 200, 1_000]);
        let timeout = *rng.pick(&[2_000, 20_000, 60_000]);
        Self {
            operators: *rng.pick(&[1, 2, 2, 2, 3]),
            keys: *rng.pick(&[1, 2, 3]),
            pause_ms: (pause / 5, pause),
            timeout_ms: (timeout / 2, timeout),
            crash_percent: *rng.pick(&[0, 5, 20]),
        }
    }
}

counts! {
    /// Counts of keyring commands.
    Commands {
        /// Keys that all agents have installed.
        installed: "installed",
        /// Keys that all agents have begun to use.
        used: "used",
        /// Keys that all agents have removed.
        removed: "removed",
        /// Successful listings of the keys.
        listed: "listed",
        /// Commands that failed.
        failed: "failed",
        /// Commands with an unknown outcome.
        unknown: "unknown",
        /// Agents that crashed during a command.
        crashed: "agents crashed during a command",
    }
}

/// Whether members can leave or lose their disks in any datacenter.
#[derive(Debug, Default)]
struct Turnover(bool);

/// The operators of one datacenter.
#[derive(Debug)]
pub(super) struct Operators {
    name: &'static str,
    plan: KeyringPlan,
    /// Whether an operator sends a command only when no other command is pending.
    takes_turns: bool,
    client: Client,
    /// The number of the key that the operators are rotating to.
    target: u64,
    commands: Commands,
    /// The number of commands with an invalid key.
    invalid: u64,
}

/// Returns the key with the given number. Key 0 is the initial key.
fn key(world: &World, number: u8) -> String {
    let first = world.hosts[0].config.gossip.encryption.key.clone().filter(|_| number == 0);
    format_key(&first.unwrap_or_else(|| Key::new(&[number; 16]).expect("16 bytes should be a valid key length")))
}

fn datacenter_count(world: &World) -> usize {
    world.plan.datacenter.as_ref().map_or(1, |place| place.datacenters)
}

impl Operators {
    pub(super) fn boxed(name: &'static str, plan: KeyringPlan, takes_turns: bool) -> Box<dyn Workload> {
        Box::new(Self {
            name,
            plan,
            takes_turns,
            client: Client::new(name),
            target: 1,
            commands: Commands::default(),
            invalid: 0,
        })
    }

    /// Returns an operator's next command, which may not be valid for the current keyrings.
    fn draw_request(&mut self, world: &World) -> Option<Request> {
        let ledger = world.record.shared.lock::<Ledger>();
        let must_wait = (self.takes_turns || !world.has_clients()) && ledger.has_open_command();
        if must_wait || ledger.ready.len() < datacenter_count(world) {
            return None;
        }
        if !world.has_clients() {
            return ledger.next_step(&key(world, LAST_KEY)).filter(|_| world.runs_final_scripts());
        }
        let rng = self.client.rng(world);
        let keys = u64::from(self.plan.keys) + 1;
        let any = if rng.one_in(20) { "not a key".to_owned() } else { key(world, rng.below(keys) as u8) };
        // Several operators interfere with each other most if their commands are random.
        let request = match rng.below(if self.plan.operators > 1 { 12 } else { 20 }) {
            0 => Request::List,
            1..=3 => Request::Install(any),
            4..=6 => Request::Use(any),
            7..=9 => Request::Remove(any),
            _ => ledger.next_step(&key(world, (self.target % keys) as u8)).unwrap_or_else(|| {
                self.target += 1;
                Request::List
            }),
        };
        Some(request).filter(|it| !matches!(it, Request::Use(_)) || !world.record.shared.lock::<Turnover>().0)
    }

    fn pause(&mut self, world: &mut World, operator: usize) {
        let (low, high) = self.plan.pause_ms;
        let pause = Duration::from_millis(self.client.rng(world).between(low, high).max(1));
        world.set_timer(if world.phase() == Phase::Faults { pause } else { LAST_PAUSE }, operator as u64);
    }

    /// Sends a command. Returns `false` if the agent is down.
    fn send(&mut self, world: &mut World, operator: usize, host: usize, request: &Request) -> Result<bool, String> {
        let (low, high) = self.plan.timeout_ms;
        let timeout = Duration::from_millis(self.client.rng(world).between(low, high));
        let step = Step::from(Ask::new(request.clone()).by(operator).within(timeout)).at(host);
        let Some(id) = self.client.send(world, step)? else { return Ok(false) };
        world.record.shared.lock::<Ledger>().begin((world.datacenter_number(), id), request.clone());
        Ok(true)
    }

    /// Sometimes crashes the agent that runs a command, or pauses another agent.
    fn disrupt(&mut self, world: &mut World, host: usize) {
        let other = self.client.pick_host(world);
        let rng = self.client.rng(world);
        if rng.percent(self.plan.crash_percent) {
            self.commands.crashed += 1;
            // Each step of a command takes a few round trips, of microseconds to tens of milliseconds.
            let after = Duration::from_micros(1 << rng.between(8, 18));
            let crash = Crash { target: Target::Host(host), down_ms: rng.between(100, 3_000) };
            world.schedule(after, format!("{} crashes during a keyring command", name(host)), move |world| {
                if world.phase() == Phase::Faults && world.agent(host).is_some() { crash.begin(world) } else { Ok(()) }
            });
        } else if rng.one_in(6) {
            pause_at_change(world, other, Duration::from_millis(rng.between(2_000, 8_000)), world.now(), MAX_POLLS);
        }
    }
}

/// Pauses `host` as soon as any keyring changes after `since`. The host has then agreed to the change, but cannot
/// confirm it.
fn pause_at_change(world: &mut World, host: usize, pause: Duration, since: Instant, polls_left: u32) {
    let after = if datacenter_count(world) > 1 { Duration::from_millis(10) } else { world.net.round_trip() / 4 };
    world.schedule(after, format!("{} will be paused if a keyring has changed", name(host)), move |world| {
        let has_changed = world.record.shared.lock::<Ledger>().last_change > since;
        match world.phase() {
            Phase::Faults if has_changed => world.pause_host(host, pause),
            Phase::Faults if polls_left > 0 => pause_at_change(world, host, pause, since, polls_left - 1),
            _ => {}
        }
        Ok(())
    });
}

/// Follows the advice of a failed command: makes the agents forget a member that they knew only before a restart.
fn remove_if_gone(world: &mut World, node: &str) {
    let is_unseen = !node.contains('.') && world.agents().all(|(_, agent)| agent.gossip().member(node).is_none());
    // One command suffices, at any agent.
    let host = world.agents().map(|(host, _)| host).last();
    if let Some(host) = host.filter(|_| is_unseen) {
        world.tell(host, api::agent::Request::ForceLeave { node: node.to_owned(), prune: false });
    }
}

/// The content of `agent/wan`.
#[derive(Debug, Deserialize)]
struct WanFile {
    left: bool,
    servers: BTreeSet<SocketAddr>,
}

/// The content of `agent/members`.
#[derive(Debug, Deserialize)]
struct MembersFile {
    left: bool,
    members: Vec<SavedMember>,
}

#[derive(Debug, Deserialize)]
struct SavedMember {
    name: String,
    _address: SocketAddr,
    _tags: Tags,
    status: SavedStatus,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
enum SavedStatus {
    Here,
    Failed,
    Left,
}

/// Returns the members that an agent would restore from this content of `agent/members`.
fn restored_members(bytes: &[u8]) -> BTreeSet<String> {
    let file = state_file::open::<MembersFile>(bytes).ok().filter(|file| !file.left);
    let members = file.into_iter().flat_map(|file| file.members);
    members.filter(|member| member.status != SavedStatus::Left).map(|member| member.name).collect()
}

/// Returns whether a pool has exactly `size` members, all of them alive.
fn is_complete(pool: &Gossip, size: usize) -> bool {
    pool.live() == size && pool.members().all(|member| matches!(member.status(), Status::Alive | Status::Left))
}

/// Returns whether this datacenter's agents know all members of their pools, and would know them after a restart.
fn is_ready(world: &mut World) -> bool {
    let directory = world.remote_mut().map_or_default(|remote| remote.directory.clone());
    let all_servers = directory.concat().len();
    let remote_servers = all_servers.saturating_sub(world.plan.servers());
    let here = world.datacenter_number();
    let members = world.hosts.iter().filter(|host| !host.left_for_good);
    let names: Vec<String> = members.map(|host| host.config.name.clone()).collect();
    // An agent that was down while a member left waits for that member until an operator removes it.
    let departed: Vec<String> =
        world.hosts.iter().filter(|host| host.left_for_good).map(|host| host.config.name.clone()).collect();
    world.hosts.iter_mut().filter(|host| !host.left_for_good).all(|host| {
        let Some(agent) = host.agent.as_ref().filter(|it| is_complete(it.gossip(), names.len())) else { return false };
        let restored = restored_members(&host.disk.contents("agent/members").unwrap_or_default());
        let is_saved = |name: &String| restored.contains(name);
        let wan_file = host.disk.contents("agent/wan").and_then(|bytes| state_file::open::<WanFile>(&bytes).ok());
        let saved = wan_file.iter().filter(|file| !file.left).flat_map(|file| &file.servers);
        names.iter().all(|name| *name == host.config.name || is_saved(name))
            && departed.iter().all(|name| !is_saved(name) || agent.gossip().member(name).is_some())
            && agent.wan().is_none_or(|wan| {
                is_complete(wan, all_servers)
                    && agent.datacenter_ids().count() + 1 == directory.len()
                    && saved.filter(|address| datacenter_at(**address) != Some(here)).count() == remote_servers
            })
    })
}

impl Workload for Operators {
    fn name(&self) -> &'static str {
        self.name
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Keyrings)]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        let plan = &world.plan;
        require!(
            plan.pool.as_ref().is_some_and(|pool| pool.encrypted),
            "run/valid-plan",
            [],
            "rotating gossip keys requires encryption: set `encrypted` in the plan's `pool`"
        );
        let has_leaves =
            Severity::of(&plan.faults) == Severity::Full && (plan.has("pools") || super::exec::may_cause_leaves(plan));
        let has_newcomers = plan.hosts.iter().any(|host| host.joins)
            || plan.faults.iter().any(|fault| !matches!(fault.needs(), Needs::Nothing | Needs::Encryption));
        world.record.shared.lock::<Turnover>().0 |= has_leaves || has_newcomers;
        (0..self.plan.operators).for_each(|operator| self.pause(world, operator));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, operator: u64) -> CheckOutcome {
        let operator = operator as usize;
        let here = world.datacenter_number();
        let was_ready = world.record.shared.lock::<Ledger>().ready.contains(&here);
        if !was_ready && is_ready(world) {
            world.record.shared.lock::<Ledger>().handle_ready(here);
        }
        let host = self.client.pick_host(world);
        match self.draw_request(world) {
            Some(request) if self.send(world, operator, host, &request)? => {
                if request == Request::List && self.client.rng(world).one_in(4) {
                    // The burst exceeds the limit on concurrent commands. No operator waits for its answers.
                    for _ in 0..=MAX_OPERATIONS {
                        self.send(world, self.plan.operators, host, &request)?;
                    }
                } else if world.phase() == Phase::Faults && Severity::of(&world.plan.faults) == Severity::Full {
                    self.disrupt(world, host);
                }
            }
            _ => self.pause(world, operator),
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.client.receive(id, &call, &answer)?;
        let api::Request::Keyring(request) = &call.call.request else { return Ok(()) };
        if let Answer::Reply(Ok(Response::Keyrings(rings))) = &answer
            && !world.has_clients()
        {
            rings.iter().flat_map(|ring| ring.errors.keys()).for_each(|node| remove_if_gone(world, node));
        }
        *match answer {
            _ if is_invalid(request) => &mut self.invalid,
            Answer::Reply(Ok(Response::Keyrings(rings))) if rings.iter().all(|ring| ring.error().is_none()) => {
                match request {
                    Request::List => &mut self.commands.listed,
                    Request::Install(_) => &mut self.commands.installed,
                    Request::Use(_) => &mut self.commands.used,
                    Request::Remove(_) => &mut self.commands.removed,
                }
            }
            Answer::Reply(Ok(_)) => &mut self.commands.failed,
            _ => &mut self.commands.unknown,
        } += 1;
        if call.client < self.plan.operators {
            self.pause(world, call.client);
        }
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        let mut ledger = world.record.shared.lock::<Ledger>();
        if change == HostChange::Stopped {
            ledger.handle_stop(world, host);
        }
        if change == HostChange::Wiped || world.hosts[host].left_for_good {
            ledger.handle_departure(world.now());
        }
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        let mut ledger = world.record.shared.lock::<Ledger>();
        // The last rotation must not begin before every member is back.
        ledger.ready.remove(&world.datacenter_number());
        Ok(())
    }

    /// Checks that a rotation completes in all datacenters once the faults have ended. A member that has failed for good
    /// blocks every rotation until it is removed.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        if !world.runs_final_scripts() {
            return Ok(());
        }
        let ledger = world.record.shared.lock::<Ledger>();
        let is_blocked = ledger.ready.len() < datacenter_count(world) && world.record.shared.lock::<Turnover>().0;
        let step = ledger.next_step(&key(world, LAST_KEY)).filter(|_| self.plan.operators > 0);
        require!(
            step.is_none() || exempts("keyring/rotation-completes", is_blocked),
            "keyring/rotation-completes",
            [],
            "the key rotation has not finished: the next step is {step:?}"
        );
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        // Allow each command to fail once.
        let commands = (LAST_PAUSE + Duration::from_secs(12)) * (u32::from(self.plan.keys) + 4);
        commands + if datacenter_count(world) > 1 { TIME_TO_MEET } else { world.time_to_see_all() }
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(self.name, [self.commands.named(), vec![("invalid keys", self.invalid)]].concat())]
    }
}
