//! Unit tests for the collector. The tests act as the sending agents and as the coordinator.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::id::SessionId;

const INBOX_BYTES: usize = 4 << 20;

fn path(number: u128) -> JobPath {
    JobPath::new("_rexec", SessionId(Uuid::from_u128(number)))
}

fn address(agent: u64) -> (PeerId, SocketAddr) {
    (PeerId::numbered(agent), ([127, 0, 0, 1], 8000 + agent as u16).into())
}

fn source(inbox: u128, agent: u64, first: u32) -> OutputSource {
    OutputSource { inbox: Uuid::from_u128(inbox), node: format!("n{agent}"), run: RunId(3), first }
}

fn at(millis: u64) -> Instant {
    Instant::from_millis(millis)
}

/// Returns a collector with one open inbox. The inbox ID and the session ID are both 1.
fn opened() -> Collector {
    let mut collector = Collector::new(INBOX_BYTES);
    assert_eq!(collector.open(at(0), path(1), None, Uuid::from_u128(1)), Ok(Uuid::from_u128(1)));
    collector
}

fn piece(collector: &mut Collector, agent: u64, number: u32, bytes: usize) -> Vec<CollectorOutput> {
    let bytes = Bytes::from(vec![number as u8; bytes]);
    collector.handle_piece(address(agent), &source(1, agent, 0), number, &bytes);
    outputs(collector)
}

fn outputs(collector: &mut Collector) -> Vec<CollectorOutput> {
    std::iter::from_fn(|| collector.poll_output()).collect()
}

fn known(of: &[(u64, u32, u32)]) -> BTreeMap<String, Progress> {
    of.iter().map(|(agent, taken, have)| (format!("n{agent}"), Progress { taken: *taken, have: *have })).collect()
}

fn collect(
    collector: &mut Collector,
    ticket: u64,
    of: &[(u64, u32, u32)],
) -> Result<Option<Vec<(String, u32)>>, Error> {
    let found = collector.collect(&path(1), None, Ticket(ticket), known(of), at(30_000))?;
    Ok(found.map(numbers))
}

fn numbers(pieces: Vec<Piece>) -> Vec<(String, u32)> {
    pieces.into_iter().map(|piece| (piece.node, piece.number)).collect()
}

fn acks(outputs: &[CollectorOutput]) -> Vec<(bool, u32, u32, u32)> {
    let acks = outputs.iter().filter_map(|step| match step {
        CollectorOutput::Send { ack, .. } => Some((ack.open, ack.taken, ack.have, ack.room)),
        _ => None,
    });
    acks.collect()
}

fn drain_acks(collector: &mut Collector) -> Vec<(bool, u32, u32, u32)> {
    acks(&outputs(collector))
}

#[test]
fn unknown_source_is_rejected() {
    let mut collector = opened();
    collector.handle_acknowledgement_request(address(1), &source(2, 1, 0));
    assert_eq!(drain_acks(&mut collector), [(false, 0, 0, 0)]);
    // Neither another run on the same agent nor another agent can replace an admitted node.
    piece(&mut collector, 1, 0, 1);
    collector.handle_acknowledgement_request(address(1), &OutputSource { run: RunId(4), ..source(1, 1, 0) });
    assert_eq!(drain_acks(&mut collector), [(false, 0, 0, 0)]);
    collector.handle_piece(address(2), &source(1, 1, 0), 1, &Bytes::from_static(b"x"));
    assert_eq!(drain_acks(&mut collector), [(false, 0, 0, 0)]);
    assert_eq!(collect(&mut collector, 7, &[(1, 0, 1)]), Ok(None));
    collector.close(&path(1));
    let outputs = outputs(&mut collector);
    assert!(outputs.contains(&CollectorOutput::Refuse(Ticket(7))), "{outputs:?}");
    assert_eq!(acks(&outputs), [(false, 0, 0, 0)], "senders are notified as soon as the inbox closes");
    let to = outputs
        .iter()
        .find_map(|step| if let CollectorOutput::Send { address, .. } = step { Some(*address) } else { None });
    assert_eq!(to, Some(address(1).1), "the notice goes to the original sender");
    assert_eq!(collect(&mut collector, 8, &[]), Err(Error::NotCollected));
    assert_eq!(acks(&piece(&mut collector, 1, 1, 1)), [(false, 0, 0, 0)]);
}

#[test]
fn inbox_rejects_other_tokens() {
    let mut collector = opened();
    piece(&mut collector, 1, 0, 1);
    for other in [Some("other"), Some("")] {
        assert_eq!(collector.open(at(0), path(1), other, Uuid::from_u128(2)), Err(Error::PermissionDenied));
        let seen = collector.collect(&path(1), other, Ticket(1), BTreeMap::new(), at(0));
        assert_eq!(seen, Err(Error::PermissionDenied));
        assert_eq!(collector.end(&path(1), other), Err(Error::PermissionDenied));
        assert_eq!(collector.end(&path(2), other), Ok(()));
    }
    assert_eq!(collect(&mut collector, 2, &[]), Ok(Some(vec![("n1".to_owned(), 0)])));
    assert_eq!(collector.end(&path(1), None), Ok(()));
    assert_eq!(collector.holds().count(), 0);
}

#[test]
fn idle_inboxes_close_and_their_number_is_limited() {
    let mut collector = opened();
    assert_eq!(
        collector.open(at(1000), path(1), None, Uuid::from_u128(5)),
        Ok(Uuid::from_u128(1)),
        "reopening returns the existing inbox"
    );
    for number in 2..=MAX_INBOXES as u128 {
        assert!(collector.open(at(2000), path(number), None, Uuid::from_u128(number)).is_ok());
    }
    let one_more = collector.open(at(2000), path(0), None, Uuid::from_u128(0));
    assert!(matches!(one_more, Err(Error::Busy { what: Busy::Inboxes, .. })));
    let idle = at(1000) + IDLE_TIMEOUT;
    assert_eq!(collector.poll_timeout(), Some(idle));
    assert_eq!(collector.collect(&path(2), None, Ticket(1), BTreeMap::new(), at(30_000)), Ok(None));
    collector.handle_timeout(idle);
    assert_eq!(collect(&mut collector, 2, &[]), Err(Error::NotCollected));
    collector.handle_timeout(at(2000) + IDLE_TIMEOUT);
    assert_eq!(collector.holds().count(), 1);
    collector.handle_timeout(at(30_000) + IDLE_TIMEOUT);
    assert_eq!((collector.holds().count(), collector.poll_timeout()), (0, None));
    assert!(collector.by_id.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 256)))]

    /// The limits hold and the acknowledgements are consistent for any sequence of inputs.
    #[test]
    fn bounds_hold(operations in prop::collection::vec((0u64..6, 0u32..90, 0usize..40_000, 0u8..12), 1..400)) {
        let mut collector = opened();
        let mut done: BTreeMap<u64, (u32, u32)> = BTreeMap::new();
        for (agent, number, bytes, what) in operations {
            let emitted = match what {
                0 => {
                    let all: Vec<_> = done.iter().map(|(agent, (taken, have))| (*agent, *taken, *have)).collect();
                    let found = collect(&mut collector, 1, &all).unwrap().unwrap_or_default();
                    for (node, number) in found {
                        let (_, have) = done.entry(node[1..].parse().unwrap()).or_default();
                        prop_assert_eq!(number, *have, "chunks arrive in order without duplicates");
                        *have = number + 1;
                    }
                    outputs(&mut collector)
                }
                1 => {
                    if let Some((taken, have)) = done.get_mut(&agent) {
                        *taken = (*taken + 3).min(*have);
                    }
                    continue;
                }
                _ => piece(&mut collector, agent, number, bytes),
            };
            for step in emitted {
                match step {
                    CollectorOutput::Send { ack, .. } => {
                        prop_assert!(ack.open && ack.taken <= ack.have);
                        prop_assert!(ack.room as usize <= MAX_WINDOW);
                    }
                    CollectorOutput::Answer { pieces, .. } => for piece in pieces {
                        let (_, have) = done.entry(piece.node[1..].parse().unwrap()).or_default();
                        prop_assert_eq!(piece.number, *have);
                        *have = piece.number + 1;
                    }
                    CollectorOutput::Refuse(_) => prop_assert!(false, "the inbox closed unexpectedly"),
                }
            }
            let inbox = &collector.inboxes[&path(1)];
            let held: usize = inbox.nodes.values().flat_map(|node| node.pieces.values()).map(Bytes::len).sum();
            prop_assert_eq!((held, held), (inbox.bytes, inbox.nodes.values().map(|node| node.bytes).sum::<usize>()));
            prop_assert!(held <= INBOX_BYTES);
            for node in inbox.nodes.values() {
                prop_assert!((node.acknowledged..node.received).all(|number| node.pieces.contains_key(&number)));
                prop_assert!(!node.pieces.contains_key(&node.received) && node.pieces.keys().all(|number| *number >= node.acknowledged));
            }
        }
    }
}
