//! Generates catalog writes and transactions, and uses the documented ownership rules to predict whether each one is
//! allowed.
//!
//! Each request contains a mistake that the server detects only after authorization, so even an allowed request changes
//! nothing.

use std::sync::Arc;

use lictor_core::api::ReadOptions;
use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Op, Record, Verb};
use lictor_core::rng::Rng;

use super::fixture::{self, KEYS, NODES, check_owner, key_op, service_name};
use super::rights::{Level, Rights};
use super::{Expected, Probe};
use crate::world::kernel::rng::RngExt as _;

/// The reason why an operation of a transaction fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Denied,
    /// The row does not exist, or it is hidden from the caller.
    Missing,
    Invalid,
}

fn or_name<'a>(id: &'a str, name: &'a str) -> &'a str {
    if id.is_empty() { name } else { id }
}

fn node_with_id(id: &str) -> Option<&'static str> {
    NODES.into_iter().find(|name| fixture::node(name).id.eq_ignore_ascii_case(id))
}

/// A model that decides whether each operation of one request is allowed.
struct Decisions<'a> {
    rights: &'a Rights,
    /// The services that earlier operations of this request were allowed to write, as pairs of node name and service
    /// ID.
    written: Vec<(String, String)>,
}

impl Decisions<'_> {
    fn writes_service(&self, name: &str) -> bool {
        self.rights.writes("service", name)
    }

    fn sees_whole(&self, node: &str) -> bool {
        self.rights.reads("node", node) && self.rights.model.allows_all("service", "", Level::Read)
    }

    fn may_learn_absence(&self, node: &str, service: &str) -> bool {
        self.sees_whole(node)
            && (self.rights.writes("node", node) || !service.is_empty() && self.writes_service(service))
    }

    /// Returns whether the token may write the service named `owner`. If `owner` is empty, returns whether the token
    /// may write `node`.
    fn writes_owner(&self, node: &str, owner: &str) -> bool {
        if owner.is_empty() { self.rights.writes("node", node) } else { self.writes_service(owner) }
    }

    fn set_node(&self, node: &Node) -> bool {
        self.rights.writes("node", &node.name) && node_with_id(&node.id).is_none_or(|it| self.rights.writes("node", it))
    }

    fn set_service(&mut self, node: &str, service: &Service) -> bool {
        let id = or_name(&service.id, &service.name);
        let is_allowed =
            self.writes_service(&service.name) && service_name(node, id).is_none_or(|it| self.writes_service(it));
        self.written.extend(is_allowed.then(|| (node.to_owned(), id.to_owned())));
        is_allowed
    }

    fn set_check(&self, node: &str, check: &Check) -> bool {
        let may_own = if check.service_id.is_empty() {
            self.rights.writes("node", node) && self.writes_owner(node, &check.service_name)
        } else {
            let stored = service_name(node, &check.service_id);
            self.written.contains(&(node.to_owned(), check.service_id.clone()))
                || stored
                    .map_or_else(|| self.may_learn_absence(node, &check.service_name), |it| self.writes_service(it))
        };
        may_own && check_owner(node, or_name(&check.id, &check.name)).is_none_or(|it| self.writes_owner(node, it))
    }

    /// Returns whether the token may delete a service or check in a transaction. `owner` is the name of the owning
    /// service. It is empty for a node check, and `None` if the row does not exist.
    fn delete(&self, node: &str, owner: Option<&str>, claimed: &str) -> bool {
        self.rights.settings.version_8 && self.rights.writes("node", node)
            || owner.map_or_else(|| self.may_learn_absence(node, claimed), |owner| self.writes_owner(node, owner))
    }

    fn delete_node(&self, node: &Node) -> bool {
        let name = or_name(&node.name, node_with_id(&node.id).unwrap_or_default());
        let mut services = ["s1", "s2"].into_iter().filter_map(|id| service_name(name, id));
        self.rights.writes("node", name)
            && (self.rights.settings.version_8 || services.all(|it| self.writes_service(it)))
    }

    fn get(&self, record: &Record, earlier: &[Op]) -> Option<Fault> {
        let node = record.node();
        if !node.is_empty() && !self.rights.reads("node", node) {
            return Some(Fault::Denied);
        }
        let identity = |record: &Record| match record {
            Record::Node(it) => format!("node {}", it.id.to_lowercase()),
            Record::Service(it) => format!("service {} {}", it.node, or_name(&it.id, &it.name)),
            Record::Check(it) => format!("check {} {}", it.node, or_name(&it.id, &it.name)),
        };
        let is_readable = match record {
            Record::Node(it) if node.is_empty() => node_with_id(&it.id).map(|it| self.rights.reads("node", it)),
            Record::Node(_) => Some(true),
            _ if self.sees_whole(node) => Some(true),
            Record::Service(it) => {
                service_name(node, or_name(&it.id, &it.name)).map(|it| self.rights.reads("service", it))
            }
            Record::Check(it) => {
                check_owner(node, or_name(&it.id, &it.name)).map(|it| self.rights.reads("service", it))
            }
        };
        let writes_it = |op: &Op| {
            matches!(op, Op::Catalog(CatalogOp { verb: CatalogVerb::Set | CatalogVerb::Cas, record: other })
                if identity(other) == identity(record))
        };
        (!is_readable.unwrap_or_else(|| earlier.iter().any(writes_it))).then_some(Fault::Missing)
    }

    fn operate(&mut self, CatalogOp { verb, record }: &CatalogOp, earlier: &[Op]) -> Option<Fault> {
        let is_allowed = match (verb, record) {
            (CatalogVerb::Get, _) => return self.get(record, earlier),
            (CatalogVerb::Unknown(_), _) => return Some(Fault::Invalid),
            (CatalogVerb::Set | CatalogVerb::Cas, Record::Node(it)) => self.set_node(it),
            (CatalogVerb::Set | CatalogVerb::Cas, Record::Service(it)) => self.set_service(&it.node, it),
            (CatalogVerb::Set | CatalogVerb::Cas, Record::Check(it)) => self.set_check(&it.node, it),
            (_, Record::Node(it)) => self.delete_node(it),
            (_, Record::Service(it)) => {
                self.delete(&it.node, service_name(&it.node, or_name(&it.id, &it.name)), &it.name)
            }
            (_, Record::Check(it)) => {
                self.delete(&it.node, check_owner(&it.node, or_name(&it.id, &it.name)), &it.service_name)
            }
        };
        (!is_allowed).then_some(Fault::Denied)
    }
}

fn draw_node(rng: &mut Rng, name: &str) -> Node {
    let id = rng.pick(&["", "id-of-x1", "ID-OF-X2", "id-of-x3"]);
    if rng.one_in(2) { fixture::node(name) } else { Node { id: (*id).to_owned(), ..fixture::node(name) } }
}

fn draw_service(rng: &mut Rng, node: &str) -> Service {
    let (id, name) = (*rng.pick(&["s1", "s2", "s3", ""]), *rng.pick(&["web", "db", "mail"]));
    fixture::service(node, id, name)
}

fn draw_check(rng: &mut Rng, node: &str) -> Check {
    let (id, service_id) = (*rng.pick(&["c0", "c1", "c2", "c3", "c3"]), *rng.pick(&["", "s1", "s2", "s3"]));
    let mut check = fixture::check(node, id, service_id);
    (*rng.pick(&["", "web", "db"])).clone_into(&mut check.service_name);
    if rng.one_in(4) {
        check.name = std::mem::take(&mut check.id);
    }
    check
}

fn draw_catalog_op(rng: &mut Rng, node: &str, earlier: &[Op]) -> CatalogOp {
    use CatalogVerb::{Cas, Delete, DeleteCas, Get, Set, Unknown};
    let verb = rng.pick(&[Get, Get, Set, Set, Set, Cas, Delete, Delete, DeleteCas, Unknown("swap".to_owned())]).clone();
    let mut record = match (rng.below(7), earlier.last()) {
        // A transaction may read a row that it has just written, even if it may not learn which rows exist.
        (0 | 1, Some(Op::Catalog(op))) => {
            let mut record = op.record.clone();
            if let Record::Node(node) = &mut record
                && !node.id.is_empty()
            {
                Arc::make_mut(node).name.clear();
            }
            return CatalogOp { verb: Get, record };
        }
        (0..3, _) => Record::Node(Arc::new(draw_node(rng, node))),
        (3 | 4, _) => Record::Service(Arc::new(draw_service(rng, node))),
        _ => Record::Check(Arc::new(draw_check(rng, node))),
    };
    if let Record::Node(node) = &mut record
        && matches!(verb, Get | Delete | DeleteCas)
        && !node.id.is_empty()
        && rng.one_in(2)
    {
        Arc::make_mut(node).name.clear();
    }
    CatalogOp { verb, record }
}

/// Returns a key operation, and whether the token may perform it.
fn draw_key_op(rng: &mut Rng, rights: &Rights) -> (Op, bool) {
    use Verb::{Cas, CheckIndex, CheckNotExists, CheckSession, Delete, DeleteCas, Get, GetOrEmpty, Set};
    let (key, prefix) = (*rng.pick(&KEYS), *rng.pick(&["p/", "p/a", "p/b/"]));
    match rng.below(4) {
        0 => (key_op(Verb::GetTree, prefix), rights.model.allows("key", prefix, Level::List)),
        1 => (key_op(Verb::DeleteTree, prefix), rights.model.allows_all("key", prefix, Level::Write)),
        2 => (key_op(rng.pick(&[Set, Cas, Delete, DeleteCas]).clone(), key), rights.writes("key", key)),
        _ => {
            let verb = rng.pick(&[Get, GetOrEmpty, CheckIndex, CheckSession, CheckNotExists]).clone();
            (key_op(verb, key), rights.reads("key", key))
        }
    }
}

/// Generates a transaction and its expected errors. One operation has an empty key, so the transaction always fails.
pub(super) fn transaction(rng: &mut Rng, rights: &Rights) -> Probe {
    let mut decisions = Decisions { rights, written: Vec::new() };
    let (mut ops, mut faults) = (Vec::new(), Vec::new());
    let (count, usual) = (rng.between(2, 10), *rng.pick(&["x1", "x2", "x3"]));
    let invalid = rng.below(count);
    for position in 0..count {
        let (op, fault) = if position == invalid {
            (key_op(Verb::Get, ""), Some(Fault::Invalid))
        } else if rng.one_in(5) {
            let (op, is_allowed) = draw_key_op(rng, rights);
            (op, (!is_allowed).then_some(Fault::Denied))
        } else {
            let node = *rng.pick(&[usual, usual, "x1", "x2"]);
            let op = draw_catalog_op(rng, node, &ops);
            let fault = decisions.operate(&op, &ops);
            (op.into(), fault)
        };
        ops.push(op);
        faults.extend(fault.map(|fault| (position as usize, fault)));
    }
    (txn::Request { ops, read: ReadOptions::default() }.into(), Expected::Faults(faults))
}

/// Generates a registration that leaves the catalog unchanged. The registration either repeats existing data or
/// contains a check with an invalid status.
pub(super) fn registration(rng: &mut Rng, rights: &Rights) -> Probe {
    let mut decisions = Decisions { rights, written: Vec::new() };
    let (name, keeps_node) = (*rng.pick(&["x1", "x1", "x2", "x3"]), rng.one_in(3));
    let (node, service, checks) = if name != "x3" && rng.one_in(4) {
        let service = service_name(name, "s1").filter(|_| rng.one_in(2)).map(|it| fixture::service(name, "s1", it));
        (fixture::node(name), service, Vec::new())
    } else {
        let on = *rng.pick(&["", "", name, "x2"]);
        let check = Check { status: "invalid".to_owned(), ..draw_check(rng, on) };
        (draw_node(rng, name), rng.one_in(2).then(|| draw_service(rng, name)), vec![check])
    };
    let is_allowed = if rights.settings.version_8 {
        let is_unchanged = name != "x3" && (keeps_node || node == fixture::node(name));
        let has_only_node = service.is_none() && checks.is_empty();
        service.iter().all(|service| decisions.set_service(name, service))
            && (is_unchanged && !has_only_node || decisions.set_node(&node))
            && checks.iter().all(|check| decisions.set_check(or_name(&check.node, name), check))
    } else {
        service.iter().all(|service| decisions.writes_service(&service.name))
    };
    let registration = Box::new(Registration { node, service, checks });
    let request = if keeps_node {
        catalog::Request::RegisterKeepingNode(registration)
    } else {
        catalog::Request::Register(registration)
    };
    (request.into(), Expected::allowed_if(is_allowed, ""))
}

/// Generates a permission test for catalog deregistration. Returns a setup request and a probe. The setup request
/// registers a node with one service and two checks. The probe tries to deregister the node, a service or a check.
pub(super) fn deregistration(rng: &mut Rng, rights: &Rights, number: u64) -> (catalog::Request, Probe) {
    let node = format!("x1-{number}");
    let copy = Registration {
        node: fixture::node(&node),
        service: Some(fixture::service(&node, "s1", "web")),
        checks: vec![fixture::check("", "c0", ""), fixture::check("", "c1", "s1")],
    };
    let (service_id, check_id) =
        *rng.pick(&[("", ""), ("s1", ""), ("s1", "c0"), ("s3", "c1"), ("", "c0"), ("", "c1"), ("", "c3")]);
    let is_of_service = service_id == "s1" || (service_id, check_id) == ("", "c1");
    let is_allowed = rights.writes("node", &node) || is_of_service && rights.writes("service", "web");
    let what = Deregistration { node, service_id: service_id.to_owned(), check_id: check_id.to_owned() };
    let probe = (catalog::Request::Deregister(what).into(), Expected::allowed_if(is_allowed, ""));
    (catalog::Request::Register(Box::new(copy)), probe)
}
