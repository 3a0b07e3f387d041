//! Log types from format version 1. They are only decoded from old logs, and their definitions must not change.

use serde::{Deserialize, Serialize};

use crate::api::catalog::{self, Node, Service};
use crate::id::Index;

/// A registration whose checks have no definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub(super) node: Node,
    pub(super) service: Option<Service>,
    pub(super) checks: Vec<Check>,
}

/// A check without a definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub(super) node: String,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) status: String,
    pub(super) notes: String,
    pub(super) output: String,
    pub(super) service_id: String,
    pub(super) service_name: String,
    pub(super) create_index: Index,
    pub(super) modify_index: Index,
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
