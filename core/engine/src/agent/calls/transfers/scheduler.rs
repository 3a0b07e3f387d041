//! Decides when a server starts each large reply of one size class.
//!
//! Receivers take turns, and each gets its replies in order. A receiver may use a quarter of the budget, so a slow one
//! delays only itself. One reply may run outside the budget, which lets replies of any size finish.

use std::collections::{BTreeMap, VecDeque};

use super::budget::Budget;
use crate::agent::calls::Caller;
use crate::id::PeerId;
use crate::time::{Duration, Instant};

/// The limits on the unasked bytes of one receiver's running replies. The receiver cannot defer those bytes, however
/// little memory it has. A remote receiver needs more of them to fill its longer round trips.
const UNASKED_BYTES: usize = 4 << 20;
const REMOTE_UNASKED_BYTES: usize = 16 << 20;

/// The limit on the unasked bytes of the unfinished replies that have started within one [`BURST_TIME`]. One write can
/// wake all agents, and their chunks would otherwise pile up in the send queues. The time limit keeps slow receivers
/// from delaying others while the budget has space.
const BURST_BYTES: usize = 4 << 20;
const BURST_TIME: Duration = Duration::from_millis(100);

/// The number of receivers that a reply may overtake because their replies do not fit. It bounds the cost of a search.
const MAX_OVERTAKEN: usize = 16;

/// One run of a receiving agent. A restarted agent must not wait for the replies to its previous run.
pub(super) type Receiver = (PeerId, u64);

pub(super) fn receiver_of(to: Caller) -> Receiver {
    let Caller::Peer { peer, origin, .. } = to else { unreachable!("only other agents receive uploads") };
    (peer, origin)
}

/// The memory that a reply needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    /// The sequence number, which identifies the claim.
    pub(super) number: u64,
    pub(super) to: Caller,
    pub(super) waiting_bytes: usize,
    pub(super) running_bytes: usize,
    pub(super) unasked_bytes: usize,
}

impl Claim {
    fn receiver(&self) -> Receiver {
        receiver_of(self.to)
    }
}

/// The replies to one receiver.
#[derive(Debug, Default)]
struct Lane {
    waiting: BTreeMap<u64, Claim>,
    waiting_bytes: usize,
    running_bytes: usize,
    unasked_bytes: usize,
    /// Whether the receiver is in [`Scheduler::turns`].
    is_listed: bool,
    /// Whether the receiver has stopped answering, and gets no turn.
    is_silent: bool,
}

impl Lane {
    /// Returns the next waiting reply, unless it would exceed the receiver's share.
    fn next(&self, budget: Budget) -> Option<Claim> {
        let (_, claim) = self.waiting.first_key_value().filter(|_| !self.is_silent)?;
        let max_unasked = if claim.to.is_remote() { REMOTE_UNASKED_BYTES } else { UNASKED_BYTES };
        let fits = self.running_bytes + claim.running_bytes <= budget.running / 4
            && self.unasked_bytes + claim.unasked_bytes <= max_unasked;
        (fits || self.running_bytes == 0).then_some(*claim)
    }
}

/// The waiting and running replies of one size class.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    pub(super) budget: Budget,
    lanes: BTreeMap<Receiver, Lane>,
    /// The receivers that may be able to start a reply, in the order of their turns.
    turns: VecDeque<Receiver>,
    waiting_bytes: usize,
    /// The memory of the parked replies.
    parked_bytes: usize,
    /// The memory of the running replies, except for the overdraft.
    running_bytes: usize,
    /// The claim that runs outside the budget.
    overdraft: Option<u64>,
    burst: Burst,
}

/// The unfinished replies that have started recently.
#[derive(Debug, Default)]
struct Burst {
    until: Option<Instant>,
    claims: BTreeMap<u64, usize>,
    bytes: usize,
}

impl Scheduler {
    /// Queues a reply.
    pub(super) fn add(&mut self, claim: Claim) {
        let lane = self.lanes.entry(claim.receiver()).or_default();
        lane.waiting.insert(claim.number, claim);
        lane.waiting_bytes += claim.waiting_bytes;
        self.waiting_bytes += claim.waiting_bytes;
        self.relist(claim.receiver());
    }

    /// Returns whether a waiting reply exceeds the memory for waiting. One receiver may use half of that memory.
    pub(super) fn overflows(&self, claim: &Claim) -> bool {
        let own = self.lanes.get(&claim.receiver()).map_or(0, |lane| lane.waiting_bytes);
        let exceeds = |used: usize, limit: usize| used > limit.max(claim.waiting_bytes);
        exceeds(self.waiting_bytes + self.parked_bytes, self.budget.waiting) || exceeds(own, self.budget.waiting / 2)
    }

    /// Charges the next reply that may start, and returns its caller.
    pub(super) fn start_next(&mut self, now: Instant) -> Option<Caller> {
        if self.burst.until.is_some_and(|until| until <= now) {
            self.burst = Burst::default();
        }

        let mut position = 0;
        while position <= MAX_OVERTAKEN && self.burst.bytes < BURST_BYTES {
            let receiver = *self.turns.get(position)?;
            let lane = self.lanes.get_mut(&receiver).expect("a listed receiver has a lane");
            let claim = lane.next(self.budget);

            // An overtaken receiver keeps its place, so it gets the overdraft before any later one.
            let fits = claim.is_none_or(|claim| self.running_bytes + claim.running_bytes <= self.budget.running);
            let may_overdraw = self.overdraft.is_none() && lane.running_bytes == 0;
            if !fits && !may_overdraw {
                position += 1;
                continue;
            }

            self.turns.remove(position);
            lane.is_listed = false;
            if let Some(claim) = claim {
                self.charge(now, &claim, fits);
                self.relist(receiver);
                return Some(claim.to);
            }
            self.relist(receiver);
        }
        None
    }

    fn charge(&mut self, now: Instant, claim: &Claim, fits: bool) {
        let lane = self.lanes.get_mut(&claim.receiver()).expect("a claim has a lane");
        lane.waiting.remove(&claim.number);
        lane.waiting_bytes -= claim.waiting_bytes;
        lane.running_bytes += claim.running_bytes;
        lane.unasked_bytes += claim.unasked_bytes;

        self.waiting_bytes -= claim.waiting_bytes;
        if fits {
            self.running_bytes += claim.running_bytes;
        } else {
            self.overdraft = Some(claim.number);
        }

        // A remote reply takes long to finish, even if its chunks leave the send queue at once.
        if !claim.to.is_remote() {
            self.burst.until.get_or_insert(now + BURST_TIME);
            self.burst.claims.insert(claim.number, claim.unasked_bytes);
            self.burst.bytes += claim.unasked_bytes;
        }
    }

    /// Releases the memory of a waiting or running reply.
    pub(super) fn remove(&mut self, claim: &Claim) {
        let lane = self.lanes.get_mut(&claim.receiver()).expect("a claim has a lane");
        if lane.waiting.remove(&claim.number).is_some() {
            lane.waiting_bytes -= claim.waiting_bytes;
            self.waiting_bytes -= claim.waiting_bytes;
        } else {
            lane.running_bytes -= claim.running_bytes;
            lane.unasked_bytes -= claim.unasked_bytes;
            self.burst.bytes -= self.burst.claims.remove(&claim.number).unwrap_or(0);
            if self.overdraft.take_if(|number| *number == claim.number).is_none() {
                self.running_bytes -= claim.running_bytes;
            }
        }
        self.relist(claim.receiver());
    }

    /// Takes a receiver's turns away, or gives them back.
    pub(super) fn set_silent(&mut self, receiver: Receiver, is_silent: bool) {
        let Some(lane) = self.lanes.get_mut(&receiver).filter(|lane| lane.is_silent != is_silent) else { return };
        lane.is_silent = is_silent;
        if std::mem::take(&mut lane.is_listed) {
            self.turns.retain(|other| *other != receiver);
        }
        self.relist(receiver);
    }

    /// Returns whether a receiver waits for its turn, or the memory for waiting is getting short.
    pub(super) fn is_contended(&self) -> bool {
        !self.turns.is_empty() || self.waiting_bytes > self.budget.waiting / 2
    }

    /// Moves a running reply to the memory for waiting. Returns `false` if that would take more than half of this memory.
    pub(super) fn park(&mut self, claim: &Claim) -> bool {
        let fits = self.parked_bytes == 0 || self.parked_bytes + claim.running_bytes <= self.budget.waiting / 2;
        if fits {
            self.remove(claim);
            self.parked_bytes += claim.running_bytes;
        }
        fits
    }

    /// Releases the memory of a parked reply.
    pub(super) const fn remove_parked(&mut self, claim: &Claim) {
        self.parked_bytes -= claim.running_bytes;
    }

    /// Gives a receiver a turn if it can use one, and forgets a receiver that has no replies.
    fn relist(&mut self, receiver: Receiver) {
        let Some(lane) = self.lanes.get_mut(&receiver).filter(|lane| !lane.is_listed) else { return };
        if lane.next(self.budget).is_some() {
            lane.is_listed = true;
            self.turns.push_back(receiver);
        } else if lane.running_bytes == 0 && lane.waiting.is_empty() {
            self.lanes.remove(&receiver);
        }
    }

    /// Panics unless the accounts hold exactly the memory of these claims.
    pub(super) fn assert_holds(&self, claims: &[Claim], parked: &[Claim]) {
        let is_waiting = |claim: &&Claim| self.lanes[&claim.receiver()].waiting.contains_key(&claim.number);
        let (waiting, running): (Vec<&Claim>, Vec<&Claim>) = claims.iter().partition(is_waiting);
        let is_overdraft = |claim: &Claim| Some(claim.number) == self.overdraft;
        let charged = running.iter().filter(|claim| !is_overdraft(claim));

        let expected = [
            waiting.iter().map(|claim| claim.waiting_bytes).sum::<usize>(),
            charged.map(|claim| claim.running_bytes).sum(),
            parked.iter().map(|claim| claim.running_bytes).sum(),
        ];
        let counted = [self.waiting_bytes, self.running_bytes, self.parked_bytes];
        assert_eq!(counted, expected, "the budget for replies differs from the waiting, running and parked replies");
        let has_overdraft = running.iter().any(|claim| is_overdraft(claim));
        assert_eq!(self.overdraft.is_some(), has_overdraft, "the overdraft has outlived its reply");

        for (receiver, lane) in &self.lanes {
            let own = || running.iter().filter(|claim| claim.receiver() == *receiver);
            let expected = [
                lane.waiting.values().map(|claim| claim.waiting_bytes).sum::<usize>(),
                own().map(|claim| claim.running_bytes).sum(),
                own().map(|claim| claim.unasked_bytes).sum(),
            ];
            let counted = [lane.waiting_bytes, lane.running_bytes, lane.unasked_bytes];
            assert_eq!(counted, expected, "a receiver's share differs from its replies");
        }
    }

    /// Returns the end of the burst, if replies wait for it.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.burst.until.filter(|_| self.burst.bytes >= BURST_BYTES && !self.turns.is_empty())
    }
}
