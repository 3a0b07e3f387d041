//! The machines: one for each host, and some that are not members of the pool. The latter are *detached*: no rotation
//! waits for them, and they use the agents of random hosts.

use lictor_core::api::enrollment::{Answer as Enrolled, CreatedToken, Request, Role, TokenSpec};
use lictor_core::api::{Error, Reply};
use lictor_core::id::CallId;
use lictor_core::io::{Input, Update};
use lictor_core::renewal::{self, Outcome};
use lictor_core::rng::Rng;
use lictor_core::store::Store;
use lictor_core::store::enrollment::Command;
use lictor_core::time::{Duration, Instant};
use lictor_model::machine::{self, Machine, answer_in, grant_in};

use super::Outcomes;
use crate::check::CheckOutcome;
use crate::check::enrollment::Signatures;
use crate::require;
use crate::traffic::workload::client::{Client, Step};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};

/// The interval at which the machines look at their schedules.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);

/// The timeout of the production driver's requests.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The name of a machine that never renews. Its 90 days end soon after the start.
const ABSENT: &str = "absent";

/// The purpose of a machine's open call.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Observe,
    Renew,
    Enroll,
    /// An operator creates a join token for the machine.
    FetchToken,
}

#[derive(Debug)]
struct Running {
    machine: Machine,
    /// The machine's host, or `None` if the machine is detached.
    host: Option<usize>,
    call: Option<(CallId, Purpose)>,
    /// The join token of the next enrollment. The machine keeps it until it is refused.
    token: Option<CreatedToken>,
    /// Whether an enrollment with `token` may have been recorded.
    may_be_recorded: bool,
    attempts: u32,
    enrolls_at: Instant,
}

impl Running {
    const fn new(machine: Machine, host: Option<usize>) -> Self {
        Self { machine, host, call: None, token: None, may_be_recorded: false, attempts: 0, enrolls_at: Instant::ZERO }
    }

    /// Returns the machine's next request.
    fn next(&mut self, world: &World, tokens: &[CreatedToken], rng: &mut Rng) -> Option<(Request, Purpose)> {
        let now = world.now();
        let is_running = self.host.is_none_or(|host| world.agent(host).is_some());
        if self.machine.credentials.is_some() {
            if self.machine.schedule.due() <= now {
                return is_running.then(|| (Request::Renew(self.machine.renewal(rng)), Purpose::Renew));
            }
            return (is_running && rng.one_in(3)).then_some((Request::ReadLocal, Purpose::Observe));
        }

        if now < self.enrolls_at {
            return None;
        }
        let role = self.machine.role;
        if self.token.is_none() && world.has_clients() {
            self.token = tokens.iter().rfind(|it| it.token.role == role).cloned();
        }
        match &self.token {
            Some(token) => Some((Request::Enroll(self.machine.enrollment(token, rng)), Purpose::Enroll)),
            None if world.has_clients() => None,
            None => {
                let spec = TokenSpec { role, uses: 1, ttl: Duration::from_hours(1), exec: false };
                Some((Request::CreateToken(spec), Purpose::FetchToken))
            }
        }
    }

    fn finish_enrollment(&mut self, now: Instant, reply: Option<&Reply>, rng: &mut Rng, counts: &mut Outcomes) {
        if let Some(grant) = reply.and_then(grant_in) {
            self.machine.finish_enrollment(now, grant);
            counts.repeated += u64::from(self.may_be_recorded);
            self.attempts = 0;
        } else {
            self.enrolls_at = now + renewal::enrollment_pause(&mut self.attempts, rng);
        }

        let is_settled = matches!(reply, Some(Ok(_) | Err(Error::Enrollment(_))));
        self.may_be_recorded = !is_settled;
        self.token.take_if(|_| is_settled);
    }

    /// Gives the machine's agent its tokens.
    fn apply_credentials(&self, world: &mut World) {
        let (Some(host), Some(held)) = (self.host, &self.machine.credentials) else { return };
        if world.agent(host).is_some() {
            let update = Update {
                agent_token: held.agent_token.clone(),
                dns_token: held.dns_token.clone(),
                lan: None,
                wan: None,
            };
            world.feed(host, Input::Credentials(Box::new(update)));
        }
    }
}

/// All machines.
#[derive(Debug)]
pub(super) struct Machines {
    client: Client,
    /// The machines of the hosts, in their order, and then the detached ones.
    all: Vec<Running>,
}

fn machine_of(world: &World, host: usize, rng: &mut Rng) -> Machine {
    let config = &world.hosts[host].config;
    Machine::new(config.name.clone(), if config.server { Role::Server } else { Role::Client }, rng)
}

impl Machines {
    pub(super) const fn new() -> Self {
        Self { client: Client::new("machines of enrollment"), all: Vec::new() }
    }

    /// Creates the machines, and returns a first store in which those of the hosts are enrolled.
    pub(super) fn found(&mut self, world: &mut World, detached: usize) -> Store {
        let now = world.now();
        let rng = self.client.rng(world);
        let mut founder = machine_of(world, 0, rng);
        let mut store = machine::found(&mut founder, now, rng);
        Machine::new(ABSENT, Role::Client, rng).enroll_offline(&mut store, now, rng);

        let clock = Duration::from_hours(90 * 24) - rng.duration(Duration::from_secs(1), Duration::from_secs(8));
        machine::apply(&mut store, Command::Tick { clock, time: Duration::ZERO }).expect("a tick cannot fail");
        let others: Vec<Machine> = (1..world.host_count()).map(|host| machine_of(world, host, rng)).collect();
        for (host, mut machine) in [founder].into_iter().chain(others).enumerate() {
            machine.enroll_offline(&mut store, now, rng);
            world.hosts[host].config.enrolled_key = Some(machine.key.public().to_vec());
            self.all.push(Running::new(machine, Some(host)));
        }

        for number in 0..detached {
            let role = *rng.pick(&[Role::Client, Role::Client, Role::Server]);
            self.all.push(Running::new(Machine::new(format!("m{number}"), role, rng), None));
        }
        store
    }

    /// Returns a random machine.
    pub(super) fn pick(&self, rng: &mut Rng) -> &Machine {
        &rng.pick(&self.all).machine
    }

    /// Returns the name of a random detached machine, or of the absent one.
    pub(super) fn pick_detached(&self, rng: &mut Rng) -> String {
        let running = rng.pick(&self.all);
        if running.host.is_none() { running.machine.name.clone() } else { ABSENT.to_owned() }
    }

    /// Restarts the machine of a host. A host with a new name must enroll.
    pub(super) fn handle_start(&mut self, world: &mut World, host: usize) {
        let Some(running) = self.all.get_mut(host).filter(|running| running.host == Some(host)) else { return };
        if running.machine.name != world.hosts[host].config.name {
            running.machine.name.clone_from(&world.hosts[host].config.name);
            running.machine.credentials = None;
            running.call = None;
        }
        running.machine.restart(world.now());
        running.apply_credentials(world);
    }

    /// Sends the requests that are due.
    pub(super) fn act(&mut self, world: &mut World, tokens: &[CreatedToken]) -> CheckOutcome {
        let has_faults = world.phase() == Phase::Faults;
        for (number, running) in self.all.iter_mut().enumerate().filter(|(_, running)| running.call.is_none()) {
            let rng = self.client.rng(world);
            if running.host.is_none() && has_faults {
                match rng.below(40) {
                    0 => *running = Running::new(Machine::new(&running.machine.name, running.machine.role, rng), None),
                    1..4 => running.machine.restart(world.now()),
                    _ => {}
                }
            }
            let Some((request, purpose)) = running.next(world, tokens, rng) else { continue };

            let any_server = rng.below(world.plan.servers() as u64) as usize;
            let host = running.host.filter(|_| matches!(purpose, Purpose::Observe)).unwrap_or(any_server);
            // A short timeout loses the reply.
            let timeout = if has_faults && rng.one_in(4) { rng.micros((100, 5_000)) } else { TIMEOUT };
            let mut ask = Ask::new(request.clone()).by(number).within(timeout).leaves_silently_if(rng.one_in(2));
            if !matches!(purpose, Purpose::FetchToken) {
                ask = ask.with_token(None);
            }
            if matches!(purpose, Purpose::Enroll | Purpose::Renew) {
                world.record.shared.lock::<Signatures>().add(&request, &running.machine.key);
            }
            running.call = self.client.send(world, Step::from(ask).at(host).direct())?.map(|id| (id, purpose));
        }
        Ok(())
    }

    pub(super) fn handle_answer(
        &mut self,
        world: &mut World,
        id: CallId,
        call: &OpenCall,
        answer: &Answer,
        counts: &mut Outcomes,
    ) -> CheckOutcome {
        self.client.receive(id, call, answer)?;
        let running = &mut self.all[call.client];
        let Some((_, purpose)) = running.call.take_if(|(open, _)| *open == id) else { return Ok(()) };
        let now = world.now();
        let rng = self.client.rng(world);
        let reply = if let Answer::Reply(reply) = answer { Some(reply) } else { None };

        match (purpose, reply.and_then(answer_in)) {
            (Purpose::Observe, Some(Enrolled::Local(local))) => running.machine.observe(now, local, rng),
            (Purpose::FetchToken, Some(Enrolled::TokenCreated(token))) => running.token = Some(token.clone()),
            (Purpose::Observe | Purpose::FetchToken, _) => {}
            (Purpose::Enroll, _) => running.finish_enrollment(now, reply, rng, counts),
            (Purpose::Renew, _) => match running.machine.finish_renewal(now, reply, rng) {
                Outcome::Confirmed { .. } => running.apply_credentials(world),
                Outcome::Refused => running.machine.credentials = None,
                Outcome::Provisional | Outcome::Failed => {}
            },
        }
        Ok(())
    }

    /// Checks that the absent machine is deleted, that the others have enrolled, and that every recorded machine
    /// has reported the current authorities.
    pub(super) fn check_convergence(&self, world: &World) -> CheckOutcome {
        let tables = world.record.model.latest().enrollment.as_ref().expect("the cluster should use enrollment");
        require!(
            tables.machine(ABSENT).is_none(),
            "enrollment/absent-deleted",
            [],
            "a machine is still recorded after an absence of 90 days"
        );

        for Running { machine, host, .. } in &self.all {
            let name = &machine.name;
            let Ok(record) = tables.renewable(name, machine.key.public(), machine.role) else {
                // A pruned machine learns of its removal at its next renewal, and a name may have gone to a server.
                let has_lost_name = tables.machine(name).is_some_and(|record| record.role == Role::Server);
                let is_excused = machine.credentials.is_some() || has_lost_name;
                require!(is_excused, "enrollment/machines-enroll", [], "the machine {name} has not enrolled");
                continue;
            };
            let is_running = host.is_none_or(|host| world.agent(host).is_some());
            let Some(held) = machine.credentials.as_ref().filter(|_| is_running) else { continue };
            require!(
                held.generation == tables.authorities.generation && held.report.trusted == record.report.trusted,
                "enrollment/machines-follow",
                [],
                "the machine {name} holds {held:?} and has reported {:?}, but the authorities are {:?}",
                record.report,
                tables.authorities
            );
            if let Some(agent) = host.and_then(|host| world.agent(host)) {
                require!(
                    agent.view().config().acl.dns_token.as_ref() == Some(&held.dns_token),
                    "enrollment/tokens-applied",
                    [],
                    "the agent of {name} does not use the DNS token of its credentials"
                );
            }
        }
        Ok(())
    }
}
