//! Sends messages with the IDs of other clusters and logs, and checks which of them a server accepts.

use lictor_core::api::{Call, Response};
use lictor_core::config::Config;
use lictor_core::id::{CallId, Index, Round, Term};
use lictor_core::io::{Output, Packet};
use lictor_core::raft::{Entry, Message, MessageKind, Payload, Position};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Forward, ForwardOutcome};

use crate::harness::cluster::{Cluster, Shape, millis, run_batch};
use crate::harness::interceptor::envelope;
use crate::harness::packets::Header;
use crate::harness::peers::{self, US};
use crate::harness::requests::put;
use crate::harness::{CheckOutcome, RngExt as _};

/// The relation of a sender to the receiver's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    /// The sender has the same IDs.
    Own,
    /// The sender has the same datacenter ID but another log, as after a rebuild.
    Rebuilt,
    /// The sender has no ID in common with the receiver.
    Foreign,
    /// The sender has no IDs.
    Anonymous,
}

impl Sender {
    /// Returns this sender's packet to a server that has the IDs of `own`.
    fn packet(self, rng: &mut Rng, own: &Header, from: usize, to: usize, body: Body) -> Packet {
        let envelope = envelope(from, to, body);
        match self {
            Self::Own => own.wrap(&envelope),
            Self::Rebuilt => Header::founded(own.cluster.datacenter.unwrap_or_default(), rng.u64()).wrap(&envelope),
            Self::Foreign => Header::founded(rng.uuid(), rng.u64()).wrap(&envelope),
            Self::Anonymous => envelope.into(),
        }
    }
}

/// Starts two servers, and waits until their packets carry both IDs.
fn start(rng: &mut Rng) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, Shape::of(2, 0), |_| {})?;
    let has_ids = |header: Header| header.cluster.datacenter.is_some() && header.cluster.log.is_some();
    cluster.wait_until("the servers have their IDs", |cluster| (0..2).all(|host| has_ids(cluster.identity(host))))?;
    Ok(cluster)
}

/// Checks that a server ignores the term of a member that has another log, and tells that member its own IDs.
pub(super) fn raft_messages(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "admission/raft";
    let mut cluster = start(rng)?;
    let host = cluster.any_host(rng);
    let own = cluster.identity(host);
    let term = Term(cluster.agents[host].raft().status().term.0 + rng.between(1, 9));
    let heartbeat = Message { term, kind: MessageKind::Heartbeat { commit: Index(0), round: Round(1) } };

    for sender in [Sender::Anonymous, Sender::Rebuilt, Sender::Foreign, Sender::Own] {
        let packet = sender.packet(rng, &own, 1 - host, host, Body::Raft(heartbeat.clone()));
        let outputs = run_batch(&mut cluster.agents[host], cluster.now, [packet]);
        let is_accepted = sender == Sender::Own;
        let has_followed = cluster.agents[host].raft().status().term == term;
        same!(RULE, has_followed, is_accepted, "whether the server follows the term of {sender:?}");

        let announcement = |output: &Output| match output {
            Output::Packet { packet: it, .. } if it.envelope().body == Body::Announce => Some(Header::from_packet(it)),
            _ => None,
        };
        let announced: Vec<_> = outputs.iter().filter_map(announcement).collect();
        same!(RULE, announced, Vec::from_iter((!is_accepted).then(|| own.clone())), "the IDs sent to {sender:?}");
    }
    Ok(())
}

/// Checks that a member's refusal ends once the member uses the server's log again, and that a stranger's refusal stays.
pub(super) fn delayed_message(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "admission/delayed-message";
    const STRANGER: usize = 9;
    let mut cluster = start(rng)?;
    let host = cluster.any_host(rng);
    let own = cluster.identity(host);
    let heartbeat = Message { term: Term(1), kind: MessageKind::Heartbeat { commit: Index(0), round: Round(1) } };
    cluster.run(millis(5_000));

    for from in [1 - host, STRANGER] {
        let packet = Sender::Rebuilt.packet(rng, &own, from, host, Body::Raft(heartbeat.clone()));
        cluster.feed(host, packet);
    }
    let refusals = |cluster: &Cluster| cluster.agents[host].view().identity().refusals.len();
    same!(RULE, refusals(&cluster), 2, "the refusals after both messages");

    cluster.run(millis(5_000));
    same!(RULE, refusals(&cluster), 1, "the refusals after five seconds");
    Ok(())
}

/// Checks that a leader refuses the calls of another cluster or log without executing them.
pub(super) fn forwarded_calls(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "admission/calls";
    const CLIENT: usize = 9;
    let mut cluster = start(rng)?;
    let leader = cluster.leader();
    let own = cluster.identity(leader);
    let term = cluster.agents[leader].raft().status().term;

    for (number, sender) in (1..).zip([Sender::Own, Sender::Rebuilt, Sender::Foreign, Sender::Anonymous]) {
        let keys = cluster.agents[leader].store().kv_len();
        let id = CallId(number);
        let forward = Forward { id, origin: 1, term, run: 0, call: Call::new(put(&number.to_string(), 1)) };
        let packet = sender.packet(rng, &own, CLIENT, leader, Body::Forward(forward));
        cluster.feed(leader, packet);

        // Agents of earlier releases have no IDs.
        let is_accepted = matches!(sender, Sender::Own | Sender::Anonymous);
        let outcome = if is_accepted {
            ForwardOutcome::Reply(Ok(Response::Done(true)))
        } else {
            ForwardOutcome::NotLeader { term, leader: None }
        };
        let expected = [(CLIENT, Body::ForwardReply { id, origin: 1, outcome })];
        same!(RULE, std::mem::take(&mut cluster.messages), expected, "the reply to {sender:?}");
        let written = cluster.agents[leader].store().kv_len() - keys;
        same!(RULE, written, usize::from(is_accepted), "the keys that {sender:?} has written");
    }
    Ok(())
}

/// Checks that an empty server ignores candidates, and joins the first leader on probation. The server must store the log's
/// ID before any entry.
pub(super) fn empty_server(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "admission/empty-server";
    const LEADER: usize = 10;
    let mut cluster = Cluster::single(&peers::server(US), rng);
    let log = rng.u64();
    let header = Header::founded(rng.uuid(), log);
    let term = Term(rng.between(2, 9));
    let packet = |kind| header.wrap(&envelope(LEADER, US, Body::Raft(Message { term, kind })));

    let last = Position { index: Index(rng.between(1, 9)), term: Term(1) };
    cluster.feed(US, packet(MessageKind::PreVote { last }));
    cluster.feed(US, packet(MessageKind::Vote { last, transfer: rng.one_in(2) }));
    same!(RULE, cluster.messages, [], "the answers to a candidate");
    require!(cluster.us().raft().is_blank(), RULE, "a candidate has changed the server's state");

    let before = cluster.last_write;
    let payload = Payload::Configuration(peers::voters(&[US, LEADER]));
    let entries = vec![Entry { index: Index(1), term, payload }];
    cluster.is_full = true;
    cluster.feed(US, packet(MessageKind::Append { prev: Position::START, entries, commit: Index(0) }));
    require!(cluster.us().raft().is_on_probation(), RULE, "the server has joined without probation");
    same!(RULE, cluster.last_write, before, "the last log write while the ID cannot be stored");

    cluster.is_full = false;
    cluster.wait_until("the server writes its log", |cluster| cluster.last_write > before)?;
    require!(cluster.files.contains_key("agent/logid"), RULE, "the log is on disk without its ID");
    same!(RULE, cluster.identity(US).log, header.log, "the log in the server's packets");
    Ok(())
}

/// Checks that a founder that has lost its disk returns on probation, although its configuration still lists it as a voter.
pub(super) fn emptied_founder(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "admission/emptied-founder";
    let mut cluster = Cluster::start(rng, Shape::of(3, 0), |_| {})?;
    let leader = cluster.leader();
    let host = (leader + *rng.pick(&[1, 2])) % 3;
    let own = cluster.identity(leader);
    let config = Config::clone(cluster.agents[host].view().config());
    cluster.must(leader, put("k", 1))?;

    // A candidate does not know what the server had acknowledged, so only the ID reveals the loss.
    cluster.silent = Some(host);
    cluster.start_agent(&config, rng);
    let last = cluster.agents[leader].raft().log().last();
    let request = Message { term: last.term.next(), kind: MessageKind::PreVote { last } };
    cluster.feed(host, own.wrap(&envelope(3 - leader - host, host, Body::Raft(request))));
    require!(cluster.agents[host].raft().is_on_probation(), RULE, "the emptied server is not on probation");

    cluster.run(millis(rng.between(1, 2_000)));
    cluster.silent = None;
    cluster.wait_until("the probation ends", |cluster| !cluster.agents[host].raft().is_on_probation())?;
    same!(RULE, cluster.agents[host].store().kv_len(), 1, "the server's keys at the end of its probation");
    Ok(())
}
