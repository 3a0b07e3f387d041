//! Rewrites the log indexes in replies as request numbers. If a user's request `n` took effect at index `i`, then `i`
//! becomes `n`.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::kv::Entry;
use lictor_core::api::txn::{OpResult, Record};
use lictor_core::api::{ReadMeta, Reply, Response};
use lictor_core::id::Index;

/// The log index at which each request of a simulated user took effect, keyed by request number.
#[derive(Debug, Default)]
pub(super) struct Indexes {
    known: BTreeMap<Index, Index>,
    /// The numbers of the requests that may have taken effect out of order.
    late: Vec<Index>,
}

impl Indexes {
    /// Returns the log index of a request, or `None` if no reply has revealed it yet.
    pub(super) fn of(&self, number: Index) -> Option<Index> {
        if number == Index(0) { Some(number) } else { self.known.get(&number).copied() }
    }

    /// Records that a request may take effect out of order: later requests may overtake it.
    pub(super) fn may_be_late(&mut self, number: Index) {
        self.late.push(number);
    }

    /// Returns whether request number `numbers[i]` could have been applied at `indexes[i]`, for every `i`. Each request
    /// must have exactly one index. Later requests must have higher indexes, except for requests that may have taken
    /// effect late.
    pub(super) fn agree(&self, numbers: &[Index], indexes: &[Index]) -> bool {
        let mut seen = BTreeMap::new();
        let mut pairs = numbers.iter().zip(indexes);
        let same = pairs.all(|(number, index)| *seen.entry(*number).or_insert(*index) == *index);
        let is_timely = |(number, _): &(&Index, &Index)| !self.late.contains(number);
        let fits = |(number, index): (&Index, &Index)| match self.known.get(number) {
            Some(known) => known == index,
            None if self.late.contains(number) => true,
            None => {
                let before = self.known.range(..number).rev().find(is_timely);
                let after = self.known.range(number..).find(is_timely);
                before.is_none_or(|(_, before)| before < index) && after.is_none_or(|(_, after)| index < after)
            }
        };
        let in_order = seen.iter().filter(is_timely).is_sorted_by(|one, next| one.1 < next.1);
        same && numbers.len() == indexes.len() && seen.iter().all(fits) && in_order
    }

    /// Records that the requests with these `numbers` took effect at `indexes`.
    pub(super) fn learn(&mut self, numbers: &[Index], indexes: &[Index]) {
        self.known.extend(numbers.iter().copied().zip(indexes.iter().copied()));
    }
}

/// Removes the indexes from a reply and returns them in row order. Also normalizes the reply for comparison with the
/// model's reply: clears server-specific metadata, and sorts randomly ordered results.
pub(super) fn take(reply: &mut Reply) -> Vec<Index> {
    let mut taken = Taken(Vec::new());
    let Ok(response) = reply else { return taken.0 };
    if let Some(meta) = response.meta_mut() {
        *meta = ReadMeta::default();
    }
    match response {
        Response::KvEntries(read) => read.value.iter_mut().for_each(|entry| taken.entry(entry)),
        Response::NodeServices(read) => {
            if let Some(found) = &mut read.value {
                taken.node(&mut found.node);
                found.services.iter_mut().for_each(|service| taken.service(service));
            }
        }
        Response::Instances(read) => {
            for instance in &mut read.value {
                taken.node(&mut instance.node);
                taken.service(&mut instance.service);
            }
        }
        Response::Checks(read) => read.value.iter_mut().for_each(|check| taken.check(check)),
        Response::HealthOf(read) => taken.health(&mut read.value),
        Response::Executed(read) => {
            read.meta = ReadMeta::default();
            read.value.datacenter.clear();
            read.value.instances.sort_by(|one, other| one.service.id.cmp(&other.service.id));
            taken.health(&mut read.value.instances);
        }
        Response::Renewed(session) => taken.one(&mut Arc::make_mut(session).create_index),
        Response::Sessions(read) => {
            read.value.iter_mut().for_each(|session| taken.one(&mut Arc::make_mut(session).create_index));
        }
        Response::Queries(read) => {
            for query in read.value.iter_mut().map(Arc::make_mut) {
                taken.one(&mut query.create_index);
                taken.one(&mut query.modify_index);
            }
        }
        Response::Txn(outcome) => {
            outcome.read = None;
            outcome.faults.iter_mut().for_each(|fault| fault.what.clear());
            for result in &mut outcome.results {
                match result {
                    OpResult::Kv { entry, .. } => taken.entry(entry),
                    OpResult::Catalog(Record::Node(node)) => taken.node(node),
                    OpResult::Catalog(Record::Service(service)) => taken.service(service),
                    OpResult::Catalog(Record::Check(check)) => taken.check(check),
                }
            }
        }
        _ => {}
    }
    taken.0
}

struct Taken(Vec<Index>);

impl Taken {
    fn one(&mut self, index: &mut Index) {
        self.0.push(std::mem::replace(index, Index(0)));
    }

    fn entry(&mut self, entry: &mut Arc<Entry>) {
        let entry = Arc::make_mut(entry);
        self.one(&mut entry.create_index);
        self.one(&mut entry.modify_index);
    }

    fn node(&mut self, node: &mut Arc<Node>) {
        let node = Arc::make_mut(node);
        self.one(&mut node.create_index);
        self.one(&mut node.modify_index);
    }

    fn service(&mut self, service: &mut Arc<Service>) {
        let service = Arc::make_mut(service);
        self.one(&mut service.create_index);
        self.one(&mut service.modify_index);
    }

    fn check(&mut self, check: &mut Arc<Check>) {
        let check = Arc::make_mut(check);
        self.one(&mut check.create_index);
        self.one(&mut check.modify_index);
    }

    fn health(&mut self, instances: &mut [lictor_core::api::health::Instance]) {
        for instance in instances {
            self.node(&mut instance.node);
            self.service(&mut instance.service);
            instance.checks.iter_mut().for_each(|check| self.check(check));
        }
    }
}
