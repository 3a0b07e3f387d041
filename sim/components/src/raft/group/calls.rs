//! Data types that describe raft's public API: the method calls and their results.

use bytes::Bytes;
use lictor_core::id::{Index, PeerId, Round, WriteSeq};
use lictor_core::raft::{
    Change, ChangeError, Configuration, Entry, Event, Message, Piece, Position, Raft, SnapshotMeta, UnstableEntries,
};
use lictor_core::time::{Duration, Instant};

/// The maximum number of snapshot chunks in flight.
pub(super) const WINDOW: u32 = 3;

/// A call to raft. Each variant is named after a method of [`Raft`].
#[derive(Clone, Debug)]
pub(super) enum Call {
    Message(PeerId, Message),
    Timeout,
    Persisted(WriteSeq),
    Bootstrap(Configuration),
    Propose(Bytes),
    Change(Change),
    Transfer(Option<PeerId>),
    TransferIfUnfit,
    SetUnfit(bool),
    StepAside,
    Forget(PeerId),
    ReadIndex,
    BeginRound,
    Committed,
    TakePieces,
    Acknowledge { leader: PeerId, transfer: u64, next: u32, missing: Option<u32> },
    Install(SnapshotMeta),
    BeginTransfer(PeerId, Option<Position>),
    SendPiece { peer: PeerId, number: u32, bytes: Bytes, last: bool },
    Compact { snapshot: Index, trailing: u64, kept: usize },
    Trim { applied: Index, bytes: usize, kept: usize },
    Ready(WriteSeq),
}

/// The result of a [`Call`].
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Nothing,
    Flag(bool),
    Proposed(Option<Position>),
    Changed(Result<Position, ChangeError>),
    Target(Option<PeerId>),
    Round(Option<Round>),
    Committed(Vec<Entry>),
    Pieces(Vec<(PeerId, Piece)>),
    Ready(Option<UnstableEntries>, Vec<Event>, Vec<(PeerId, Message)>),
}

/// The offsets between a server and its twin. The twin's clock is ahead by `time`, and its write sequence
/// numbers are ahead by `writes`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shift {
    pub(super) time: Duration,
    pub(super) writes: u64,
}

impl Call {
    /// Calls the corresponding method of `raft`.
    pub(super) fn make(&self, raft: &mut Raft, now: Instant, shift: Shift) -> Outcome {
        let (now, shifted) = (now + shift.time, |seq: WriteSeq| WriteSeq(seq.0 + shift.writes));
        match self.clone() {
            Self::Message(from, message) => raft.handle_message(now, from, message),
            Self::Timeout => raft.handle_timeout(now),
            Self::Persisted(seq) => raft.handle_persisted(now, shifted(seq)),
            Self::Bootstrap(members) => return Outcome::Flag(raft.bootstrap(now, members)),
            Self::Propose(command) => return Outcome::Proposed(raft.propose(command)),
            Self::Change(change) => return Outcome::Changed(raft.change_members(change)),
            Self::Transfer(to) => return Outcome::Target(raft.transfer_leadership(to)),
            Self::TransferIfUnfit => return Outcome::Target(raft.transfer_if_unfit_to_lead()),
            Self::SetUnfit(is_unfit) => {
                raft.set_unfit_to_lead(is_unfit);
                return Outcome::Flag(raft.is_unfit_to_lead());
            }
            Self::StepAside => raft.step_aside(),
            Self::Forget(peer) => raft.forget_follower(peer),
            Self::ReadIndex => return Outcome::Round(raft.request_read_index()),
            Self::BeginRound => raft.begin_requested_round(),
            Self::Committed => return Outcome::Committed(std::iter::from_fn(|| raft.poll_committed()).collect()),
            Self::TakePieces => return Outcome::Pieces(raft.take_pieces()),
            Self::Acknowledge { leader, transfer, next, missing } => {
                raft.acknowledge_pieces(leader, transfer, next, missing);
            }
            Self::Install(meta) => return Outcome::Flag(raft.install(&meta)),
            Self::BeginTransfer(peer, position) => raft.begin_transfer(peer, position),
            Self::SendPiece { peer, number, bytes, last } => raft.send_piece(peer, number, bytes, last),
            Self::Compact { snapshot, trailing, kept } => return Outcome::Flag(raft.compact(snapshot, trailing, kept)),
            Self::Trim { applied, bytes, kept } => return Outcome::Flag(raft.trim(applied, bytes, kept)),
            Self::Ready(seq) => {
                let ready = raft.poll_ready(shifted(seq));
                return Outcome::Ready(ready.write, ready.events, std::iter::from_fn(|| raft.poll_message()).collect());
            }
        }
        Outcome::Nothing
    }
}
