//! The selector of a binding rule: a filter expression over the mapped claims of a JWT.

use super::fields::{Field, Kind};
use super::value::Value;
use super::{Expression, Test, parse};
use crate::rules::jwt::Identity;

const CLAIMS: &[Field] = &[("value", Kind::Map), ("list", Kind::Lists)];

/// A compiled selector.
#[derive(Debug)]
pub(crate) struct Selector(Expression);

impl Selector {
    /// Compiles a selector. An empty selector matches every identity.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() { Ok(Expression::All(Vec::new())) } else { parse(CLAIMS, text) }.map(Self)
    }

    /// Returns whether the selector matches the identity. Unlike in an ordinary filter expression, a test of a missing
    /// claim is neither true nor false. Otherwise `value.team != "guests"` would grant access to a JWT without a `team`
    /// claim.
    pub(crate) fn matches(&self, identity: &Identity) -> bool {
        evaluate(&self.0, identity) == Some(true)
    }
}

/// Evaluates an expression in three-valued logic. Returns `None` if the result depends on an absent claim.
fn evaluate(expression: &Expression, identity: &Identity) -> Option<bool> {
    let until = |all: &[Expression], decisive: bool| {
        let mut result = Some(!decisive);
        for one in all {
            match evaluate(one, identity) {
                Some(value) if value == decisive => return Some(decisive),
                Some(_) => {}
                None => result = None,
            }
        }
        result
    };
    match expression {
        Expression::Any(all) => until(all, true),
        Expression::All(all) => until(all, false),
        Expression::Not(one) => evaluate(one, identity).map(|result| !result),
        Expression::Test(test) => Some(is_true(test, identity)? != test.negated),
    }
}

fn is_true(test: &Test, Identity { values, lists, .. }: &Identity) -> Option<bool> {
    Some(match (test.path.first()?.as_str(), test.path.get(1)) {
        ("value", None) => test.is_true_of(Value::Map(values)),
        ("value", Some(name)) => test.is_true_of(Value::Text(values.get(name)?)),
        (_, None) => test.is_true_of(Value::List(&lists.keys().cloned().collect::<Vec<_>>())),
        (_, Some(name)) => test.is_true_of(Value::List(lists.get(name)?)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_claim_never_matches() {
        let mut identity = Identity::default();
        identity.values.insert("task".to_owned(), "web".to_owned());
        identity.lists.insert("groups".to_owned(), vec!["ops".to_owned()]);
        for (text, expected) in [
            ("", true),
            (r#""task" in value and "service" not in value"#, true),
            (r#"value.task matches "^w" and "ops" in list.groups and "groups" in list"#, true),
            (r#"value.task == "web" or value.team == "a""#, true),
            (r#"value.team == "a" or value.task == "web""#, true),
            (r#"not (value.team == "a" and value.task == "db")"#, true),
            (r#"not (value.team == "a" or value.task == "db")"#, false),
            (r#""op" in list.groups or list.groups is empty"#, false),
            (r#"value.team != "guests""#, false),
            (r#"not value.team == "guests""#, false),
            (r#""guests" not in list.teams"#, false),
        ] {
            assert_eq!(Selector::parse(text).unwrap().matches(&identity), expected, "{text}");
        }
        for text in ["task == web", "list.groups == ops", "value.task ==", "value.a.b == c"] {
            assert!(Selector::parse(text).is_err(), "{text}");
        }
    }
}
