//! Deduplication of forwarded calls, which the network may deliver twice or late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{ANY_SERVER, Caller};
use crate::agent::raft_view::RaftView;
use crate::api::Reply;
use crate::id::{CallId, PeerId, Term};
use crate::peers::rpc::Forward;

/// The deduplication table.
#[derive(Debug, Default)]
pub(crate) struct Deduplication {
    writes: SeenWrites,
    /// Calls that name no term.
    to_any_server: SeenCalls,
    /// The replies to the latest forwarded keyring changes, oldest first.
    key_replies: VecDeque<(Caller, Reply)>,
}

impl Deduplication {
    /// Returns whether a write was certainly not accepted before. A duplicate gets no reply: even "not the leader"
    /// would be wrong if the original took effect. Nor does a write for a term that a previous run led; its sender
    /// learns of the next leader instead.
    pub(crate) fn is_new(&mut self, from: PeerId, forward: &Forward, raft: &RaftView<'_>) -> bool {
        if forward.term == ANY_SERVER {
            return self.to_any_server.is_new(from, forward.origin, forward.id);
        }
        let (term, leads) = (raft.term, raft.is_leader());
        if leads && self.writes.term != term {
            self.writes = SeenWrites { term, ..SeenWrites::default() };
        }
        forward.term == self.writes.term && self.writes.is_new((from, forward.origin), forward.id, leads)
    }

    /// Stores the reply to a forwarded keyring change. The caller resends the change if the reply is lost.
    pub(in crate::agent) fn store_key_reply(&mut self, caller: Caller, reply: Reply) {
        if self.key_replies.len() == MAX_KEY_REPLIES {
            self.key_replies.pop_front();
        }
        self.key_replies.push_back((caller, reply));
    }

    /// Returns the stored reply to a keyring change that has finished.
    pub(in crate::agent) fn key_reply(&self, caller: Caller) -> Option<Reply> {
        self.key_replies.iter().find(|(known, _)| *known == caller).map(|(_, reply)| reply.clone())
    }
}

/// The most replies to keyring changes that are stored. A resend of an earlier change gets no reply.
const MAX_KEY_REPLIES: usize = 64;

/// The most writes that are remembered of one agent.
const MAX_REMEMBERED: usize = 1 << 16;

/// The most writes that are remembered in all.
const MAX_REMEMBERED_IN_ALL: usize = 1 << 20;

/// The writes of other agents that this server accepted in the last term that it led, so that none is carried out
/// twice. A server leads a term in one run only: there is nothing to remember beyond it.
#[derive(Debug, Default)]
struct SeenWrites {
    term: Term,
    by_origin: BTreeMap<(PeerId, u64), SeenOfOne>,
    /// The number of remembered writes.
    total: usize,
}

/// The writes of one run of one agent. They come with growing numbers, if not quite in order.
#[derive(Debug, Default)]
struct SeenOfOne {
    /// The ID up to which all calls count as seen.
    floor: CallId,
    above: BTreeSet<CallId>,
}

impl SeenWrites {
    /// Returns whether this write was not seen before; if it is to be carried out now, it is seen from now on.
    fn is_new(&mut self, origin: (PeerId, u64), id: CallId, take: bool) -> bool {
        let seen = self.by_origin.entry(origin).or_default();
        if id <= seen.floor || seen.above.contains(&id) {
            return false;
        }
        if take {
            seen.above.insert(id);
            self.total += 1;
            if seen.above.len() > MAX_REMEMBERED {
                seen.floor = seen.above.pop_first().unwrap_or_default();
                self.total -= 1;
            }
            if self.total > MAX_REMEMBERED_IN_ALL {
                self.forget_half_of_one();
            }
        }
        true
    }

    /// Forgets the earlier half of one run's writes, which then all count as seen: that of which the most are
    /// remembered.
    fn forget_half_of_one(&mut self) {
        let Some(most) = self.by_origin.values_mut().max_by_key(|seen| seen.above.len()) else { return };
        let half = most.above.len().div_ceil(2);
        let Some(last) = most.above.iter().nth(half - 1).copied() else { return };
        most.above = most.above.split_off(&last.next());
        most.floor = last;
        self.total -= half;
    }
}

/// The latest non-idempotent calls without a term. No term bounds them, so their number does.
#[derive(Debug, Default)]
struct SeenCalls {
    known: BTreeSet<(PeerId, u64, CallId)>,
    order: VecDeque<(PeerId, u64, CallId)>,
}

impl SeenCalls {
    /// Returns whether this one was not seen before. It is seen from now on.
    fn is_new(&mut self, from: PeerId, origin: u64, id: CallId) -> bool {
        let call = (from, origin, id);
        let is_new = self.known.insert(call);
        if is_new {
            self.order.push_back(call);
        }
        if self.order.len() > MAX_REMEMBERED
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writes_of_many_agents_are_remembered_within_a_limit_and_none_is_taken_on_twice() {
        let (mut taken, each) = (SeenWrites::default(), 40_000);
        let agents = 40_u64;
        let origin = |agent| (PeerId::numbered(agent), agent);
        for id in 1..=each {
            for agent in 0..agents {
                assert!(taken.is_new(origin(agent), CallId(id), true));
            }
        }
        let remembered: usize = taken.by_origin.values().map(|seen| seen.above.len()).sum();
        assert_eq!(remembered, taken.total);
        assert!(remembered <= MAX_REMEMBERED_IN_ALL, "{remembered}");
        for id in (1..=each).step_by(997).chain([each]) {
            assert!((0..agents).all(|agent| !taken.is_new(origin(agent), CallId(id), true)), "{id}");
        }
    }

    #[test]
    fn calls_without_a_term_are_deduplicated_within_a_limit() {
        let (mut recent, peer) = (SeenCalls::default(), PeerId::numbered(1));
        assert!(recent.is_new(peer, 7, CallId(1)) && !recent.is_new(peer, 7, CallId(1)));
        assert!(recent.is_new(peer, 8, CallId(1)), "another life of the same agent");
        assert!(recent.is_new(PeerId::numbered(2), 7, CallId(1)), "another agent");
        for id in 2..=2 * MAX_REMEMBERED as u64 {
            assert!(recent.is_new(peer, 7, CallId(id)));
            assert!(!recent.is_new(peer, 7, CallId(id)));
        }
        assert_eq!((recent.known.len(), recent.order.len()), (MAX_REMEMBERED, MAX_REMEMBERED));
    }
}
