//! Tests of the ACL rule parser with all forms of rules.

use std::fmt::Write;

use proptest::collection::btree_map;
use proptest::prelude::*;

use super::*;

fn keys(rules: &str) -> Vec<(&'static str, Option<Access>)> {
    let policy = Policy::parse(rules).unwrap_or_else(|bad| panic!("{rules}: {bad}"));
    ["a", "b", "c"].map(|name| (name, policy.keys.of(name.as_bytes()))).to_vec()
}

fn wrong(rules: &str) -> String {
    Policy::parse(rules).expect_err(rules).0
}

#[test]
fn equivalent_rules_parse_alike() {
    let all = [
        "key \"a\" {\n  policy = \"read\"\n}\nkey \"b\" {\n  policy = \"write\"\n}\n",
        "key \"a\" { policy = \"read\" }\r\nkey \"b\" { policy = \"write\" }",
        "key \"a\" { policy = \"read\" } key \"b\" { policy = \"write\" }",
        "\"key\" \"a\" { \"policy\" = \"read\" }, key b { policy = \"write\" }",
        "key \"a\" { comment = \"x\" policy = \"read\" } key \"b\" { policy = \"write\", since = 3 }",
        "# one\nkey /* two { */ \"a\" { // three }\n policy = \"read\" # four }\n } Key \"b\" { Policy = \"write\" }",
        "key \"b\" { policy = \"deny\" } key \"a\" { policy = \"read\" } key \"b\" { policy = \"write\" }",
        "key = { \"a\" = { policy = \"read\" } \"b\" = { policy = \"write\" } }",
        "key = { \"a\" = { policy = \"read\" }, b: { policy = \"write\" }, }",
        "key = { \"a\" { policy = \"read\" } \"b\" { policy = \"write\" } }",
        "key = [{ a = { policy = \"read\" } }, { b = [{ policy = \"write\" }] }]",
        r#"{"key": {"a": {"policy": "read"}, "b": {"policy": "write"}}}"#,
        r#" {"key": [{"a": {"policy": "read"}}, {"b": [{"policy": "write"}]}], "unknown": [1, null, true]}"#,
    ];
    for rules in all {
        assert_eq!(keys(rules), [("a", Some(Access::Read)), ("b", Some(Access::Write)), ("c", None)], "{rules}");
    }
}

#[test]
fn rules_of_all_kinds_parse() {
    let policy = Policy::parse(
        "key \"\" { policy = \"read\" } service \"s\" { policy = \"write\" } event \"e\" { policy = \"deny\" }
         query \"q\" { policy = \"read\" } keyring = \"write\" operator = \"read\" exec = \"deny\"",
    )
    .unwrap();
    let mut expected = Policy {
        keyring: Some(Access::Write),
        operator: Some(Access::Read),
        exec: Some(Access::Deny),
        ..Policy::default()
    };
    expected.keys.insert("", Access::Read);
    expected.services.insert("s", Access::Write);
    expected.events.insert("e", Access::Deny);
    expected.queries.insert("q", Access::Read);
    assert_eq!(policy, expected);
}

#[test]
fn unknown_and_empty_rules_are_ignored() {
    let nothing = [
        "",
        " \n",
        "# only a comment",
        "/* only a comment */",
        "unknown \"x\" { policy = \"bogus\" }",
        "unknown \"x\" \"y\" { z { policy = \"bogus\" } }",
        "unknown = [1, 2, { a = -3.5e7 }]",
        "keyring = \"\" operator = \"\" exec = \"\"",
        "{}",
        r#"{"unknown": {"a": 1}}"#,
    ];
    for rules in nothing {
        assert_eq!(Policy::parse(rules), Ok(Policy::default()), "{rules}");
    }
}

#[test]
fn strings_keep_their_characters() {
    for (text, prefix) in
        [(r"a\tb\\\u00e9", "a\tb\\é"), ("${a}%{b}$${c}", "${a}%{b}$${c}"), ("# /* { //", "# /* { //"), ("ü", "ü")]
    {
        let policy = Policy::parse(&format!("key \"{text}\" {{ policy = \"read\" }}")).unwrap();
        let mut expected = Policy::default();
        expected.keys.insert(prefix, Access::Read);
        assert_eq!(policy, expected, "{text}");
    }
}

#[test]
fn unknown_access_fails_with_consuls_message() {
    let key = "Invalid key policy: acl.KeyPolicy{Prefix:\"\", Policy:\"bogus\"}";
    assert_eq!(wrong("key \"\" { policy = \"bogus\" }"), key);
    assert_eq!(wrong(r#"{"key": {"": {"policy": "bogus"}}}"#), key);
    assert_eq!(
        wrong("service \"a\" { policy = \"Read\" }"),
        "Invalid service policy: acl.ServicePolicy{Name:\"a\", Policy:\"Read\"}"
    );
    assert_eq!(wrong("event \"a\" {}"), "Invalid event policy: acl.EventPolicy{Event:\"a\", Policy:\"\"}");
    assert_eq!(wrong("query \"a\" { }"), "Invalid query policy: acl.PreparedQueryPolicy{Prefix:\"a\", Policy:\"\"}");
    assert_eq!(wrong("keyring = \"x\""), "Invalid keyring policy: \"x\"");
    assert_eq!(wrong("exec = \"x\""), "Invalid exec policy: \"x\"");
}

#[test]
fn syntax_errors_name_their_position() {
    for (rules, place) in [
        ("nonsense {{", "At 1:11: "),
        ("key \"a\" {\n  policy = \"read\"\n", "At 2:12: "),
        ("key \"a\" { policy = }", "At 1:"),
        ("key \"a\" { policy = \"read\" }\n key \"b\" { policy \"read\" }", "At 2:"),
        ("}", "At 1:"),
        ("key \"a\" { policy = \"read }", "At 1:20: unterminated string"),
        ("\n  /* key", "At 2:3: unterminated comment"),
        ("a = 1 + f(2)", "At 1:10: illegal character '('"),
        ("a = <<EOF\nx\n", "At 1:5: unterminated heredoc"),
        ("key \"a\" { policy = \"\\q\" }", "At 1:"),
    ] {
        let text = wrong(rules);
        assert!(text.starts_with(&format!("Failed to parse ACL rules: {place}")), "{rules}: {text}");
        assert!(!text.contains('\n'), "{text}");
    }
    for rules in ["{{", "{\"key\": }", "{} x"] {
        assert!(wrong(rules).starts_with("Failed to parse ACL rules: "), "{rules}");
    }
}

#[test]
fn malformed_rules_are_rejected() {
    let malformed = [
        "key = \"read\"",
        "key { policy = \"read\" }",
        "key \"a\" \"b\" { policy = \"read\" }",
        "key \"a\" { policy = 3 }",
        "keyring { policy = \"read\" }",
        "operator = true",
        r#"{"key": "read"}"#,
        r#"{"exec": {"": "read"}}"#,
    ];
    for rules in malformed {
        assert!(wrong(rules).starts_with("Failed to parse ACL rules: "), "{rules}");
    }
}

/// Runs a test on a stack so small that a few hundred levels of recursion would overflow it.
fn on_a_small_stack(test: impl FnOnce() + Send) {
    std::thread::scope(|threads| {
        let thread = std::thread::Builder::new().stack_size(192 << 10);
        thread.spawn_scoped(threads, test).expect("a thread").join().expect("the test passes on a small stack");
    });
}

#[test]
fn nesting_is_limited_to_sixteen_levels() {
    let nested: [fn(usize) -> String; 10] = [
        |n| "a ".repeat(n) + "{}",
        |n| "\"a\" ".repeat(n) + "{}",
        |n| "a { ".repeat(n) + &"}".repeat(n),
        |n| format!("a = {}1{}", "{ a = ".repeat(n), "}".repeat(n)),
        |n| format!("a = {}1{}", "{ a: ".repeat(n), "}".repeat(n)),
        |n| format!("a = {{ {}{}", "a { ".repeat(n - 1), "}".repeat(n)),
        |n| format!("a = {}{}", "[".repeat(n), "]".repeat(n)),
        |n| format!("a = {}2{}", "[1, ".repeat(n), "]".repeat(n)),
        |n| format!("{}1{}", "{\"a\":".repeat(n), "}".repeat(n)),
        |n| format!("{{\"a\":{}{}}}", "[".repeat(n - 1), "]".repeat(n - 1)),
    ];
    on_a_small_stack(move || {
        for written in nested {
            assert_eq!(Policy::parse(&written(16)), Ok(Policy::default()), "{}", written(16));
            for levels in [17, 64, 129, 9_000] {
                let error = wrong(&written(levels));
                assert!(error.contains("nested too deeply"), "{}: {error}", written(17));
            }
        }
        assert!(wrong(&nested[0](31_360)).contains("At 1:35: nested too deeply"));
    });
}

#[test]
fn depth_and_length_are_bounded() {
    for (open, close) in [("a {", "}"), ("a = {", "}"), ("a = [", "]"), ("[", "]"), ("{\"a\":", "}"), ("\"${", "}\"")] {
        for count in [17, 500, 5_000] {
            let deep = open.repeat(count);
            assert!(Policy::parse(&deep).is_err());
            assert!(Policy::parse(&format!("{deep}{}", close.repeat(count))).is_err(), "{open} {count}");
        }
    }
    assert!(wrong(&" ".repeat(MAX_RULES_BYTES + 1)).contains("65536 byte limit"));
    let rule = |number: usize| format!("key \"{number:06}\" {{ policy = \"read\" }}\n");
    let many: String = (0..1_800).map(rule).collect();
    assert!(many.len() > MAX_RULES_BYTES * 9 / 10);
    assert_eq!(Policy::parse(&many).unwrap().keys.len(), 1_800);
}

#[test]
fn newer_syntax_matches_exact_names_unless_marked_as_prefix() {
    for rules in [
        "key_prefix \"a\" { policy = \"read\" } key \"ab\" { policy = \"write\" } node_prefix \"\" { policy = \"read\" }",
        r#"{"key": {"ab": {"policy": "write"}}, "key_prefix": {"a": {"policy": "read"}}, "node_prefix": {"": {"policy": "read"}}}"#,
    ] {
        let policy = Policy::parse(rules).unwrap();
        let access = |key: &str| policy.keys.of(key.as_bytes());
        assert_eq!(
            ["a", "ab", "abc", "b"].map(access),
            [Some(Access::Read), Some(Access::Write), Some(Access::Read), None]
        );
        assert_eq!(policy.nodes.of(b"any"), Some(Access::Read));
    }
    assert_eq!(Policy::parse("key \"ab\" { policy = \"write\" }").unwrap().keys.of(b"abc"), Some(Access::Write));
}

#[test]
fn repeated_json_fields_all_apply() {
    let rules = r#"{"key": {"a": {"policy": "read"}}, "key": {"b": {"policy": "write"}}}"#;
    assert_eq!(keys(rules), [("a", Some(Access::Read)), ("b", Some(Access::Write)), ("c", None)]);
}

#[test]
fn only_keys_can_be_listed() {
    assert_eq!(Policy::parse("key \"\" { policy = \"list\" }").unwrap().keys.of(b"a"), Some(Access::List));
    assert!(wrong("service \"\" { policy = \"list\" }").starts_with("Invalid service policy"));
    assert!(wrong("operator = \"list\"").starts_with("Invalid operator policy"));
}

fn access() -> impl Strategy<Value = Access> {
    prop_oneof![Just(Access::Deny), Just(Access::Read), Just(Access::Write)]
}

type Rules = (&'static str, std::collections::BTreeMap<String, Access>);

fn policy() -> impl Strategy<Value = (Vec<Rules>, Vec<(&'static str, Option<Access>)>)> {
    let rules = || btree_map(r#"[a-c/${}"\\#é \n]{0,4}"#, access(), 0..5);
    let whole = || prop::option::of(access());
    ((rules(), rules(), rules(), rules()), (whole(), whole(), whole())).prop_map(
        |((k, s, e, q), (keyring, operator, exec))| {
            (
                vec![("key", k), ("service", s), ("event", e), ("query", q)],
                vec![("keyring", keyring), ("operator", operator), ("exec", exec)],
            )
        },
    )
}

fn word(access: Access) -> &'static str {
    match access {
        Access::Deny => "deny",
        Access::Read => "read",
        Access::List => "list",
        Access::Write => "write",
    }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 256)))]

    #[test]
    fn printed_rules_round_trip((prefixes, wholes) in policy(), gap in prop_oneof![Just(" "), Just("\n"), Just(" # {\n"), Just(" /* \" */ ")]) {
        let mut expected = Policy::default();
        let (mut hcl, mut json) = (String::new(), serde_json::Map::new());
        for (kind, rules) in &prefixes {
            let into = match *kind {
                "key" => &mut expected.keys,
                "service" => &mut expected.services,
                "event" => &mut expected.events,
                _ => &mut expected.queries,
            };
            let mut fields = serde_json::Map::new();
            for (prefix, access) in rules {
                into.insert(prefix.as_str(), *access);
                let body = format!("{{{gap}policy{gap}={gap}\"{}\"{gap}}}", word(*access));
                write!(hcl, "{kind}{gap}{}{gap}{body}{gap}", quoted(prefix)).unwrap();
                fields.insert(prefix.clone(), serde_json::json!({ "policy": word(*access) }));
            }
            json.insert((*kind).to_owned(), fields.into());
        }
        for (kind, access) in &wholes {
            let into = match *kind {
                "keyring" => &mut expected.keyring,
                "operator" => &mut expected.operator,
                _ => &mut expected.exec,
            };
            *into = *access;
            let text = access.map_or("", word);
            write!(hcl, "{kind}{gap}={gap}\"{text}\"{gap}").unwrap();
            json.insert((*kind).to_owned(), text.into());
        }
        prop_assert_eq!(Policy::parse(&hcl), Ok(expected.clone()), "{}", hcl);
        prop_assert_eq!(Policy::parse(&serde_json::Value::from(json).to_string()), Ok(expected));
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in r#"([a-c]|key|policy|"|"a"|"read"|[{}\[\]=:,#\n/\\$ ]|//|/\*|\*/|é|0){0,40}"#) {
        let _ = Policy::parse(&text);
    }
}

#[test]
fn new_policies_follow_consul_and_stored_ones_keep_their_meaning() {
    let meaning = |rules: &str| Policy::parse_as(rules, Syntax::for_policy(rules)).unwrap();
    let twice = "acl = \"write\" operator = \"deny\" acl = \"read\" operator = \"read\"";
    assert_eq!(meaning(twice), meaning("acl = \"read\" operator = \"read\""));
    assert_eq!(Policy::parse_as(twice, Syntax::POLICY).unwrap(), meaning("acl = \"write\" operator = \"deny\""));
    assert_eq!(meaning("key \"A\" { policy = \"Write\" }"), meaning("key \"A\" { policy = \"write\" }"));
    for plain in
        ["acl = \"read\" acl = \"write\"", "key \"a\" { policy = \"deny\" } key \"a\" { policy = \"write\" }", "{"]
    {
        assert_eq!(Syntax::for_policy(plain), Syntax::POLICY, "older agents can read {plain}");
    }
}

#[test]
fn deny_wins_within_a_block_or_list_in_the_newest_syntax() {
    for rules in [
        r#"key_prefix { "a" { policy = "deny" } "a" { policy = "write" } }"#,
        r#"{"key_prefix": [{"a": {"policy": "deny"}}, {"a": {"policy": "write"}}]}"#,
        r#"{"key_prefix": {"a": [{"policy": "deny"}, {"policy": "write"}]}}"#,
    ] {
        let access = |syntax| Policy::parse_as(rules, syntax).unwrap().keys.of(b"a/b");
        assert_eq!(access(Syntax::for_policy(rules)), Some(Access::Deny), "{rules}");
        assert_eq!(access(Syntax::POLICY), Some(Access::Write), "stored rules keep their meaning: {rules}");
    }
}
