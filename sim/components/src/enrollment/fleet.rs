//! A cluster that is set up as with `lictor init` and `lictor enroll`, and that skips the time between two renewals.

use std::collections::BTreeMap;
use std::convert::Infallible;

use lictor_core::api::enrollment::{Answer, Refusal, Request, Role, Rotation, Step, TokenSpec};
use lictor_core::api::{Call, Error, ReadOptions, Reply};
use lictor_core::config::{Acl, Config, DefaultPolicy};
use lictor_core::id::Index;
use lictor_core::io::Input;
use lictor_core::recovery::{self, Files, bootstrap};
use lictor_core::renewal::Outcome;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_model::machine::{self, MANAGEMENT_TOKEN, Machine, answer_in, grant_in};

use crate::harness::cluster::Cluster;
use crate::harness::requests::{get, with_token};
use crate::harness::{self, CheckOutcome, address, peer};

/// The wall-clock time at the start.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);

/// The longest time that is skipped at once. The cluster's clock does not count a suspension of more than a day.
const LONGEST_SKIP: Duration = Duration::from_hours(23);

/// The shortest time between two attempts of a machine that finds no leader. Its schedule would try far more often.
const SHORTEST_RETRY: Duration = Duration::from_hours(12);

/// The interval at which the machines look for a new generation while the agents run.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of such intervals within which the cluster must get ready.
const MAX_POLLS: usize = 300;

/// A data directory.
struct Directory<'a>(&'a BTreeMap<String, Vec<u8>>);

impl Files for Directory<'_> {
    type Error = Infallible;

    fn names(&mut self) -> Result<Vec<String>, Infallible> {
        Ok(self.0.keys().cloned().collect())
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), Infallible> {
        take(&self.0[name]);
        Ok(())
    }
}

/// The agents, and the machine of each host. The servers come first.
#[derive(Debug)]
pub(super) struct Fleet {
    cluster: Cluster,
    machines: Vec<Machine>,
    servers: usize,
    /// The number of renewals that a leader has granted.
    pub(super) renewals: usize,
}

impl Fleet {
    /// Founds a cluster on the first host, and enrolls the other hosts.
    pub(super) fn found(rng: &mut Rng, servers: usize, clients: usize) -> Result<Self, String> {
        let role = |host| if host < servers { Role::Server } else { Role::Client };
        let machines = (0..servers + clients).map(|host| Machine::new(harness::config(host).name, role(host), rng));
        let mut fleet = Self { cluster: Cluster::default(), machines: machines.collect(), servers, renewals: 0 };
        fleet.cluster.ignores_pings = true;

        let store = machine::found(&mut fleet.machines[0], Instant::ZERO, rng);
        let mut options = bootstrap::Options::default();
        options.founds_alone = true;
        options.min_index = Some(Index(0));
        let empty = BTreeMap::new();
        let operations =
            bootstrap::prepare(&mut Directory(&empty), store, 0, options).map_err(|why| why.to_string())?;
        harness::apply(fleet.cluster.disks.entry(0).or_default(), &operations.collect::<Vec<_>>());

        fleet.start(0, rng);
        for host in 1..servers + clients {
            fleet.enroll(host, rng)?;
            fleet.start(host, rng);
        }
        fleet.settle(rng)?;
        Ok(fleet)
    }

    pub(super) const fn now(&self) -> Instant {
        self.cluster.now
    }

    fn time_of_day(&self) -> Duration {
        EPOCH + self.now().since(Instant::ZERO)
    }

    fn config(&self, host: usize) -> Config {
        let mut config = harness::config(host);
        config.server = host < self.servers;
        config.enrolled_key = Some(self.machines[host].key.public().to_vec());
        config.acl = Acl { datacenter: Some("dc1".to_owned()), by_default: DefaultPolicy::Deny, ..Acl::default() };
        config.gossip.retry_join = (0..self.servers).map(|server| format!("{}:8301", address(server).ip())).collect();
        config.gossip.retry_interval = POLL_INTERVAL;
        config.gossip.send_coordinates = false;
        // Each restart reads the reserved part of the log too.
        config.wal.first_quantum = 64 << 10;
        config.wal.min_quantum = 32 << 10;
        config.wal.max_quantum = 64 << 10;
        config.wal.emergency_bytes = 4 << 10;
        config.local.sync_interval = Duration::ZERO;
        config.local.time_of_day = Some(self.time_of_day());
        config
    }

    /// Starts an agent from its data directory.
    pub(super) fn start(&mut self, host: usize, rng: &mut Rng) {
        let disk = self.cluster.disks.entry(host).or_default();
        let recovered = recovery::recover(&mut Directory(disk), Some(peer(host)), usize::MAX);
        let recovered = recovered.expect("an intact directory should be readable");
        harness::apply(disk, &recovered.repairs);

        self.cluster.create_from(self.config(host), recovered, rng);
        self.cluster.skip(Duration::ZERO);
        self.machines[host].restart(self.cluster.now);
    }

    /// Crashes an agent.
    pub(super) fn stop(&mut self, host: usize) {
        self.cluster.agents.remove(&host);
    }

    pub(super) fn set_wall_clock_ahead(&mut self, host: usize, error: Duration) {
        self.cluster.feed(host, Input::TimeOfDay(self.time_of_day() + error));
    }

    fn running(&self) -> Vec<usize> {
        self.cluster.agents.keys().copied().collect()
    }

    /// Sends a call to a running server, and returns `None` if there is none.
    fn call_server(&mut self, call: Call) -> Result<Option<Reply>, String> {
        let Some(server) = self.running().into_iter().find(|host| *host < self.servers) else { return Ok(None) };
        let id = self.cluster.send(server, call);
        Ok(Some(self.cluster.wait(id)?.1))
    }

    fn operate(&mut self, request: Request) -> Result<Reply, String> {
        Ok(self.call_server(with_token(MANAGEMENT_TOKEN, request))?.unwrap_or(Err(Error::NoServers)))
    }

    /// Enrolls a machine with a new join token.
    pub(super) fn enroll(&mut self, host: usize, rng: &mut Rng) -> CheckOutcome {
        let spec = TokenSpec { role: self.machines[host].role, uses: 1, ttl: Duration::from_hours(1), exec: false };
        let reply = self.operate(Request::CreateToken(spec))?;
        let Some(Answer::TokenCreated(token)) = answer_in(&reply) else {
            return Err(violation!("enrollment/token-created", "the reply is {reply:?}"));
        };

        let reply = self.call_server(Call::new(Request::Enroll(self.machines[host].enrollment(token, rng))))?;
        let grant = reply.as_ref().and_then(grant_in);
        let grant = grant.ok_or_else(|| violation!("enrollment/valid-accepted", "the reply is {reply:?}"))?;
        self.machines[host].finish_enrollment(self.cluster.now, grant);
        Ok(())
    }

    pub(super) fn renew(&mut self, host: usize, rng: &mut Rng) -> Result<Outcome, String> {
        let reply = self.call_server(Call::new(Request::Renew(self.machines[host].renewal(rng))))?;
        let outcome = self.machines[host].finish_renewal(self.cluster.now, reply.as_ref(), rng);
        self.renewals += usize::from(matches!(outcome, Outcome::Confirmed { .. }));
        Ok(outcome)
    }

    pub(super) fn has_valid_agent_token(&mut self, host: usize) -> Result<bool, String> {
        let token = self.machines[host].credentials.as_ref().map_or_default(|held| held.agent_token.clone());
        let reply = self.call_server(with_token(&token, get("key", ReadOptions::default())))?;
        Ok(reply.is_some_and(|reply| reply != Err(Error::UnknownToken)))
    }

    /// Performs the renewals that are due, and checks the certificates of the running machines before that.
    fn renew_due(&mut self, rng: &mut Rng) -> CheckOutcome {
        for host in self.running() {
            self.check_certificate(host)?;
            let reply = self.cluster.call(host, Call::new(Request::ReadLocal))?;
            if let Some(Answer::Local(local)) = answer_in(&reply) {
                self.machines[host].observe(self.cluster.now, local, rng);
            }
            if self.machines[host].schedule.due() <= self.now() {
                let outcome = self.renew(host, rng)?;
                require!(outcome != Outcome::Refused, "enrollment/machine-kept", "host {host} must enroll again");
            }
        }
        Ok(())
    }

    /// Checks that a host's certificate has not expired, and that all machines trust its issuer.
    fn check_certificate(&self, host: usize) -> CheckOutcome {
        let held = self.machines[host].credentials.as_ref().expect("a running machine should have enrolled");
        let now = self.now();
        require!(now < held.expires, "enrollment/no-expiry", "at {now}, host {host} has the certificate {held:?}");

        let mut others = self.machines.iter().flat_map(|machine| &machine.credentials);
        let is_trusted = others.all(|other| other.report.trusted.contains(&held.report.issuer));
        require!(is_trusted, "enrollment/mutual-trust", "at {now}, a machine does not trust host {host}'s issuer");
        Ok(())
    }

    /// Lets `time` pass. The agents are suspended between the renewals.
    pub(super) fn pass(&mut self, time: Duration, rng: &mut Rng) -> CheckOutcome {
        let end = self.now() + time;
        while self.now() < end {
            let running = self.running();
            let has_quorum = running.iter().filter(|host| **host < self.servers).count() * 2 > self.servers;
            let due = running.iter().map(|host| self.machines[*host].schedule.due()).min().unwrap_or(end);
            let shortest = if has_quorum { Duration::ZERO } else { SHORTEST_RETRY };
            self.cluster.skip(due.since(self.now()).clamp(shortest, LONGEST_SKIP).min(end.since(self.now())));
            self.renew_due(rng)?;
        }
        Ok(())
    }

    /// Runs the agents without skipping until `is_done` returns true.
    fn poll(
        &mut self,
        what: &str,
        rng: &mut Rng,
        mut is_done: impl FnMut(&mut Self) -> Result<bool, String>,
    ) -> CheckOutcome {
        for _ in 0..MAX_POLLS {
            self.renew_due(rng)?;
            if is_done(self)? {
                return Ok(());
            }
            self.cluster.run(POLL_INTERVAL);
        }
        Err(violation!("enrollment/progress", "at {}, timed out waiting until {what}", self.now()))
    }

    /// Waits until all servers are voters, all agents see each other, and no renewal is imminent.
    pub(super) fn settle(&mut self, rng: &mut Rng) -> CheckOutcome {
        self.poll("the cluster is complete", rng, |fleet| {
            let soon = fleet.now() + Duration::from_mins(2);
            let mut agents = fleet.cluster.agents.values();
            let leader = agents.clone().find(|agent| agent.raft().is_leader());
            let is_voter = |host| leader.is_some_and(|leader| leader.raft().members().is_voter(peer(host)));
            Ok((0..fleet.servers).all(is_voter)
                && agents.all(|agent| agent.gossip().live() == fleet.machines.len())
                && fleet.machines.iter().all(|machine| machine.schedule.due() > soon))
        })
    }

    /// Replaces the CA as `lictor tls rotate-ca` does.
    pub(super) fn rotate(&mut self, rng: &mut Rng) -> CheckOutcome {
        self.settle(rng)?;
        for step in [Step::Begin(machine::draw_authority(rng)), Step::Issue, Step::Retire] {
            self.poll("a step of a rotation is taken", rng, |fleet| {
                let reply = fleet.operate(Request::ReadState)?;
                let Some(Answer::State(state)) = answer_in(&reply) else { return Ok(false) };
                let rotation = Rotation { step: step.clone(), generation: state.authorities.generation, force: false };
                match fleet.operate(Request::Rotate(rotation))? {
                    Ok(_) => Ok(true),
                    Err(Error::Enrollment(Refusal::Waiting { .. })) => Ok(false),
                    Err(error) => Err(violation!("enrollment/rotation-accepted", "{step:?} failed: {error}")),
                }
            })?;
        }
        Ok(())
    }
}
