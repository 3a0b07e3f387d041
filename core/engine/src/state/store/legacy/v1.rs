//! Log types from format version 1. They are only decoded from old logs, and their definitions must not change.

use serde::{Deserialize, Serialize};

use crate::api::catalog::{self, Node, Service};
use crate::id::Index;

/// A registration whose checks have no definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub(in crate::state::store) node: Node,
    pub(in crate::state::store) service: Option<Service>,
    pub(in crate::state::store) checks: Vec<Check>,
}

/// A check without a definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub(in crate::state::store) node: String,
    pub(in crate::state::store) id: String,
    pub(in crate::state::store) name: String,
    pub(in crate::state::store) status: String,
    pub(in crate::state::store) notes: String,
    pub(in crate::state::store) output: String,
    pub(in crate::state::store) service_id: String,
    pub(in crate::state::store) service_name: String,
    pub(in crate::state::store) create_index: Index,
    pub(in crate::state::store) modify_index: Index,
}

impl From<Registration> for catalog::Registration {
    fn from(registration: Registration) -> Self {
        let Registration { node, service, checks } = registration;
        Self { node, service, checks: checks.into_iter().map(catalog::Check::from).collect() }
    }
}

impl From<Check> for catalog::Check {
    fn from(check: Check) -> Self {
        let Check { node, id, name, status, notes, output, service_id, service_name, create_index, modify_index } =
            check;
        Self {
            node,
            id,
            name,
            status,
            notes,
            output,
            service_id,
            service_name,
            create_index,
            modify_index,
            ..Self::default()
        }
    }
}
