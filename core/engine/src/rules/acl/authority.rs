//! A caller's permissions, which combine the token's rules with the default policy.

mod explain;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

pub use self::explain::Basis;
use super::commands::{NAMED_EVENT_PREFIX, NAMED_KEY_PREFIX, command_of_job_key, command_of_key};
use super::key_range::{KeyRange, Readable};
use super::policy::{Access, Policy, Prefixes, stricter};
use crate::case::without_case;
use crate::time::Duration;

/// The permissions of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    kind: Kind,
    holder: Option<Arc<Holder>>,
    /// Whether the permissions come from the down policy, because no server could resolve the token.
    is_unresolved: bool,
}

/// The token that grants a caller's permissions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    /// The token's non-secret label for logs.
    pub(crate) label: String,
    /// The token's accessor, which is not secret.
    pub(crate) accessor: uuid::Uuid,
    /// The wall-clock time at which the token expires.
    pub(crate) expires: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    Everything,
    /// Permissions that are limited by ACL rules. The policies are kept separate instead of merged, so that tokens need
    /// no update when one of their policies changes.
    Limited {
        policies: Vec<Arc<Policy>>,
        default: Access,
        enforced: Enforced,
    },
}

/// The settings that enable ACL checks beyond those of Consul 0.7.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Enforced {
    /// Whether the stricter ACL checks of Consul 0.8 apply (`acl_enforce_version_8`). They enforce agent, node and
    /// session rules. They also remove Consul 0.7's exemptions from other rules, such as free access to the `consul`
    /// service.
    pub version_8: bool,
    /// Whether listing keys requires the `list` permission (`acl_enable_key_list_policy`).
    pub key_list: bool,
}

/// The name of the built-in service that lists the servers. Under the rules of Consul 0.7, every caller may read and
/// register this service.
const SERVER_SERVICE: &str = "consul";

impl Authority {
    /// Returns unlimited permissions. Management tokens have these permissions, and so does every caller if access
    /// control is disabled.
    #[must_use]
    pub const fn everything() -> Self {
        Self { kind: Kind::Everything, holder: None, is_unresolved: false }
    }

    /// Returns the permissions that `policy` grants under the rules of Consul 0.7. Where no rule matches, access is
    /// denied unless `allow_by_default` is set. The default never allows managing tokens.
    #[must_use]
    pub fn limited(policy: Arc<Policy>, allow_by_default: bool) -> Self {
        Self::combined(vec![policy], allow_by_default)
    }

    /// Returns the permissions that several policies grant together (see [`Policy::merge`]).
    pub(crate) fn combined(policies: Vec<Arc<Policy>>, allow_by_default: bool) -> Self {
        let default = if allow_by_default { Access::Write } else { Access::Deny };
        Self {
            kind: Kind::Limited { policies, default, enforced: Enforced::default() },
            holder: None,
            is_unresolved: false,
        }
    }

    /// Attaches the token that these permissions come from.
    pub(crate) fn held_by(self, holder: Arc<Holder>) -> Self {
        Self { holder: Some(holder), ..self }
    }

    /// Returns the token that these permissions come from, if any.
    pub(crate) fn holder(&self) -> Option<&Holder> {
        self.holder.as_deref()
    }

    /// Marks the permissions as those of the down policy.
    pub(crate) fn unresolved(self) -> Self {
        Self { is_unresolved: true, ..self }
    }

    /// Returns whether the permissions are those of the down policy.
    pub(crate) const fn is_unresolved(&self) -> bool {
        self.is_unresolved
    }

    /// Sets which additional rules are enforced.
    #[must_use]
    pub fn enforcing(mut self, rules: Enforced) -> Self {
        if let Kind::Limited { enforced, .. } = &mut self.kind {
            *enforced = rules;
        }
        self
    }

    /// Returns whether agent, node and session rules are enforced.
    #[must_use]
    pub const fn has_version_8(&self) -> bool {
        matches!(self.kind, Kind::Limited { enforced: Enforced { version_8: true, .. }, .. })
    }

    /// Returns whether the caller has all permissions, including managing tokens and saving or restoring snapshots.
    #[must_use]
    pub const fn may_manage(&self) -> bool {
        matches!(self.kind, Kind::Everything)
    }

    /// Returns a hash of the caller's read rules for keys, services and nodes. The order of the policies does not
    /// affect the hash.
    pub(crate) fn read_digest(&self) -> u64 {
        let Kind::Limited { policies, default, enforced } = &self.kind else { return 0 };
        let digest = |policy: &Arc<Policy>| {
            let (rules, mut hasher) =
                ([&policy.keys, &policy.services, &policy.nodes, &policy.commands], DefaultHasher::new());
            rules.hash(&mut hasher);
            if rules.iter().all(|rules| rules.is_empty()) { 0 } else { hasher.finish() }
        };
        let mut hasher = DefaultHasher::new();
        let rules = policies.iter().map(digest).fold(0, u64::wrapping_add);
        (rules, default, enforced.version_8, self.acl_access() == Access::Write).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns whether the caller may read a key.
    #[must_use]
    pub fn may_read_key(&self, key: &[u8]) -> bool {
        self.access(|policy| &policy.keys, key) >= Access::Read || self.grants_keys_of_command(key, Access::Read)
    }

    /// Returns whether the caller may write a key. If the key defines a job for a named command, the caller needs a
    /// `command` rule. A `key` rule is not enough in that case.
    #[must_use]
    pub fn may_write_key(&self, key: &[u8]) -> bool {
        self.access(|policy| &policy.keys, key) >= Access::Write && command_of_job_key(key).is_none()
            || self.grants_keys_of_command(key, Access::Write)
    }

    /// Returns whether a `key` rule denies access to a key. The default policy does not count as a rule.
    pub(crate) fn has_deny_rule_for_key(&self, key: &[u8]) -> bool {
        let Kind::Limited { policies, .. } = &self.kind else { return false };
        Prefixes::access(policies.iter().map(|policy| &policy.keys), key) == Some(Access::Deny)
    }

    /// Returns whether the caller may list the keys with this prefix. The listing still contains only the keys that the
    /// caller may read.
    #[must_use]
    pub fn may_list_keys(&self, prefix: &[u8]) -> bool {
        match &self.kind {
            Kind::Limited { enforced: Enforced { key_list: true, .. }, .. } => {
                self.access(|policy| &policy.keys, prefix) >= Access::List
                    || self.grants_keys_of_command(prefix, Access::Read)
            }
            Kind::Everything | Kind::Limited { .. } => true,
        }
    }

    /// Returns the ranges in which the caller may read keys with this prefix, in key order.
    pub(crate) fn readable_keys(&self, prefix: &[u8]) -> Vec<Readable> {
        let whole = KeyRange::of_prefix(prefix);
        let policies = match &self.kind {
            Kind::Limited { policies, .. } if !self.may_read_keys_below(prefix) => policies,
            _ => return vec![Readable::All(whole)],
        };
        let has_commands =
            self.acl_access() == Access::Write || policies.iter().any(|policy| !policy.commands.is_empty());
        let jobs = has_commands.then(|| KeyRange::of_prefix(NAMED_KEY_PREFIX.as_bytes()));
        let rules = policies.iter().flat_map(|policy| policy.keys.ranges_below(prefix));
        // After the split, the same rules match all keys of a range.
        let readable = whole.split(rules.chain(jobs.clone())).into_iter().filter_map(|range| {
            if self.access(|policy| &policy.keys, &range.start) >= Access::Read {
                return Some(Readable::All(range));
            }
            jobs.as_ref()?.contains(&range.start).then_some(Readable::PerKey(range))
        });
        readable.collect()
    }

    /// Returns whether the caller may read every possible key with this prefix.
    pub(crate) fn may_read_keys_below(&self, prefix: &[u8]) -> bool {
        self.grants_all(|policy| &policy.keys, prefix, Access::Read)
            || self.grants_keys_of_command(prefix, Access::Read)
    }

    /// Returns whether the caller may write every possible key with this prefix.
    #[must_use]
    pub fn may_write_keys_below(&self, prefix: &[u8]) -> bool {
        self.grants_all(|policy| &policy.keys, prefix, Access::Write)
            || self.grants_keys_of_command(prefix, Access::Write)
    }

    /// Returns whether the caller may run a named command.
    #[must_use]
    pub fn may_run_command(&self, name: &[u8]) -> bool {
        self.command_access(name) >= Access::Write
    }

    /// Returns the caller's access to a named command. If no rule matches, access is denied unless the caller has
    /// `acl = "write"`. Such a caller could grant itself the rule anyway.
    fn command_access(&self, name: &[u8]) -> Access {
        let Kind::Limited { policies, .. } = &self.kind else { return Access::Write };
        Prefixes::access(policies.iter().map(|policy| &policy.commands), name)
            .unwrap_or_else(|| if self.acl_access() == Access::Write { Access::Write } else { Access::Deny })
    }

    /// Returns whether an ACL `command` rule gives the caller the `wanted` access to a key or key prefix. Such a rule
    /// covers only the named command's own keys under `_rexec/named/`.
    fn grants_keys_of_command(&self, key: &[u8], wanted: Access) -> bool {
        command_of_key(key).is_some_and(|command| self.command_access(command) >= wanted)
    }

    /// Returns whether the caller may read every possible service.
    pub(crate) fn may_read_all_services(&self) -> bool {
        self.grants_all(|policy| &policy.services, b"", Access::Read)
    }

    /// Returns whether the caller may read any node, whatever its name.
    pub(crate) fn may_read_all_nodes(&self) -> bool {
        !self.has_version_8() || self.grants_all(|policy| &policy.nodes, b"", Access::Read)
    }

    /// Returns whether the caller may read a service. Every caller may read records that belong to no service. Under
    /// the rules of Consul 0.7, every caller may also read the built-in `consul` service.
    #[must_use]
    pub fn may_read_service(&self, name: &str) -> bool {
        name.is_empty()
            || without_case(name) == SERVER_SERVICE && !self.has_version_8()
            || self.access(|policy| &policy.services, without_case(name).as_bytes()) >= Access::Read
    }

    /// Returns whether the caller may register a service. Under the rules of Consul 0.7, every caller may register the
    /// built-in `consul` service, as agents do.
    #[must_use]
    pub fn may_write_service(&self, name: &str) -> bool {
        without_case(name) == SERVER_SERVICE && !self.has_version_8()
            || self.access(|policy| &policy.services, without_case(name).as_bytes()) >= Access::Write
    }

    /// Returns the caller's access to the local endpoints of the agent on `node`.
    #[must_use]
    pub fn agent_access(&self, node: &str) -> Access {
        self.version_8_access(|policy| &policy.agents, node)
    }

    /// Returns whether the caller may read a node, its checks and its coordinate.
    #[must_use]
    pub fn may_read_node(&self, name: &str) -> bool {
        self.version_8_access(|policy| &policy.nodes, name) >= Access::Read
    }

    /// Returns whether the caller may register and deregister a node and its node checks.
    #[must_use]
    pub fn may_write_node(&self, name: &str) -> bool {
        self.version_8_access(|policy| &policy.nodes, name) >= Access::Write
    }

    /// Returns whether the caller may read the sessions of a node.
    #[must_use]
    pub fn may_read_sessions(&self, node: &str) -> bool {
        self.version_8_access(|policy| &policy.sessions, node) >= Access::Read
    }

    /// Returns whether the caller may create, renew and destroy sessions of a node.
    #[must_use]
    pub fn may_write_sessions(&self, node: &str) -> bool {
        self.version_8_access(|policy| &policy.sessions, node) >= Access::Write
    }

    /// Returns whether the caller may read user events with this name.
    #[must_use]
    pub fn may_read_event(&self, name: &str) -> bool {
        self.access(|policy| &policy.events, name.as_bytes()) >= Access::Read
    }

    /// Returns whether the caller may fire user events with this name. If the event announces a named command, the
    /// caller needs a `command` rule.
    #[must_use]
    pub fn may_write_event(&self, name: &str) -> bool {
        match name.strip_prefix(NAMED_EVENT_PREFIX) {
            Some(command) => self.may_run_command(command.as_bytes()),
            None => self.access(|policy| &policy.events, name.as_bytes()) >= Access::Write,
        }
    }

    /// Returns whether the caller may read a prepared query with this name.
    #[must_use]
    pub fn may_read_query(&self, name: &str) -> bool {
        self.access(|policy| &policy.queries, without_case(name).as_bytes()) >= Access::Read
    }

    /// Returns whether the caller may write a prepared query with this name.
    #[must_use]
    pub fn may_write_query(&self, name: &str) -> bool {
        self.access(|policy| &policy.queries, without_case(name).as_bytes()) >= Access::Write
    }

    /// Returns the caller's access to the gossip encryption keys.
    #[must_use]
    pub fn keyring_access(&self) -> Access {
        self.general_access(|policy| policy.keyring)
    }

    /// Returns the caller's access to the cluster's configuration.
    #[must_use]
    pub fn operator_access(&self) -> Access {
        self.general_access(|policy| policy.operator)
    }

    /// Returns the caller's access to remote execution over HTTP.
    #[must_use]
    pub fn exec_access(&self) -> Access {
        self.general_access(|policy| policy.exec)
    }

    /// Returns the caller's access to tokens, policies and roles. The default policy never grants this access.
    #[must_use]
    pub fn acl_access(&self) -> Access {
        match &self.kind {
            Kind::Everything => Access::Write,
            Kind::Limited { policies, .. } => {
                policies.iter().filter_map(|policy| policy.acl).reduce(stricter).unwrap_or(Access::Deny)
            }
        }
    }

    /// Returns whether the caller may set the tokens of the agent on `node`. This check applies even if agent rules are
    /// otherwise not enforced.
    #[must_use]
    pub fn may_set_agent_tokens(&self, node: &str) -> bool {
        self.access(|policy| &policy.agents, without_case(node).as_bytes()) >= Access::Write
    }

    fn access(&self, rules: impl Fn(&Policy) -> &Prefixes, name: &[u8]) -> Access {
        match &self.kind {
            Kind::Everything => Access::Write,
            Kind::Limited { policies, default, .. } => {
                Prefixes::access(policies.iter().map(|policy| rules(policy)), name).unwrap_or(*default)
            }
        }
    }

    fn grants_all(&self, rules: impl Fn(&Policy) -> &Prefixes, prefix: &[u8], wanted: Access) -> bool {
        match &self.kind {
            Kind::Everything => true,
            Kind::Limited { policies, default, .. } => {
                Prefixes::grant_all(&policies.iter().map(|policy| rules(policy)), prefix, wanted, *default)
            }
        }
    }

    /// Returns the caller's access to `name`, for the rule kinds that Consul 0.7 does not enforce. These rules apply
    /// only if `version_8` is set. Without that setting, every caller has write access.
    fn version_8_access(&self, rules: impl Fn(&Policy) -> &Prefixes, name: &str) -> Access {
        if self.has_version_8() { self.access(rules, without_case(name).as_bytes()) } else { Access::Write }
    }

    fn general_access(&self, rule: impl Fn(&Policy) -> Option<Access>) -> Access {
        match &self.kind {
            Kind::Everything => Access::Write,
            Kind::Limited { policies, default, .. } => {
                policies.iter().filter_map(|policy| rule(policy)).reduce(stricter).unwrap_or(*default)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(allow_by_default: bool) -> Authority {
        let mut policy = Policy { operator: Some(Access::Read), ..Policy::default() };
        for (prefix, access) in [("a/", Access::Write), ("a/no/", Access::Deny), ("b/", Access::Read)] {
            policy.keys.insert(prefix, access);
            policy.services.insert(prefix, access);
        }
        Authority::limited(Arc::new(policy), allow_by_default)
    }

    #[test]
    fn access_without_rule_follows_default_policy() {
        for allow in [false, true] {
            let authority = limited(allow);
            let (reads, writes) = (|key: &[u8]| authority.may_read_key(key), |key: &[u8]| authority.may_write_key(key));
            assert_eq!((reads(b"a/x"), writes(b"a/x")), (true, true));
            assert_eq!((reads(b"a/no/x"), writes(b"a/no/x")), (false, false));
            assert_eq!((reads(b"b/x"), writes(b"b/x")), (true, false));
            assert_eq!((reads(b"c"), writes(b"c")), (allow, allow));
            assert_eq!((authority.operator_access(), authority.exec_access() == Access::Write), (Access::Read, allow));
            assert!(!authority.may_manage());
        }
    }

    #[test]
    fn version_8_rules_apply_only_when_enforced() {
        let mut policy = Policy::default();
        policy.agents.insert("web", Access::Read);
        policy.nodes.insert("web", Access::Write);
        policy.sessions.insert("web", Access::Read);
        policy.keys.insert("app/", Access::Read);
        policy.keys.insert("all/", Access::List);
        let older = Authority::limited(Arc::new(policy), false);
        let later = older.clone().enforcing(Enforced { version_8: true, key_list: true });
        assert!(
            older.agent_access("db") == Access::Write && older.may_write_node("db") && older.may_write_sessions("db")
        );
        assert!(older.may_list_keys(b"app/") && older.may_read_service("consul"));
        assert_eq!((later.agent_access("web1"), later.agent_access("db")), (Access::Read, Access::Deny));
        assert!(later.may_write_node("web1") && !later.may_read_node("db"));
        assert!(later.may_read_sessions("web1") && !later.may_write_sessions("web1"));
        assert!(later.may_list_keys(b"all/x") && !later.may_list_keys(b"app/x") && later.may_read_key(b"app/x"));
        assert!(!later.may_read_service("consul") && later.may_read_service(""));
        assert_eq!(
            Authority::everything().enforcing(Enforced { version_8: true, key_list: true }),
            Authority::everything()
        );
    }

    #[test]
    fn tree_write_requires_every_rule_below() {
        let (strict, open) = (limited(false), limited(true));
        assert!(!strict.may_write_keys_below(b"a/"), "a/no/ is denied");
        assert!(strict.may_write_keys_below(b"a/yes"));
        assert!(!open.may_write_keys_below(b""), "a/no/ is within");
        assert!(open.may_write_keys_below(b"c"));
        assert!(Authority::everything().may_write_keys_below(b""));
    }

    #[test]
    fn server_service_is_always_allowed() {
        let authority = Authority::limited(Arc::default(), false);
        assert!(authority.may_read_service("consul") && authority.may_write_service("consul"));
        assert!(authority.may_read_service("") && !authority.may_read_service("consul-x"));
        assert!(!authority.may_write_service(""));
    }
}
