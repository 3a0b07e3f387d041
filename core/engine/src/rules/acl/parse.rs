//! The parser of ACL rules, which are written in HCL or in JSON with the same structure.
//!
//! Both formats are first parsed into a tree, which normalizes the many ways to write a rule. See [`hcl`] for the
//! supported subset of HCL.
//!
//! In Consul 0.7, a rule such as `key "app/"` applies to all names with that prefix. Later releases write this as
//! `key_prefix "app/"`, and use `key` for an exact name. Rules are therefore stored together with their [`Syntax`].

use serde::{Deserialize, Serialize};

use super::policy::{Access, Policy, Prefixes};
use super::words::has_unknown;
use crate::rules::hcl::{self, Tree};
use crate::text_file::str_without_boms;

/// The error for invalid rules. The message includes the position of a syntax error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadRules(pub String);

/// The maximum size of a rule text in bytes. It is limited because every server parses the rules when it applies the
/// log.
pub const MAX_RULES_BYTES: usize = 64 << 10;

/// The version of the rule language. The meaning of a rule text never changes within a version. To give a word a new
/// meaning, add a new version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Syntax(pub u8);

impl Syntax {
    /// The syntax of rules that are embedded in a token. `key` rules normally match by prefix. If the token has any
    /// `_prefix` rule, its `key` rules match exact names instead. `acl` rules are ignored.
    pub const TOKEN: Self = Self(0);
    /// Consul's syntax for rules that are embedded in a token. `key` matches a prefix. `_prefix`, `acl` and `exec`
    /// rules are ignored.
    pub const CONSUL_TOKEN: Self = Self(1);
    /// The syntax of policies. `key` matches an exact name. If several rules have the same target, a `deny` rule wins.
    /// Without a `deny` rule, the most permissive rule wins.
    pub const POLICY: Self = Self(2);
    /// Like [`POLICY`](Self::POLICY), but with `command` rules for named commands and three more of Consul's behaviors:
    ///
    /// - The last of several `acl`, `exec`, `keyring` or `operator` rules wins.
    /// - Access levels are case-insensitive.
    /// - Rules for the same name are also merged within a block or list.
    pub const POLICY_LAST_WINS: Self = Self(3);

    /// Returns the syntax version for a new policy's rules. Prefers the older version, as in stored policies.
    /// Uses the newer version only if the older one would change the meaning of the rules.
    #[must_use]
    pub fn for_policy(rules: &str) -> Self {
        if Self::POLICY_LAST_WINS.has_command_rules(rules) {
            return Self::POLICY_LAST_WINS;
        }
        let newer = Policy::parse_as(rules, Self::POLICY_LAST_WINS);
        let differs = newer.is_ok() && newer != Policy::parse_as(rules, Self::POLICY);
        if differs { Self::POLICY_LAST_WINS } else { Self::POLICY }
    }

    /// Returns whether `rules` contains `command` rules when parsed in this syntax version.
    fn has_command_rules(self, rules: &str) -> bool {
        tree_of(rules, self)
            .is_ok_and(|tree| meaningful(tree, self).0.iter().any(|(name, _)| kind_of(name) == COMMAND.name))
    }

    /// Returns whether this version of the rule syntax is used for ACL policies.
    #[must_use]
    pub const fn is_of_policy(self) -> bool {
        matches!(self, Self::POLICY | Self::POLICY_LAST_WINS)
    }

    /// Returns whether this syntax version ignores rules of the kind `name`, although other versions support them.
    /// `name` must be lowercase.
    pub(super) fn lacks(self, name: &str) -> bool {
        name == "acl" && !self.is_of_policy()
            || kind_of(name) == COMMAND.name && self != Self::POLICY_LAST_WINS
            || self == Self::CONSUL_TOKEN && (name == "exec" || name.ends_with(PREFIX))
    }
}

/// The suffix that marks a rule as a prefix rule in the syntax of Consul 1.4 and later.
pub(super) const PREFIX: &str = "_prefix";

/// A kind of rule that matches by name or prefix. The struct also holds the kind's Go identifiers, because Consul's
/// error messages contain them.
pub(super) struct Kind {
    name: &'static str,
    go_type: &'static str,
    go_field: &'static str,
}

const KEY: Kind = Kind { name: "key", go_type: "KeyPolicy", go_field: "Prefix" };
const AGENT: Kind = Kind { name: "agent", go_type: "AgentPolicy", go_field: "Node" };
const NODE: Kind = Kind { name: "node", go_type: "NodePolicy", go_field: "Name" };
const SESSION: Kind = Kind { name: "session", go_type: "SessionPolicy", go_field: "Node" };
const SERVICE: Kind = Kind { name: "service", go_type: "ServicePolicy", go_field: "Name" };
const EVENT: Kind = Kind { name: "event", go_type: "EventPolicy", go_field: "Event" };
const COMMAND: Kind = Kind { name: "command", go_type: "CommandPolicy", go_field: "Name" };
const QUERY: Kind = Kind { name: "query", go_type: "PreparedQueryPolicy", go_field: "Prefix" };

impl Policy {
    /// Parses rules in the token syntax. A text that starts with `{` is JSON, and any other text is HCL. Keywords are
    /// case-insensitive. If several rules have the same prefix, the last one wins.
    ///
    /// # Errors
    /// Fails if the rules are malformed, contain an unknown access level, or are longer than [`MAX_RULES_BYTES`]. Rules
    /// of an unknown kind are ignored here. [`check_words`](Self::check_words) rejects them before they are stored.
    pub fn parse(rules: &str) -> Result<Self, BadRules> {
        Self::parse_as(rules, Syntax::TOKEN)
    }

    /// Parses rules in the given syntax version.
    ///
    /// # Errors
    /// Fails in the same cases as [`parse`](Self::parse), and if the version is unknown.
    pub fn parse_as(rules: &str, syntax: Syntax) -> Result<Self, BadRules> {
        Self::of(tree_of(rules, syntax)?, syntax)
    }

    /// Parses stored rules, ignoring unknown words. Also returns whether there were any unknown words.
    pub(crate) fn parse_stored(rules: &str, syntax: Syntax) -> Result<(Self, bool), BadRules> {
        let tree = tree_of(rules, syntax)?;
        let has_unknown = has_unknown(&tree, syntax);
        Ok((Self::of(tree, syntax)?, has_unknown))
    }

    /// Parses rules in the syntax of Consul 1.4 and later, in which a rule without `_prefix` matches an exact name.
    ///
    /// # Errors
    /// Fails in the same cases as [`parse`](Self::parse).
    pub fn parse_later(rules: &str) -> Result<Self, BadRules> {
        Self::parse_as(rules, Syntax::POLICY)
    }

    fn of(tree: Tree, syntax: Syntax) -> Result<Self, BadRules> {
        let mut policy = Self::default();
        let (rules, is_later) = meaningful(tree, syntax);
        for (name, mut rule) in rules {
            if syntax == Syntax::POLICY_LAST_WINS {
                lowercase_texts(&mut rule);
            }
            let replaces = syntax == Syntax::POLICY_LAST_WINS && matches!(rule, Tree::Text(_));
            if syntax.is_of_policy() && !replaces {
                let is_grouped = syntax == Syntax::POLICY_LAST_WINS && policy.prefixes(kind_of(&name)).is_some();
                for rule in if is_grouped { ungroup(rule) } else { vec![rule] } {
                    let mut one = Self::default();
                    one.add(&name, rule, is_later)?;
                    policy.merge(one);
                }
            } else {
                policy.add(&name, rule, is_later)?;
            }
        }
        policy.ignore_case();
        Ok(policy)
    }

    /// Adds a rule. `is_later` selects the syntax of Consul 1.4 and later, in which a rule matches an exact name unless
    /// its kind ends in `_prefix`.
    pub(super) fn add(&mut self, name: &str, rule: Tree, is_later: bool) -> Result<(), BadRules> {
        let (kind, is_single) = name.strip_suffix(PREFIX).map_or((name, is_later), |kind| (kind, false));
        if let Some((kind, into)) = self.prefixes(kind) {
            return add_rules(kind, into, rule, is_single);
        }
        match name {
            "keyring" => set_rule("keyring", &mut self.keyring, rule),
            "operator" => set_rule("operator", &mut self.operator, rule),
            "acl" => set_rule("acl", &mut self.acl, rule),
            "exec" => set_rule("exec", &mut self.exec, rule),
            _ => Ok(()),
        }
    }

    /// Returns the rule table for `kind`, or `None` if that kind of rule does not match by name.
    pub(super) fn prefixes(&mut self, kind: &str) -> Option<(&'static Kind, &mut Prefixes)> {
        Some(match kind {
            "key" => (&KEY, &mut self.keys),
            "agent" => (&AGENT, &mut self.agents),
            "node" => (&NODE, &mut self.nodes),
            "session" => (&SESSION, &mut self.sessions),
            "service" => (&SERVICE, &mut self.services),
            "event" => (&EVENT, &mut self.events),
            "query" => (&QUERY, &mut self.queries),
            "command" => (&COMMAND, &mut self.commands),
            _ => return None,
        })
    }
}

/// Drops the rules that `syntax` ignores, and returns the rest in their original order. The returned flag is true if
/// rules without the `_prefix` suffix match only exact names.
pub(super) fn meaningful(tree: Tree, syntax: Syntax) -> (Vec<(String, Tree)>, bool) {
    let Tree::Fields(mut rules) = tree else { return (Vec::new(), false) };
    rules.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
    rules.retain(|(name, _)| !syntax.lacks(name));
    let is_prefixed =
        |name: &str| name.strip_suffix(PREFIX).is_some_and(|kind| Policy::default().prefixes(kind).is_some());
    let is_later = syntax.is_of_policy() || rules.iter().any(|(name, _)| is_prefixed(name));
    (rules, is_later)
}

/// Parses a rule text into a syntax tree.
pub(super) fn tree_of(rules: &str, syntax: Syntax) -> Result<Tree, BadRules> {
    if rules.len() > MAX_RULES_BYTES {
        return Err(BadRules(format!("Failed to parse ACL rules: they exceed the {MAX_RULES_BYTES} byte limit")));
    }
    if syntax.0 > Syntax::POLICY_LAST_WINS.0 {
        return Err(BadRules(format!("Failed to parse ACL rules: unknown syntax version {}", syntax.0)));
    }
    let rules = str_without_boms(rules);
    let tree = if rules.trim_start().starts_with('{') {
        serde_json::from_str(rules).map_err(|error| error.to_string())
    } else if syntax == Syntax::TOKEN {
        hcl::read(rules).map_err(|error| error.to_string())
    } else {
        hcl::read_policy(rules).map_err(|error| error.to_string())
    };
    tree.map_err(|error| BadRules(format!("Failed to parse ACL rules: {error}")))
}

fn kind_of(name: &str) -> &str {
    name.strip_suffix(PREFIX).unwrap_or(name)
}

/// Flattens a block or list of ACL rules into individual rules. The parser can then merge rules for the same name,
/// regardless of how they were grouped.
fn ungroup(rules: Tree) -> Vec<Tree> {
    match rules {
        Tree::List(items) => items.into_iter().flat_map(ungroup).collect(),
        Tree::Fields(fields) => fields
            .into_iter()
            .flat_map(|(name, body)| match body {
                Tree::List(bodies) => {
                    ungroup(Tree::Fields(bodies.into_iter().map(|body| (name.clone(), body)).collect()))
                }
                body => vec![Tree::Fields(vec![(name, body)])],
            })
            .collect(),
        other => vec![other],
    }
}

/// Converts the values in a rule to lowercase. Names and prefixes are keys in the tree and stay unchanged.
fn lowercase_texts(rule: &mut Tree) {
    match rule {
        Tree::Text(text) => text.make_ascii_lowercase(),
        Tree::List(items) => items.iter_mut().for_each(lowercase_texts),
        Tree::Fields(fields) => fields.iter_mut().for_each(|(_, value)| lowercase_texts(value)),
        _ => {}
    }
}

/// Adds the name or prefix rules from a block or a list of blocks.
fn add_rules(kind: &Kind, into: &mut Prefixes, rules: Tree, is_single: bool) -> Result<(), BadRules> {
    match rules {
        Tree::List(items) => items.into_iter().try_for_each(|rules| add_rules(kind, into, rules, is_single)),
        Tree::Fields(fields) => {
            fields.into_iter().try_for_each(|(name, body)| add_rule(kind, into, (&name, is_single), body))
        }
        _ => Err(malformed(kind)),
    }
}

/// Adds a rule for a prefix or for an exact name.
fn add_rule(kind: &Kind, into: &mut Prefixes, (prefix, is_single): (&str, bool), body: Tree) -> Result<(), BadRules> {
    let fields = match body {
        Tree::List(items) => {
            return items.into_iter().try_for_each(|body| add_rule(kind, into, (prefix, is_single), body));
        }
        Tree::Fields(fields) => fields,
        _ => return Err(malformed(kind)),
    };
    let mut access = String::new();
    for (name, value) in fields {
        match value {
            Tree::Text(text) if name.eq_ignore_ascii_case("policy") => access = text,
            // Reject a `policy` value that is not a string, and reject a second, nested prefix.
            _ if name.eq_ignore_ascii_case("policy") => return Err(malformed(kind)),
            Tree::Fields(_) => return Err(malformed(kind)),
            _ => {}
        }
    }
    let Kind { name, go_type, go_field } = kind;
    let bad = || BadRules(format!("Invalid {name} policy: acl.{go_type}{{{go_field}:{prefix:?}, Policy:{access:?}}}"));
    // Only key rules support the `list` access level.
    let access =
        Access::parse(&access).filter(|access| *access != Access::List || *name == KEY.name).ok_or_else(bad)?;
    if is_single {
        into.insert_name(prefix, access);
    } else {
        into.insert(prefix, access);
    }
    Ok(())
}

fn malformed(kind: &Kind) -> BadRules {
    let Kind { name, .. } = kind;
    BadRules(format!(
        "Failed to parse ACL rules: {name} needs one prefix and a policy, as in {name} \"\" {{ policy = \"read\" }}"
    ))
}

/// Sets a rule that has no name or prefix, such as `operator`. An empty string clears the rule.
fn set_rule(name: &str, into: &mut Option<Access>, rule: Tree) -> Result<(), BadRules> {
    match rule {
        Tree::Text(text) if text.is_empty() => *into = None,
        Tree::Text(text) => {
            let access = Access::parse(&text).filter(|access| *access != Access::List);
            *into = Some(access.ok_or_else(|| BadRules(format!("Invalid {name} policy: {text:?}")))?);
        }
        _ => {
            return Err(BadRules(format!("Failed to parse ACL rules: {name} needs a string, as in {name} = \"read\"")));
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "parse_tests.rs"]
mod tests;
