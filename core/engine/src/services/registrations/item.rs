//! The identity of a service or check in anti-entropy.

use crate::case::{same_name, without_case};

/// A registered item whose entry in the catalog may be out of date. Services are ordered before checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Service(String),
    Check(String),
}

impl Item {
    /// Returns whether two items are of the same type and have the same ID, ignoring case.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Service(a), Self::Service(b)) | (Self::Check(a), Self::Check(b)) => is_same_id(a, b),
            _ => false,
        }
    }
}

/// Returns whether two IDs are equal. IDs are compared case-insensitively, as in the catalog.
pub(crate) fn is_same_id(a: &str, b: &str) -> bool {
    same_name(a, b)
}

/// Returns the case-folded form of an ID.
pub(super) fn folded(id: &str) -> String {
    without_case(id).into_owned()
}
