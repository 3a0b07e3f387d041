//! Checks the budgets for replies between agents, from the messages alone.
//!
//! A server holds a reply from its first chunk until the cancellation arrives. A receiver holds it from its first pull
//! until it sends the cancellation. The chunks that were sent are a lower bound of the memory on both sides.
//!
//! The server may give up the reply of a receiver that has been silent for about a second, and it must do so before another
//! reply waits any longer.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::{Error, Request};
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::Input;
use lictor_core::rpc::{Body, Envelope, ForwardOutcome};
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::{CheckOutcome, Checker, envelope_in};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::World;
use crate::world::kernel::disturbances::Cause;
use crate::world::tally::exempts;

const CHUNK_BYTES: usize = 16 << 10;

/// The number of chunks that a server sends unasked.
const FIRST_CHUNKS: usize = 16;

/// The age of a call up to which its reply cannot have expired.
const HELD_FOR: Duration = Duration::from_secs(8);

/// The shortest silence after which a receiver can lose its replies, and the longest for which it may delay others.
const MAY_YIELD_AFTER: Duration = Duration::from_millis(750);
const MUST_YIELD_AFTER: Duration = Duration::from_millis(1_500);

/// The size up to which the frame of a chunk is taken for a keepalive.
const KEEPALIVE_BYTES: usize = 512;

/// The checker of the memory that large replies hold.
#[derive(Debug, Default)]
pub(crate) struct ReplyBudget {
    /// The recent calls, by the receiver's run and the call's ID.
    transfers: BTreeMap<(u64, CallId), Transfer>,
    /// The last time at which each server sent a part of a reply, or heard from the receiver of an unfinished one.
    progressed: BTreeMap<PeerId, Instant>,
}

#[derive(Debug)]
struct Transfer {
    server: PeerId,
    receiver: PeerId,
    arrived: Instant,
    /// The frame headers of the full chunks. Their checksums tell the chunks apart.
    chunks: BTreeSet<Vec<u8>>,
    is_sending: bool,
    is_receiving: bool,
    is_transaction: bool,
    /// Whether the server has sent any part of the reply.
    has_begun: bool,
    /// The time of the first keepalive.
    waits_since: Option<Instant>,
    /// The last time at which the receiver probed, pulled or cancelled, or else the call's arrival.
    heard: Instant,
}

impl Transfer {
    fn is_held(&self, now: Instant) -> bool {
        self.is_sending && now.since(self.heard) < MAY_YIELD_AFTER
    }
}

impl ReplyBudget {
    /// Records a sign of life from the receiver's run `run`.
    fn note_sign_of_life(&mut self, now: Instant, server: PeerId, run: u64) {
        let own = self.transfers.range_mut((run, CallId(0))..=(run, CallId(u64::MAX))).map(|(_, transfer)| transfer);
        for transfer in own.filter(|transfer| transfer.server == server) {
            transfer.is_sending = transfer.is_held(now);
            transfer.heard = now;
            if transfer.has_begun {
                self.progressed.insert(server, now);
            }
        }
    }

    /// Checks that a leader does not keep a responsive receiver waiting behind silent ones.
    fn check_wait(&mut self, world: &World, host: usize, key: (u64, CallId)) -> CheckOutcome {
        let now = world.now();
        let Some(waiting) = self.transfers.get_mut(&key).filter(|it| it.is_transaction && !it.has_begun) else {
            return Ok(());
        };
        let since = *waiting.waits_since.get_or_insert(now);
        let server = waiting.server;
        let is_judged = waiting.is_held(now) && world.leader() == Some(host);
        if !is_judged || !self.transfers.values().any(|other| other.server == server && other.has_begun) {
            return Ok(());
        }

        let stalled = now.since(self.progressed.get(&server).map_or(since, |at| since.max(*at)));
        require!(
            exempts("crowd/silent-receivers-yield", world.is_host_disturbed(host, &[Cause::Suspended], since))
                || stalled <= MUST_YIELD_AFTER,
            "crowd/silent-receivers-yield",
            [Host(host)],
            "{} has kept a reply waiting for {}, although only silent receivers hold its budget",
            name(host),
            span(stalled)
        );
        Ok(())
    }

    /// Checks that the selected transfers fit into an agent's budget.
    fn check(&self, world: &World, agent: PeerId, verb: &str, holds: impl Fn(&Transfer) -> bool) -> CheckOutcome {
        let Some(host) = world.hosts.iter().position(|host| host.config.id == agent) else { return Ok(()) };
        let Some(memory) = world.hosts[host].memory_limit else { return Ok(()) };

        let held = self.transfers.values().filter(|transfer| !transfer.chunks.is_empty() && holds(transfer));
        let mut sizes: Vec<usize> = held.map(|it| it.chunks.len().min(FIRST_CHUNKS) * CHUNK_BYTES).collect();
        sizes.sort_unstable();
        // One reply of each of the two size classes may run outside the budget.
        let bytes: usize = sizes.iter().rev().skip(2).sum();
        require!(
            bytes as u64 <= memory / 16,
            "crowd/reply-budget",
            [Host(host)],
            "{} is {verb} replies of at least {sizes:?} bytes at once, but its budget is {} bytes",
            name(host),
            memory / 16
        );
        Ok(())
    }
}

impl Checker for ReplyBudget {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let id = world.hosts[host].config.id;
        self.transfers.retain(|_, transfer| transfer.server != id && transfer.receiver != id);
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, _: usize, inputs: &[Input]) -> CheckOutcome {
        for input in inputs {
            let Some(envelope) = envelope_in(input) else { continue };
            let (key, call) = match (&envelope.body, input) {
                (Body::Forward(forward), _) => ((forward.origin, forward.id), Some(&forward.call)),
                (Body::CancelForward { id, origin }, _) => {
                    self.note_sign_of_life(world.now(), envelope.to, *origin);
                    ((*origin, *id), None)
                }
                (_, Input::Packet(packet)) => {
                    packet
                        .caller_run()
                        .into_iter()
                        .for_each(|run| self.note_sign_of_life(world.now(), envelope.to, run));
                    continue;
                }
                _ => continue,
            };
            // A new call is a sign of life too, but a duplicate may not count as one.
            let mut own = self.transfers.range((key.0, CallId(0))..=(key.0, CallId(u64::MAX)));
            if own.any(|(_, transfer)| transfer.has_begun && transfer.server == envelope.to) {
                self.progressed.insert(envelope.to, world.now());
            }

            // A repeated call replaces the reply, so only the first attempt is followed.
            let is_first = call.is_some() && !self.transfers.contains_key(&key);
            let transfer = Transfer {
                server: envelope.to,
                receiver: envelope.from,
                arrived: world.now(),
                chunks: BTreeSet::new(),
                is_sending: is_first,
                is_receiving: is_first,
                is_transaction: call.is_some_and(|call| matches!(call.request, Request::Txn(_))),
                has_begun: false,
                waits_since: None,
                heard: world.now(),
            };
            self.transfers.insert(key, transfer);
        }
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        match envelope.body {
            Body::CancelForward { id, origin } => {
                self.transfers.entry((origin, id)).and_modify(|transfer| transfer.is_receiving = false);
                Ok(())
            }
            // The envelope of a chunk has this placeholder.
            Body::ForwardReply { id, origin, outcome: ForwardOutcome::Reply(Err(Error::NoAnswer)) } => {
                let now = world.now();
                if world.outgoing_frame.len() <= KEEPALIVE_BYTES {
                    return self.check_wait(world, world.host_of[server], (origin, id));
                }

                self.progressed.insert(envelope.from, now);
                self.transfers.retain(|_, transfer| now < transfer.arrived + HELD_FOR);
                let Some(transfer) = self.transfers.get_mut(&(origin, id)) else { return Ok(()) };
                transfer.has_begun = true;
                if world.outgoing_frame.len() <= CHUNK_BYTES {
                    return Ok(());
                }
                transfer.chunks.insert(world.outgoing_frame[..wire::HEADER_BYTES].to_vec());

                self.check(world, envelope.from, "sending", |it| it.server == envelope.from && it.is_held(now))?;
                self.check(world, envelope.to, "receiving", |it| {
                    it.receiver == envelope.to && it.is_receiving && it.chunks.len() > FIRST_CHUNKS
                })
            }
            _ => Ok(()),
        }
    }
}
