//! Checks that an agent handles each user event that reaches it, once the event's Lamport time is on disk. Events from
//! before the agent's start or its first join are not handled.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::gossip::message::{Message, PushPull};
use lictor_core::gossip::{Gossip, PER_TIME, TimedEvent, WINDOW};
use lictor_core::id::LamportTime;
use lictor_core::time::Instant;
use lictor_core::{event, state_file};
use uuid::Uuid;

use super::step::{Observed, Step};
use crate::check::CheckOutcome;
use crate::check::events::filters::{WRITE_RETRY, is_match};
use crate::require;
use crate::world::kernel::World;
use crate::world::kernel::disk::Disk;
use crate::world::kernel::disturbances::Cause;
use crate::world::tally::{checked, exempts};

/// The file with the Lamport times of intents and events.
const CLOCKS: &str = "agent/clocks";

/// The user events of one agent process.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    is_restored: bool,
    /// The Lamport time up to which the agent may ignore events.
    floor: LamportTime,
    /// The time until which a new agent may wait for the reply to its join, and drop events.
    joins_until: Instant,
    seen: BTreeMap<Uuid, LamportTime>,
    /// The events that the agent has certainly accepted.
    accepted: BTreeSet<(LamportTime, Uuid)>,
    /// The events that the agent has yet to handle, each with its arrival on the simulator's clock.
    due: BTreeMap<Uuid, Instant>,
    /// The events that the agent must not handle.
    excluded: BTreeSet<Uuid>,
}

fn saved_clock(mut disk: Disk) -> Option<LamportTime> {
    let (_, events): (LamportTime, LamportTime) = state_file::open(&disk.contents(CLOCKS)?).ok()?;
    Some(events)
}

fn events_in(observed: &Observed) -> &[TimedEvent] {
    match &observed.message {
        Message::Event(event) => std::slice::from_ref(event),
        Message::PushPull(state) => &state.events,
        _ => &[],
    }
}

fn push_pulls(all: &[Observed]) -> impl Iterator<Item = &PushPull> {
    all.iter().filter_map(|it| if let Message::PushPull(state) = &it.message { Some(&**state) } else { None })
}

impl Deliveries {
    pub(super) fn new(world: &World, host: usize, gossip: &Gossip) -> Self {
        let saved = saved_clock(world.hosts[host].disk.copy_folder(CLOCKS));
        let floor = gossip.event_clock();
        Self { is_restored: saved == Some(floor), floor, ..Self::default() }
    }

    /// Checks a step, and returns the events that the agent must pass on.
    pub(super) fn check(&mut self, step: &Step<'_>) -> Result<Vec<Uuid>, String> {
        self.check_push_pulls(step)?;
        if !self.is_restored {
            self.follow_join(step);
        }

        // An agent's own event first appears in a packet that it sends. A push/pull does not show that the event was
        // queued, because the agent may have fired it while it knew no other member.
        let received = step.traffic.received.iter().map(|observed| (observed, true));
        let sent = step.traffic.sent.iter().map(|observed| (observed, !observed.is_stream));
        let mut new = Vec::new();
        for (observed, is_queued) in received.chain(sent) {
            for timed in events_in(observed) {
                let is_new = self.seen.insert(timed.event.id, timed.time).is_none();
                if is_new && step.accepts(&observed.message) && self.accept(step, timed) && is_queued {
                    new.push(timed.event.id);
                }
            }
        }
        step.traffic.delivered.iter().try_for_each(|id| self.check_delivery(step, *id))?;

        let Step { world, host, .. } = *step;
        let is_writing = world.hosts[host].awaits_disk();
        for (id, arrived) in self.due.iter().filter(|_| !is_writing) {
            let since = world.now() - WRITE_RETRY - world.host_disturbed_for(host, &[Cause::Suspended], Instant::ZERO);
            require!(
                exempts("events/delivered", world.is_host_disturbed(host, &[Cause::FullDisk], since)),
                "events/delivered",
                [Host(host)],
                "{} has had the event {id} since {arrived}, and its disk is idle, but it has not handled the event",
                step.me()
            );
        }
        Ok(new)
    }

    fn follow_join(&mut self, step: &Step<'_>) {
        let is_joining = self.joins_until > Instant::ZERO;
        if (is_joining || step.may_be_alone()) && push_pulls(&step.traffic.sent).any(|state| !state.is_reply) {
            self.joins_until = step.now + step.options.push_pull_timeout;
        }
        if self.joins_until > Instant::ZERO {
            self.floor = step.gossip.event_clock();
        }

        // A successful join ends with an intent to stay. So does the refutation of an intent to leave.
        let has_new_intent = step.own.old.is_some_and(|old| old.intent() != step.own.new.intent());
        if let [Observed { message: Message::PushPull(reply), .. }] = &step.traffic.received[..]
            && reply.is_reply
            && has_new_intent
            && !step.world.hosts[step.host].is_stopping()
            && !reply.members.iter().any(|it| it.name == *step.me() && it.intent.is_some_and(|it| it.kind.is_leave()))
            && push_pulls(&step.traffic.sent).next().is_none()
        {
            self.joins_until = Instant::ZERO;
            if step.before.members.len() == 1 && self.seen.is_empty() {
                self.excluded.extend(reply.events.iter().map(|timed| timed.event.id));
            }
        }
        if step.now > self.joins_until {
            self.joins_until = Instant::ZERO;
        }
    }

    /// Records a new event, and returns whether the agent must accept it.
    fn accept(&mut self, step: &Step<'_>, timed: &TimedEvent) -> bool {
        let id = timed.event.id;
        let is_crowded =
            self.accepted.range((timed.time, Uuid::nil())..=(timed.time, Uuid::max())).count() >= PER_TIME / 2;
        if timed.time <= self.floor || !is_recent(step, timed.time) || is_crowded {
            return false;
        }
        self.accepted.insert((timed.time, id));

        // Names that begin with an underscore may be internal. The agent's services may change until the delivery.
        if let Some(event) = event::decode(timed.clone()).filter(|event| !event.name.starts_with('_')) {
            match is_match(&event.node_filter, step.me().as_str()) {
                Some(true) if event.service_filter.is_empty() => drop(self.due.insert(id, step.world.now())),
                Some(false) => drop(self.excluded.insert(id)),
                _ => {}
            }
        }
        true
    }

    fn check_delivery(&mut self, step: &Step<'_>, id: Uuid) -> CheckOutcome {
        if self.due.remove(&id).is_some() {
            checked("events/delivered");
        }
        require!(
            !self.excluded.contains(&id),
            "events/only-targets",
            [Host(step.host)],
            "{} handled the event {id}, which is for other nodes or precedes its join",
            step.me()
        );

        // The time of the agent's own event is unknown if the agent has not sent it yet.
        let time = *self.seen.entry(id).or_default();
        let disk = &step.world.hosts[step.host].disk;
        let saved = saved_clock(disk.copy_folder(CLOCKS).durable());
        require!(
            saved >= Some(time) || exempts("events/time-saved-first", disk.is_lying()),
            "events/time-saved-first",
            [Host(step.host), Disk],
            "{} handled the event {id} with the Lamport time {time}, but only {saved:?} would survive a power loss",
            step.me()
        );
        Ok(())
    }

    /// Checks that a push/pull offers the recent events to a member that has missed them.
    fn check_push_pulls(&mut self, step: &Step<'_>) -> CheckOutcome {
        for state in push_pulls(&step.traffic.sent).filter(|_| !exempts("events/in-push-pull", !step.accepts_all())) {
            self.accepted.retain(|(time, _)| is_recent(step, *time));
            let offered: BTreeSet<_> = state.events.iter().map(|timed| (timed.time, timed.event.id)).collect();
            let missing = self.accepted.difference(&offered).next();
            require!(
                missing.is_none() && self.accepted.last().is_none_or(|(time, _)| *time <= state.event_clock),
                "events/in-push-pull",
                [Host(step.host)],
                "a push/pull of {} with the event clock {} lacks a recent event or its time: {missing:?}",
                step.me(),
                state.event_clock
            );
        }
        Ok(())
    }
}

/// Returns whether a Lamport time is well within the agent's window of events.
fn is_recent(step: &Step<'_>, time: LamportTime) -> bool {
    time.0.abs_diff(step.gossip.event_clock().0) < WINDOW as u64 / 4
}
