//! Replicates ACL records from the primary datacenter, one page at a time. Checks the contents of each page, and the
//! replica's state after applying it.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::{Cursor, Page, Policy, RecordKey, Request, Role, Token, TokenDetails};
use lictor_core::api::snapshot::Step;
use lictor_core::api::{ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::{Command, QueryResult, Store, acl};
use lictor_core::time::Duration;

use super::primary::{LARGE_BYTES, Primary, notified, topics};
use super::{apply, image, new_store, reload, same};
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;
use crate::{require, violation};

/// The maximum number of records on a replication page. It is also the maximum number of expired tokens that one
/// command removes.
const BATCH: usize = 1_024;
/// The maximum number of stale records that a replica deletes per page during a full copy from the primary.
const MAX_SWEPT: usize = 2_048;

/// An ACL record in a form that can be compared across datacenters. Its indexes are left out, because each datacenter
/// assigns its own.
#[derive(Debug, PartialEq)]
enum Record {
    Policy(Policy),
    Role(Role),
    Token(Token),
}

/// Returns the records of a store, each with its modify index.
fn records(store: &Store) -> BTreeMap<RecordKey, (Record, Index)> {
    let (contents, never) = (store.contents(), Index(0));
    let mut all = BTreeMap::new();
    for it in contents.policies {
        let (key, index) = (RecordKey::Policy(it.id), it.modify_index);
        all.insert(key, (Record::Policy(Policy { create_index: never, modify_index: never, ..it }), index));
    }
    for it in contents.roles {
        let (key, index) = (RecordKey::Role(it.id), it.modify_index);
        all.insert(key, (Record::Role(Role { create_index: never, modify_index: never, ..it }), index));
    }
    for it in contents.tokens {
        let (key, index) = (RecordKey::Token(it.id.clone()), it.modify_index);
        let details =
            Some(Box::new(TokenDetails { accessor: it.accessor(), ..*it.details.clone().unwrap_or_default() }));
        all.insert(key, (Record::Token(Token { create_index: never, modify_index: never, details, ..it }), index));
    }
    all
}

fn have_same_records(one: &Store, other: &Store) -> bool {
    records(one).into_values().map(|(record, _)| record).eq(records(other).into_values().map(|(record, _)| record))
}

/// Reads the next page of changes that `replica` needs from `primary`. Returns the page, the index that is reported to
/// the client, and the index at which the result last changed.
pub(super) fn next_page(primary: &Store, replica: &Store) -> Result<(Box<Page>, Index, Index), String> {
    let cursor = Box::new(replica.replica_cursor().cloned().unwrap_or_default());
    match primary.read(&Request::Changes { cursor, read: ReadOptions::default() }) {
        Some(QueryResult { index, changed, reply: Ok(Response::AclChanges(read)) }) => Ok((read.value, index, changed)),
        other => Err(violation!("acl/page", [], "a request for a page of changes returned {other:?}")),
    }
}

pub(super) fn replicate(page: &Page) -> Command {
    Command::Acl(acl::Command::Replicate(Box::new(page.clone())))
}

fn set_token(store: &mut Store, id: String, expires: Option<Duration>) {
    let accessor = uuid::Uuid::new_v5(&uuid::Uuid::nil(), id.as_bytes());
    let details = Some(Box::new(TokenDetails { accessor, expires, ..TokenDetails::default() }));
    apply(store, Command::Acl(acl::Command::Set(Token { id, details, ..Token::default() })));
}

pub(super) struct Replica {
    store: Store,
    /// Whether the primary's store has been rebuilt since the replica was last in sync. After a rebuild, the replica's
    /// old cursor may happen to look valid to the primary, even though the two stores hold different records.
    pub(super) may_differ: bool,
}

impl Replica {
    pub(super) fn new() -> Self {
        Self { store: new_store(), may_differ: false }
    }

    /// Restarts, restores or detaches the replica, or writes to it.
    pub(super) fn disturb(&mut self, rng: &mut Rng) -> CheckOutcome {
        let (before, store) = (self.store.clone(), &mut self.store);
        let choice = rng.below(5);
        match choice {
            0 => reload(store)?,
            1 if before.replica_cursor().is_some() => {
                let id = rng.uuid();
                apply(store, Command::Restore { id, step: Step::Piece { number: 0, bytes: image(&new_store()) } });
                apply(store, Command::Restore { id, step: Step::Finish { pieces: 1 } });
                same("acl/replica-kept", &"the restore index", &store.restored_at(), &store.visible_index())?;
            }
            1 | 2 => drop(apply(store, Command::Acl(acl::Command::Destroy { id: "absent".to_owned() }))),
            3 => drop(apply(store, Command::Acl(acl::Command::Detach))),
            _ => set_token(store, format!("own-{}", store.index()), None),
        }
        let expected = (before.replica_cursor().filter(|_| choice < 3), choice < 4);
        let actual = (store.replica_cursor(), have_same_records(store, &before));
        same("acl/replica-kept", &("the cursor and the records after disturbance", choice), &actual, &expected)
    }

    pub(super) fn fetch_page(&mut self, primary: &Primary) -> CheckOutcome {
        let from = self.store.replica_cursor().cloned().unwrap_or_default();
        let (page, index, changed) = next_page(&primary.store, &self.store)?;
        let indexes = [from.deleted, from.policies, from.roles, from.tokens];
        let is_covered =
            from.deleted >= primary.floor && indexes.iter().all(|it| (Index(1)..=primary.changed).contains(it));
        let expected = (&from, primary.changed, if is_covered { primary.changed } else { Index(u64::MAX) });
        same("acl/page", &"the cursor and indexes", &(&page.from, index, changed), &expected)?;
        if !is_covered {
            let start = Some(RecordKey::Policy(uuid::Uuid::nil()));
            same("acl/page", &"the start of a full copy", &page.scanned_after, &start)?;
        } else if from.scan.is_none() {
            check_changes(primary, &page)?;
        }
        let texts = page.policies.iter().map(|it| &it.description).chain(page.roles.iter().map(|it| &it.description));
        let large = texts.chain(page.tokens.iter().map(|it| &it.name)).filter(|it| it.len() == LARGE_BYTES).count();
        let is_last = page.digest.is_some();
        // Changes to roles and tokens are held back while a full copy scans the records that they link to. The page
        // that completes such a scan need not be full, although another page follows with those changes.
        let held_back = matches!(page.scanned_after, Some(RecordKey::Policy(_) | RecordKey::Role(_)));
        let may_be_short = is_last || held_back && page.to.scan.is_none();
        require!(large == 4 || large < 4 && may_be_short, "acl/page-size", [], "a page has {large} large records");
        self.apply_page(primary, &page)
    }

    fn apply_page(&mut self, primary: &Primary, page: &Page) -> CheckOutcome {
        let before = records(&self.store);
        let applied = apply(&mut self.store, replicate(page));
        let after = records(&self.store);
        let changed: BTreeSet<_> =
            before.keys().chain(after.keys()).filter(|it| before.get(it) != after.get(it)).collect();
        same("acl/notified-topics", &"a page", &notified(&applied.touched), &topics(changed.iter().copied()))?;
        let holds_name = |key: &RecordKey| !matches!(key, RecordKey::Token(_));
        for key in changed.into_iter().filter(|key| after.contains_key(key)) {
            // A policy or role may be rewritten twice on one page, because it gives up its name to another record.
            let is_new = before.get(key).is_none_or(|(record, _)| *record != after[key].0) || holds_name(key);
            same("acl/replica-index", key, &(after[key].1, is_new), &(self.store.visible_index(), true))?;
        }
        let stored = primary.versions();
        let grants = page.tokens.iter().flat_map(|it| &it.details).map(|it| &it.grants);
        for grants in grants.chain(page.roles.iter().map(|it| &it.grants)).filter(|_| !self.may_differ) {
            let links = grants.policies.iter().map(|link| RecordKey::Policy(link.id));
            let mut links = links.chain(grants.roles.iter().map(|link| RecordKey::Role(link.id)));
            let missing = links.find(|key| stored.contains_key(key) && !after.contains_key(key));
            same("acl/page-order", &"a linked record that has not arrived", &missing, &None)?;
        }
        let is_equal = page.digest.is_some() && have_same_records(&self.store, &primary.store);
        let needs_full_copy = page.digest.is_some() && !is_equal;
        require!(!needs_full_copy || self.may_differ, "acl/replica-equal", [], "the last page left different records");
        self.may_differ &= !is_equal;
        let cursor = if needs_full_copy { Cursor::default() } else { page.to.clone() };
        same("acl/replica-cursor", &"after a page", &self.store.replica_cursor(), &Some(&cursor))?;
        if cursor != page.from {
            let mut stale = page.clone();
            stale.deleted.extend(after.into_keys());
            let applied = apply(&mut self.store, replicate(&stale));
            let actual = (applied.touched, self.store.replica_cursor());
            same("acl/replica-cursor", &"after a page with an old cursor", &actual, &(Vec::new(), Some(&cursor)))?;
        }
        Ok(())
    }

    /// Fetches pages until the replica equals the primary.
    pub(super) fn catch_up(&mut self, primary: &Primary) -> CheckOutcome {
        for _ in 0..primary.versions().len() + 3 {
            self.fetch_page(primary)?;
            if have_same_records(&self.store, &primary.store) {
                return Ok(());
            }
        }
        Err(violation!("acl/replica-equal", [], "the replica does not catch up with an idle primary"))
    }
}

/// Checks that an incremental page has exactly the changes between its two cursors.
fn check_changes(primary: &Primary, page: &Page) -> CheckOutcome {
    let (from, to) = (&page.from, &page.to);
    let deleted = primary.tombstones.iter().filter(|(_, at)| from.deleted < **at && **at <= to.deleted);
    let expected: BTreeSet<_> = deleted.map(|(key, _)| key).collect();
    same("acl/page", &("the deletions", from, to), &page.deleted.iter().collect(), &expected)?;
    let mut written = primary.versions();
    written.retain(|key, at| match key {
        RecordKey::Policy(_) => from.policies < *at && *at <= to.policies,
        RecordKey::Role(_) => from.roles < *at && *at <= to.roles,
        _ => from.tokens < *at && *at <= to.tokens,
    });
    same(
        "acl/page",
        &("the writes", from, to),
        &page.written().collect::<BTreeSet<_>>(),
        &written.into_keys().collect(),
    )?;
    let is_last = [to.deleted, to.policies, to.roles, to.tokens] == [primary.changed; 4];
    let actual = (page.digest.is_some(), &page.scanned_after, &to.scan);
    same("acl/page", &("the digest and the scan", to), &actual, &(is_last, &None, &None))
}

/// Checks the batch limits: how many records one replication page writes or deletes, and how many expired tokens one
/// command removes.
pub(super) fn check_large_tables(rng: &mut Rng) -> CheckOutcome {
    let (mut primary, mut replica) = (new_store(), new_store());
    let (wanted, stale) = (BATCH + *rng.pick(&[1, 5]), *rng.pick(&[0, MAX_SWEPT + 1]));
    (0..wanted).for_each(|number| set_token(&mut primary, format!("b{number}"), Some(Duration::ZERO)));
    (0..stale).for_each(|number| set_token(&mut replica, format!("a{number}"), None));
    let mut progress = Vec::new();
    for _ in 0..3 {
        let (page, ..) = next_page(&primary, &replica)?;
        apply(&mut replica, replicate(&page));
        let copied = replica.tokens().filter(|token| token.id.starts_with('b')).count();
        progress.push((copied, replica.tokens().count() - copied));
    }
    let expected = [(BATCH, stale.min(1)), (if stale > 0 { BATCH } else { wanted }, 0), (wanted, 0)];
    same("acl/page-size", &"the copied and stale tokens after each page", &progress, &expected.to_vec())?;
    apply(&mut primary, Command::Acl(acl::Command::Expire { until: Duration::ZERO }));
    same("acl/expiry-batch", &"the remaining tokens", &primary.tokens().count(), &(wanted - BATCH))?;
    // A page never ends between the changes of one log entry.
    apply(&mut primary, Command::Acl(acl::Command::Expire { until: Duration::ZERO }));
    let (page, ..) = next_page(&primary, &replica)?;
    same("acl/page-size", &"the deletions", &(page.deleted.len(), page.digest), &(BATCH, None))
}
