//! Tests the transfer of chunks, and the order in which replies get their turns.

use std::sync::Arc;

use super::budget::WINDOW;
use super::*;
use crate::agent::calls::Caller;
use crate::api::{Read, ReadMeta, Reply, Response, kv};
use crate::id::{CallId, Index, PeerId};
use crate::peers::packet::Notes;
use crate::peers::{layout, reply_size};
use crate::protocol::Protocol;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

const NOW: Instant = Instant::ZERO;

fn caller(agent: u64, call: u64) -> Caller {
    let address = ([127, 0, 0, 1], 8300).into();
    let peer = PeerId::numbered(agent);
    Caller::Peer { peer, address, origin: 1, id: CallId(call), remote: false, knows: Protocol::NEWEST }
}

fn listing(sizes: &[usize]) -> Response {
    let entry = |size: &usize| kv::Entry {
        key: "k".into(),
        value: vec![size.to_le_bytes()[0]; *size].into(),
        flags: 0,
        create_index: Index(1),
        modify_index: Index(1),
        lock_index: 0,
        session: None,
    };
    Response::KvEntries(Read { meta: ReadMeta::default(), value: sizes.iter().map(entry).map(Arc::new).collect() })
}

fn with_memory(mib: u64) -> Uploads {
    let mut uploads = Uploads::default();
    uploads.set_budget(Budget::new(Some(mib << 20)));
    uploads
}

fn add(uploads: &mut Uploads, to: Caller, reply: &Reply) {
    let size = reply_size::estimate(reply);
    let notes = Notes::default();
    let about = NewUpload { to, transfer: 1, notes, size, chunk_bytes: CHUNK_BYTES, delivery: Delivery::Inline };
    uploads.add(NOW, about, reply.clone());
}

fn turns(uploads: &mut Uploads, now: Instant) -> Vec<Caller> {
    std::iter::from_fn(|| uploads.next_turn(now)).map(|(about, _)| about.to).collect()
}

#[test]
fn only_lost_chunks_are_sent_again() {
    let reply = Ok(listing(&[0, 1_023, 1_024, 100_001, 7, 16_384].repeat(40)));
    let expected = layout::encode_reply(&reply);
    for seed in 0..10 {
        let mut rng = Rng::seeded(seed);
        let mut uploads = Uploads::default();
        add(&mut uploads, caller(1, 1), &reply);
        let mut flying = uploads.start(NOW, caller(1, 1), layout::encode_rope(&reply, 0));
        let mut download = Download::new(&flying[0].0, None, NOW);
        download.resume(NOW);

        let mut arrivals = 0;
        let bytes = loop {
            assert!(flying.len() <= WINDOW as usize);
            let wanted = match flying.pop() {
                None => download.lost(NOW, NOW),
                Some(_) if rng.one_in(5) => continue,
                Some((chunk, _)) => {
                    arrivals += 1;
                    match download.insert(NOW, &chunk) {
                        Some(bytes) => break bytes,
                        None => download.pull(NOW, seed % 2 == 0),
                    }
                }
            };
            flying.extend(uploads.pull(NOW, caller(1, 1), &wanted));
        };
        assert!(bytes == expected && arrivals == expected.len().div_ceil(CHUNK_BYTES), "seed {seed}");
    }
}

#[test]
fn all_encodings_share_one_value() {
    let reply = Ok(listing(&[500 << 10]));
    let [one, other] = [(); 2].map(|()| layout::encode_rope(&reply, 0).slice(CHUNK_BYTES..2 * CHUNK_BYTES));
    assert_eq!(one.as_ptr(), other.as_ptr());
}

#[test]
fn oversized_replies_take_turns_and_smaller_ones_overtake_them() {
    let mut uploads = with_memory(32);
    let oversized = Ok(listing(&vec![1_000; 2_000]));
    for to in [caller(1, 1), caller(1, 2), caller(2, 1)] {
        add(&mut uploads, to, &oversized);
    }
    assert_eq!(turns(&mut uploads, NOW), [caller(1, 1)]);

    add(&mut uploads, caller(1, 3), &Ok(listing(&[100_000])));
    add(&mut uploads, caller(3, 1), &Ok(listing(&[500_000; 4])));
    assert_eq!(turns(&mut uploads, NOW), [caller(1, 3), caller(3, 1)]);

    uploads.remove(caller(1, 1));
    assert_eq!(turns(&mut uploads, NOW), [caller(2, 1)]);
}

#[test]
fn slow_receivers_delay_others_only_for_one_burst() {
    let mut uploads = Uploads::default();
    let reply = Ok(listing(&[500 << 10]));
    (1..=60).for_each(|agent| add(&mut uploads, caller(agent, 1), &reply));
    assert_eq!(turns(&mut uploads, NOW).len(), 16);

    uploads.remove(caller(1, 1));
    assert_eq!(turns(&mut uploads, NOW), [caller(17, 1)]);

    let later = NOW + Duration::from_millis(100);
    assert_eq!(uploads.poll_timeout(), Some(later));
    assert_eq!(turns(&mut uploads, later).len(), 16);

    uploads.expire(NOW + STALL_TIMEOUT);
    uploads.check_receivers(NOW + STALL_TIMEOUT);
    assert_eq!((uploads.len(), uploads.poll_timeout()), (0, None));
}

#[test]
fn relayed_replies_overflow_for_the_heaviest_receiver() {
    let mut uploads = with_memory(16);
    let reply = Ok(listing(&[400 << 10]));
    let overflows = [caller(1, 1), caller(1, 2), caller(1, 3), caller(2, 1)].map(|to| {
        uploads.relayed.insert(to);
        add(&mut uploads, to, &reply);
        uploads.overflows(to)
    });
    assert_eq!(overflows, [false, false, true, false]);
}

/// Runs `count` checks of the receivers, before each of which the agents in `alive` show a sign of life. Returns the turns.
fn run_checks(uploads: &mut Uploads, count: usize, alive: &[u64]) -> Vec<Caller> {
    let mut started = Vec::new();
    for _ in 0..count {
        let now = uploads.poll_timeout().expect("a check is scheduled");
        alive.iter().for_each(|agent| uploads.note_sign_of_life(caller(*agent, 1)));
        uploads.check_receivers(now);
        started.extend(turns(uploads, now));
    }
    started
}

#[test]
fn any_number_of_silent_receivers_yields_within_a_second_but_a_slow_one_does_not() {
    for (alive, expected) in [(vec![99], vec![caller(99, 1)]), (vec![1, 99], Vec::new())] {
        let mut uploads = with_memory(32);
        let oversized = Ok(listing(&vec![1_000; 2_000]));
        (1..=99).for_each(|agent| add(&mut uploads, caller(agent, 1), &oversized));
        assert_eq!(turns(&mut uploads, NOW), [caller(1, 1)]);

        assert_eq!(run_checks(&mut uploads, 4, &alive), []);
        assert_eq!(run_checks(&mut uploads, 1, &alive), expected);
        assert_eq!(uploads.len(), alive.len());
    }
}

#[test]
fn silent_receiver_keeps_a_read_that_delays_nobody() {
    let mut uploads = with_memory(32);
    add(&mut uploads, caller(1, 1), &Ok(listing(&vec![1_000; 2_000])));
    assert_eq!(turns(&mut uploads, NOW), [caller(1, 1)]);
    run_checks(&mut uploads, 20, &[]);
    assert_eq!(uploads.len(), 1);
}
