//! Readers that mirror keys and services through change streams, while one writer changes that data. With access control, each
//! reader has a narrow token whose rules change. The readers go on after the writer stops, and must then converge.

mod reader;
mod transport;
mod writes;

use lictor_core::api::acl::{self, NewToken};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use reader::Reader;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::changes::{PERMISSIONS, Selectors, Versions};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};

/// Kind of this workload.
pub(super) const KIND: Kind = Kind {
    key: "changes",
    draw: |rng, _| json(&ChangesPlan::draw(rng)),
    build: |_, settings| Ok(Box::new(Changes::new(read(settings)?))),
};

/// Timeout of a write.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Time after which a write with an unknown outcome has no effect any more.
const LATE_EFFECT: Duration = Duration::from_secs(20);

/// Time in which a reader gives up a silent agent, waits for its longest backoff and resumes, several times over.
const RESUME_WITHIN: Duration = Duration::from_secs(120);

/// Interval at which tokens are created and changed.
const TOKENS_EVERY: Duration = Duration::from_millis(500);

/// Timers other than those of the readers, which use their numbers.
const WRITE: u64 = u64::MAX;
const TOKENS: u64 = u64::MAX - 1;

/// Settings of the workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ChangesPlan {
    readers: Vec<ReaderPlan>,
    /// Range of the pause between two writes.
    change_ms: (u64, u64),
}

/// Settings of one reader.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReaderPlan {
    selectors: Selectors,
    is_stale: bool,
    heartbeat_ms: u64,
    /// Share of the agent's writes to the connection in the middle of which the connection breaks.
    breaks_percent: u64,
    /// Share of those writes that block for up to three seconds, as with a slow reader.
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
        Self { readers: readers.collect(), change_ms: (0, change) }
    }
}

counts! {
    /// What the readers received.
    Followed {
        /// Updates that change the previous state.
        changes: "changes",
        /// Changes that a client agent delivered.
        at_clients: "at client agents",
        /// Changes that may combine several writes.
        merged: "merged",
        /// Changes of several keys by one write.
        transactions: "transactions",
        /// Changes that delete keys.
        deletions: "deletions",
        /// Changes of services.
        services: "of services",
        /// Updates that replace the previous state.
        resets: "resets",
        /// Connections that failed.
        failures: "reconnects",
    }
}

/// The readers, the writer and the administrator of the readers' tokens.
#[derive(Debug)]
struct Changes {
    plan: ChangesPlan,
    rng: Rng,
    readers: Vec<Reader>,
    versions: Versions,
    /// The number of writes so far.
    serial: u64,
}

fn secret(reader: usize) -> String {
    format!("secret-of-change-reader-{reader}")
}

impl Changes {
    fn new(plan: ChangesPlan) -> Self {
        Self { plan, rng: Rng::seeded(0), readers: Vec::new(), versions: Versions::new(), serial: 0 }
    }

    fn send(&mut self, world: &mut World, ask: Ask) {
        let host = self.rng.below(world.host_count() as u64) as usize;
        world.ask(host, ask.by(self.readers.len()).within(TIMEOUT));
    }

    /// Creates each token that is missing, for example after a restore, and sometimes changes the rules of one.
    fn set_tokens(&mut self, world: &mut World) {
        for number in 0..self.readers.len() {
            let exists = self.readers[number].judge.permissions(self.versions.latest()).is_some();
            if !exists || world.has_clients() && self.rng.one_in(10) {
                // The name tells the checker which permissions the token has.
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
        if has_tokens {
            world.set_timer(TOKENS_EVERY, TOKENS);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        self.versions.follow(world);
        match timer {
            WRITE if !world.has_clients() => {}
            WRITE => {
                self.serial += 1;
                let request = writes::draw(&mut self.rng, self.serial);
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
        let Some(reader) = self.readers.get_mut(call.client) else { return Ok(()) };
        self.versions.follow(world);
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
