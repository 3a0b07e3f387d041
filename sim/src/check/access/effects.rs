//! Derives the permissions that a change requires. This module compares the rows before and after the change, and does
//! not examine the request itself.
//!
//! Cascading changes require no additional permissions. These are changes to:
//!
//! - the rows of a deleted node;
//! - the checks of a deleted service;
//! - the sessions that depend on a changed check;
//! - the keys and prepared queries of an ended session.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::catalog::{Check, Node};
use lictor_core::case::without_case;

use lictor_core::id::Index;
use lictor_core::registrations::Registrations;
use lictor_core::store::Contents;
use lictor_model::State;

use super::needs::Need;

/// A marker for data from hostile clients. These clients include it in the data that they write to an agent.
pub(crate) const LOCAL_MARK: &str = "written by an intruder";

/// Returns the old and new version of each row that differs between two tables.
fn differences<'a, T: PartialEq, K: Ord>(
    before: &'a [T],
    after: &'a [T],
    key: impl Fn(&'a T) -> K,
) -> Vec<(Option<&'a T>, Option<&'a T>)> {
    let mut rows: BTreeMap<K, (Option<&T>, Option<&T>)> = BTreeMap::new();
    before.iter().for_each(|row| rows.entry(key(row)).or_default().0 = Some(row));
    after.iter().for_each(|row| rows.entry(key(row)).or_default().1 = Some(row));
    rows.into_values().filter(|(old, new)| old != new).collect()
}

/// Returns the key of a service or check in the catalog.
fn path(node: &str, id: &str) -> (String, String) {
    (without_case(node).into_owned(), without_case(id).into_owned())
}

/// Returns the rows of a state, except for the ACL records.
fn rows_of(state: &State) -> Contents {
    let mut state = state.clone();
    state.acl = Default::default();
    let mut rows = state.contents();
    // A node's modify index also changes with the node's services and checks.
    rows.nodes.iter_mut().for_each(|node| node.modify_index = Index(0));
    rows
}

/// Returns the permissions required to change the store from `before` to `after`.
pub(super) fn of_change(before: &State, after: &State) -> Vec<Need> {
    let [old, new] = [before, after].map(rows_of);
    let mut change = Change { old: &old, new: &new, needs: Vec::new() };
    let removed_nodes = change.nodes();
    let removed_services = change.services();
    let changed_checks = change.checks(&removed_services);
    let ended_sessions = change.sessions(&removed_nodes, &changed_checks);
    change.keys_and_queries(&ended_sessions);
    let mut needs = change.needs;
    let moved = after.nodes().filter(|node| before.coordinate(&node.name) != after.coordinate(&node.name));
    needs.extend(moved.map(|node| Need::write("a coordinate changed", "node", &node.name)));
    if before.autopilot != after.autopilot {
        needs.push(Need::write("the autopilot settings changed", "operator", ""));
    }
    needs
}

/// The store's contents before and after a change. `needs` collects the permissions that the change requires.
struct Change<'a> {
    old: &'a Contents,
    new: &'a Contents,
    needs: Vec<Need>,
}

impl Change<'_> {
    /// Records that each changed node requires write permission. Returns the names of the removed nodes.
    fn nodes(&mut self) -> BTreeSet<String> {
        let mut removed = BTreeSet::new();
        let key = |node: &Node| (without_case(&node.name).into_owned(), node.create_index);
        for (was, is) in differences(&self.old.nodes, &self.new.nodes, key) {
            let Some(node) = is.or(was) else { continue };
            self.needs.push(Need::write(format!("node {:?} changed", node.name), "node", &node.name));
            removed.extend(is.is_none().then(|| without_case(&node.name).into_owned()));
        }
        removed
    }

    /// Records the permissions that were needed to write or delete each changed service. Returns the deleted services
    /// as `(node, service ID)` pairs.
    fn services(&mut self) -> BTreeSet<(String, String)> {
        let mut removed = BTreeSet::new();
        for (was, is) in
            differences(&self.old.services, &self.new.services, |row| (path(&row.node, &row.id), row.create_index))
        {
            for row in was.into_iter().chain(is) {
                let verb = if is.is_some() { "was written" } else { "was deleted" };
                let need = Need::write(format!("service {:?} on {:?} {verb}", row.id, row.node), "service", &row.name);
                self.needs.push(if is.is_some() { need } else { need.or("node", &row.node) });
                removed.extend(is.is_none().then(|| path(&row.node, &row.id)));
            }
        }
        removed
    }

    /// Finds the health checks that differ between the old and new state, and records the permissions needed for those
    /// changes. Returns the node and ID of each replaced or deleted check.
    fn checks(&mut self, removed_services: &BTreeSet<(String, String)>) -> BTreeSet<(String, String)> {
        let mut changed = BTreeSet::new();
        // A check lists its service's tags, but they are not part of the check's stored row.
        let stored = |checks: &[Check]| -> Vec<Check> {
            checks.iter().map(|check| Check { service_tags: Vec::new(), ..check.clone() }).collect()
        };
        let (old, new) = (stored(&self.old.checks), stored(&self.new.checks));
        for (was, is) in differences(&old, &new, |row| (path(&row.node, &row.id), row.create_index)) {
            changed.extend(was.map(|row| path(&row.node, &row.id)));
            match (was, is) {
                (Some(row), None) if removed_services.contains(&path(&row.node, &row.service_id)) => {}
                (Some(row), None) => self.needs.push(owner(row, "was deleted", self.old).or("node", &row.node)),
                _ => {
                    self.needs.extend(was.map(|row| owner(row, "was replaced", self.old)));
                    self.needs.extend(is.map(|row| owner(row, "was written", self.new)));
                }
            }
        }
        changed
    }

    /// Adds the permissions required for session changes, and returns the IDs of the ended sessions.
    fn sessions(&mut self, nodes: &BTreeSet<String>, checks: &BTreeSet<(String, String)>) -> BTreeSet<String> {
        let mut ended = BTreeSet::new();
        for (was, is) in differences(&self.old.sessions, &self.new.sessions, |row| row.id) {
            let Some(row) = is.or(was) else { continue };
            let lost_support = nodes.contains(&*without_case(&row.node))
                || row.checks.iter().any(|id| checks.contains(&path(&row.node, id)));
            if is.is_some() || !lost_support {
                self.needs.push(Need::write(format!("session {} was created or ended", row.id), "session", &row.node));
            }
            ended.extend(is.is_none().then(|| row.id.to_string()));
        }
        ended
    }

    fn keys_and_queries(&mut self, ended_sessions: &BTreeSet<String>) {
        for (was, is) in differences(&self.old.entries, &self.new.entries, |row| &row.key) {
            let Some(row) = is.or(was) else { continue };
            let holder = was.and_then(|row| row.session).filter(|holder| ended_sessions.contains(&holder.to_string()));
            let was_released = holder.is_some() && is.is_none_or(|is| was.is_some_and(|was| was.value == is.value));
            if !was_released {
                let key = String::from_utf8_lossy(&row.key);
                self.needs.push(Need::write(format!("key {key:?} changed"), "key", &key));
            }
        }
        for (was, is) in differences(&self.old.queries, &self.new.queries, |row| row.id) {
            if is.is_none() && was.is_some_and(|row| ended_sessions.contains(&row.session)) {
                continue;
            }
            // If a query's name is removed, the query is reachable only by its ID. There is then no new name that
            // requires a permission.
            let named = is.filter(|row| was.is_none() || !row.name.is_empty());
            let rows = was.into_iter().chain(named);
            self.needs.extend(rows.map(|row| Need::write(format!("query {} changed", row.id), "query", &row.name)));
        }
    }
}

/// Returns the permission required to write a check. The token needs write access to the node or service that owns the
/// check. The checks of a renamed service keep the old service name, so access to either name is accepted.
fn owner(check: &Check, verb: &str, state: &Contents) -> Need {
    let what = format!("check {:?} on {:?} {verb}", check.id, check.node);
    if check.service_id.is_empty() {
        return Need::write(what, "node", &check.node);
    }
    let service = state.services.iter().find(|row| path(&row.node, &row.id) == path(&check.node, &check.service_id));
    let need = Need::write(what, "service", &check.service_name);
    service.into_iter().fold(need, |need, service| need.or("service", &service.name))
}

/// A service or check that is registered on an agent. Fields that the agent updates automatically are omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LocalRow {
    kind: &'static str,
    id: String,
    /// The ID of the owning service, or empty for a node check.
    service_id: String,
    /// The name of the owning service, or empty for a node check.
    service: String,
    text: String,
    /// Whether the row is a check whose output has the [`LOCAL_MARK`].
    has_marked_output: bool,
}

/// Returns the services and checks registered on an agent.
pub(super) fn local_rows(local: &Registrations) -> Vec<LocalRow> {
    let services = local.services().map(|row| LocalRow {
        kind: "service",
        id: row.id.clone(),
        service_id: row.id.clone(),
        service: row.name.clone(),
        text: format!("{} {:?}", row.port, row.meta),
        has_marked_output: false,
    });
    let checks = local.checks().map(|row| LocalRow {
        kind: "check",
        id: row.id.clone(),
        service_id: row.service_id.clone(),
        service: row.service_name.clone(),
        text: row.notes.clone(),
        has_marked_output: row.output.starts_with(LOCAL_MARK),
    });
    services.chain(checks).collect()
}

/// Excludes an automatic deregistration from the comparison of `before` and `after`. `service` is the ID of the service
/// that the agent deregistered. That service's rows are removed from `before`, unless they still exist in `after`.
pub(super) fn forget_reaped(before: &mut Vec<LocalRow>, after: &[LocalRow], service: &str) {
    before.retain(|row| row.service_id != service || after.iter().any(|is| (is.kind, &is.id) == (row.kind, &row.id)));
}

/// Excludes an inherited output from the comparison of `before` and `after`. A restarted agent takes a check's output
/// from the catalog, where an earlier, authorized write may have left the [`LOCAL_MARK`]. `node` is the agent's node name.
pub(super) fn forget_inherited(before: &mut [LocalRow], after: &[LocalRow], catalog: &State, node: &str) {
    for is in after.iter().filter(|row| row.has_marked_output) {
        if catalog.check(node, &is.id).is_some_and(|row| row.output.starts_with(LOCAL_MARK))
            && let Some(was) = before.iter_mut().find(|was| (was.kind, &was.id) == (is.kind, &is.id))
        {
            was.has_marked_output = true;
        }
    }
}

/// Returns the permissions required to change an agent's registrations from `before` to `after`. `node` is the agent's
/// node name.
pub(super) fn of_local_change(node: &str, before: &[LocalRow], after: &[LocalRow]) -> Vec<Need> {
    let changed = differences(before, after, |row| (row.kind, &row.id));
    let need = |row: &LocalRow| {
        let what = format!("{} {:?} on agent {node} changed", row.kind, row.id);
        if row.service.is_empty() {
            Need::write(what, "node", node)
        } else {
            Need::write(what, "service", &row.service)
        }
    };
    changed.into_iter().flat_map(|(was, is)| was.into_iter().chain(is)).map(need).collect()
}

#[cfg(test)]
mod tests {
    use lictor_core::acl::{Access, Syntax};
    use lictor_core::api::catalog::{Deregistration, Registration, Service};
    use lictor_core::store::Command;
    use lictor_model::acl::{Rights, Rule};

    use super::*;
    use crate::check::access::needs::first_unmet;

    fn registration(service: &str, check: &str) -> Command {
        let node = Node { name: "n".to_owned(), address: "x".to_owned(), ..Node::default() };
        let check = Check { id: check.to_owned(), service_id: service.to_owned(), ..Check::default() };
        let service = Service { id: service.to_owned(), name: service.to_owned(), ..Service::default() };
        Command::Register(Box::new(Registration { node, service: Some(service), checks: vec![check] }))
    }

    #[test]
    fn reaping_exempts_only_the_removed_rows_of_the_reaped_service() {
        let row = |kind, id: &str, service: &str| LocalRow {
            kind,
            id: id.to_owned(),
            service_id: service.to_owned(),
            service: "shared".to_owned(),
            text: String::new(),
            has_marked_output: false,
        };
        let all = vec![row("service", "a", "a"), row("check", "a/up", "a"), row("service", "b", "b")];
        let needs = |after: &[LocalRow]| {
            let mut before = all.clone();
            forget_reaped(&mut before, after, "a");
            of_local_change("n", &before, after).len()
        };
        assert_eq!([needs(&all), needs(&all[2..]), needs(&[])], [0, 0, 1]);
    }

    #[test]
    fn inheriting_exempts_only_a_marked_output_that_the_catalog_has() {
        let row = |notes: &str, has_marked_output| LocalRow {
            kind: "check",
            id: "up".to_owned(),
            service_id: String::new(),
            service: String::new(),
            text: notes.to_owned(),
            has_marked_output,
        };
        let is_change = |stored: &str, was: LocalRow, is: LocalRow| {
            let node = Node { name: "n".to_owned(), address: "x".to_owned(), ..Node::default() };
            let check = Check { id: "up".to_owned(), output: stored.to_owned(), ..Check::default() };
            let mut catalog = State::default();
            catalog.apply(&Command::Register(Box::new(Registration { node, service: None, checks: vec![check] })));
            let mut before = [was];
            let after = [is];
            forget_inherited(&mut before, &after, &catalog, "n");
            !of_local_change("n", &before, &after).is_empty()
        };
        assert!(!is_change(LOCAL_MARK, row("", false), row("", true)));
        assert!(is_change("fine", row("", false), row("", true)));
        assert!(is_change(LOCAL_MARK, row("", true), row("", false)));
        assert!(is_change(LOCAL_MARK, row("", false), row("other notes", true)));
    }

    #[test]
    fn change_requires_access_to_old_and_new_owner_but_cascade_does_not() {
        let mut before = State::default();
        before.apply(&registration("pay", "up"));
        let is_allowed = |rules: &str, command: Command| {
            let mut after = before.clone();
            after.apply(&command);
            let rights = Rights::new(Rule::parse(rules, Syntax::POLICY).unwrap(), Access::Deny);
            first_unmet(&rights, &of_change(&before, &after)).is_none()
        };
        let (web, node) = (r#"service "web" { policy = "write" }"#, r#"node "n" { policy = "write" }"#);
        let removal = || Command::Deregister(Deregistration { node: "n".to_owned(), ..Deregistration::default() });
        assert!(is_allowed(web, registration("web", "other")));
        assert!(!is_allowed(web, registration("web", "UP")));
        assert!(is_allowed(node, removal()) && !is_allowed(web, removal()));
    }
}
