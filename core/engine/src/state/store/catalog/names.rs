//! The names of all services with their tags, counted, so that listing them does not scan the instances.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use imbl::OrdMap;

use crate::api::catalog::Service;
use crate::state::store::size::{Count, LABEL_BYTES, keyed};

/// A service name as it was registered, alone or with one of its tags.
type Label = (Arc<str>, Option<Arc<str>>);

/// The number of uses of each service name and of each of its tags. No count is 0. Snapshots omit this table, and
/// loading their services rebuilds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceNames {
    counts: OrdMap<Label, usize>,
    /// The sum of the labels' hashes.
    digest: u64,
    /// The estimated memory of the labels.
    bytes: u64,
}

impl ServiceNames {
    /// Counts the instance `new` instead of `old`. Either is `None` if the instance is added or removed.
    pub(super) fn replace(&mut self, old: Option<&Service>, new: Option<&Service>) {
        if old.zip(new).is_some_and(|(old, new)| old.name == new.name && old.tags == new.tags) {
            return;
        }

        if let Some(new) = new {
            self.labels(new).for_each(|label| self.add(label));
        }
        if let Some(old) = old {
            self.labels(old).for_each(|label| self.remove(&label));
        }
    }

    /// Returns the labels of an instance. All labels of a service share one allocation of its name.
    fn labels<'a>(&self, service: &'a Service) -> impl Iterator<Item = Label> + use<'a> {
        let untagged: Label = (service.name.as_str().into(), None);
        let name = Arc::clone(self.counts.get_key_value(&untagged).map_or(&untagged.0, |(known, _)| &known.0));
        let tags = service.tags.iter().flatten().map(|tag| Some(Arc::<str>::from(tag.as_str())));
        std::iter::once(None).chain(tags).map(move |tag| (Arc::clone(&name), tag))
    }

    fn add(&mut self, label: Label) {
        if let Some(count) = self.counts.get_mut(&label) {
            *count += 1;
            return;
        }

        self.digest = self.digest.wrapping_add(hash(&label));
        self.bytes += label_size(&label);
        self.counts.insert(label, 1);
    }

    fn remove(&mut self, label: &Label) {
        let count = self.counts.get_mut(label).expect("every instance is counted");
        *count -= 1;
        if *count > 0 {
            return;
        }

        self.digest = self.digest.wrapping_sub(hash(label));
        self.bytes -= label_size(label);
        self.counts.remove(label);
    }

    /// Returns each name with its sorted tags.
    pub(super) fn list(&self) -> BTreeMap<String, Vec<String>> {
        let mut names: Vec<(String, Vec<String>)> = Vec::new();
        for (name, tag) in self.counts.keys() {
            // A name sorts directly before its tags.
            match (tag, names.last_mut()) {
                (Some(tag), Some((_, tags))) => tags.push(String::from(&**tag)),
                _ => names.push((String::from(&**name), Vec::new())),
            }
        }
        names.into_iter().collect()
    }

    /// Returns the number of names and tags in the [`list`](Self::list).
    pub(super) fn len(&self) -> usize {
        self.counts.len()
    }

    /// Returns a hash of the [`list`](Self::list), in constant time.
    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.counts.keys().map(label_size))
    }
}

fn hash(label: &Label) -> u64 {
    let mut hasher = DefaultHasher::new();
    label.hash(&mut hasher);
    hasher.finish()
}

fn label_size((name, tag): &Label) -> u64 {
    keyed(LABEL_BYTES, tag.as_ref().unwrap_or(name).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, tags: &[&str]) -> Service {
        Service {
            name: name.to_owned(),
            tags: Some(tags.iter().map(ToString::to_string).collect()),
            ..Service::default()
        }
    }

    #[test]
    fn tag_is_listed_until_its_last_instance_drops_it() {
        let first = service("web", &["b", "a", "a"]);
        let second = service("web", &["a"]);
        let mut names = ServiceNames::default();
        names.replace(None, Some(&first));
        let digest = names.digest();

        names.replace(None, Some(&second));
        assert_eq!(names.list()["web"], ["a", "b"]);
        assert_eq!(names.digest(), digest);

        let renamed = service("Web", &[]);
        names.replace(Some(&first), Some(&renamed));
        assert_eq!(names.list()["web"], ["a"]);
        assert!(names.list()["Web"].is_empty());
        assert_ne!(names.digest(), digest);

        names.replace(Some(&renamed), None);
        names.replace(Some(&second), None);
        assert_eq!(names, ServiceNames::default());
    }
}
