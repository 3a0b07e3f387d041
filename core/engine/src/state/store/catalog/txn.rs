//! Catalog operations within transactions. The error texts match Consul's.

use std::fmt;
use std::sync::Arc;

use super::register::{Topics, validate_service};
use super::{Catalog, Name};
use crate::api::Error;
use crate::api::catalog::{Check, Node, Service};
use crate::api::txn::{CatalogVerb, Record};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::state::store::legacy;

impl Catalog {
    /// Performs one operation of a transaction, and returns the resulting record, or `None` for a deletion. Adds the
    /// affected topics to `topics`. The caller advances their modify indexes after the last operation.
    ///
    /// # Errors
    /// Returns the error text if the operation fails.
    pub(in crate::state::store) fn operate(
        &mut self,
        index: Index,
        verb: &CatalogVerb,
        record: &Record,
        active_protocol: Protocol,
        topics: &mut Topics,
    ) -> Result<Option<Record>, String> {
        let found = self.find_record(record);
        let is_current = match record.modify_index() {
            Index(0) => found.is_none(),
            expected => found.as_ref().is_some_and(|found| found.modify_index() == expected),
        };
        match verb {
            CatalogVerb::Get => found.map(Some).ok_or_else(|| format!("{record} doesn't exist")),
            CatalogVerb::Cas if !is_current => Err(format!("failed to set {record}, index is stale")),
            CatalogVerb::DeleteCas if found.is_none() || !is_current => {
                Err(format!("failed to delete {record}, index is stale"))
            }
            CatalogVerb::Set | CatalogVerb::Cas => {
                self.set_record(index, record, active_protocol, topics).map_err(|why| why.to_string())?;
                Ok(self.find_record(record))
            }
            CatalogVerb::Delete | CatalogVerb::DeleteCas => {
                // Use the stored record, because the operation may identify a node only by its ID.
                self.delete_record(found.as_ref().unwrap_or(record), topics);
                Ok(None)
            }
            CatalogVerb::Unknown(verb) => Err(record.unknown_verb(verb)),
        }
    }

    fn find_record(&self, record: &Record) -> Option<Record> {
        match record {
            Record::Node(node) => self.find_node(node).cloned().map(Record::Node),
            Record::Service(service) => self.service(&service.node, &service.id).cloned().map(Record::Service),
            Record::Check(check) => {
                let mut found = Arc::clone(self.check(&check.node, &check.id)?);
                self.add_service_tags(&mut found);
                Some(Record::Check(found))
            }
        }
    }

    fn set_record(
        &mut self,
        index: Index,
        record: &Record,
        active_protocol: Protocol,
        topics: &mut Topics,
    ) -> Result<(), Error> {
        match record {
            Record::Node(node) => self.register_node(index, Name::of(&node.name), Node::clone(node), topics),
            Record::Service(service) => {
                validate_service(service, self.node(&service.node).is_some())?;
                self.register_service(
                    index,
                    &Name::of(&service.node),
                    Service::clone(service),
                    active_protocol,
                    topics,
                );
            }
            Record::Check(check) => {
                self.validate_check(check, None)?;
                if legacy::checks_keep_their_owner(active_protocol) {
                    self.require_same_owner(&check.node, check)?;
                }
                self.register_check(index, &Name::of(&check.node), Check::clone(check), topics);
            }
        }
        Ok(())
    }

    fn delete_record(&mut self, record: &Record, topics: &mut Topics) {
        match record {
            Record::Node(node) => self.deregister_node(&Name::of(&node.name), topics),
            Record::Service(service) => {
                self.deregister_service(&(Name::of(&service.node), Name::of(&service.id)), topics);
            }
            Record::Check(check) => self.deregister_check(&(Name::of(&check.node), Name::of(&check.id)), topics),
        }
    }
}

impl Record {
    /// Returns the name of the node that the record belongs to.
    #[must_use]
    pub fn node(&self) -> &str {
        match self {
            Self::Node(node) => &node.name,
            Self::Service(service) => &service.node,
            Self::Check(check) => &check.node,
        }
    }

    fn modify_index(&self) -> Index {
        match self {
            Self::Node(node) => node.modify_index,
            Self::Service(service) => service.modify_index,
            Self::Check(check) => check.modify_index,
        }
    }

    /// Returns the error for an unknown verb.
    pub(crate) fn unknown_verb(&self, verb: &str) -> String {
        let kind = match self {
            Self::Node(_) => "Node",
            Self::Service(_) => "Service",
            Self::Check(_) => "Check",
        };
        format!("unknown {kind} verb {verb:?}")
    }
}

/// Formats the record's kind and identity, for errors and logs.
impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {:?}", if node.name.is_empty() { &node.id } else { &node.name }),
            Self::Service(service) => write!(f, "service {:?} on node {:?}", service.id, service.node),
            Self::Check(check) => write!(f, "check {:?} on node {:?}", check.id, check.node),
        }
    }
}

/// Validates the record of an operation, and returns it with its IDs filled in.
pub(crate) fn complete(verb: &CatalogVerb, record: &Record) -> Result<Record, Error> {
    let writes = matches!(verb, CatalogVerb::Set | CatalogVerb::Cas);
    let is_named = !record.node().is_empty() || matches!(record, Record::Node(node) if !writes && !node.id.is_empty());
    if !is_named {
        return Err(Error::MissingNode);
    }
    let mut record = record.clone();
    let completed = match &mut record {
        Record::Node(_) => Ok(()),
        Record::Service(service) => super::complete::service(Arc::make_mut(service)),
        Record::Check(check) => super::complete::check(Arc::make_mut(check)),
    };
    // Reads and deletions do not need the other fields.
    if writes { completed.map(|()| record) } else { Ok(record) }
}

#[cfg(test)]
#[path = "txn_tests.rs"]
mod tests;
