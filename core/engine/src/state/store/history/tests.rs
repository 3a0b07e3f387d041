//! Tests of key history: versions, retention limits, purges, rollbacks and restores.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_test_require::sweep;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use uuid::Uuid;

use super::record::MAX_RECORDED_KEYS;
use super::*;
use crate::api::catalog::{Node, Registration};
use crate::api::history::{Answer, MAX_ROLLBACK_KEYS, Page, Version};
use crate::api::kv::{Entry, Lifetime};
use crate::api::session::{Behavior, Session};
use crate::api::snapshot::Step;
use crate::id::SessionId;
use crate::protocol::Protocol;
use crate::rules::acl::Authority;
use crate::state::store::image::{Decoder, Encoder};
use crate::state::store::kv::{Mode, Sweeping};
use crate::state::store::{Command as AnyCommand, expiry, txn};

const WRITER: Uuid = Uuid::from_u128(7);
const SESSION: SessionId = SessionId(Uuid::from_u128(9));

/// Returns a store with one node and without history.
pub(super) fn plain() -> Store {
    let mut store = Store::default();
    apply(&mut store, AnyCommand::Upgrade { to: Protocol::V10 }).unwrap();
    let node = Node { name: "n".to_owned(), address: "x".to_owned(), ..Node::default() };
    apply(&mut store, AnyCommand::Register(Box::new(Registration { node, ..Registration::default() }))).unwrap();
    store
}

/// Returns a store with history for `a/`.
fn enabled(settings: Settings) -> Store {
    let mut store = plain();
    enable(&mut store, "a/", settings).unwrap();
    store
}

pub(super) fn enable(store: &mut Store, prefix: &'static str, settings: Settings) -> Result<Response, Error> {
    apply(store, Command::Enable { prefix: prefix.into(), settings })
}

/// Adds a timestamp and an author to a command, and applies it after an encoding round trip. The command at log index
/// `n` gets a timestamp of `n` seconds.
pub(super) fn apply(store: &mut Store, command: impl Into<AnyCommand>) -> Result<Response, Error> {
    let index = store.index().next();
    let (bytes, needed) = command.into().stamped(Some(Duration::from_secs(index.0)), Some(WRITER)).encode();
    store.apply(index, AnyCommand::decode(&bytes, needed).unwrap()).response
}

pub(super) fn set(key: impl Into<Key>, value: impl Into<Bytes>, mode: Mode) -> kv::Command {
    kv::Command::Put { key: key.into(), value: value.into(), flags: 0, mode }
}

fn with_ttl(put: kv::Command) -> AnyCommand {
    let lifetime = Lifetime { ttl: Duration::from_secs(5), expires_after: None };
    AnyCommand::Expiry(Box::new(expiry::Command::Put { put, lifetime, stamp: None }))
}

/// Returns the command that advances the expiry clock to a time in seconds.
fn expire_keys(seconds: u64) -> AnyCommand {
    let stamp = expiry::Stamp { clock: Duration::from_secs(seconds), restored_at: Index(0) };
    AnyCommand::Expiry(Box::new(expiry::Command::Advance { stamp, limit: 10 }))
}

/// Writes a key, and returns the visible index of the write.
fn put(store: &mut Store, key: &'static str, value: &'static str) -> Index {
    apply(store, set(key, value, Mode::Set)).unwrap();
    store.visible_index()
}

fn wall_deadline(store: &Store) -> Option<Duration> {
    store.history_ageing().map(|ageing| ageing.wall_deadline)
}

/// Applies a reading of the expiry clock, in seconds.
fn age(store: &mut Store, seconds: u64) {
    let stamp = expiry::Stamp { clock: Duration::from_secs(seconds), restored_at: store.restored_at() };
    let applied = store.visible_index();
    apply(store, Command::Age { stamp, applied }).unwrap();
}

fn key(name: &'static str) -> Scope {
    Scope::Key(name.into())
}

pub(super) fn prefix(name: &'static str) -> Scope {
    Scope::Prefix(name.into())
}

fn problem(error: Error) -> Problem {
    match error {
        Error::History { problem, .. } => problem,
        other => panic!("{other:?} is not about history"),
    }
}

/// Reads the entries at an index, in pages of two.
fn entries_at(store: &Store, scope: &Scope, index: Index) -> Result<Vec<Entry>, Problem> {
    let selection = store.history_of(scope, &Authority::everything()).map_err(problem)?;
    let (mut all, mut page) = (Vec::new(), Page::new(None, 2));
    loop {
        let Answer::Entries { entries, next } = selection.entries_at(index, &page).map_err(problem)? else { panic!() };
        all.extend(entries.iter().map(|entry| Entry::clone(entry)));
        page.after = next;
        if page.after.is_none() {
            return Ok(all);
        }
    }
}

/// Returns the values at an index, separated by spaces.
fn values_at(store: &Store, scope: &Scope, index: Index) -> Result<String, Problem> {
    let entries = entries_at(store, scope, index)?;
    Ok(entries.iter().map(|entry| entry.value.escape_ascii().to_string()).collect::<Vec<_>>().join(" "))
}

/// Lists all versions, in pages of two.
fn versions(store: &Store, scope: &Scope) -> Vec<Version> {
    let selection = store.history_of(scope, &Authority::everything()).unwrap();
    let (mut all, mut page) = (Vec::new(), Page::new(None, 2));
    loop {
        let Answer::Versions { versions, next, .. } = selection.versions(&page) else { panic!() };
        all.extend(versions);
        page.after = next;
        if page.after.is_none() {
            return all;
        }
    }
}

/// Applies a rollback, and returns whether its condition held.
fn roll_back(store: &mut Store, scope: Scope, to: Index, cas: Option<Index>) -> Result<bool, Problem> {
    let response = apply(store, Command::Rollback { scope, to, cas, judged_at: None }).map_err(problem)?;
    let Response::History(read) = response else { panic!("{response:?}") };
    Ok(matches!(read.value, Answer::Rollback { is_applied: true, .. }))
}

pub(super) fn reloaded(store: &Store) -> Store {
    let mut decoder = Decoder::new();
    Encoder::new(Bytes::new(), store.clone(), 200).try_for_each(|piece| decoder.feed(&piece)).unwrap();
    decoder.finish().unwrap().1
}

fn restore(store: &mut Store, image: &Store) {
    let id = Uuid::from_u128(store.index().0.into());
    let bytes = Encoder::new(Bytes::new(), image.clone(), 200).collect::<Vec<_>>().concat().into();
    for step in [Step::Piece { number: 0, bytes }, Step::Finish { pieces: 1 }] {
        apply(store, AnyCommand::Restore { id, step }).unwrap();
    }
}

#[test]
fn versions_have_their_index_time_and_writer() {
    let mut store = plain();
    let before = put(&mut store, "a/k", "old");
    enable(&mut store, "a/", Settings::default()).unwrap();
    let written = put(&mut store, "a/k", "new");
    apply(&mut store, set("a/k", "refused", Mode::Cas(before))).unwrap();
    apply(&mut store, kv::Command::Delete { key: "a/k".into(), cas: None }).unwrap();
    let deleted = store.visible_index();
    let stamped = |index: Index, exists| (index, Some(Duration::from_secs(index.0)), Some(WRITER), exists);
    let listed: Vec<_> =
        versions(&store, &key("a/k")).iter().map(|it| (it.index, it.time, it.accessor, it.entry.is_some())).collect();
    assert_eq!(listed, [stamped(deleted, false), stamped(written, true), (before, None, None, true)]);
    assert_eq!(values_at(&store, &key("a/k"), before).unwrap(), "old");
    assert_eq!(values_at(&store, &prefix("a/"), before), Err(Problem::NotCovered));
    assert_eq!(values_at(&store, &prefix("a"), written), Err(Problem::NotEnabled));
    assert_eq!(values_at(&store, &key("a/k"), deleted.next()), Err(Problem::Invalid));
}

#[test]
fn contents_do_not_depend_on_when_changes_are_replayed() {
    // A checkpoint is due after a number of bytes, as in the short form, or after a number of changes.
    let writes: usize = sweep(4_300, 34_000);
    let padding: usize = sweep(4 << 10, 0);
    let compare_every: usize = sweep(599, 4999);
    let settings = Settings { max_versions: 3, max_bytes: sweep(256 << 10, 16 << 10), ..Settings::default() };
    let [mut eager, mut helped, mut unread] = [(); 3].map(|()| enabled(settings));
    let mut checkpoints = 0;
    for number in 0..writes {
        let value = number.to_string() + &" ".repeat(padding);
        for store in [&mut eager, &mut helped, &mut unread] {
            apply(store, set(format!("a/{}", number % 50), value.clone(), Mode::Set)).unwrap();
        }
        let exact = eager.history.prefixes()[0].next_expiry();
        assert!(wall_deadline(&unread).is_some() && wall_deadline(&unread) <= exact);
        if let Some(checkpoint) = helped.take_history_checkpoint() {
            checkpoint.build();
            checkpoints += 1;
        }
        if number % compare_every == 10 {
            // Reading a clone leaves the original deferred.
            let clones = [&helped, &unread].map(Store::clone);
            assert!(clones.iter().all(|clone| clone.has_deferred_history() && *clone == eager));
        }
    }
    assert_eq!(checkpoints, 2);
    apply(&mut unread, Command::Prune { time: Duration::ZERO }).unwrap();
    assert_eq!(wall_deadline(&unread), eager.history.prefixes()[0].next_expiry());
}

#[test]
fn age_starts_at_the_first_reading_and_continues_after_a_restore() {
    let mut image = enabled(Settings { max_age: Duration::from_secs(100), ..Settings::default() });
    put(&mut image, "a/k", "1");
    put(&mut image, "a/k", "2");
    apply(&mut image, AnyCommand::Upgrade { to: Protocol::V11 }).unwrap();
    age(&mut image, 5000);
    put(&mut image, "a/k", "3");
    age(&mut image, 5050);
    assert_eq!(reloaded(&image), image);

    let mut store = image.clone();
    age(&mut store, 9000);
    restore(&mut store, &image);
    let stamp = expiry::Stamp { clock: Duration::from_secs(9001), restored_at: Index(0) };
    apply(&mut store, Command::Age { stamp, applied: image.visible_index() }).unwrap();
    for (seconds, retained) in [(5099, 3), (5100, 2), (5149, 2), (5150, 1)] {
        age(&mut store, seconds);
        assert_eq!(versions(&store, &key("a/k")).len(), retained, "at {seconds} s");
    }
    assert_eq!(store.history_ageing(), None);
}

#[test]
fn marks_are_bounded_and_a_backlog_stays_due() {
    let mut store = enabled(Settings { max_age: Duration::from_secs(1024), ..Settings::default() });
    for number in 0..=MAX_PRUNED_PER_COMMAND {
        store.apply(store.index().next(), set(format!("a/{number}"), "", Mode::Set).into());
    }
    (0..=1024).for_each(|seconds| age(&mut store, seconds));
    assert_eq!(store.history_ageing().unwrap().deadline, store.expiry_clock().time);
    age(&mut store, 1024);
    assert_eq!((store.history_ageing(), store.history.prefixes()[0].marks.len()), (None, 256));
}

#[test]
fn prefixes_do_not_overlap() {
    let mut store = enabled(Settings::default());
    for overlapping in ["", "a", "a/b"] {
        assert_eq!(enable(&mut store, overlapping, Settings::default()).map_err(problem), Err(Problem::Invalid));
    }
    assert_eq!(apply(&mut store, Command::Disable { prefix: "a".into() }), Ok(Response::Done(false)));
    assert_eq!(apply(&mut store, Command::Disable { prefix: "a/".into() }), Ok(Response::Done(true)));
    assert!(!store.has_history());
}

#[test]
fn each_bound_discards_the_oldest_versions() {
    let mut store = enabled(Settings::default());
    let indexes = ["1", "2", "3", "4", "5"].map(|value| put(&mut store, "a/k", value));
    let oldest = |store: &Store| {
        let first = indexes.iter().position(|index| values_at(store, &prefix("a/"), *index).is_ok()).unwrap();
        assert_eq!(versions(store, &key("a/k")).len(), indexes.len() - first);
        values_at(store, &key("a/k"), indexes[first]).unwrap()
    };
    assert_eq!(oldest(&store), "1");
    enable(&mut store, "a/", Settings { max_versions: 4, ..Settings::default() }).unwrap();
    assert_eq!(oldest(&store), "2");
    enable(&mut store, "a/", Settings { max_bytes: 1024, ..Settings::default() }).unwrap();
    assert_eq!(oldest(&store), "3");
    let time = wall_deadline(&store).unwrap();
    assert_eq!(time, Duration::from_secs(indexes[3].0) + Settings::default().max_age);
    apply(&mut store, Command::Prune { time: time - Duration::from_nanos(1) }).unwrap();
    assert_eq!(oldest(&store), "3");
    apply(&mut store, Command::Prune { time }).unwrap();
    assert_eq!(oldest(&store), "4");
}

#[test]
fn current_version_keeps_its_stamp_until_the_size_limit_evicts_it() {
    let mut store = enabled(Settings { max_bytes: 2048, ..Settings::default() });
    put(&mut store, "a/k", "old");
    let written = put(&mut store, "a/k", "new");
    put(&mut store, "a/deleted", "");
    apply(&mut store, kv::Command::Delete { key: "a/deleted".into(), cas: None }).unwrap();
    apply(&mut store, Command::Prune { time: Settings::default().max_age * 2 }).unwrap();
    assert_eq!(wall_deadline(&store), None);
    let stamps = |store: &Store, scope: Scope| -> Vec<_> {
        versions(&reloaded(store), &scope).iter().map(|it| (it.index, it.time, it.accessor)).collect()
    };
    assert_eq!(stamps(&store, prefix("a/")), [(written, Some(Duration::from_secs(written.0)), Some(WRITER))]);

    let others = ["1", "2", "3", "4", "5", "6"].map(|value| put(&mut store, "a/o", value));
    assert_eq!(stamps(&store, key("a/k")), [(written, None, None)]);
    assert_eq!(values_at(&store, &prefix("a/"), Index(others[0].0 - 1)).unwrap(), "new");
}

#[test]
fn a_purge_removes_values_and_fails_earlier_reads() {
    let mut store = enabled(Settings::default());
    put(&mut store, "a/other", "kept");
    let leaked = put(&mut store, "a/k", "password");
    let purge = |cas| Command::Purge { scope: key("a/k"), delete: true, cas: Some(cas) };
    assert_eq!(apply(&mut store, purge(Index(1))), Ok(Response::Done(false)));
    assert_eq!(apply(&mut store, purge(leaked)), Ok(Response::Done(true)));
    assert_eq!(versions(&store, &key("a/k")), []);
    assert_eq!(values_at(&store, &key("a/k"), leaked), Err(Problem::NotCovered));
    assert_eq!(values_at(&store, &prefix("a/"), leaked), Err(Problem::NotCovered));
    assert_eq!(values_at(&store, &key("a/other"), leaked).unwrap(), "kept");
    let image = Encoder::new(Bytes::new(), store, 200).collect::<Vec<_>>().concat();
    assert!(!image.windows(8).any(|bytes| bytes == b"password"));
}

#[test]
fn a_rollback_is_one_compare_and_set() {
    let mut store = enabled(Settings::default());
    put(&mut store, "a/1", "same");
    put(&mut store, "a/2", "deleted");
    let good = put(&mut store, "a/3", "replaced");
    apply(&mut store, kv::Command::Delete { key: "a/2".into(), cas: None }).unwrap();
    let seen = put(&mut store, "a/3", "bad");
    let last = put(&mut store, "a/4", "added");
    assert_eq!(roll_back(&mut store, prefix("a/"), good, Some(seen)), Ok(false));
    assert_eq!(store.plan_rollback(&prefix("a/"), good, None, Some(seen)), Ok(None));
    for scope in [prefix("a/"), key("a/3")] {
        assert_eq!(roll_back(&mut store, scope, good, Some(Index(1000))), Ok(false), "the index does not exist");
    }
    assert_eq!(store.kv_changed(), last);
    assert_eq!(roll_back(&mut store, prefix("a/"), good, Some(last)), Ok(true));
    assert_eq!(values_at(&store, &prefix("a/"), store.visible_index()).unwrap(), "same deleted replaced");
    assert_eq!(versions(&store, &key("a/1")).len(), 1, "an equal key is not written");
    assert_eq!(roll_back(&mut store, prefix("a/"), last, None), Ok(true));
    assert_eq!(values_at(&store, &prefix("a/"), store.visible_index()).unwrap(), "same bad added");
}

#[test]
fn a_rollback_keeps_the_lock_and_clears_the_ttl() {
    let mut store = enabled(Settings::default());
    let good = put(&mut store, "a/k", "good");
    apply(&mut store, AnyCommand::CreateSession(Box::new(Session { id: SESSION, ..Session::plain() }))).unwrap();
    apply(&mut store, with_ttl(set("a/k", "bad", Mode::Lock { session: SESSION, judged_at: good }))).unwrap();
    assert_eq!(store.expiring_keys().count(), 1);
    assert_eq!(roll_back(&mut store, key("a/k"), good, None), Ok(true));
    apply(&mut store, expire_keys(100)).unwrap();
    let entries: Vec<_> = versions(&store, &key("a/k")).into_iter().map(|it| it.entry.unwrap()).collect();
    let listed: Vec<_> = entries.iter().map(|entry| (&entry.value[..], entry.session)).collect();
    assert_eq!(listed, [(&b"good"[..], Some(SESSION)), (&b"bad"[..], Some(SESSION)), (&b"good"[..], None)]);
}

#[test]
fn before_protocol_15_a_large_deletion_restarts_the_history() {
    for (count, expected) in [(MAX_ROLLBACK_KEYS + 1, Problem::TooLarge), (MAX_RECORDED_KEYS + 1, Problem::NotCovered)]
    {
        let mut store = plain();
        for number in 0..count {
            store.apply(store.index().next(), set(format!("a/{number:06}"), "", Mode::Set).into());
        }
        enable(&mut store, "a/", Settings::default()).unwrap();
        let full = store.visible_index();
        store.sweep(Sweeping { large_change: 100, rows: 0 });
        apply(&mut store, kv::Command::DeleteTree { prefix: "a/".into() }).unwrap();
        assert_eq!(store.take_discarded_history(), (count > MAX_RECORDED_KEYS).then(|| vec!["a/".into()]));
        assert_eq!(roll_back(&mut store, prefix("a/"), full, None), Err(expected));
        assert_eq!(store.kv_len(), 0);
    }
}

/// A store at protocol 15 with history for `a/`, and keys under `a/big/` that predate the history.
struct Filled {
    store: Store,
    /// An index at which `a/port` had its first value, `1`.
    earlier: Index,
}

impl Filled {
    fn new(count: usize, value_bytes: usize, mode: Mode, max_bytes: u64) -> Self {
        let mut store = plain();
        apply(&mut store, AnyCommand::Upgrade { to: Protocol::V15 }).unwrap();
        let session = Session { id: SESSION, behavior: Behavior::Delete, ..Session::plain() };
        apply(&mut store, AnyCommand::CreateSession(Box::new(session))).unwrap();
        for number in 0..count {
            store.apply(store.index().next(), set(format!("a/big/{number:06}"), vec![0; value_bytes], mode).into());
        }
        enable(&mut store, "a/", Settings { max_bytes, ..Settings::default() }).unwrap();
        let earlier = put(&mut store, "a/port", "1");
        put(&mut store, "a/port", "2");
        store.sweep(Sweeping { large_change: 100, rows: 0 });
        Self { store, earlier }
    }

    /// Asserts that the history of `a/big/` is gone and that of `a/port` is not, also after a restart.
    fn assert_only_own_history_is_lost(&self) {
        for store in [&self.store, &reloaded(&self.store)] {
            assert_eq!(values_at(store, &key("a/port"), self.earlier).as_deref(), Ok("1"));
            for scope in [key("a/big/000000"), prefix("a/big/"), prefix("a/")] {
                assert_eq!(values_at(store, &scope, self.earlier), Err(Problem::NotCovered), "{scope}");
            }
        }
    }
}

fn delete_big() -> kv::Command {
    kv::Command::DeleteTree { prefix: "a/big/".into() }
}

fn purge_big() -> Command {
    Command::Purge { scope: prefix("a/big/"), delete: true, cas: None }
}

#[test]
fn a_deletion_of_too_many_keys_needs_a_purge() {
    let mut filled = Filled::new(MAX_RECORDED_KEYS + 1, 0, Mode::Set, 1 << 30);
    assert_eq!(apply(&mut filled.store, delete_big()).map_err(problem), Err(Problem::TooLarge));
    assert_eq!(filled.store.kv_len(), MAX_RECORDED_KEYS + 2);

    assert_eq!(apply(&mut filled.store, purge_big()), Ok(Response::Done(true)));
    assert_eq!(filled.store.kv_len(), 1);
    assert_eq!(values_at(&filled.store, &prefix("a/p"), filled.earlier).as_deref(), Ok("1"));
    assert_eq!(filled.store.take_discarded_history(), None);
}

#[test]
fn a_deletion_is_refused_exactly_if_it_exceeds_the_size_limit() {
    const NEEDED: u64 = 4 * (2 * (256 + 12) + 1000);
    let Filled { mut store, .. } = Filled::new(4, 1000, Mode::Set, NEEDED);
    let before = store.visible_index();
    apply(&mut store, delete_big()).unwrap();
    assert_eq!(entries_at(&store, &prefix("a/big/"), before).unwrap().len(), 4);

    let Filled { mut store, earlier } = Filled::new(4, 1000, Mode::Set, NEEDED - 1);
    let transaction = AnyCommand::Txn([set("b", "x", Mode::Set), delete_big()].map(txn::Op::Write).into());
    for command in [delete_big().into(), transaction] {
        let entries = store.contents().entries;
        assert_eq!(apply(&mut store, command).map_err(problem), Err(Problem::TooLarge));
        assert_eq!(store.contents().entries, entries);
        assert_eq!(entries_at(&store, &prefix("a/"), earlier).unwrap().len(), 5);
    }
}

#[test]
fn a_value_above_the_size_limit_can_be_overwritten_but_not_deleted() {
    let mut filled = Filled::new(1, 5000, Mode::Set, 4096);
    let delete = |cas| kv::Command::Delete { key: "a/big/000000".into(), cas };
    assert_eq!(apply(&mut filled.store, delete(Some(Index(1)))), Ok(Response::Done(false)));
    assert_eq!(apply(&mut filled.store, delete(None)).map_err(problem), Err(Problem::TooLarge));

    put(&mut filled.store, "a/big/000000", "small");
    filled.assert_only_own_history_is_lost();
}

#[test]
fn a_purge_and_the_end_of_a_session_keep_the_versions_of_other_keys() {
    let lock = Mode::Lock { session: SESSION, judged_at: Index(u64::MAX) };
    // The empty logs of 4 keys fit into the history, and those of 400 do not.
    for count in [4, 400] {
        for command in [purge_big().into(), AnyCommand::DestroySession { id: SESSION, expired: true }] {
            let mut filled = Filled::new(count, 1000, lock, 4096);
            apply(&mut filled.store, command).unwrap();
            assert_eq!(filled.store.kv_len(), 1);
            filled.assert_only_own_history_is_lost();
        }
    }
}

#[test]
fn an_unchanged_put_makes_no_version_and_replaces_the_ttl() {
    let Filled { mut store, .. } = Filled::new(0, 0, Mode::Set, 4096);
    let changed = store.kv_changed();
    let rewrite = || set("a/port", "2", Mode::Set);
    apply(&mut store, with_ttl(rewrite())).unwrap();
    apply(&mut store, expire_keys(4)).unwrap();
    apply(&mut store, with_ttl(rewrite())).unwrap();
    assert_eq!(store.next_key_deadline(), Some(Duration::from_secs(9)));

    apply(&mut store, AnyCommand::Txn(vec![txn::Op::Write(rewrite())])).unwrap();
    assert_eq!(store.next_key_deadline(), None);
    assert_eq!(store.kv_changed(), changed);
    assert_eq!(versions(&store, &key("a/port")).len(), 2);
}

#[test]
fn a_restore_keeps_the_history_of_the_image_and_leaves_a_gap() {
    let mut store = enabled(Settings::default());
    let (first, saved) = (put(&mut store, "a/k", "1"), put(&mut store, "a/k", "2"));
    let image = store.clone();
    let undone = put(&mut store, "a/k", "3");
    // The second store is behind the image, so the restore shifts its index.
    for mut store in [store, plain()] {
        restore(&mut store, &image);
        let restored = store.visible_index();
        let last = put(&mut store, "a/k", "4");
        for (index, value) in [(first, "1"), (saved, "2"), (restored, "2"), (last, "4")] {
            assert_eq!(values_at(&reloaded(&store), &key("a/k"), index).unwrap(), value);
        }
        if undone < restored {
            assert_eq!(values_at(&store, &key("a/k"), undone), Err(Problem::NotCovered));
        }
        assert_eq!(roll_back(&mut store, key("a/k"), first, Some(last)), Ok(true));
    }
}

#[test]
fn an_image_without_history_restarts_the_enabled_prefixes() {
    let mut image = plain();
    put(&mut image, "a/k", "archived");
    let mut store = enabled(Settings::default());
    put(&mut store, "a/other", "1");
    let undone = put(&mut store, "a/k", "undone");
    restore(&mut store, &image);
    let restored = store.visible_index();
    put(&mut store, "a/k", "new");
    assert_eq!(values_at(&store, &key("a/k"), undone), Err(Problem::NotCovered));
    assert_eq!(values_at(&store, &prefix("a/"), restored).unwrap(), "archived");
}

#[test]
fn a_stamp_inside_a_stamp_is_not_decoded() {
    let command = AnyCommand::from(set("a", "1", Mode::Set)).stamped(None, None);
    let (bytes, needed) = AnyCommand::Stamped(Box::new(Stamped { stamp: Stamp::default(), command })).encode();
    assert!(AnyCommand::decode(&bytes, needed).is_err());
}

const KEYS: [&str; 5] = ["a/1", "a/2", "a/d/1", "a/d/2", "b"];

fn any_write() -> impl Strategy<Value = kv::Command> {
    let lock = Mode::Lock { session: SESSION, judged_at: Index(u64::MAX) };
    let modes = select(vec![Mode::Set, Mode::Cas(Index(0)), lock, lock, Mode::Unlock(SESSION)]);
    prop_oneof![
        6 => (select(&KEYS[..]), select(&["x", "y"][..]), modes).prop_map(|(key, value, mode)| set(key, value, mode)),
        1 => select(&KEYS[..]).prop_map(|key| kv::Command::Delete { key: key.into(), cas: None }),
        1 => select(&["", "a/", "a/d"][..]).prop_map(|prefix| kv::Command::DeleteTree { prefix: prefix.into() }),
    ]
}

fn any_command() -> impl Strategy<Value = AnyCommand> {
    let scope = || select(vec![key("a/1"), prefix("a/d/"), prefix("a/")]);
    let session = |behavior| AnyCommand::CreateSession(Box::new(Session { id: SESSION, behavior, ..Session::plain() }));
    prop_oneof![
        12 => any_write().prop_map(AnyCommand::Kv),
        2 => select(&KEYS[..]).prop_map(|key| with_ttl(set(key, "t", Mode::Set))),
        2 => (0..40u64).prop_map(expire_keys),
        4 => vec(any_write().prop_map(txn::Op::Write), 1..4).prop_map(AnyCommand::Txn),
        4 => select(vec![Behavior::Release, Behavior::Delete]).prop_map(session),
        2 => Just(AnyCommand::DestroySession { id: SESSION, expired: true }),
        2 => (scope(), 1..40u64)
            .prop_map(|(scope, to)| Command::Rollback { scope, to: Index(to), cas: None, judged_at: None }.into()),
        1 => (scope(), any::<bool>()).prop_map(|(scope, delete)| Command::Purge { scope, delete, cas: None }.into()),
        1 => (0..40u64).prop_map(|time| Command::Prune { time: Duration::from_secs(time) }.into()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sweep(32, 256)))]

    #[test]
    fn reads_are_correct_or_fail_and_servers_agree(
        commands in vec(any_command(), 1..40),
        max_versions in select(&[2, 4, 1000][..]),
        max_bytes in select(&[1024, 2048, 1 << 20][..]),
        protocol in select(&[Protocol::V14, Protocol::V15][..]),
    ) {
        let mut store = enabled(Settings { max_versions, max_age: Duration::from_secs(10), max_bytes });
        apply(&mut store, AnyCommand::Upgrade { to: protocol }).unwrap();
        let mut stepwise = store.clone();
        let mut states = BTreeMap::from([(store.visible_index(), Vec::new())]);
        let mut is_complete = (max_versions, max_bytes) == (1000, 1 << 20);
        for command in commands {
            if matches!(command, AnyCommand::CreateSession(_)) && store.session_exists(SESSION) {
                continue;
            }
            is_complete &= !matches!(&command, AnyCommand::History(it) if !matches!(**it, Command::Rollback { .. }));
            stepwise.sweep(Sweeping { large_change: 1, rows: 1 });
            prop_assert_eq!(apply(&mut stepwise, command.clone()), apply(&mut store, command));
            states.insert(store.visible_index(), store.contents().entries);
        }
        prop_assert!(store == stepwise && store == reloaded(&stepwise));
        for scope in [key("a/1"), key("a/d/2"), prefix("a/d/"), prefix("a/")] {
            for (index, state) in &states {
                let expected: Vec<_> = state.iter().filter(|entry| scope.contains(&entry.key)).cloned().collect();
                let found = entries_at(&stepwise, &scope, *index);
                prop_assert!(found == Ok(expected) || !is_complete && found == Err(Problem::NotCovered), "{scope} at {index}");
            }
            for version in versions(&store, &scope) {
                let found = entries_at(&store, &Scope::Key(version.key), version.index).unwrap();
                prop_assert_eq!(found.first(), version.entry.as_deref());
            }
        }
    }
}
