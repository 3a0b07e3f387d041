//! Authorization of catalog writes, based on their effect on the stored rows.
//!
//! Every row has one owner. A node owns its entry and its node-level checks, and a service owns its instances and their
//! checks. Writing a row requires write access to both its current owner and its new owner. Deleting a row requires
//! write access to its owner or to its node. Rows that are removed by a cascading delete require no further permission.
//!
//! Registrations, deregistrations and transactions all use [`Judge`]. A "permission denied" error does not reveal
//! whether a row is missing or unreadable. The error names the owner of a stored row only if the caller may read that
//! owner.
//!
//! Consul 0.7 has no node rules, so only services are protected unless `acl_enforce_version_8` is set.

use super::need::rule;
use crate::api::catalog::{Check, Deregistration, Node, Registration, Service};
use crate::api::txn::{CatalogVerb, Record};
use crate::rules::acl::Authority;
use crate::state::store::Store;
use crate::state::store::catalog::Name;

/// The result of a permission check. On denial, the error names the ACL rule that the caller would need.
pub(super) type Verdict = Result<(), String>;

/// Checks the permissions for the catalog writes of one request.
pub(super) struct Judge<'a> {
    authority: &'a Authority,
    store: &'a Store,
    /// The services that earlier parts of the request have written. Each entry is a node name and a service ID. The
    /// caller has write access to all of these services.
    written: Vec<(Name, Name)>,
}

impl<'a> Judge<'a> {
    pub(super) const fn new(authority: &'a Authority, store: &'a Store) -> Self {
        Self { authority, store, written: Vec::new() }
    }

    /// Authorizes a catalog registration. `keeps_node` means that the registration leaves the node unchanged if the
    /// node already exists.
    pub(super) fn register(mut self, registration: &Registration, keeps_node: bool) -> Verdict {
        let Registration { node, service, checks } = registration;
        if !self.authority.has_version_8() {
            return service.iter().try_for_each(|service| self.write_named_service(&service.name));
        }
        if let Some(service) = service {
            self.set_service(&node.name, service)?;
        }
        // A service or check registration may include an unchanged copy of its node.
        let is_unchanged = self.store.node(&node.name).is_some_and(|stored| keeps_node || is_same(stored, node));
        if !is_unchanged || service.is_none() && checks.is_empty() {
            self.write_node(&node.name)?;
        }
        if !is_unchanged {
            self.check_node_id_takeover(node)?;
        }
        // A check may name a different node than the registration.
        checks.iter().try_for_each(|check| self.set_check(or_else(&check.node, &node.name), check))
    }

    /// Checks a deregistration.
    pub(super) fn deregister(self, Deregistration { node, service_id, check_id }: &Deregistration) -> Verdict {
        // The store evaluates the fields in the same order.
        let owner = match (service_id.as_str(), check_id.as_str()) {
            ("", "") => return self.write_node(node),
            ("", id) => self.owner_of_check(node, id),
            (id, _) => self.owner_of_service(node, id),
        };
        self.delete_from_node(node, owner)
    }

    /// Checks a write or delete operation of a transaction. Operations must be checked in order.
    pub(super) fn operate(&mut self, verb: &CatalogVerb, record: &Record) -> Verdict {
        let deletes = matches!(verb, CatalogVerb::Delete | CatalogVerb::DeleteCas);
        match record {
            Record::Node(node) if deletes => self.delete_node(node),
            Record::Node(node) => self.write_node(&node.name).and_then(|()| self.check_node_id_takeover(node)),
            Record::Service(service) if deletes => {
                let owner = self.owner_of_service(&service.node, or_else(&service.id, &service.name));
                self.delete_in_transaction(&service.node, owner, &service.name)
            }
            Record::Service(service) => self.set_service(&service.node, service),
            Record::Check(check) if deletes => {
                let owner = self.owner_of_check(&check.node, or_else(&check.id, &check.name));
                self.delete_in_transaction(&check.node, owner, &check.service_name)
            }
            Record::Check(check) => self.set_check(&check.node, check),
        }
    }

    /// Prevents a caller from taking over another node's ID. If other nodes already have the ID of `node`, the caller
    /// needs write permission for all of them. The reason is that writing `node` would either rename such a node or
    /// shadow it in lookups by ID.
    fn check_node_id_takeover(&self, node: &Node) -> Verdict {
        let has_id = |stored: &Node| stored.id.eq_ignore_ascii_case(&node.id);
        if node.id.is_empty() || self.store.node(&node.name).is_some_and(|stored| has_id(stored)) {
            return Ok(());
        }
        self.store.nodes().filter(|stored| has_id(stored)).try_for_each(|other| self.write_stored_node(&other.name))
    }

    fn set_service(&mut self, node: &str, service: &Service) -> Verdict {
        let id = or_else(&service.id, &service.name);
        self.write_named_service(&service.name)?;
        if let Some(Owner::Service(stored)) = self.owner_of_service(node, id) {
            self.write_stored_service(stored)?;
        }
        self.written.push((Name::of(node), Name::of(id)));
        Ok(())
    }

    fn set_check(&self, node: &str, check: &Check) -> Verdict {
        if check.service_id.is_empty() {
            self.write_node(node)?;
            // The store keeps `service_name` and lists the check under that service.
            self.write_named_service(&check.service_name)?;
        } else if !self.written.contains(&(Name::of(node), Name::of(&check.service_id))) {
            match self.owner_of_service(node, &check.service_id) {
                Some(Owner::Service(name)) => self.write_stored_service(name)?,
                // The store reports that the service is missing.
                _ if self.may_learn_absence(node, &check.service_name) => {}
                _ => return Err(HIDDEN_OWNER.to_owned()),
            }
        }
        match self.owner_of_check(node, or_else(&check.id, &check.name)) {
            Some(Owner::Service(name)) => self.write_stored_service(name),
            Some(Owner::Node) if self.authority.may_read_node(node) => self.write_node(node),
            Some(Owner::Node) => Err(HIDDEN_OWNER.to_owned()),
            None => Ok(()),
        }
    }

    fn delete_node(&self, node: &Node) -> Verdict {
        let mut targets = nodes_named_by(self.store, node).peekable();
        if !node.name.is_empty() || targets.peek().is_none() {
            self.write_node(&node.name)
                .map_err(|rule| if node.name.is_empty() { HIDDEN_OWNER.into() } else { rule })?;
        }
        targets.try_for_each(|target| {
            self.write_stored_node(&target.name)?;
            // Without node rules, nothing else would protect the node's services.
            let guarded = self.store.services_of(&target.name).filter(|_| !self.authority.has_version_8());
            guarded.into_iter().try_for_each(|service| self.write_stored_service(&service.name))
        })
    }

    /// Authorizes a transaction operation that deletes a service or check. `owner` is the object's owner according to
    /// the catalog. `claimed` is the service name that the caller gave in the operation.
    fn delete_in_transaction(&self, node: &str, owner: Option<Owner<'_>>, claimed: &str) -> Verdict {
        match owner {
            Some(Owner::Service(name)) if !self.authority.has_version_8() => self.write_stored_service(name),
            None if self.may_learn_absence(node, claimed) => Ok(()),
            None if !self.authority.has_version_8() => Err(HIDDEN_OWNER.to_owned()),
            owner => self.delete_from_node(node, owner),
        }
    }

    /// Checks whether the caller may delete a service or check from `node`. `owner` is `None` if the service or check
    /// does not exist.
    fn delete_from_node(&self, node: &str, owner: Option<Owner<'_>>) -> Verdict {
        match owner {
            Some(Owner::Service(name)) if self.authority.may_write_service(name) => Ok(()),
            _ => self.write_node(node).map_err(|rule| rule + ", or write access to the service that owns this ID"),
        }
    }

    /// Returns whether a write's result may reveal to the caller that a service or check does not exist. The caller
    /// needs both of these permissions:
    ///
    /// - write access to the node or to `claimed_service`;
    /// - read access to the node and to all services.
    fn may_learn_absence(&self, node: &str, claimed_service: &str) -> bool {
        let may_write = self.authority.may_write_node(node)
            || !claimed_service.is_empty() && self.authority.may_write_service(claimed_service);
        may_write && sees_whole_node(self.authority, node)
    }

    fn owner_of_service(&self, node: &str, id: &str) -> Option<Owner<'a>> {
        self.store.service(node, id).map(|service| Owner::Service(&service.name))
    }

    fn owner_of_check(&self, node: &str, id: &str) -> Option<Owner<'a>> {
        let check = self.store.check(node, id)?;
        if check.service_id.is_empty() {
            return Some(Owner::Node);
        }
        // The check's `service_name` is outdated if its service was renamed.
        self.owner_of_service(node, &check.service_id).or(Some(Owner::Service(&check.service_name)))
    }

    fn write_node(&self, name: &str) -> Verdict {
        require(self.authority.may_write_node(name), || rule("node", name, "write"))
    }

    /// Checks that the caller may write the service `name`. An empty name is accepted here and left to request
    /// validation.
    fn write_named_service(&self, name: &str) -> Verdict {
        require(name.is_empty() || self.authority.may_write_service(name), || rule("service", name, "write"))
    }

    fn write_stored_node(&self, name: &str) -> Verdict {
        if self.authority.may_read_node(name) { self.write_node(name) } else { Err(HIDDEN_OWNER.to_owned()) }
    }

    fn write_stored_service(&self, name: &str) -> Verdict {
        if self.authority.may_read_service(name) {
            self.write_named_service(name)
        } else {
            Err(HIDDEN_OWNER.to_owned())
        }
    }
}

/// The owner of a stored service or check.
#[derive(Clone, Copy)]
enum Owner<'a> {
    /// The node that the row is on.
    Node,
    /// The service with this name.
    Service(&'a str),
}

/// A placeholder for the required ACL rule in a "permission denied" error. It is used if the real rule would reveal an
/// object that the caller may not read.
const HIDDEN_OWNER: &str = "write access to the service or node that owns an ID in the request";

/// Returns whether ACLs can hide nothing on `node` from the caller. This requires read access to the node and to all
/// services.
pub(super) fn sees_whole_node(authority: &Authority, node: &str) -> bool {
    authority.may_read_node(node) && authority.may_read_all_services()
}

/// Returns the stored node with the same name as `node`. If `node` has no name, returns all stored nodes with its ID.
/// Any of these could be the operation's target, because earlier operations in a transaction can change which one the
/// store finds first.
pub(super) fn nodes_named_by<'a>(store: &'a Store, node: &'a Node) -> impl Iterator<Item = &'a Node> {
    let by_id = (node.name.is_empty() && !node.id.is_empty()).then(|| store.nodes());
    let by_id = by_id.into_iter().flatten().filter(|stored| stored.id.eq_ignore_ascii_case(&node.id));
    store.node(&node.name).into_iter().chain(by_id).map(|stored| &**stored)
}

pub(super) fn require(is_allowed: bool, rule: impl FnOnce() -> String) -> Verdict {
    if is_allowed { Ok(()) } else { Err(rule()) }
}

/// Returns `field`, or `default` if `field` is empty. `default` is the value that the store would fill in.
pub(super) fn or_else<'a>(field: &'a str, default: &'a str) -> &'a str {
    if field.is_empty() { default } else { field }
}

/// Returns whether a registration leaves a node's entry unchanged.
fn is_same(stored: &Node, node: &Node) -> bool {
    *stored == Node { create_index: stored.create_index, modify_index: stored.modify_index, ..node.clone() }
}

#[cfg(test)]
#[path = "catalog_tests.rs"]
mod tests;
