//! Tests of events that are also sent directly.

use std::net::SocketAddr;

use lictor_base::{rng::Rng, time::Instant};
use lictor_gossip::{Event, Gossip, Identity, Options, Tags, Transmit, UserEvent};

#[test]
fn direct_event_needs_no_datagram_and_is_delivered_once() {
    let now = Instant::ZERO;
    let addresses = [7001, 7002].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let [mut sender, mut receiver] = addresses.map(|address| {
        let identity = Identity { name: format!("n{}", address.port()), address, tags: Tags::new() };
        Gossip::new(Options::default(), identity, Rng::seeded(1), now).unwrap()
    });

    let event = UserEvent { id: Rng::seeded(2).uuid(), name: "deploy".to_owned(), payload: "1.2.3".into() };
    sender.fire_to(now, event, &addresses).unwrap();
    let Some(Transmit::Stream { to, bytes }) = sender.poll_transmit() else { panic!("no stream was sent") };
    assert_eq!(to, addresses[1]);

    receiver.handle_stream(now, addresses[0], &bytes);
    receiver.handle_stream(now, addresses[0], &bytes);
    let events = std::iter::from_fn(|| receiver.poll_event());
    assert_eq!(events.filter(|event| matches!(event, Event::UserEvent(_))).count(), 1);
}
