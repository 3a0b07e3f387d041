//! Detects unknown words in ACL rules.
//!
//! A rule such as `namespace "default" { key_prefix "secret/" { policy = "deny" } }` is meant to deny access, but
//! Lictor would ignore it. Such rules are therefore rejected when they are written. In rules that are already stored,
//! unknown words are ignored, so that servers of every build apply those rules identically.
//!
//! Published policies contain rules that Consul ignores, such as `coordinate "" { policy = "write" }`. A policy may keep
//! such a rule, unless the rule denies something or its name looks like a mistake.

use std::collections::BTreeSet;

use super::parse::{BadRules, PREFIX, Syntax, tree_of};
use super::policy::{Access, Policy};
use crate::rules::hcl::{self, Tree};
use crate::spelling::nearest;
use crate::text_file::str_without_boms;

/// The rule kinds that take a name, or a prefix if they end in `_prefix`.
const NAMED_KINDS: [&str; 8] = ["key", "service", "node", "agent", "session", "event", "query", "command"];

/// The rule kinds that take no name or prefix.
const UNNAMED_KINDS: [&str; 4] = ["acl", "exec", "keyring", "operator"];

/// The rule kinds that Lictor accepts but ignores. They govern Consul features that Lictor does not have, so there is
/// nothing to protect.
const IGNORED_KINDS: [&str; 4] = ["identity", "identity_prefix", "mesh", "peering"];

/// An unknown name in a rule text.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Unknown<'t> {
    name: &'t str,
    /// The kind of rule that contains the unknown name, such as `key`. `None` if the rule kind itself is the unknown
    /// name.
    kind: Option<String>,
    /// The position of this name among all names in the text, starting at 0.
    number: usize,
}

impl Policy {
    /// Checks that `rules` contains no unknown words, such as `namespace`. The error gives the first unknown word and
    /// its position.
    ///
    /// # Errors
    /// Fails if there is an unknown word, or if a comment [hides lines](hcl::check_line_ends). Syntax errors are not
    /// reported here, because [`parse`](Self::parse) reports them.
    pub fn check_words(rules: &str) -> Result<(), BadRules> {
        Self::check_words_as(rules, Syntax::TOKEN)
    }

    /// Checks that `rules` uses only the rule kinds and field names that exist in the given syntax version.
    /// A policy may also have the harmless rules that [`warning`](Self::warning) reports.
    ///
    /// # Errors
    /// Fails in the same cases as [`check_words`](Self::check_words).
    pub fn check_words_as(rules: &str, syntax: Syntax) -> Result<(), BadRules> {
        hcl::check_line_ends(str_without_boms(rules))
            .map_err(|error| BadRules(format!("Failed to parse ACL rules: {error}")))?;
        let Ok(tree) = tree_of(rules, syntax) else { return Ok(()) };
        let Some(Unknown { name, kind, number }) = first_unknown(&tree, syntax) else { return Ok(()) };
        let place = hcl::positions(str_without_boms(rules)).get(number).map(|place| format!("At {place}: "));
        // A policy gets the newer syntax version when it needs that version.
        let is_valid = |kind: &&str| syntax.is_of_policy() || !syntax.lacks(kind);
        let expected = |kinds: &[&str]| kinds.iter().copied().filter(is_valid).collect::<Vec<_>>().join(", ");
        let why = match (&*name.to_ascii_lowercase(), kind) {
            (_, Some(kind)) => format!("is not valid in a rule for {kind}, which only takes a policy"),
            ("acl", _) => {
                "is not allowed in a token's own rules: to manage tokens, use a management token, or put this rule in \
                 a policy"
                    .to_owned()
            }
            ("command" | "command_prefix", _) if !syntax.is_of_policy() => {
                "is not allowed in a token's own rules: put this rule in a policy".to_owned()
            }
            (name, _) if syntax.lacks(name) => "is not supported in the syntax version of these rules".to_owned(),
            ("namespace" | "namespace_prefix" | "partition" | "partition_prefix", _) => {
                "is not supported: Lictor has no namespaces or partitions, so remove it".to_owned()
            }
            _ => format!(
                "is not a known rule: expected {} (each also with _prefix), or {}",
                expected(&NAMED_KINDS),
                expected(&UNNAMED_KINDS)
            ),
        };
        Err(BadRules(format!("Failed to parse ACL rules: {}{name} {why}", place.unwrap_or_default())))
    }

    /// Returns a warning in printable ASCII if a policy has unknown rules that are accepted but have no effect.
    #[must_use]
    pub fn warning(rules: &str, syntax: Syntax) -> Option<String> {
        let Ok(Tree::Fields(rules)) = tree_of(rules, syntax) else { return None };
        let ignored = rules.iter().filter(|(name, rule)| is_harmless(&name.to_ascii_lowercase(), rule, syntax));
        // The warning must fit in a header.
        let names: BTreeSet<_> =
            ignored.map(|(name, _)| format!("{:.40}", name.escape_default().to_string())).collect();
        let names: Vec<_> = names.into_iter().take(10).collect();
        (!names.is_empty()).then(|| format!("the policy has unknown rules that grant nothing: {}", names.join(", ")))
    }
}

/// Returns whether the rules contain a word that [`Policy::check_words`] rejects.
pub(super) fn has_unknown(tree: &Tree, syntax: Syntax) -> bool {
    first_unknown(tree, syntax).is_some()
}

fn first_unknown(tree: &Tree, syntax: Syntax) -> Option<Unknown<'_>> {
    let Tree::Fields(rules) = tree else { return None };
    let mut number = 0;
    for (name, rule) in rules {
        let lower = name.to_ascii_lowercase();
        let kind = lower.strip_suffix(PREFIX).unwrap_or(&lower);
        if syntax.lacks(&lower) {
            return Some(Unknown { name, kind: None, number });
        }
        if Policy::default().prefixes(kind).is_some() {
            let mut within = number + 1;
            if let Some(unknown) = unknown_field(rule, kind, false, &mut within) {
                return Some(unknown);
            }
        } else if !UNNAMED_KINDS.contains(&&*lower)
            && !IGNORED_KINDS.contains(&&*lower)
            && !is_harmless(&lower, rule, syntax)
        {
            return Some(Unknown { name, kind: None, number });
        }
        number += 1 + names_in(rule);
    }
    None
}

/// Returns whether a rule is of an unknown kind that a policy may contain. `name` must be lowercase.
fn is_harmless(name: &str, rule: &Tree, syntax: Syntax) -> bool {
    let is_rule = match rule {
        Tree::Text(level) => Access::parse(level).is_some(),
        other => matches!(other, Tree::Fields(_) | Tree::List(_)),
    };
    syntax.is_of_policy() && is_rule && !IGNORED_KINDS.contains(&name) && !resembles_kind(name) && !denies(rule)
}

/// Returns whether `name` equals or resembles a word that affects access, as `keys`, `kv` and `node-prefix` do.
fn resembles_kind(name: &str) -> bool {
    let kinds = || NAMED_KINDS.into_iter().chain(UNNAMED_KINDS).chain(["kv", "queries", "namespace", "partition"]);
    let mut words = name.split(|c: char| !c.is_alphanumeric()).flat_map(|word| word.split("pref"));
    words.any(|word| nearest(word, kinds()).is_some())
}

/// Returns whether a value contains the access level `deny`, even if misspelled.
fn denies(tree: &Tree) -> bool {
    match tree {
        Tree::Text(text) => nearest(&text.to_ascii_lowercase(), ["deny", "denied"].into_iter()).is_some(),
        Tree::List(items) => items.iter().any(denies),
        Tree::Fields(fields) => fields.iter().any(|(_, value)| denies(value)),
        _ => false,
    }
}

/// Returns the first unknown field in rules of the given `kind`. Set `is_body` if `rules` is the body of a single rule,
/// such as the block in `key "a" { … }`.
fn unknown_field<'t>(rules: &'t Tree, kind: &str, is_body: bool, number: &mut usize) -> Option<Unknown<'t>> {
    match rules {
        Tree::List(items) => items.iter().find_map(|item| unknown_field(item, kind, is_body, number)),
        Tree::Fields(fields) => fields.iter().find_map(|(name, value)| {
            let own = *number;
            *number += 1;
            if !is_body {
                return unknown_field(value, kind, true, number);
            }
            *number += names_in(value);
            // `intentions` can safely be ignored, because Lictor has no service mesh.
            let is_known =
                name.eq_ignore_ascii_case("policy") || kind == "service" && name.eq_ignore_ascii_case("intentions");
            (!is_known).then(|| Unknown { name, kind: Some(kind.to_owned()), number: own })
        }),
        _ => None,
    }
}

/// Returns the number of field names in a value, at any depth.
fn names_in(tree: &Tree) -> usize {
    match tree {
        Tree::List(items) => items.iter().map(names_in).sum(),
        Tree::Fields(fields) => fields.iter().map(|(_, value)| 1 + names_in(value)).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_words_are_reported_with_their_position() {
        for (rules, expected) in [
            (
                "namespace \"default\" { key_prefix \"secret/\" { policy = \"deny\" } }",
                "At 1:1: namespace is not supported",
            ),
            (
                "key \"a\" \n{ policy = \"read\" }\n  acl = \"write\"",
                "At 3:3: acl is not allowed in a token's own rules",
            ),
            (
                "key \"namespace\" { policy = \"read\" } kye \"\" { policy = \"deny\" }",
                "At 1:37: kye is not a known rule: ",
            ),
            (
                "service \"a\" { policy = \"read\" sentinel = \"x\" }",
                "At 1:31: sentinel is not valid in a rule for service",
            ),
            (
                "key_prefix = [{ a = { policy = \"read\" } }, { b = [{ policy = \"deny\", note = 1 }] }]",
                "At 1:70: note is not valid",
            ),
            ("keyring_prefix = \"deny\"", "At 1:1: keyring_prefix is not a known rule"),
            (
                "{\"key\": {\"a\\/b\": {\"policy\": \"read\"}},\n \"partition\": {}}",
                "At 2:2: partition is not supported",
            ),
            ("\u{feff}acl = \"wrte\"", "At 1:1: acl is"),
            ("\u{feff}\u{feff}acl = \"wrte\"", "At 1:1: acl is"),
            ("{\"\\ud83d\\ude00\": {}}", "Failed to parse ACL rules: \u{1f600} is not a known rule"),
        ] {
            let BadRules(error) = Policy::check_words(rules).unwrap_err();
            assert!(error.contains(expected), "{rules}: {error}");
            assert!(Policy::parse(rules).is_ok(), "stored rules keep their meaning: {rules}");
        }
    }

    #[test]
    fn known_words_and_syntax_errors_pass_the_check() {
        for rules in [
            "",
            "Key \"\" { Policy = \"read\" } node_prefix \"\" { policy = \"deny\" } operator = \"read\" keyring = \"\" exec = \"write\"",
            "service \"web\" { policy = \"write\" intentions = \"read\" } mesh = \"write\" peering = \"read\"",
            "key { \"a\" {",
            "{",
        ] {
            assert_eq!(Policy::check_words(rules), Ok(()), "{rules}");
        }
    }

    #[test]
    fn policy_may_have_unknown_rules_that_neither_deny_nor_look_misspelled() {
        let rule = |name: &str, level: &str| format!("{name} \"\" {{ policy = \"{level}\" }}");
        let check = |rules: &str| Policy::check_words_as(rules, Syntax::POLICY);
        for name in ["coordinate", "Coordinate_prefix", "intention", "catalog", "check", "health"] {
            assert_eq!(check(&rule(name, "write")), Ok(()));
            assert!(Policy::warning(&rule(name, "write"), Syntax::POLICY).unwrap().ends_with(name));
            assert!(check(&rule(name, "Deny")).unwrap_err().0.contains("acl, exec"));
        }
        for name in ["kye", "keys", "kv_prefix", "key_prefx", "keyprefix", "node-prefix", "sevrice", "namespace"] {
            assert!(check(&(rule("coordinate", "read") + &rule(name, "read"))).unwrap_err().0.contains(name));
        }
        assert_eq!(
            Policy::warning(
                &(rule("key_prefix", "read") + &rule("identity_prefix", "deny") + r#"mesh = "read""#),
                Syntax::POLICY
            ),
            None
        );
    }

    #[test]
    fn comment_that_hides_rules_behind_a_carriage_return_is_rejected() {
        for rules in ["# a\roperator = \"deny\"\r", "\u{feff}\n// a\roperator = \"deny\"\n"] {
            assert!(Policy::check_words(rules).unwrap_err().0.contains("carriage return"), "{rules:?}");
        }
        assert_eq!(Policy::check_words("# a\r\nkey \"#\r\" {\rpolicy = \"deny\" } # b\r"), Ok(()));
    }
}
