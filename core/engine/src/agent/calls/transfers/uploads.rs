//! The large replies that a server is sending, or that wait for their turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use super::budget::{
    Budget, CHUNK_BYTES, CLASSES, FIRST_BYTES, FIRST_CHUNKS, MAX_CHUNKS, STALL_TIMEOUT, WINDOW, class_of,
};
use super::scheduler::{Claim, Scheduler, receiver_of};
use super::silence::{Findings, Silence};
use crate::agent::calls::Caller;
use crate::api::Reply;
use crate::id::CallId;
use crate::peers::layout::Rope;
use crate::peers::link::Chunk;
use crate::peers::packet::Notes;
use crate::peers::reply_size;
use crate::time::{Deadlines, Duration, Instant};

/// The wait after which a reply's receiver gets a keepalive, and the interval at which that keepalive is repeated.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(1);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The time after which a read is refused if its reply makes no progress, although its receiver is alive.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// The way in which a reply is sent once its turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// In chunks, after encoding on the agent's thread.
    Inline,
    /// In chunks, after encoding in a background task.
    Offloaded,
}

/// The description of a reply to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewUpload {
    pub(crate) to: Caller,
    pub(crate) transfer: u64,
    pub(crate) notes: Notes,
    /// The estimated size of the encoded reply.
    pub(crate) size: usize,
    pub(crate) chunk_bytes: usize,
    pub(crate) delivery: Delivery,
}

#[derive(Debug)]
struct Upload {
    about: NewUpload,
    /// The share of the budget. A small reply has none, and never waits.
    claim: Option<Claim>,
    /// Whether the reply may be replaced with an error, which is never true for the result of a write.
    is_read: bool,
    /// The reply, until its encoding begins.
    reply: Option<Reply>,
    encoded: Option<Rope>,
    has_turn: bool,
    is_parked: bool,
    /// The time at which the reply was added, or at which chunks were last sent.
    progressed: Instant,
    next_keepalive: Instant,
}

/// The replies that this server is sending.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    /// The uploads are boxed, because the map moves its values on most insertions and removals.
    by_caller: BTreeMap<Caller, Box<Upload>>,
    expiry: Deadlines<Caller>,
    schedulers: [Scheduler; CLASSES],
    silence: Silence,
    last_claim: u64,
    /// The small replies that have not started yet.
    small: Vec<Caller>,
    /// The replies that have their share, and wait for the background task. One task runs at a time.
    unencoded: VecDeque<Caller>,
    encoding: Option<(Caller, u64)>,
    /// The callers whose replies another server has delivered in this batch. These replies share nothing with the store.
    pub(crate) relayed: BTreeSet<Caller>,
}

impl Uploads {
    pub(crate) fn set_budget(&mut self, budget: Budget) {
        self.schedulers.iter_mut().for_each(|scheduler| scheduler.budget = budget);
    }

    pub(crate) fn len(&self) -> usize {
        self.by_caller.len()
    }

    /// Queues a reply, without encoding it.
    pub(crate) fn add(&mut self, now: Instant, about: NewUpload, reply: Reply) {
        self.remove(about.to);
        let claim = (about.size > CHUNK_BYTES).then(|| self.claim(&about, &reply));
        match claim {
            Some(claim) => self.schedulers[class_of(about.size)].add(claim),
            None => self.small.push(about.to),
        }

        let upload = Upload {
            about,
            claim,
            is_read: reply_size::is_of_read(&reply),
            reply: Some(reply),
            encoded: None,
            has_turn: false,
            is_parked: false,
            progressed: now,
            next_keepalive: now + KEEPALIVE_AFTER,
        };
        if upload.claim.is_some() {
            self.silence.watch(now);
        }
        self.by_caller.insert(about.to, Box::new(upload));
        self.expiry.set(about.to, now + STALL_TIMEOUT);
    }

    fn claim(&mut self, &NewUpload { to, size, .. }: &NewUpload, reply: &Reply) -> Claim {
        let is_relayed = self.relayed.contains(&to);
        let encoded = if is_relayed { size } else { reply_size::without_shared_values(reply, size) };
        // The driver holds a copy of each chunk in flight.
        let window = if to.is_remote() { WINDOW as usize * CHUNK_BYTES } else { FIRST_BYTES };

        self.last_claim += 1;
        Claim {
            number: self.last_claim,
            to,
            waiting_bytes: if is_relayed { size } else { reply_size::unencoded(reply, size) },
            running_bytes: encoded + size.min(window),
            unasked_bytes: size.min(FIRST_BYTES),
        }
    }

    /// Returns whether a reply belongs to a read, and can neither start nor wait.
    pub(crate) fn overflows(&self, to: Caller) -> bool {
        let Some(upload) = self.by_caller.get(&to).filter(|it| it.is_read && !it.has_turn) else { return false };
        upload.claim.is_some_and(|claim| self.schedulers[class_of(upload.about.size)].overflows(&claim))
    }

    /// Returns the next reply to deliver. Pass its encoding to [`start`](Self::start).
    pub(crate) fn next_turn(&mut self, now: Instant) -> Option<(NewUpload, Reply)> {
        while let Some(to) = self.small.pop().or_else(|| self.schedulers.iter_mut().find_map(|it| it.start_next(now))) {
            let Some(upload) = self.by_caller.get_mut(&to) else { continue };
            upload.has_turn = true;
            if upload.about.delivery == Delivery::Offloaded {
                self.unencoded.push_back(to);
                continue;
            }
            return Some((upload.about, upload.reply.take()?));
        }

        while self.encoding.is_none() {
            let to = self.unencoded.pop_front()?;
            // The call may have been cancelled, or sent again.
            if let Some(upload) = self.by_caller.get_mut(&to).filter(|upload| upload.has_turn)
                && let Some(reply) = upload.reply.take()
            {
                self.encoding = Some((to, upload.about.transfer));
                return Some((upload.about, reply));
            }
        }
        None
    }

    /// Returns the caller whose reply the background task has encoded, unless the transfer was cancelled.
    pub(crate) fn finish_encoding(&mut self) -> Option<Caller> {
        let (to, transfer) = self.encoding.take()?;
        (self.by_caller.get(&to)?.about.transfer == transfer).then_some(to)
    }

    /// Stores the encoded reply, and returns the chunks to send unasked.
    ///
    /// The expiry stays as it is. A dead receiver would otherwise hold its share again with each of its replies.
    pub(crate) fn start(&mut self, now: Instant, to: Caller, encoded: Rope) -> Vec<(Chunk, Notes)> {
        let Some(upload) = self.by_caller.get_mut(&to) else { return Vec::new() };
        upload.about.chunk_bytes = upload.about.chunk_bytes.max(encoded.len().div_ceil(MAX_CHUNKS));
        upload.encoded = Some(encoded);
        upload.chunks(now, 0..FIRST_CHUNKS)
    }

    /// Returns the chunks that a receiver has pulled.
    pub(crate) fn pull(&mut self, now: Instant, to: Caller, numbers: &[u32]) -> Vec<(Chunk, Notes)> {
        self.note_sign_of_life(to);
        let Some(upload) = self.by_caller.get_mut(&to) else { return Vec::new() };
        self.expiry.set(to, now + STALL_TIMEOUT);
        upload.chunks(now, numbers.iter().copied().take(WINDOW as usize))
    }

    /// Keeps the replies to these callers. Returns their call IDs, each with whether its first chunks have been sent.
    pub(crate) fn renew(&mut self, now: Instant, callers: RangeInclusive<Caller>) -> Vec<(CallId, bool)> {
        self.note_sign_of_life(*callers.end());
        let renewed = self.by_caller.range(callers).filter_map(|(to, upload)| {
            self.expiry.set(*to, now + STALL_TIMEOUT);
            Some((to.forwarded_id()?, upload.encoded.is_some()))
        });
        renewed.collect()
    }

    /// Returns the callers of one receiver that need a keepalive now.
    pub(crate) fn keepalives(&mut self, now: Instant, callers: RangeInclusive<Caller>) -> Vec<Caller> {
        let mut due = Vec::new();
        for (to, upload) in self.by_caller.range_mut(callers) {
            // The link needs frequent chunks, but each call needs only one that arrives.
            let is_waiting = upload.encoded.is_none() && upload.progressed + KEEPALIVE_AFTER <= now;
            if is_waiting && (due.is_empty() || upload.next_keepalive <= now) {
                upload.next_keepalive = now + KEEPALIVE_INTERVAL;
                due.push(*to);
            }
        }
        due
    }

    /// Returns those of the callers whose reads have waited for too long.
    pub(crate) fn overdue(&self, now: Instant, callers: RangeInclusive<Caller>) -> Vec<Caller> {
        let overdue = self.by_caller.range(callers).filter(|(_, it)| it.is_read && it.progressed + MAX_WAIT <= now);
        overdue.map(|(to, _)| *to).collect()
    }

    /// Drops a reply and releases its share. Returns its notes.
    pub(crate) fn remove(&mut self, to: Caller) -> Option<Notes> {
        let upload = self.by_caller.remove(&to)?;
        self.expiry.clear(&to);
        let scheduler = &mut self.schedulers[class_of(upload.about.size)];
        match &upload.claim {
            Some(claim) if upload.is_parked => scheduler.remove_parked(claim),
            Some(claim) => scheduler.remove(claim),
            None => {}
        }
        Some(upload.about.notes)
    }

    /// Records that the agent which has made a call is alive.
    pub(crate) fn note_sign_of_life(&mut self, from: Caller) {
        let receiver = receiver_of(from);
        if self.silence.note_sign_of_life(receiver) {
            self.schedulers.iter_mut().for_each(|scheduler| scheduler.set_silent(receiver, false));
        }
    }

    /// Makes silent receivers yield to the others, if a check is due. Returns the callers that need a keepalive, so that
    /// their agents show a sign of life.
    pub(crate) fn check_receivers(&mut self, now: Instant) -> Vec<Caller> {
        if self.silence.next_check.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let watched = || self.by_caller.iter().filter(|(_, upload)| upload.claim.is_some());
        let receivers = watched().map(|(to, _)| (receiver_of(*to), to.is_remote())).collect();
        let Findings { mut to_ask, silent } = self.silence.check(now, &receivers);
        let asked = watched().filter(|(to, upload)| upload.encoded.is_none() && to_ask.remove(&receiver_of(**to)));
        let asked = asked.map(|(to, _)| *to).collect();
        let yielding: Vec<Caller> =
            watched().map(|(to, _)| *to).filter(|to| silent.contains(&receiver_of(*to))).collect();

        let is_contended = self.schedulers.each_mut().map(|scheduler| {
            silent.iter().for_each(|receiver| scheduler.set_silent(*receiver, true));
            scheduler.is_contended()
        });
        for to in yielding {
            let upload = self.by_caller.get_mut(&to).expect("the upload was listed above");
            let class = class_of(upload.about.size);
            if is_contended[class] && upload.is_read {
                lictor_base::reached!("the reply to a silent receiver yields to others");
                self.remove(to);
            } else if is_contended[class] && upload.has_turn && !upload.is_parked {
                upload.is_parked = upload.claim.is_some_and(|claim| self.schedulers[class].park(&claim));
            }
        }
        asked
    }

    /// Drops the replies whose receivers have stalled or vanished.
    pub(crate) fn expire(&mut self, now: Instant) {
        while let Some(to) = self.expiry.pop_due(now) {
            self.remove(to);
        }
    }

    /// Panics unless each reply that has ended has returned its share.
    pub(crate) fn assert_invariants(&self) {
        for (class, scheduler) in self.schedulers.iter().enumerate() {
            let claims = |is_parked: bool| -> Vec<Claim> {
                let uploads = self.by_caller.values().filter(|upload| class_of(upload.about.size) == class);
                uploads.filter(|upload| upload.is_parked == is_parked).filter_map(|upload| upload.claim).collect()
            };
            scheduler.assert_holds(&claims(false), &claims(true));
        }
    }

    /// Returns the time at which a share may be released next, or `None` if there are no replies.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let bursts = self.schedulers.iter().map(Scheduler::poll_timeout);
        bursts.fold(Instant::earlier(self.expiry.next(), self.silence.next_check), Instant::earlier)
    }
}

impl Upload {
    /// Returns the chunks with these ascending numbers, as far as they exist.
    fn chunks(&mut self, now: Instant, numbers: impl Iterator<Item = u32>) -> Vec<(Chunk, Notes)> {
        let Some(encoded) = &self.encoded else { return Vec::new() };
        self.progressed = now;

        let NewUpload { transfer, notes, chunk_bytes, .. } = self.about;
        let count = u32::try_from(encoded.len().div_ceil(chunk_bytes)).unwrap_or(u32::MAX);
        let chunk = |number: u32| {
            let start = number as usize * chunk_bytes;
            let bytes = encoded.slice(start..encoded.len().min(start + chunk_bytes));
            (Chunk { transfer, number, count, bytes }, notes)
        };
        numbers.take_while(|number| *number < count).map(chunk).collect()
    }
}
