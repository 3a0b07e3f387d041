//! Replicates ACL records from the primary datacenter, one page at a time. Checks the contents of each page, and the
//! replica's state after applying it.

use std::collections::BTreeSet;

use lictor_core::api::acl::{Cursor, Page, RecordKey, Request, Token, TokenDetails};
use lictor_core::api::snapshot::Step;
use lictor_core::api::{ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::{Command, QueryResult, Store, acl};
use lictor_core::time::Duration;
use lictor_model::acl::Tables;

use super::primary::{LARGE_BYTES, Primary, notified, topics};
use super::{apply, apply_to_both, compare, image, new_store, new_tables, reload};
use crate::harness::{CheckOutcome, RngExt as _};

/// The maximum number of records on a replication page. It is also the maximum number of expired tokens that one
/// command removes.
const BATCH: usize = 1_024;
/// The maximum number of stale records that a replica deletes per page during a full copy from the primary.
const MAX_SWEPT: usize = 2_048;

/// The number of commands in [`random_commands`].
const STEPS: u32 = 250;

/// Applies random commands to a primary, and replicates them.
pub(super) fn random_commands(rng: &mut Rng) -> CheckOutcome {
    let mut primary = Primary::new()?;
    let mut replica = Replica::new();
    for step in 0..STEPS {
        // Large records are expensive, so only the last commands write them.
        let has_large_records = step + 60 > STEPS;
        match rng.below(150) {
            0 if !has_large_records => {
                primary = Primary::new()?;
                replica.may_differ = true;
            }
            1 => reload(&mut primary.store)?,
            2..8 => replica.disturb(rng)?,
            8..50 => replica.fetch_page(&primary)?,
            _ => {}
        }
        primary.step(rng, has_large_records)?;
    }
    replica.catch_up(&primary)?;
    Replica::new().catch_up(&primary)
}

/// Reads the next page of changes that `replica` needs from `primary`. Returns the page, the index that is reported to
/// the client, and the index at which the result last changed.
pub(super) fn next_page(primary: &Store, replica: &Store) -> Result<(Box<Page>, Index, Index), String> {
    let cursor = Box::new(replica.replica_cursor().cloned().unwrap_or_default());
    match primary.read(&Request::Changes { cursor, read: ReadOptions::default() }) {
        Some(QueryResult { index, changed, reply: Ok(Response::AclChanges(read)) }) => Ok((read.value, index, changed)),
        other => Err(violation!("acl/page", "a request for a page of changes returned {other:?}")),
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

struct Replica {
    store: Store,
    tables: Tables,
    /// Whether the primary's store has been rebuilt since the replica was last in sync. After a rebuild, the replica's
    /// old cursor may happen to look valid to the primary, even though the two stores hold different records.
    may_differ: bool,
}

impl Replica {
    fn new() -> Self {
        Self { store: new_store(), tables: new_tables(), may_differ: false }
    }

    /// Restarts, restores or detaches the replica, or writes to it.
    fn disturb(&mut self, rng: &mut Rng) -> CheckOutcome {
        let Self { store, tables, .. } = self;
        let cursor = store.replica_cursor().cloned();
        let mut command = acl::Command::Destroy { id: "absent".to_owned() };
        match rng.below(5) {
            0 => reload(store)?,
            1 => {
                let id = rng.uuid();
                apply(store, Command::Restore { id, step: Step::Piece { number: 0, bytes: image(&new_store()) } });
                apply(store, Command::Restore { id, step: Step::Finish { pieces: 1 } });
                compare("acl/replica-kept", &"the restore index", &store.restored_at(), &store.visible_index())?;
                tables.restore(store.visible_index(), &new_tables());
            }
            2 => command = acl::Command::Detach,
            3 => command = acl::Command::Set(Token { id: format!("own-{}", store.index()), ..Token::default() }),
            _ => {}
        }
        apply_to_both(store, tables, &command)?;
        compare("acl/replica-kept", &command, &store.replica_cursor().cloned(), &cursor.filter(|_| tables.is_replica()))
    }

    fn fetch_page(&mut self, primary: &Primary) -> CheckOutcome {
        let from = self.store.replica_cursor().cloned().unwrap_or_default();
        let (page, index, changed) = next_page(&primary.store, &self.store)?;
        let indexes = [from.deleted, from.policies, from.roles, from.tokens];
        let is_covered =
            from.deleted >= primary.floor && indexes.iter().all(|it| (Index(1)..=primary.changed).contains(it));
        let expected = (&from, primary.changed, if is_covered { primary.changed } else { Index(u64::MAX) });
        compare("acl/page", &"the cursor and indexes", &(&page.from, index, changed), &expected)?;
        if !is_covered {
            let start = Some(RecordKey::Policy(uuid::Uuid::nil()));
            compare("acl/page", &"the start of a full copy", &page.scanned_after, &start)?;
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
        require!(large == 4 || large < 4 && may_be_short, "acl/page-size", "a page has {large} large records");
        self.apply_page(primary, &page)
    }

    fn apply_page(&mut self, primary: &Primary, page: &Page) -> CheckOutcome {
        let before = self.tables.versions();
        let applied =
            apply_to_both(&mut self.store, &mut self.tables, &acl::Command::Replicate(Box::new(page.clone())))?;
        let after = self.tables.versions();
        let changed: BTreeSet<_> =
            before.keys().chain(after.keys()).filter(|it| before.get(it) != after.get(it)).collect();
        compare("acl/notified-topics", &"a page", &notified(&applied.touched), &topics(changed.iter().copied()))?;
        let stored = primary.tables.versions();
        let grants = page.tokens.iter().flat_map(|it| &it.details).map(|it| &it.grants);
        for grants in grants.chain(page.roles.iter().map(|it| &it.grants)).filter(|_| !self.may_differ) {
            let links = grants.policies.iter().map(|link| RecordKey::Policy(link.id));
            let mut links = links.chain(grants.roles.iter().map(|link| RecordKey::Role(link.id)));
            let missing = links.find(|key| stored.contains_key(key) && !after.contains_key(key));
            compare("acl/page-order", &"a linked record that has not arrived", &missing, &None)?;
        }
        let is_equal = page.digest.is_some() && self.tables.is_copy_of(&primary.tables);
        let needs_full_copy = page.digest.is_some() && !is_equal;
        require!(!needs_full_copy || self.may_differ, "acl/replica-equal", "the last page left different records");
        self.may_differ &= !is_equal;
        let cursor = if needs_full_copy { Cursor::default() } else { page.to.clone() };
        compare("acl/replica-cursor", &"after a page", &self.store.replica_cursor(), &Some(&cursor))?;
        if cursor != page.from {
            let mut stale = page.clone();
            stale.deleted.extend(after.into_keys());
            let applied = apply(&mut self.store, replicate(&stale));
            let actual = (applied.touched, self.store.replica_cursor());
            compare("acl/replica-cursor", &"after a page with an old cursor", &actual, &(Vec::new(), Some(&cursor)))?;
        }
        Ok(())
    }

    /// Fetches pages until the replica equals the primary.
    fn catch_up(&mut self, primary: &Primary) -> CheckOutcome {
        for _ in 0..primary.tables.versions().len() + 3 {
            self.fetch_page(primary)?;
            if self.tables.is_copy_of(&primary.tables) {
                return Ok(());
            }
        }
        Err(violation!("acl/replica-equal", "the replica does not catch up with an idle primary"))
    }
}

/// Checks that an incremental page has exactly the changes between its two cursors.
fn check_changes(primary: &Primary, page: &Page) -> CheckOutcome {
    let (from, to) = (&page.from, &page.to);
    let deleted = primary.tombstones.iter().filter(|(_, at)| from.deleted < **at && **at <= to.deleted);
    let expected: BTreeSet<_> = deleted.map(|(key, _)| key).collect();
    compare("acl/page", &("the deletions", from, to), &page.deleted.iter().collect(), &expected)?;
    let mut written = primary.tables.versions();
    written.retain(|key, at| match key {
        RecordKey::Policy(_) => from.policies < *at && *at <= to.policies,
        RecordKey::Role(_) => from.roles < *at && *at <= to.roles,
        _ => from.tokens < *at && *at <= to.tokens,
    });
    compare(
        "acl/page",
        &("the writes", from, to),
        &page.written().collect::<BTreeSet<_>>(),
        &written.into_keys().collect(),
    )?;
    let is_last = [to.deleted, to.policies, to.roles, to.tokens] == [primary.changed; 4];
    let actual = (page.digest.is_some(), &page.scanned_after, &to.scan);
    compare("acl/page", &("the digest and the scan", to), &actual, &(is_last, &None, &None))
}

/// Checks the batch limits: how many records one replication page writes or deletes, and how many expired tokens one
/// command removes.
pub(super) fn large_tables(rng: &mut Rng) -> CheckOutcome {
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
    compare("acl/page-size", &"the copied and stale tokens after each page", &progress, &expected.to_vec())?;
    apply(&mut primary, Command::Acl(acl::Command::Expire { until: Duration::ZERO }));
    compare("acl/expiry-batch", &"the remaining tokens", &primary.tokens().count(), &(wanted - BATCH))?;
    // A page never ends between the changes of one log entry.
    apply(&mut primary, Command::Acl(acl::Command::Expire { until: Duration::ZERO }));
    let (page, ..) = next_page(&primary, &replica)?;
    compare("acl/page-size", &"the deletions", &(page.deleted.len(), page.digest), &(BATCH, None))
}
