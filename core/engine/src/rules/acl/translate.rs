//! Translates the rules embedded in a legacy token into policy syntax.

use std::collections::BTreeSet;

use super::parse::{BadRules, Syntax, meaningful, tree_of};
use super::policy::Policy;

/// Translates a legacy token's `rules` into policy syntax. The result grants the same permissions and keeps the order
/// of the rules.
///
/// Comments are dropped. Rules that are ignored or overridden in the token are dropped too, because they could take
/// effect under policy syntax.
///
/// # Errors
/// Fails if the rules are malformed.
pub fn translate(rules: &str, syntax: Syntax) -> Result<String, BadRules> {
    let (rules, is_later) = meaningful(tree_of(rules, syntax)?, syntax);
    let (mut seen, mut blocks) = (BTreeSet::new(), Vec::new());
    for (name, rule) in rules.into_iter().rev() {
        let mut one = Policy::default();
        one.add(&name, rule, is_later)?;
        for (head, access) in one.rules_by_name().into_iter().rev().filter(|(head, _)| seen.insert(head.clone())) {
            blocks.push(format!("{head} {{\n  policy = \"{access}\"\n}}"));
        }
        if seen.insert(name) {
            blocks.extend(one.general_rules().map(|(kind, access)| format!("{kind} = \"{access}\"")));
        }
    }
    blocks.reverse();
    Ok(blocks.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translation_grants_the_same_permissions() {
        for rules in [
            r#"key "a" { policy = "deny" } key "a" { policy = "read" } acl = "write" exec = "read""#,
            r#"key_prefix "a" { policy = "write" } Node "N" { policy = "read" } operator = "write" operator = """#,
            r#"{"service": {"": {"policy": "read"}, "a\"b": {"policy": "deny"}}, "keyring": "read"}"#,
        ] {
            for syntax in [Syntax::TOKEN, Syntax::CONSUL_TOKEN] {
                let translated = translate(rules, syntax).and_then(|rules| Policy::parse_later(&rules));
                assert_eq!(translated, Policy::parse_as(rules, syntax), "{rules}");
            }
        }
    }

    #[test]
    fn rules_keep_their_order() {
        let translated = translate(r#"operator = "read" key "" { policy = "read" }"#, Syntax::TOKEN);
        assert_eq!(translated.unwrap(), "operator = \"read\"\n\nkey_prefix \"\" {\n  policy = \"read\"\n}");
    }
}
