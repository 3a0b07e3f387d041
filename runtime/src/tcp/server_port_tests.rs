//! Tests two features of the server port over real connections: replies on inbound connections (return paths), and
//! reserved connection slots.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use lictor_core::api::{Call, Response, status};
use lictor_core::gossip::{Encryption, Key, Keyring};
use lictor_core::id::{CallId, PeerId, Term};
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::{Limits, Listening, Peers, Protection, ServerPort};
use crate::event::Event;
use crate::gossip::Pool;
use crate::tls::ClusterKeys;
use crate::tls::tests::{Authority, SERVER, agent};

/// The number of connection slots on a server's port. Two of them are reserved.
const SLOTS: usize = 32;

/// The connections of one agent.
struct Agent {
    address: SocketAddr,
    peers: Peers,
    /// The events from this agent's inbound connections.
    inbound: Receiver<Event>,
    /// The events from this agent's outbound connections.
    outbound: Receiver<Event>,
    _listening: Listening,
}

impl Agent {
    fn start(ip: [u8; 4], protection: Protection) -> Self {
        let listener = TcpListener::bind(SocketAddr::from((ip, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let ((accepted, inbound), (opened, outbound)) = (channel(), channel());
        let port = ServerPort::new(SLOTS, Arc::default);
        let limits = Limits { server_port: Some(port.clone()), ..Limits::new(SLOTS, Some(2 * SLOTS)) };
        let listening = Listening::start(listener, accepted, limits, protection.clone(), Pool::Lan).unwrap();
        let peers = Peers::new(Handle::current(), 4, protection).sharing(port).reporting_to(opened);
        Self { address, peers, inbound, outbound, _listening: listening }
    }

    fn plain() -> Self {
        Self::start([127, 0, 0, 1], Protection::unkeyed(None))
    }

    /// Sends a message that gives `address` as the sender's address.
    fn send_as(&mut self, address: SocketAddr, to: SocketAddr, body: Body) {
        let (from, receiver) = (PeerId::numbered(1), PeerId::numbered(2));
        let knows = Protocol::NEWEST;
        let cluster = lictor_core::wire::cluster_tag("dc1");
        self.peers.send(to, Envelope { from, to: receiver, address, cluster, body, knows, reads: knows });
        self.peers.flush();
    }

    fn send(&mut self, to: SocketAddr, body: Body) {
        self.send_as(self.address, to, body);
    }
}

/// Waits for the first event that `select` accepts.
async fn wait_for<T>(events: &Receiver<Event>, select: impl Fn(Event) -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = events.try_iter().find_map(&select) {
            return found;
        }
        assert!(start.elapsed() < Duration::from_secs(30), "the event did not arrive");
        sleep(Duration::from_millis(1)).await;
    }
}

async fn message(events: &Receiver<Event>) -> Body {
    wait_for(events, |event| match event {
        Event::Message(Input::Packet(packet), _) => Some(packet.into_envelope().body),
        _ => None,
    })
    .await
}

/// Sends a request from `client` and waits for it to arrive. Then sends a reply from `server`.
async fn ask(client: &mut Agent, server: &mut Agent) {
    client.send_as(client.address, server.address, Body::LeaderQuery);
    assert_eq!(message(&server.inbound).await, Body::LeaderQuery);
    server.send(client.address, Body::LeaderReply(None));
}

fn keyed(verify_outgoing: bool) -> Protection {
    let keyring = Keyring::new([Key::new(&[1; 16]).unwrap()]).unwrap();
    let encryption = Encryption { keyring, verify_incoming: false, verify_outgoing };
    Protection { keys: ClusterKeys::new(Some(encryption)).unwrap(), ..Protection::unkeyed(None) }
}

#[tokio::test]
async fn reply_uses_the_connection_of_the_request() {
    let authority = Authority::new();
    let certified = |name| Protection::unkeyed(Some(agent(&authority.sign(name, 4000), true)));
    for (client, server) in [
        (Protection::unkeyed(None), Protection::unkeyed(None)),
        (keyed(true), keyed(true)),
        (certified("client.dc1.consul"), certified(SERVER)),
    ] {
        let (mut client, mut server) = (Agent::start([127, 0, 0, 1], client), Agent::start([127, 0, 0, 1], server));
        ask(&mut client, &mut server).await;
        assert_eq!(message(&client.outbound).await, Body::LeaderReply(None));
    }
}

#[tokio::test]
async fn server_connects_to_agents_whose_connection_is_no_return_path() {
    // Its connections come from 127.0.0.1.
    let translated = (Agent::start([127, 0, 0, 2], Protection::unkeyed(None)), Agent::plain());
    let unencrypted = (Agent::start([127, 0, 0, 1], keyed(false)), Agent::start([127, 0, 0, 1], keyed(true)));
    for (mut client, mut server) in [translated, unencrypted] {
        ask(&mut client, &mut server).await;
        assert_eq!(message(&client.inbound).await, Body::LeaderReply(None));
    }
}

#[tokio::test]
async fn agent_that_names_the_address_of_another_gets_no_replies() {
    let (mut client, mut other, mut server) = (Agent::plain(), Agent::plain(), Agent::plain());
    other.send_as(client.address, server.address, Body::LeaderQuery);
    message(&server.inbound).await;
    ask(&mut client, &mut server).await;
    assert_eq!(message(&client.inbound).await, Body::LeaderReply(None));
    assert!(other.outbound.try_recv().is_err());
}

#[tokio::test]
async fn reply_to_a_call_uses_only_a_connection_of_the_calling_run() {
    let (victim, mut other, mut server) = (Agent::plain(), Agent::plain(), Agent::plain());
    let reply =
        |origin| Body::ForwardReply { id: CallId(1), origin, outcome: ForwardOutcome::Reply(Ok(Response::Done(true))) };
    // The victim has no connection, so the other agent is the only one that claims its address.
    let call = Forward { id: CallId(1), origin: 7, term: Term(1), run: 0, call: Call::new(status::Request::Leader) };
    other.send_as(victim.address, server.address, Body::Forward(call));
    message(&server.inbound).await;
    server.send(victim.address, reply(8));
    assert_eq!(message(&victim.inbound).await, reply(8));
    server.send(victim.address, reply(7));
    assert_eq!(message(&other.outbound).await, reply(7));
}

#[tokio::test]
async fn servers_get_through_a_port_that_client_agents_have_filled() {
    let (mut server, mut other_server, mut late) = (Agent::plain(), Agent::plain(), Agent::plain());
    let mut clients: Vec<Agent> = (0..SLOTS - 2).map(|_| Agent::plain()).collect();
    for client in &mut clients {
        ask(client, &mut server).await;
        message(&client.outbound).await;
    }
    late.send(server.address, Body::LeaderQuery);
    wait_for(&late.outbound, |event| matches!(event, Event::Input(Input::Disconnected { .. })).then_some(())).await;
    other_server.send(server.address, Body::Announce);
    assert_eq!(message(&server.inbound).await, Body::Announce);

    // Replies to addresses without a return path use up the outbound connections too.
    let unconnected = [(); 4].map(|()| Agent::plain());
    for client in &unconnected {
        server.send(client.address, Body::LeaderReply(None));
    }
    server.send(other_server.address, Body::Announce);
    assert_eq!(message(&other_server.inbound).await, Body::Announce);
}
