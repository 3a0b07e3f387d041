//! The additions with which a read of changes keeps a client agent's copy of a service, a key, a key prefix or the
//! checks in a state up to date.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{KeyRange, Request, Selection};
use crate::api::catalog::Check;
use crate::api::kv::Key;
use crate::id::Index;

/// The reason for a read of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// A client's change stream, which needs each change separately.
    #[default]
    Stream,
    /// A copy that a new call waits for.
    Copy,
    /// A copy that only calls which have been admitted earlier wait for. A rate limit may delay this read.
    AdmittedCopy,
}

impl Purpose {
    /// Returns the key if a read of `selection` with this purpose keeps the copy of a single key up to date.
    pub(super) fn copied_key(self, selection: &Selection) -> Option<&[u8]> {
        match (&selection.ranges[..], &selection.services[..], &selection.state) {
            ([KeyRange { start, is_prefix: false }], [], None) if self != Self::Stream => Some(start),
            _ => None,
        }
    }
}

/// The data in one copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Subject {
    /// The instances of the service with this lowercase name.
    Service(String),
    Key(Key),
    Prefix(Key),
    /// The checks in this state, which may be `any`.
    State(String),
}

impl Request {
    /// Makes this the read that a client agent sends for its copy. Benchmarks use it to imitate many agents.
    #[doc(hidden)]
    #[must_use]
    pub fn for_copy(self) -> Self {
        Self { purpose: Purpose::Copy, ..self }
    }

    /// Returns whether this read is for the copy of a single key.
    pub(crate) fn copies_key(&self) -> bool {
        self.purpose.copied_key(&self.selection).is_some()
    }

    /// Returns the subject of the copy that this read is for, or `None` for a stream.
    pub(crate) fn subject(&self) -> Option<Subject> {
        match (&self.selection.ranges[..], &self.selection.services[..], &self.selection.state) {
            _ if self.purpose == Purpose::Stream => None,
            ([], [name], None) => Some(Subject::Service(name.clone())),
            ([KeyRange { start, is_prefix: false }], [], None) => Some(Subject::Key(start.clone())),
            ([KeyRange { start, is_prefix: true }], [], None) => Some(Subject::Prefix(start.clone())),
            ([], [], Some(state)) => Some(Subject::State(state.clone())),
            _ => None,
        }
    }
}

impl Subject {
    /// Returns the selection of this subject, or `None` if the name is invalid.
    pub(crate) fn selection(&self) -> Option<Selection> {
        match self {
            Self::Service(name) => Selection::new(Vec::new(), Vec::new(), std::slice::from_ref(name)).ok(),
            Self::Key(key) => Selection::new(vec![key.clone()], Vec::new(), &[]).ok(),
            Self::Prefix(prefix) => Selection::new(Vec::new(), vec![prefix.clone()], &[]).ok(),
            Self::State(state) => Some(Selection::from_state(state)),
        }
    }
}

/// The net changes to a copy of checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckChanges {
    /// The checks that were added or changed, with the tags of their services.
    pub(crate) written: Vec<Arc<Check>>,
    /// The node name and the ID of each check that was removed, has left the state or is no longer readable.
    pub(crate) removed: Vec<(String, String)>,
}

impl CheckChanges {
    pub(crate) fn rows(&self) -> usize {
        self.written.len() + self.removed.len()
    }
}

/// The facts, besides the rows, that an agent needs to answer a query exactly as the server would.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The index of the subject's last change, including rows that the token hides. For a prefix, this may omit the
    /// changes up to the request's position.
    pub(crate) changed: Index,
    /// The index of a service's last change that did not only concern checks.
    pub(crate) registered: Index,
    /// The index at which the token's rules last changed.
    pub(crate) rules: Index,
    pub(crate) restored_at: Index,
    /// The lowest index that an empty result reports, or `None` if that depends on rows which the token hides.
    pub(crate) empty: Option<Index>,
    /// Whether the token is exempt from filtering.
    pub(crate) sees_all: bool,
    pub(crate) accessor: Option<Uuid>,
    /// The new modify indexes of the instances' nodes. Any registration on a node raises its index.
    pub(crate) nodes: Vec<(String, Index)>,
    /// The number of instances and checks, if the server cannot tell which ones were removed. A copy that has
    /// more rows must start over.
    pub(crate) rows: Option<usize>,
}
