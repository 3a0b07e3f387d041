//! The contents of a store as plain values, for conversion to and from other formats such as Consul's snapshot
//! archives.

use super::catalog::{Catalog, Name};
use super::prepared::Queries;
use super::rows::Fields;
use super::{Store, acl, kv, legacy};
use crate::api::acl::{AuthMethod, BindingRule, Policy, Role, Token};
use crate::api::catalog::{Check, Node, Service};
use crate::api::coordinate::NodeCoordinate;
use crate::api::kv::Entry;
use crate::api::operator::Autopilot;
use crate::api::prepared::Query;
use crate::api::session::Session;
use crate::id::Index;
use crate::peers::layout;

/// The reason why a `Contents` value cannot be converted to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Inconsistent(&'static str);

/// All data in a store that is visible to clients. The lists may be in any order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    /// The index of the last change. No other index may be larger.
    pub index: Index,
    /// The nodes of the catalog.
    pub nodes: Vec<Node>,
    /// The services on the nodes in `nodes`.
    pub services: Vec<Service>,
    /// The checks of the nodes and services.
    pub checks: Vec<Check>,
    /// The network coordinates of the nodes.
    pub coordinates: Vec<NodeCoordinate>,
    /// Sessions.
    pub sessions: Vec<Session>,
    /// The keys and their values. A lock holder must be in `sessions`.
    pub entries: Vec<Entry>,
    /// Prepared queries.
    pub queries: Vec<Query>,
    /// Tokens.
    pub tokens: Vec<Token>,
    /// The ACL policies. The built-in policy may be omitted.
    pub policies: Vec<Policy>,
    /// The ACL roles.
    pub roles: Vec<Role>,
    /// The index at which access control was bootstrapped. If this field is 0, the store derives the index from the
    /// tokens.
    pub reset_index: Index,
    /// The autopilot settings.
    pub autopilot: Autopilot,
    /// Auth methods.
    pub auth_methods: Vec<AuthMethod>,
    /// The binding rules of the auth methods.
    pub binding_rules: Vec<BindingRule>,
}

impl Contents {
    /// Returns a store with these contents.
    ///
    /// # Errors
    /// Fails if the contents have a dangling reference, a duplicate or an invalid index.
    pub fn into_store(self) -> Result<Store, Inconsistent> {
        self.try_into_store().map_err(Inconsistent)
    }

    fn try_into_store(mut self) -> Result<Store, &'static str> {
        let index = self.index;
        let mut store = Store { applied: index, autopilot: self.autopilot, ..Store::default() };
        let needed = [
            layout::needed(&self.sessions),
            layout::needed(&self.checks),
            layout::needed(&self.queries),
            layout::needed(&self.tokens),
        ];
        store.protocol = needed.into_iter().max().unwrap_or_default();
        self.sessions.sort_unstable_by_key(|session| session.id);
        for session in self.sessions {
            if session.create_index > index {
                return Err("a session has an invalid create index");
            }
            store.sessions.load(session)?;
        }
        self.entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        if self.entries.windows(2).any(|pair| pair[0].key == pair[1].key) {
            return Err("a key appears twice");
        }
        store.kv = kv::Table::with_totals(index, Index(0));
        let unshared = kv::Table::default();
        self.entries.iter().try_for_each(|entry| store.kv.load(Fields::of(entry), &store.sessions, &unshared))?;
        if !self.nodes.is_empty() {
            *store.catalog = Catalog::with_totals(index, Index(0));
        }
        let catalog = &mut store.catalog;
        self.nodes.sort_by_cached_key(|node| Name::of(&node.name));
        self.nodes.into_iter().try_for_each(|node| catalog.load_node(node))?;
        self.services.sort_by_cached_key(|service| (Name::of(&service.node), Name::of(&service.id)));
        self.services.into_iter().try_for_each(|service| catalog.load_service(service))?;
        self.checks.sort_by_cached_key(|check| (Name::of(&check.node), Name::of(&check.id)));
        let mut definitions = Vec::new();
        for mut check in self.checks {
            let definition = check.definition.take();
            definitions.extend(definition.map(|it| ((Name::of(&check.node), Name::of(&check.id)), *it)));
            catalog.load_check(check)?;
        }
        definitions.into_iter().try_for_each(|(path, definition)| catalog.load_definition(&path, definition))?;
        self.coordinates.sort_by_cached_key(|node| Name::of(&node.node));
        self.coordinates.into_iter().try_for_each(|node| catalog.load_coordinate(node))?;
        if !self.queries.is_empty() {
            store.queries = Queries::with_totals(index);
        }
        self.queries.sort_unstable_by_key(|query| query.id);
        self.queries.into_iter().try_for_each(|query| store.queries.load(query, &store.sessions))?;
        let has_policies = !self.policies.is_empty() || !self.roles.is_empty() || self.reset_index > Index(0);
        let has_auth = !self.auth_methods.is_empty() || self.tokens.iter().any(Token::is_stored_locally);
        if has_policies || has_auth || !self.tokens.is_empty() {
            *store.tokens = acl::Tokens::with_totals(index, Index(0));
        }
        if has_policies {
            store.protocol = store.protocol.max(legacy::OLDEST_WITH_POLICIES);
            store.tokens.load_totals(self.reset_index, index)?;
        }
        self.policies.sort_unstable_by_key(|policy| policy.id);
        self.policies.into_iter().try_for_each(|policy| store.tokens.policies.load(policy, index))?;
        self.roles.sort_unstable_by_key(|role| role.id);
        self.roles.into_iter().try_for_each(|role| store.tokens.roles.load(role, index))?;
        self.tokens.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        self.tokens.into_iter().try_for_each(|token| store.tokens.load(token))?;
        if has_auth {
            store.protocol = store.protocol.max(legacy::OLDEST_WITH_AUTH_METHODS);
            store.tokens.load_auth_totals(index)?;
        }
        self.auth_methods.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        self.auth_methods.into_iter().try_for_each(|method| store.tokens.auth.load_method(method))?;
        self.binding_rules.sort_unstable_by_key(|rule| rule.id);
        self.binding_rules.into_iter().try_for_each(|rule| store.tokens.auth.load_rule(rule))?;
        Ok(store)
    }
}

impl Store {
    /// Returns all data in the store that is visible to clients.
    #[must_use]
    pub fn contents(&self) -> Contents {
        let Self { catalog, sessions, kv, queries, tokens, autopilot, .. } = self;
        Contents {
            index: self.visible_index(),
            nodes: catalog.nodes().map(|node| Node::clone(node)).collect(),
            services: catalog.services_after(None).map(|(_, service)| service.clone()).collect(),
            checks: catalog.checks_after(None).map(|(_, check)| check.clone()).collect(),
            coordinates: catalog.coordinates_after(None).map(|(_, node)| node.clone()).collect(),
            sessions: sessions.after(None).map(|(_, session)| Session::clone(session)).collect(),
            entries: kv.entries_after(None).map(|row| row.entry()).collect(),
            queries: queries.after(None).map(|(_, query)| Query::clone(query)).collect(),
            tokens: tokens.after(None).map(|(_, token)| Token::clone(token)).collect(),
            policies: tokens.policies.after(None).map(|policy| Policy::clone(policy)).collect(),
            roles: tokens.roles.after(None).map(|role| Role::clone(role)).collect(),
            reset_index: self.reset_index(),
            autopilot: autopilot.clone(),
            auth_methods: tokens.auth.methods_after(None).map(|method| AuthMethod::clone(method)).collect(),
            binding_rules: tokens.auth.rules_after(None).map(|rule| BindingRule::clone(rule)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::api::catalog::{HealthCheckDefinition, Registration};
    use crate::state::store::Command;

    fn entry(key: &'static str, index: u64) -> Entry {
        let (create_index, modify_index) = (Index(index), Index(index));
        let (key, value) = (Bytes::from(key), Bytes::from_static(b"v"));
        Entry { key, value, flags: 0, create_index, modify_index, lock_index: 0, session: None }
    }

    #[test]
    fn contents_round_trip_through_a_store() {
        let mut store = Store::default();
        let node = Node { name: "b".into(), address: "10.0.0.1".into(), ..Node::default() };
        let service = Service { id: "web".into(), name: "web".into(), port: 80, ..Service::default() };
        let definition = Some(Box::new(HealthCheckDefinition { tcp: "h:1".into(), ..Default::default() }));
        let check = Check { id: "c".into(), service_id: "web".into(), definition, ..Check::default() };
        for (index, name) in [(2, "b"), (3, "A")] {
            let node = Node { name: name.into(), ..node.clone() };
            let registration = Registration { node, service: Some(service.clone()), checks: vec![check.clone()] };
            store.apply(Index(index), Command::Register(Box::new(registration)));
        }
        store.apply(Index(4), Command::CreateSession(Box::new(Session { node: "b".into(), ..Session::plain() })));
        let mut contents = store.contents();
        assert_eq!((contents.nodes.len(), contents.services.len(), contents.checks.len()), (2, 2, 2));
        contents.entries = vec![entry("b", 4), entry("a", 3)];
        contents.nodes.reverse();
        let again = contents.into_store().unwrap().contents();
        assert_eq!((again.index, again.entries.len(), again.sessions.len()), (Index(4), 2, 1));
        assert_eq!(again.clone().into_store().unwrap().contents(), again);
        assert!(again.checks.iter().all(|check| check.definition.is_some()));
    }

    #[test]
    fn inconsistent_contents_are_rejected() {
        let twice = Contents { index: Index(9), entries: vec![entry("a", 1), entry("a", 2)], ..Contents::default() };
        assert_eq!(twice.into_store().unwrap_err().to_string(), "a key appears twice");
        let late = Contents { index: Index(1), entries: vec![entry("a", 2)], ..Contents::default() };
        assert!(late.into_store().is_err());
        let stray = Service { node: "x".into(), id: "a".into(), name: "a".into(), ..Service::default() };
        assert!(Contents { index: Index(1), services: vec![stray], ..Contents::default() }.into_store().is_err());
    }
}
