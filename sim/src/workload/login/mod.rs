//! A workload in which clients log in with valid and invalid JWTs, use their tokens and log out. Meanwhile, an
//! administrator creates and deletes auth methods and binding rules. [`crate::check::login`] checks the results.
//!
//! The workload needs [access control](super::access), and does nothing without it.

mod clients;
mod drill;
mod provider;

use lictor_core::id::CallId;
use lictor_core::io::{Fetch, Input};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::timers::Timers;
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::access::AccessPlan;
use crate::check::login::{Attempt, Binding, Flaw, Probe};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, OpenCall, World};
use crate::require;
use crate::stats::Counts;
use clients::{Action, Clients};
use drill::Drill;
use provider::{FAR_FUTURE, Outage};

/// The workload's name, which is also its key in a plan.
pub(crate) const KEY: &str = "login";

/// The registry entry of the `login` workload.
pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |rng, _| {
        let pause = *rng.pick(&[50, 100, 200]);
        json(&LoginPlan { pause_ms: (pause / 4, pause), _isolated_tests: false })
    },
    build: |plan, settings| {
        let clients = AccessPlan::of(plan)?.map(Clients::new);
        Ok(Box::new(Logins {
            plan: read(settings)?,
            rng: Rng::seeded(0),
            timers: Timers::default(),
            clients,
            drill: None,
        }))
    },
};

/// The interval between steps of the drill, the scripted test at the end of a run.
const DRILL_TICK: Duration = Duration::from_millis(250);

/// The maximum number of auth methods that exist at a time.
const MAX_METHODS: usize = 3;

const FLAWS: [Flaw; 9] = [
    Flaw::NotYetValid,
    Flaw::UnknownKey,
    Flaw::OtherMethodsKey,
    Flaw::AlteredClaims,
    Flaw::Unsigned,
    Flaw::WrongIssuer,
    Flaw::WrongAudience,
    Flaw::Truncated,
    Flaw::Oversized,
];

/// The settings of the workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct LoginPlan {
    /// The minimum and maximum pause between requests.
    pause_ms: (u64, u64),
    /// Ignored. Older plans have this setting, whose tests now belong to the scenario `components`.
    #[serde(default, rename = "isolated_tests", skip_serializing)]
    _isolated_tests: bool,
}

#[derive(Debug)]
enum Timer {
    /// A client sends a request.
    Request,
    /// An event at the identity provider: a key rotation, or the start or end of an outage of its JWKS endpoint.
    Provider,
    /// The JWKS endpoint's response reaches an agent. The response is dropped if `generation` shows that the agent has
    /// restarted.
    Response {
        host: usize,
        generation: u64,
        input: Box<Input>,
    },
    Drill,
}

/// The workload of one datacenter.
#[derive(Debug)]
struct Logins {
    plan: LoginPlan,
    rng: Rng,
    timers: Timers<Timer>,
    /// The clients, or `None` if the plan has no access control.
    clients: Option<Clients>,
    drill: Option<Drill>,
}

/// Picks the next action at random.
fn draw(rng: &mut Rng, world: &World, clients: &mut Clients) -> Option<Action> {
    let (methods, tokens) = (&clients.model.methods, clients.model.tokens.len());
    // Delete a method only after its creation was acknowledged, so that a delayed creation cannot bring it back.
    let created: Vec<usize> = (0..methods.len()).filter(|n| methods[*n].existence.created.is_some()).collect();
    let live: Vec<usize> = created.iter().copied().filter(|n| methods[*n].existence.deleted.is_none()).collect();
    let choice = rng.below(100);
    if live.len() < MAX_METHODS && choice < if live.is_empty() { 20 } else { 3 } {
        let ttl = Duration::from_secs(*rng.pick(&[0, 0, 1, 3]));
        return Some(clients.new_method(rng.one_in(2), ttl, world.is_primary() && rng.one_in(3)));
    }
    let method = if live.is_empty() || rng.one_in(10) { *created.last()? } else { *rng.pick(&live) };
    let rules = &methods[method].rules;
    let mut stored = (0..rules.len()).filter(|n| rules[*n].existence.created.is_some());
    let oldest_rule = stored.find(|n| rules[*n].existence.deleted.is_none());
    // Most probes use recent tokens, which are about to expire or have just been revoked.
    let reach = if rng.one_in(4) { 200 } else { 8 };
    let token = tokens.checked_sub(1 + rng.below(tokens.clamp(1, reach) as u64) as usize);
    Some(match (choice, oldest_rule, token) {
        (3..7, ..) | (7..30, None, _) => {
            clients.new_rule(method, *rng.pick(&[Binding::Service, Binding::Service, Binding::Operators]))
        }
        (7..9, Some(rule), _) => Action::DeleteRule { method, rule },
        (9, ..) => Action::DeleteMethod(method),
        (45..52, _, Some(token)) => Action::Logout { token },
        (52.., _, Some(token)) => {
            let is_remote = world.plan.datacenter.is_some() && rng.one_in(6);
            Action::Probe {
                token,
                probe: if is_remote { Probe::Remote } else { *rng.pick(&[Probe::Own, Probe::Members]) },
            }
        }
        _ => clients.new_login(draw_attempt(rng, world, method)),
    })
}

fn draw_attempt(rng: &mut Rng, world: &World, method: usize) -> Attempt {
    let time_of_day = Duration::from_secs(world.hosts[0].wall_s) + world.now().since(Instant::ZERO);
    // If a JWT is close to its expiry, its validity depends on clock jumps.
    let expires = match rng.below(12) {
        0 => Duration::from_secs(2),
        1 => time_of_day.saturating_sub(Duration::from_secs(rng.between(50, 80))),
        2 => time_of_day,
        _ => Duration::from_secs(FAR_FUTURE),
    };
    Attempt {
        method,
        invoked: world.now(),
        flaw: rng.one_in(4).then(|| *rng.pick(&FLAWS)),
        expires,
        service: *rng.pick(&[None, Some("billing"), Some("search"), Some("search")]),
        is_operator: rng.one_in(3),
    }
}

impl Workload for Logins {
    fn name(&self) -> &'static str {
        KEY
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        if self.clients.is_some() {
            self.rng = world.rng(KEY, 0);
            // The kernel's token model does not cover logins.
            world.record.model.ignores_tokens = true;
            self.timers.set(world, Duration::ZERO, Timer::Request);
            self.timers.set(world, Duration::ZERO, Timer::Provider);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let (Some(clients), rng) = (&mut self.clients, &mut self.rng) else { return Ok(()) };
        match self.timers.take(timer) {
            Timer::Request if world.has_clients() => {
                let (low, high) = self.plan.pause_ms;
                self.timers.set(world, Duration::from_millis(rng.between(low, high).max(1)), Timer::Request);
                if let Some(action) = draw(rng, world, clients) {
                    let host = rng.below(world.host_count() as u64) as usize;
                    clients.send(world, host, action);
                }
            }
            Timer::Provider if world.has_clients() => {
                self.timers.set(world, Duration::from_millis(rng.between(500, 4_000)), Timer::Provider);
                clients.provider.current_key += u64::from(rng.one_in(3));
                let outages = [Outage::Refuses, Outage::Hangs, Outage::SendsGarbage];
                clients.provider.outage = rng.one_in(4).then(|| *rng.pick(&outages));
            }
            Timer::Response { host, generation, input } => {
                if world.hosts[host].generation == generation && world.agent(host).is_some() {
                    world.feed(host, *input);
                }
            }
            Timer::Drill => {
                if let Some(drill) = self.drill.as_mut().filter(|drill| !drill.is_done()) {
                    drill.advance(world, clients)?;
                    self.timers.set(world, DRILL_TICK, Timer::Drill);
                }
            }
            Timer::Request | Timer::Provider => {}
        }
        clients.model.check_log(world)
    }

    fn handle_fetch(&mut self, world: &mut World, host: usize, fetch: &Fetch) -> CheckOutcome {
        if let Some(result) = self.clients.as_ref().and_then(|clients| clients.provider.respond()) {
            let slowest = if self.drill.is_none() && self.rng.one_in(10) { 5_000 } else { 100 };
            let (generation, input) = (world.hosts[host].generation, Box::new(Input::Fetched { id: fetch.id, result }));
            let delay = Duration::from_millis(self.rng.between(1, slowest));
            self.timers.set(world, delay, Timer::Response { host, generation, input });
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let Some(clients) = &mut self.clients else { return Ok(()) };
        let has_succeeded = clients.handle_answer(world, id, &call, &answer)?;
        self.drill.as_mut().map_or(Ok(()), |drill| drill.handle_answer(id, &call, &answer, has_succeeded))
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        // A secondary datacenter has auth methods only if it replicates tokens.
        if !self.clients.as_ref().is_some_and(|clients| world.is_primary() || clients.access.replicates) {
            return Ok(());
        }
        if self.drill.is_none() {
            self.drill = Some(Drill::new(world.now()));
            self.timers.set(world, Duration::ZERO, Timer::Drill);
        }
        let is_done = self.drill.as_ref().is_some_and(Drill::is_done);
        require!(is_done, "login/drill-completes", [], "the scripted login test has not finished");
        Ok(())
    }

    /// Returns a generous time limit, because the scripted login test has to wait for the scripted access control test
    /// to finish. Each step of the login test also has its own timeout.
    fn time_to_converge(&self, _: &World) -> Duration {
        Duration::from_secs(3_600)
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.clients.as_mut().map_or(Ok(()), |clients| clients.model.check_log(world))
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        self.clients.iter().map(|clients| (KEY, clients.counts.named())).collect()
    }
}
