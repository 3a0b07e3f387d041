//! Finds the changes to a client agent's copy of the checks in one state.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::source::Source;
use crate::api::catalog::Check;
use crate::api::changes::CheckChanges;
use crate::id::Index;
use crate::state::authorize;
use crate::state::store::LONG_QUERY;
use crate::state::store::catalog::{CatalogTopic, Name};

/// A check as the reader has it, and as it is now.
struct Versions<'a> {
    old: Option<&'a Arc<Check>>,
    new: Option<&'a Arc<Check>>,
}

/// Returns the net changes after `since`. Returns `None` if the journal lacks some of them, if a scan is shorter, or if
/// there are many and `may_search` is false.
pub(super) fn journaled(
    source: &Source<'_>,
    topic: &CatalogTopic,
    since: Index,
    may_search: bool,
) -> Option<CheckChanges> {
    let mut net: BTreeMap<&(Name, Name), Versions<'_>> = BTreeMap::new();
    let mut visited = 0;
    let mut index = source.store.checks_changed(topic);
    while index > since {
        let step = source.journal.check_step(topic, index)?;
        visited += step.changes.len().max(1);
        if visited > LONG_QUERY && !(may_search && source.store.has_checks(topic, visited)) {
            return None;
        }

        // The steps come newest first.
        for change in &step.changes {
            let versions = net.entry(&change.path).or_insert(Versions { old: None, new: change.new.as_ref() });
            versions.old = change.old.as_ref();
        }
        index = step.previous;
    }

    // A removal names its check, so only a reader that has the check may learn of it.
    let is_shown = |check: &&Arc<Check>| topic.lists(check) && authorize::may_read_check(source.authority, check);
    let mut changes = CheckChanges::default();
    for Versions { old, new } in net.into_values() {
        match (old.filter(is_shown), new.filter(is_shown)) {
            (_, Some(new)) => changes.written.push(Arc::clone(new)),
            (Some(old), None) => changes.removed.push((old.node.clone(), old.id.clone())),
            (None, None) => {}
        }
    }
    Some(changes)
}

/// Returns the readable checks that were written after `since`, and the number of all readable checks.
pub(super) fn scanned(source: &Source<'_>, state: &str, since: Index) -> (CheckChanges, usize) {
    let mut written = source.store.checks(state);
    written.retain(|check| authorize::may_read_check(source.authority, check));
    let count = written.len();

    // New tags of a service change its checks, but not their indexes.
    let has_new_service = |check: &Check| {
        source.store.service(&check.node, &check.service_id).is_some_and(|service| service.modify_index > since)
    };
    written.retain(|check| check.modify_index > since || has_new_service(check));
    (CheckChanges { written, removed: Vec::new() }, count)
}
