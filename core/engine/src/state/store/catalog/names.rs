//! The names of all services with their tags, counted, so that listing them does not scan the instances.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::Entry;

use crate::api::catalog::Service;

/// A service name as it was registered, alone or with one of its tags.
type Label = (Arc<str>, Option<Arc<str>>);

/// The number of uses of each service name and of each of its tags. No count is 0. Snapshots omit this table, and
/// loading their services rebuilds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceNames {
    counts: OrdMap<Label, usize>,
}

impl ServiceNames {
    /// Counts the instance `new` instead of `old`. Either is `None` if the instance is added or removed.
    pub(super) fn replace(&mut self, old: Option<&Service>, new: Option<&Service>) {
        if old.zip(new).is_some_and(|(old, new)| old.name == new.name && old.tags == new.tags) {
            return;
        }

        for label in new.into_iter().flat_map(labels) {
            *self.counts.entry(label).or_default() += 1;
        }
        for label in old.into_iter().flat_map(labels) {
            let Entry::Occupied(mut count) = self.counts.entry(label) else { panic!("every instance is counted") };
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Returns each name with its sorted tags.
    pub(super) fn list(&self) -> BTreeMap<String, Vec<String>> {
        let mut names: Vec<(String, Vec<String>)> = Vec::new();
        for (name, tag) in self.counts.keys() {
            // A name sorts directly before its tags.
            match (tag, names.last_mut()) {
                (Some(tag), Some((_, tags))) => tags.push(tag.to_string()),
                _ => names.push((name.to_string(), Vec::new())),
            }
        }
        names.into_iter().collect()
    }
}

fn labels(service: &Service) -> impl Iterator<Item = Label> {
    let name: Arc<str> = service.name.as_str().into();
    let tags = service.tags.iter().flatten().map(|tag| Some(tag.as_str().into()));
    std::iter::once(None).chain(tags).map(move |tag| (Arc::clone(&name), tag))
}
