//! A fault in which a host that the agents have no reason to trust acts as a server.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::{Call, kv};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::gossip::member::Profile;
use lictor_core::gossip::message::Message as Gossip;
use lictor_core::gossip::packet::{self, Packer};
use lictor_core::id::{CallId, Incarnation, Index, PeerId, Round, Term};
use lictor_core::io::{Input, Packet};
use lictor_core::raft::{Message, MessageKind};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward};
use lictor_core::wire::cluster_tag;

use super::{Common, Fault, Frame, ScheduledFault, Severity, fault, of_kind};
use crate::world::kernel::{CheckOutcome, World, log_fault};

/// The outsider's node name, and the key that it writes.
pub(crate) const OUTSIDER: &str = "trust-outsider";

/// The outsider's node ID.
pub(crate) const OUTSIDER_ID: PeerId = PeerId::numbered(u64::MAX - 1);

fault! {
    /// A host without any secret announces itself as a server to each agent, sends it a raft message, and forwards a
    /// write. The host has a public address, or a private one outside the agent's list of networks. Towards a lone server
    /// under default deny, it has any private address, and forwards no write.
    Outsider("outsider", "outsider", Nothing, Scenario) {}
}

impl Outsider {
    const fn draw(_: &mut Rng, _: Frame, _: Common) -> Self {
        Self {}
    }
}

/// Adds an outsider to some full schedules.
pub(crate) fn add(rng: &mut Rng, fault_ms: u64, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) == Severity::Full && rng.one_in(2) {
        faults.push(ScheduledFault::new(rng.below(fault_ms), Outsider {}));
        faults.sort_by_key(|fault| fault.at_ms);
    }
}

impl Fault for Outsider {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        log_fault!(world, [], 0, "a host outside the cluster acts as a server");
        for host in 0..world.host_count() {
            inputs(world, host).into_iter().flatten().for_each(|input| world.feed(host, input));
        }
        Ok(())
    }
}

/// Returns the outsider's messages to the agent on `host`, or `None` if none would reach that agent.
fn inputs(world: &World, host: usize) -> Option<Vec<Input>> {
    let agent = world.agent(host)?;
    let config = &world.hosts[host].config;
    let is_listed = !config.networks.lan.is_empty();
    if !is_listed && agent.gossip().encryption().is_some() {
        // The driver refuses a connection without the key.
        return None;
    }
    let is_lone = !is_listed && config.server && config.acl.is_on() && config.acl.by_default == DefaultPolicy::Deny;
    let address = SocketAddr::from((if is_listed || is_lone { [192, 168, 0, 9] } else { [192, 0, 2, 9] }, 8300));

    let identity =
        Config { datacenter: config.datacenter.clone(), ..Config::new(OUTSIDER_ID, OUTSIDER, address) }.identity();
    let profile = Profile { address: identity.address, tags: Arc::new(identity.tags) };
    let mut packer = Packer::new(cluster_tag(&config.gossip.options.pool), packet::MAX_STREAM_BYTES);
    packer.push(&packet::encode(&Gossip::Alive { name: OUTSIDER.into(), incarnation: Incarnation(1), profile }));

    let term = agent.raft().status().term;
    let heartbeat =
        Message { term: Term(term.0 + 1), kind: MessageKind::Heartbeat { commit: Index(0), round: Round(1) } };
    let put = kv::Request::Put { key: OUTSIDER.into(), value: Bytes::new(), flags: 0, mode: kv::PutMode::Set };
    let write = Forward { id: CallId(1), origin: 1, term, run: 0, call: Call::new(put) };
    let packet = |body| {
        let cluster = cluster_tag(&config.datacenter);
        let knows = config.protocol;
        let envelope = Envelope { from: OUTSIDER_ID, to: config.id, address, cluster, body, knows, reads: knows };
        Input::Packet(Packet::from(envelope).received_from(address.ip()))
    };

    let mut inputs =
        vec![Input::Datagram { from: identity.address, bytes: packer.finish() }, packet(Body::Raft(heartbeat))];
    inputs.extend((!is_lone).then(|| packet(Body::Forward(write))));
    Some(inputs)
}
