//! Tests connections between agents with various combinations of certificates and gossip keys.

use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use lictor_core::gossip::{Encryption, Key, Keyring};
use lictor_core::id::PeerId;
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::rpc::{Body, Envelope};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::{Limits, Listening, Peers, Protection};
use crate::event::Event;
use crate::gossip::Pool;
use crate::tls::tests::{Authority, SERVER, agent};
use crate::tls::{ClusterKeys, PeerTls};

const TIMEOUT: Duration = Duration::from_secs(30);

const CONNECTIONS: usize = 100;

fn listen(protection: &Protection) -> (Listening, SocketAddr, Receiver<Event>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (events, inbox) = channel();
    let limits = Limits::new(CONNECTIONS, None);
    (Listening::start(listener, events, limits, protection.clone(), Pool::Lan).unwrap(), address, inbox)
}

fn envelope(body: Body) -> Envelope {
    let (from, to) = (PeerId::numbered(1), PeerId::numbered(2));
    Envelope {
        from,
        to,
        address: SocketAddr::from(([127, 0, 0, 1], 1)),
        cluster: lictor_core::wire::cluster_tag("dc1"),
        body,
        knows: Protocol::NEWEST,
        reads: Protocol::NEWEST,
    }
}

/// Sends a server-only message and then an unrestricted message, and returns those that arrive. The second message is
/// resent until it arrives, because the receiver closes the connection if it refuses the first.
async fn received(from: &PeerTls, to: &PeerTls) -> Vec<Body> {
    let protection = |tls: &PeerTls| Protection::unkeyed(Some(tls.clone()));
    let (listening, address, inbox) = listen(&protection(to));
    let mut peers = Peers::new(Handle::current(), CONNECTIONS, protection(from));
    peers.send(address, envelope(Body::Announce));
    peers.flush();
    let start = Instant::now();
    let mut bodies = Vec::new();
    while !bodies.contains(&Body::LeaderQuery) {
        assert!(start.elapsed() < TIMEOUT, "only {bodies:?} arrived");
        peers.send(address, envelope(Body::LeaderQuery));
        peers.flush();
        sleep(Duration::from_millis(5)).await;
        bodies.extend(inbox.try_iter().filter_map(|event| match event {
            Event::Message(Input::Packet(packet), _) => Some(packet.into_envelope().body),
            _ => None,
        }));
    }
    drop(peers);
    listening.stop().await;
    bodies.dedup();
    bodies
}

#[tokio::test]
async fn client_certificate_cannot_send_server_messages() {
    let authority = Authority::new();
    let server = agent(&authority.sign(SERVER, 4000), true);
    let client = agent(&authority.sign("client.dc1.consul", 4000), true);
    assert_eq!(received(&server, &server).await, [Body::Announce, Body::LeaderQuery]);
    assert_eq!(received(&client, &server).await, [Body::LeaderQuery]);
    // Without `verify_incoming`, any peer may send any message, even without a certificate.
    let open = agent(&authority.sign(SERVER, 4000), false);
    assert_eq!(received(&client, &open).await, [Body::Announce, Body::LeaderQuery]);
}

fn key(n: u8) -> Key {
    Key::new(&[n; 16]).unwrap()
}

fn keyed(keys: &[u8], verifies: bool) -> Protection {
    let keyring = Keyring::new(keys.iter().map(|n| key(*n))).unwrap();
    let encryption = Encryption { keyring, verify_incoming: verifies, verify_outgoing: true };
    Protection { keys: ClusterKeys::new(Some(encryption)).unwrap(), ..Protection::unkeyed(None) }
}

/// Sends up to `tries` messages and returns whether any of them arrived.
async fn reaches(peers: &mut Peers, address: SocketAddr, inbox: &Receiver<Event>, tries: usize) -> bool {
    while inbox.try_recv().is_ok() {}
    for _ in 0..tries {
        peers.send(address, envelope(Body::LeaderQuery));
        peers.flush();
        sleep(Duration::from_millis(10)).await;
        if inbox.try_iter().any(|event| matches!(event, Event::Message(Input::Packet(_), _))) {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn only_peers_with_a_gossip_key_are_accepted() {
    let receiver = keyed(&[1, 2], true);
    let (listening, address, inbox) = listen(&receiver);
    for (sender, is_member) in [
        (keyed(&[1], true), true),
        (keyed(&[2], false), true),
        (keyed(&[3, 1], true), true),
        (keyed(&[3], true), false),
        (Protection::unkeyed(None), false),
    ] {
        let mut peers = Peers::new(Handle::current(), CONNECTIONS, sender);
        let tries = if is_member { 3_000 } else { 20 };
        assert_eq!(reaches(&mut peers, address, &inbox, tries).await, is_member);
    }
    listening.stop().await;
}

#[tokio::test]
async fn connections_switch_to_the_new_primary_key() {
    let (receiver, sender) = (keyed(&[1, 2], true), keyed(&[1, 2], true));
    let (listening, address, inbox) = listen(&receiver);
    let mut peers = Peers::new(Handle::current(), CONNECTIONS, sender);
    assert!(reaches(&mut peers, address, &inbox, 3_000).await);
    let second = |keys: [u8; 1]| Encryption {
        keyring: Keyring::new(keys.map(key)).unwrap(),
        verify_incoming: true,
        verify_outgoing: true,
    };
    // The sender switches to the second key before the receiver removes the first, so no message is lost.
    peers.authenticate(second([2]));
    receiver.keys.replace(second([2]));
    peers.send(address, envelope(Body::Announce));
    peers.flush();
    let start = Instant::now();
    while !inbox.try_iter().any(
        |event| matches!(event, Event::Message(Input::Packet(packet), _) if packet.envelope().body == Body::Announce),
    ) {
        assert!(start.elapsed() < TIMEOUT, "the message is lost");
        sleep(Duration::from_millis(5)).await;
    }
    // Removing a key closes the connections that were authenticated with it.
    receiver.keys.replace(second([3]));
    assert!(!reaches(&mut peers, address, &inbox, 20).await);
    listening.stop().await;
}

#[test]
fn gossip_key_proof_is_valid_for_only_one_connection() {
    let (server, secret) = (keyed(&[1, 2], true).keys, [7; 32]);
    let proofs = |keys: &[u8]| keyed(keys, true).keys.proofs(&secret);
    assert!(server.accepts_proofs(&secret, &proofs(&[3, 2])));
    assert!(!server.accepts_proofs(&[8; 32], &proofs(&[1])));
    assert!(!server.accepts_proofs(&secret, &proofs(&[3])) && !server.accepts_proofs(&secret, &[]));
    assert!(Protection::unkeyed(None).keys.accepts_proofs(&secret, &[]));
}
