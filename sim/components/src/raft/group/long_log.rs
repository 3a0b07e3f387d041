//! Tests the compaction of a long log. Raft removes a limited number of entries per call, so the compaction takes
//! several calls.

use bytes::Bytes;
use lictor_core::id::WriteSeq;
use lictor_core::raft::{Configuration, HardState, InitialState, Options, Raft};
use lictor_core::rng::Rng;
use lictor_core::time::Instant;

use super::{address, peer};
use crate::harness::{CheckOutcome, RngExt as _};

/// The maximum number of entries that raft removes from its log in one compaction call.
const PER_CALL: u64 = 4096;

/// Writes, commits and applies everything on a server that is the only voter.
fn settle(raft: &mut Raft) {
    while raft.poll_ready(raft.persisted_seq().next()).write.is_some() {
        raft.handle_persisted(Instant::ZERO, raft.persisted_seq().next());
    }
    while raft.poll_committed().is_some() {}
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let start = InitialState {
        hard_state: HardState::default(),
        snapshot: None,
        entries: Vec::new(),
        last_seq: WriteSeq(0),
        bootstrap: Some(Configuration::new([(peer(0), address(0))])),
        forced: None,
    };
    let mut raft = Raft::new(peer(0), Options::default(), Rng::seeded(rng.u64()), start, Instant::ZERO);
    raft.handle_timeout(Instant::ZERO);
    settle(&mut raft);
    let (goal, kept, trims) = (rng.between(PER_CALL - 1, PER_CALL + 1), rng.below(3), rng.one_in(2));
    for _ in raft.log().last().index.0..goal + kept {
        raft.propose(Bytes::new());
    }
    settle(&mut raft);
    let last = raft.log().last().index;
    for base in [goal.min(PER_CALL), goal] {
        let is_capped = base == raft.log().base().index.0 + PER_CALL;
        let has_more = if trims { raft.trim(last, 32 * kept as usize, 0) } else { raft.compact(last, kept, 0) };
        let found = (raft.log().base().index.0, raft.log().from(last).count(), has_more);
        let expected = (base, usize::from(base < goal + kept), if trims { is_capped } else { base < goal });
        require!(found == expected, "raft-group/long-log", "compaction gave {found:?}, expected {expected:?}");
    }
    Ok(())
}
