//! Simulates several operators who rotate the gossip keys concurrently and disagree about which key to use.
//! Occasionally, the agent that runs a command crashes partway through. `check/keyring.rs` checks the results.

use std::collections::BTreeMap;

use lictor_core::api::Response;
use lictor_core::api::keyring::Request;
use lictor_core::gossip::Key;
use lictor_core::id::CallId;
use lictor_core::keyring::format_key;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::keyring::{Keyrings, keys_of};
use crate::check::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::fault::machines::Crash;
use crate::fault::{Fault as _, Severity, Target};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::require;
use crate::stats::{Counts, counts};
use crate::violation;

/// The maximum number of polls while waiting for a command to change a keyring.
const MAX_POLLS: u32 = 100;

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "keyring",
    draw: |rng, _| json(&KeyringPlan::draw(rng)),
    build: |_, settings| Ok(Box::new(Operators::new(read(settings)?))),
};

/// The file in which an agent stores the members that it knows.
const MEMBERS: &str = "agent/members";
/// The pause between two attempts to install the final key.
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

/// The keyring workload.
#[derive(Debug)]
struct Operators {
    plan: KeyringPlan,
    rng: Rng,
    /// The initial key from the agents' configuration.
    first: Option<Key>,
    /// Whether the simulated operators may start sending keyring commands. This becomes true once every agent knows all
    /// other agents and would still know them after a restart.
    may_begin: bool,
    open: BTreeMap<CallId, usize>,
    commands: Commands,
}

impl Operators {
    fn new(plan: KeyringPlan) -> Self {
        Self {
            plan,
            rng: Rng::seeded(0),
            first: None,
            may_begin: false,
            open: BTreeMap::new(),
            commands: Commands::default(),
        }
    }

    /// Returns the key with the given number. Key 0 is the initial key.
    fn key(&self, number: u8) -> String {
        let first = self.first.as_ref().filter(|_| number == 0);
        format_key(
            &first.cloned().unwrap_or_else(|| Key::new(&[number; 16]).expect("16 bytes should be a valid key length")),
        )
    }

    /// Generates a random command, which may not be valid for the current keyrings.
    fn draw_request(&mut self) -> Request {
        let number =
            u8::try_from(self.rng.below(u64::from(self.plan.keys) + 1)).expect("the key number should fit in a u8");
        let key = self.key(number);
        match self.rng.below(20) {
            0 => Request::List,
            1..=7 => Request::Install(key),
            8..=13 => Request::Use(key),
            _ => Request::Remove(key),
        }
    }

    /// Returns the next keyring command needed to rotate all agents to the run's final key. Returns `None` once every
    /// keyring holds only that key.
    fn last_request(&self, world: &World) -> Option<Request> {
        let last = self.key(self.plan.keys + 1);
        let rings: Vec<Vec<String>> =
            world.agents().map(|(_, agent)| keys_of(agent).iter().map(format_key).collect()).collect();
        if rings.iter().any(|ring| !ring.contains(&last)) {
            return Some(Request::Install(last));
        }
        if rings.iter().any(|ring| ring[0] != last) {
            return Some(Request::Use(last));
        }
        rings.into_iter().flatten().find(|key| *key != last).map(Request::Remove)
    }

    fn pause(&mut self, world: &mut World, operator: usize) {
        let (low, high) = self.plan.pause_ms;
        let pause = Duration::from_millis(self.rng.between(low, high));
        world.set_timer(if world.phase() == Phase::Faults { pause } else { LAST_PAUSE }, operator as u64);
    }

    fn send(&mut self, world: &mut World, operator: usize, request: Request) {
        let host = self.rng.below(world.host_count() as u64) as usize;
        let (low, high) = self.plan.timeout_ms;
        let timeout = Duration::from_millis(self.rng.between(low, high));
        let Some(id) = world.ask(host, Ask::new(request).by(operator).within(timeout)) else {
            return self.pause(world, operator);
        };
        self.open.insert(id, operator);
        let has_full_faults = Severity::of(&world.plan.faults) == Severity::Full;
        if world.phase() == Phase::Faults && has_full_faults && self.rng.percent(self.plan.crash_percent) {
            self.commands.crashed += 1;
            // Each step of a command takes a few network round trips. A round trip takes from microseconds to tens of
            // milliseconds.
            let after = Duration::from_micros(1 << self.rng.between(8, 18));
            let down_ms = self.rng.between(100, 3_000);
            world.schedule(
                after,
                format!("the agent on {} crashes during a keyring command", name(host)),
                move |world| {
                    let is_over = world.phase() != Phase::Faults || world.agent(host).is_none();
                    if is_over { Ok(()) } else { Crash { target: Target::Host(host), down_ms }.begin(world) }
                },
            );
        } else if world.phase() == Phase::Faults && has_full_faults && self.rng.one_in(8) {
            let other = self.rng.below(world.host_count() as u64) as usize;
            let pause = Duration::from_millis(self.rng.between(2_000, 8_000));
            pause_at_change(world, (other, pause), all_keys(world), MAX_POLLS);
        }
    }
}

fn all_keys(world: &World) -> Vec<Vec<Key>> {
    world.agents().map(|(_, agent)| keys_of(agent)).collect()
}

/// Pauses `host` as soon as any agent's keyring changes. This catches the host after it has agreed to the keyring
/// change, and prevents it from acknowledging the change.
fn pause_at_change(world: &mut World, (host, pause): (usize, Duration), before: Vec<Vec<Key>>, polls_left: u32) {
    let after = world.net.round_trip() / 4;
    world.schedule(
        after,
        format!("{} will be paused if the keyring of any agent has changed", name(host)),
        move |world| {
            match world.phase() {
                Phase::Faults if all_keys(world) != before => world.pause_host(host, pause),
                Phase::Faults if polls_left > 0 => pause_at_change(world, (host, pause), before, polls_left - 1),
                _ => {}
            }
            Ok(())
        },
    );
}

/// Returns whether all agents know each other and have saved their member lists to disk. Key rotation waits for this,
/// because an agent that is new to a pool may have a different key.
pub(super) fn know_each_other(world: &mut World) -> bool {
    let names: Vec<String> = world.hosts.iter().map(|host| host.config.name.clone()).collect();
    world.agents().filter(|(_, agent)| agent.gossip().live() == names.len()).count() == names.len()
        && world.hosts.iter_mut().enumerate().all(|(number, host)| {
            let file = host.disk.contents(MEMBERS).unwrap_or_default();
            let is_there = |name: &String| file.windows(name.len()).any(|bytes| bytes == name.as_bytes());
            names.iter().enumerate().all(|(other, name)| other == number || is_there(name))
        })
}

impl Workload for Operators {
    fn name(&self) -> &'static str {
        "keyring"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Keyrings::default())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("keyring", 0);
        self.first = world.agents().next().and_then(|(_, agent)| keys_of(agent).first().cloned());
        require!(
            self.first.is_some(),
            "run/valid-plan",
            [],
            "the `keyring` workload requires gossip encryption: set `encrypted` in the plan's `pool`"
        );
        (0..self.plan.operators).for_each(|operator| self.pause(world, operator));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, operator: u64) -> CheckOutcome {
        let operator = operator as usize;
        if !self.may_begin {
            self.may_begin = know_each_other(world);
            world.set_timer(Duration::from_millis(100), operator as u64);
            return Ok(());
        }
        if world.phase() == Phase::Faults {
            let request = self.draw_request();
            self.send(world, operator, request);
        } else if operator == 0 {
            // After the faults, one operator rotates all agents to the final key.
            match self.last_request(world) {
                Some(request) => self.send(world, operator, request),
                None => world.set_timer(LAST_PAUSE, 0),
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let Some(operator) = self.open.remove(&id) else { return Ok(()) };
        let lictor_core::api::Request::Keyring(request) = &call.call.request else { return Ok(()) };
        match answer {
            Answer::Reply(Ok(Response::Keyrings(rings))) if rings.iter().all(|ring| ring.error().is_none()) => {
                match request {
                    Request::List => self.commands.listed += 1,
                    Request::Install(_) => self.commands.installed += 1,
                    Request::Use(_) => self.commands.used += 1,
                    Request::Remove(_) => self.commands.removed += 1,
                }
            }
            Answer::Reply(Ok(_)) => self.commands.failed += 1,
            _ => self.commands.unknown += 1,
        }
        self.pause(world, operator);
        Ok(())
    }

    /// Checks that a key rotation completes after all faults have ended.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        match self.last_request(world).filter(|_| self.may_begin) {
            Some(request) => Err(violation!(
                "keyring/rotation-completes",
                [],
                "the key rotation has not finished: the next step is {request:?}"
            )),
            None => Ok(()),
        }
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        // Allow each command to fail once, because a member may not have rejoined yet.
        let commands = u32::from(self.plan.keys) + 4;
        world.time_to_see_all() + (LAST_PAUSE + Duration::from_secs(12)) * commands
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("keyring", self.commands.named())]
    }
}
