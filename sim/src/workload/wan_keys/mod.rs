//! A workload in which one operator per datacenter rotates the gossip keys of all pools. [`ledger`] checks the results.

mod ledger;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use lictor_core::api::keyring::Request;
use lictor_core::api::{self, Error, Response};
use lictor_core::error::Busy;
use lictor_core::gossip::Key;
use lictor_core::id::CallId;
use lictor_core::keyring::format_key;
use lictor_core::rng::Rng;
use lictor_core::state_file;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::keyring::know_each_other;
use super::timers::Timers;
use super::{HostChange, Kind, Workload, json, read};
use crate::check::{CheckOutcome, Checker};
use crate::fault::Severity;
use crate::kernel::remote::{TIME_TO_MEET, datacenter_at};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::require;
use crate::stats::{Counts, counts};
use ledger::{AllKeyrings, Ledger};

/// The registry entry of the `wan_keys` workload.
pub(crate) const KIND: Kind = Kind {
    key: "wan_keys",
    draw: |rng, _| json(&Settings { pause_ms: *rng.pick(&[100, 1_000, 4_000]), takes_turns: !rng.one_in(3) }),
    build: |_, settings| Ok(Box::new(Operator::new(read(settings)?))),
};

/// Number of keys that operators choose from. The final rotation uses one extra key, whose number is `KEYS`.
const KEYS: u8 = 3;
/// A key that is not valid base64.
const INVALID_KEY: &str = "not a key";
/// Maximum number of concurrent keyring operations on a server.
const MAX_OPERATIONS: usize = 16;
/// How often the simulated operator checks whether its command has changed any keyring yet.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Settings of one datacenter's operator.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// Longest pause between two commands.
    pause_ms: u64,
    /// Whether the operator sends a command only when no other command is pending.
    takes_turns: bool,
}

counts! {
    /// Counts of keyring commands.
    Commands {
        /// Successful list commands.
        listed: "listed",
        /// Successful changes.
        changed: "changed",
        /// Commands that failed.
        failed: "failed",
        /// Commands with an invalid key.
        invalid: "invalid keys",
    }
}

/// The content of `agent/wan`.
#[derive(Debug, Deserialize)]
struct WanFile {
    left: bool,
    servers: BTreeSet<SocketAddr>,
}

/// A scheduled step of the operator.
#[derive(Clone, Copy, Debug)]
enum Step {
    Command,
    /// Waits for the first keyring change after the given time, and then pauses a host so that the host cannot confirm
    /// the change.
    PauseAfterChange(Instant),
}

/// The operator of one datacenter.
#[derive(Debug)]
struct Operator {
    settings: Settings,
    rng: Rng,
    timers: Timers<Step>,
    /// The gossip key that the operator is rotating to, identified by its number.
    target: u8,
    open_calls: usize,
    counts: Commands,
}

fn key(number: u8) -> String {
    format_key(&Key::new(&[number; 16]).expect("16 bytes should be a valid key length"))
}

fn datacenter_count(world: &World) -> usize {
    world.plan.datacenter.as_ref().map_or(1, |place| place.datacenters)
}

/// Returns whether this datacenter's agents know all members of their pools, and have saved their member lists to disk.
fn is_ready(world: &mut World) -> bool {
    let Some(directory) = world.remote_mut().map(|remote| remote.directory.clone()) else { return false };
    let (all, servers, here) = (directory.concat().len(), world.plan.servers(), world.datacenter_number());
    know_each_other(world)
        && world.hosts[..servers].iter_mut().all(|host| {
            let file = host.disk.contents("agent/wan").and_then(|bytes| state_file::open::<WanFile>(&bytes).ok());
            let remote = file.iter().filter(|file| !file.left).flat_map(|file| &file.servers);
            remote.filter(|address| datacenter_at(**address) != Some(here)).count() == all - servers
                && host.agent.as_ref().is_some_and(|agent| {
                    agent.wan().is_some_and(|wan| wan.live() == all)
                        && agent.datacenter_ids().count() == directory.len() - 1
                })
        })
}

impl Operator {
    fn new(settings: Settings) -> Self {
        let (rng, timers) = (Rng::seeded(0), Timers::default());
        Self { settings, rng, timers, target: 0, open_calls: 0, counts: Commands::default() }
    }

    fn pause(&mut self, world: &mut World) {
        let pause = Duration::from_millis(self.rng.between(50, self.settings.pause_ms));
        self.timers.set(world, pause, Step::Command);
    }

    /// Returns the requests to send now.
    fn draw_requests(&mut self, world: &World) -> Vec<Request> {
        let ledger = world.record.shared.lock::<Ledger>();
        let all = datacenter_count(world);
        if ledger.ready.len() < all || self.settings.takes_turns && ledger.has_open_command() {
            return Vec::new();
        }
        if !world.has_clients() {
            let rotates = world.is_primary() && ledger.stopped.len() == all;
            return ledger.next_step(&key(KEYS)).filter(|_| rotates).into_iter().collect();
        }
        let any = if self.rng.one_in(6) { INVALID_KEY.to_owned() } else { key(self.rng.below(KEYS.into()) as u8) };
        vec![match self.rng.below(40) {
            0 => return vec![Request::List; MAX_OPERATIONS + 2],
            1..=4 => Request::List,
            5..=8 => Request::Install(any),
            9..=12 => Request::Use(any),
            13..=16 => Request::Remove(any),
            _ => ledger.next_step(&key(self.target)).unwrap_or_else(|| {
                self.target = (self.target + 1) % KEYS;
                Request::Install(key(self.target))
            }),
        }]
    }

    fn send_command(&mut self, world: &mut World) {
        let here = world.datacenter_number();
        let was_ready = world.record.shared.lock::<Ledger>().ready.contains(&here);
        if !was_ready && is_ready(world) {
            world.record.shared.lock::<Ledger>().ready.insert(here);
        }
        let host = self.rng.below(world.host_count() as u64) as usize;
        for request in self.draw_requests(world) {
            let ask = Ask::new(request.clone()).within(Duration::from_secs(70));
            let Some(id) = world.ask(host, ask) else { break };
            self.open_calls += 1;
            if matches!(request, Request::Use(_) | Request::Remove(_)) && self.rng.one_in(3) {
                self.timers.set(world, POLL_INTERVAL, Step::PauseAfterChange(world.now()));
            }
            world.record.shared.lock::<Ledger>().begin((here, id), request);
        }
        if self.open_calls == 0 {
            self.pause(world);
        }
    }

    fn pause_after_change(&mut self, world: &mut World, since: Instant) {
        if self.open_calls == 0 || world.phase() != Phase::Faults || Severity::of(&world.plan.faults) < Severity::Full {
            return;
        }
        if world.record.shared.lock::<Ledger>().last_change <= since {
            return self.timers.set(world, POLL_INTERVAL, Step::PauseAfterChange(since));
        }
        let host = self.rng.below(world.host_count() as u64) as usize;
        world.pause_host(host, Duration::from_millis(self.rng.between(3_000, 8_000)));
    }
}

impl Workload for Operator {
    fn name(&self) -> &'static str {
        "wan keys"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(AllKeyrings)]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        require!(
            world.plan.datacenter.is_some() && world.plan.pool.as_ref().is_some_and(|pool| pool.encrypted),
            "run/valid-plan",
            [],
            "the `wan_keys` workload requires several datacenters and gossip encryption"
        );
        self.rng = world.rng("wan keys", 0);
        self.pause(world);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        match self.timers.take(timer) {
            Step::Command => self.send_command(world),
            Step::PauseAfterChange(since) => self.pause_after_change(world, since),
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let api::Request::Keyring(request) = &call.call.request else { return Ok(()) };
        self.open_calls -= 1;
        if self.open_calls == 0 {
            self.pause(world);
        }
        let (id, mut ledger) = ((world.datacenter_number(), id), world.record.shared.lock::<Ledger>());
        let rings = match answer {
            Answer::Reply(Ok(Response::Keyrings(rings))) => rings,
            other => {
                // With access control, the hostile client sends keyring requests too.
                require!(
                    !matches!(other, Answer::Reply(Err(Error::Busy { what: Busy::KeyOperations, .. })))
                        || ledger.count_running(call.invoked) > MAX_OPERATIONS
                        || world.plan.has_access_control(),
                    "wan-keys/busy-at-limit",
                    [],
                    "{request:?} was rejected, although fewer than {MAX_OPERATIONS} other keyring commands were \
                     running"
                );
                ledger.end(id, world.now(), None);
                return Ok(());
            }
        };
        if matches!(request, Request::Install(key) | Request::Use(key) | Request::Remove(key) if key == INVALID_KEY) {
            self.counts.invalid += 1;
            require!(
                !rings.is_empty() && rings.iter().all(|ring| ring.refused.is_some()),
                "wan-keys/invalid-key-rejected",
                [],
                "{request:?} has an invalid key and should have been rejected in every gossip pool, but returned \
                 {rings:?}"
            );
            ledger.end(id, world.now(), Some(Vec::new()));
            return Ok(());
        }
        if rings.iter().all(|ring| ring.error().is_none()) {
            self.counts.listed += u64::from(*request == Request::List);
            self.counts.changed += u64::from(*request != Request::List);
            ledger.check_success(call.invoked, request, &rings)?;
        } else {
            self.counts.failed += 1;
            ledger.check_failure(id, call.invoked, request, &rings)?;
        }
        ledger.end(id, world.now(), Some(rings));
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        if change == HostChange::Stopped {
            world.record.shared.lock::<Ledger>().handle_stop(world, host);
        }
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        world.record.shared.lock::<Ledger>().stopped.insert(world.datacenter_number());
        Ok(())
    }

    /// Checks that a rotation completes in all datacenters once the faults have ended.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let step = world.record.shared.lock::<Ledger>().next_step(&key(KEYS));
        require!(
            step.is_none(),
            "wan-keys/rotation-completes",
            [],
            "the key rotation has not finished: the next step is {step:?}"
        );
        Ok(())
    }

    fn time_to_converge(&self, _: &World) -> Duration {
        TIME_TO_MEET
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("wan keys", self.counts.named())]
    }
}
