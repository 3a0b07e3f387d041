//! An index of the keys, prefixes and topics that blocked calls are watching. After a change, the agent uses this index
//! to find which calls to wake.
//!
//! A change to a key costs two lookups, plus one for each distinct length among the watched prefixes. A change to a
//! topic costs one lookup. The cost does not depend on the number of unaffected calls. A triggered watch means only
//! that a result may have changed, so the call must query the store again.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::changes::{KeyRange, Selection, Subject};
use crate::api::kv::{Key, Request};
use crate::id::Ticket;
use crate::state::store::catalog::{CatalogTopic, Name};
use crate::state::store::{StoreChange, StoreQuery, Topic};

/// The target of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interest {
    /// A change to this key.
    Key(Key),
    /// A change to any key with this prefix. The empty prefix matches all keys.
    Prefix(Key),
    /// A change to the part of the store that this `Topic` identifies.
    Topic(Topic),
    /// A change outside the store: a user event, a cached result or the caller's permissions.
    Local,
    /// A change to this agent's service with this ID.
    LocalService(String),
    /// The first status of one of this agent's checks after its start, or a change to its registrations.
    LocalHealth,
}

impl Interest {
    /// Returns the data that a blocking query must watch, or `None` if the request is a write. Watching this data
    /// catches every change to the query's result.
    #[must_use]
    pub fn of<'a>(query: impl Into<StoreQuery<'a>>) -> Option<Self> {
        match query.into() {
            StoreQuery::Kv(Request::Get { key, .. } | Request::GetWithTtl { key, .. }) => Some(Self::Key(key.clone())),
            StoreQuery::Kv(Request::Page { page, .. }) => Some(Self::Prefix(page.prefix.clone())),
            StoreQuery::Kv(Request::List { prefix, .. } | Request::Keys { prefix, .. }) => {
                Some(Self::Prefix(prefix.clone()))
            }
            StoreQuery::Kv(write) => {
                debug_assert!(!write.is_read(), "a read needs an interest, or its blocking queries never wake");
                None
            }
            query => Topic::of(query).map(Self::Topic),
        }
    }

    /// Returns a key or prefix that covers a group of ranges. The group must be sorted and not empty.
    fn covering(group: &[KeyRange]) -> Self {
        if let [KeyRange { start, is_prefix: false }] = group {
            return Self::Key(start.clone());
        }

        // In a sorted group, all keys share the common prefix of the first and the last.
        let first = &group[0].start;
        let last = &group[group.len() - 1].start;
        let common = first.iter().zip(last).take_while(|(one, other)| one == other).count();
        Self::Prefix(first.slice(..common))
    }

    /// Returns the data that the read for a copy must watch.
    pub(crate) fn from_subject(subject: Subject) -> Self {
        match subject {
            Subject::Service(name) => Self::Topic(Topic::Catalog(CatalogTopic::Health(Name::of(&name)))),
            Subject::Key(key) => Self::Key(key),
            Subject::Prefix(prefix) => Self::Prefix(prefix),
            Subject::State(state) => Self::Topic(Topic::Catalog(CatalogTopic::from_state(&state))),
        }
    }
}

/// The maximum number of services that one stream watches individually. The same limit applies separately to the
/// stream's keys and prefixes.
const STREAM_INTERESTS: usize = 16;

/// The keys, prefixes and topics that wake a blocked change stream.
///
/// The watch has a size limit, so the time and memory needed to block a stream do not grow with its number of
/// selectors. To fit the limit, the watch may cover more data than the stream selects. Extra wake-ups are harmless: the
/// stream finds no changes in the journal, and blocks again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamWatch {
    /// Distinct keys, prefixes and topics.
    interests: Vec<Interest>,
    /// Whether a change to any service wakes the stream.
    has_any_service: bool,
}

impl StreamWatch {
    /// Returns a watch that is triggered by every change within the selection.
    pub(crate) fn new(selection: &Selection) -> Self {
        let group_size = selection.ranges.len().div_ceil(STREAM_INTERESTS).max(1);
        let keys = selection.ranges.chunks(group_size).map(Interest::covering);

        let has_any_service = selection.services.len() > STREAM_INTERESTS;
        let services = if has_any_service { &[] } else { &selection.services[..] };
        let services =
            services.iter().map(|name| Interest::Topic(Topic::Catalog(CatalogTopic::Health(Name::of(name)))));

        let mut interests = Vec::new();
        for interest in keys.chain(services) {
            if !interests.contains(&interest) {
                interests.push(interest);
            }
        }

        Self { interests, has_any_service }
    }
}

/// The watches of all blocked calls. Invariants:
///
/// - Each call in `interests` appears in exactly one set. That set is `local`, `local_health`, or a value of `keys`,
///   `prefixes`, `topics` or `local_services`.
/// - Each call in `streams` appears in one set for each item that it watches.
/// - `any_instance` contains only calls that are in `interests`.
/// - The sets contain no other calls.
/// - `keys`, `prefixes`, `topics` and `local_services` contain no empty sets.
/// - `lengths` holds the number of watched prefixes of each length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watches {
    interests: BTreeMap<Ticket, Interest>,
    keys: BTreeMap<Key, BTreeSet<Ticket>>,
    prefixes: BTreeMap<Key, BTreeSet<Ticket>>,
    lengths: BTreeMap<usize, usize>,
    topics: BTreeMap<Topic, BTreeSet<Ticket>>,
    local: BTreeSet<Ticket>,
    local_services: BTreeMap<String, BTreeSet<Ticket>>,
    local_health: BTreeSet<Ticket>,
    streams: BTreeMap<Ticket, StreamWatch>,
    /// The streams that are woken by a change to any service.
    any_service: BTreeSet<Ticket>,
    /// The queries that are also woken by a change to any instance or its node.
    any_instance: BTreeSet<Ticket>,
}

impl Watches {
    /// Registers `interest` for `call`, replacing the call's previous watch.
    pub fn add(&mut self, call: Ticket, interest: Interest) {
        self.remove(call);
        self.link(call, &interest);
        self.interests.insert(call, interest);
    }

    /// Like [`add`](Self::add), but a change to any instance or its node also wakes `call`.
    pub(crate) fn add_with_instances(&mut self, call: Ticket, interest: Interest) {
        self.add(call, interest);
        self.any_instance.insert(call);
    }

    /// Registers the watch of a change stream for `call`, replacing the call's previous watch.
    pub(crate) fn add_stream(&mut self, call: Ticket, watch: StreamWatch) {
        self.remove(call);
        for interest in &watch.interests {
            self.link(call, interest);
        }
        if watch.has_any_service {
            self.any_service.insert(call);
        }
        self.streams.insert(call, watch);
    }

    /// Returns all calls that have a watch.
    pub(crate) fn calls(&self) -> impl Iterator<Item = Ticket> {
        self.interests.keys().chain(self.streams.keys()).copied()
    }

    fn link(&mut self, call: Ticket, interest: &Interest) {
        match interest {
            Interest::Key(key) => {
                self.keys.entry(key.clone()).or_default().insert(call);
            }
            Interest::Prefix(prefix) => {
                let calls = self.prefixes.entry(prefix.clone()).or_default();
                if calls.is_empty() {
                    *self.lengths.entry(prefix.len()).or_default() += 1;
                }
                calls.insert(call);
            }
            Interest::Topic(topic) => {
                self.topics.entry(topic.clone()).or_default().insert(call);
            }
            Interest::Local => {
                self.local.insert(call);
            }
            Interest::LocalService(id) => {
                self.local_services.entry(id.clone()).or_default().insert(call);
            }
            Interest::LocalHealth => {
                self.local_health.insert(call);
            }
        }
    }

    /// Removes the watch of `call`, if any. Used when the call is answered or its client disconnects.
    pub fn remove(&mut self, call: Ticket) {
        if let Some(interest) = self.interests.remove(&call) {
            self.any_instance.remove(&call);
            self.unlink(call, interest);
        } else if let Some(watch) = self.streams.remove(&call) {
            self.any_service.remove(&call);
            for interest in watch.interests {
                self.unlink(call, interest);
            }
        }
    }

    fn unlink(&mut self, call: Ticket, interest: Interest) {
        match interest {
            Interest::Local => {
                self.local.remove(&call);
            }
            Interest::LocalService(id) => {
                remove_from_set(&mut self.local_services, &id, call);
            }
            Interest::LocalHealth => {
                self.local_health.remove(&call);
            }
            Interest::Key(key) => {
                remove_from_set(&mut self.keys, &key, call);
            }
            Interest::Topic(topic) => {
                remove_from_set(&mut self.topics, &topic, call);
            }
            Interest::Prefix(prefix) => {
                let was_last = remove_from_set(&mut self.prefixes, &prefix, call);
                if was_last {
                    let count = self.lengths.get_mut(&prefix.len()).expect("each watched prefix is counted");
                    *count -= 1;
                    if *count == 0 {
                        self.lengths.remove(&prefix.len());
                    }
                }
            }
        }
    }

    /// Adds to `into` the blocked calls that the store change `touch` should wake.
    pub fn touched(&self, touch: &StoreChange, into: &mut BTreeSet<Ticket>) {
        let key = match touch {
            StoreChange::Key(key) => key,
            StoreChange::Topic(topic) => {
                match topic {
                    Topic::Catalog(CatalogTopic::Health(_)) => into.extend(&self.any_service),
                    Topic::Catalog(CatalogTopic::Service(_)) => into.extend(&self.any_instance),
                    _ => {}
                }
                return into.extend(self.topics.get(topic).into_iter().flatten());
            }
            StoreChange::Tree(prefix) => return self.touched_under(prefix, into),
            StoreChange::Everything => return into.extend(self.interests.keys().chain(self.streams.keys())),
        };

        into.extend(self.keys.get(key).into_iter().flatten());
        // Look up only those prefixes of the key whose length some watch has.
        for &length in self.lengths.range(..=key.len()).map(|(length, _)| length) {
            into.extend(self.prefixes.get(&key[..length]).into_iter().flatten());
        }
    }

    /// Finds the calls that watch any key under `prefix`, and adds them to `into`.
    fn touched_under(&self, prefix: &Key, into: &mut BTreeSet<Ticket>) {
        fn below<'w>(
            sets: &'w BTreeMap<Key, BTreeSet<Ticket>>,
            prefix: &'w Key,
        ) -> impl Iterator<Item = Ticket> + use<'w> {
            let from = sets.range(prefix.clone()..);
            from.take_while(move |(key, _)| key.starts_with(prefix)).flat_map(|(_, calls)| calls.iter().copied())
        }

        into.extend(below(&self.keys, prefix));
        into.extend(below(&self.prefixes, prefix));

        // A watch on a shorter prefix covers the whole tree.
        for &length in self.lengths.range(..prefix.len()).map(|(length, _)| length) {
            into.extend(self.prefixes.get(&prefix[..length]).into_iter().flatten());
        }
    }

    /// Returns the calls that wait for a change outside the store.
    pub fn local(&self) -> impl Iterator<Item = Ticket> {
        self.local.iter().copied()
    }

    /// Returns the calls that wait for a change to this agent's service `id`.
    pub(crate) fn local_service(&self, id: &str) -> impl Iterator<Item = Ticket> {
        self.local_services.get(id).into_iter().flatten().copied()
    }

    /// Returns the calls that wait for the first statuses of this agent's checks.
    pub(crate) fn local_health(&self) -> impl Iterator<Item = Ticket> {
        self.local_health.iter().copied()
    }

    /// Returns the blocked calls that read change streams.
    pub(crate) fn streams(&self) -> impl Iterator<Item = Ticket> {
        self.streams.keys().copied()
    }

    /// Returns the number of waiting calls.
    #[must_use]
    pub fn len(&self) -> usize {
        self.interests.len() + self.streams.len()
    }

    /// Returns whether there are no waiting calls.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.interests.is_empty() && self.streams.is_empty()
    }
}

/// Removes `call` from the set stored under `key`. Returns `true` if the set became empty and was removed.
fn remove_from_set<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<Ticket>>, key: &K, call: Ticket) -> bool {
    let calls = sets.get_mut(key).expect("a blocked call is registered under the key that it watches");
    calls.remove(&call);

    let was_last = calls.is_empty();
    if was_last {
        sets.remove(key);
    }
    was_last
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::api::{ReadOptions, catalog, health};
    use crate::id::SessionId;
    use crate::state::store::SessionTopic;

    #[derive(Clone, Debug)]
    enum Step {
        Add(u64, Interest),
        Remove(u64),
        StoreChange(StoreChange),
    }

    fn key() -> impl Strategy<Value = Key> {
        vec(prop::sample::select(&b"a/\xff"[..]), 0..5).prop_map(Key::from)
    }

    fn subject() -> impl Strategy<Value = CatalogTopic> {
        let name = || prop::sample::select(&["web", "db"][..]).prop_map(Name::of);
        prop_oneof![
            Just(CatalogTopic::Nodes),
            Just(CatalogTopic::ServiceNames),
            Just(CatalogTopic::Coordinates),
            Just(CatalogTopic::AnyState),
            name().prop_map(CatalogTopic::Node),
            name().prop_map(CatalogTopic::NodeChecks),
            name().prop_map(CatalogTopic::Service),
            name().prop_map(CatalogTopic::Health),
            name().prop_map(CatalogTopic::ServiceChecks),
            name().prop_map(|name| CatalogTopic::State(name.as_str().into())),
        ]
    }

    fn topic() -> impl Strategy<Value = Topic> {
        let id = || (0..3u128).prop_map(|n| SessionId(uuid::Uuid::from_u128(n)));
        prop_oneof![
            3 => subject().prop_map(Topic::Catalog),
            1 => Just(Topic::Sessions(SessionTopic::All)),
            1 => prop::sample::select(&["a", "b"][..]).prop_map(|name| Topic::Sessions(SessionTopic::Node(Name::of(name)))),
            1 => id().prop_map(|id| Topic::Sessions(SessionTopic::One(id))),
        ]
    }

    fn step() -> impl Strategy<Value = Step> {
        let interest = prop_oneof![
            key().prop_map(Interest::Key),
            key().prop_map(Interest::Prefix),
            topic().prop_map(Interest::Topic),
            Just(Interest::Local),
            Just(Interest::LocalService("web".to_owned())),
            Just(Interest::LocalHealth),
        ];
        let touch = prop_oneof![
            10 => key().prop_map(StoreChange::Key),
            5 => key().prop_map(StoreChange::Tree),
            10 => topic().prop_map(StoreChange::Topic),
            1 => Just(StoreChange::Everything),
        ];
        prop_oneof![
            3 => (0..12u64, interest).prop_map(|(call, interest)| Step::Add(call, interest)),
            2 => (0..12u64).prop_map(Step::Remove),
            3 => touch.prop_map(Step::StoreChange),
        ]
    }

    fn concerns(interest: &Interest, touched: &StoreChange) -> bool {
        match (interest, touched) {
            (_, StoreChange::Everything) => true,
            (Interest::Key(key), StoreChange::Key(touched)) => key == touched,
            (Interest::Prefix(prefix), StoreChange::Key(touched)) => touched.starts_with(prefix),
            (Interest::Key(key), StoreChange::Tree(changed)) => key.starts_with(changed),
            (Interest::Prefix(prefix), StoreChange::Tree(changed)) => {
                prefix.starts_with(changed) || changed.starts_with(prefix)
            }
            (Interest::Topic(topic), StoreChange::Topic(touched)) => topic == touched,
            (Interest::Key(_) | Interest::Prefix(_), StoreChange::Topic(_))
            | (Interest::Topic(_), StoreChange::Key(_) | StoreChange::Tree(_))
            | (Interest::Local | Interest::LocalService(_) | Interest::LocalHealth, _) => false,
        }
    }

    fn woken(watches: &Watches, touch: &StoreChange) -> BTreeSet<Ticket> {
        let mut into = BTreeSet::new();
        watches.touched(touch, &mut into);
        into
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 256)))]

        #[test]
        fn every_selected_change_wakes_a_stream(keys in vec(key(), 0..60), prefixes in vec(key(), 0..3), services in 1..20) {
            let keys: Vec<_> = keys.into_iter().filter(|key| !key.is_empty()).collect();
            let services: Vec<_> = (0..services).map(|number| format!("Web{number}")).collect();
            let mut watches = Watches::default();
            watches.add_stream(Ticket(1), StreamWatch::new(&Selection::new(keys.clone(), prefixes.clone(), &services).unwrap()));
            let below = prefixes.iter().map(|prefix| Key::from([prefix, &b"x"[..]].concat()));
            let topics = services.iter().map(|name| Topic::Catalog(CatalogTopic::Health(Name::of(name))));
            for change in keys.into_iter().chain(below).map(StoreChange::Key).chain(topics.map(StoreChange::Topic)) {
                prop_assert_eq!(woken(&watches, &change), BTreeSet::from([Ticket(1)]), "{:?}", change);
            }
            watches.remove(Ticket(1));
            prop_assert_eq!(watches, Watches::default());
        }

        #[test]
        fn change_wakes_same_calls_as_linear_scan(steps in vec(step(), 1..80)) {
            let mut watches = Watches::default();
            let mut all: BTreeMap<Ticket, Interest> = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Add(call, interest) => {
                        watches.add(Ticket(call), interest.clone());
                        all.insert(Ticket(call), interest);
                    }
                    Step::Remove(call) => {
                        watches.remove(Ticket(call));
                        all.remove(&Ticket(call));
                    }
                    Step::StoreChange(touch) => {
                        let expected: BTreeSet<Ticket> =
                            all.iter().filter(|(_, i)| concerns(i, &touch)).map(|(call, _)| *call).collect();
                        prop_assert_eq!(woken(&watches, &touch), expected, "touched {:?}", touch);
                    }
                }
                let local = all.iter().filter(|(_, interest)| **interest == Interest::Local);
                prop_assert!(watches.local().eq(local.map(|(call, _)| *call)));
                prop_assert_eq!(watches.len(), all.len());
                prop_assert_eq!(watches.is_empty(), all.is_empty());
            }
            for call in 0..12 {
                watches.remove(Ticket(call));
            }
            prop_assert_eq!(watches, Watches::default(), "hang-ups leave nothing behind");
        }
    }

    #[test]
    fn kv_reads_watch_their_key_or_prefix() {
        let (name, read) = (Key::from_static(b"a/"), ReadOptions::default());
        let get = Request::Get { key: name.clone(), read: read.clone() };
        let list = Request::List { prefix: name.clone(), read: read.clone() };
        let keys = Request::Keys { prefix: name.clone(), separator: Key::from_static(b"/"), read };
        assert_eq!(Interest::of(&get), Some(Interest::Key(name.clone())));
        assert_eq!(Interest::of(&list), Some(Interest::Prefix(name.clone())));
        assert_eq!(Interest::of(&keys), Some(Interest::Prefix(name.clone())));
        assert_eq!(Interest::of(&Request::Delete { key: name.clone(), cas: None }), None);
        assert_eq!(Interest::of(&Request::DeleteTree { prefix: name }), None);
    }

    #[test]
    fn catalog_reads_watch_topic_despite_filters() {
        let (name, read) = ("Web".to_owned(), ReadOptions::default());
        let filter = catalog::Filter { near: Some("a".to_owned()), ..catalog::Filter::default() };
        let (tag, passing) = (Some("x".to_owned()), true);
        let of = health::Request::Service { name, tag, passing, filter, read };
        assert_eq!(Interest::of(&of), Some(Interest::Topic(Topic::Catalog(CatalogTopic::Health(Name::of("web"))))));
        assert_eq!(Interest::of(&catalog::Request::Datacenters), None);
        assert_eq!(Interest::of(&catalog::Request::Deregister(catalog::Deregistration::default())), None);
    }

    #[test]
    fn repeated_change_wakes_once() {
        let mut watches = Watches::default();
        watches.add(Ticket(1), Interest::Key(Key::from_static(b"a")));
        watches.add(Ticket(2), Interest::Prefix(Key::from_static(b"")));
        watches.add(Ticket(3), Interest::Prefix(Key::from_static(b"a/")));
        let mut into = BTreeSet::new();
        for name in [&b"a"[..], b"a", b"b"] {
            watches.touched(&StoreChange::Key(Key::from_static(name)), &mut into);
        }
        assert_eq!(into, BTreeSet::from([Ticket(1), Ticket(2)]));
        watches.touched(&StoreChange::Everything, &mut into);
        assert_eq!(into, BTreeSet::from([Ticket(1), Ticket(2), Ticket(3)]), "a restoration concerns everyone");
    }
}
