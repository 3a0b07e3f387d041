//! Merges updates of a service's tags with the tags that other clients have set in the catalog.

use std::collections::BTreeSet;

use crate::api::{ServiceUpdate, footprint};

/// The maximum memory of a service's [`TagEdits::Single`]. Larger edits replace all tags.
const MAX_EDIT_BYTES: usize = 16 << 10;

/// Changes to tags that other clients may also change in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TagEdits {
    /// The agent's tags replace the catalog's.
    All,
    /// Single tags are added to the catalog's and removed from them. No tag is in both sets.
    Single { added: BTreeSet<String>, removed: BTreeSet<String> },
}

impl TagEdits {
    pub(super) const NONE: Self = Self::Single { added: BTreeSet::new(), removed: BTreeSet::new() };

    pub(super) fn followed_by(self, update: &ServiceUpdate) -> Self {
        let (Self::Single { mut added, mut removed }, None) = (self, &update.tags) else { return Self::All };
        for tag in &update.remove_tags {
            added.remove(tag);
            removed.insert(tag.clone());
        }
        for tag in &update.add_tags {
            removed.remove(tag);
            added.insert(tag.clone());
        }
        if footprint(&(&added, &removed)) > MAX_EDIT_BYTES { Self::All } else { Self::Single { added, removed } }
    }

    /// Returns the tags to publish, given those of the agent and those of the catalog.
    pub(super) fn merge(&self, own: &[String], in_catalog: &[String]) -> Vec<String> {
        let Self::Single { added, removed } = self else { return own.to_vec() };
        let kept = in_catalog.iter().filter(|tag| !removed.contains(*tag));
        let mut missing = added.clone();
        for tag in in_catalog {
            missing.remove(tag);
        }
        kept.chain(own.iter().filter(|tag| missing.remove(*tag))).cloned().collect()
    }
}
