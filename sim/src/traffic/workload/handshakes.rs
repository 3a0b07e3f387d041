//! Simulates an operator who replaces certificates and CAs carelessly, and the trial handshakes that reveal the mistakes.
//!
//! The certificates affect only the trials, as if all connections had been open before.
//!
//! | rule | guarantee |
//! |---|---|
//! | `handshakes/only-after-change` | An agent makes no handshake until its certificates change or a client asks for the TLS status. |
//! | `handshakes/true-verdict` | The TLS status says that a handshake works exactly if both agents trust each other. |
//! | `handshakes/true-warning` | After the faults, an agent warns exactly if a handshake with a peer that it needs would fail. |

use std::collections::BTreeSet;

use lictor_core::api::tls::{Certificate, Findings, Verdict};
use lictor_core::api::{Response, agent};
use lictor_core::gossip::{Member, Status};
use lictor_core::id::CallId;
use lictor_core::io::{Handshake, Input};
use lictor_core::rng::Rng;
use lictor_core::status::{self, Inspection};
use lictor_core::time::{Duration, Instant};

use super::timers::Timers;
use super::{HostChange, Kind, Workload, machines};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::host::host_at;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::world::stats::Counts;

const KEY: &str = "handshakes";

/// The interval between inspections, as in production.
const PERIOD: Duration = Duration::from_secs(1);

/// The number of CAs.
const AUTHORITIES: u64 = 2;

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |_, _| serde_json::json!({}),
    build: |plan, _| {
        if plan.has(machines::KIND.key) {
            return Err("this workload sends its own inspections: remove `machines`".to_owned());
        }
        Ok(Box::new(Handshakes {
            rng: Rng::seeded(0),
            timers: Timers::default(),
            hosts: Vec::new(),
            last_change: Instant::ZERO,
            refusals: 0,
            reports: 0,
        }))
    },
};

#[derive(Debug)]
struct Handshakes {
    rng: Rng,
    timers: Timers<Step>,
    hosts: Vec<Files>,
    last_change: Instant,
    refusals: u64,
    reports: u64,
}

/// A host's certificate and CAs.
#[derive(Clone, Debug)]
struct Files {
    issuer: u64,
    trusted: BTreeSet<u64>,
    revision: u64,
    /// Whether the host's current process has a reason for handshakes.
    may_shake_hands: bool,
}

#[derive(Debug)]
enum Step {
    Inspect(usize),
    Answer { host: usize, generation: u64, id: u64, findings: Box<Findings> },
}

impl Handshakes {
    fn are_compatible(&self, one: usize, other: usize) -> bool {
        let trusts = |host: usize, peer: usize| self.hosts[host].trusted.contains(&self.hosts[peer].issuer);
        one == other || trusts(one, other) && trusts(other, one)
    }

    /// Lets the operator act on a running host, and then inspects the host.
    fn inspect(&mut self, world: &mut World, host: usize) {
        let files = &mut self.hosts[host];
        if self.rng.one_in(4) {
            // After the faults, a certificate is only renewed.
            if world.phase() == Phase::Faults {
                files.issuer = self.rng.below(AUTHORITIES);
                files.trusted = (0..AUTHORITIES).filter(|_| !self.rng.one_in(4)).collect();
                self.last_change = world.now();
            }
            files.revision += 1;
            files.may_shake_hands = true;
        }
        if world.has_clients() && self.rng.one_in(8) {
            files.may_shake_hands = true;
            world.ask(host, Ask::new(agent::Request::TlsStatus(String::new())).within(PERIOD * 30));
        }

        let mut inspection = Inspection::default();
        inspection.time_of_day = world.hosts[host].time_of_day(world.now());
        inspection.tls_revision = Some(files.revision);
        world.feed(host, Input::Inspection(Box::new(inspection)));
    }
}

impl Workload for Handshakes {
    fn name(&self) -> &'static str {
        KEY
    }

    fn prepare(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng(KEY, 0);
        let files = Files { issuer: 0, trusted: BTreeSet::from([0]), revision: 0, may_shake_hands: false };
        self.hosts = vec![files; world.host_count()];
        Ok(())
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        for host in 0..world.host_count() {
            self.timers.set(world, self.rng.duration(Duration::ZERO, PERIOD), Step::Inspect(host));
        }
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, _: HostChange) -> CheckOutcome {
        if world.agent(host).is_none() {
            self.hosts[host].may_shake_hands = false;
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        match self.timers.take(timer) {
            Step::Inspect(host) => {
                self.timers.set(world, PERIOD, Step::Inspect(host));
                if world.agent(host).is_some() && world.hosts[host].runs_at(world.now()) == world.now() {
                    self.inspect(world, host);
                }
            }
            Step::Answer { host, generation, id, findings } => {
                if world.agent(host).is_some() && world.hosts[host].generation == generation {
                    world.feed(host, Input::Handshake { id, findings });
                }
            }
        }
        Ok(())
    }

    fn handle_handshake(&mut self, world: &mut World, host: usize, handshake: Handshake) -> CheckOutcome {
        let own = &self.hosts[host];
        require!(
            own.may_shake_hands,
            "handshakes/only-after-change",
            [Host(host)],
            "{} asks for {handshake:?}",
            name(host)
        );

        let peer = handshake.to.map_or(Some(host), host_at).filter(|peer| world.agent(*peer).is_some());
        let is_lost = world.phase() == Phase::Faults && self.rng.one_in(8);
        let mut findings = Box::new(Findings { is_required: true, ..Findings::default() });
        let delay = if let Some(peer) = peer.filter(|_| !is_lost) {
            let other = &self.hosts[peer];
            let unless = |is_trusted: bool| (!is_trusted && peer != host).then(|| "unknown CA".to_owned());
            findings.certificate = Some(Certificate::default());
            findings.refusal = unless(other.trusted.contains(&own.issuer));
            findings.distrust = unless(own.trusted.contains(&other.issuer));
            self.refusals += u64::from(!self.are_compatible(host, peer));
            self.rng.duration(Duration::from_millis(1), Duration::from_millis(100))
        } else {
            findings.silence = Some("timed out".to_owned());
            PERIOD * 3
        };

        let generation = world.hosts[host].generation;
        self.timers.set(world, delay, Step::Answer { host, generation, id: handshake.id, findings });
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let Answer::Reply(Ok(Response::TlsStatus(report))) = answer else { return Ok(()) };
        if call.invoked <= self.last_change {
            return Ok(());
        }

        self.reports += 1;
        for member in report.members.iter().filter(|member| member.certificate.is_some()) {
            let works = host_at(member.address).is_some_and(|peer| self.are_compatible(call.host, peer));
            require!(
                works == (member.verdict == Verdict::Works),
                "handshakes/true-verdict",
                [Host(call.host)],
                "{} reports {member:?}, although the files are {:?}",
                name(call.host),
                self.hosts
            );
        }
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for (host, agent) in world.agents() {
            let is_incompatible = |member: &Member| {
                let Some(peer) = host_at(member.address).filter(|peer| world.agent(*peer).is_some()) else {
                    return false;
                };
                let is_needed = world.hosts[host].config.server || world.hosts[peer].config.server;
                member.status() == Status::Alive && is_needed && !self.are_compatible(host, peer)
            };
            let must_warn = agent.gossip().members().any(is_incompatible);
            require!(
                must_warn == agent.conditions().iter().any(|condition| condition.kind == status::Kind::Lockout),
                "handshakes/true-warning",
                [Host(host)],
                "{} reports {:?}, although the files are {:?}",
                name(host),
                agent.conditions(),
                self.hosts
            );
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        // An agent that has restarted tries its peers only after its next renewal.
        world.settling_time() + PERIOD * 90
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KEY, vec![("refused handshakes", self.refusals), ("judged reports", self.reports)])]
    }
}
