//! The tables of policies and roles: records with an ID and a unique name.

use std::sync::{Arc, LazyLock};

use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

use super::feed::checksum;
use super::rules::Parsed;
use crate::api::Error;
use crate::api::acl::{GLOBAL_MANAGEMENT, Link, Policy, Role};
use crate::id::Index;
use crate::peers::layout::Layout;
use crate::state::store::size::{self, Count};
use crate::state::store::table::after;

/// A policy or a role.
pub(in crate::state::store) trait Named: Layout + serde::Serialize + Clone + 'static {
    /// The name of the record type, for error messages.
    const KIND: &'static str;

    /// Returns the record's ID and name.
    fn names(&self) -> (Uuid, &str);

    /// Returns the fields that the store assigns: the ID, the create index and the modify index.
    fn stamps(&mut self) -> (&mut Uuid, &mut Index, &mut Index);

    /// Replaces the record's name.
    fn rename(&mut self, name: String);

    /// Parses the record's own rules, excluding those of linked policies.
    fn parse(&self) -> Arc<[Parsed]>;

    /// Returns the built-in row, if this record type has one. The built-in row exists even if it is not stored in the
    /// table.
    fn built_in() -> Option<&'static Row<Self>> {
        None
    }
}

impl Named for Policy {
    const KIND: &'static str = "Policy";

    fn names(&self) -> (Uuid, &str) {
        (self.id, &self.name)
    }

    fn stamps(&mut self) -> (&mut Uuid, &mut Index, &mut Index) {
        (&mut self.id, &mut self.create_index, &mut self.modify_index)
    }

    fn rename(&mut self, name: String) {
        self.name = name;
    }

    fn parse(&self) -> Arc<[Parsed]> {
        // In a Consul archive, the built-in policy has Consul's rule text, which lacks `exec`.
        [if self.id == GLOBAL_MANAGEMENT { Parsed::everything() } else { Parsed::of(self.rules.clone()) }].into()
    }

    fn built_in() -> Option<&'static Row<Self>> {
        static ROW: LazyLock<Row<Policy>> = LazyLock::new(|| Row::of(Policy::global_management()));
        Some(&ROW)
    }
}

impl Named for Role {
    const KIND: &'static str = "Role";

    fn names(&self) -> (Uuid, &str) {
        (self.id, &self.name)
    }

    fn stamps(&mut self) -> (&mut Uuid, &mut Index, &mut Index) {
        (&mut self.id, &mut self.create_index, &mut self.modify_index)
    }

    fn rename(&mut self, name: String) {
        self.name = name;
    }

    fn parse(&self) -> Arc<[Parsed]> {
        self.grants.identity_rules().map(Parsed::of).collect()
    }
}

/// A record with its parsed rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Row<T> {
    pub(super) record: Arc<T>,
    pub(super) rules: Arc<[Parsed]>,
    modified: Index,
    checksum: u64,
}

impl<T: Named> Row<T> {
    fn of(mut record: T) -> Self {
        let (modified, checksum) = (*record.stamps().2, checksum_of(&record));
        Self { rules: record.parse(), record: Arc::new(record), modified, checksum }
    }

    fn size(&self) -> u64 {
        size::of_acl_record(&*self.record) + self.rules.iter().map(Parsed::size).sum::<u64>()
    }
}

/// Returns the checksum of a record without its indexes, which differ between datacenters.
fn checksum_of<T: Named>(record: &T) -> u64 {
    let mut record = record.clone();
    let (_, created, modified) = record.stamps();
    (*created, *modified) = (Index(0), Index(0));
    checksum(&record)
}

/// A table of records, keyed by ID. Invariant: `ids` contains exactly the lowercase names of the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::state::store) struct Table<T: Named> {
    rows: OrdMap<Uuid, Row<T>>,
    ids: OrdMap<String, Uuid>,
    /// The IDs of the rows, ordered by modify index.
    by_index: OrdSet<(Index, Uuid)>,
    /// The sum of the checksums of all rows.
    digest: u64,
    /// The estimated memory of the rows.
    bytes: u64,
}

impl<T: Named> Table<T> {
    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.rows.values().map(Row::size))
    }

    /// Returns the built-in row, unless a stored row has replaced it.
    fn built_in(&self) -> Option<&Row<T>> {
        T::built_in().filter(|row| !self.rows.contains_key(&row.record.names().0))
    }

    pub(super) fn get(&self, id: Uuid) -> Option<&Row<T>> {
        self.rows.get(&id).or_else(|| T::built_in().filter(|row| row.record.names().0 == id))
    }

    fn named(&self, name: &str) -> Option<&Row<T>> {
        let stored = self.ids.get(&name.to_ascii_lowercase()).and_then(|id| self.rows.get(id));
        stored.or_else(|| self.built_in().filter(|row| row.record.names().1.eq_ignore_ascii_case(name)))
    }

    /// Returns the record that a link refers to.
    pub(super) fn find(&self, link: &Link) -> Option<&Arc<T>> {
        if link.id.is_nil() { self.named(&link.name) } else { self.get(link.id) }.map(|row| &row.record)
    }

    /// Returns all records, sorted by ID.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<T>> {
        self.built_in().into_iter().chain(self.rows.values()).map(|row| &row.record)
    }

    /// Returns the stored records after `id`, or all of them if `id` is `None`.
    pub(in crate::state::store) fn after<'a>(
        &'a self,
        id: Option<&Uuid>,
    ) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        after(&self.rows, id).map(|(_, row)| &row.record)
    }

    /// Returns the records that changed after `index`, oldest first. Each record is paired with its modify index.
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = (Index, &Arc<T>)> {
        let changed = self.by_index.range((index.next(), Uuid::nil())..);
        changed.filter_map(|(index, id)| Some((*index, &self.rows.get(id)?.record)))
    }

    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    /// Stores a record from the primary datacenter, keeping its ID. Returns whether the table changed.
    pub(super) fn replicate(&mut self, index: Index, record: &T) -> bool {
        let (id, name) = record.names();
        if id.is_nil() || self.rows.get(&id).is_some_and(|row| row.checksum == checksum_of(record)) {
            return false;
        }
        // The previous holder of the name was renamed or deleted, and a later page will report that change. Until then,
        // give that record a placeholder name. The placeholder cannot collide, because valid names have no parentheses.
        let holder = self.ids.get(&name.to_ascii_lowercase()).filter(|holder| **holder != id);
        if let Some(mut holder) = holder.and_then(|holder| self.rows.get(holder)).map(|row| T::clone(&row.record)) {
            holder.rename(format!("({})", holder.names().0));
            self.replace(index, holder);
        }
        self.replace(index, record.clone());
        true
    }

    fn replace(&mut self, index: Index, mut record: T) {
        let id = record.names().0;
        let created = self.rows.get(&id).map_or(index, |before| *T::clone(&before.record).stamps().1);
        let stamps = record.stamps();
        (*stamps.1, *stamps.2) = (created, index);
        self.remove(id);
        self.insert(Row::of(record));
    }

    /// Converts a client's links to their stored form. Stored links refer to records by ID and contain no duplicates.
    /// Fails if a link refers to a missing record.
    pub(super) fn stored_links(&self, links: &[Link]) -> Result<Vec<Link>, Error> {
        let mut stored = Vec::new();
        for link in links {
            let Some(record) = self.find(link) else {
                let kind = T::KIND.to_ascii_lowercase();
                return Err(Error::Invalid(match link.id.is_nil() {
                    true => format!("No such ACL {kind} with name {:?}", link.name),
                    false => format!("No such {kind} with ID: {}", link.id),
                }));
            };
            let link = Link::from(record.names().0);
            if !stored.contains(&link) {
                stored.push(link);
            }
        }
        Ok(stored)
    }

    /// Converts stored links to the form that clients see. Adds the current name of each record, and omits links to
    /// deleted records.
    pub(super) fn shown_links(&self, links: &[Link]) -> Vec<Link> {
        let found = links.iter().filter_map(|link| self.get(link.id)).map(|row| row.record.names());
        found.map(|(id, name)| Link { id, name: name.to_owned() }).collect()
    }

    /// Replaces a record. If the record's ID is nil, creates a new record with the ID `fresh` instead. Returns the
    /// stored record.
    pub(super) fn set(&mut self, index: Index, fresh: Uuid, mut record: T) -> Result<Arc<T>, Error> {
        let ((given, name), kind) = (record.names(), T::KIND);
        let (id, created) = match self.get(given) {
            _ if given.is_nil() => (fresh, index),
            Some(before) => (given, *T::clone(&before.record).stamps().1),
            None => return Err(Error::Invalid(format!("cannot find {} {given}", kind.to_ascii_lowercase()))),
        };
        if self.named(name).is_some_and(|other| other.record.names().0 != id) {
            return Err(Error::Invalid(format!("Invalid {kind}: A {kind} with Name {name:?} already exists")));
        }
        let stamps = record.stamps();
        (*stamps.0, *stamps.1, *stamps.2) = (id, created, index);
        let row = Row::of(record);
        self.remove(id);
        Ok(self.insert(row))
    }

    fn insert(&mut self, row: Row<T>) -> Arc<T> {
        let record = Arc::clone(&row.record);
        let (id, name) = record.names();
        self.ids.insert(name.to_ascii_lowercase(), id);
        self.by_index.insert((row.modified, id));
        self.digest = self.digest.wrapping_add(row.checksum);
        self.bytes += row.size();
        self.rows.insert(id, row);
        record
    }

    /// Removes a record, and returns whether it existed. Dangling links are harmless, because its ID is never
    /// reused.
    pub(super) fn remove(&mut self, id: Uuid) -> bool {
        let Some(row) = self.rows.remove(&id) else { return false };
        self.ids.remove(&row.record.names().1.to_ascii_lowercase());
        self.by_index.remove(&(row.modified, id));
        self.digest = self.digest.wrapping_sub(row.checksum);
        self.bytes -= row.size();
        true
    }

    /// Loads a policy or role from a snapshot. `changed` is the index of the snapshot's last ACL change. Records must
    /// be loaded in ID order.
    pub(in crate::state::store) fn load(&mut self, mut record: T, changed: Index) -> Result<(), &'static str> {
        let (&mut id, &mut created, &mut modified) = record.stamps();
        if self.rows.get_max().map_or(id.is_nil(), |(last, _)| *last >= id) {
            return Err("policies or roles are duplicated or not sorted by ID");
        }
        if created == Index(0) || created > modified || modified > changed {
            return Err("a policy or role has an invalid create or modify index");
        }
        if self.ids.contains_key(&record.names().1.to_ascii_lowercase()) {
            return Err("two policies or roles have the same name");
        }
        self.insert(Row::of(record));
        Ok(())
    }
}
