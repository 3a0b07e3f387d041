//! Simulates readers that mirror keys and services through change streams, while one writer changes that data. With
//! access control, each reader has a narrowly scoped token whose rules change. The readers keep running after the
//! writer stops, and must then converge.

mod reader;
mod resumer;
mod transport;
mod writes;

use lictor_core::api::acl::{self, NewToken};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use reader::Reader;
use resumer::Resumer;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::changes::{PERMISSIONS, Selectors, Versions};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "changes",
    draw: |rng, _| json(&ChangesPlan::draw(rng)),
    build: |_, settings| Ok(Box::new(Changes::new(read(settings)?))),
};

/// The timeout of a write.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum delay before a write with an unknown outcome takes effect.
const LATE_EFFECT: Duration = Duration::from_secs(20);

/// The time limit for a reader to resume its stream. The limit allows for several attempts, even if each one times out
/// on an unresponsive agent and then waits for the longest backoff.
const RESUME_WITHIN: Duration = Duration::from_secs(120);

/// The interval at which tokens are created and changed.
const TOKENS_EVERY: Duration = Duration::from_millis(500);

/// The ID of the writer's timer. The readers use their numbers as timer IDs.
const WRITE: u64 = u64::MAX;
const TOKENS: u64 = u64::MAX - 1;
const RESUME: u64 = u64::MAX - 2;

/// The settings of the change stream workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ChangesPlan {
    readers: Vec<ReaderPlan>,
    /// The range of the pause between two writes.
    change_ms: (u64, u64),
    /// Whether most writes change services. Such writes quickly fill the servers' journals of recent changes.
    #[serde(default)]
    prefers_services: bool,
    /// Whether an extra client resumes streams from unusual positions: old ones, future ones, and those of other
    /// streams.
    #[serde(default)]
    resumes: bool,
}

/// The settings of one reader.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReaderPlan {
    selectors: Selectors,
    is_stale: bool,
    heartbeat_ms: u64,
    /// The probability, in percent, that the connection breaks when the agent writes to it.
    breaks_percent: u64,
    /// The probability, in percent, that the agent's write to the connection blocks for up to three seconds. This
    /// simulates a slow reader.
    stalls_percent: u64,
}

impl ChangesPlan {
    fn draw(rng: &mut Rng) -> Self {
        let change = *rng.pick(&[40, 150, 600]);
        let readers = (0..rng.between(2, 4)).map(|_| ReaderPlan {
            selectors: writes::draw_selectors(rng),
            is_stale: rng.one_in(3),
            heartbeat_ms: *rng.pick(&[300, 1_000, 5_000]),
            breaks_percent: *rng.pick(&[0, 0, 2, 10]),
            stalls_percent: *rng.pick(&[0, 0, 5]),
        });
        let readers = readers.collect();
        Self { readers, change_ms: (0, change), prefers_services: change == 40 && rng.one_in(2), resumes: true }
    }
}

counts! {
    /// Counts of the updates that the readers received.
    Followed {
        /// Incremental updates.
        changes: "changes",
        /// Changes that a client agent delivered.
        at_clients: "at client agents",
        /// Changes that may combine several writes.
        merged: "merged",
        /// The number of updates in which a single write changed several keys.
        transactions: "transactions",
        /// Changes that delete keys.
        deletions: "deletions",
        /// Changes to services.
        services: "of services",
        /// Updates that replace the reader's whole state.
        resets: "resets",
        /// Connections that failed.
        failures: "reconnects",
    }
}

/// The change stream workload, which runs the readers and the writer, and manages the readers' tokens.
#[derive(Debug)]
struct Changes {
    plan: ChangesPlan,
    rng: Rng,
    readers: Vec<Reader>,
    resumer: Resumer,
    versions: Versions,
    /// The number of writes so far.
    serial: u64,
}

fn secret(reader: usize) -> String {
    format!("secret-of-change-reader-{reader}")
}

impl Changes {
    fn new(plan: ChangesPlan) -> Self {
        let resumer = Resumer::new(Rng::seeded(0), 0);
        Self { plan, rng: Rng::seeded(0), readers: Vec::new(), resumer, versions: Versions::new(), serial: 0 }
    }

    fn send(&mut self, world: &mut World, ask: Ask) {
        let host = self.rng.below(world.host_count() as u64) as usize;
        world.ask(host, ask.by(self.readers.len()).within(TIMEOUT));
    }

    /// Creates any missing reader tokens, for example after a restore, and occasionally changes a token's rules.
    fn set_tokens(&mut self, world: &mut World) {
        for number in 0..self.readers.len() {
            let exists = self.readers[number].judge.permissions(self.versions.latest()).is_some();
            if !exists || world.has_clients() && self.rng.one_in(10) {
                // The checker derives the token's permissions from the token's name.
                let choice = self.rng.below(PERMISSIONS.len() as u64) as usize;
                let (name, rules) = (choice.to_string(), PERMISSIONS[choice].rules());
                let token = NewToken { id: secret(number), name, kind: "client".to_owned(), rules };
                self.send(world, Ask::new(acl::Request::Set(token)));
            }
        }
    }
}

impl Workload for Changes {
    fn name(&self) -> &'static str {
        "changes"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.record.keep_commands();
        self.rng = world.rng("changes", 0);
        let has_tokens = world.plan.has_access_control();
        for (number, plan) in self.plan.readers.iter().enumerate() {
            self.readers.push(Reader::new(world, number, plan.clone(), has_tokens.then(|| secret(number))));
            world.set_timer(Duration::from_millis(self.rng.between(1, 3_000)), number as u64);
        }
        world.set_timer(Duration::from_millis(1), WRITE);
        self.resumer = Resumer::new(world.rng("change resumer", 0), self.readers.len() + 1);
        if self.plan.resumes {
            world.set_timer(Duration::from_secs(1), RESUME);
        }
        if has_tokens {
            world.set_timer(TOKENS_EVERY, TOKENS);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        self.versions.follow(world);
        match timer {
            WRITE | RESUME if !world.has_clients() => {}
            RESUME => {
                let pause = self.resumer.advance(world, &self.versions)?;
                world.set_timer(pause, RESUME);
            }
            WRITE => {
                self.serial += 1;
                let request = writes::draw(&mut self.rng, self.serial, self.plan.prefers_services);
                self.send(world, Ask::new(request));
                let (low, high) = self.plan.change_ms;
                world.set_timer(self.rng.micros((low * 1_000 + 1, high * 1_000 + 1)), WRITE);
            }
            TOKENS => {
                self.set_tokens(world);
                world.set_timer(TOKENS_EVERY, TOKENS);
            }
            reader => return self.readers[reader as usize].advance(world, &self.versions),
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.versions.follow(world);
        if call.client > self.readers.len() {
            return self.resumer.handle_answer(world, &self.versions, &call, &answer);
        }
        let Some(reader) = self.readers.get_mut(call.client) else { return Ok(()) };
        reader.handle_answer(world, id, answer);
        reader.advance(world, &self.versions)
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        LATE_EFFECT
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.versions.follow(world);
        self.readers.iter().try_for_each(|reader| reader.judge.check_convergence(&self.versions))
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + world.time_to_see_all() + LATE_EFFECT + RESUME_WITHIN
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        let mut counts = Followed::default();
        self.readers.iter().for_each(|reader| counts += &reader.counts);
        vec![("changes", counts.named())]
    }
}
