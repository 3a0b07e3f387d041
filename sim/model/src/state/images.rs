//! Restores, and the conversion and comparison between a state and the rows of a store.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use lictor_core::api::Error;
use lictor_core::api::snapshot::Step;
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::catalog::{CatalogTopic, Name};
use lictor_core::store::{Candidate, Contents, Delay, Store};
use uuid::Uuid;

use super::State;
use crate::catalog::{Catalog, NodeRows};
use crate::enrollment::Tables as Enrollment;

/// The progress of restores.
#[derive(Clone, Debug, Default)]
pub(super) struct Restores {
    upload: Option<Arc<Upload>>,
    /// The ID of the last completed restore.
    completed: Option<Uuid>,
}

/// An unfinished restore.
#[derive(Clone, Debug)]
struct Upload {
    id: Uuid,
    chunks: u32,
    last_chunk: Bytes,
    decoder: Candidate,
}

impl State {
    /// Returns the ID of the unfinished restore, and the number of its chunks.
    pub fn restoring(&self) -> Option<(Uuid, u32)> {
        self.restores.upload.as_ref().map(|upload| (upload.id, upload.chunks))
    }

    /// Returns the ID of the last completed restore.
    pub const fn last_restore(&self) -> Option<Uuid> {
        self.restores.completed
    }

    /// Returns whether another cluster's snapshot needs a confirmation because of keys, sessions or prepared queries.
    pub fn has_data(&self) -> bool {
        !self.keys.is_empty() || !self.sessions.is_empty() || !self.queries.is_empty()
    }

    pub(super) fn continue_restore(
        &mut self,
        id: Uuid,
        step: &Step,
        load: &dyn Fn(&Store) -> Self,
    ) -> Result<(), Error> {
        let is_completed = self.restores.completed == Some(id);
        if is_completed && self.protocol >= Protocol::V9 {
            return Ok(());
        }
        // The ID of a conditional restore is a UUID of version 8 that ends with an index.
        let is_overtaken = id.get_version_num() == 8 && id.as_u64_pair().1 % (1 << 62) < self.restored_at.0;
        if is_overtaken && self.protocol >= Protocol::V10 {
            return Err(Error::Invalid(String::new()));
        }
        let own = self.restores.upload.clone().filter(|upload| upload.id == id);
        match (step, own) {
            (Step::Piece { number, bytes }, Some(own)) if own.chunks - 1 == *number && own.last_chunk == bytes => {}
            (Step::Piece { number: 0, bytes }, _) => self.add_chunk(id, 1, bytes, Candidate::default())?,
            (Step::Piece { number, bytes }, Some(own)) if own.chunks == *number => {
                self.add_chunk(id, number + 1, bytes, own.decoder.clone())?;
            }
            (Step::Finish { pieces } | Step::Rebuild { pieces, .. }, Some(own)) if own.chunks == *pieces => {
                self.restores.upload = None;
                let image = load(&own.decoder.clone().finish().map_err(Error::MalformedImage)?);
                // A rebuilt cluster continues above every index that the lost cluster can have issued.
                if let Step::Rebuild { min_index, .. } = step {
                    self.shift = self.shift.max((min_index.0 + 1).saturating_sub(self.applied.0));
                }
                self.restore(&image);
                self.restores.completed = Some(id);
            }
            (Step::Finish { .. } | Step::Rebuild { .. }, _) if is_completed => {}
            (Step::Abort, Some(_)) => self.restores.upload = None,
            (Step::Abort, None) => {}
            _ => return Err(Error::RestoreInterrupted),
        }
        Ok(())
    }

    fn add_chunk(&mut self, id: Uuid, chunks: u32, bytes: &Bytes, mut decoder: Candidate) -> Result<(), Error> {
        self.restores.upload = None;
        decoder.limit(self.protocol);
        decoder.feed(bytes).map_err(|why| Error::MalformedImage(why.to_string()))?;
        self.restores.upload = Some(Arc::new(Upload { id, chunks, last_chunk: bytes.clone(), decoder }));
        Ok(())
    }

    /// Replaces all tables with those of `image`. The restore takes effect at the last applied entry.
    pub fn restore(&mut self, image: &Self) {
        let shift = self.shift.max((image.index().0 + 1).saturating_sub(self.applied.0));
        let at = Index(self.applied.0 + shift);
        // Former lock holders may still be working, so their keys get a delay unless the image locks them.
        let held = self.keys.iter().filter_map(|(key, it)| Some((key, self.sessions[&it.session?].lock_delay)));
        let former = self.delays.iter().map(|(key, delay)| (key, delay.length)).chain(held).filter(|(key, length)| {
            let is_free = image.keys.get(*key).is_none_or(|entry| entry.session.is_none());
            self.protocol >= Protocol::V10 && is_free && !length.is_zero()
        });
        let mut delays = OrdMap::new();
        for (key, length) in image.delays.iter().map(|(key, delay)| (key, delay.length)).chain(former) {
            let delay = delays.entry(key.clone()).or_insert(Delay { since: at, length });
            delay.length = delay.length.max(length);
        }
        let running = self.acl.clone();
        self.acl.restore(at, &image.acl);
        // The running cluster keeps its authorities, its machines and their tokens.
        if let Some(enrollment) = &self.enrollment {
            for accessor in image.enrollment.iter().chain([enrollment]).flat_map(Enrollment::accessors) {
                self.acl.take_over(&running, accessor);
            }
        }
        *self = Self {
            acl: self.acl.clone(),
            enrollment: self.enrollment.as_ref().map(Enrollment::without_join_tokens),
            applied: self.applied,
            shift,
            restored_at: at,
            restores: Restores::default(),
            protocol: self.protocol,
            tombstones: OrdMap::new(),
            floor: Index(0),
            keys_changed: at,
            delays,
            history: self.history.restored(&image.history, image.index(), at, &image.keys),
            catalog: Catalog { changed: at, indexes: OrdMap::new(), floor: Index(0), ..image.catalog.clone() },
            sessions_changed: at,
            queries_changed: at,
            ..image.clone()
        };
    }

    /// Returns the state after the first entry of a cluster that starts from `image`, with indexes above `min_index`.
    pub fn bootstrapped(image: &Self, min_index: Index) -> Self {
        let protocol = image.protocol.max(Protocol::V11);
        let mut state = Self { applied: Index(1), shift: min_index.0, protocol, ..Self::default() };
        state.acl.upgrade(state.protocol);
        state.restore(image);
        state.enrollment = image.enrollment.as_ref().map(Enrollment::without_join_tokens);
        state
    }

    /// Loads the rows of a store that another cluster or program has written. Tombstones and the indexes of topics are
    /// left out, as in a restore.
    pub fn of(store: &Store) -> Self {
        let contents = store.contents();
        let acl = crate::acl::Tables::of(&contents, store.protocol());
        let mut catalog = Catalog { changed: store.catalog_changed(), ..Catalog::default() };
        for node in store.nodes() {
            let services = store.services_of(&node.name).map(|it| (Name::of(&it.id), Arc::clone(it))).collect();
            let checks = store.checks_of(&node.name).map(|it| (Name::of(&it.id), Arc::clone(it))).collect();
            catalog.nodes.insert(Name::of(&node.name), Arc::new(NodeRows { node: Arc::clone(node), services, checks }));
        }
        catalog.coordinates = contents.coordinates.into_iter().map(|it| (Name::of(&it.node), it)).collect();
        Self {
            acl,
            enrollment: store.enrollment().map(Enrollment::from_table),
            applied: store.index(),
            shift: store.visible_index().0 - store.index().0,
            restored_at: store.restored_at(),
            is_incomplete: store.has_history() || store.expiring_keys().next().is_some(),
            protocol: store.protocol(),
            keys: contents.entries.into_iter().map(|entry| (entry.key.clone(), entry)).collect(),
            keys_changed: store.kv_changed(),
            delays: store.lock_delays().map(|(key, delay)| (key.clone(), delay)).collect(),
            ttls: store.expiring_keys().map(|(key, lifetime)| (key.clone(), (lifetime.ttl, lifetime))).collect(),
            catalog,
            sessions: contents.sessions.into_iter().map(|session| (session.id, session)).collect(),
            sessions_changed: store.restored_at(),
            queries: contents.queries.into_iter().map(|query| (query.id, query)).collect(),
            queries_changed: store.prepared_changed(),
            autopilot: Arc::new(contents.autopilot),
            ..Self::default()
        }
    }

    /// Returns all rows, in the order of [`Store::contents`].
    pub fn contents(&self) -> Contents {
        fn rows<'a, T: Clone + 'a>(rows: impl Iterator<Item = &'a Arc<T>>) -> Vec<T> {
            rows.map(|row| T::clone(row)).collect()
        }
        let mut contents = Contents {
            index: self.index(),
            nodes: rows(self.nodes()),
            services: rows(self.catalog.services().map(|(_, service)| service)),
            checks: rows(self.catalog.checks_in(&CatalogTopic::AnyState).map(|(_, check)| check)),
            coordinates: rows(self.catalog.coordinates.values()),
            sessions: rows(self.sessions.values()),
            entries: rows(self.keys.values()),
            queries: rows(self.queries.values()),
            autopilot: (*self.autopilot).clone(),
            ..Contents::default()
        };
        self.acl.export(&mut contents);
        contents
    }

    /// Compares a store's tables with this state, except for the ACL records (see [`crate::acl::Tables::matches`]).
    ///
    /// # Errors
    /// Fails with the name of the first table that differs, and the first differing row.
    pub fn compare(&self, store: &Store) -> Result<(), (&'static str, String)> {
        let actual = store.contents();
        let expected = self.contents();
        same("keys", &actual.entries, &expected.entries)?;
        same("sessions", &actual.sessions, &expected.sessions)?;
        same("lock delays", store.lock_delays(), self.delays.iter().map(|(key, delay)| (key, *delay)))?;
        same("TTLs", store.expiring_keys(), self.ttls.keys().filter_map(|key| Some((key, self.lifetime(key)?))))?;
        same("nodes", &actual.nodes, &expected.nodes)?;
        same("services", &actual.services, &expected.services)?;
        same("checks", &actual.checks, &expected.checks)?;
        same("coordinates", &actual.coordinates, &expected.coordinates)?;
        same("prepared queries", &actual.queries, &expected.queries)?;
        same("autopilot settings", [&actual.autopilot], [&expected.autopilot])?;
        same("history settings", [store.has_history()], [self.history.prefixes().next().is_some()])?;
        same("tables of enrollment", store.enrollment().map(Enrollment::from_table), self.enrollment.clone())?;
        same("protocol versions", [store.protocol()], [self.protocol])?;
        same(
            "indexes",
            [[
                actual.index,
                store.restored_at(),
                store.kv_changed(),
                store.catalog_changed(),
                store.prepared_changed(),
            ]],
            [[expected.index, self.restored_at, self.keys_changed, self.catalog.changed, self.queries_changed]],
        )
    }
}

fn same<T: PartialEq + Debug>(
    table: &'static str,
    actual: impl IntoIterator<Item = T>,
    expected: impl IntoIterator<Item = T>,
) -> Result<(), (&'static str, String)> {
    let actual = actual.into_iter().map(Some).chain([None]);
    let expected = expected.into_iter().map(Some).chain([None]);
    let Some(rows) = actual.zip(expected).find(|(actual, expected)| actual != expected) else { return Ok(()) };
    let [actual, expected] =
        <[_; 2]>::from(rows).map(|row| row.map_or("no more rows".to_owned(), |it| format!("{it:?}")));
    Err((table, format!("found {actual:.700}, expected {expected:.700}")))
}
