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
            (Self::Service(a), Self::Service(b)) | (Self::Check(a), Self::Check(b)) => same_name(a, b),
            _ => false,
        }
    }
}

/// Returns the case-folded form of an ID.
pub(super) fn folded(id: &str) -> String {
    without_case(id).into_owned()
}
