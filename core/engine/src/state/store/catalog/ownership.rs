//! Keeps each check with its service, or with its node. A service that loses a check could look healthy while it is not.

use super::Catalog;
use crate::api::Error;
use crate::api::catalog::{Check, Registration};
use crate::api::health::{SERF_CHECK_ID, id_in_use};
use crate::case::same_name;

/// Returns whether writing `new` would give the stored check to another owner. `serfHealth` is exempt, because the leader
/// must be able to repair that check.
pub(crate) fn changes_owner(stored: &Check, new: &Check) -> bool {
    !same_name(&stored.service_id, &new.service_id) && !same_name(&new.id, SERF_CHECK_ID)
}

/// Returns the name of the node to which a registration adds `check`.
pub(crate) fn node_of<'a>(registration: &'a Registration, check: &'a Check) -> &'a str {
    if check.node.is_empty() { &registration.node.name } else { &check.node }
}

impl Catalog {
    /// Fails if the stored check with this ID has another owner.
    pub(super) fn require_same_owner(&self, node: &str, check: &Check) -> Result<(), Error> {
        match self.check(node, &check.id) {
            Some(stored) if changes_owner(stored, check) => Err(id_in_use(&check.id, &stored.service_id)),
            _ => Ok(()),
        }
    }
}
