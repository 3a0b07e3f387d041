//! Simulates readers that mirror keys and services through change streams, while writers change that data. With
//! access control, each reader has a narrowly scoped token whose rules change. The readers keep running after the
//! writers stop, and must then converge.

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

use super::client::{Client, Clients, Habits, Step, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::changes::Selectors;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::stats::{Counts, counts};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "changes",
    draw: |rng, _| json(&ChangesPlan::draw(rng)),
    build: |_, settings| {
        let plan: ChangesPlan = read(settings)?;
        let writer = Habits {
            pause_us: (plan.change_ms.0 * 2_000, plan.change_ms.1 * 2_000 + 1),
            host: 0,
            switches_percent: 80,
        };
        let resumer = plan.resumes.then_some(Habits { pause_us: (30_000, 250_000), host: 0, switches_percent: 15 });
        let changes = Changes {
            plan,
            issuer: Client::new("change tokens"),
            readers: Vec::new(),
            resumer: Resumer::default(),
            serial: 0,
        };
        Ok(Clients::with_habits(changes, [writer; WRITERS].into_iter().chain(resumer)))
    },
};

/// The number of clients that write. The next client is the resumer.
const WRITERS: usize = 2;

/// The maximum delay before a write with an unknown outcome takes effect.
const LATE_EFFECT: Duration = Duration::from_secs(20);

/// The time limit for a reader to resume its stream. The limit allows for several attempts, even if each one times out
/// on an unresponsive agent and then waits for the longest backoff.
const RESUME_WITHIN: Duration = Duration::from_secs(120);

/// The interval at which tokens are created and changed.
const TOKENS_EVERY: Duration = Duration::from_millis(500);

/// The ID of the tokens' timer. The readers use their numbers as timer IDs.
const TOKENS: u64 = 1 << 32;

/// The settings of the change stream workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ChangesPlan {
    readers: Vec<ReaderPlan>,
    /// The range of the pause between two writes.
    change_ms: (u64, u64),
    /// Whether most writes change services.
    #[serde(default)]
    prefers_services: bool,
    /// Whether an extra client resumes streams from unusual positions: old ones, future ones, and those of other
    /// streams.
    #[serde(default)]
    resumes: bool,
}

/// The settings of one reader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
        let mut readers: Vec<_> = readers.collect();
        readers.extend(vec![readers[0].clone(); rng.below(3) as usize]);
        Self { readers, change_ms: (0, change), prefers_services: change == 40 && rng.one_in(2), resumes: true }
    }

    /// Returns the first reader with the same settings. Such readers use the same token and agent, so that their streams
    /// can share reads.
    fn first_twin(&self, reader: usize) -> usize {
        self.readers.iter().position(|other| *other == self.readers[reader]).unwrap_or(reader)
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
    /// The client that manages the readers' tokens.
    issuer: Client,
    readers: Vec<Reader>,
    resumer: Resumer,

    /// The number of writes so far.
    serial: u64,
}

fn secret(world: &World, reader: usize) -> String {
    format!("secret-of-change-reader-{reader}-in-{}", world.hosts[0].config.datacenter)
}

impl Changes {
    /// Creates any missing reader tokens, for example after a restore, and occasionally changes a token's rules.
    fn set_tokens(&mut self, world: &mut World) -> CheckOutcome {
        for (number, reader) in self.readers.iter().enumerate().filter(|(it, _)| self.plan.first_twin(*it) == *it) {
            let rng = self.issuer.rng(world);
            if reader.judge.current_rights(world).is_none() || world.has_clients() && rng.one_in(10) {
                let token = NewToken {
                    id: secret(world, number),
                    name: "reader".to_owned(),
                    kind: "client".to_owned(),
                    rules: writes::draw_rules(rng),
                };
                self.issuer.send(world, Step::new(acl::Request::Set(token)))?;
            }
        }
        world.set_timer(TOKENS_EVERY, TOKENS);
        Ok(())
    }
}

impl Traffic for Changes {
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step> {
        if turn.client == WRITERS {
            return Some(self.resumer.next(turn.rng, world));
        }
        self.serial += 1;
        let state = world.record.model.latest();
        Some(Step::new(writes::draw(turn.rng, state, self.serial, self.plan.prefers_services)))
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        self.resumer.handle_answer(world, &call, &answer).map(|()| None)
    }
}

impl Workload for Changes {
    fn name(&self) -> &'static str {
        "changes"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        let has_tokens = world.plan.has_access_control();
        for (number, plan) in self.plan.readers.iter().enumerate() {
            let twin = self.plan.first_twin(number);
            let host = world.rng("change reader's agent", twin).below(world.host_count() as u64) as usize;
            self.readers.push(Reader::new(world, number, host, plan.clone(), has_tokens.then(|| secret(world, twin))));
            let start = self.issuer.rng(world).micros((1, 3_000_000));
            world.set_timer(start, number as u64);
        }
        if has_tokens {
            world.set_timer(TOKENS_EVERY, TOKENS);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        if timer == TOKENS { self.set_tokens(world) } else { self.readers[timer as usize].advance(world) }
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.issuer.receive(id, &call, &answer)?;
        let Some(reader) = self.readers.get_mut(call.client) else { return Ok(()) };
        reader.handle_answer(world, id, answer);
        reader.advance(world)
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        LATE_EFFECT
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.readers.iter().try_for_each(|reader| reader.judge.check_convergence(world))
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
