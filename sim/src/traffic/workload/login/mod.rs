//! A workload in which clients log in with valid and invalid JWTs, use their tokens and log out. Meanwhile, an
//! administrator creates and deletes auth methods and binding rules. [`crate::check::login`] checks the results.
//!
//! The workload needs [access control](super::access), and does nothing without it.

mod drill;
mod provider;
mod requests;

use lictor_core::api::acl::AuthChange;
use lictor_core::id::CallId;
use lictor_core::io::{Fetch, Input};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Client, Clients, Step, Traffic, Turn};
use super::timers::Timers;
use super::{Kind, Workload, json, read};
use crate::check::access::AccessPlan;
use crate::check::login::{self, Attempt, Flaw};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::Counts;
use drill::Drill;
use provider::{FAR_FUTURE, Outage};
use requests::{Probe, TIMEOUT, Users};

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
        let LoginPlan { pause_ms: (low, high), .. } = read(settings)?;
        let access = AccessPlan::of(plan)?;
        let count = if access.is_some() { CLIENTS } else { 0 };
        let logins = Logins {
            access,
            client: Client::new("identity provider"),
            timers: Timers::default(),
            users: Users::default(),
            drill: None,
        };
        Ok(Clients::boxed(logins, count, (low.saturating_mul(4).max(1), high.saturating_mul(4))))
    },
};

/// The interval between steps of the drill, the scripted test at the end of a run.
const DRILL_TICK: Duration = Duration::from_millis(250);

const CLIENTS: usize = 6;

/// The names of the auth methods. All datacenters use the same names, and reuse them after a deletion.
const METHODS: [&str; 4] = ["static-1", "static-2", "fetched-1", "fetched-2"];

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
    access: Option<AccessPlan>,
    client: Client,
    timers: Timers<Timer>,
    users: Users,
    drill: Option<Drill>,
}

impl Traffic for Logins {
    fn next(&mut self, world: &mut World, Turn { rng, host, .. }: Turn<'_>) -> Option<Step> {
        let tables = &world.record.model.latest().acl;
        let method = *rng.pick(&METHODS);
        let rule = tables.bindings.values().find(|rule| rule.auth_method == method).map(|rule| rule.id);
        // Most probes use recent tokens, which are about to expire or have just been revoked.
        let reach = self.users.secrets.len().clamp(1, if rng.one_in(4) { 200 } else { 8 });
        let secret = self.users.secrets.iter().nth_back(rng.below(reach as u64) as usize);
        let ask = match (rng.below(100), rule, secret) {
            (choice, ..) if choice < if tables.methods.contains_key(method) { 2 } else { 30 } => {
                let ttl = Duration::from_secs(*rng.pick(&[0, 0, 1, 3]));
                requests::set_method(method, ttl, world.is_primary() && rng.one_in(3))
            }
            (2..7, ..) | (7..32, None, _) => {
                requests::set_rule(rule.filter(|_| rng.one_in(3)).unwrap_or_default(), method, rng.one_in(3))
            }
            (7..9, Some(rule), _) => Ask::new(AuthChange::DeleteRule(rule)),
            (9..11, ..) => Ask::new(AuthChange::DeleteMethod(method.to_owned())),
            (45..52, _, Some(secret)) => requests::logout(secret),
            (52..60, _, Some(secret)) if world.plan.datacenter.is_some() => Probe::Remote.ask(world, secret),
            (52.., _, Some(secret)) => rng.pick(&[Probe::Own, Probe::Members]).ask(world, secret),
            _ => self.users.login(world, draw_attempt(rng, world, method)),
        };
        Some(Step::from(ask.within(TIMEOUT)).at(host))
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        // The drill relies on the newest secret being its own.
        if self.drill.is_none() {
            self.users.note(world, &call, &answer);
        }
        Ok(None)
    }
}

fn draw_attempt(rng: &mut Rng, world: &World, method: &str) -> Attempt {
    let time_of_day = world.hosts[0].time_of_day(world.now());
    // If a JWT is close to its expiry, its validity depends on clock jumps.
    let expires = match rng.below(12) {
        0 => Duration::from_secs(2),
        1 => time_of_day.saturating_sub(Duration::from_secs(rng.between(50, 80))),
        2 => time_of_day,
        _ => Duration::from_secs(FAR_FUTURE),
    };
    Attempt {
        flaw: rng.one_in(4).then(|| *rng.pick(&FLAWS)),
        expires,
        service: *rng.pick(&[None, Some("billing"), Some("search"), Some("search")]),
        is_operator: rng.one_in(3),
        ..requests::valid_attempt(world, method)
    }
}

impl Workload for Logins {
    fn name(&self) -> &'static str {
        KEY
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        self.access.iter().map(|access| Box::new(login::Logins::new(access.clone())) as Box<dyn Checker>).collect()
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.timers.set(world, Duration::ZERO, Timer::Provider);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let rng = self.client.rng(world);
        match self.timers.take(timer) {
            Timer::Provider if world.has_clients() => {
                self.timers.set(world, Duration::from_millis(rng.between(500, 4_000)), Timer::Provider);
                self.users.provider.current_key += u64::from(rng.one_in(3));
                let outages = [Outage::Refuses, Outage::Hangs, Outage::SendsGarbage];
                self.users.provider.outage = rng.one_in(4).then(|| *rng.pick(&outages));
            }
            Timer::Response { host, generation, input } => {
                if world.hosts[host].generation == generation && world.agent(host).is_some() {
                    world.feed(host, *input);
                }
            }
            Timer::Drill => {
                if let Some(drill) = self.drill.as_mut().filter(|drill| !drill.is_done()) {
                    drill.advance(world, &mut self.users)?;
                    self.timers.set(world, DRILL_TICK, Timer::Drill);
                }
            }
            Timer::Provider => {}
        }
        Ok(())
    }

    fn handle_fetch(&mut self, world: &mut World, host: usize, fetch: &Fetch) -> CheckOutcome {
        if let Some(result) = self.users.provider.respond() {
            let slowest = if self.drill.is_none() && self.client.rng(world).one_in(10) { 5_000 } else { 100 };
            let (generation, input) = (world.hosts[host].generation, Box::new(Input::Fetched { id: fetch.id, result }));
            let delay = Duration::from_millis(self.client.rng(world).between(1, slowest));
            self.timers.set(world, delay, Timer::Response { host, generation, input });
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let has_succeeded = self.users.note(world, &call, &answer);
        self.drill.as_mut().map_or(Ok(()), |drill| drill.handle_answer(id, &call, &answer, has_succeeded))
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        if !world.runs_final_scripts() {
            return Ok(());
        }
        // A secondary datacenter has auth methods only if it replicates tokens.
        let Some(access) = self.access.as_ref().filter(|access| world.is_primary() || access.replicates) else {
            return Ok(());
        };
        if self.drill.is_none() {
            self.drill = Some(Drill::new(access.clone(), world.now()));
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

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        self.access.iter().map(|_| (KEY, self.users.counts.named())).collect()
    }
}
