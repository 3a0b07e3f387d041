//! Dissemination: every member retransmits each broadcast a few times (SWIM, section 4.1: infection-style
//! dissemination).
//!
//! Every outgoing datagram carries as many broadcasts as fit. While broadcasts are queued, they are also sent to a few
//! random members in dedicated datagrams. Broadcasts with the fewest transmissions go first, so that new ones spread
//! fastest. After `mult · log10(n + 1)` transmissions, a broadcast has reached all members with high probability and is
//! dropped. A new broadcast about a member replaces an older one about the same member.
//!
//! There are three queues, in order of priority: membership claims, intents and user events. A flood of events
//! therefore never delays failure detection.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;

use super::event::Transmit;
use super::member::Name;
use super::message::Message;
use super::packet::{self, Packer};
use super::{Due, Gossip, Phase};

/// The maximum number of broadcasts to skip while filling a datagram. A broadcast is skipped if it does not fit into
/// the remaining space.
const MAX_SKIPPED: usize = 16;
/// The maximum number of outgoing packets that are queued for the driver.
const MAX_OUTBOX_PACKETS: usize = 8192;

/// The sort key of a broadcast in its queue: fewest transmissions first, then newest first.
type Rank = (u32, Reverse<u64>);

#[derive(Clone, Debug)]
struct Item {
    subject: Option<Name>,
    bytes: Bytes,
}

/// A queue of broadcasts of one kind.
///
/// Invariants: `by_subject` maps the subject of each item to the item's rank, and holds nothing else. No two items have
/// the same subject.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    items: BTreeMap<Rank, Item>,
    by_subject: BTreeMap<Name, Rank>,
    pushed: u64,
}

impl Queue {
    /// Adds a broadcast, replacing any with the same subject. If the queue then exceeds `depth`, drops the broadcasts
    /// that were sent most often. Returns the number dropped.
    pub fn push(&mut self, subject: Option<Name>, bytes: Bytes, depth: usize) -> u64 {
        self.pushed += 1;
        let rank = (0, Reverse(self.pushed));
        if let Some(old) = subject.as_ref().and_then(|subject| self.by_subject.insert(subject.clone(), rank)) {
            self.items.remove(&old);
        }
        self.items.insert(rank, Item { subject, bytes });
        let mut dropped = 0;
        while self.items.len() > depth.max(1) {
            self.pop_last();
            dropped += 1;
        }
        dropped
    }

    fn pop_last(&mut self) {
        if let Some((_, Item { subject: Some(subject), .. })) = self.items.pop_last() {
            self.by_subject.remove(&subject);
        }
    }

    /// Fills a packet with broadcasts, and removes the broadcasts that have been sent `limit` times. If `limit` is
    /// `None`, this transmission is not counted. Pass `None` if the receiver may be dead and so cannot forward the
    /// broadcasts.
    pub fn fill(&mut self, packer: &mut Packer, limit: Option<u32>) {
        let (mut sent, mut skipped) = (Vec::new(), 0);
        for (rank, item) in &self.items {
            if packer.push(&item.bytes) {
                sent.push(*rank);
            } else {
                skipped += 1;
                if skipped == MAX_SKIPPED {
                    break;
                }
            }
        }
        let Some(limit) = limit else { return };
        for rank in sent {
            let Some(item) = self.items.remove(&rank) else { continue };
            let again = (rank.0 + 1, rank.1);
            if again.0 >= limit {
                if let Some(subject) = &item.subject {
                    self.by_subject.remove(subject);
                }
                continue;
            }
            if let Some(subject) = &item.subject {
                self.by_subject.insert(subject.clone(), again);
            }
            self.items.insert(again, item);
        }
    }

    /// Returns whether a broadcast about this member is queued.
    #[must_use]
    pub fn is_about(&self, subject: &Name) -> bool {
        self.by_subject.contains_key(subject)
    }

    /// Returns the number of queued broadcasts.
    #[must_use]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

/// The three queues of broadcasts.
#[derive(Clone, Debug, Default)]
pub struct Broadcasts {
    /// Claims about members.
    pub members: Queue,
    /// Intents to leave or to stay in the pool.
    pub intents: Queue,
    /// User events.
    pub events: Queue,
}

impl Broadcasts {
    /// Returns the number of queued broadcasts.
    #[must_use]
    pub fn len(&self) -> usize {
        self.members.len() + self.intents.len() + self.events.len()
    }

    /// Returns whether all queues are empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Gossip {
    /// Queues a message for broadcast to all members.
    pub(super) fn broadcast(&mut self, message: &Message) {
        let bytes = packet::encode(message);
        let depth = self.options.queue_depth;
        if bytes.len() + self.sealer.overhead() + self.boundary.overhead() > self.options.datagram_bytes {
            // The message would never fit in a datagram.
            self.counters.overflowed += 1;
            return;
        }
        let queues = &mut self.broadcasts;
        self.counters.overflowed += match message {
            Message::Alive { name, .. }
            | Message::Suspect { name, .. }
            | Message::Dead { name, .. }
            | Message::Left { name, .. } => queues.members.push(Some(name.clone()), bytes, depth),
            Message::Intent { name, .. } => queues.intents.push(Some(name.clone()), bytes, depth),
            _ => queues.events.push(None, bytes, depth),
        };
        if self.timers.get(&Due::Gossip).is_none() {
            self.timers.set(Due::Gossip, self.next_gossip.max(self.now));
        }
    }

    /// Sends queued broadcasts to a few members, and rearms the timer if any remain queued.
    pub(super) fn gossip(&mut self) {
        let (to_dead, now) = (self.options.gossip_to_dead, self.now);
        let mut targets = self.pick(self.options.gossip_nodes, |member| member.state.is_live());
        if targets.is_empty() {
            // If most members have failed or left, random sampling may miss the few live ones.
            let live = self.probe_list.iter().filter(|name| self.members[*name].state.is_live());
            targets.extend(live.take(self.options.gossip_nodes).cloned());
        }
        for target in &targets {
            if self.broadcasts.is_empty() {
                break;
            }
            let to = self.members[target].address;
            self.send(to, &[]);
        }
        // Also send to one recently dead member, which may be alive and need to refute its death.
        let dead = if self.members.len() > self.live {
            self.pick(1, |member| !member.state.is_live() && member.age(now) < to_dead).pop()
        } else {
            None
        };
        if let Some(dead) = dead {
            let to = self.members[&dead].address;
            self.send_uncounted(to, &[]);
        }
        if targets.is_empty() {
            // There are no live members to send to. Members that join later receive the full state.
            self.broadcasts = Broadcasts::default();
        }
        self.next_gossip = self.now + self.options.gossip_interval;
        if !self.broadcasts.is_empty() {
            self.timers.set(Due::Gossip, self.next_gossip);
        }
        if self.phase != Phase::Active {
            self.maybe_continue_leaving();
        }
    }

    /// Sends messages in one datagram, together with as many broadcasts as fit.
    pub(super) fn send(&mut self, to: SocketAddr, messages: &[Message]) {
        let limit = self.options.retransmit_limit(self.live);
        self.send_packed(to, messages, Some(limit));
    }

    /// Sends messages like [`send`](Self::send), but does not count the broadcasts as transmitted. Use this for a
    /// member that may not be alive.
    pub(super) fn send_uncounted(&mut self, to: SocketAddr, messages: &[Message]) {
        self.send_packed(to, messages, None);
    }

    fn send_packed(&mut self, to: SocketAddr, messages: &[Message], limit: Option<u32>) {
        let mut packer = self.sealer.packer(self.options.datagram_bytes, false);
        self.boundary.label(&mut packer, to);
        let space = packer.room();
        for message in messages {
            packer.push(&packet::encode(message));
        }
        for queue in [&mut self.broadcasts.members, &mut self.broadcasts.intents, &mut self.broadcasts.events] {
            queue.fill(&mut packer, limit);
        }
        if packer.room() < space {
            let bytes = self.sealer.finish(packer);
            self.put_out(Transmit::Datagram { to, bytes });
        }
    }

    /// Sends messages over a stream.
    pub(super) fn send_stream(&mut self, to: SocketAddr, messages: &[Message]) {
        let mut packer = self.sealer.packer(packet::MAX_STREAM_BYTES, false);
        if !matches!(messages, [Message::PushPull(_)]) {
            self.boundary.label(&mut packer, to);
        }
        self.finish_stream(to, packer, messages);
    }

    /// Adds messages to a packet, and sends the packet over a stream.
    pub(super) fn finish_stream(&mut self, to: SocketAddr, mut packer: Packer, messages: &[Message]) {
        if messages.iter().all(|message| packer.push(&packet::encode(message))) {
            let bytes = self.sealer.finish(packer);
            self.put_out(Transmit::Stream { to, bytes });
        } else {
            self.counters.overflowed += 1;
        }
    }

    /// Queues a packet for the driver, or drops it if the outbox is full.
    pub(super) fn put_out(&mut self, transmit: Transmit) {
        if self.outbox.len() < MAX_OUTBOX_PACKETS {
            self.outbox.push_back(transmit);
        } else {
            self.counters.overflowed += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::packet::HEADER_BYTES;
    use super::*;

    fn bytes(tag: u8, length: usize) -> Bytes {
        vec![tag; length].into()
    }

    /// Fills a packet that has `space` bytes of payload, and returns the first byte of each item in it.
    fn fill(queue: &mut Queue, space: usize, limit: u32) -> Vec<u8> {
        let mut packer = Packer::new(0, HEADER_BYTES + space);
        queue.fill(&mut packer, Some(limit));
        let packet = packer.finish();
        packet[HEADER_BYTES..].chunks(10).map(|item| item[0]).collect()
    }

    #[test]
    fn least_sent_broadcasts_go_first() {
        let mut queue = Queue::default();
        queue.push(None, bytes(1, 10), 99);
        queue.push(None, bytes(2, 10), 99);
        assert_eq!(fill(&mut queue, 10, 3), [2]);
        queue.push(None, bytes(3, 10), 99);
        assert_eq!(fill(&mut queue, 20, 3), [3, 1]);
        assert_eq!(fill(&mut queue, 30, 3), [3, 2, 1]);
        assert_eq!(fill(&mut queue, 30, 3), [3, 2, 1]);
        assert!(queue.is_empty());
    }

    #[test]
    fn broadcast_about_a_member_replaces_an_older_one() {
        let mut queue = Queue::default();
        let name = Name::from("n1");
        queue.push(Some(name.clone()), bytes(1, 10), 99);
        assert_eq!(fill(&mut queue, 30, 3), [1]);
        queue.push(Some(name.clone()), bytes(2, 10), 99);
        assert_eq!((queue.len(), queue.is_about(&name)), (1, true));
        for _ in 0..3 {
            assert_eq!(fill(&mut queue, 30, 3), [2], "sent as often as a new one");
        }
        assert!(queue.is_empty() && !queue.is_about(&name));
    }

    #[test]
    fn packet_to_a_dead_member_does_not_count() {
        let mut queue = Queue::default();
        queue.push(None, bytes(1, 10), 99);
        let mut packer = Packer::new(0, 100);
        queue.fill(&mut packer, None);
        assert!(!packer.is_empty());
        assert_eq!(fill(&mut queue, 10, 1), [1]);
        assert!(queue.is_empty());
    }

    #[test]
    fn long_broadcast_does_not_hold_up_short_ones() {
        let mut queue = Queue::default();
        queue.push(None, bytes(1, 10), 99);
        queue.push(None, bytes(2, 50), 99);
        assert_eq!(fill(&mut queue, 20, 1), [1]);
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn full_queue_drops_the_most_sent() {
        let mut queue = Queue::default();
        queue.push(Some(Name::from("n1")), bytes(1, 10), 2);
        fill(&mut queue, 10, 9);
        queue.push(None, bytes(2, 10), 2);
        assert_eq!(queue.push(None, bytes(3, 10), 2), 1);
        assert!(!queue.is_about(&Name::from("n1")));
        assert_eq!(fill(&mut queue, 99, 9), [3, 2]);
    }

    proptest! {
        #[test]
        fn queue_drains_within_its_limit(
            pushes in prop::collection::vec((prop::option::of(0..6_u8), 1..100_usize), 0..60),
            limit in 1..8_u32,
        ) {
            let mut queue = Queue::default();
            for (subject, length) in &pushes {
                let subject = subject.map(|n| Name::from(format!("n{n}").as_str()));
                queue.push(subject, bytes(0, *length), 40);
            }
            prop_assert!(queue.len() <= 40);
            // The longest item fits in every packet, so each packet sends at least one item.
            let bound = queue.len() * limit as usize;
            for _ in 0..bound {
                queue.fill(&mut Packer::new(0, HEADER_BYTES + 100), Some(limit));
            }
            prop_assert!(queue.is_empty() && queue.by_subject.is_empty());
        }
    }
}
