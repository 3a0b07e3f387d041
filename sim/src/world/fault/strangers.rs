//! A fault with two attacks. A host without the gossip key sends forged gossip, and a real member sends invalid
//! messages.

use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::api::{Call, agent, kv};
use lictor_core::gossip::Name;
use lictor_core::gossip::message::Message as Gossip;
use lictor_core::gossip::packet::{self, Packer};
use lictor_core::id::{CallId, Incarnation, Index, Round, Term};
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Entry, Message, MessageKind, Payload};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward};
use lictor_core::wire::cluster_tag;

use super::{Common, Fault, Frame, Target, fault, of_kind};
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{World, log_fault};

/// The address from which the forged gossip is sent. It is in the allowed networks, so only the key protects the pool.
const NOWHERE: ([u8; 4], u16) = ([10, 255, 2, 1], 8301);

/// The key that only the agents below the floor write.
pub(crate) const OLD_AGENT_KEY: &str = "floor/old-agent";

fault! {
    /// An attacker without the gossip encryption key sends forged gossip to a host, claiming that all other members
    /// have left. In addition, a real member sends that host three kinds of invalid messages: a request that the host
    /// leave the cluster (an agent accepts this request only through its own API, never from another agent), raft
    /// messages with terms close to `u64::MAX`, and a log entry that is not a valid command. The member also
    /// forwards a write as an agent below the protocol floor would.
    Stranger("stranger", "stranger", Encryption, Supplement) {
        /// Affected host.
        target: Target = Target::Leader,
    }
}

impl Stranger {
    pub(super) fn draw(_: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        Self { target }
    }
}

impl Fault for Stranger {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Some(to) = world.select(self, self.target, Reach::PROCESS) else { return Ok(()) };
        if world.hosts[to].agent.is_none() {
            return Ok(());
        }
        let others: Vec<usize> = (0..world.host_count()).filter(|host| *host != to).collect();
        log_fault!(
            world,
            [to],
            0,
            "{} receives forged gossip from a host outside the cluster, and invalid messages from a member",
            world.title(to)
        );
        for host in &others {
            let name = Name::from(&*world.hosts[*host].config.name);
            let left = Gossip::Left { name, incarnation: Incarnation(1 << 62) };
            let mut packer = Packer::new(cluster_tag("lan:dc1"), packet::MAX_STREAM_BYTES);
            packer.push(&packet::encode(&left));
            world.feed(to, Input::Datagram { from: SocketAddr::from(NOWHERE), bytes: packer.finish() });
        }
        if let Some(from) = others.first() {
            let knows = world.hosts[*from].config.protocol;
            let invalid = nonsense(world, to).into_iter().map(|body| (body, knows));
            for (body, knows) in invalid.chain(old_agents_write(world, to)) {
                let (config, id) = (&world.hosts[*from].config, world.hosts[to].config.id);
                let (address, cluster) = (config.address, cluster_tag("dc1"));
                let envelope = Envelope { from: config.id, to: id, address, cluster, body, knows, reads: knows };
                world.feed(to, Input::Packet(envelope.into()));
            }
        }
        Ok(())
    }
}

/// Returns a valid write for the agent on `host`, and a protocol below the floor for its sender.
fn old_agents_write(world: &World, host: usize) -> Option<(Body, Protocol)> {
    let term = world.agent(host)?.raft().status().term;
    let put = kv::Request::Put { key: OLD_AGENT_KEY.into(), value: Bytes::new(), flags: 0, mode: kv::PutMode::Set };
    let forward = Forward { id: CallId(2), origin: 1, term, run: 0, call: Call::new(put) };
    Some((Body::Forward(forward), Protocol::V13))
}

/// Returns invalid messages that the agent on `host` must reject.
fn nonsense(world: &World, host: usize) -> Vec<Body> {
    let Some(agent) = &world.hosts[host].agent else { return Vec::new() };
    let raft = |term, kind| Body::Raft(Message { term, kind });
    let (term, prev) = (agent.raft().status().term, agent.raft().log().last());
    let entry = Entry { index: prev.index.next(), term, payload: Payload::Command(Bytes::from_static(b"\xff\xff")) };
    let leave = Forward { id: CallId(1), origin: 1, term: Term(0), run: 0, call: Call::new(agent::Request::Leave) };
    vec![
        Body::Forward(leave),
        raft(Term(u64::MAX), MessageKind::Heartbeat { commit: Index(0), round: Round(1) }),
        raft(Term(u64::MAX - 1), MessageKind::HeartbeatReply { round: Round(1), hampered: true }),
        raft(term, MessageKind::Append { prev, entries: vec![entry], commit: prev.index.next() }),
    ]
}
