//! Tests of how the runner sends output over the direct stream.

use super::*;

/// Returns a harness whose job switches to the direct stream after `direct_after` bytes.
fn collected(direct_after: u64) -> Harness {
    let inbox =
        Inbox { id: uuid::Uuid::from_u128(4), peer: PeerId::numbered(9), address: ([127, 0, 0, 9], 8300).into() };
    let harness = Harness::new(config::Exec { direct_after, ..enabled() });
    Harness { inbox: Some(inbox), ..harness }.run(SECOND * 2)
}

impl Harness {
    /// Drains the sent chunks and returns their sequence numbers and sizes.
    fn take_sent(&mut self) -> Vec<(u32, usize)> {
        let pieces = std::mem::take(&mut self.sent).into_iter().map(|message| match message {
            rpc::ExecMessage::Piece { number, bytes, source } => {
                assert_eq!((source.inbox, &*source.node, source.run), (self.inbox.unwrap().id, NODE, RunId(1)));
                (number, bytes.len())
            }
            other => panic!("{other:?}"),
        });
        pieces.collect()
    }

    fn taken(&mut self, taken: u32, have: u32, open: bool) {
        let (inbox, run, room) = (self.inbox.unwrap().id, RunId(1), 1 << 20);
        self.runner.handle_acknowledgement(self.now, &rpc::OutputAck { inbox, run, open, taken, have, room });
        self.drain();
    }
}

#[test]
fn uncollected_output_falls_back_to_the_store() {
    for silent in [true, false] {
        let mut harness = collected(0);
        harness.write(&[b'a'; 40_000]);
        assert_eq!(harness.take_sent(), [(0, 32 << 10)]);
        match silent {
            true => {
                harness.pass(SECOND * 2 - Duration::from_millis(1));
                let again = harness.take_sent();
                assert!(!again.is_empty() && again.iter().all(|piece| *piece == (0, 32 << 10)), "{again:?}");
                assert_eq!(harness.request(RequestKind::Work), None);
                harness.pass(Duration::from_millis(1));
                harness.sent.clear();
            }
            false => harness.taken(0, 0, false),
        }
        let (key, value) = harness.accept();
        assert_eq!(
            (&*key, value.len()),
            ("n1/out/00000", 32 << 10),
            "a chunk keeps its number and size in the KV store"
        );
        let (key, value) = harness.accept();
        assert_eq!((&*key, value.len()), ("n1/out/00001", 4096));
        // The fallback is permanent, even if the collector responds again.
        harness.taken(1, 1, true);
        harness.exit(Some(1));
        let (key, value) = harness.accept();
        assert_eq!((&*key, value.len()), ("n1/out/00002", 40_000 - (32 << 10) - 4096));
        assert_eq!(harness.take_sent(), []);
        assert_eq!(harness.accept(), ("n1/exit".to_owned(), "1".into()));
    }
}
