//! Tests of ACL replication between two stores.

use bytes::Bytes;
use proptest::prelude::*;
use uuid::Uuid;

use super::feed::portable;
use super::{AuthCommand, Command, Stamp, VerifiedLogin};
use crate::api::acl::{
    ANONYMOUS, AuthMethod, BindingRule, Change, Grants, Page, Policy, Request, Role, RuleSet, Token, TokenDetails,
    TokenSpec,
};
use crate::api::snapshot::Step;
use crate::api::{Error, Reply, Response};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::state::store::image::{Decoder, Encoder};
use crate::state::store::{self, Store};

fn apply(store: &mut Store, command: store::Command) {
    store.apply(store.index().next(), command);
}

fn upgraded(to: Protocol) -> Store {
    let mut store = Store::default();
    apply(&mut store, store::Command::Upgrade { to });
    store
}

fn set(store: &mut Store, id: &str) {
    apply(store, store::Command::Acl(Command::Set(Token { id: id.to_owned(), ..Token::default() })));
}

fn destroy(store: &mut Store, id: &str) {
    apply(store, store::Command::Acl(Command::Destroy { id: id.to_owned() }));
}

fn change(store: &mut Store, change: Change) {
    let id = Uuid::from_u128(1000 + u128::from(store.visible_index().0));
    let stamp = Stamp { id, secret: Uuid::new_v5(&id, b""), ..Stamp::default() };
    apply(store, store::Command::Acl(Command::Change { change: Box::new(change), stamp }));
}

fn with_tokens(prefix: &str, count: usize) -> Store {
    let mut store = upgraded(Protocol::V10);
    set(&mut store, ANONYMOUS);
    (0..count).for_each(|n| set(&mut store, &format!("{prefix}{n:05}")));
    store
}

fn restore(store: &mut Store, image: &Store) {
    let id = Uuid::from_u128(store.index().0.into());
    let mut pieces = 0;
    for bytes in Encoder::new(Bytes::new(), image.clone(), 1 << 20) {
        apply(store, store::Command::Restore { id, step: Step::Piece { number: pieces, bytes } });
        pieces += 1;
    }
    apply(store, store::Command::Restore { id, step: Step::Finish { pieces } });
    assert_eq!(store.restored_at(), store.visible_index());
}

/// Fetches and applies one page.
fn step(primary: &Store, replica: &mut Store) -> Box<Page> {
    let cursor = Box::new(replica.replica_cursor().cloned().unwrap_or_default());
    let reply = primary.read(&Request::Changes { cursor, read: Default::default() }).unwrap().reply;
    let Ok(Response::AclChanges(read)) = reply else { panic!("{reply:?}") };
    apply(replica, store::Command::Acl(Command::Replicate(read.value.clone())));
    read.value
}

/// Replicates from `primary` to `replica` until both have the same ACL records. Returns the pages of records that were
/// transferred.
fn sync(primary: &Store, replica: &mut Store) -> Vec<Page> {
    let mut pages: Vec<Page> = Vec::new();
    while pages.last().is_none_or(|page| !replica.is_confirmed_by(page)) {
        assert!(pages.len() < 20, "replication does not converge");
        pages.push(*step(primary, replica));
    }
    let records = |store: &Store| {
        let all = store.contents();
        let policies: Vec<_> = all.policies.into_iter().map(|it| (it.id, it.name, it.rules)).collect();
        let roles: Vec<_> = all.roles.into_iter().map(|it| (it.id, it.name, it.grants)).collect();
        (all.tokens.iter().map(portable).collect::<Vec<_>>(), policies, roles)
    };
    assert!(records(primary) == records(replica));
    assert!(replica.has_complete_replica() && replica.replicated_index() > Index(0));
    pages
}

fn assert_survives_an_image(store: &Store) {
    let mut decoder = Decoder::new();
    Encoder::new(Bytes::new(), store.clone(), 100).try_for_each(|piece| decoder.feed(&piece)).unwrap();
    assert!(decoder.finish().unwrap().1 == *store);
}

#[test]
fn deletion_overtakes_a_full_copy_and_bulk_writes() {
    let (mut primary, mut replica) = (with_tokens("t", 2500), upgraded(Protocol::V10));
    step(&primary, &mut replica);
    assert!(replica.token("t00001").is_some() && !replica.has_complete_replica());
    assert_survives_an_image(&replica);
    (0..1500).for_each(|n| set(&mut primary, &format!("s{n}")));
    destroy(&mut primary, "t00001");
    assert!(step(&primary, &mut replica).digest.is_none());
    assert!(replica.token("t00001").is_none());
    sync(&primary, &mut replica);
    set(&mut primary, "one more");
    assert_eq!(sync(&primary, &mut replica).iter().map(|page| page.written().count()).collect::<Vec<_>>(), [1]);
}

#[test]
fn replica_follows_a_rebuilt_primary() {
    // The new history is shorter than, as long as, or longer than the old one.
    for (before, after) in [(2500, 3), (5, 5), (5, 9)] {
        let mut replica = upgraded(Protocol::V10);
        sync(&with_tokens("old", before), &mut replica);
        sync(&with_tokens("new", after), &mut replica);
    }
}

#[test]
fn repeated_page_does_not_resurrect_a_token() {
    let (mut primary, mut replica) = (with_tokens("t", 1), upgraded(Protocol::V10));
    let first = step(&primary, &mut replica);
    destroy(&mut primary, "t00000");
    sync(&primary, &mut replica);
    apply(&mut replica, store::Command::Acl(Command::Replicate(first)));
    assert!(replica.token("t00000").is_none());
}

#[test]
fn restore_keeps_a_replica_until_it_is_detached() {
    let (mut replica, planted) = (upgraded(Protocol::V10), with_tokens("planted", 1));
    sync(&with_tokens("t", 1), &mut replica);
    restore(&mut replica, &planted);
    assert!(replica.token("t00000").is_some() && replica.token("planted00000").is_none());
    assert_survives_an_image(&replica);
    apply(&mut replica, store::Command::Acl(Command::Detach));
    restore(&mut replica, &planted);
    assert!(replica.token("planted00000").is_some());
}

#[test]
fn upgrade_does_not_reopen_the_bootstrap_after_a_restore() {
    for is_restored in [false, true] {
        let mut store = upgraded(Protocol::V7);
        if is_restored {
            set(&mut store, "root");
            restore(&mut store, &Store::default());
        }
        set(&mut store, ANONYMOUS);
        apply(&mut store, store::Command::Upgrade { to: Protocol::V10 });
        assert_eq!(store.reset_index() > Index(0), is_restored);
        assert_survives_an_image(&store);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn replica_converges_after_any_history(steps in prop::collection::vec((0..12, 0..3_usize, 0..3_usize), 1..60)) {
        let (mut primary, mut replica) = (with_tokens("t", 2), upgraded(Protocol::V10));
        let (mut saved, mut is_restored) = (primary.clone(), false);
        for (kind, n, m) in steps {
            let all = primary.contents();
            let (policy, role) = (all.policies.get(n).map(|it| it.id), all.roles.get(n).map(|it| it.id));
            let grants = Grants { policies: policy.into_iter().map(Into::into).collect(), ..Grants::default() };
            let (name, rules) = (format!("name{m}"), RuleSet::new(format!("key \"{m}\" {{ policy = \"read\" }}"), vec![]));
            match kind {
                0 => set(&mut primary, &format!("t{n:05}")),
                1 => destroy(&mut primary, &format!("t{n:05}")),
                2 => change(&mut primary, Change::CreateToken(TokenSpec { grants, ..TokenSpec::default() })),
                3 | 4 => change(&mut primary, Change::SetPolicy(Policy { id: policy.unwrap_or_default(), name, rules, ..Policy::default() })),
                5 => change(&mut primary, Change::SetRole(Role { id: role.unwrap_or_default(), name, grants, ..Role::default() })),
                6 => change(&mut primary, Change::DeletePolicy(policy.unwrap_or_default())),
                7 => change(&mut primary, Change::DeleteRole(role.unwrap_or_default())),
                8 => apply(&mut primary, store::Command::ReapTombstones { up_to: all.index }),
                9 if is_restored => saved = primary.clone(),
                9 => restore(&mut primary, &saved),
                _ => prop_assert_eq!(sync(&primary, &mut replica).len(), 1, "the digest never has to repair anything"),
            }
            is_restored ^= kind == 9;
        }
        sync(&primary, &mut replica);
        assert_survives_an_image(&primary);
        assert_survives_an_image(&replica);
    }
}

fn auth(store: &mut Store, command: AuthCommand) -> Reply {
    let stamp = Stamp::new(Uuid::from_u128(5000 + u128::from(store.visible_index().0)), None);
    let command = Command::Auth { command: Box::new(command), stamp };
    store.apply(store.index().next(), store::Command::Acl(command)).response
}

/// Creates the auth method `m` with one rule, and returns a verified login for that method.
fn add_method(store: &mut Store) -> VerifiedLogin {
    auth(store, AuthCommand::SetMethod(AuthMethod { name: "m".to_owned(), ..AuthMethod::default() })).unwrap();
    auth(store, AuthCommand::SetRule(BindingRule { auth_method: "m".to_owned(), ..BindingRule::default() })).unwrap();
    let token = TokenSpec { auth_method: "m".to_owned(), local_to: Some("dc2".to_owned()), ..TokenSpec::default() };
    let method_created = store.auth_method("m").unwrap().create_index;
    VerifiedLogin { token, rules: "operator = \"read\"".to_owned(), method_created }
}

fn local_secrets(store: &Store) -> Vec<String> {
    store.tokens().filter(|token| token.is_stored_locally()).map(|token| token.id.clone()).collect()
}

/// Replicates until the replica is up to date.
fn catch_up(primary: &Store, replica: &mut Store) {
    let is_done = (0..10).any(|_| {
        let page = step(primary, replica);
        replica.is_confirmed_by(&page)
    });
    assert!(is_done, "the digests differ");
}

#[test]
fn replication_neither_sends_nor_deletes_local_tokens() {
    let (mut primary, mut replica) = (with_tokens("t", 3), upgraded(Protocol::V10));
    catch_up(&primary, &mut replica);
    for store in [&mut primary, &mut replica] {
        let login = add_method(store);
        auth(store, AuthCommand::Login(login)).unwrap();
    }
    let own = local_secrets(&replica);
    assert!(replica.has_replicated_policies(), "a login does not detach the replica");
    let image = primary.clone();
    restore(&mut primary, &image);
    catch_up(&primary, &mut replica);
    assert_eq!((own.len(), local_secrets(&replica), replica.tokens().count()), (1, own, 5));
}

#[test]
fn restore_in_a_secondary_replaces_local_records_and_keeps_the_replica() {
    let (primary, mut replica) = (with_tokens("t", 3), upgraded(Protocol::V10));
    catch_up(&primary, &mut replica);
    let login = add_method(&mut replica);
    auth(&mut replica, AuthCommand::Login(login.clone())).unwrap();
    let image = replica.clone().without_replica();
    assert_eq!(image.tokens().count(), 1);
    auth(&mut replica, AuthCommand::Login(login)).unwrap();
    auth(&mut replica, AuthCommand::DeleteMethod("m".to_owned())).unwrap();
    assert_eq!((local_secrets(&replica).len(), replica.binding_rules("m").count()), (0, 0));
    restore(&mut replica, &image);
    assert_eq!((local_secrets(&replica), replica.binding_rules("m").count()), (local_secrets(&image), 1));
    assert_eq!(replica.tokens().count(), 5);
    let mut decoder = Decoder::new();
    Encoder::new(Bytes::new(), replica.clone(), 64).for_each(|piece| decoder.feed(&piece).unwrap());
    assert_eq!(decoder.finish().unwrap().1.tokens, replica.tokens);
}

#[test]
fn former_primary_keeps_a_local_token_that_its_snapshot_has_too() {
    let local = |id: &str, stored_locally| {
        let accessor = Uuid::new_v5(&Uuid::nil(), id.as_bytes());
        let details =
            TokenDetails { accessor, local_to: Some("dc2".into()), stored_locally, ..TokenDetails::default() };
        let token = Token { id: id.to_owned(), details: Some(Box::new(details)), ..Token::default() };
        store::Command::Acl(Command::Set(token))
    };
    let mut image = with_tokens("global", 1);
    apply(&mut image, local("kept", false));
    apply(&mut image, local("revoked", false));

    let mut replica = upgraded(Protocol::V15);
    apply(&mut replica, local("kept", true));
    catch_up(&with_tokens("t", 3), &mut replica);
    restore(&mut replica, &image);
    assert_eq!(local_secrets(&replica), ["kept"]);
    assert!(replica.token("revoked").is_none() && replica.token("global00000").is_none());
}

#[test]
fn login_fails_if_its_method_or_its_only_role_has_vanished() {
    let mut store = upgraded(Protocol::V10);
    let outdated = add_method(&mut store);
    auth(&mut store, AuthCommand::DeleteMethod("m".to_owned())).unwrap();
    let mut unbound = VerifiedLogin { rules: String::new(), ..add_method(&mut store) };
    unbound.token.grants.roles.push(Uuid::from_u128(77).into());
    for login in [outdated, unbound] {
        assert!(matches!(auth(&mut store, AuthCommand::Login(login)), Err(Error::LoginDenied(_))));
    }
    assert_eq!(store.tokens().count(), 0);
}
