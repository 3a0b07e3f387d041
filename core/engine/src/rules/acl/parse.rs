//! Parser of rules, which are written in HCL, or in JSON of the same structure.
//!
//! Either is parsed into a tree first, which reduces the many forms of a rule to few: see [`hcl`] for the
//! supported HCL.
//!
//! A rule such as `key "app/"` is for all names with this prefix. Later releases of Consul write that as
//! `key_prefix "app/"`, and mean one name by `key`. So rules are stored with their [`Syntax`].

use serde::{Deserialize, Serialize};

use super::policy::{Access, Policy, Prefixes};
use super::words::has_unknown;
use crate::rules::hcl::{self, Tree};

/// An error in rules: a sentence that names the position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadRules(pub String);

/// The maximum size of rules in bytes: each server parses them when it applies the log.
pub const MAX_RULES_BYTES: usize = 64 << 10;

/// The version of the language in which rules were written. What a text means in one of them never changes: a word that is to get a
/// meaning needs a new version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Syntax(pub u8);

impl Syntax {
    /// That of a token's own rules. `key` is for a prefix, unless any rule has `_prefix`. `acl` means nothing.
    pub const TOKEN: Self = Self(0);
    /// That of a token's own rules in Consul. `key` is for a prefix. Rules with `_prefix`, `acl` and `exec` mean nothing.
    pub const CONSUL_TOKEN: Self = Self(1);
    /// That of policies. `key` is for one name. Of several rules for the same, a denial counts, and else the widest.
    pub const POLICY: Self = Self(2);
    /// Like [`POLICY`](Self::POLICY), with three more rules of Consul's: the last of several `acl`, `exec`, `keyring` or
    /// `operator` rules applies, an access may have capital letters, and rules for one name are also merged within a block or list.
    /// It also has rules for named commands (`command`).
    pub const POLICY_LAST_WINS: Self = Self(3);

    /// Returns the version for the rules of a new policy. It is the older one unless that gives them another meaning, so that
    /// older agents can read them.
    #[must_use]
    pub fn for_policy(rules: &str) -> Self {
        if Self::POLICY_LAST_WINS.has_command_rules(rules) {
            return Self::POLICY_LAST_WINS;
        }
        let newer = Policy::parse_as(rules, Self::POLICY_LAST_WINS);
        let differs = newer.is_ok() && newer != Policy::parse_as(rules, Self::POLICY);
        if differs { Self::POLICY_LAST_WINS } else { Self::POLICY }
    }

    /// Returns whether a text in this version has rules for named commands, which need protocol 10.
    pub(crate) fn has_command_rules(self, rules: &str) -> bool {
        tree_of(rules, self)
            .is_ok_and(|tree| meaningful(tree, self).0.iter().any(|(name, _)| kind_of(name) == COMMAND.name))
    }

    /// Returns whether this is a version of the language of policies.
    #[must_use]
    pub const fn is_of_policy(self) -> bool {
        matches!(self, Self::POLICY | Self::POLICY_LAST_WINS)
    }

    /// Returns whether this version lacks a kind of rule, in small letters, that others have.
    pub(super) fn lacks(self, name: &str) -> bool {
        name == "acl" && !self.is_of_policy()
            || kind_of(name) == COMMAND.name && self != Self::POLICY_LAST_WINS
            || self == Self::CONSUL_TOKEN && (name == "exec" || name.ends_with(PREFIX))
    }
}

/// The end of a kind's name in the language of later releases, if the rule is for a prefix.
pub(super) const PREFIX: &str = "_prefix";

/// A kind of rules by prefix, with Consul's words for errors.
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
    /// Parses rules. A text that begins with `{` is JSON, any other HCL. Names are compared without regard to case. The
    /// last of several rules for one prefix applies.
    ///
    /// # Errors
    /// Fails if the rules are malformed, contain an unknown access, or are longer than [`MAX_RULES_BYTES`]. Rules for
    /// unknown things count as absent: [`check_words`](Self::check_words) refuses them before they are stored.
    pub fn parse(rules: &str) -> Result<Self, BadRules> {
        Self::parse_as(rules, Syntax::TOKEN)
    }

    /// Parses rules of any version.
    ///
    /// # Errors
    /// As [`parse`](Self::parse), and if the version is unknown.
    pub fn parse_as(rules: &str, syntax: Syntax) -> Result<Self, BadRules> {
        Self::of(tree_of(rules, syntax)?, syntax)
    }

    /// Parses rules that are stored. Also returns whether some of them count as absent.
    pub(crate) fn parse_stored(rules: &str, syntax: Syntax) -> Result<(Self, bool), BadRules> {
        let tree = tree_of(rules, syntax)?;
        let has_unknown = has_unknown(&tree, syntax);
        Ok((Self::of(tree, syntax)?, has_unknown))
    }

    /// Parses rules in the language that Consul has had since its release 1.4, where a rule without `_prefix` is always for
    /// one name.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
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

    /// Adds a rule. In the language of later releases, one without `_prefix` is for a single name.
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

    /// Returns the rules of a kind that has a rule for each prefix.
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

/// Returns the rules that mean something in this version, in their order, and whether those without `_prefix` are for single names.
pub(super) fn meaningful(tree: Tree, syntax: Syntax) -> (Vec<(String, Tree)>, bool) {
    let Tree::Fields(mut rules) = tree else { return (Vec::new(), false) };
    rules.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
    rules.retain(|(name, _)| !syntax.lacks(name));
    let is_prefixed =
        |name: &str| name.strip_suffix(PREFIX).is_some_and(|kind| Policy::default().prefixes(kind).is_some());
    let is_later = syntax.is_of_policy() || rules.iter().any(|(name, _)| is_prefixed(name));
    (rules, is_later)
}

/// Parses the structure of rules.
pub(super) fn tree_of(rules: &str, syntax: Syntax) -> Result<Tree, BadRules> {
    if rules.len() > MAX_RULES_BYTES {
        return Err(BadRules(format!("Failed to parse ACL rules: they exceed the {MAX_RULES_BYTES} byte limit")));
    }
    if syntax.0 > Syntax::POLICY_LAST_WINS.0 {
        return Err(BadRules(format!("Failed to parse ACL rules: unknown syntax version {}", syntax.0)));
    }
    // Some editors put a byte-order mark before a text.
    let rules = rules.trim_start_matches('\u{feff}');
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

/// Splits a block or a list of rules into single rules, so that two rules for one name are merged wherever they appear.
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

/// Converts the values in a rule to lowercase. Names and prefixes are keys, and do not change.
fn lowercase_texts(rule: &mut Tree) {
    match rule {
        Tree::Text(text) => text.make_ascii_lowercase(),
        Tree::List(items) => items.iter_mut().for_each(lowercase_texts),
        Tree::Fields(fields) => fields.iter_mut().for_each(|(_, value)| lowercase_texts(value)),
        _ => {}
    }
}

/// Adds rules by prefix, given one by one or in a list.
fn add_rules(kind: &Kind, into: &mut Prefixes, rules: Tree, is_single: bool) -> Result<(), BadRules> {
    match rules {
        Tree::List(items) => items.into_iter().try_for_each(|rules| add_rules(kind, into, rules, is_single)),
        Tree::Fields(fields) => {
            fields.into_iter().try_for_each(|(name, body)| add_rule(kind, into, (&name, is_single), body))
        }
        _ => Err(malformed(kind)),
    }
}

/// Adds a rule for a prefix, or for a single name.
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
            // A second prefix, or a policy that is no text.
            _ if name.eq_ignore_ascii_case("policy") => return Err(malformed(kind)),
            Tree::Fields(_) => return Err(malformed(kind)),
            _ => {}
        }
    }
    let Kind { name, go_type, go_field } = kind;
    let bad = || BadRules(format!("Invalid {name} policy: acl.{go_type}{{{go_field}:{prefix:?}, Policy:{access:?}}}"));
    // Only keys have a permission to list.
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

/// Sets a rule without a prefix. An empty text is no rule.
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
