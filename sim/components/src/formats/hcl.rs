//! Parses HCL and ACL rules at the boundaries of their grammars, which the random printer does not reach.

use lictor_core::acl::{Access, Policy, Syntax};
use lictor_core::hcl::{self, Tree};

use crate::harness::CheckOutcome;
use lictor_core::rng::Rng;

/// The marker of the position at which a parser must report an error.
const MARK: char = '§';

/// HCL texts, each with the equivalent JSON, and whether a token's rules accept the text. An empty JSON text means that
/// a configuration file rejects the text too.
const TEXTS: [(&str, &str, bool); 30] = [
    ("_a = 1", r#"{"_a":1}"#, true),
    ("é = 1", r#"{"é":1}"#, true),
    (r#""é" = 1"#, r#"{"é":1}"#, false),
    ("a.b = 1", r#"{"a.b":1}"#, false),
    ("a b.c {}", r#"{"a":{"b.c":{}}}"#, false),
    ("true = 1", r#"{"true":1}"#, true),
    (".a = 1", "", false),
    ("1a = 1", "", false),
    ("-a = 1", "", false),
    ("a+b = 1", "", false),
    ("a = 1 }", "", false),
    ("a = [1", "", false),
    ("a = [1,,2]", r#"{"a":[1,2]}"#, false),
    ("a = { b {} b {} }", r#"{"a":{"b":{},"b":{}}}"#, false),
    ("a = 1.E3", "", false),
    ("a = +1", "", false),
    ("a = 0X1f", r#"{"a":31}"#, false),
    ("a = [-1e30, 1e19, -2e3]", r#"{"a":[-1e30,10000000000000000000,-2000]}"#, true),
    ("a = <<E F\nE F\n", "", false),
    ("a = <<\n\n", "", false),
    ("a = <<E\nE", r#"{"a":""}"#, true),
    ("a=<<E\nb\nE\nc=1/**/d=2", r#"{"a":"b\n","c":1,"d":2}"#, true),
    (r#"a = "\400""#, "", false),
    (r#"a = "\ud800""#, "", false),
    (r#"a = "${" b = "}""#, r#"{"a":"${","b":"}"}"#, true),
    (r#"a = "${"}"#, "", false),
    (r#"a = "{" b = "}$" c = "${"d"}""#, r#"{"a":"{","b":"}$","c":"${\"d\"}"}"#, false),
    (r#"a = "${{{}}"b"}""#, r#"{"a":"${{{}}\"b\"}"}"#, false),
    (r#"a = "${${}"b"}""#, r#"{"a":"${${}\"b\"}"}"#, false),
    ("a = \"\\\n\"", "", false),
];

/// Rules with an unknown word, each with a part of the explanation. [`MARK`] precedes the word.
const UNKNOWN_WORDS: [(Syntax, &str, &str); 9] = [
    (Syntax::TOKEN, "§command a {}", "put this rule in a policy"),
    (Syntax::CONSUL_TOKEN, "§command_prefix a {}", "put this rule in a policy"),
    (Syntax::POLICY, "§command a {}", "syntax version"),
    (Syntax::CONSUL_TOKEN, "key a {} §exec = 1", "syntax version"),
    (Syntax::CONSUL_TOKEN, "§node_prefix a {}", "syntax version"),
    (Syntax::CONSUL_TOKEN, "§acl = 1", "management token"),
    (Syntax::POLICY, "mesh = [{ a { b = 1 } }] §other = 1", "not a known rule"),
    (Syntax::POLICY, "service a { intentions = [{ b = 1, c = 2 }] §other = 1 }", "rule for service"),
    (Syntax::POLICY, "acl = 1 node = [{ a { policy = 1 } }, { b { §other = 1 } }]", "rule for node"),
];

pub(super) fn check(_: &mut Rng) -> CheckOutcome {
    for (text, json, is_valid_in_rules) in TEXTS {
        let tree = serde_json::from_str::<Tree>(json).ok();
        let actual = (hcl::read_config(text).ok(), hcl::read(text).ok());
        let expected = (tree.clone(), tree.filter(|_| is_valid_in_rules));
        require!(actual == expected, "text/configuration-read", "{text:?} gives {actual:?}, expected {expected:?}");
    }
    for (syntax, marked, reason) in UNKNOWN_WORDS {
        let position = format!("At 1:{}:", marked.find(MARK).unwrap_or_default() + 1);
        let actual = Policy::check_words_as(&marked.replace(MARK, ""), syntax);
        let is_explained = actual.as_ref().is_err_and(|why| why.0.contains(&position) && why.0.contains(reason));
        require!(is_explained, "text/invalid-refused", "in {syntax:?}, {marked:?} gives {actual:?}");
    }
    // Each text has its access level in the syntax versions 0 to 3. Version 4 does not exist.
    let (deny, read) = (Some(Access::Deny), Some(Access::Read));
    for (text, expected) in [
        (r#"{"exec":"deny","exec":"read"}"#, [read, None, deny, read, None]),
        (r#"{"key":{"a":[{"policy":"deny"},{"policy":"read"}]}}"#, [read, read, read, deny, None]),
        (r#"{"key":{"a":{"policy":"deny"},"a":{"policy":"read"}}}"#, [read, read, read, deny, None]),
        (r#"{"key":[{"a":{"policy":"READ"}}]}"#, [None, None, None, read, None]),
        (r#"key "" { policy = "read" other = "deny" } other_prefix {}"#, [read, read, None, None, None]),
    ] {
        let level = |version| Policy::parse_as(text, Syntax(version)).ok().and_then(|it| it.exec.or(it.keys.of(b"a")));
        let actual = [0, 1, 2, 3, 4].map(level);
        require!(actual == expected, "text/rules-parsed", "{text} gives {actual:?}, expected {expected:?}");
    }
    for (text, expected) in [("command {}", Syntax::POLICY_LAST_WINS), (r#"exec = "Maybe""#, Syntax::POLICY)] {
        require!(Syntax::for_policy(text) == expected, "text/rules-parsed", "{text} is not stored as {expected:?}");
    }
    Ok(())
}
