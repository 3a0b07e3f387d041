//! Checks an agent's probes: every member is probed, an unanswered probe uses all paths and then raises a suspicion,
//! and the local health score follows the results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Name, State};
use lictor_core::id::Incarnation;
use lictor_core::io::PoolEvent;
use lictor_core::time::{Duration, Instant};

use super::step::{Change, Step, rank, refusals};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::disturbances::{Cause, Channel};
use crate::world::tally::exempts;

/// A ping that an agent has sent as a datagram.
#[derive(Debug)]
pub(super) struct Ping {
    pub(super) target: Name,
    /// The incarnations that the target had during the step.
    pub(super) incarnations: RangeInclusive<Incarnation>,
    address: SocketAddr,
    sent: Instant,
    /// The same time on the simulator's clock.
    sent_in_world: Instant,
    multipliers: RangeInclusive<u32>,
    is_answered: bool,
}

/// A ping that was retried over a stream in a later step. Only a probe is.
#[derive(Debug)]
struct Probe {
    seq: u64,
    ping: Ping,
    ends: RangeInclusive<Instant>,
    helpers: usize,
    nacks: BTreeSet<SocketAddr>,
    /// Whether the agent may have refused an answer.
    is_uncertain: bool,
}

/// The time since a member has last answered a ping or changed its state.
#[derive(Clone, Copy, Debug)]
struct Silence {
    /// The start, on the simulator's clock.
    since: Instant,
    worst_health: u32,
    /// The largest number of other members since the start.
    most_others: usize,
}

/// The probes of one agent.
#[derive(Debug, Default)]
pub(super) struct Probes {
    pings: BTreeMap<u64, Ping>,
    probe: Option<Probe>,
    silences: BTreeMap<Name, Silence>,
}

/// Returns the bounds of the local health multiplier for the timers that a step has set.
fn multipliers(step: &Step<'_>) -> RangeInclusive<u32> {
    let current = step.gossip.health() + 1;
    if step.traffic.received.is_empty() { current..=current } else { 1..=step.options.awareness_max.max(1) }
}

impl Probes {
    /// Checks a step, and returns the ping of the probe that has failed in it.
    pub(super) fn check(&mut self, step: &Step<'_>) -> Result<Option<Ping>, String> {
        let has_failed = step.gossip.counters().probes_failed > step.before.counters.probes_failed;
        let failed = self.probe.take_if(|probe| has_failed && step.now >= *probe.ends.start());
        require!(
            has_failed == failed.is_some(),
            "gossip/probe-fails-unanswered",
            [Host(step.host)],
            "{} gave up a probe that was answered, was not retried, or had time left: {:?}",
            step.me(),
            self.probe
        );
        failed.as_ref().map_or(Ok(()), |probe| check_failure(step, &probe.ping))?;
        check_health(step, failed.as_ref())?;

        self.check_retries(step)?;
        self.note_answers(step);
        let overdue = self.probe.take_if(|probe| step.now >= *probe.ends.end());
        require!(
            overdue.as_ref().is_none_or(|probe| exempts("gossip/probe-ends", probe.is_uncertain)),
            "gossip/probe-ends",
            [Host(step.host)],
            "{} has not given up the unanswered {overdue:?}",
            step.me()
        );
        self.note_pings(step);
        self.check_silences(step)?;
        Ok(failed.map(|probe| probe.ping))
    }

    fn note_pings(&mut self, step: &Step<'_>) {
        self.pings.retain(|_, ping| step.now <= ping.sent + step.options.probe_interval * *ping.multipliers.end());
        for sent in step.traffic.sent.iter().filter(|sent| !sent.is_stream) {
            let Message::Ping { seq, target, .. } = &sent.message else { continue };
            let incarnations = match step.other(target) {
                Some(Change { old: Some(old), new }) => old.incarnation..=new.incarnation,
                _ => Incarnation(0)..=Incarnation(u64::MAX),
            };
            let ping = Ping {
                target: target.clone(),
                incarnations,
                address: sent.peer,
                sent: step.now,
                sent_in_world: step.world.now(),
                multipliers: multipliers(step),
                is_answered: false,
            };
            self.pings.insert(*seq, ping);
        }
    }

    fn note_answers(&mut self, step: &Step<'_>) {
        for received in &step.traffic.received {
            let (Message::Ack { seq, .. } | Message::Nack { seq }) = received.message else { continue };
            let is_ack = matches!(received.message, Message::Ack { .. });
            if let Some(ping) = self.pings.get_mut(&seq).filter(|_| is_ack) {
                ping.is_answered |= step.accepts_all();
                self.silences.remove(&ping.target);
            }
            let Some(probe) = self.probe.as_mut().filter(|probe| probe.seq == seq) else { continue };
            probe.is_uncertain |= !step.accepts_all();
            if is_ack {
                self.silences.remove(&probe.ping.target);
                self.probe.take_if(|_| step.accepts_all());
            } else {
                probe.nacks.insert(received.peer);
            }
        }
    }

    fn check_retries(&mut self, step: &Step<'_>) -> CheckOutcome {
        let options = step.options;
        for sent in step.traffic.sent.iter().filter(|sent| sent.is_stream) {
            let Message::Ping { seq, .. } = sent.message else { continue };
            let Some(ping) = self.pings.remove(&seq) else { continue };
            require!(
                !ping.is_answered && step.now >= ping.sent + options.probe_timeout * *ping.multipliers.start(),
                "gossip/probe-waits",
                [Host(step.host)],
                "{} needlessly retried {ping:?} after {:?}",
                step.me(),
                step.now.since(ping.sent)
            );

            let request = Message::IndirectPing { seq, target: ping.target.clone(), address: sent.peer };
            let helpers = step.traffic.sent.iter().filter(|it| it.message == request).count();
            let others = || step.others.iter().filter(|it| it.new.name != ping.target);
            let fewest = others().filter(|it| it.new.state == State::Alive && !it.has_new_state()).count();
            let most = others().filter(|it| it.new.state == State::Alive || it.has_new_state()).count();
            // A large pool draws its helpers with a limited number of attempts.
            let is_exact = step.others.len() <= 4 * options.indirect_checks && step.traffic.notices.is_empty();
            require!(
                !is_exact || (fewest.min(options.indirect_checks)..=most).contains(&helpers),
                "gossip/probe-asks-others",
                [Host(step.host)],
                "{} asked {helpers} members to ping {}, although {fewest} others are alive",
                step.me(),
                ping.target
            );

            let end = |first: &u32, second: &u32| {
                (ping.sent + options.probe_interval * *first).max(step.now + options.probe_timeout * *second)
            };
            let current = multipliers(step);
            let ends = end(ping.multipliers.start(), current.start())..=end(ping.multipliers.end(), current.end());
            self.probe = Some(Probe { seq, ping, ends, helpers, nacks: BTreeSet::new(), is_uncertain: false });
        }
        Ok(())
    }

    /// Checks that no member stays alive without answering. This bounds the time to detect a dead member.
    fn check_silences(&mut self, step: &Step<'_>) -> CheckOutcome {
        let now = step.world.now();
        let health = step.gossip.health().max(step.before.health);
        let fresh = Silence { since: now, worst_health: health, most_others: 0 };
        for change in step.others.iter().filter(|it| it.new.state == State::Alive) {
            let name = &change.new.name;
            let silence = self.silences.entry(name.clone()).or_insert(fresh);
            if change.has_new_state() {
                *silence = fresh;
            }
            silence.worst_health = silence.worst_health.max(health);
            silence.most_others = silence.most_others.max(step.others.len());

            // Two probes of a member are less than two rounds apart, and a change of the list can cost another round.
            let rounds = step.options.probe_interval * (3 * silence.most_others as u32 + 2);
            let lasted = now.since(silence.since);
            if lasted <= rounds {
                continue;
            }
            let limit = step.world.hosts[step.host].clock.lasts(rounds * (silence.worst_health + 2));
            require!(
                lasted <= limit + step.world.host_disturbed_for(step.host, &[Cause::Suspended], silence.since),
                "gossip/silence-detected",
                [Host(step.host), Subject::name(name)],
                "{} does not suspect {name}, although it has had no ack from that member for {lasted:?}",
                step.me()
            );
        }
        Ok(())
    }
}

/// Checks that a failed probe raises a suspicion, and that one of its two hosts or their link was disturbed.
fn check_failure(step: &Step<'_>, ping: &Ping) -> CheckOutcome {
    let Step { world, host, .. } = *step;
    let known =
        step.other(&ping.target).filter(|it| it.old.is_some_and(|old| old.incarnation >= *ping.incarnations.start()));
    require!(
        known.is_none_or(|it| rank(it.new) >= (*ping.incarnations.start(), State::Suspect)),
        "gossip/failed-probe-suspects",
        [Host(host), Subject::name(&ping.target)],
        "{} does not suspect {} after a failed probe",
        step.me(),
        ping.target
    );

    let target =
        world.hosts.iter().position(|it| it.config.name == ping.target.as_str() && it.gossip_address() == ping.address);
    let Some(target) = target else { return Ok(()) };
    let is_disturbed = |host: usize| {
        let delay = world.normal_latency() + Duration::from_micros(world.hosts[host].plan.step_us.1);
        world.is_host_disturbed(host, Cause::PROCESS, ping.sent_in_world)
            || delay * 8 > step.options.probe_interval
            || world.agent(host).is_none_or(|agent| refusals(agent.gossip().counters()) > 0)
    };
    require!(
        is_disturbed(host)
            || is_disturbed(target)
            || world.is_link_disturbed(host, target, Channel::Gossip, ping.sent_in_world),
        "gossip/failure-has-cause",
        [Host(host), Host(target)],
        "a probe of {} by {} failed, although neither host nor their link was disturbed",
        ping.target,
        step.me()
    );
    Ok(())
}

/// Checks that the health score rises by each missing nack and each refutation, and falls only after an ack.
fn check_health(step: &Step<'_>, failed: Option<&Probe>) -> CheckOutcome {
    let count =
        |is_counted: fn(&Message) -> bool| step.traffic.received.iter().filter(|it| is_counted(&it.message)).count();
    let has_nack = count(|it| matches!(it, Message::Nack { .. })) > 0;
    if exempts("gossip/local-health", failed.is_some_and(|probe| probe.is_uncertain || has_nack)) {
        return Ok(());
    }
    let missing = failed.map_or(0, |probe| probe.helpers.max(1).saturating_sub(probe.nacks.len()));
    let refutations = step.traffic.notices.iter().filter(|it| matches!(it, PoolEvent::Refuted)).count();
    let highest =
        (step.before.health + (missing + refutations) as u32).min(step.options.awareness_max.saturating_sub(1));
    let lowest = highest.saturating_sub(count(|it| matches!(it, Message::Ack { .. })) as u32);
    require!(
        (lowest..=highest).contains(&step.gossip.health()),
        "gossip/local-health",
        [Host(step.host)],
        "the health score of {} went from {} to {} after {missing} missing nacks and {refutations} refutations",
        step.me(),
        step.before.health,
        step.gossip.health()
    );
    Ok(())
}
