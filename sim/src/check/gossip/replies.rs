//! Checks that an agent answers pings, indirect pings, accusations and push/pull requests, and starts exchanges.

use std::net::SocketAddr;

use lictor_core::gossip::message::{Message, PushPull};
use lictor_core::time::Instant;

use super::step::{Observed, Step, rank};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;

/// A ping on behalf of another member.
#[derive(Debug)]
struct Relay {
    seq: u64,
    origin: SocketAddr,
    origin_seq: u64,
    sent: Instant,
    has_nacked: bool,
}

/// The replies that one agent owes.
#[derive(Debug, Default)]
pub(super) struct Replies {
    relays: Vec<Relay>,
    /// The last time at which the agent began or completed an exchange, or had too few live members to find one.
    exchanged: Instant,
}

fn has_sent_ack(step: &Step<'_>, to: SocketAddr, wanted: u64) -> bool {
    step.sent_to(to).any(|it| matches!(it, Message::Ack { seq, .. } if *seq == wanted))
}

impl Replies {
    pub(super) fn check(&mut self, step: &Step<'_>) -> CheckOutcome {
        self.check_relays(step)?;
        for received in
            step.traffic.received.iter().filter(|_| !exempts("gossip/request-answered", !step.accepts_all()))
        {
            let Some(is_answered) = self.follow_request(step, received) else { continue };
            require!(
                is_answered,
                "gossip/request-answered",
                [Host(step.host)],
                "{} did not answer `{}` from {}",
                step.me(),
                received.message,
                received.peer
            );
        }
        for sent in &step.traffic.sent {
            match &sent.message {
                Message::Ack { seq, .. } => check_ack(step, *seq)?,
                Message::PushPull(state) if !exempts("gossip/full-state", !step.accepts_all()) => {
                    check_full_state(step, state)?;
                }
                _ => {}
            }
        }
        self.check_exchanges(step)
    }

    /// Returns whether a message has had its answer, or `None` if it needs none.
    fn follow_request(&mut self, step: &Step<'_>, received: &Observed) -> Option<bool> {
        Some(match &received.message {
            Message::Ping { seq, target, reply_to, .. } if target == step.me() => {
                has_sent_ack(step, if received.is_stream { *reply_to } else { received.peer }, *seq)
            }
            Message::IndirectPing { seq: origin_seq, target: wanted, address } => {
                let pings = step.sent_to(*address).filter_map(|it| match it {
                    Message::Ping { seq, target, .. } if target == wanted => Some(*seq),
                    _ => None,
                });
                let pings: Vec<u64> = pings.collect();
                if let [seq] = pings[..] {
                    self.relays.push(Relay {
                        seq,
                        origin: received.peer,
                        origin_seq: *origin_seq,
                        sent: step.now,
                        has_nacked: false,
                    });
                }
                !pings.is_empty()
            }
            Message::PushPull(request) if !request.is_reply => step
                .sent_to(request.reply_to)
                .any(|it| matches!(it, Message::PushPull(reply) if reply.is_reply && reply.seq == request.seq)),
            Message::Suspect { name, from, .. } | Message::Dead { name, from, .. } if name == step.me() => {
                let accuser = step.other(from).filter(|it| it.old == Some(it.new))?.new;
                let is_direct = !received.is_stream && accuser.address == received.peer;
                if !is_direct || exempts("gossip/request-answered", step.world.hosts[step.host].is_stopping()) {
                    return None;
                }
                // Other broadcasts may fill the packet.
                step.sent_to(received.peer).any(|it| !matches!(it, Message::Ack { .. }))
            }
            _ => return None,
        })
    }

    /// Checks that the agent passes on the target's ack, and otherwise sends a nack within the probe timeout.
    fn check_relays(&mut self, step: &Step<'_>) -> CheckOutcome {
        let timeout = step.options.probe_timeout;
        self.relays.retain(|relay| !(step.has_ack(relay.seq) && has_sent_ack(step, relay.origin, relay.origin_seq)));
        for relay in &mut self.relays {
            let waited = step.now.since(relay.sent);
            relay.has_nacked = waited > timeout / 2
                && step.sent_to(relay.origin).any(|it| *it == Message::Nack { seq: relay.origin_seq });
            let is_due =
                waited >= timeout || step.has_ack(relay.seq) && !exempts("gossip/relay-answers", !step.accepts_all());
            require!(
                relay.has_nacked || !is_due,
                "gossip/relay-answers",
                [Host(step.host)],
                "{} has not reported the result of {relay:?} after {waited:?}",
                step.me()
            );
        }
        self.relays.retain(|relay| !relay.has_nacked);
        Ok(())
    }

    fn check_exchanges(&mut self, step: &Step<'_>) -> CheckOutcome {
        let has = |all: &[Observed], is_reply: bool| {
            all.iter().any(|it| matches!(&it.message, Message::PushPull(state) if state.is_reply == is_reply))
        };
        let has_few_live = step.may_be_alone() || step.live.start() * 3 < step.others.len();
        if has_few_live || has(&step.traffic.sent, false) || has(&step.traffic.received, true) {
            self.exchanged = step.now;
        }
        let pause = step.now.since(self.exchanged);
        require!(
            exempts("gossip/regular-push-pull", has_few_live)
                || pause <= step.options.push_pull_every(step.others.len() + 1) * 2 + step.options.probe_interval,
            "gossip/regular-push-pull",
            [Host(step.host)],
            "{} has not started a push/pull for {pause:?}",
            step.me()
        );
        Ok(())
    }
}

/// Checks that an ack answers a ping for this agent, or passes on another ack.
fn check_ack(step: &Step<'_>, acked: u64) -> CheckOutcome {
    let is_cause = |received: &Observed| match &received.message {
        Message::Ping { seq, target, .. } => *seq == acked && target == step.me(),
        message => matches!(message, Message::Ack { .. }),
    };
    require!(
        step.traffic.received.iter().any(is_cause),
        "gossip/ack-has-cause",
        [Host(step.host)],
        "{} acknowledged a ping for another member, which has not answered",
        step.me()
    );
    Ok(())
}

/// Checks that a push/pull describes every member that has not changed during the step.
fn check_full_state(step: &Step<'_>, state: &PushPull) -> CheckOutcome {
    for member in step.others.iter().chain([&step.own]).filter(|it| it.old == Some(it.new)).map(|it| it.new) {
        let record = state.members.iter().find(|record| record.name == member.name);
        require!(
            record.is_some_and(|it| (it.incarnation, it.state) == rank(member)
                && it.intent == member.intent()
                && it.profile == member.profile()),
            "gossip/full-state",
            [Host(step.host), Subject::name(&member.name)],
            "{} lists {member:?}, but its push/pull has {record:?}",
            step.me()
        );
    }
    Ok(())
}
