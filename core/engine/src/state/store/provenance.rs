//! Decides whether a snapshot belongs to the cluster that it would replace.
//!
//! An archive records its [`Origin`] in the image's metadata, after raft's. A restore of an earlier release ignores
//! that metadata, and an agent of any release passes it on unchanged.

use std::collections::BTreeSet;

use lictor_base::codec;
use uuid::Uuid;

use super::Store;
use crate::api::Error;
use crate::api::acl::{ANONYMOUS, GLOBAL_MANAGEMENT, Kind, Token};
use crate::api::snapshot::{FOREIGN_SNAPSHOT, Origin};
use crate::raft::{Configuration, SnapshotMeta};

/// The maximum number of earlier datacenter IDs that a store remembers.
const MAX_ANCESTORS: usize = 16;

/// The facts that tell which cluster a snapshot or a live store belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// The datacenter. Consul and releases before 0.8.0 do not record it.
    pub origin: Option<Origin>,
    /// The node IDs in the raft configuration.
    servers: BTreeSet<Uuid>,
    /// The node IDs in the catalog.
    nodes: BTreeSet<Uuid>,
    /// The IDs of the datacenters that the cluster was rebuilt from.
    pub(super) ancestors: Vec<Uuid>,
    /// Whether there is a key, a session, a prepared query, or a token that a new cluster lacks.
    pub(super) has_data: bool,
    has_management_token: bool,
}

impl Provenance {
    /// Describes the state of a running cluster.
    pub(crate) fn from_cluster(origin: Origin, members: &Configuration, store: &Store) -> Self {
        let servers = members.servers.keys().map(|id| id.0).collect();
        Self { origin: Some(origin), servers, ..Self::default() }.with_rows_of(store)
    }

    /// Reads the metadata of an image. Unreadable metadata proves nothing, so it counts as absent.
    pub(super) fn from_meta(meta: &[u8]) -> Self {
        let Ok((raft, length)) = codec::decode_prefix::<SnapshotMeta>(meta) else { return Self::default() };
        let origin = codec::decode_prefix(&meta[length..]).ok().map(|(origin, _)| origin);
        Self { origin, servers: raft.configuration.servers.keys().map(|id| id.0).collect(), ..Self::default() }
    }

    /// Adds the facts in the rows of `store`.
    #[must_use]
    pub fn with_rows_of(mut self, store: &Store) -> Self {
        store.nodes().for_each(|node| self.add_node(&node.id));
        self.ancestors.clone_from(&store.ancestors);
        self.has_data = store.has_data();
        self
    }

    pub(super) fn add_node(&mut self, id: &str) {
        self.nodes.extend(Uuid::try_parse(id).ok());
    }

    pub(super) fn add_token(&mut self, token: &Token) {
        if token.id == ANONYMOUS {
            return;
        }
        let mut links = token.details.iter().flat_map(|details| &details.grants.policies);
        let is_management = token.kind == Kind::Management || links.any(|link| link.id == GLOBAL_MANAGEMENT);
        if is_management && !self.has_management_token {
            self.has_management_token = true;
        } else {
            self.has_data = true;
        }
    }

    /// Returns whether a server or a node of the catalog has this ID.
    #[must_use]
    pub fn has_node(&self, id: Uuid) -> bool {
        self.servers.contains(&id) || self.nodes.contains(&id)
    }

    /// Checks that `snapshot` may replace this state without the operator's confirmation.
    ///
    /// # Errors
    /// Fails if this state has data, and the snapshot belongs to another cluster.
    pub fn admit(&self, snapshot: &Self) -> Result<(), Error> {
        if !self.has_data || self.owns(snapshot) {
            return Ok(());
        }
        let (problem, name) = match (&snapshot.origin, &self.origin) {
            (Some(saved), Some(own)) => (format!("it was saved by {saved}, but this is {own}"), &*saved.datacenter),
            (Some(saved), None) => {
                (format!("it was saved by {saved}, and has none of this cluster's servers"), &*saved.datacenter)
            }
            // Any name confirms a file that has none.
            (None, own) => {
                let name = own.as_ref().map_or("NAME", |own| &own.datacenter);
                ("it names no datacenter, and has none of this cluster's servers".to_owned(), name)
            }
        };
        Err(Error::Invalid(format!(
            "{FOREIGN_SNAPSHOT}: {problem}. Check the file name. To replace this cluster's data with the snapshot, \
             pass -from-datacenter={name}, or ?from-datacenter={name} over HTTP, to an agent of Lictor 0.8.0 or later"
        )))
    }

    fn owns(&self, snapshot: &Self) -> bool {
        if let (Some(own), Some(saved)) = (&self.origin, &snapshot.origin) {
            if own.datacenter != saved.datacenter {
                return false;
            }
            if let (Some(own_id), Some(saved_id)) = (own.id, saved.id) {
                return own_id == saved_id || self.ancestors.contains(&saved_id);
            }
        }
        self.servers.iter().any(|id| snapshot.has_node(*id))
    }
}

impl Store {
    /// Returns whether a restore could destroy anything that a new cluster lacks. Agents register their nodes and
    /// services again, and a restore keeps the tokens that are replicated from the primary datacenter.
    pub(crate) fn has_data(&self) -> bool {
        if self.kv_len() > 0 || self.sessions().next().is_some() || self.queries.after(None).next().is_some() {
            return true;
        }
        let is_replica = self.tokens.replica.is_some();
        let mut facts = Provenance::default();
        for token in self.tokens().filter(|token| !is_replica || token.is_stored_locally()).take(3) {
            facts.add_token(token);
        }
        facts.has_data
    }

    /// Records that this store's data comes from the datacenters with these IDs.
    pub(crate) fn add_ancestors(&mut self, ids: impl IntoIterator<Item = Uuid>) {
        for id in ids {
            self.ancestors.retain(|known| *known != id);
            self.ancestors.push(id);
        }
        self.ancestors.drain(..self.ancestors.len().saturating_sub(MAX_ANCESTORS));
    }

    /// Returns whether `image` is an earlier state of this store's log. This store's index then exceeds every index
    /// that the log has issued since the image was saved.
    pub(crate) fn continues(&self, image: &Self) -> bool {
        self.epochs.lasts_until(image.epochs.current(), image.visible_index())
    }
}
