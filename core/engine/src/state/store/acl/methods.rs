//! The auth methods and binding rules of this datacenter. They are never replicated to other datacenters.

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use super::Tokens;
use crate::api::Error;
use crate::api::acl::{AuthMethod, BindingRule};
use crate::id::Index;
use crate::state::store::Store;
use crate::state::store::size::{Count, of_acl_record};
use crate::state::store::table::after;

/// The maximum number of auth methods that clients can create in one datacenter.
pub(crate) const MAX_METHODS: usize = 128;

/// The maximum number of binding rules that clients can create in one datacenter.
const MAX_RULES: usize = 1024;

/// The tables of auth methods and binding rules. Invariants: every rule's method exists, and no record's index exceeds
/// `changed`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::state::store) struct Methods {
    methods: OrdMap<String, Arc<AuthMethod>>,
    rules: OrdMap<Uuid, Arc<BindingRule>>,
    /// The index of the last change to an auth method or binding rule. Creating the first local token also counts as a
    /// change. A value of 0 therefore means that the datacenter has never stored ACL records of its own.
    pub(in crate::state::store) changed: Index,
    /// The estimated memory of the methods and rules.
    bytes: u64,
}

impl Methods {
    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || {
            self.methods.values().map(of_acl_record).chain(self.rules.values().map(of_acl_record))
        })
    }

    fn insert_method(&mut self, method: Arc<AuthMethod>) {
        self.bytes += of_acl_record(&method);
        self.bytes -= self.methods.insert(method.name.clone(), method).as_ref().map_or(0, of_acl_record);
    }

    fn insert_rule(&mut self, rule: Arc<BindingRule>) {
        self.bytes += of_acl_record(&rule);
        self.bytes -= self.rules.insert(rule.id, rule).as_ref().map_or(0, of_acl_record);
    }

    pub(super) fn method(&self, name: &str) -> Option<&Arc<AuthMethod>> {
        self.methods.get(name)
    }

    pub(super) fn rule(&self, id: Uuid) -> Option<&Arc<BindingRule>> {
        self.rules.get(&id)
    }

    /// Returns the methods after `name`, or all methods if `name` is `None`.
    pub(in crate::state::store) fn methods_after<'a>(
        &'a self,
        name: Option<&String>,
    ) -> impl Iterator<Item = &'a Arc<AuthMethod>> + use<'a> {
        after(&self.methods, name).map(|(_, method)| method)
    }

    /// Returns the rules after `id`, or all rules if `id` is `None`.
    pub(in crate::state::store) fn rules_after<'a>(
        &'a self,
        id: Option<&Uuid>,
    ) -> impl Iterator<Item = &'a Arc<BindingRule>> + use<'a> {
        after(&self.rules, id).map(|(_, rule)| rule)
    }

    /// Creates or replaces a method. Fails if a new method would exceed `MAX_METHODS`.
    pub(super) fn set_method(&mut self, index: Index, mut method: AuthMethod) -> Result<Arc<AuthMethod>, Error> {
        let before = self.method(&method.name);
        if before.is_none() && self.methods.len() >= MAX_METHODS {
            return Err(Error::Invalid(format!(
                "cannot create auth method {:?}: the limit of {MAX_METHODS} is reached; delete unused auth methods",
                method.name
            )));
        }
        (method.create_index, method.modify_index) = (before.map_or(index, |before| before.create_index), index);
        let method = Arc::new(method);
        self.insert_method(Arc::clone(&method));
        Ok(method)
    }

    /// Deletes a method with its rules, and returns whether it existed.
    pub(super) fn remove_method(&mut self, name: &str) -> bool {
        let rules: Vec<Uuid> =
            self.rules.values().filter(|rule| rule.auth_method == name).map(|rule| rule.id).collect();
        for id in rules {
            self.remove_rule(id);
        }
        let Some(method) = self.methods.remove(name) else { return false };
        self.bytes -= of_acl_record(&method);
        true
    }

    /// Returns the auth method of a binding rule that is about to be written. When a client updates an existing rule,
    /// it may omit the method's name.
    fn method_of(&self, rule: &BindingRule) -> Result<&Arc<AuthMethod>, Error> {
        let BindingRule { id, auth_method: named, .. } = rule;
        let problem = match self.rule(*id).map(|before| &before.auth_method) {
            None if !id.is_nil() => format!("cannot find binding rule {id}"),
            None if named.is_empty() => "Invalid Binding Rule: no AuthMethod is set".to_owned(),
            Some(before) if !named.is_empty() && named != before => {
                "the AuthMethod field of a Binding Rule is immutable".to_owned()
            }
            before => match self.method(before.unwrap_or(named)) {
                Some(method) => return Ok(method),
                None => format!("cannot find auth method with name {named:?}"),
            },
        };
        Err(Error::Invalid(problem))
    }

    /// Replaces a rule. If the rule's ID is nil, creates a new rule with the ID `fresh` instead.
    pub(super) fn set_rule(
        &mut self,
        index: Index,
        fresh: Uuid,
        mut rule: BindingRule,
    ) -> Result<Arc<BindingRule>, Error> {
        rule.auth_method = self.method_of(&rule)?.name.clone();
        match self.rule(rule.id) {
            Some(before) => rule.create_index = before.create_index,
            None if self.rules.len() >= MAX_RULES => {
                return Err(Error::Invalid(format!(
                    "cannot create the binding rule: the limit of {MAX_RULES} is reached; delete unused binding rules"
                )));
            }
            None => (rule.id, rule.create_index) = (fresh, index),
        }
        rule.modify_index = index;
        let rule = Arc::new(rule);
        self.insert_rule(Arc::clone(&rule));
        Ok(rule)
    }

    /// Deletes a rule, and returns whether it existed.
    pub(super) fn remove_rule(&mut self, id: Uuid) -> bool {
        let Some(rule) = self.rules.remove(&id) else { return false };
        self.bytes -= of_acl_record(&rule);
        true
    }

    /// Loads an auth method from a snapshot. Methods must be loaded in name order.
    pub(in crate::state::store) fn load_method(&mut self, method: AuthMethod) -> Result<(), &'static str> {
        if self.methods.get_max().is_some_and(|(last, _)| *last >= method.name) {
            return Err("auth methods are duplicated or not sorted by name");
        }
        self.check_indexes(method.create_index, method.modify_index)?;
        self.insert_method(Arc::new(method));
        Ok(())
    }

    /// Loads a binding rule from a snapshot. Rules must be loaded after the auth methods, in ID order.
    pub(in crate::state::store) fn load_rule(&mut self, rule: BindingRule) -> Result<(), &'static str> {
        if self.rules.get_max().map_or(Uuid::nil(), |(last, _)| *last) >= rule.id {
            return Err("binding rules are duplicated or not sorted by ID");
        }
        self.method(&rule.auth_method).ok_or("a binding rule refers to an auth method that does not exist")?;
        self.check_indexes(rule.create_index, rule.modify_index)?;
        self.insert_rule(Arc::new(rule));
        Ok(())
    }

    fn check_indexes(&self, created: Index, modified: Index) -> Result<(), &'static str> {
        if created == Index(0) || created > modified || modified > self.changed {
            return Err("an auth method or binding rule has an invalid create or modify index");
        }
        Ok(())
    }
}

impl Tokens {
    /// Restores `changed`, the index of the last change to any auth method or binding rule, from a snapshot. The
    /// methods and rules themselves are loaded afterwards.
    pub(in crate::state::store) fn load_auth_totals(&mut self, changed: Index) -> Result<(), &'static str> {
        if changed == Index(0) || changed > self.changed {
            return Err("the auth method table has an invalid modify index");
        }
        self.auth.changed = changed;
        Ok(())
    }
}

impl Store {
    /// Returns the auth method with this name.
    #[must_use]
    pub fn auth_method(&self, name: &str) -> Option<&Arc<AuthMethod>> {
        self.tokens.auth.method(name)
    }

    /// Returns the binding rules of an auth method, sorted by ID.
    pub fn binding_rules<'a>(&'a self, method: &'a str) -> impl Iterator<Item = &'a Arc<BindingRule>> {
        self.tokens.auth.rules_after(None).filter(move |rule| rule.auth_method == method)
    }

    /// Returns the auth method for a binding rule that is being created or updated. Fails if the method does not exist.
    /// An update also fails if the rule does not exist, or if it would move the rule to another method.
    pub(crate) fn method_of_rule(&self, rule: &BindingRule) -> Result<&Arc<AuthMethod>, Error> {
        self.tokens.auth.method_of(rule)
    }

    /// Returns an index that increases whenever a method or rule changes.
    pub(crate) fn auth_index(&self) -> Index {
        self.tokens.auth.changed.max(self.restored_at)
    }
}
