//! An example in which five in-memory members form a pool. One of them fails, and the others detect the failure. Run it
//! with `cargo run -p lictor-gossip --example pool`. The output is the same every time, because all randomness is
//! seeded.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use lictor_base::rng::Rng;
use lictor_base::time::{Duration, Instant};
use lictor_gossip::{BadIdentity, Event, Gossip, Identity, Options, Tags, Transmit};

type Pool = BTreeMap<SocketAddr, Gossip>;

/// Delivers all packets, and prints the events. Packets to a dead member are lost.
fn deliver(pool: &mut Pool, now: Instant) {
    while let Some((from, packet)) = pool.iter_mut().find_map(|(at, member)| Some((*at, member.poll_transmit()?))) {
        let (Transmit::Datagram { to, .. } | Transmit::Stream { to, .. }) = &packet;
        match (pool.get_mut(to), &packet) {
            (Some(member), Transmit::Datagram { bytes, .. }) => member.handle_datagram(now, from, bytes),
            (Some(member), Transmit::Stream { bytes, .. }) => member.handle_stream(now, from, bytes),
            (None, Transmit::Datagram { .. }) => {}
            (None, Transmit::Stream { to, .. }) => {
                let sender = pool.get_mut(&from).expect("the sender is alive");
                sender.handle_unreachable(now, *to, "connection refused");
            }
        }
    }
    for member in pool.values_mut() {
        while let Some(event) = member.poll_event() {
            let name = member.name();
            match event {
                Event::Joined(other) => println!("{now} {name}: {} joined", other.name),
                Event::Suspected { name: other, from } => println!("{now} {name}: {other} is suspected by {from}"),
                Event::Failed(other) => println!("{now} {name}: {} failed", other.name),
                _ => {}
            }
        }
    }
}

/// Runs the pool for `time`, advancing the clock from one timeout to the next. Returns the end time.
fn run(pool: &mut Pool, from: Instant, time: Duration) -> Instant {
    let end = from + time;
    while let Some(now) = pool.values().filter_map(Gossip::poll_timeout).min().filter(|now| *now <= end) {
        pool.values_mut().for_each(|member| member.handle_timeout(now));
        deliver(pool, now);
    }
    end
}

fn main() -> Result<(), BadIdentity> {
    let address = |n: u8| SocketAddr::from(([10, 0, 0, n], 8301));
    let mut pool = Pool::new();
    for n in 1..=5 {
        let identity = Identity { name: format!("n{n}"), address: address(n), tags: Tags::new() };
        let mut member = Gossip::new(Options::default(), identity, Rng::seeded(n.into()), Instant::ZERO)?;
        member.join(Instant::ZERO, [address(1)]);
        pool.insert(address(n), member);
    }
    deliver(&mut pool, Instant::ZERO);
    let now = run(&mut pool, Instant::ZERO, Duration::from_secs(10));

    println!("{now} n3 dies");
    pool.remove(&address(3));
    let now = run(&mut pool, now, Duration::from_secs(40));

    let alive = pool.values().map(|member| format!("{} sees {} live members", member.name(), member.live()));
    println!("{now} {}", alive.collect::<Vec<_>>().join(", "));
    Ok(())
}
