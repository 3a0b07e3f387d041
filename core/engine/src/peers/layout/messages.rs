//! The layout of the messages between agents.

use super::{Invalid, Layout, Reader, Writer, enums, structs};
use crate::id::{CallId, Index, LamportTime, PeerId, Round, RunId, SessionId, Term};
use crate::peers::rpc::{
    Body, BootstrapMessage, Envelope, ExecMessage, Forward, ForwardOutcome, LeaderInfo, OutputAck, OutputSource,
};
use crate::protocol::Protocol;
use crate::raft::{Configuration, Entry, Message, MessageKind, Payload, Piece, Position, Server};

impl Layout for Envelope {
    fn write(&self, out: &mut Writer) {
        let Self { from, to, address, cluster, body, knows: _, reads: _ } = self;
        from.write(out);
        to.write(out);
        address.write(out);
        cluster.write(out);
        body.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        let (from, to, address) = (PeerId::read(input)?, PeerId::read(input)?, Layout::read(input)?);
        let (cluster, body) = (u32::read(input)?, Body::read(input)?);
        Ok(Self { from, to, address, cluster, body, knows: Protocol::default(), reads: Protocol::default() })
    }
}

structs! {
    Protocol { 0 }
    Index { 0 }
    Term { 0 }
    CallId { 0 }
    RunId { 0 }
    Round { 0 }
    LamportTime { 0 }
    PeerId { 0 }
    SessionId { 0 }
    Forward { id, origin, term, run, call }
    LeaderInfo { id, address, term }
    OutputSource { inbox, node, run, first }
    OutputAck { inbox, run, open, taken, have, room }
    Message { term, kind }
    Position { index, term }
    Entry { index, term, payload }
    Configuration { servers }
    Server { address, voter }
    Piece { transfer, snapshot, number, last, bytes }
}

enums! {
    Body {
        0 Raft(message),
        1 Forward(forward),
        2 ForwardReply { id, origin, outcome },
        3 Announce,
        4 Moved { id, address },
        5 CancelForward { id, origin },
        6 LeaderQuery,
        7 LeaderReply(leader),
        8 Bootstrap(message),
        9 Exec(message);
        V10: 10 NoSpace
    }
    ForwardOutcome {
        0 Reply(reply),
        1 NotLeader { term, leader },
        2 OtherRun { named, run },
    }
    BootstrapMessage {
        0 Proposed { number, configuration },
        1 Promised { number },
        2 Declined { number, settled },
        3 Withdrawn { number },
    }
    ExecMessage {
        0 Piece { source, number, bytes },
        1 AckRequest(source),
        2 Ack(ack),
    }
    MessageKind {
        0 PreVote { last },
        1 PreVoteReply { granted },
        2 Vote { last, transfer },
        3 VoteReply { granted },
        4 Append { prev, entries, commit },
        5 Appended { matched },
        6 Rejected { prev, hint },
        7 Heartbeat { commit, round },
        8 Piece(piece),
        9 PieceReply { transfer, next, missing },
        10 TimeoutNow,
        11 HeartbeatReply { round, hampered },
    }
    Payload {
        0 Noop,
        1 Configuration(configuration),
        2 Command(bytes),
    }
}
