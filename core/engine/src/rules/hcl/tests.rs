//! Tests of the HCL parser with the styles that users write.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Number, json};

use super::*;

fn value(text: &str) -> serde_json::Value {
    plain(read(text).unwrap_or_else(|error| panic!("{text}: {error}")))
}

fn config(text: &str) -> serde_json::Value {
    plain(read_config(text).unwrap_or_else(|error| panic!("{text}: {error}")))
}

fn plain(tree: Tree) -> serde_json::Value {
    match tree {
        Tree::Null => json!(null),
        Tree::Bool(value) => json!(value),
        Tree::Number(number) => json!(number),
        Tree::Text(text) => json!(text),
        Tree::List(items) => items.into_iter().map(plain).collect(),
        Tree::Fields(fields) => fields.into_iter().map(|(name, tree)| (name, plain(tree))).collect(),
    }
}

#[test]
fn values_of_all_types_are_read() {
    let text = "a = 8500 b = -1, c = 1.5 d = true\ne = null f = [1, \"x\", { g = -2.5 }] big = 18446744073709551615";
    let expected = json!({
        "a": 8500, "b": -1, "c": 1.5, "d": true, "e": null, "f": [1, "x", { "g": -2.5 }], "big": u64::MAX
    });
    assert_eq!(value(text), expected);
}

#[test]
fn expressions_are_rejected() {
    let said = |text: &str| read(text).unwrap_err().to_string();
    assert_eq!(said("a = b"), "At 1:5: b is not a valid value: strings must be quoted");
    assert_eq!(said("a = [1 -2]"), "At 1:8: missing comma before this element");
    assert_eq!(said("a = [\"b\"[0]]"), "At 1:9: missing comma before this element");
    assert!(said(&format!("a = {}1", "-".repeat(1_000))).ends_with("1 is not a valid value: strings must be quoted"));
}

#[test]
fn heredocs_are_multiline_strings() {
    let text = "a = <<EOF\nkey \"x\" { ${y} }\n  two\nEOF\nb = <<-END\n    one\n      two\n    END\nc = 1";
    assert_eq!(value(text), json!({ "a": "key \"x\" { ${y} }\n  two\n", "b": "one\n  two\n", "c": 1 }));
    assert_eq!(
        read("a = <<EOF\nx\n").unwrap_err().to_string(),
        "At 1:5: unterminated heredoc: the closing EOF is missing"
    );
    assert_eq!(read("a = <b").unwrap_err().to_string(), "At 1:5: illegal character '<'");
}

#[test]
fn configurations_accept_forms_that_rules_reject() {
    for (text, expected) in [
        ("dns { ttl { \"*\" = \"5s\" } }", json!({ "dns": { "ttl": { "*": "5s" } } })),
        ("node_meta { \"a/b\" = \"c\" \"2nd\" = \"d\" }", json!({ "node_meta": { "a/b": "c", "2nd": "d" } })),
        ("telemetry { disable_compat_1.9 = true }", json!({ "telemetry": { "disable_compat_1.9": true } })),
        ("a = true a = false", json!({ "a": false })),
        ("a = { b \"c\" { d = 0x1F90 } }", json!({ "a": { "b": { "c": { "d": 8080 } } } })),
        ("a = [1,, 2,]", json!({ "a": [1, 2] })),
        (r#"a = "\x41\101\a\xc3\xa9\/""#, json!({ "a": "AA\u{7}é/" })),
    ] {
        assert_eq!(config(text), expected, "{text}");
        assert!(read(text).is_err(), "{text}: servers of earlier builds do not read it in rules");
    }
    for text in
        ["a.b.c", "1.9 = 1", ".a = 1", "a+b = 1", "a = 0xg", "a = 0x+1", r#"a = "\xff""#, r#"a = "\q""#, "a b = 1"]
    {
        assert!(read_config(text).is_err(), "{text}");
    }
}

#[test]
fn names_have_positions() {
    let hcl = "a \"b\" {\n  ü = 1, c = [{ d = 2 }]\n}\ne = 3";
    assert_eq!(positions(hcl), ["1:1", "1:3", "2:3", "2:10", "2:17", "4:1"]);
    assert_eq!(positions("{\"a\": {\n \"\\/b\": null}}"), ["1:2", "2:2"]);
    assert_eq!(positions("{\"a\": }"), Vec::<String>::new());
}

fn tree() -> impl Strategy<Value = Tree> {
    let name = || prop_oneof![3 => "[a-e][a-z_-]{0,3}", 1 => r#"[a-c *./"\\\n$\{é#]{0,4}"#];
    let leaf = prop_oneof![
        Just(Tree::Null),
        any::<bool>().prop_map(Tree::Bool),
        any::<i64>().prop_map(|number| Tree::Number(number.into())),
        (-1_000_000..1_000_000_i32)
            .prop_map(|number| Tree::Number(Number::from_f64(f64::from(number) + 0.25).unwrap())),
        name().prop_map(Tree::Text),
        "([a-c$\\{\\}\"\\\\ ]{0,5}\n){1,3}".prop_map(Tree::Text),
    ];
    let fields = move |value| {
        let all = prop::collection::btree_map(name(), value, 0..4);
        all.prop_map(|fields| Tree::Fields(fields.into_iter().collect()))
    };
    let value = leaf.prop_recursive(4, 24, 4, move |inner| {
        prop_oneof![prop::collection::vec(inner.clone(), 0..4).prop_map(Tree::List), fields(inner)]
    });
    fields(value.boxed())
}

/// Prints trees in varying styles. Each style decision consumes one number from `choices`.
struct Writer {
    choices: std::iter::Cycle<std::vec::IntoIter<usize>>,
    text: String,
}

impl Writer {
    fn choose<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.choices.next().unwrap_or_default() % among.len()]
    }

    fn put(&mut self, among: &[&str]) {
        let chosen = self.choose(among);
        self.text.push_str(chosen);
    }

    fn gap(&mut self) {
        self.put(&[" ", "\n", "\r\n\t", " # }\n", " // \"\n", " /* {\n */ "]);
    }

    fn name(&mut self, name: &str) {
        let is_word = tokens::is_dotted(name) && self.choose(&[true, false]);
        self.text.push_str(&if is_word { name.to_owned() } else { quote(name) });
    }

    fn fields(&mut self, fields: &[(String, Tree)]) {
        for (name, value) in fields {
            self.name(name);
            self.gap();
            match value {
                Tree::Fields(_) if self.choose(&[true, false]) => self.block(value),
                _ => {
                    self.put(&["=", "= ", "=\n"]);
                    self.value(value);
                }
            }
            self.gap();
            self.put(&["", ",", ",\n"]);
        }
    }

    /// Prints a block. If an object contains nothing but one nested object, the two may be printed as one labeled
    /// block.
    fn block(&mut self, value: &Tree) {
        let Tree::Fields(fields) = value else { panic!("{value:?}") };
        match &fields[..] {
            [(name, inner @ Tree::Fields(_))] if self.choose(&[true, false]) => {
                self.name(name);
                self.gap();
                self.block(inner);
            }
            fields => {
                self.text.push('{');
                self.gap();
                self.fields(fields);
                self.text.push('}');
            }
        }
    }

    fn value(&mut self, value: &Tree) {
        match value {
            Tree::Null => self.text.push_str("null"),
            Tree::Bool(value) => self.text.push_str(&value.to_string()),
            Tree::Number(number) => self.text.push_str(&number.to_string()),
            Tree::Text(text) if text.ends_with('\n') && self.choose(&[true, false]) => {
                self.text.push_str(&format!("<<END\n{text}END\n"));
            }
            Tree::Text(text) => self.text.push_str(&quote(text)),
            Tree::List(items) => {
                self.text.push('[');
                for item in items {
                    self.value(item);
                    self.gap();
                    self.text.push(',');
                }
                self.text.push(']');
            }
            Tree::Fields(fields) => {
                self.text.push('{');
                self.fields(fields);
                self.text.push('}');
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: lictor_test_require::sweep(100, 400),
        rng_seed: RngSeed::Fixed(7),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn printed_tree_round_trips(tree in tree(), choices in prop::collection::vec(any::<usize>(), 1..60)) {
        let Tree::Fields(fields) = &tree else { panic!("{tree:?}") };
        let mut writer = Writer { choices: choices.into_iter().cycle(), text: String::new() };
        writer.fields(fields);
        prop_assert_eq!(read_config(&writer.text), Ok(tree.clone()), "{}", &writer.text);
        if let Ok(rules) = read(&writer.text) {
            prop_assert_eq!(rules, tree, "the text parses to the same tree as ACL rules: {}", &writer.text);
        }
    }

    #[test]
    fn arbitrary_input_never_panics(pieces in prop::collection::vec("[a-c{}=,:\\[\\]\"\\\\.0-9x<\n#/* -]{1,3}|<<E\n|\"a\"", 0..30)) {
        let text = pieces.concat();
        let names = positions(&text).len();
        prop_assert!(names <= text.len());
        if let Ok(tree) = read(&text) {
            prop_assert_eq!(read_config(&text), Ok(tree));
        }
    }
}

#[test]
fn configurations_may_have_quotes_within_interpolations() {
    let tree = |text: &str| read_config(text).unwrap();
    assert_eq!(tree(r#"tags = ["x=${attr["k"]}", "y"]"#), tree(r#"tags = ["x=${attr[\"k\"]}", "y"]"#));
    assert_eq!(tree(r#"a = "${" b = "}""#), tree("a = \"${\"\nb = \"}\""), "valid texts keep their meaning");
    assert!(read_policy(r#"tags = ["x=${attr["k"]}"]"#).is_err());
}
