//! Tests the linearizability checker with histories that are known to be valid or invalid.

use std::sync::Arc;

use lictor_core::api::kv::Entry;
use lictor_core::api::{Read, ReadMeta, ReadOptions};

use super::*;
use crate::world::kernel::history::value_of;

const KEY: Bytes = Bytes::from_static(b"k");

/// A history under construction. Operations are numbered as they are added; times are in milliseconds.
#[derive(Default)]
struct History(Vec<Op>);

impl History {
    fn add(&mut self, request: Request, from: u64, end: Option<(u64, Outcome)>) -> OpId {
        let end = end.map(|(at, outcome)| (Instant::from_millis(at), outcome));
        let invoked = Instant::from_millis(from);
        self.0.push(Op { client: 0, host: 0, generation: 1, request, invoked, fed: None, floor: Index(0), end });
        self.0.len() - 1
    }

    fn put(&mut self, mode: PutMode, from: u64, end: Option<(u64, bool)>) -> OpId {
        let value = value_of(self.0.len(), 8);
        let end = match end {
            Some((at, done)) => Some((at, Outcome::Answer(Response::Done(done)))),
            None => Some((from + 1, Outcome::Unknown("lost"))),
        };
        self.add(Request::Put { key: KEY, value, flags: 0, mode }, from, end)
    }

    fn set(&mut self, from: u64, to: u64) -> OpId {
        self.put(PutMode::Set, from, Some((to, true)))
    }

    fn delete(&mut self, from: u64, to: u64) {
        let end = Some((to, Outcome::Answer(Response::Done(true))));
        self.add(Request::Delete { key: KEY, cas: None }, from, end);
    }

    /// Adds a read. If the key was absent, `found` is `None`. Otherwise `found` holds the operation that wrote the
    /// value, followed by the value's create index and modify index.
    fn get(&mut self, found: Option<(OpId, u64, u64)>, from: u64, to: u64) {
        let entry = found.map(|(writer, created, modified)| {
            Arc::new(Entry {
                key: KEY,
                value: value_of(writer, 8),
                flags: 0,
                create_index: Index(created),
                modify_index: Index(modified),
                lock_index: 0,
                session: None,
            })
        });
        let read = Read { meta: ReadMeta::default(), value: entry.into_iter().collect() };
        let request = Request::Get { key: KEY, read: ReadOptions::default() };
        self.add(request, from, Some((to, Outcome::Answer(Response::KvEntries(read)))));
    }

    fn is_good(&self) -> bool {
        match check(&self.0, &[]) {
            Finding::Linearizable => true,
            Finding::Violated(_) => false,
            Finding::Undecided => panic!("such a small history can be decided"),
        }
    }
}

#[test]
fn lost_write_is_detected() {
    let mut history = History::default();
    let write = history.set(0, 10);
    history.get(Some((write, 5, 5)), 11, 12);
    assert!(history.is_good());
    history.get(None, 13, 14);
    assert!(!history.is_good(), "an acknowledged write was lost");
}

#[test]
fn read_of_older_value_during_concurrent_write_is_detected() {
    let mut history = History::default();
    let first = history.set(0, 10);
    let second = history.set(20, 40);
    history.get(Some((first, 5, 5)), 22, 24);
    history.get(Some((second, 5, 7)), 25, 30);
    assert!(history.is_good());
    history.get(Some((first, 5, 5)), 31, 33);
    assert!(!history.is_good(), "a later read finds an older value");
}

#[test]
fn stale_response_to_default_read_is_detected() {
    let mut history = History::default();
    let first = history.set(0, 10);
    history.set(20, 30);
    history.get(Some((first, 5, 5)), 31, 33);
    assert!(!history.is_good());
}

#[test]
fn write_with_unknown_outcome_takes_effect_at_most_once() {
    let mut history = History::default();
    let lost = history.put(PutMode::Set, 0, None);
    let other = history.set(10, 20);
    history.get(Some((other, 5, 5)), 21, 22);
    assert!(history.is_good());
    history.get(Some((lost, 5, 9)), 100, 101);
    assert!(history.is_good());
    history.get(Some((other, 5, 5)), 102, 103);
    assert!(!history.is_good());
}

#[test]
fn rejected_write_that_takes_effect_is_detected() {
    let mut history = History::default();
    let refused = history.set(0, 10);
    history.0[refused].end = Some((Instant::from_millis(10), Outcome::Refused(lictor_core::api::Error::NoLeader)));
    assert!(history.is_good());
    history.get(Some((refused, 5, 5)), 20, 21);
    assert!(!history.is_good());
}

#[test]
fn only_one_of_two_identical_cas_writes_succeeds() {
    let mut history = History::default();
    let first = history.set(0, 10);
    history.get(Some((first, 5, 5)), 11, 12);
    history.put(PutMode::Cas(Index(5)), 20, Some((30, true)));
    history.put(PutMode::Cas(Index(5)), 20, Some((30, false)));
    assert!(history.is_good());
    history.put(PutMode::Cas(Index(5)), 20, Some((30, true)));
    assert!(!history.is_good());
}

#[test]
fn unjustified_cas_failure_is_detected() {
    let mut history = History::default();
    let first = history.set(0, 10);
    history.get(Some((first, 5, 5)), 11, 12);
    history.put(PutMode::Cas(Index(5)), 20, Some((30, false)));
    assert!(!history.is_good());
    let mut history = History::default();
    history.put(PutMode::Cas(Index(0)), 20, Some((30, false)));
    assert!(!history.is_good());
}

#[test]
fn delete_resets_the_create_index() {
    let mut history = History::default();
    let first = history.set(0, 10);
    history.get(Some((first, 5, 5)), 11, 12);
    history.delete(20, 30);
    history.get(None, 31, 32);
    let second = history.set(40, 50);
    history.get(Some((second, 9, 9)), 51, 52);
    assert!(history.is_good());
    let third = history.set(60, 70);
    history.get(Some((third, 5, 11)), 71, 72);
    assert!(!history.is_good(), "the key that was created at 5 is gone");
}

#[test]
fn indexes_order_the_writes() {
    let mut history = History::default();
    let first = history.set(0, 10);
    let second = history.set(20, 30);
    history.get(Some((second, 3, 5)), 31, 32);
    assert!(history.is_good(), "no read returned the index of the first");
    history.get(Some((first, 3, 9)), 0, 40);
    assert!(!history.is_good(), "the first write has the later index");
}

#[test]
fn value_without_writer_is_detected() {
    let mut history = History::default();
    history.get(Some((7, 5, 5)), 0, 10);
    assert!(!history.is_good());
}

/// A violation in a long history lists only the operations that contradict each other.
#[test]
fn violation_lists_only_the_contradicting_operations() {
    let mut history = History::default();
    let mut round = |at: u64| {
        history.delete(at, at + 1);
        let put = history.set(at + 2, at + 3);
        history.get(Some((put, at + 1, at + 1)), at + 4, at + 5);
        put
    };
    let last = (0..100).map(|number| round(number * 10)).last().unwrap();
    history.get(None, 1_000, 1_001);
    let lost = history.0.len() - 1;
    history.set(1_002, 1_003);
    let Finding::Violated(Witness { what, operations }) = check(&history.0, &[]) else { panic!("a write is lost") };
    assert_eq!(operations, [last, lost], "{what}");
    assert_eq!(what.lines().count(), 3, "{what}");
}

/// Checks that the linearizability checker finds no contradiction in any subset of a valid history. The checker reports
/// a contradictory subset as proof of a violation, so that proof must be sound.
#[test]
fn every_subset_of_a_linearizable_history_can_be_ordered() {
    for history in (0..500).map(random_history).filter(History::is_good) {
        let observed = indexes(&history.0, &KEY).unwrap();
        let steps: Vec<Step> =
            history.0.iter().enumerate().filter_map(|(id, op)| step(id, op, &KEY, &observed)).collect();
        for part in 0..1_u32 << history.0.len() {
            let part = (0..history.0.len()).filter(|op| part & 1 << op != 0).collect();
            assert!(!witness::contradicts(&observed, &steps, &part), "{part:?} of {steps:?}");
        }
    }
}

#[test]
fn search_agrees_with_exhaustive_search() {
    let (mut good, mut bad) = (0, 0);
    for seed in 0..3_000 {
        let history = random_history(seed);
        let expected = some_order_fits(&history.0);
        // If a write has an unknown outcome and is never read, the search allows it to take effect more than once.
        let is_wild = |op: &Op| matches!((&op.request, &op.end), (Request::Put { .. }, Some((_, Outcome::Unknown(_)))));
        let same = history.is_good() == expected || !expected && history.0.iter().any(is_wild);
        assert!(same, "seed {seed}, expected {expected}: {:#?}", history.0);
        if expected { good += 1 } else { bad += 1 }
    }
    assert!(good > 300 && bad > 300, "good {good}, bad {bad}");
}

fn random_history(seed: u64) -> History {
    let mut rng = lictor_core::rng::Rng::seeded(seed);
    let mut history = History::default();
    let mut writes: Vec<OpId> = Vec::new();
    for _ in 0..3 + rng.below(4) {
        let from = rng.below(40);
        let to = from + 1 + rng.below(20);
        match rng.below(6) {
            0 | 1 => writes.push(history.set(from, to)),
            2 => writes.push(history.put(PutMode::Set, from, None)),
            3 => history.delete(from, to),
            _ => {
                // Reads report each even-numbered write as the one that created the key.
                let at = rng.below(writes.len() as u64 + 1) as usize;
                let observed = |writer: &OpId| {
                    (*writer, if writer.is_multiple_of(2) { 100 + *writer as u64 } else { 1 }, 100 + *writer as u64)
                };
                history.get(writes.get(at).map(observed), from, to);
            }
        }
    }
    history
}

/// Returns whether `history` is linearizable, by trying every order of its operations. Uses the same rules as the real
/// checker, but none of its optimizations.
fn some_order_fits(history: &[Op]) -> bool {
    let observed = indexes(history, &KEY).expect("random histories read what was written");
    let steps: Vec<Step> = history.iter().enumerate().filter_map(|(id, op)| step(id, op, &KEY, &observed)).collect();
    let start = Configuration {
        state: State::Absent,
        created: None,
        modified: Index(0),
        linearized: 0,
        deletes_used: 0,
        replacements_used: 0,
    };
    fits(&Search::new(&observed, &steps), start, 0)
}

fn fits(search: &Search<'_>, from: Configuration, used: u32) -> bool {
    let steps = search.steps;
    let open = |n: &usize| used & (1 << n) == 0;
    let rest: Vec<usize> = (0..steps.len()).filter(open).collect();
    if rest.iter().all(|n| steps[*n].end == Instant::NEVER) {
        return true;
    }
    rest.iter().any(|n| {
        let step = &steps[*n];
        // An operation that ended before this one began must be linearized first.
        if rest.iter().any(|other| steps[*other].end < step.start) {
            return false;
        }
        let next = match step.act {
            Act::Read(None) => (from.state == State::Absent).then_some(from),
            Act::Read(Some(writer)) => (from.state == State::Written(writer)).then_some(from),
            _ => search.after(from, step),
        };
        next.is_some_and(|next| fits(search, next, used | 1 << n))
    })
}

#[test]
fn a_restore_explains_one_step_back_while_it_runs() {
    use lictor_core::api::snapshot;

    let restore = |from, to| {
        let request = snapshot::Request::Restore { id: uuid::Uuid::nil(), step: snapshot::Step::Finish { pieces: 1 } };
        let write = OutsideWrite::of(&request.into(), Instant::from_millis(from)).unwrap();
        [write.ended(Instant::from_millis(to), &Outcome::Answer(Response::Done(true))).unwrap()]
    };
    let mut history = History::default();
    let first = history.set(0, 1);
    let second = history.set(10, 11);
    history.get(Some((first, 1, 1)), 20, 21);
    assert_eq!(check(&history.0, &restore(12, 40)), Finding::Linearizable);
    assert!(matches!(check(&history.0, &restore(2, 9)), Finding::Violated(_)));
    assert!(matches!(check(&history.0, &restore(22, 40)), Finding::Violated(_)));

    history.get(Some((second, 1, 2)), 30, 31);
    assert!(matches!(check(&history.0, &restore(12, 40)), Finding::Violated(_)));
}
