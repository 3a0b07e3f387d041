//! Who may change the catalog.
//!
//! By the rules of Consul 0.7, services are guarded and nodes are not. Where rules for nodes are enforced, a node's entry and
//! its own checks need permission to write the node, and the checks of a service permission to write the service.

use crate::acl::Authority;
use crate::api::catalog::{Check, Deregistration, Node, Registration, Service};
use crate::api::txn::{CatalogOp, CatalogVerb, Record};
use crate::store::Store;

/// Returns whether the caller may register all of this.
pub(super) fn may_register(authority: &Authority, store: &Store, registration: &Registration) -> bool {
    let Registration { node, service, checks } = registration;
    // A missing name is reported first.
    let named = service.as_ref().filter(|service| !service.name.is_empty());
    if named.is_some_and(|service| !authority.may_write_service(&service.name)) {
        return false;
    }
    if !authority.has_version_8() {
        return true;
    }
    let may_write_known = |node: &str, id: &str| match store.service(node, id) {
        Some(known) => authority.may_write_service(&known.name),
        None => true,
    };
    // Agents tell their node's entry again with each service.
    let is_known = store.find_node(node).is_some_and(|known| is_same(known, node));
    let may_write_check = |check: &Check| {
        // A check may name another node than the registration does.
        let of = if check.node.is_empty() { &node.name } else { &check.node };
        match check.service_id.as_str() {
            "" => authority.may_write_node(of),
            id if *of == node.name && service.as_ref().is_some_and(|service| id_of(service) == id) => true,
            id => may_write_known(of, id),
        }
    };
    (is_known || authority.may_write_node(&node.name))
        && service.as_ref().is_none_or(|service| may_write_known(&node.name, id_of(service)))
        && store.renamed_by(node).is_none_or(|former| authority.may_write_node(&former.name))
        && checks.iter().all(may_write_check)
}

/// Returns whether the caller may remove this.
pub(super) fn may_deregister(authority: &Authority, store: &Store, what: &Deregistration) -> bool {
    let Deregistration { node, service_id, check_id } = what;
    if authority.may_write_node(node) {
        return true;
    }
    // In the order in which the store looks.
    match (service_id.as_str(), check_id.as_str()) {
        ("", "") => false,
        ("", id) => store.check(node, id).is_some_and(|check| may_write_service_of(authority, check)),
        (id, _) => store.service(node, id).is_some_and(|service| authority.may_write_service(&service.name)),
    }
}

/// Returns whether the caller may carry out an operation of a transaction: on what is there, and on what takes its place.
pub(super) fn may_operate(authority: &Authority, store: &Store, CatalogOp { verb, record }: &CatalogOp) -> bool {
    if *verb == CatalogVerb::Get {
        return true;
    }
    let may_write = |name: &str| name.is_empty() || authority.may_write_service(name);
    let may_change = |node: &str, id: &str| store.service(node, id).is_none_or(|service| may_write(&service.name));
    match record {
        // It may be named by its ID alone.
        Record::Node(node) if matches!(verb, CatalogVerb::Delete | CatalogVerb::DeleteCas) => {
            match store.find_node(node) {
                Some(known) => {
                    authority.may_write_node(&known.name)
                        && store.services_of(&known.name).all(|service| may_write(&service.name))
                }
                None => authority.may_write_node(&node.name),
            }
        }
        Record::Node(node) => authority.may_write_node(&node.name),
        Record::Service(service) => may_write(&service.name) && may_change(&service.node, &service.id),
        Record::Check(check) => {
            let known = store.check(&check.node, &check.id);
            let is_of_node = check.service_id.is_empty() && known.is_none_or(|known| known.service_id.is_empty());
            (!is_of_node || authority.may_write_node(&check.node))
                && may_change(&check.node, &check.service_id)
                && known.is_none_or(|known| may_write(&known.service_name))
        }
    }
}

fn may_write_service_of(authority: &Authority, check: &Check) -> bool {
    !check.service_id.is_empty() && authority.may_write_service(&check.service_name)
}

/// Returns the ID under which a service is stored.
fn id_of(service: &Service) -> &str {
    if service.id.is_empty() { &service.name } else { &service.id }
}

/// Returns whether a registration leaves a node's entry as it is.
fn is_same(known: &Node, node: &Node) -> bool {
    let told = |node: &Node| (node.name.clone(), node.id.clone(), node.address.clone(), node.meta.clone());
    told(known) == told(node) && known.tagged_addresses == node.tagged_addresses
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::acl::{Enforced, Policy};
    use crate::id::Index;
    use crate::store::Command;

    /// May write services and the node `own`, and read the others.
    fn owner() -> Authority {
        let rules = r#"node "" { policy = "read" } node "OWN" { policy = "write" } service "" { policy = "write" }"#;
        let policy = Arc::new(Policy::parse(rules).unwrap());
        Authority::limited(policy, false).enforcing(Enforced { version_8: true, key_list: false })
    }

    fn node(name: &str) -> Node {
        Node { name: name.to_owned(), id: format!("id of {name}"), address: "x".to_owned(), ..Node::default() }
    }

    fn store() -> Store {
        let mut store = Store::default();
        for (at, name) in (1..).zip(["own", "other"]) {
            let registration = Registration { node: node(name), ..Registration::default() };
            store.apply(Index(at), Command::Register(Box::new(registration)));
        }
        store
    }

    #[test]
    fn a_check_needs_permission_for_the_node_that_it_names() {
        for (named, is_allowed) in [("", true), ("own", true), ("other", false)] {
            let check = Check { node: named.to_owned(), id: "up".to_owned(), ..Check::default() };
            let registration = Registration { node: node("own"), service: None, checks: vec![check] };
            assert_eq!(may_register(&owner(), &store(), &registration), is_allowed, "{named}");
        }
    }

    #[test]
    fn a_node_is_as_safe_under_its_id_as_under_its_name() {
        for (name, is_allowed) in [("own", true), ("other", false)] {
            for named in [node(name), Node { name: String::new(), ..node(name) }] {
                let op = CatalogOp { verb: CatalogVerb::Delete, record: Record::Node(Arc::new(named)) };
                assert_eq!(may_operate(&owner(), &store(), &op), is_allowed, "{op:?}");
            }
        }
    }

    #[test]
    fn rules_do_not_tell_names_apart_by_their_case() {
        assert!(owner().may_write_node("Own") && !owner().may_write_node("OTHER"));
        let rules =
            r#"service "pay" { policy = "deny" } service "Pay" { policy = "write" } key "A" { policy = "write" }"#;
        let authority = Authority::limited(Arc::new(Policy::parse(rules).unwrap()), false);
        assert!(!authority.may_write_service("PAY"), "the stricter of two rules for one name counts");
        assert!(authority.may_write_key(b"A") && !authority.may_write_key(b"a"));
    }
}
