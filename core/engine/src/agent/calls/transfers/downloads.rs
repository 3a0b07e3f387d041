//! The large replies that an agent is receiving. Beyond the budget, a download keeps its first chunks and pulls no more.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::budget::{Budget, CHUNK_BYTES, CLASSES, FIRST_BYTES, FIRST_CHUNKS, MAX_CHUNKS, WINDOW, class_of};
use crate::id::Ticket;
use crate::peers::link::{Chunk, Verdict};
use crate::time::Instant;

/// The factor by which a download's buffer grows. A large factor avoids copying, but the buffer must stay proportional
/// to the bytes that have arrived.
const GROWTH: usize = 16;

/// The progress of a download's claim to the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    /// The size of the reply is not known yet.
    Unknown,
    Waiting,
    Running,
}

/// A reply that this agent is receiving.
#[derive(Clone, Debug)]
pub(crate) struct Download {
    pub(crate) transfer: u64,
    pub(crate) verdict: Option<Verdict>,
    /// The time at which the last chunk arrived, or at which the download got its share.
    pub(crate) progressed: Instant,
    admission: Admission,
    /// The number of the download's [`Share`], or 0 if it has none.
    share: u64,
    count: u32,
    /// The contents of the first `joined` chunks.
    bytes: Vec<u8>,
    joined: u32,
    /// The chunks that have arrived before an earlier one.
    early: BTreeMap<u32, Bytes>,
    received: u32,
    /// The first chunk that has not been requested.
    next: u32,
    /// The time of the last request.
    asked: Instant,
}

impl Download {
    /// Begins the download that `chunk` belongs to. The call was sent at `asked`.
    pub(crate) fn new(chunk: &Chunk, verdict: Option<Verdict>, asked: Instant) -> Self {
        Self {
            transfer: chunk.transfer,
            verdict,
            progressed: asked,
            admission: Admission::Unknown,
            share: 0,
            count: chunk.count,
            bytes: Vec::new(),
            joined: 0,
            early: BTreeMap::new(),
            received: 0,
            next: FIRST_CHUNKS.min(chunk.count),
            asked,
        }
    }

    /// Returns whether a chunk is within the limits.
    pub(crate) const fn accepts(chunk: &Chunk) -> bool {
        chunk.number < chunk.count && chunk.count as usize <= MAX_CHUNKS && chunk.bytes.len() <= CHUNK_BYTES
    }

    pub(crate) const fn is_complete(&self) -> bool {
        self.received == self.count
    }

    /// Returns whether the download waits for this agent's budget.
    pub(crate) fn is_waiting(&self) -> bool {
        self.admission == Admission::Waiting
    }

    /// Returns whether a share belongs to this download, and not to an earlier one of the same call.
    pub(crate) const fn owns(&self, share: &Share) -> bool {
        self.share == share.number
    }

    /// Lets a waiting download pull its remaining chunks.
    pub(crate) const fn resume(&mut self, now: Instant) {
        self.admission = Admission::Running;
        self.progressed = now;
    }

    /// Adds a chunk. Returns the encoded reply if this chunk completes it.
    pub(crate) fn insert(&mut self, now: Instant, chunk: &Chunk) -> Option<Vec<u8>> {
        // Released servers send all chunks at once when they are overloaded, and keep none. Unrequested chunks must
        // therefore be accepted.
        if chunk.count != self.count || self.has(chunk.number) {
            return None;
        }
        self.received += 1;
        self.progressed = now;

        if chunk.number == self.joined {
            self.append(&chunk.bytes);
            while let Some(bytes) = self.early.remove(&self.joined) {
                self.append(&bytes);
            }
        } else {
            self.early.insert(chunk.number, chunk.bytes.clone());
        }
        self.is_complete().then(|| std::mem::take(&mut self.bytes))
    }

    fn has(&self, number: u32) -> bool {
        number < self.joined || self.early.contains_key(&number)
    }

    fn append(&mut self, bytes: &[u8]) {
        if self.bytes.capacity() - self.bytes.len() < bytes.len() {
            let remaining = (self.count - self.joined) as usize * bytes.len();
            self.bytes.reserve_exact(remaining.min(self.bytes.len().max(bytes.len()) * GROWTH));
        }
        self.bytes.extend_from_slice(bytes);
        self.joined += 1;
    }

    /// Returns the chunks to request next. A remote window grows with the chunks received, so that a call that is
    /// cancelled early wastes little.
    pub(crate) fn pull(&mut self, now: Instant, is_remote: bool) -> Vec<u32> {
        if self.admission != Admission::Running || self.is_complete() {
            return Vec::new();
        }

        let window = if is_remote { (FIRST_CHUNKS + self.received).min(WINDOW) } else { FIRST_CHUNKS };
        let end = (self.received + window).min(self.count);
        if end <= self.next || end < self.count && end - self.next < window / 4 {
            return Vec::new();
        }
        self.asked = now;
        (std::mem::replace(&mut self.next, end)..end).collect()
    }

    /// Returns the missing chunks if all of them were requested by the time `before`.
    pub(crate) fn lost(&mut self, now: Instant, before: Instant) -> Vec<u32> {
        if self.asked > before || self.is_complete() {
            return Vec::new();
        }
        self.asked = now;
        (0..self.next).filter(|number| !self.has(*number)).collect()
    }

    /// Learns the size of the reply from a chunk. Returns the share that the download must wait for, if any.
    pub(crate) fn claim(&mut self, ticket: Ticket, chunk: &Chunk, number: u64) -> Option<Share> {
        // All chunks but the last have the same size.
        if self.admission != Admission::Unknown || chunk.number + 1 == chunk.count {
            return None;
        }

        let bytes = self.count as usize * chunk.bytes.len();
        if bytes <= FIRST_BYTES {
            self.admission = Admission::Running;
            return None;
        }
        self.admission = Admission::Waiting;
        self.share = number;
        Some(Share { ticket, number, bytes })
    }
}

/// A download's part of the budget. It lasts until the reply is decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) ticket: Ticket,
    number: u64,
    bytes: usize,
}

/// The downloads of one size class.
#[derive(Debug, Default)]
struct Class {
    running: Vec<Share>,
    waiting: VecDeque<Share>,
}

/// The shares of all downloads. A download can end wherever its call does, so [`admit`](Self::admit) looks for the
/// ended ones instead of relying on a release.
#[derive(Debug, Default)]
pub(crate) struct Downloads {
    pub(crate) budget: Budget,
    classes: [Class; CLASSES],
    last_share: u64,
}

impl Downloads {
    pub(crate) fn is_empty(&self) -> bool {
        self.classes.iter().all(|class| class.running.is_empty() && class.waiting.is_empty())
    }

    /// Returns the number for the next share.
    pub(crate) const fn next_number(&self) -> u64 {
        self.last_share + 1
    }

    pub(crate) fn add(&mut self, share: Share) {
        self.last_share = share.number;
        self.classes[class_of(share.bytes)].waiting.push_back(share);
    }

    /// Returns the running downloads that others wait for.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &Share> {
        self.classes.iter().filter(|class| !class.waiting.is_empty()).flat_map(|class| &class.running)
    }

    /// Releases the shares of ended downloads, and returns the calls whose downloads may now resume.
    pub(crate) fn admit(&mut self, exists: impl Fn(&Share) -> bool) -> Vec<Ticket> {
        let mut admitted = Vec::new();
        for Class { running, waiting } in &mut self.classes {
            running.retain(&exists);

            while let Some(&share) = waiting.front() {
                if exists(&share) {
                    // The largest download runs outside the budget.
                    let sizes = running.iter().chain([&share]).map(|share| share.bytes);
                    let charged = sizes.clone().sum::<usize>() - sizes.max().unwrap_or(0);
                    if charged > self.budget.running {
                        break;
                    }
                    running.push(share);
                    admitted.push(share.ticket);
                }
                waiting.pop_front();
            }
        }
        admitted
    }
}
