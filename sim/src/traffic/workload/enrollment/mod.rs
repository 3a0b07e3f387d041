//! A cluster that `lictor init` has founded, in which machines enroll and renew while operators manage them.
//! `check/enrollment` judges the answers.
//!
//! | file | subject |
//! |---|---|
//! | `machines.rs` | the machines, which follow the engine's renewal schedule |
//! | `operators.rs` | join tokens, pruning and CA rotations |
//! | `mistakes.rs` | requests with wrong secrets, keys, roles and names |

mod machines;
mod mistakes;
mod operators;

use lictor_core::api::enrollment::{Answer as Enrolled, CreatedToken, Refusal, Request};
use lictor_core::api::{self, Error, Reply};
use lictor_core::config::{self, Config};
use lictor_core::id::{CallId, Index};
use lictor_core::recovery::bootstrap::Options;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::State;
use lictor_model::machine::{MANAGEMENT_TOKEN, answer_in};
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::{Built, HostChange, Kind, Workload, bootstrap, json, read};
use crate::check::{self, CheckOutcome, Checker};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::stats::{Counts, counts};
use machines::Machines;

pub(crate) const KIND: Kind = Kind {
    key: "enrollment",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |plan, settings| build(plan, read(settings)?),
};

/// The workloads that configure access control or the first store themselves, or need the previous release.
const EXCLUDED: [&str; 8] =
    ["access", "acl_records", "agent_tokens", "bootstrap", "imports", "text", "tokens", "upgrade"];

/// The number of clients that are operators. As many make mistakes.
const OPERATORS: usize = 2;

/// The time that a machine may wait between two attempts, with a margin for the attempts.
const TIME_TO_RENEW: Duration = Duration::from_secs(90);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    /// The number of machines that are not members of the pool.
    machines: usize,
    /// The minimum and maximum pause between two requests of an operator, in milliseconds.
    pause_ms: (u64, u64),
    /// The interval at which the leader advances the cluster's clock, in milliseconds. It is an hour in production.
    tick_ms: u64,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        let pause = *rng.pick(&[200, 500, 1_000]);
        Self { machines: rng.between(2, 6) as usize, pause_ms: (pause / 5, pause), tick_ms: rng.between(2_000, 5_000) }
    }
}

counts! {
    /// Counts of the outcomes of requests about enrollment.
    Outcomes {
        /// Join tokens created.
        created: "join tokens",
        /// Successful enrollments, including repeats.
        enrolled: "enrollments",
        /// Successful enrollments after an attempt whose outcome was unknown.
        repeated: "repeats",
        /// Renewals that a leader has granted.
        renewed: "renewals",
        /// Renewals without a leader.
        provisional: "provisional renewals",
        /// Steps of CA rotations.
        rotated: "rotation steps",
        /// Steps that had to wait for members.
        waiting: "delayed steps",
        /// Enrollments with an expired join token.
        expired: "expired",
        /// Enrollments with a join token that had no use left.
        used_up: "used up",
        /// Enrollments with a deleted join token or a wrong secret.
        unknown_tokens: "unknown join tokens",
        /// Enrollments under the name of a live member.
        live_names: "live names",
        /// Enrollments of a client under the name of a server.
        server_names: "names of servers",
        /// Requests for another role.
        wrong_roles: "wrong roles",
        /// Enrollments with a wrong signature.
        bad_proofs: "wrong signatures",
        /// Renewals without the recorded key.
        unknown_machines: "unknown machines",
    }
}

impl Outcomes {
    fn count(&mut self, call: &OpenCall, reply: &Reply) {
        let is_renewal =
            matches!(&call.call.request, api::Request::Enrollment(it) if matches!(**it, Request::Renew(_)));
        let counter = match (answer_in(reply), reply) {
            (Some(Enrolled::TokenCreated(_)), _) => &mut self.created,
            (Some(Enrolled::Granted(grant)), _) if grant.is_provisional => &mut self.provisional,
            (Some(Enrolled::Granted(_)), _) if is_renewal => &mut self.renewed,
            (Some(Enrolled::Granted(_)), _) => &mut self.enrolled,
            (Some(Enrolled::Rotated(_)), _) => &mut self.rotated,
            (_, Err(Error::Enrollment(refusal))) => match refusal {
                Refusal::Waiting { .. } => &mut self.waiting,
                Refusal::Expired => &mut self.expired,
                Refusal::UsedUp => &mut self.used_up,
                Refusal::UnknownToken => &mut self.unknown_tokens,
                Refusal::NameIsLive(_) => &mut self.live_names,
                Refusal::NameOfServer(_) => &mut self.server_names,
                Refusal::WrongRole { .. } => &mut self.wrong_roles,
                Refusal::BadProof => &mut self.bad_proofs,
                Refusal::UnknownMachine(_) => &mut self.unknown_machines,
                _ => return,
            },
            _ => return,
        };
        *counter += 1;
    }
}

#[derive(Debug)]
struct Enrollment {
    settings: Settings,
    /// The latest join tokens, oldest first.
    tokens: Vec<CreatedToken>,
    machines: Machines,
    counts: Outcomes,
}

fn build(plan: &Plan, settings: Settings) -> Built {
    if let Some(key) = EXCLUDED.iter().find(|key| plan.has(key)) {
        return Err(format!("it cannot be combined with the `{key}` workload"));
    }
    if plan.datacenter.is_some() {
        return Err("it needs a single datacenter".to_owned());
    }
    if settings.tick_ms == 0 {
        return Err("`tick_ms` must be at least 1".to_owned());
    }
    bootstrap::founders(plan)?;

    let pause_ms = settings.pause_ms;
    let workload = Enrollment { settings, tokens: Vec::new(), machines: Machines::new(), counts: Outcomes::default() };
    Ok(Clients::boxed(workload, 2 * OPERATORS, pause_ms))
}

impl Enrollment {
    fn learn(&mut self, call: &OpenCall, answer: &Answer) {
        let Answer::Reply(reply) = answer else { return };
        self.counts.count(call, reply);
        if let Some(Enrolled::TokenCreated(token)) = answer_in(reply) {
            self.tokens.push(token.clone());
            // A few tokens let the machines compete for their uses.
            self.tokens.drain(..self.tokens.len().saturating_sub(4));
        }
    }
}

impl Traffic for Enrollment {
    fn next(&mut self, world: &mut World, Turn { rng, client, .. }: Turn<'_>) -> Option<Step> {
        if client < OPERATORS {
            return Some(operators::draw(rng, world, &self.tokens, &self.machines));
        }
        mistakes::draw(rng, world, &self.tokens, &self.machines)
    }

    fn answered(
        &mut self,
        _: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        self.learn(&call, &answer);
        Ok(operators::follow_up(turn.rng, &answer))
    }
}

impl Workload for Enrollment {
    fn name(&self) -> &'static str {
        KIND.key
    }

    fn configure(&self, _: usize, config: &mut Config) {
        config.limits.enrollment_tick = Duration::from_millis(self.settings.tick_ms);
        config.acl = config::Acl {
            datacenter: Some("dc1".to_owned()),
            by_default: config::DefaultPolicy::Deny,
            master_token: Some(MANAGEMENT_TOKEN.to_owned()),
            // The catalog must converge even if the cluster has shut a machine out.
            agent_token: Some(MANAGEMENT_TOKEN.to_owned()),
            config_file_token: Some(MANAGEMENT_TOKEN.to_owned()),
            ..config::Acl::default()
        };
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        check::enrollment::checkers()
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        let store = self.machines.found(world, self.settings.machines);
        let mut options = Options::default();
        options.min_index = Some(Index(0));
        world.record.initial_state = Some(State::bootstrapped(&State::of(&store), Index(0)));
        let founders = bootstrap::founders(&world.plan)?;
        founders.into_iter().try_for_each(|host| bootstrap::run_command(world, host, &store, &options))
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.set_timer(machines::INTERVAL, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        world.set_timer(machines::INTERVAL, 0);
        self.machines.act(world, &self.tokens)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.learn(&call, &answer);
        self.machines.handle_answer(world, id, &call, &answer, &mut self.counts)
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        if matches!(change, HostChange::Started) {
            self.machines.handle_start(world, host);
        }
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.machines.check_convergence(world)
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.time_to_see_all() + TIME_TO_RENEW
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KIND.key, self.counts.named())]
    }
}
