//! A model of transactions on keys and on the catalog. The model predicts their results and Consul's error texts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::kv::{self, Entry};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, KvOp, Op, OpResult, Outcome, Record, Request, Verb};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::id::{Index, SessionId};
use lictor_core::store::Store;

use super::CheckOutcome;
use crate::require;

/// The prefix of the keys that the model tracks.
pub(crate) const PREFIX: &str = "txn/";

/// The prefix of the nodes that the model tracks.
const NODE_PREFIX: &str = "ext-txn";

/// The test keys, each with its Go-quoted form.
pub(crate) const KEYS: [(&[u8], &str); 7] = [
    (b"txn/a", r#""txn/a""#),
    (b"txn/a::b", r#""txn/a::b""#),
    (b"txn/a::c", r#""txn/a::c""#),
    (b"txn/b", r#""txn/b""#),
    (b"txn/b:\"\\\x07\x08\x0b\x0c", r#""txn/b:\"\\\a\b\v\f""#),
    (b"txn/c\n\r\t\x01\xc2\x85\xc3\xa9\xff", r#""txn/c\n\r\t\x01\u0085é\xff""#),
    (b"txn/", r#""txn/""#),
];

/// The identity of a catalog record: its kind, its node name and its ID, in lowercase.
type Path = (&'static str, String, String);

/// The rows that the model tracks.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rows {
    pub(crate) keys: BTreeMap<Bytes, Entry>,
    records: BTreeMap<Path, Record>,
}

/// The outcome that the model expects. Each expected error is given as a substring of its message.
#[derive(Debug, Default)]
struct Expected {
    results: Vec<OpResult>,
    errors: Vec<(usize, String)>,
    rows: Rows,
}

impl Expected {
    fn matches(&self, outcome: &Outcome) -> bool {
        let mut errors = outcome.faults.iter().zip(&self.errors);
        outcome.results == self.results
            && outcome.faults.len() == self.errors.len()
            && errors.all(|(actual, (op, part))| actual.op == *op && actual.what.contains(part.as_str()))
    }
}

/// Checks a transaction's outcome and its effect on the store. `versions` holds the versions of the store during the
/// call, newest first.
pub(crate) fn check(versions: &[Arc<Store>], request: &Request, outcome: &Outcome) -> CheckOutcome {
    let skips_log = request.is_read_only() || request.ops.iter().any(|op| malformed(op).is_some());
    let is_explained = match skips_log {
        true => versions.iter().any(|store| run(store, Index(0), &request.ops).matches(outcome)),
        false => versions.windows(2).any(|pair| {
            let expected = run(&pair[1], pair[0].visible_index(), &request.ops);
            expected.matches(outcome) && expected.rows == Rows::of(&pair[0])
        }),
    };
    require!(
        is_explained,
        "txn/matches-model",
        [],
        "the outcome of {:?} matches no state that existed during the call\n    outcome: {outcome:?}\n    \
         expected: {:?}",
        request.ops,
        run(&versions[usize::from(!skips_log).min(versions.len() - 1)], versions[0].visible_index(), &request.ops)
    );
    Ok(())
}

fn run(store: &Store, index: Index, ops: &[Op]) -> Expected {
    let numbered = || ops.iter().enumerate();
    let mut errors: Vec<_> = numbered().filter_map(|(number, op)| Some((number, malformed(op)?.to_owned()))).collect();
    let (mut rows, mut results) = (Rows::of(store), Vec::new());
    if errors.is_empty() {
        for (number, op) in numbered() {
            let outcome = match op {
                Op::Kv(op) => rows.apply_kv(store, index, op),
                Op::Catalog(op) => {
                    rows.apply_catalog(index, op).map(|record| Vec::from_iter(record.map(OpResult::Catalog)))
                }
            };
            match outcome {
                Ok(more) => results.extend(more),
                Err(text) => errors.push((number, text)),
            }
        }
    }
    match errors.is_empty() {
        true => Expected { results, errors, rows },
        false => Expected { results: Vec::new(), errors, rows: Rows::of(store) },
    }
}

/// Returns the expected error if an operation is invalid regardless of the store's state. A transaction with such an
/// operation never enters the log.
fn malformed(op: &Op) -> Option<&'static str> {
    let CatalogOp { verb, record } = match op {
        Op::Kv(op) => return (op.key.is_empty() && op.verb != Verb::DeleteTree).then_some("Must provide key"),
        Op::Catalog(op) => op,
    };
    let writes = matches!(verb, CatalogVerb::Set | CatalogVerb::Cas);
    match record {
        _ if matches!(verb, CatalogVerb::Unknown(_)) => None,
        Record::Node(node) if !writes && !node.id.is_empty() => None,
        _ if path_of(record).1.is_empty() => Some("Must provide node"),
        Record::Service(service) if writes && service.name.is_empty() => Some("Must provide service name"),
        Record::Check(check) if writes && check.id.is_empty() && check.name.is_empty() => Some("Must provide CheckID"),
        Record::Check(check) if writes && check.status == "sideways" => Some("sideways"),
        _ => None,
    }
}

fn id_or_name<'a>(id: &'a str, name: &'a str) -> &'a str {
    if id.is_empty() { name } else { id }
}

fn path_of(record: &Record) -> Path {
    let (kind, node, id) = match record {
        Record::Node(node) => ("Node", &node.name, ""),
        Record::Service(service) => ("Service", &service.node, id_or_name(&service.id, &service.name)),
        Record::Check(check) => ("Check", &check.node, id_or_name(&check.id, &check.name)),
    };
    (kind, node.to_lowercase(), id.to_lowercase())
}

/// Returns the create index and the modify index of a record.
fn indexes(record: &Record) -> (Index, Index) {
    match record {
        Record::Node(node) => (node.create_index, node.modify_index),
        Record::Service(service) => (service.create_index, service.modify_index),
        Record::Check(check) => (check.create_index, check.modify_index),
    }
}

pub(crate) fn with_indexes(record: &Record, (create_index, modify_index): (Index, Index)) -> Record {
    match record {
        Record::Node(it) => Record::Node(Node { create_index, modify_index, ..Node::clone(it) }.into()),
        Record::Service(it) => Record::Service(Service { create_index, modify_index, ..Service::clone(it) }.into()),
        Record::Check(it) => Record::Check(Check { create_index, modify_index, ..Check::clone(it) }.into()),
    }
}

impl Rows {
    pub(crate) fn of(store: &Store) -> Self {
        let mut rows = Self::default();
        let list = kv::Request::List { prefix: PREFIX.into(), read: ReadOptions::default() };
        if let Some(Ok(Response::KvEntries(read))) = store.read(&list).map(|result| result.reply) {
            rows.keys = read.value.iter().map(|entry| (entry.key.clone(), Entry::clone(entry))).collect();
        }
        for node in store.nodes().filter(|node| node.name.to_lowercase().starts_with(NODE_PREFIX)) {
            let services = store.services_of(&node.name).cloned().map(Record::Service);
            let records = services.chain(store.checks_of(&node.name).cloned().map(Record::Check));
            let records = records.chain([Record::Node(Arc::clone(node))]);
            rows.records.extend(records.map(|record| (path_of(&record), record)));
        }
        rows
    }

    /// Returns the modify index of the stored record that matches `record`, or 0 if there is none.
    pub(crate) fn modify_index(&self, record: &Record) -> Index {
        self.find(record).map_or(Index(0), |found| indexes(found).1)
    }

    fn apply_kv(&mut self, store: &Store, index: Index, op: &KvOp) -> Result<Vec<OpResult>, String> {
        let KvOp { verb, key, value, flags, index: demanded, session } = op;
        let quoted = KEYS.iter().find(|(known, _)| **known == key[..]).map_or("", |(_, quoted)| *quoted);
        let before = self.keys.get(key).cloned();
        let (created, modified) = before.as_ref().map_or((index, Index(0)), |it| (it.create_index, it.modify_index));
        let (locks, holder) = before.as_ref().map_or((0, None), |entry| (entry.lock_index, entry.session));
        let id = session.parse().ok().map(SessionId);
        let result = |entry: &Entry, with_value: bool| {
            let value = if with_value { entry.value.clone() } else { Bytes::new() };
            OpResult::Kv { entry: Arc::new(Entry { value, ..entry.clone() }), with_value }
        };
        let existing = |with_value| match &before {
            Some(entry) => Ok(vec![result(entry, with_value)]),
            None => Err(format!("key {quoted} doesn't exist")),
        };
        let (lock_index, session) = match verb {
            Verb::Cas if modified != *demanded => return Err(format!("failed to set key {quoted}, index is stale")),
            Verb::Set | Verb::Cas => (0, holder),
            Verb::Lock | Verb::Unlock if session.is_empty() => return Err("missing session".to_owned()),
            Verb::Lock => match id {
                None => return Err("failed session lookup".to_owned()),
                Some(id) if !store.session_exists(id) => return Err(format!("invalid session \"{id}\"")),
                _ if holder.is_none() => (locks + 1, id),
                _ if holder == id => (locks, id),
                _ => return Err(format!("failed to lock key {quoted}, lock is already held")),
            },
            Verb::Unlock if holder.is_some() && holder == id => (locks, None),
            Verb::Unlock => return Err(format!("failed to unlock key {quoted}, lock isn't held")),
            Verb::Get => return existing(true),
            Verb::GetOrEmpty => {
                let (key, value, none) = (key.clone(), Bytes::new(), Index(0));
                let empty = Entry {
                    key,
                    value,
                    flags: 0,
                    create_index: none,
                    modify_index: none,
                    lock_index: 0,
                    session: None,
                };
                return Ok(vec![result(before.as_ref().unwrap_or(&empty), true)]);
            }
            Verb::GetTree => {
                return Ok(self
                    .keys
                    .values()
                    .filter(|it| it.key.starts_with(key))
                    .map(|it| result(it, true))
                    .collect());
            }
            Verb::CheckIndex if before.is_some() && modified != *demanded => {
                return Err(format!(
                    "failed index check for key {quoted}, current modify index {modified} != {demanded}"
                ));
            }
            Verb::CheckSession if before.is_some() && (holder != id || id.is_none() && !session.is_empty()) => {
                return Err(format!("failed session check for key {quoted}"));
            }
            Verb::CheckIndex | Verb::CheckSession => return existing(false),
            Verb::CheckNotExists if before.is_some() => return Err(format!("key {quoted} exists")),
            Verb::CheckNotExists => return Ok(Vec::new()),
            Verb::DeleteCas if before.is_some() && modified != *demanded => {
                return Err(format!("failed to delete key {quoted}, index is stale"));
            }
            Verb::Delete | Verb::DeleteCas | Verb::DeleteTree => {
                self.keys.retain(|other, _| other != key && !(*verb == Verb::DeleteTree && other.starts_with(key)));
                return Ok(Vec::new());
            }
            Verb::Unknown(verb) => return Err(format!("unknown KV verb \"{verb}\"")),
        };
        let (value, flags) = (value.clone(), *flags);
        let entry =
            Entry { key: key.clone(), value, flags, create_index: created, modify_index: index, lock_index, session };
        let results = vec![result(&entry, false)];
        self.keys.insert(key.clone(), entry);
        Ok(results)
    }

    fn find(&self, record: &Record) -> Option<&Record> {
        match record {
            Record::Node(wanted) if wanted.name.is_empty() => {
                self.records.values().find(|known| matches!(known, Record::Node(node) if node.id == wanted.id))
            }
            _ => self.records.get(&path_of(record)),
        }
    }

    fn service_of(&self, check: &Check) -> Option<&Service> {
        match self.records.get(&("Service", check.node.to_lowercase(), check.service_id.to_lowercase())) {
            Some(Record::Service(service)) => Some(service),
            _ => None,
        }
    }

    /// Returns a record as it appears in a transaction result. In results, a check includes the tags of its service.
    fn shown(&self, record: Record) -> Record {
        let Record::Check(check) = &record else { return record };
        let service_tags = self.service_of(check).and_then(|service| service.tags.clone()).unwrap_or_default();
        Record::Check(Arc::new(Check { service_tags, ..Check::clone(check) }))
    }

    fn apply_catalog(
        &mut self,
        index: Index,
        CatalogOp { verb, record }: &CatalogOp,
    ) -> Result<Option<Record>, String> {
        let (found, kind) = (self.find(record).cloned(), path_of(record).0);
        let is_current = self.modify_index(record) == indexes(record).1;
        match verb {
            CatalogVerb::Get => found.map(|found| Some(self.shown(found))).ok_or_else(|| "doesn't exist".to_owned()),
            CatalogVerb::Cas if !is_current => Err(format!("failed to set {}", kind.to_lowercase())),
            CatalogVerb::DeleteCas if !is_current || found.is_none() => {
                Err(format!("failed to delete {}", kind.to_lowercase()))
            }
            CatalogVerb::Set | CatalogVerb::Cas => {
                let record = self.completed(record)?;
                let stored = match found {
                    Some(found) if with_indexes(&record, indexes(&found)) == found => found,
                    Some(found) => with_indexes(&record, (indexes(&found).0, index)),
                    None => with_indexes(&record, (index, index)),
                };
                self.records.insert(path_of(&stored), stored.clone());
                Ok(Some(self.shown(stored)))
            }
            CatalogVerb::Delete | CatalogVerb::DeleteCas => {
                let Some(deleted) = found.as_ref().map(path_of) else { return Ok(None) };
                self.records.retain(|path, record| {
                    let is_its_check = matches!(record, Record::Check(it) if it.service_id.to_lowercase() == deleted.2);
                    let depends = path.1 == deleted.1 && (kind == "Node" || kind == "Service" && is_its_check);
                    *path != deleted && !depends
                });
                Ok(None)
            }
            CatalogVerb::Unknown(verb) => Err(format!("unknown {kind} verb \"{verb}\"")),
        }
    }

    /// Fills in the derived fields of a record. Fails if the record's node or service is missing.
    fn completed(&self, record: &Record) -> Result<Record, String> {
        let node = match self.records.get(&("Node", path_of(record).1, String::new())) {
            Some(Record::Node(node)) => Ok(node.name.clone()),
            _ => Err("Missing node registration".to_owned()),
        };
        Ok(match record {
            Record::Node(_) => record.clone(),
            Record::Service(service) => {
                let id = id_or_name(&service.id, &service.name).to_owned();
                Record::Service(Arc::new(Service { node: node?, id, ..Service::clone(service) }))
            }
            Record::Check(given) => {
                let id = id_or_name(&given.id, &given.name).to_owned();
                let status = id_or_name(&given.status, "critical").to_owned();
                let mut check = Check { node: node?, id, status, service_tags: Vec::new(), ..Check::clone(given) };
                if !check.service_id.is_empty() {
                    check.service_name = self.service_of(given).ok_or("Missing service registration")?.name.clone();
                }
                Record::Check(Arc::new(check))
            }
        })
    }
}
