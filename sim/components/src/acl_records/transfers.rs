//! Checks the ACL records that reach a store through an import, a restore or replication.

use std::sync::Arc;

use lictor_core::api::acl::{ANONYMOUS, Change, Kind, Page, Policy, RecordKey, Request, Role, Token, TokenSpec};
use lictor_core::api::snapshot::Step;
use lictor_core::api::{Error, ReadOptions};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::acl::{self, AuthCommand, Stamp};
use lictor_core::store::{Command, Contents, Store};
use uuid::Uuid;

use super::replica::{next_page, replicate};
use super::{apply, change, compare, image, new_store, reload};
use crate::harness::{CheckOutcome, RngExt as _};

/// The digest of the records in [`digest`]. Datacenters on different releases compare digests, so this value must
/// never change.
const DIGEST: u64 = 0xe0a5_2c71_71a7_2da6;

fn set_token(store: &mut Store, id: &str, kind: Kind) {
    apply(store, Command::Acl(acl::Command::Set(Token { id: id.to_owned(), kind, ..Token::default() })));
}

fn restore(store: &mut Store, snapshot: &Store, id: Uuid) {
    apply(store, Command::Restore { id, step: Step::Piece { number: 0, bytes: image(snapshot) } });
    apply(store, Command::Restore { id, step: Step::Finish { pieces: 1 } });
}

fn synchronize(primary: &Store, replica: &mut Store) -> CheckOutcome {
    let (page, ..) = next_page(primary, replica)?;
    apply(replica, replicate(&page));
    compare("acl/replica-cursor", &"after a complete page", &replica.replica_cursor(), &Some(&page.to))
}

fn policy(id: Uuid, name: &str) -> Policy {
    Policy { id, name: name.to_owned(), ..Policy::default() }
}

fn role(id: Uuid, name: &str) -> Role {
    Role { id, name: name.to_owned(), ..Role::default() }
}

pub(super) fn digest(_: &mut Rng) -> CheckOutcome {
    let mut store = new_store();
    change(&mut store, Uuid::from_u128(1_001), Change::SetPolicy(policy(Uuid::nil(), "p")))?;
    change(&mut store, Uuid::from_u128(1_002), Change::SetRole(role(Uuid::nil(), "r")))?;
    set_token(&mut store, "t", Kind::Client);
    compare(
        "acl/stable-digest",
        &"the digest of fixed records",
        &next_page(&store, &new_store())?.0.digest,
        &Some(DIGEST),
    )
}

/// Imports two records of one type. The store must accept them if and only if they are consistent.
pub(super) fn import(rng: &mut Rng) -> CheckOutcome {
    let (created, modified) = *rng.pick(&[(1, 1), (1, 3), (2, 2), (3, 3), (0, 1), (3, 2), (1, 4)]);
    let (number, name) = (*rng.pick(&[0, 7, 8, 8, 8, 8]), *rng.pick(&["a", "A", "b", "b", "b", "b"]));
    let (mut contents, kind) = (Contents { index: Index(3), ..Contents::default() }, rng.below(3));
    for (number, name, created, modified) in [(7, "a", 1, 2), (number, name, created, modified)] {
        let (id, create_index, modify_index) = (Uuid::from_u128(number), Index(created), Index(modified));
        match kind {
            0 => contents.tokens.push(Token { id: name.to_owned(), create_index, modify_index, ..Token::default() }),
            1 => contents.policies.push(Policy { create_index, modify_index, ..policy(id, name) }),
            _ => contents.roles.push(Role { create_index, modify_index, ..role(id, name) }),
        }
    }
    let is_distinct = if kind == 0 { name != "a" } else { (number, name) == (8, "b") };
    let is_valid = is_distinct && [1, created, modified, 3].is_sorted();
    compare("acl/import", &contents, &contents.clone().into_store().is_ok(), &is_valid)
}

/// Draws a store, and returns whether its history proves that ACLs were bootstrapped.
fn draw_history(rng: &mut Rng, protocol: Protocol) -> (Store, bool) {
    let (mut store, history) = (Store::default(), rng.below(7));
    apply(&mut store, Command::Upgrade { to: protocol });
    if history > 0 {
        set_token(&mut store, ANONYMOUS, if history == 3 { Kind::Management } else { Kind::Client });
    }
    if history >= 4 {
        set_token(&mut store, "t", Kind::Client);
    }
    if history >= 5 {
        apply(&mut store, Command::Acl(acl::Command::Destroy { id: "t".to_owned() }));
    }
    if history == 6 {
        let up_to = store.index();
        apply(&mut store, Command::ReapTombstones { up_to });
    }
    (store, history >= 3)
}

/// Checks that neither a restore nor an upgrade allows a second bootstrap.
pub(super) fn bootstrap(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "acl/stays-bootstrapped";
    // Protocols 8 and 9 record less about a bootstrap, and an upgrade must make up for that.
    let protocol = *rng.pick(&[Protocol::V8, Protocol::V9, Protocol::NEWEST]);
    let ((mut store, was_bootstrapped), (snapshot, _)) = (draw_history(rng, protocol), draw_history(rng, protocol));
    compare(RULE, &store, &(store.reset_index() > Index(0)), &was_bootstrapped)?;
    let anonymous = store.authority(rng.one_in(2).then_some(""), true).map(|caller| caller.may_read_key(b"k"));
    compare("acl/permissions", &"a caller without a token", &anonymous, &Ok(true))?;

    let latest = store.reset_index().max(snapshot.reset_index());
    restore(&mut store, &snapshot, rng.uuid());
    compare("acl/tombstones", &"after a restore", &store.tombstone_len(), &0)?;
    if protocol < Protocol::V10 {
        let result = store.read(&Request::Changes { cursor: Box::default(), read: ReadOptions::default() });
        let is_refused = result.as_ref().is_some_and(|it| matches!(it.reply, Err(Error::NotYet { .. })));
        compare("acl/page", &result, &is_refused, &true)?;
    }
    // Before protocol 9, a restore can erase the evidence of a bootstrap, so the upgrade must assume one.
    let expected = match store.reset_index() {
        _ if protocol >= Protocol::V9 => latest,
        Index(0) if store.token(ANONYMOUS).is_some() => store.restored_at(),
        index => index,
    };
    apply(&mut store, Command::Upgrade { to: Protocol::NEWEST });
    compare(RULE, &(protocol, &snapshot), &store.reset_index(), &expected)?;
    reload(&mut store)
}

/// Creates a random subset of three local tokens, and returns their secrets.
fn add_local_tokens(rng: &mut Rng, store: &mut Store) -> Vec<&'static str> {
    let secrets: Vec<&str> = ["a", "b", "c"].into_iter().filter(|_| rng.one_in(3)).collect();
    for secret in &secrets {
        let token =
            TokenSpec { secret: (*secret).to_owned(), local_to: Some("dc2".to_owned()), ..TokenSpec::default() };
        let stamp = Stamp { id: rng.uuid(), ..Stamp::default() };
        apply(
            store,
            Command::Acl(acl::Command::Auth { command: Box::new(AuthCommand::CreateLocalToken(token)), stamp }),
        );
    }
    secrets
}

/// Checks that replication never changes a replica's local tokens, and that a restore changes only those tokens.
pub(super) fn local_tokens(rng: &mut Rng) -> CheckOutcome {
    let expect = |when: &str, store: &Store, local: &[&str]| {
        let secrets: Vec<&str> = store.tokens().map(|token| token.id.as_str()).collect();
        compare("acl/local-tokens", &when, &secrets, &[local, &["global"]].concat())
    };
    let (mut primary, mut replica, mut snapshot) = (new_store(), new_store(), new_store());
    let (own, saved) = (add_local_tokens(rng, &mut replica), add_local_tokens(rng, &mut snapshot));
    add_local_tokens(rng, &mut primary);
    set_token(&mut primary, "global", Kind::Client);
    set_token(&mut snapshot, "outdated", Kind::Client);
    synchronize(&primary, &mut replica)?;
    set_token(&mut primary, "a", Kind::Client);
    apply(&mut primary, Command::Acl(acl::Command::Destroy { id: "a".to_owned() }));
    synchronize(&primary, &mut replica)?;
    expect("after replication", &replica, &own)?;

    let list = Request::List { read: ReadOptions::default() };
    restore(&mut replica, &snapshot, rng.uuid());
    expect("after a restore", &replica, &saved)?;
    compare("acl/token-list", &"after a restore", &replica.changed(&list), &Some(replica.restored_at()))?;
    reload(&mut replica)?;
    restore(&mut primary, &replica, rng.uuid());
    compare("acl/replica-cursor", &"after a primary restores a replica's snapshot", &primary.replica_cursor(), &None)
}

/// Replicates a policy and a role whose names still belong to other records. The former holders must remain until a
/// later page deletes them, and the replica must be able to restart in between.
pub(super) fn name_collision(rng: &mut Rng) -> CheckOutcome {
    let (mut replica, ids) = (new_store(), [rng.uuid(), rng.uuid()]);
    for (step, count) in [1, 2, 1].into_iter().enumerate() {
        let mut page = Page::default();
        (page.from.tokens, page.to.tokens) = (Index(step as u64), Index(step as u64 + 1));
        let (id, name) = (ids[step.min(1)], *rng.pick(&["web", "Web"]));
        (page.policies, page.roles) = (vec![Arc::new(policy(id, name))], vec![Arc::new(role(id, name))]);
        if step == 2 {
            page.deleted = vec![RecordKey::Policy(ids[0]), RecordKey::Role(ids[0])];
        }
        apply(&mut replica, replicate(&page));
        reload(&mut replica)?;
        let Contents { policies, roles, .. } = replica.contents();
        let all = policies.iter().map(|it| (it.id, &it.name)).chain(roles.iter().map(|it| (it.id, &it.name)));
        let holders: Vec<Uuid> = all.filter(|it| it.1.eq_ignore_ascii_case(name)).map(|it| it.0).collect();
        compare("acl/name-collision", &page, &(holders, policies.len(), roles.len()), &(vec![id; 2], count, count))?;
    }
    Ok(())
}
