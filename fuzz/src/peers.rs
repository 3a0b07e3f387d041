//! Fuzz targets for input from other agents: gossip packets and RPC messages.

use std::net::SocketAddr;

use bytes::Bytes;
use lictor_core::gossip::packet::{HEADER_BYTES, Packer};
use lictor_core::gossip::user_event::UserEvent;
use lictor_core::gossip::{Encryption, Gossip, Identity, Key, Keyring, Options, Tags, Transmit};
use lictor_core::id::RunId;
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, ExecMessage, OutputSource};
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;
use uuid::Uuid;

use crate::owner::{Owner, server};
use crate::{joined, parts};

fn member(number: u8) -> Gossip {
    let address = SocketAddr::from(([10, 0, 0, number], 8301));
    let identity = Identity { name: format!("n{number}"), address, tags: Tags::new() };
    Gossip::new(Options::default(), identity, Rng::seeded(number.into()), Instant::ZERO).expect("a good identity")
}

/// Fuzzes the handling of gossip packets. Splits the input into packets, and delivers them alternately as datagrams and
/// over streams. Each packet goes to two members: one with an encryption key, and one without.
pub(crate) fn gossip(input: &[u8]) {
    let (mut plain, mut sealed) = (member(1), member(2));
    let keyring = Keyring::new([Key::new(&[7; 16]).expect("a key")]).expect("a keyring");
    let encryption = Encryption { keyring, verify_incoming: false, verify_outgoing: true };
    sealed.encrypt(encryption, [0; 32]);
    let from = SocketAddr::from(([10, 0, 0, 3], 8301));
    let mut now = Instant::ZERO;
    for (number, part) in parts(input).into_iter().enumerate() {
        let mut packer = Packer::new(Options::default().pool_tag(), usize::MAX);
        packer.push(part);
        let packet = packer.finish();
        now = now + Duration::from_millis(100);
        for member in [&mut plain, &mut sealed] {
            if number % 2 == 0 {
                member.handle_datagram(now, from, &packet);
            } else {
                member.handle_stream(now, from, &packet);
            }
            member.handle_datagram(now, from, part);
            member.handle_timeout(now);
            while member.poll_transmit().is_some() {}
            while member.poll_event().is_some() {}
            member.assert_invariants();
        }
    }
}

/// Returns the packets that three members exchange while they join, fire an event and leave.
pub(crate) fn gossip_seeds() -> Vec<Vec<u8>> {
    let mut members = [member(1), member(2), member(3)];
    members[1].join(Instant::ZERO, [SocketAddr::from(([10, 0, 0, 1], 8301))]);
    members[2].join(Instant::ZERO, [SocketAddr::from(([10, 0, 0, 1], 8301))]);
    let mut seeds = Vec::new();
    for second in 0..20 {
        let now = Instant::ZERO + Duration::from_secs(second);
        if second == 5 {
            let event = UserEvent { id: Uuid::nil(), name: "deploy".into(), payload: Bytes::from_static(b"7") };
            members[0].fire(now, event).expect("a small event");
        }
        if second == 15 {
            members[2].leave(now);
        }
        members.iter_mut().for_each(|member| member.handle_timeout(now));
        while let Some((from, sent)) = members.iter_mut().zip(1..).find_map(|(m, n)| Some((n, m.poll_transmit()?))) {
            let from = SocketAddr::from(([10, 0, 0, from], 8301));
            let (to, bytes, is_stream) = match sent {
                Transmit::Datagram { to, bytes } => (to, bytes, false),
                Transmit::Stream { to, bytes } => (to, bytes, true),
            };
            let to = members.iter_mut().zip(1..).find(|(_, n)| to.ip() == std::net::IpAddr::from([10, 0, 0, *n]));
            if let Some((to, _)) = to {
                if is_stream {
                    to.handle_stream(now, from, &bytes);
                } else {
                    to.handle_datagram(now, from, &bytes);
                }
            }
            let messages = &bytes[HEADER_BYTES..];
            seeds.push(if is_stream { joined([&[][..], messages]) } else { joined([messages]) });
        }
    }
    seeds.truncate(60);
    seeds
}

/// Splits the input into parts, and wraps each part in a valid message frame. Delivers the frames to one server of a
/// three-server cluster.
pub(crate) fn messages(input: &[u8]) {
    let mut owner = Owner::new(3);
    for part in parts(input) {
        let mut frame = wire::gossip_frame(part).to_vec();
        // Set the frame type to envelope.
        frame[6] = 0;
        let (header, body) = frame.split_first_chunk().expect("a frame has a header");
        assert_eq!(wire::body_length(header), Ok(part.len()));
        if let Ok(wire::Content::Packet(packet)) = wire::decode_content(header, body) {
            owner.handle(packet);
        }
        // Also read the part as a packet of protocol 11.
        let mut header = *header;
        header[4] = 11;
        header[6] = 2;
        if let Ok(wire::Content::Packet(packet)) = wire::decode_content(&header, body) {
            owner.handle(packet);
        }
        // Most random envelopes are misaddressed, so also accept a bare body and wrap it in a valid envelope.
        if let Ok(body) = wire::decode::<Body>(part) {
            owner.handle(Input::Packet(envelope(body).into()));
        }
        owner.wait();
    }
    (0..10).for_each(|_| owner.wait());
}

fn envelope(body: Body) -> Envelope {
    let ((from, address), (to, _)) = (server(2), server(1));
    Envelope {
        from,
        to,
        address,
        cluster: wire::cluster_tag("dc1"),
        body,
        knows: Protocol::NEWEST,
        reads: Protocol::NEWEST,
    }
}

/// Returns sample messages. They include the messages that a server sends while it campaigns in a three-server cluster.
pub(crate) fn message_seeds() -> Vec<Vec<u8>> {
    let mut owner = Owner::new(3);
    (0..60).for_each(|_| owner.wait());
    let mut bodies = std::mem::take(&mut owner.sent);
    bodies.truncate(20);
    let source = OutputSource { inbox: Uuid::nil(), node: "n2".into(), run: RunId(1), first: 1 };
    let (id, address) = server(3);
    bodies.extend([
        Body::Announce,
        Body::Moved { id, address },
        Body::LeaderQuery,
        Body::LeaderReply(None),
        Body::Exec(ExecMessage::AckRequest(source.clone())),
        Body::Exec(ExecMessage::Piece { source, number: 1, bytes: Bytes::from_static(b"out") }),
    ]);
    let envelope = wire::encode(&envelope(Body::Announce));
    bodies.iter().map(|body| joined([wire::encode(body)])).chain([joined([envelope])]).collect()
}
