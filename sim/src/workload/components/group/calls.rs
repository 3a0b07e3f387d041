//! Data types that describe raft's public API: the method calls, their results, and the state that is observable
//! between calls.

use bytes::Bytes;
use lictor_core::id::{Index, PeerId, Round, WriteSeq};
use lictor_core::raft::{
    Change, ChangeError, Configuration, Entry, Event, Message, Piece, Position, Raft, Role, SnapshotMeta,
    SnapshotRequest, Status, UnstableEntries,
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

/// The offsets between a real server and its model. The server's clock is ahead by `time`, and its write sequence
/// numbers are ahead by `writes`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shift {
    pub(super) time: Duration,
    pub(super) writes: u64,
}

impl Call {
    /// Calls the corresponding method of `raft`. If `uses_aliases` is true, calls the method's deprecated alias where
    /// one exists.
    #[expect(deprecated, reason = "the former names must behave like the current ones")]
    pub(super) fn make(&self, raft: &mut Raft, now: Instant, shift: Shift, uses_aliases: bool) -> Outcome {
        let (now, shifted) = (now + shift.time, |seq: WriteSeq| WriteSeq(seq.0 + shift.writes));
        match self.clone() {
            Self::Message(from, message) => raft.handle_message(now, from, message),
            Self::Timeout => raft.handle_timeout(now),
            Self::Persisted(seq) => raft.handle_persisted(now, shifted(seq)),
            Self::Bootstrap(members) => return Outcome::Flag(raft.bootstrap(now, members)),
            Self::Propose(command) => return Outcome::Proposed(raft.propose(command)),
            Self::Change(change) => return Outcome::Changed(raft.change_members(change)),
            Self::Transfer(to) => return Outcome::Target(raft.transfer_leadership(to)),
            Self::TransferIfUnfit if uses_aliases => return Outcome::Target(raft.hand_over_if_hampered()),
            Self::TransferIfUnfit => return Outcome::Target(raft.transfer_if_unfit_to_lead()),
            Self::SetUnfit(is_unfit) if uses_aliases => {
                raft.set_hampered(is_unfit);
                return Outcome::Flag(raft.is_hampered());
            }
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

/// What a leader exposes about one follower.
#[derive(Debug, PartialEq)]
pub(super) struct FollowerView {
    pub(super) id: PeerId,
    pub(super) matched: Index,
    pub(super) next: Index,
    pub(super) needs_from: Index,
    pub(super) snapshot: Option<Position>,
    pub(super) is_behind_after_snapshot: bool,
}

/// The observable state of a raft server between two method calls. The membership and the next timeout are not
/// included.
#[derive(Debug, PartialEq)]
pub(super) struct View {
    pub(super) status: Status,
    pub(super) base: Position,
    pub(super) bytes: usize,
    pub(super) uncommitted_bytes: usize,
    pub(super) persisted: WriteSeq,
    pub(super) is_blank: bool,
    pub(super) is_forced: bool,
    pub(super) is_transferring: bool,
    pub(super) last_contact: Instant,
    pub(super) contact_age: Duration,
    pub(super) lease_until: Instant,
    pub(super) confirmed_round: Option<Round>,
    pub(super) term_start: Option<Index>,
    pub(super) snapshot_request: Option<SnapshotRequest>,
    pub(super) followers: Vec<FollowerView>,
}

impl View {
    pub(super) fn of(raft: &Raft) -> Self {
        let mut followers = Vec::new();
        if let Role::Leader(leader) = raft.role() {
            followers.extend(leader.progress.iter().map(|(id, progress)| FollowerView {
                id: *id,
                matched: progress.matched(),
                next: progress.next(),
                needs_from: progress.needs_from(),
                snapshot: raft.snapshot_in_transfer(*id),
                is_behind_after_snapshot: progress.is_behind_after_snapshot(),
            }));
        }
        Self {
            status: raft.status(),
            base: raft.log().base(),
            bytes: raft.log().bytes(),
            uncommitted_bytes: raft.uncommitted_bytes(),
            persisted: raft.persisted_seq(),
            is_blank: raft.is_blank(),
            is_forced: raft.forced_members().is_some(),
            is_transferring: raft.is_transferring(),
            last_contact: raft.last_contact(),
            contact_age: raft.contact_age(raft.now()),
            lease_until: raft.lease_until(),
            confirmed_round: raft.confirmed_round(),
            term_start: raft.term_start_index(),
            snapshot_request: raft.poll_snapshot(WINDOW),
            followers,
        }
    }
}
