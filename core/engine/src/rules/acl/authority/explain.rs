//! Decides whether a caller has a permission, and finds the reason.
//!
//! The decision comes from the methods that authorize requests. The reason only describes it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Authority, Enforced, Kind, SERVER_SERVICE};
use crate::case::without_case;
use crate::rules::acl::commands::{NAMED_EVENT_PREFIX, command_of_job_key, command_of_key};
use crate::rules::acl::policy::{Access, Prefixes, stricter};
use crate::rules::acl::rule::{Resource, Rule};

/// The reason why a token has or lacks a permission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Basis {
    /// Access control is disabled.
    Disabled,
    /// The token has all permissions.
    Management,
    /// This rule takes precedence over the token's other rules.
    Rule(Rule),
    /// A rule or the default policy decides, and the caller may not know which.
    Hidden,
    /// No rule matches, so the default policy applies.
    DefaultPolicy,
    /// No rule matches, and the default policy never grants this permission.
    NeedsRule,
    /// The servers' settings do not enforce this permission.
    NotEnforced,
    /// No server can resolve the token, so the down policy applies.
    DownPolicy,
    /// Some of the token's rules cannot be parsed, so the token allows nothing.
    Unparsable,
    /// The token has expired, or is local to another datacenter.
    InvalidToken,
}

impl Authority {
    /// Returns whether the caller has the permission `wanted`, which must be [valid](Rule::validate).
    #[must_use]
    pub fn allows(&self, wanted: &Rule) -> bool {
        let name = wanted.name_text();
        let is_write = wanted.access == Access::Write;
        let either = |may_read: bool, may_write: bool| if is_write { may_write } else { may_read };
        let lowercase = without_case(&name);
        match wanted.resource {
            Resource::Key if wanted.access == Access::List => self.may_list_keys(&wanted.name),
            Resource::Key if wanted.is_prefix => {
                either(self.may_read_keys_below(&wanted.name), self.may_write_keys_below(&wanted.name))
            }
            Resource::Key => either(self.may_read_key(&wanted.name), self.may_write_key(&wanted.name)),
            Resource::Service if wanted.is_prefix => {
                self.grants_all(|policy| &policy.services, lowercase.as_bytes(), wanted.access)
            }
            Resource::Service => either(self.may_read_service(&name), self.may_write_service(&name)),
            Resource::Node if wanted.is_prefix => {
                !self.has_version_8() || self.grants_all(|policy| &policy.nodes, lowercase.as_bytes(), wanted.access)
            }
            Resource::Node => either(self.may_read_node(&name), self.may_write_node(&name)),
            Resource::Session => either(self.may_read_sessions(&name), self.may_write_sessions(&name)),
            Resource::Event => either(self.may_read_event(&name), self.may_write_event(&name)),
            Resource::Query => either(self.may_read_query(&name), self.may_write_query(&name)),
            Resource::Agent => self.agent_access(&name) >= wanted.access,
            Resource::Command => self.command_access(&wanted.name) >= wanted.access,
            Resource::Acl => self.acl_access() >= wanted.access,
            Resource::Exec => self.exec_access() >= wanted.access,
            Resource::Keyring => self.keyring_access() >= wanted.access,
            Resource::Operator => self.operator_access() >= wanted.access,
        }
    }

    /// Returns the reason for the result of [`allows`](Self::allows).
    pub(crate) fn basis(&self, wanted: &Rule) -> Basis {
        let Kind::Limited { policies, default, enforced } = &self.kind else { return Basis::Management };
        if is_exempt(wanted, *enforced) {
            return Basis::NotEnforced;
        }
        if self.is_unresolved {
            return Basis::DownPolicy;
        }
        if let Some(command) = self.command_rule_for(wanted) {
            return self.basis(&command);
        }

        let resource = wanted.resource;
        let rule = if resource.has_names() {
            let name = compared_name(wanted);
            let all = policies.iter().filter_map(|policy| policy.named(resource));
            let found = if wanted.is_prefix && wanted.access != Access::List {
                Prefixes::deciding_below(&all, &name, wanted.access, *default)
            } else {
                Prefixes::deciding(all, &name)
            };
            found.map(|(name, is_prefix, access)| Rule {
                resource,
                name: Bytes::copy_from_slice(name),
                is_prefix,
                access,
            })
        } else {
            let access = policies.iter().filter_map(|policy| policy.unnamed(resource)).reduce(stricter);
            access.map(|access| Rule::exact(resource, "", access))
        };
        match (rule, resource) {
            (Some(rule), _) => Basis::Rule(rule),
            (None, Resource::Command) if self.acl_access() == Access::Write => {
                Basis::Rule(Rule::exact(Resource::Acl, "", Access::Write))
            }
            (None, Resource::Command | Resource::Acl) => Basis::NeedsRule,
            (None, _) => Basis::DefaultPolicy,
        }
    }

    /// Returns the `command` permission that decides `wanted`, if `wanted` is about a named command's key or event.
    fn command_rule_for(&self, wanted: &Rule) -> Option<Rule> {
        let is_write = wanted.access == Access::Write;
        let access = if is_write { Access::Write } else { Access::Read };
        let command = match wanted.resource {
            Resource::Event if is_write => wanted.name.strip_prefix(NAMED_EVENT_PREFIX.as_bytes()),
            Resource::Key if self.grants_keys_of_command(&wanted.name, access) => command_of_key(&wanted.name),
            Resource::Key if is_write && !wanted.is_prefix => command_of_job_key(&wanted.name),
            _ => None,
        };
        command.map(|name| Rule::exact(Resource::Command, Bytes::copy_from_slice(name), access))
    }
}

/// Returns the name of `wanted` in the form in which rules store names.
fn compared_name(wanted: &Rule) -> Vec<u8> {
    match wanted.resource {
        Resource::Key | Resource::Event | Resource::Command => wanted.name.to_vec(),
        _ => without_case(&wanted.name_text()).as_bytes().to_vec(),
    }
}

/// Returns whether every caller has a permission under these settings.
fn is_exempt(wanted: &Rule, enforced: Enforced) -> bool {
    match wanted.resource {
        Resource::Key => wanted.access == Access::List && !enforced.key_list,
        Resource::Agent | Resource::Node | Resource::Session => !enforced.version_8,
        Resource::Service => {
            !enforced.version_8 && !wanted.is_prefix && without_case(&wanted.name_text()) == SERVER_SERVICE
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::rules::acl::Policy;

    const NAMES: [&str; 9] =
        ["", "a", "A", "ab", "consul", "_rexec/named/", "_rexec/named/a/", "_rexec/named/a/1/job", "_lictor-run:a"];

    fn any_rule() -> impl Strategy<Value = Rule> {
        let access = select(vec![Access::Deny, Access::Read, Access::List, Access::Write]);
        (select(Resource::ALL.to_vec()), select(NAMES.to_vec()), any::<bool>(), access).prop_map(
            |(resource, name, is_prefix, access)| Rule {
                resource,
                name: if resource.has_names() { name.into() } else { Bytes::new() },
                is_prefix: is_prefix && resource.has_names(),
                access,
            },
        )
    }

    proptest! {
        #[test]
        fn the_reason_agrees_with_the_decision(
            rules in prop::collection::vec(any_rule(), 0..40),
            questions in prop::collection::vec(any_rule(), 40),
            (allow_by_default, version_8, key_list) in any::<(bool, bool, bool)>(),
        ) {
            let parsed = rules.iter().filter_map(|rule| Policy::parse_later(&rule.to_string()).ok());
            let policies: Vec<_> = parsed.map(Arc::new).collect();
            let authority =
                Authority::combined(policies.clone(), allow_by_default).enforcing(Enforced { version_8, key_list });
            for wanted in questions.iter().filter(|wanted| wanted.validate().is_ok()) {
                let implied = match authority.basis(wanted) {
                    Basis::Rule(rule) => {
                        prop_assert!(policies.iter().any(|policy| policy.has_rule(&rule)), "{} is invented", rule);
                        let lists_jobs = rule.resource == Resource::Command && wanted.access == Access::List;
                        rule.access >= if lists_jobs { Access::Read } else { wanted.access }
                    }
                    Basis::DefaultPolicy => allow_by_default,
                    basis => basis == Basis::NotEnforced,
                };
                prop_assert_eq!(authority.allows(wanted), implied, "{}", wanted);
            }
        }
    }
}
