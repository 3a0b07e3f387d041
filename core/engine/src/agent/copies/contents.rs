//! The contents of one copy: applies a server's batches, and evaluates queries as `state/view/read.rs` does on a server.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::catalog::{self, Check, Node};
use crate::api::changes::{Batch, CheckChanges, Event, EventKind, Position, Summary};
use crate::api::health::{self, Instance};
use crate::api::kv::{Entry, Key};
use crate::api::refined::Refinement;
use crate::api::{Read, ReadMeta, ReadOptions, Request, Response, footprint};
use crate::id::Index;
use crate::peers::wire;
use crate::state::authorize;
use crate::state::store::catalog::{Name, is_passing, selector};

/// The estimated memory of a key besides its name and value.
const ENTRY_BYTES: usize = 256;

/// The maximum number of remembered fingerprints, and the maximum size of the query that identifies each.
const FINGERPRINTS: usize = 16;
const QUERY_BYTES: usize = 256;

/// The rows of a service, a state, a key or a key prefix that one token may read.
#[derive(Debug, Default)]
pub(super) struct Contents {
    entries: BTreeMap<Key, Arc<Entry>>,
    /// The instances by node and ID, each with its size.
    instances: BTreeMap<(Name, Name), (Instance, usize)>,
    /// The checks of a state, by node and ID.
    checks: BTreeMap<(Name, Name), Arc<Check>>,
    pub(super) bytes: usize,
    pub(super) position: Option<Position>,
    pub(super) summary: Summary,
    meta: ReadMeta,
    /// The fingerprints of the current results, by encoded query. Most watchers of a subject send the same query.
    fingerprints: BTreeMap<Vec<u8>, u64>,
}

/// The result that the client of a blocked query already has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    /// The digest of the token's rules.
    permissions: u64,
    /// The hash of the result, or `None` if every change to the subject wakes the query.
    fingerprint: Option<u64>,
    /// Whether the server was behind the client, whose result may therefore differ.
    is_behind: bool,
}

/// The reason why a blocking query must return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wake {
    Changed,
    /// The token's rules have changed the result, possibly without raising its index.
    Permissions,
}

impl Contents {
    /// Returns the index of the state in this copy, or `None` while parts are missing.
    pub(super) fn index(&self) -> Option<Index> {
        self.position.as_ref().filter(|at| at.partial.is_none()).map(|at| at.index)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len() + self.instances.len() + self.checks.len()
    }

    fn permissions(&self) -> u64 {
        self.position.as_ref().and_then(|at| at.scope).map_or(0, |scope| scope.permissions)
    }

    /// Returns a value that changes whenever a blocked query may have to wake.
    pub(super) fn version(&self) -> (Index, Index, u64) {
        (self.summary.changed, self.summary.rules, self.permissions())
    }

    /// Applies the reply to a read from [`position`](Self::position).
    pub(super) fn apply(&mut self, meta: ReadMeta, Batch { events, position, summary, checks }: Batch) {
        events.into_iter().for_each(|event| self.apply_event(event));
        if let Some(checks) = checks {
            self.apply_checks(*checks);
        }
        self.position = Some(position);
        self.meta = meta;
        let Some(mut summary) = summary else { return };
        for (node, index) in std::mem::take(&mut summary.nodes) {
            self.set_node_index(&Name::of(&node), index);
        }
        let instance_rows = self.instances.values().map(|(instance, _)| 1 + instance.checks.len());
        let rows = || self.checks.len() + instance_rows.sum::<usize>();
        if summary.rows.is_some_and(|expected| rows() != expected) {
            lictor_base::reached!("a copy starts over, because its server does not know which instances were removed");
            *self = Self::default();
        } else {
            self.summary = Summary { changed: summary.changed.max(self.summary.changed), ..*summary };
        }
    }

    fn apply_event(&mut self, event: Event) {
        if matches!(event.kind, EventKind::State | EventKind::Reset(_)) {
            *self = Self::default();
        }
        self.fingerprints.clear();
        let size = |entry: &Entry| ENTRY_BYTES + entry.key.len() + entry.value.len();
        for key in &event.deleted {
            self.bytes -= self.entries.remove(key).map_or(0, |old| size(&old));
        }
        for entry in event.entries {
            self.bytes += size(&entry);
            self.bytes -= self.entries.insert(entry.key.clone(), entry).map_or(0, |old| size(&old));
        }
        for service in event.services {
            // Removals come first, because an instance can return with a name in another case.
            for (node, id) in &service.removed {
                self.bytes -= self.instances.remove(&(Name::of(node), Name::of(id))).map_or(0, |(_, size)| size);
            }
            for instance in service.instances {
                let path = (Name::of(&instance.node.name), Name::of(&instance.service.id));
                let size = ENTRY_BYTES + footprint(&instance);
                self.bytes += size;
                self.bytes -= self.instances.insert(path, (instance, size)).map_or(0, |(_, size)| size);
            }
        }
    }

    fn apply_checks(&mut self, CheckChanges { written, removed }: CheckChanges) {
        self.fingerprints.clear();
        let size = |check: &Check| ENTRY_BYTES + footprint(check);
        for (node, id) in &removed {
            self.bytes -= self.checks.remove(&(Name::of(node), Name::of(id))).map_or(0, |old| size(&old));
        }
        for check in written {
            let path = (Name::of(&check.node), Name::of(&check.id));
            self.bytes += size(&check);
            self.bytes -= self.checks.insert(path, check).map_or(0, |old| size(&old));
        }
    }

    fn set_node_index(&mut self, name: &Name, modify_index: Index) {
        self.fingerprints.clear();
        let mut shared = None;
        let hosted = self.instances.range_mut((name.clone(), Name::of(""))..).take_while(|((node, _), _)| node == name);
        for (_, (instance, _)) in hosted {
            let node = shared.get_or_insert_with(|| Arc::new(Node { modify_index, ..Node::clone(&instance.node) }));
            instance.node = Arc::clone(node);
        }
    }

    /// Returns the last index at which the result of a request may have changed.
    fn changed(&self, request: &Request) -> Index {
        let Summary { changed, registered, rules, .. } = self.summary;
        rules.max(if let Request::Catalog(_) = request { registered } else { changed })
    }

    fn select(&self, request: &Request) -> Response {
        let matching = |tag: &Option<String>, filter| {
            let is_selected = selector(tag.as_deref(), filter);
            self.instances.values().map(|(instance, _)| instance).filter(move |it| is_selected(&it.node, &it.service))
        };
        match request {
            Request::Health(health::Request::Service { tag, passing, filter, .. }) => {
                let found = matching(tag, filter).filter(|instance| !passing || is_passing(instance));
                Response::HealthOf(Read::new(found.cloned().collect()))
            }
            Request::Catalog(catalog::Request::Service { tag, filter, .. }) => {
                let without_checks =
                    |it: &Instance| catalog::Instance { node: Arc::clone(&it.node), service: Arc::clone(&it.service) };
                Response::Instances(Read::new(matching(tag, filter).map(without_checks).collect()))
            }
            Request::Health(health::Request::State { .. }) => {
                Response::Checks(Read::new(self.checks.values().cloned().collect()))
            }
            _ => Response::KvEntries(Read::new(self.entries.values().cloned().collect())),
        }
    }

    /// Returns the response to a request, or `None` if only a server knows its index.
    pub(super) fn answer(&self, request: &Request) -> Option<Response> {
        let mut response = self.select(request);
        let lowest = if response.rows() == Some(0) { self.summary.empty? } else { Index(0) };
        *response.meta_mut()? = ReadMeta { index: self.changed(request).max(lowest).max(Index(1)), ..self.meta };
        Some(response)
    }

    fn fingerprint(&mut self, request: &Request, refinement: Option<&Refinement>) -> u64 {
        let mut query = request.clone();
        query.read_options_mut().into_iter().for_each(|read| *read = ReadOptions::default());
        let query = wire::encode(&(query, refinement.and_then(Refinement::criteria)));
        if let Some(known) = self.fingerprints.get(&query) {
            return *known;
        }
        let hash = authorize::hash_reply(Ok(self.select(request)), refinement, self.summary.restored_at);
        if self.fingerprints.len() < FINGERPRINTS && query.len() <= QUERY_BYTES {
            self.fingerprints.insert(query, hash);
        }
        hash
    }

    /// Returns why a query that waits for a change after `known` must return. If the query can block, updates `seen`.
    pub(super) fn wake(
        &mut self,
        request: &Request,
        refinement: Option<&Refinement>,
        known: Index,
        seen: &mut Option<Seen>,
    ) -> Option<Wake> {
        let is_newer = self.changed(request) > known;
        if seen.is_none() && is_newer {
            return Some(Wake::Changed);
        }
        let is_filtered =
            !self.summary.sees_all || request.selects_rows() || refinement.is_some_and(Refinement::has_filter);
        let needs_hash = is_filtered || seen.is_some_and(|before| before.fingerprint.is_some());
        let fingerprint = needs_hash.then(|| self.fingerprint(request, refinement));
        match *seen {
            Some(before) if before.permissions != self.permissions() && before.fingerprint != fingerprint => {
                Some(Wake::Permissions)
            }
            Some(before) if is_newer && (before.is_behind || !needs_hash || before.fingerprint != fingerprint) => {
                Some(Wake::Changed)
            }
            _ => {
                let (permissions, is_behind) = (self.permissions(), self.index() < Some(known));
                *seen = Some(Seen { permissions, fingerprint: fingerprint.filter(|_| is_filtered), is_behind });
                None
            }
        }
    }
}
