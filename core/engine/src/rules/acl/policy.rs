//! Parsed ACL rules, indexed for lookup by name and by longest prefix.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::key_range::KeyRange;
use super::parse::Syntax;
use crate::case::without_case;
use crate::rules::hcl;

/// The access level that a rule grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Access {
    /// No access.
    Deny,
    /// Permission to read.
    Read,
    /// Permission to read, and to list keys even if listing is restricted.
    List,
    /// Permission to read and write.
    Write,
}

impl Access {
    /// Parses the name of an access level. Returns `None` for an unknown name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "deny" => Some(Self::Deny),
            "read" => Some(Self::Read),
            "list" => Some(Self::List),
            "write" => Some(Self::Write),
            _ => None,
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deny => "deny",
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
        })
    }
}

/// The prefix rules and exact-name rules for one kind of resource. An exact match takes precedence, and otherwise the
/// longest matching prefix applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Prefixes {
    prefixes: BTreeMap<Vec<u8>, Access>,
    names: BTreeMap<Vec<u8>, Access>,
}

impl Prefixes {
    /// Adds a prefix rule, replacing any rule for the same prefix.
    pub fn insert(&mut self, prefix: impl Into<Vec<u8>>, access: Access) {
        self.prefixes.insert(prefix.into(), access);
    }

    /// Adds an exact-name rule, replacing any rule for the same name.
    pub fn insert_name(&mut self, name: impl Into<Vec<u8>>, access: Access) {
        self.names.insert(name.into(), access);
    }

    /// Returns the access level for `name`, or `None` if no rule matches.
    #[must_use]
    pub fn of(&self, name: &[u8]) -> Option<Access> {
        Self::access([self].into_iter(), name)
    }

    /// Returns the access level for `name` under several policies, as if they were merged.
    pub(super) fn access<'a>(all: impl Iterator<Item = &'a Self> + Clone, name: &[u8]) -> Option<Access> {
        let own = all.clone().filter_map(|rules| rules.names.get(name).copied()).reduce(stricter);
        own.or_else(|| Self::access_by_prefix(all, name))
    }

    /// Returns the access level for `name`, considering only prefix rules.
    fn access_by_prefix<'a>(all: impl Iterator<Item = &'a Self>, name: &[u8]) -> Option<Access> {
        Self::longest_of_all(all, name).map(|(_, access)| access)
    }

    /// Returns the length and the access level of the longest prefix rule that matches `name` in several policies.
    fn longest_of_all<'a>(all: impl Iterator<Item = &'a Self>, name: &[u8]) -> Option<(usize, Access)> {
        let found = all.filter_map(|rules| rules.longest_prefix(name));
        found.reduce(|a, b| if a.0 == b.0 { (a.0, stricter(a.1, b.1)) } else { a.max(b) })
    }

    /// Returns the access level of the rule for exactly this name or prefix.
    pub(super) fn get(&self, name: &[u8], is_prefix: bool) -> Option<Access> {
        if is_prefix { self.prefixes.get(name) } else { self.names.get(name) }.copied()
    }

    /// Returns the rule that decides [`access`](Self::access), in the form of [`rules`](Self::rules).
    pub(super) fn deciding<'a, 'n>(
        all: impl Iterator<Item = &'a Self> + Clone,
        name: &'n [u8],
    ) -> Option<(&'n [u8], bool, Access)> {
        if all.clone().any(|rules| rules.names.contains_key(name)) {
            return Self::access(all, name).map(|access| (name, false, access));
        }
        Self::longest_of_all(all, name).map(|(length, access)| (&name[..length], true, access))
    }

    /// Returns the rule that decides [`grant_all`](Self::grant_all). That is the rule which covers the prefix, unless it
    /// grants `wanted` and a rule below the prefix does not.
    pub(super) fn deciding_below<'a: 'n, 'n>(
        all: &(impl Iterator<Item = &'a Self> + Clone),
        prefix: &'n [u8],
        wanted: Access,
        default: Access,
    ) -> Option<(&'n [u8], bool, Access)> {
        let covering =
            Self::longest_of_all(all.clone(), prefix).map(|(length, access)| (&prefix[..length], true, access));
        if covering.map_or(default, |(.., access)| access) < wanted {
            return covering;
        }
        for rules in all.clone() {
            for (of_form, is_prefix) in [(&rules.prefixes, true), (&rules.names, false)] {
                for (name, _) in starting_with(of_form, prefix) {
                    let merged = all.clone().filter_map(|rules| rules.get(name, is_prefix)).reduce(stricter);
                    if let Some(access) = merged.filter(|access| *access < wanted) {
                        return Some((name, is_prefix, access));
                    }
                }
            }
        }
        covering
    }

    /// Returns whether the combined rules of several policies grant at least `wanted` for every name with this prefix.
    pub(super) fn grant_all<'a>(
        all: &(impl Iterator<Item = &'a Self> + Clone),
        prefix: &[u8],
        wanted: Access,
        default: Access,
    ) -> bool {
        let grants = |access: Option<Access>| access.unwrap_or(default) >= wanted;
        grants(Self::access_by_prefix(all.clone(), prefix))
            && all.clone().all(|rules| {
                starting_with(&rules.prefixes, prefix)
                    .all(|(name, _)| grants(Self::access_by_prefix(all.clone(), name)))
                    && starting_with(&rules.names, prefix).all(|(name, _)| grants(Self::access(all.clone(), name)))
            })
    }

    /// Returns the length and the access level of the longest prefix rule that matches `name`.
    fn longest_prefix(&self, name: &[u8]) -> Option<(usize, Access)> {
        // Every prefix of `name` sorts at or before `name`, and longer prefixes sort later, so search backwards.
        let mut upper = name;
        loop {
            let (prefix, access) =
                self.prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(upper))).next_back()?;
            let common = prefix.iter().zip(name).take_while(|(a, b)| a == b).count();
            if common == prefix.len() {
                return Some((common, *access));
            }
            // This rule's prefix diverges from `name`. Any matching rule must be a prefix of the part that the two have
            // in common.
            upper = &name[..common];
        }
    }

    /// Returns the access levels of all rules whose name or prefix starts with `prefix`.
    pub fn below<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = Access> + 'a {
        starting_with(&self.prefixes, prefix).chain(starting_with(&self.names, prefix)).map(|(_, access)| *access)
    }

    /// Returns the range of names that each rule matches, for the rules whose name or prefix starts with `prefix`.
    pub(super) fn ranges_below<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = KeyRange> {
        let prefixes = starting_with(&self.prefixes, prefix).map(|(prefix, _)| KeyRange::of_prefix(prefix));
        prefixes.chain(starting_with(&self.names, prefix).map(|(name, _)| KeyRange::of_key(name)))
    }

    /// Returns each rule as a tuple: its name or prefix, whether it is a prefix rule, and its access level.
    pub fn rules(&self) -> impl Iterator<Item = (&[u8], bool, Access)> {
        let prefixes = self.prefixes.iter().map(|(prefix, access)| (&prefix[..], true, *access));
        prefixes.chain(self.names.iter().map(|(name, access)| (&name[..], false, *access)))
    }

    /// Adds the rules of another policy. Two rules for the same name or prefix are combined with `stricter`.
    fn merge(&mut self, other: Self) {
        for (into, rules) in [(&mut self.prefixes, other.prefixes), (&mut self.names, other.names)] {
            for (name, access) in rules {
                into.entry(name).and_modify(|own| *own = stricter(*own, access)).or_insert(access);
            }
        }
    }

    /// Returns the number of rules.
    #[must_use]
    pub fn len(&self) -> usize {
        self.prefixes.len() + self.names.len()
    }

    /// Returns whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn starting_with<'a>(
    rules: &'a BTreeMap<Vec<u8>, Access>,
    prefix: &'a [u8],
) -> impl Iterator<Item = (&'a Vec<u8>, &'a Access)> {
    let from = rules.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
    from.take_while(move |(name, _)| name.starts_with(prefix))
}

/// All rules of a token or policy. The default policy applies where a rule is `None` or no rule matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Rules for keys.
    pub keys: Prefixes,
    /// Rules for services by name.
    pub services: Prefixes,
    /// Rules for agents by node name. They govern an agent's local endpoints.
    pub agents: Prefixes,
    /// Rules for nodes by name. They apply to the catalog and to the gossip pool.
    pub nodes: Prefixes,
    /// Rules for sessions by node name.
    pub sessions: Prefixes,
    /// Rules for user events by name.
    pub events: Prefixes,
    /// Rules for prepared queries by name.
    pub queries: Prefixes,
    /// The rules that control which named commands `lictor exec` may run. Access needs an explicit rule, even if the
    /// default policy is `allow`.
    pub commands: Prefixes,
    /// The rule for the gossip encryption keys.
    pub keyring: Option<Access>,
    /// The rule for the cluster's configuration.
    pub operator: Option<Access>,
    /// The rule for remote execution over HTTP, which Consul does not have. Read access allows listing jobs, and write
    /// access allows starting them.
    pub exec: Option<Access>,
    /// The rule for tokens, policies and roles. The default policy never grants access to them.
    pub acl: Option<Access>,
}

/// Returns whether `name` is a valid policy name of at most `longest` bytes. One slash may follow the first character.
pub(crate) fn is_policy_name(name: &str, longest: usize) -> bool {
    let (first, second) = name.split_once('/').unwrap_or((name, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    !first.is_empty() && name.len() <= longest && first.chars().chain(second.chars()).all(is_allowed)
}

/// Combines two rules for the same target. Returns `Deny` if either rule denies access, and otherwise the more
/// permissive rule.
pub(super) fn stricter(a: Access, b: Access) -> Access {
    if a == Access::Deny || b == Access::Deny { Access::Deny } else { a.max(b) }
}

impl Policy {
    /// Makes the rules for catalog names case-insensitive. Keys and event names remain case-sensitive.
    pub(crate) fn ignore_case(&mut self) {
        for rules in [&mut self.services, &mut self.agents, &mut self.nodes, &mut self.sessions, &mut self.queries] {
            let given = std::mem::take(rules);
            let small = |rules: BTreeMap<Vec<u8>, Access>| {
                let mut small = BTreeMap::new();
                for (name, access) in rules {
                    let name = without_case(&String::from_utf8_lossy(&name)).into_owned().into_bytes();
                    small.entry(name).and_modify(|own| *own = stricter(*own, access)).or_insert(access);
                }
                small
            };
            *rules = Prefixes { prefixes: small(given.prefixes), names: small(given.names) };
        }
    }

    /// Adds the rules of another policy, in the same way that Consul combines a token's policies.
    pub fn merge(&mut self, other: Self) {
        let Self { keys, services, agents, nodes, sessions, events, queries, commands, keyring, operator, exec, acl } =
            other;
        for (own, rules) in [
            (&mut self.keys, keys),
            (&mut self.services, services),
            (&mut self.agents, agents),
            (&mut self.nodes, nodes),
            (&mut self.sessions, sessions),
            (&mut self.events, events),
            (&mut self.queries, queries),
            (&mut self.commands, commands),
        ] {
            own.merge(rules);
        }
        for (own, rule) in
            [(&mut self.keyring, keyring), (&mut self.operator, operator), (&mut self.exec, exec), (&mut self.acl, acl)]
        {
            *own = match (*own, rule) {
                (Some(a), Some(b)) => Some(stricter(a, b)),
                (own, rule) => own.or(rule),
            };
        }
    }

    /// Returns a deny-only version of this policy. Write rules are dropped, and every other rule becomes a denial.
    ///
    /// It is always safe to merge the result into other policies. The merge never adds a permission to those policies.
    /// It also never grants more than merging the original policy would.
    pub(crate) fn restrictions(mut self) -> Self {
        let Self { keys, services, agents, nodes, sessions, events, queries, commands, keyring, operator, exec, acl } =
            &mut self;
        for Prefixes { prefixes, names } in [keys, services, agents, nodes, sessions, events, queries, commands] {
            for rules in [prefixes, names] {
                rules.retain(|_, access| std::mem::replace(access, Access::Deny) != Access::Write);
            }
        }
        for rule in [keyring, operator, exec, acl] {
            *rule = rule.filter(|access| *access != Access::Write).map(|_| Access::Deny);
        }
        self
    }

    /// Formats this policy as a rule text that [`parse`](Self::parse) can read back. `acl` and `command` rules are
    /// omitted, because the token syntax does not support them.
    #[must_use]
    pub fn to_rules(&self) -> String {
        // Even an empty `_prefix` rule makes the parser treat rules without `_prefix` as exact names.
        let mut text = String::from("key_prefix {}\n");
        text.extend(self.rules_by_name().iter().map(|(head, access)| format!("{head} {{ policy = \"{access}\" }}\n")));
        let general = self.general_rules().filter(|(kind, _)| !Syntax::TOKEN.lacks(kind));
        text.extend(general.map(|(kind, access)| format!("{kind} = \"{access}\"\n")));
        text
    }

    /// Returns the rules that match by name or prefix. Each rule comes with its block header in policy syntax, such as
    /// `key_prefix "a/"`.
    pub(super) fn rules_by_name(&self) -> Vec<(String, Access)> {
        let mut all = Vec::new();
        for (kind, rules) in [
            ("key", &self.keys),
            ("service", &self.services),
            ("agent", &self.agents),
            ("node", &self.nodes),
            ("session", &self.sessions),
            ("event", &self.events),
            ("query", &self.queries),
        ] {
            for (form, rules) in [("_prefix", &rules.prefixes), ("", &rules.names)] {
                let head = |name| format!("{kind}{form} {}", hcl::quote(&String::from_utf8_lossy(name)));
                all.extend(rules.iter().map(|(name, access)| (head(name), *access)));
            }
        }
        all
    }

    /// Returns the kind and access level of the policy's `keyring`, `operator`, `exec` and `acl` rules. These rules
    /// take no name or prefix.
    pub(super) fn general_rules(&self) -> impl Iterator<Item = (&'static str, Access)> {
        let all = [("keyring", self.keyring), ("operator", self.operator), ("exec", self.exec), ("acl", self.acl)];
        all.into_iter().filter_map(|(kind, rule)| Some((kind, rule?)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn several_policies_decide_as_if_merged(rules in prop::collection::vec((0..3usize, any::<bool>(), "[ab]{0,2}", 0..3usize), 0..8), name in "[ab]{0,2}") {
            let (mut all, mut merged) = (<[Prefixes; 3]>::default(), Prefixes::default());
            for (policy, is_single, name, access) in rules {
                let access = [Access::Deny, Access::Read, Access::Write][access];
                if is_single { all[policy].insert_name(name, access) } else { all[policy].insert(name, access) }
            }
            all.iter().for_each(|rules| merged.merge(rules.clone()));
            prop_assert_eq!(Prefixes::access(all.iter(), name.as_bytes()), merged.of(name.as_bytes()));
            let ends = ["", "a", "b", "aa", "ab", "ba", "bb"].into_iter();
            let mut below = ends.flat_map(|end| [format!("{name}{end}"), format!("{name}{end}x")]);
            let writes_each = below.all(|name| merged.of(name.as_bytes()) == Some(Access::Write));
            prop_assert_eq!(Prefixes::grant_all(&all.iter(), name.as_bytes(), Access::Write, Access::Deny), writes_each);
        }

        #[test]
        fn longest_prefix_decides(rules in prop::collection::btree_map("[ab/]{0,5}", 0u8..3, 0..8), name in "[ab/]{0,7}") {
            let access = |number: &u8| [Access::Deny, Access::Read, Access::Write][usize::from(*number)];
            let mut prefixes = Prefixes::default();
            rules.iter().for_each(|(prefix, number)| prefixes.insert(prefix.as_bytes(), access(number)));
            let longest = rules.iter().filter(|(prefix, _)| name.starts_with(prefix.as_str())).max_by_key(|(prefix, _)| prefix.len());
            prop_assert_eq!(prefixes.of(name.as_bytes()), longest.map(|(_, number)| access(number)));
            let below = rules.iter().filter(|(prefix, _)| prefix.starts_with(&name)).map(|(_, number)| access(number));
            prop_assert_eq!(prefixes.below(name.as_bytes()).collect::<Vec<_>>(), below.collect::<Vec<_>>());
        }
    }

    #[test]
    fn merged_policy_round_trips_through_rules() {
        let parsed = |rules: &str| Policy::parse(rules).unwrap();
        let mut all = parsed(
            "key_prefix \"a/\" { policy = \"read\" } key \"a/\\\"b\" { policy = \"write\" } operator = \"read\"",
        );
        all.merge(parsed(
            "key_prefix \"a/\" { policy = \"write\" } key_prefix \"s\" { policy = \"deny\" } keyring = \"read\"",
        ));
        all.merge(parsed("key_prefix \"s\" { policy = \"write\" } operator = \"deny\""));
        let access = |name: &str| all.keys.of(name.as_bytes());
        assert_eq!(
            (access("a/x"), access("s"), access("a/\"b")),
            (Some(Access::Write), Some(Access::Deny), Some(Access::Write))
        );
        assert_eq!((all.operator, all.keyring), (Some(Access::Deny), Some(Access::Read)));
        assert_eq!(parsed(&all.to_rules()), all);
        let mut single = Policy::default();
        single.services.insert_name("web", Access::Read);
        assert_eq!(parsed(&single.to_rules()), single, "one name is not taken for a prefix");
    }
}
