//! Checks the budgets for replies between agents, from the messages alone.
//!
//! A server holds a reply from its first chunk until the cancellation arrives. A receiver holds it from its first pull
//! until it sends the cancellation. The chunks that were sent are a lower bound of the memory on both sides.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::Error;
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::{Incoming, Input};
use lictor_core::rpc::{Body, Envelope, ForwardOutcome};
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::World;
use crate::require;

const CHUNK_BYTES: usize = 16 << 10;

/// The number of chunks that a server sends unasked.
const FIRST_CHUNKS: usize = 16;

/// The age of a call up to which its reply cannot have expired.
const HELD_FOR: Duration = Duration::from_secs(8);

/// The checker of the memory that large replies hold.
#[derive(Debug, Default)]
pub(crate) struct ReplyBudget {
    /// The recent calls, by the receiver's run and the call's ID.
    transfers: BTreeMap<(u64, CallId), Transfer>,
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
}

impl ReplyBudget {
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

    fn handle_inputs(&mut self, world: &mut World, _: usize, inputs: &[Incoming]) -> CheckOutcome {
        for input in inputs {
            let envelope = match input {
                Incoming::Packet(packet) => packet.envelope(),
                Incoming::Input(Input::Message(envelope)) => envelope,
                _ => continue,
            };
            let (key, is_call) = match &envelope.body {
                Body::Forward(forward) => ((forward.origin, forward.id), true),
                Body::CancelForward { id, origin } => ((*origin, *id), false),
                _ => continue,
            };

            // A repeated call replaces the reply, so only the first attempt is followed.
            let is_first = is_call && !self.transfers.contains_key(&key);
            let transfer = Transfer {
                server: envelope.to,
                receiver: envelope.from,
                arrived: world.now(),
                chunks: BTreeSet::new(),
                is_sending: is_first,
                is_receiving: is_first,
            };
            self.transfers.insert(key, transfer);
        }
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, _: usize, envelope: &Envelope) -> CheckOutcome {
        match envelope.body {
            Body::CancelForward { id, origin } => {
                self.transfers.entry((origin, id)).and_modify(|transfer| transfer.is_receiving = false);
                Ok(())
            }
            // The envelope of a chunk has this placeholder.
            Body::ForwardReply { id, origin, outcome: ForwardOutcome::Reply(Err(Error::NoAnswer)) }
                if world.outgoing_frame.len() > CHUNK_BYTES =>
            {
                self.transfers.retain(|_, transfer| world.now() < transfer.arrived + HELD_FOR);
                let Some(transfer) = self.transfers.get_mut(&(origin, id)) else { return Ok(()) };
                transfer.chunks.insert(world.outgoing_frame[..wire::HEADER_BYTES].to_vec());

                self.check(world, envelope.from, "sending", |it| it.server == envelope.from && it.is_sending)?;
                self.check(world, envelope.to, "receiving", |it| {
                    it.receiver == envelope.to && it.is_receiving && it.chunks.len() > FIRST_CHUNKS
                })
            }
            _ => Ok(()),
        }
    }
}
