//! Tests of tokens with policies and roles, and of the ACL bootstrap.

use super::tests::{apply, destroy, restore, set, store, through_image};
use super::*;
use crate::api::Reply;
use crate::api::acl::{Change, GLOBAL_MANAGEMENT, Grants, RuleSet, TokenSpec};
use crate::rules::acl::Access;
use crate::state::store::Command as AnyCommand;

fn upgraded(mut store: Store) -> Store {
    store.apply(store.index().next(), AnyCommand::Upgrade { to: Protocol::V9 });
    store
}

fn try_change(store: &mut Store, change: Change, reset_index: Index) -> (Uuid, Reply) {
    let [id, secret] = [1, 2].map(|high| Uuid::from_u64_pair(high, store.index().0));
    let stamp = Stamp { id, secret, time: Duration::from_secs(100), reset_index };
    (id, apply(store, Command::Change { change: Box::new(change), stamp }).response)
}

/// Applies a change, and returns the ID of the record that it creates.
fn change(store: &mut Store, change: Change) -> Uuid {
    let (id, reply) = try_change(store, change, Index(0));
    reply.map(|_| id).unwrap()
}

fn policy(store: &mut Store, rules: &str, only: &[&str]) -> Uuid {
    let rules = RuleSet::new(rules.to_owned(), only.iter().map(|name| (*name).to_owned()).collect());
    change(store, Change::SetPolicy(Policy { name: store.index().to_string(), rules, ..Policy::default() }))
}

fn spec(secret: &str, policies: &[Uuid]) -> TokenSpec {
    let grants = Grants { policies: policies.iter().map(|id| (*id).into()).collect(), ..Grants::default() };
    TokenSpec { secret: secret.to_owned(), grants, ..TokenSpec::default() }
}

fn bootstraps(store: &mut Store, reset_index: Index) -> bool {
    try_change(store, Change::Bootstrap { secret: String::new() }, reset_index).1.is_ok()
}

#[test]
fn bootstrap_works_once_and_after_each_reset() {
    let mut store = upgraded(store());
    set(&mut store, ANONYMOUS, "");
    assert!(bootstraps(&mut store, Index(0)));
    let reset_index = store.reset_index();
    let secret = store.tokens().next().unwrap().id.clone();
    assert!(store.authority(Some(&secret), false).unwrap().may_manage());
    destroy(&mut store, &secret);
    restore(&mut store, Store::default());
    let mut store = through_image(&store, 50).unwrap();
    assert_eq!([Index(0), reset_index, reset_index].map(|index| bootstraps(&mut store, index)), [false, true, false]);
}

#[test]
fn older_store_that_ever_had_tokens_counts_as_bootstrapped() {
    for (id, rules, is_gone, is_open) in [
        (ANONYMOUS, "", false, true),
        (ANONYMOUS, "management", false, false),
        ("a", "", false, false),
        ("a", "", true, false),
    ] {
        let mut older = store();
        set(&mut older, id, rules);
        if is_gone {
            destroy(&mut older, id);
            older.apply(older.index().next(), AnyCommand::ReapTombstones { up_to: older.index() });
        }
        let mut restored = upgraded(store());
        restore(&mut restored, older.clone());
        for mut store in [upgraded(through_image(&older, 50).unwrap()), restored] {
            assert_eq!(bootstraps(&mut store, Index(0)), is_open, "{id} {rules} {is_gone}");
        }
    }
}

#[test]
fn legacy_acl_rule_stays_ignored_after_upgrade() {
    let mut store = store();
    set(&mut store, "old", r#"acl = "write""#);
    let mut store = upgraded(store);
    let accessor = store.token("old").unwrap().accessor();
    change(&mut store, Change::CloneToken { accessor, description: String::new() });
    apply(&mut store, Command::Clone { source: "old".to_owned(), id: "copy".to_owned() });
    let access = |token: &Arc<Token>| store.authority(Some(&token.id), true).unwrap().acl_access();
    assert_eq!(store.tokens().map(access).collect::<Vec<_>>(), [Access::Deny; 3]);
}

#[test]
fn resolved_tokens_have_the_rules_of_each_datacenter() {
    let mut store = upgraded(store());
    let all = policy(&mut store, r#"key_prefix "a" { policy = "write" }"#, &[]);
    let east = policy(&mut store, r#"key "ab" { policy = "read" } key "e" { policy = "write" }"#, &["east"]);
    change(&mut store, Change::CreateToken(spec("t", &[all, east])));
    change(
        &mut store,
        Change::CreateToken(TokenSpec { local_to: Some("east".to_owned()), ..spec("local", &[GLOBAL_MANAGEMENT]) }),
    );
    change(&mut store, Change::CreateToken(spec("almost", &[GLOBAL_MANAGEMENT, east])));
    assert!(through_image(&store, 50).unwrap() == store);
    let writes = |authority: Authority| {
        ["a", "ab", "e"].into_iter().filter(|key| authority.may_write_key(key.as_bytes())).collect::<Vec<_>>().join(" ")
    };
    let scope = |datacenter| Scope { datacenter, keeps_tokens: false, allows_by_default: false };
    for (secret, east, west, by_older_agents) in
        [("t", "a e", Some("a ab"), "a"), ("local", "a ab e", None, ""), ("almost", "a e", Some("a ab e"), "a e")]
    {
        let told = store.tokens.resolved(store.tokens.get(secret).unwrap());
        for (datacenter, expected) in [("east", Some(east)), ("west", west)] {
            for authority in
                [authority_of(&told, scope(datacenter)), store.authority_in(scope(datacenter), Some(secret))]
            {
                assert_eq!(authority.ok().map(writes).as_deref(), expected, "{secret} in {datacenter}");
            }
        }
        let bare = Arc::new(Token { details: None, ..Token::clone(&told) });
        assert_eq!(writes(authority_of(&bare, scope("west")).unwrap()), by_older_agents, "{secret}");
    }
}

#[test]
fn legacy_requests_do_not_extend_token_expiry() {
    let mut store = upgraded(store());
    let accessor = change(
        &mut store,
        Change::CreateToken(TokenSpec { ttl: Some(Duration::from_secs(60)), ..spec("t", &[GLOBAL_MANAGEMENT]) }),
    );
    set(&mut store, "t", "");
    assert!(!store.authority(Some("t"), false).unwrap().may_manage());
    apply(&mut store, Command::Clone { source: "t".to_owned(), id: "copy".to_owned() });
    assert_eq!(["t", "copy"].map(|id| store.token(id).unwrap().accessor() == accessor), [true, false]);
    for (seconds, left) in [(159, 2), (160, 0)] {
        apply(&mut store, Command::Expire { until: Duration::from_secs(seconds) });
        assert_eq!((store.tokens().count(), store.next_expiry().is_some()), (left, left > 0));
    }
}
