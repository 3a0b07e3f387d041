//! Models the part of the catalog that sessions depend on: which nodes, services and checks exist, and which checks are
//! critical.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::catalog::{Check as ApiCheck, Deregistration, Node as ApiNode, Registration, Service};
use lictor_core::api::health::{CRITICAL, SERF_CHECK_ID};
use lictor_core::api::session::Session;
use lictor_core::api::txn::{CatalogOp, CatalogVerb, Record};
use lictor_core::id::Index;

/// A catalog node with its ID, the IDs of its services, and its checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    id: String,
    services: BTreeSet<String>,
    checks: BTreeMap<String, Check>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Check {
    service: String,
    is_critical: bool,
}

/// The catalog's nodes, keyed by lowercase name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Nodes(BTreeMap<String, Node>);

impl Nodes {
    /// Applies a registration atomically. Returns whether the registration succeeded.
    pub(crate) fn register(&mut self, what: &Registration) -> bool {
        let mut next = self.clone();
        next.try_register(what).map(|()| *self = next).is_some()
    }

    pub(crate) fn id_of(&self, node: &str) -> Option<String> {
        self.0.get(&node.to_lowercase()).map(|node| node.id.clone())
    }

    pub(crate) fn set_id(&mut self, node: &str, id: &str) {
        self.0.entry(node.to_lowercase()).or_default().id = id.to_lowercase();
    }

    /// Predicts whether registering `new` renames an existing node with the same ID. If so, returns that node's old
    /// name. An agent's own node is never renamed.
    pub(crate) fn renamed_by(&self, new: &ApiNode) -> Option<String> {
        let is_former = |node: &Node| {
            node.id.eq_ignore_ascii_case(&new.id) && !node.checks.contains_key(&SERF_CHECK_ID.to_lowercase())
        };
        let may_rename = self.id_of(&new.name).is_none() && uuid::Uuid::try_parse(&new.id).is_ok();
        self.0.iter().find(|(_, node)| may_rename && is_former(node)).map(|(name, _)| name.clone())
    }

    /// Returns the name of the node that `record` refers to. If the record gives only the node's ID, looks up the name
    /// by that ID.
    fn node_of(&self, record: &Record) -> String {
        match record {
            Record::Node(wanted) if wanted.name.is_empty() => {
                let found = self.0.iter().find(|(_, node)| node.id.eq_ignore_ascii_case(&wanted.id));
                found.map(|(name, _)| name.clone()).unwrap_or_default()
            }
            _ => record.node().to_lowercase(),
        }
    }

    fn try_register(&mut self, what: &Registration) -> Option<()> {
        let name = Some(&what.node.name).filter(|name| !name.is_empty())?;
        self.0.entry(name.to_lowercase()).or_default();
        what.service.iter().try_for_each(|service| self.set_service(name, service))?;
        what.checks.iter().try_for_each(|check| self.set_check(name, check))
    }

    fn set_service(&mut self, node: &str, service: &Service) -> Option<()> {
        if service.id.is_empty() || service.name.is_empty() {
            return None;
        }
        self.0.get_mut(&node.to_lowercase())?.services.insert(service.id.to_lowercase());
        Some(())
    }

    /// Adds a check to the node `check.node`, or to `node` if that field is empty.
    fn set_check(&mut self, node: &str, check: &ApiCheck) -> Option<()> {
        let node = if check.node.is_empty() { node } else { &check.node };
        let node = self.0.get_mut(&node.to_lowercase())?;
        let service = check.service_id.to_lowercase();
        if check.id.is_empty() || !service.is_empty() && !node.services.contains(&service) {
            return None;
        }
        let is_critical = check.status.is_empty() || check.status == CRITICAL;
        node.checks.insert(check.id.to_lowercase(), Check { service, is_critical });
        Some(())
    }

    /// Applies a deregistration.
    pub(crate) fn deregister(&mut self, what: &Deregistration) {
        let name = what.node.to_lowercase();
        let (service, check) = (what.service_id.to_lowercase(), what.check_id.to_lowercase());
        let Some(node) = self.0.get_mut(&name) else { return };
        if !service.is_empty() {
            node.services.remove(&service);
            node.checks.retain(|_, check| check.service != service);
        } else if !check.is_empty() {
            node.checks.remove(&check);
        } else {
            self.0.remove(&name);
        }
    }

    /// Applies one catalog operation of a transaction. Returns `None` if the operation fails.
    ///
    /// The model does not track catalog indexes. A workload's compare-and-set operation must therefore use either index
    /// 0 or an index that matches no record.
    pub(crate) fn operate(&mut self, CatalogOp { verb, record }: &CatalogOp) -> Option<()> {
        let name = &self.node_of(record);
        let expected_index = match record {
            Record::Node(node) => node.modify_index,
            Record::Service(service) => service.modify_index,
            Record::Check(check) => check.modify_index,
        };
        match verb {
            CatalogVerb::Get => self.has(record).then_some(()),
            CatalogVerb::Cas if expected_index != Index(0) || self.has(record) => None,
            CatalogVerb::Set | CatalogVerb::Cas => match record {
                Record::Node(node) => {
                    self.set_id(name, &node.id);
                    Some(())
                }
                Record::Service(service) => self.set_service(name, service),
                Record::Check(check) => self.set_check(name, check),
            },
            CatalogVerb::Delete => {
                let [service_id, check_id] = match record {
                    Record::Node(_) => ["", ""],
                    Record::Service(service) => [&*service.id, ""],
                    Record::Check(check) => ["", &*check.id],
                };
                if matches!(record, Record::Node(_)) || !(service_id.is_empty() && check_id.is_empty()) {
                    let [node, service_id, check_id] = [name.as_str(), service_id, check_id].map(str::to_owned);
                    self.deregister(&Deregistration { node, service_id, check_id });
                }
                Some(())
            }
            CatalogVerb::DeleteCas | CatalogVerb::Unknown(_) => None,
        }
    }

    fn has(&self, record: &Record) -> bool {
        self.0.get(&self.node_of(record)).is_some_and(|node| match record {
            Record::Node(_) => true,
            Record::Service(service) => node.services.contains(&service.id.to_lowercase()),
            Record::Check(check) => node.checks.contains_key(&check.id.to_lowercase()),
        })
    }

    /// Returns whether a session can exist. The session's node and checks must exist, and none of the checks may be
    /// critical.
    pub(crate) fn support(&self, session: &Session) -> bool {
        let Some(node) = self.0.get(&session.node.to_lowercase()) else { return false };
        let passes = |id: &String| node.checks.get(&id.to_lowercase()).is_some_and(|check| !check.is_critical);
        session.checks.iter().all(passes)
    }
}
