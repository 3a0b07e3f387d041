//! The state of large replies that travel in chunks.
//!
//! The server sends the first chunks unasked, and keeps the encoded reply. The receiver pulls the other chunks, so it
//! controls how many are in flight. Cancelling the call ends the transfer.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::Caller;
use crate::api::Reply;
use crate::id::CallId;
use crate::peers::link::{Chunk, Verdict};
use crate::peers::packet::Notes;
use crate::peers::wire;
use crate::time::{Deadlines, Duration, Instant};

/// The size of a chunk, and of the largest reply that travels in one message. At 1 Mbit/s, chunks still arrive often
/// enough to serve as signs of life.
pub(crate) const CHUNK_BYTES: usize = 16 << 10;

/// The number of chunks that a server sends unasked. It is also the window within a datacenter, where more chunks in
/// flight would only fill the queues of a slow link.
const FIRST_CHUNKS: u32 = 16;

/// The maximum number of chunks that a download from another datacenter has in flight.
pub(crate) const WINDOW: u32 = 128;

/// The maximum number of chunks of a reply.
const MAX_CHUNKS: usize = wire::MAX_BODY_BYTES / CHUNK_BYTES;

/// The maximum total size of the encoded replies that a server keeps. Further replies are sent in full without waiting.
const MAX_KEPT_BYTES: usize = 256 << 20;

/// How long a server keeps a reply whose receiver neither pulls nor probes.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// A reply that this server is sending.
#[derive(Debug)]
struct Upload {
    transfer: u64,
    notes: Notes,
    chunk_bytes: usize,
    /// The reply, until its encoding begins.
    reply: Option<Reply>,
    /// The encoded reply. It is empty until the encoding is complete.
    bytes: Bytes,
}

/// The replies that this server is sending.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    uploads: BTreeMap<Caller, Upload>,
    expiry: Deadlines<Caller>,
    kept_bytes: usize,
    /// The callers whose replies wait for the background task. One task runs at a time, which limits memory use.
    waiting: VecDeque<Caller>,
    encoding: Option<(Caller, u64)>,
}

impl Uploads {
    /// Adds a transfer, which needs [`start`](Self::start) or [`enqueue`](Self::enqueue) next.
    pub(crate) fn add(&mut self, now: Instant, to: Caller, transfer: u64, notes: Notes, chunk_bytes: usize) {
        self.remove(to);
        self.uploads.insert(to, Upload { transfer, notes, chunk_bytes, reply: None, bytes: Bytes::new() });
        self.expiry.set(to, now + KEPT_FOR);
    }

    /// Queues a transfer's reply for encoding in the background.
    pub(crate) fn enqueue(&mut self, to: Caller, reply: Reply) {
        if let Some(upload) = self.uploads.get_mut(&to) {
            upload.reply = Some(reply);
            self.waiting.push_back(to);
        }
    }

    /// Returns the next reply to encode, unless one is being encoded.
    pub(crate) fn begin_encoding(&mut self) -> Option<Reply> {
        while self.encoding.is_none() {
            let to = self.waiting.pop_front()?;
            if let Some(upload) = self.uploads.get_mut(&to).filter(|upload| upload.reply.is_some()) {
                self.encoding = Some((to, upload.transfer));
                return upload.reply.take();
            }
        }
        None
    }

    /// Returns the caller whose reply has been encoded, unless the transfer was cancelled.
    pub(crate) fn finish_encoding(&mut self) -> Option<Caller> {
        let (to, transfer) = self.encoding.take()?;
        (self.uploads.get(&to)?.transfer == transfer).then_some(to)
    }

    /// Stores the encoded reply, and returns the chunks to send unasked.
    pub(crate) fn start(&mut self, now: Instant, to: Caller, bytes: Bytes) -> Vec<(Chunk, Notes)> {
        let Some(upload) = self.uploads.get_mut(&to) else { return Vec::new() };
        self.kept_bytes += bytes.len();
        upload.chunk_bytes = upload.chunk_bytes.max(bytes.len().div_ceil(MAX_CHUNKS));
        upload.bytes = bytes;
        if self.kept_bytes <= MAX_KEPT_BYTES {
            return self.chunks(now, to, 0..FIRST_CHUNKS);
        }
        let all = self.chunks(now, to, 0..);
        self.remove(to);
        all
    }

    /// Returns the chunks with these ascending numbers, as far as they exist.
    pub(crate) fn chunks(
        &mut self,
        now: Instant,
        to: Caller,
        numbers: impl Iterator<Item = u32>,
    ) -> Vec<(Chunk, Notes)> {
        let Some(&Upload { transfer, notes, chunk_bytes, ref bytes, .. }) = self.uploads.get(&to) else {
            return Vec::new();
        };
        self.expiry.set(to, now + KEPT_FOR);
        let count = u32::try_from(bytes.len().div_ceil(chunk_bytes)).unwrap_or(u32::MAX);
        let chunk = |number: u32| {
            let start = number as usize * chunk_bytes;
            (Chunk { transfer, number, count, bytes: bytes.slice(start..bytes.len().min(start + chunk_bytes)) }, notes)
        };
        numbers.take_while(|number| *number < count).map(chunk).collect()
    }

    /// Keeps the replies to these callers. Returns their call IDs, each with whether its first chunks have been sent.
    pub(crate) fn renew(&mut self, now: Instant, callers: RangeInclusive<Caller>) -> Vec<(CallId, bool)> {
        let renew = |(to, upload): (&Caller, &Upload)| {
            self.expiry.set(*to, now + KEPT_FOR);
            Some((to.forwarded_id()?, !upload.bytes.is_empty()))
        };
        self.uploads.range(callers).filter_map(renew).collect()
    }

    pub(crate) fn remove(&mut self, to: Caller) {
        if let Some(upload) = self.uploads.remove(&to) {
            self.kept_bytes -= upload.bytes.len();
            self.expiry.clear(&to);
        }
    }

    /// Drops the replies whose receivers have vanished. The agent's other timers wake it often enough.
    pub(crate) fn expire(&mut self, now: Instant) {
        while let Some(to) = self.expiry.pop_due(now) {
            self.remove(to);
        }
    }
}

/// A reply that this agent is receiving. Its memory grows only with the bytes that have arrived.
#[derive(Clone, Debug)]
pub(crate) struct Download {
    pub(crate) transfer: u64,
    pub(crate) verdict: Option<Verdict>,
    count: u32,
    chunks: BTreeMap<u32, Bytes>,
    received: u32,
    /// The first chunk that has not been requested.
    next: u32,
    /// The time of the last request.
    asked: Instant,
}

impl Download {
    /// Begins the download that `chunk` belongs to. The call was sent at `asked`.
    pub(crate) fn new(chunk: &Chunk, verdict: Option<Verdict>, asked: Instant) -> Self {
        let Chunk { transfer, count, .. } = *chunk;
        Self { transfer, verdict, count, chunks: BTreeMap::new(), received: 0, next: FIRST_CHUNKS.min(count), asked }
    }

    /// Returns whether a chunk is within the limits.
    pub(crate) const fn accepts(chunk: &Chunk) -> bool {
        chunk.number < chunk.count && chunk.count as usize <= MAX_CHUNKS && chunk.bytes.len() <= CHUNK_BYTES
    }

    pub(crate) const fn is_complete(&self) -> bool {
        self.received == self.count
    }

    /// Adds a chunk. Returns all chunks in order if this one completes the reply.
    pub(crate) fn insert(&mut self, chunk: &Chunk) -> Option<Vec<Bytes>> {
        if self.is_complete() || chunk.count != self.count {
            return None;
        }
        self.received += u32::from(self.chunks.insert(chunk.number, chunk.bytes.clone()).is_none());
        self.is_complete().then(|| std::mem::take(&mut self.chunks).into_values().collect())
    }

    /// Returns the chunks to request next. A remote window grows with the chunks received, so that a call that is
    /// cancelled early wastes little.
    pub(crate) fn pull(&mut self, now: Instant, is_remote: bool) -> Vec<u32> {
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
        (0..self.next).filter(|number| !self.chunks.contains_key(number)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const NOW: Instant = Instant::ZERO;

    fn start(uploads: &mut Uploads, call: u64, bytes: &Bytes) -> Vec<(Chunk, Notes)> {
        uploads.add(NOW, Caller::Client(CallId(call)), call, Notes::default(), CHUNK_BYTES);
        uploads.start(NOW, Caller::Client(CallId(call)), bytes.clone())
    }

    #[test]
    fn only_lost_chunks_are_sent_again() {
        let reply: Bytes = (0..300 * CHUNK_BYTES + 1).map(|at| (at / 999).to_le_bytes()[0]).collect();
        for seed in 0..10 {
            let (mut rng, mut uploads) = (Rng::seeded(seed), Uploads::default());
            let mut flying = start(&mut uploads, 1, &reply);
            let mut download = Download::new(&flying[0].0, None, NOW);
            let mut arrivals = 0;
            let chunks = loop {
                assert!(flying.len() <= WINDOW as usize);
                let wanted = match flying.pop() {
                    None => download.lost(NOW, NOW),
                    Some(_) if rng.one_in(5) => continue,
                    Some((chunk, _)) => {
                        arrivals += 1;
                        match download.insert(&chunk) {
                            Some(chunks) => break chunks,
                            None => download.pull(NOW, seed % 2 == 0),
                        }
                    }
                };
                flying.extend(uploads.chunks(NOW, Caller::Client(CallId(1)), wanted.into_iter()));
            };
            assert!(chunks.concat() == reply && arrivals == 301, "seed {seed}");
        }
    }

    #[test]
    fn kept_replies_are_bounded_and_expire() {
        let (mut uploads, reply) = (Uploads::default(), Bytes::from(vec![0; 1 << 20]));
        for call in 0..256 {
            assert_eq!(start(&mut uploads, call, &reply).len(), FIRST_CHUNKS as usize);
        }
        assert_eq!(start(&mut uploads, 256, &reply).len(), 64);
        assert_eq!(uploads.kept_bytes, MAX_KEPT_BYTES);
        uploads.expire(NOW + KEPT_FOR);
        assert_eq!((uploads.kept_bytes, uploads.uploads.len()), (0, 0));
    }
}
