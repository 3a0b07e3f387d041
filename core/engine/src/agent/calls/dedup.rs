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
    /// The recently received calls that any server may handle. Calls for the leader of a specific term are not
    /// included.
    to_any_server: SeenCalls,
    /// The replies to the latest forwarded keyring changes, oldest first.
    key_replies: VecDeque<(Caller, Reply)>,
}

impl Deduplication {
    /// Returns `true` only if the forwarded write is certainly not a duplicate.
    ///
    /// If the result is `false`, this server must not reply. Even a "not the leader" reply would be wrong if the
    /// original write took effect.
    ///
    /// The result is also `false` for a write addressed to a term that this server led before it restarted. The sender
    /// gets no reply, and eventually learns of the next leader.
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

/// The maximum number of stored replies to keyring changes. If a change is resent after its reply was evicted, it gets
/// no reply.
const MAX_KEY_REPLIES: usize = 64;

/// The maximum number of writes remembered per agent.
const MAX_REMEMBERED: usize = 1 << 16;

/// The maximum number of writes remembered in total.
const MAX_REMEMBERED_TOTAL: usize = 1 << 20;

/// The forwarded writes that this server has accepted in its last term as leader. Recording them ensures that no write
/// is executed twice. This state is not persisted, because a restarted server never leads the same term again.
#[derive(Debug, Default)]
struct SeenWrites {
    term: Term,
    by_origin: BTreeMap<(PeerId, u64), SeenFromOrigin>,
    /// The number of remembered writes.
    total: usize,
}

/// The IDs of the writes that one agent process has forwarded. A restarted agent gets a separate record. IDs are
/// assigned in increasing order, but the writes may arrive slightly out of order.
#[derive(Debug, Default)]
struct SeenFromOrigin {
    /// The low-water mark. All calls up to this ID count as seen.
    floor: CallId,
    above: BTreeSet<CallId>,
}

impl SeenWrites {
    /// Returns whether this write has not been seen before. If `take` is set, also marks the write as seen.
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
            if self.total > MAX_REMEMBERED_TOTAL {
                self.halve_largest_origin();
            }
        }
        true
    }

    /// Frees memory by shrinking the largest per-sender set of write IDs. Drops the older half of the set, and raises
    /// that sender's `floor` so that the dropped IDs still count as seen.
    fn halve_largest_origin(&mut self) {
        let Some(most) = self.by_origin.values_mut().max_by_key(|seen| seen.above.len()) else { return };
        let half = most.above.len().div_ceil(2);
        let Some(last) = most.above.iter().nth(half - 1).copied() else { return };
        most.above = most.above.split_off(&last.next());
        most.floor = last;
        self.total -= half;
    }
}

/// The deduplication record for non-idempotent calls that any server may handle. These calls are not tied to a term, so
/// the record cannot be cleared when the term changes. Instead, it keeps only a fixed number of recent calls.
#[derive(Debug, Default)]
struct SeenCalls {
    known: BTreeSet<(PeerId, u64, CallId)>,
    order: VecDeque<(PeerId, u64, CallId)>,
}

impl SeenCalls {
    /// Marks a call as seen and returns whether it was new.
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
    fn writes_beyond_the_limit_per_agent_are_never_accepted_twice() {
        assert_bounded_and_accepted_once(1, 70_000);
    }

    #[test]
    fn writes_beyond_the_total_limit_are_never_accepted_twice() {
        if lictor_test_require::require_full_size("remembers over a million writes") {
            assert_bounded_and_accepted_once(40, 40_000);
        }
    }

    fn assert_bounded_and_accepted_once(agents: u64, each: u64) {
        let mut taken = SeenWrites::default();
        let origin = |agent| (PeerId::numbered(agent), agent);
        for id in 1..=each {
            for agent in 0..agents {
                assert!(taken.is_new(origin(agent), CallId(id), true));
            }
        }
        let remembered: usize = taken.by_origin.values().map(|seen| seen.above.len()).sum();
        assert_eq!(remembered, taken.total);
        assert!(remembered <= MAX_REMEMBERED_TOTAL, "{remembered}");
        assert!(taken.by_origin.values().all(|seen| seen.above.len() <= MAX_REMEMBERED));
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
