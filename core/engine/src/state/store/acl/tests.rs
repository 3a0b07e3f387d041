//! Tests of the token table: permissions, query results, and saving and restoring snapshots.

use super::*;
use crate::api::acl::Request;
use crate::api::snapshot::Step;
use crate::api::{Read, ReadOptions, Response};
use crate::state::store::image::{Decoder, Encoder};
use crate::state::store::{Applied, Command as AnyCommand, StoreChange, image};
use uuid::Uuid;

fn token(id: &str, rules: &str) -> Token {
    let kind = if rules == "management" { Kind::Management } else { Kind::Client };
    let (create_index, modify_index) = (Index(77), Index(78));
    Token {
        id: id.to_owned(),
        name: format!("of {id}"),
        kind,
        rules: rules.to_owned(),
        create_index,
        modify_index,
        ..Token::default()
    }
}

pub(super) fn apply(store: &mut Store, command: Command) -> Applied {
    store.apply(store.index().next(), AnyCommand::Acl(command))
}

pub(super) fn set(store: &mut Store, id: &str, rules: &str) {
    let response = apply(store, Command::Set(token(id, rules))).response;
    assert_eq!(response, Ok(changed(id, store.index().0)));
}

fn changed(id: &str, index: u64) -> Response {
    Response::TokenSet { id: id.to_owned(), index: Index(index) }
}

pub(super) fn destroy(store: &mut Store, id: &str) -> Vec<StoreChange> {
    let applied = apply(store, Command::Destroy { id: id.to_owned() });
    assert_eq!(applied.response, Ok(Response::Done(true)));
    applied.touched
}

pub(super) fn store() -> Store {
    let mut store = Store::default();
    store.note_applied(Index(1));
    store
}

fn info(store: &Store, id: &str) -> (u64, u64, Vec<(String, u64, u64)>) {
    ask(store, &Request::Info { id: id.to_owned(), read: ReadOptions::default() })
}

fn list(store: &Store) -> (u64, u64, Vec<(String, u64, u64)>) {
    ask(store, &Request::List { read: ReadOptions::default() })
}

fn ask(store: &Store, request: &Request) -> (u64, u64, Vec<(String, u64, u64)>) {
    let answer = store.read(request).expect("a read");
    assert_eq!(store.changed(request), Some(answer.changed));
    let Ok(Response::Tokens(Read { value: tokens, .. })) = answer.reply else { panic!("{:?}", answer.reply) };
    let found = tokens.iter().map(|token| (token.id.clone(), token.create_index.0, token.modify_index.0));
    (answer.index.0, answer.changed.0, found.collect())
}

#[test]
fn token_keeps_create_index_and_leaves_tombstone() {
    let mut store = store();
    set(&mut store, "b", "");
    set(&mut store, "a", "");
    set(&mut store, "b", "operator = \"read\"");
    assert_eq!(info(&store, "b"), (4, 4, vec![("b".to_owned(), 2, 4)]));
    assert_eq!(list(&store), (4, 4, vec![("a".to_owned(), 3, 3), ("b".to_owned(), 2, 4)]));
    assert_eq!(info(&store, "none"), (4, 0, vec![]));
    assert_eq!(destroy(&mut store, "b").len(), 2);
    assert_eq!(info(&store, "b"), (5, 5, vec![]));
    assert_eq!(
        info(&store, "a"),
        (3, 3, vec![("a".to_owned(), 3, 3)]),
        "destroying another token leaves the indexes unchanged"
    );
    assert_eq!(destroy(&mut store, "b"), [], "destroying a missing token changes nothing");
    assert_eq!(list(&store).1, 5);
    assert_eq!(
        (store.tombstone_len(), store.newest_tombstone(), store.oldest_tombstone()),
        (1, Some(Index(5)), Some(Index(5)))
    );
    let reap = AnyCommand::ReapTombstones { up_to: Index(5) };
    store.apply(store.index().next(), reap).response.unwrap();
    assert_eq!((store.tombstone_len(), info(&store, "none")), (0, (5, 5, vec![])));
    set(&mut store, "b", "");
    assert_eq!(info(&store, "b"), (8, 8, vec![("b".to_owned(), 8, 8)]));
}

#[test]
fn provide_does_not_replace_an_existing_token() {
    let mut store = store();
    let provide = || Command::Provide(token("a", "management"));
    assert_eq!(
        apply(&mut store, provide()).touched,
        [TokenTopic::All, TokenTopic::One("a".to_owned())].map(TokenTopic::change)
    );
    set(&mut store, "a", "");
    let index = store.index().0;
    let applied = apply(&mut store, provide());
    assert_eq!((applied.response, applied.touched), (Ok(changed("a", index)), vec![]));
    assert_eq!(store.token("a").map(|token| token.kind), Some(Kind::Client));
}

#[test]
fn cloned_token_outlives_its_source() {
    let mut store = store();
    let clone = |source: &str| Command::Clone { source: source.to_owned(), id: "copy".to_owned() };
    assert_eq!(apply(&mut store, clone("a")), Applied { response: Err(Error::NoTokenToClone), touched: vec![] });
    set(&mut store, "a", "exec = \"read\"");
    assert_eq!(apply(&mut store, clone("a")).response, Ok(changed("copy", 4)));
    destroy(&mut store, "a");
    let copy = Token {
        id: "copy".to_owned(),
        create_index: Index(4),
        modify_index: Index(4),
        ..token("a", "exec = \"read\"")
    };
    assert_eq!(store.token("copy").map(|token| Token::clone(token)), Some(copy));
    assert!(store.authority(Some("copy"), false).is_ok());
}

#[test]
fn authority_follows_current_token() {
    let mut store = store();
    let may = |store: &Store, token: Option<&str>, key: &str| {
        [false, true]
            .map(|allow| store.authority(token, allow).map(|authority| authority.may_write_key(key.as_bytes())))
    };
    assert_eq!(may(&store, None, "k"), [Ok(false), Ok(true)], "without the anonymous token the default decides");
    assert_eq!(may(&store, Some("anonymous"), "k"), [Ok(false), Ok(true)]);
    assert_eq!(may(&store, Some("t"), "k"), [Err(Error::UnknownToken), Err(Error::UnknownToken)]);
    set(&mut store, "t", "key \"k\" { policy = \"write\" } key \"r\" { policy = \"read\" }");
    assert_eq!(may(&store, Some("t"), "k"), [Ok(true), Ok(true)]);
    assert_eq!(may(&store, Some("t"), "r"), [Ok(false), Ok(false)]);
    assert_eq!(may(&store, Some("t"), "x"), [Ok(false), Ok(true)]);
    set(&mut store, "anonymous", "key \"k\" { policy = \"deny\" }");
    for nobody in [None, Some(""), Some("anonymous")] {
        assert_eq!(may(&store, nobody, "k"), [Ok(false), Ok(false)]);
        assert_eq!(may(&store, nobody, "x"), [Ok(false), Ok(true)]);
    }
    set(&mut store, "t", "management");
    assert!(store.authority(Some("t"), false).unwrap().may_manage());
    destroy(&mut store, "t");
    assert_eq!(may(&store, Some("t"), "k"), [Err(Error::UnknownToken), Err(Error::UnknownToken)]);
    for name in ["allow", "deny", "manage"] {
        assert_eq!(may(&store, Some(name), "k"), [Err(Error::RootToken), Err(Error::RootToken)]);
    }
}

#[test]
fn invalid_rules_allow_nothing() {
    let mut store = store();
    set(&mut store, "t", "key \"\" { policy = \"bogus\" }");
    let authority = store.authority(Some("t"), true).unwrap();
    assert!(!authority.may_read_key(b"k") && !authority.may_manage());
}

#[test]
fn token_with_unparsable_rules_is_stored_and_allows_nothing() {
    let deep = "a ".repeat(31_360) + "{}";
    let unparsable = |store: &Store| store.unparsable_tokens().clone().into_iter().collect::<Vec<_>>();
    let mut store = store();
    for (id, rules) in [("a", "key \"\" { policy = \"write\" }"), ("b", &deep), ("c", ""), ("m", "management")] {
        set(&mut store, id, rules);
    }
    set(&mut store, "a", &deep);
    let expected = vec![("a".to_owned(), Index(6)), ("b".to_owned(), Index(3))];
    for store in [store.clone(), through_image(&store, 100).unwrap()] {
        assert_eq!(unparsable(&store), expected);
        assert_eq!(store.token("a").map(|token| token.rules.len()), Some(deep.len()));
        assert!(!store.authority(Some("a"), true).unwrap().may_read_key(b"k"));
    }
    assert_eq!(flaw_of(store.token("c").unwrap()), None);
    set(&mut store, "a", "");
    destroy(&mut store, "b");
    assert_eq!(unparsable(&store), []);
}

/// Returns a copy of a store, made by encoding the store as a snapshot and decoding the result.
pub(super) fn through_image(store: &Store, piece_bytes: usize) -> Result<Store, image::Damaged> {
    let mut decoder = Decoder::new();
    Encoder::new(Bytes::new(), store.clone(), piece_bytes).try_for_each(|piece| decoder.feed(&piece))?;
    decoder.finish().map(|(_, store)| store)
}

fn full() -> Store {
    let mut store = store();
    for id in ["b", "a", "gone", "went", "c"] {
        set(&mut store, id, "key \"k\" { policy = \"write\" }");
    }
    destroy(&mut store, "went");
    store.apply(store.index().next(), AnyCommand::ReapTombstones { up_to: Index(7) }).response.unwrap();
    destroy(&mut store, "gone");
    set(&mut store, "m", "management");
    store
}

#[test]
fn image_holds_tokens_and_tombstones() {
    for piece_bytes in [0, 70, 1000] {
        let store = through_image(&full(), piece_bytes).unwrap();
        assert!(store == full());
        assert!(store.authority(Some("a"), false).unwrap().may_write_key(b"k"));
        assert!(store.authority(Some("m"), false).unwrap().may_manage());
        assert_eq!(info(&store, "gone").1, 9);
    }
}

#[test]
fn restore_replaces_tokens() {
    let mut store = store();
    set(&mut store, "own", "");
    destroy(&mut store, "a");
    restore(&mut store, full());
    let at = store.restored_at().0;
    assert_eq!(store.tokens().map(|token| token.id.as_str()).collect::<Vec<_>>(), ["a", "b", "c", "m"]);
    for id in ["own", "gone", "none"] {
        assert_eq!(info(&store, id), (at, at, vec![]));
    }
    assert_eq!(info(&store, "b"), (at, at, vec![("b".to_owned(), 2, 2)]));
    assert_eq!(store.tombstone_len(), 0);
    assert_eq!(store.authority(Some("own"), true), Err(Error::UnknownToken));
}

#[test]
fn inconsistent_tokens_are_rejected() {
    let mut tokens = Tokens::with_totals(Index(9), Index(4));
    let at = |id: &str, created, modified| Token {
        create_index: Index(created),
        modify_index: Index(modified),
        ..token(id, "")
    };
    assert_eq!(tokens.load(at("b", 2, 3)), Ok(()));
    assert_eq!(tokens.load(at("a", 2, 3)), Err("tokens are duplicated or not sorted by ID"));
    assert_eq!(tokens.load(at("b", 2, 3)), Err("tokens are duplicated or not sorted by ID"));
    for (created, modified) in [(0, 1), (3, 2), (2, 10)] {
        assert_eq!(tokens.load(at("c", created, modified)), Err("a token has an invalid create or modify index"));
    }
    assert_eq!(tokens.load_tombstone("b", Index(5)), Err("a token exists and also has a tombstone"));
    for index in [4, 10] {
        let rejected = tokens.load_tombstone("d", Index(index));
        assert_eq!(rejected, Err("the tombstone of a deleted token has an invalid index"));
    }
    assert_eq!(tokens.load_tombstone("d", Index(5)), Ok(()));
}

pub(super) fn restore(store: &mut Store, image: Store) {
    let id = Uuid::from_u128(store.index().0.into());
    let pieces: Vec<Bytes> = Encoder::new(Bytes::new(), image, 70).collect();
    let count = u32::try_from(pieces.len()).unwrap();
    let steps = (0..).zip(pieces).map(|(number, bytes)| Step::Piece { number, bytes });
    for step in steps.chain([Step::Finish { pieces: count }]) {
        store.apply(store.index().next(), AnyCommand::Restore { id, step }).response.unwrap();
    }
}
