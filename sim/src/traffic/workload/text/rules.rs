//! Test cases that send the ACL rules of tokens and policies. The model predicts what the rules allow and how they
//! translate to the policy syntax.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use lictor_core::acl::{Access, Policy, Syntax};
use lictor_core::hcl::Tree;
use lictor_core::rng::Rng;
use lictor_model::acl::{self, MOST_BYTES, MOST_LEVELS, Rights};
use serde_json::json;

use super::hcl::{self, Language, MARK, STRINGS};
use super::secrets;
use super::step::{Step, TRANSLATE, same};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::rng::RngExt as _;

/// The kinds of rules that take a name. Kinds that the workload can probe appear several times, so that they are picked
/// more often.
const NAMED: [&str; 10] = ["key", "key", "key", "service", "service", "event", "query", "node", "agent", "session"];

/// The kinds of rules that take no name. The last kind is allowed only in policies.
const GENERAL: [&str; 5] = ["operator", "operator", "keyring", "exec", "acl"];

/// The resource names in rules. Key rules also use [`STRINGS`].
const NAMES: [&str; 6] = ["", "z", "za", "zA", "zab", "zb"];

/// Malformed fragments to append to an HCL text, each with its expected error. If a fragment is malformed in only one
/// HCL dialect, the third field names that dialect.
const MALFORMED: [(&str, &str, Option<Language>); 29] = [
    ("mesh = §read", "read is not a valid value: strings must be quoted", None),
    ("mesh = §1.", "1. is not a valid value", None),
    ("mesh = §.5", ".5 is not a valid value", None),
    ("mesh = §1.e3", "1.e3 is not a valid value", None),
    ("mesh = §1e999", "1e999 is not a valid value", None),
    ("mesh = §0x+1", "0x+1 is not a valid value", None),
    ("mesh = §\"a\n\"", "unterminated string", None),
    ("mesh = §\"\\q\"", "invalid escape sequence \\q", None),
    ("key §\"\\u+123\" {}", "invalid escape sequence \\u", None),
    ("§/*/", "unterminated comment", None),
    ("§/ a", "illegal character '/'", None),
    ("mesh = read §@", "illegal character '@'", None),
    ("mesh = §<<EOF\nEOFa\n", "unterminated heredoc: the closing EOF is missing", None),
    ("mesh = §<<\n", "illegal character '<'", None),
    ("§<<EOF\nEOF\n", "unexpected <<: expected a name", None),
    ("mesh = [1 §2]", "missing comma before this element", None),
    ("mesh = §]", "unexpected ]", None),
    ("key \"z\" §= {}", "unexpected =", None),
    ("mesh §: 1", "unexpected :", None),
    ("key \"z\" §{", "expected a closing }, but the input ends here", None),
    ("§mesh", "expected a value, but the input ends here", None),
    ("mesh = { §true = 1 }", "true must be quoted to be used as a name", Some(Language::Restricted)),
    ("mesh = §0x1F", "0x1F is not a valid value", Some(Language::Restricted)),
    ("mesh = §\"\\x41\"", "invalid escape sequence \\x", Some(Language::Restricted)),
    ("mesh = { a §b {} }", "missing = before b", Some(Language::Restricted)),
    ("mesh { a = 1 §a = 2 }", "a is set twice", Some(Language::Restricted)),
    ("mesh = [§,]", "unexpected ,", Some(Language::Restricted)),
    ("§\"a b\" = 1", "unexpected \"a b\": expected a name", Some(Language::Restricted)),
    ("mesh = §\"\\xff\"", "the escape sequences in the string are not valid UTF-8", Some(Language::Full)),
];

/// A rule as written in the source text.
#[derive(Clone, Debug)]
struct Rule {
    kind: &'static str,
    /// Whether the kind is written with `_prefix`.
    has_suffix: bool,
    name: Option<&'static str>,
    /// The access level in lowercase. For a rule without a name, an empty string removes the rule.
    access: &'static str,
}

/// The rules of a token or a policy.
#[derive(Debug)]
struct Rules {
    is_policy: bool,
    language: Language,
    rules: Vec<Rule>,
    tree: Vec<(String, Tree)>,
}

fn text(text: &str) -> Tree {
    Tree::Text(text.to_owned())
}

fn field(name: &str, value: Tree) -> Tree {
    Tree::Fields(vec![(name.to_owned(), value)])
}

/// Returns `word`, occasionally with its first letter capitalized.
fn capitalized(rng: &mut Rng, word: &str) -> String {
    let (first, rest) = word.split_at(word.len().min(1));
    if rng.one_in(5) { first.to_uppercase() + rest } else { word.to_owned() }
}

/// Returns the precedence of an access level. The precedence decides between rules for the same name.
fn precedence(access: &str) -> Option<usize> {
    ["read", "list", "write", "deny"].iter().position(|other| *other == access)
}

impl Rules {
    /// Generates random ACL rules. If `is_policy` and `stays_valid` are both true, access levels may contain capital
    /// letters. Rules that will be made invalid keep lowercase access levels, because their error messages refer to the
    /// older syntax.
    fn draw(rng: &mut Rng, is_policy: bool, stays_valid: bool) -> Self {
        let hcl = if is_policy { Language::Full } else { Language::Restricted };
        let language = if rng.one_in(3) { Language::Json } else { hcl };
        let mut drawn = Self { is_policy, language, rules: Vec::new(), tree: Vec::new() };
        let (uses_suffix, has_capitals) = (is_policy || rng.one_in(2), is_policy && stays_valid && rng.one_in(3));
        let spell = move |rng: &mut Rng, access: &str| {
            text(&if has_capitals { capitalized(rng, access) } else { access.into() })
        };
        for _ in 0..rng.between(1, 7) {
            let (kind, has_suffix) = match rng.below(10) {
                0 => (*rng.pick(&["mesh", "peering"]), false),
                1..4 => (*rng.pick(&GENERAL[..4 + usize::from(is_policy)]), false),
                _ => (*rng.pick(&NAMED), uses_suffix && rng.one_in(2)),
            };
            let word = capitalized(rng, &format!("{kind}{}", if has_suffix { "_prefix" } else { "" }));
            let is_repeated = language == Language::Restricted && drawn.tree.iter().any(|(other, _)| *other == word);
            let value = if NAMED.contains(&kind) {
                drawn.draw_named(rng, (kind, has_suffix), is_repeated, spell)
            } else if is_repeated {
                continue;
            } else if GENERAL.contains(&kind) {
                let access = *rng.pick(&["read", "write", "deny", ""]);
                drawn.rules.push(Rule { kind, has_suffix, name: None, access });
                spell(rng, access)
            } else {
                hcl::draw_value(rng, 2)
            };
            drawn.tree.push((word, value));
        }
        drawn
    }

    /// Generates rules of one kind for one or more names. If `is_simple`, the result is a single block.
    fn draw_named(
        &mut self,
        rng: &mut Rng,
        (kind, has_suffix): (&'static str, bool),
        is_simple: bool,
        spell: impl Fn(&mut Rng, &str) -> Tree,
    ) -> Tree {
        let count = if is_simple { 1 } else { *rng.pick(&[1, 1, 2, 3]) };
        let name = |_| if kind == "key" && rng.one_in(2) { *rng.pick(&STRINGS) } else { *rng.pick(&NAMES) };
        let names: BTreeSet<&'static str> = (0..count).map(name).collect();
        let mut bodies = Vec::new();
        for name in names {
            let access = *rng.pick(&["deny", "read", "write", if kind == "key" { "list" } else { "write" }]);
            self.rules.push(Rule { kind, has_suffix, name: Some(name), access });
            let mut body = vec![(capitalized(rng, "policy"), spell(rng, access))];
            if kind == "service" && rng.one_in(2) {
                body.insert(rng.below(2) as usize, ("intentions".to_owned(), hcl::draw_value(rng, 0)));
            }
            let body = Tree::Fields(body);
            bodies.push((name.to_owned(), if !is_simple && rng.one_in(5) { Tree::List(vec![body]) } else { body }));
        }
        if !is_simple && rng.one_in(4) {
            return Tree::List(bodies.into_iter().map(|body| Tree::Fields(vec![body])).collect());
        }
        Tree::Fields(bodies)
    }

    fn print(&self, rng: &mut Rng) -> String {
        let byte_order_mark = if rng.one_in(10) { "\u{feff}" } else { "" };
        format!("{byte_order_mark}{}", hcl::print(rng, self.language, &self.tree))
    }

    /// Returns whether a rule matches by prefix. Normally, only `_prefix` rules do. However, if a token's inline rules
    /// never use `_prefix`, they all match by prefix.
    fn is_for_prefix(&self, rule: &Rule) -> bool {
        rule.has_suffix || !self.is_policy && !self.rules.iter().any(|other| other.has_suffix)
    }

    /// Returns the rules that take effect. A later rule for the same resource normally replaces an earlier rule. The
    /// exception is a policy's named rules, which are merged and are therefore all kept.
    fn effective_rules(&self) -> Vec<&Rule> {
        let is_replaced = |at: usize, rule: &Rule| {
            let is_same =
                |later: &Rule| (later.kind, later.has_suffix, later.name) == (rule.kind, rule.has_suffix, rule.name);
            !(self.is_policy && rule.name.is_some()) && self.rules[at + 1..].iter().any(is_same)
        };
        let rules =
            self.rules.iter().enumerate().filter(|(at, rule)| !is_replaced(*at, rule) && !rule.access.is_empty());
        rules.map(|(_, rule)| rule).collect()
    }

    /// Returns the access level for an object.
    fn access(&self, kind: &str, object: &str) -> String {
        let rules = self.effective_rules().into_iter().filter_map(|rule| {
            let meaning = acl::Rule::new(rule.kind, rule.name.unwrap_or_default(), Access::parse(rule.access)?);
            Some(meaning.for_prefix(rule.name.is_none() || self.is_for_prefix(rule)))
        });
        Rights::new(rules.collect(), Access::Deny).level(kind, object).to_string()
    }

    /// Returns a token's rules, translated to the policy syntax.
    fn translation(&self) -> String {
        let block = |rule: &Rule| {
            let Rule { kind, name, access, .. } = rule;
            let Some(name) = name else { return format!("{kind} = \"{access}\"") };
            let mut quoted = String::new();
            for c in name.chars() {
                let _ = match c {
                    '"' | '\\' => write!(quoted, "\\{c}"),
                    ..' ' => write!(quoted, "\\u{:04x}", u32::from(c)),
                    _ => write!(quoted, "{c}"),
                };
            }
            let suffix = if self.is_for_prefix(rule) { "_prefix" } else { "" };
            format!("{kind}{suffix} \"{quoted}\" {{\n  policy = \"{access}\"\n}}")
        };
        self.effective_rules().into_iter().map(block).collect::<Vec<_>>().join("\n\n")
    }

    /// Generates requests that use a token with these rules. Each request must be denied if and only if the model
    /// denies it.
    fn probes(&self, rng: &mut Rng, token: &str, written: &str) -> Vec<Step> {
        let mut probes = BTreeMap::new();
        for rule in &self.rules {
            let object = format!("{}{}", rule.name.unwrap_or_default(), rng.pick(&["", "z"]));
            let object = if object.is_empty() { "z".to_owned() } else { object };
            let object = if rng.one_in(5) { object.replace('a', "A") } else { object };
            let access = self.access(rule.kind, &object);
            let (step, writes) = match (rule.kind, rng.one_in(2)) {
                ("key", true) => (Step::new("GET", &format!("kv/{object}")), false),
                ("key", false) => (Step::new("DELETE", &format!("kv/{object}")), true),
                ("event", _) => (Step::new("PUT", &format!("event/fire/{object}")), true),
                ("query", _) => {
                    (Step::new("POST", "query").body(json!({"Name": object, "Service": {"Service": "z"}})), true)
                }
                ("service", _) => {
                    let registration =
                        json!({"Node": "ext-probe", "Address": "192.0.2.1", "Service": {"Service": object}});
                    (Step::new("PUT", "catalog/register").body(registration), true)
                }
                ("operator", _) => (Step::new("GET", "operator/raft/configuration"), false),
                ("acl", true) => (Step::new("GET", "acl/roles"), false),
                ("acl", false) => (Step::new("DELETE", &format!("acl/role/{}", rng.uuid())), true),
                _ => continue,
            };
            let (is_allowed, written) = (access == "write" || !writes && access != "deny", written.to_owned());
            let step = step.token(token).judged("text/rules-enforced", move |seen, _| {
                let verdict = |is_allowed| if is_allowed { "allowed" } else { "denied" };
                same(&written, &verdict(seen.status != 403), &verdict(is_allowed))
            });
            probes.insert(step.line(), step);
        }
        probes.into_values().collect()
    }
}

fn set_token(secret: &str, rules: &str) -> Step {
    Step::new("PUT", "acl/create").body(json!({"ID": secret, "Name": "text", "Rules": rules}))
}

fn set_policy(name: &str, rules: &str) -> Step {
    Step::new("PUT", "acl/policy").body(json!({"Name": name, "Rules": rules}))
}

fn expect_translation(step: Step, rules: &Rules, written: &str) -> Step {
    let (expected, written) = (rules.translation(), written.to_owned());
    step.accepted("text/rules-translated", move |seen, _| same(&written, &seen.body, &expected))
}

/// Creates a token with directly attached rules, uses the token, and requests the translation of its rules.
pub(super) fn of_token(rng: &mut Rng, number: u64) -> Vec<Step> {
    let (rules, secret) = (Rules::draw(rng, false, true), secrets::token(number));
    let written = rules.print(rng);
    let (create, mut next) = (set_token(&secret, &written), rules.probes(rng, &secret, &written));
    next.push(Step::new("GET", "acl/token/self").token(&secret).accepted("text/valid-accepted", move |seen, _| {
        let path = format!("{TRANSLATE}/{}", seen.json()["AccessorID"].as_str().unwrap_or_default());
        Ok(vec![expect_translation(Step::new("GET", &path), &rules, &written)])
    }));
    vec![create.then(next), Step::new("PUT", &format!("acl/destroy/{secret}"))]
}

/// Creates a policy and a token that is linked to the policy, and then uses the token.
pub(super) fn of_policy(rng: &mut Rng, number: u64) -> Vec<Step> {
    let (rules, secret, name) = (Rules::draw(rng, true, true), secrets::token(number), format!("p{number}"));
    let written = rules.print(rng);
    let token = Step::new("PUT", "acl/token").body(json!({"SecretID": secret, "Policies": [{"Name": name}]}));
    let token = token.then(rules.probes(rng, &secret, &written));
    vec![set_policy(&name, &written).accepted("text/valid-accepted", move |seen, _| {
        let policy = format!("acl/policy/{}", seen.json()["ID"].as_str().unwrap_or_default());
        Ok(vec![token, Step::new("PUT", &format!("acl/destroy/{secret}")), Step::new("DELETE", &policy)])
    })]
}

/// Returns a test step that asks the agent to translate random legacy ACL rules, without storing them. Occasionally the
/// rules are exactly at the nesting limit or the size limit.
pub(super) fn translation(rng: &mut Rng) -> Step {
    let mut rules = Rules::draw(rng, false, true);
    if rng.one_in(8) {
        rules.tree.push(("MESH".to_owned(), nested(MOST_LEVELS - usize::from(rules.language == Language::Json))));
    }
    let mut written = rules.print(rng);
    if rng.one_in(30) {
        written += &" ".repeat(MOST_BYTES - written.len());
    }
    expect_translation(Step::new("POST", TRANSLATE).body(&written), &rules, &written)
}

/// Parses a policy, and compares its rules for keys with the model.
pub(super) fn check_key_rules(rng: &mut Rng) -> CheckOutcome {
    let rules = Rules::draw(rng, true, false);
    let (written, key) = (rules.print(rng), *rng.pick(&NAMES));
    let word = |access| format!("{access:?}").to_lowercase();
    let mut merged = BTreeMap::new();
    for rule in rules.rules.iter().filter(|rule| rule.kind == "key") {
        let access = merged.entry((!rule.has_suffix, rule.name.unwrap_or_default())).or_insert(rule.access);
        *access = std::cmp::max_by_key(*access, rule.access, |access| precedence(access));
    }
    let all = merged.iter().map(|((is_exact, name), access)| (name.as_bytes().to_vec(), !is_exact, (*access).into()));
    let all: Vec<(Vec<u8>, bool, String)> = all.collect();
    let below = all.iter().filter(|(name, ..)| name.starts_with(key.as_bytes())).map(|(.., access)| access.clone());
    let expected = (rules.access("key", key), below.collect::<Vec<_>>(), all);
    let actual = Policy::parse_later(&written).map(|Policy { keys, .. }| {
        let all = keys.rules().map(|(name, is_prefix, access)| (name.to_vec(), is_prefix, word(access)));
        let own = keys.of(key.as_bytes()).map_or_else(|| "deny".to_owned(), word);
        (own, keys.below(key.as_bytes()).map(word).collect(), all.collect())
    });
    require!(
        actual.as_ref() == Ok(&expected),
        "text/rules-parsed",
        [],
        "for the key {key:?}, {written:?} gives {actual:?}, expected {expected:?}"
    );
    Ok(())
}

/// Parses a list of `key` or `command` rules in each syntax version. Only the newest version supports `command` rules
/// and merges the rules within a list. A new policy must use that version only if the meaning depends on it.
pub(super) fn check_syntax_versions(rng: &mut Rng) -> CheckOutcome {
    let (kind, suffix) = (*rng.pick(&["key", "command"]), *rng.pick(&["", "_prefix"]));
    let levels: Vec<&str> = (0..rng.between(1, 3)).map(|_| *rng.pick(&["read", "write", "deny"])).collect();
    let name = *rng.pick(&NAMES);
    let list = Tree::List(levels.iter().map(|access| field(name, field("policy", text(access)))).collect());
    let tree = [(capitalized(rng, &format!("{kind}{suffix}")), list)];
    let written = hcl::print(rng, Language::Json, &tree);

    let older = levels.last().copied().filter(|_| kind == "key");
    let newest = levels.iter().copied().max_by_key(|access| precedence(access));
    for (syntax, expected) in [
        (Syntax::TOKEN, older),
        (Syntax::CONSUL_TOKEN, older.filter(|_| suffix.is_empty())),
        (Syntax::POLICY, older),
        (Syntax::POLICY_LAST_WINS, newest),
    ] {
        let actual = Policy::parse_as(&written, syntax).map(|policy| {
            let rules = if kind == "key" { policy.keys } else { policy.commands };
            rules.of(name.as_bytes()).map(|access| access.to_string())
        });
        require!(
            actual.as_ref().is_ok_and(|access| access.as_deref() == expected),
            "text/rules-parsed",
            [],
            "in {syntax:?}, {written:?} gives {actual:?}, expected {expected:?}"
        );
    }
    let actual = Syntax::for_policy(&written);
    let expected = if older == newest { Syntax::POLICY } else { Syntax::POLICY_LAST_WINS };
    require!(actual == expected, "text/rules-parsed", [], "{written:?} is stored as {actual:?}, expected {expected:?}");
    Ok(())
}

/// Returns lists that are nested `levels` deep.
fn nested(levels: usize) -> Tree {
    (1..levels).fold(Tree::List(Vec::new()), |inner, _| Tree::List(vec![inner]))
}

/// Generates an invalid ACL rule. Returns the rule's name, its value and the expected error. The name is spelled
/// differently from those of valid rules (for example, in uppercase), so it is never a duplicate.
fn invalid_rule(rng: &mut Rng, rules: &Rules) -> (&'static str, Tree, &'static str) {
    let policy = |access: Tree| field("z", field("policy", access));
    let (needs_prefix, is_policy) = ("key needs one prefix and a policy", rules.is_policy);
    match rng.below(16) {
        0 => ("KEY", policy(text("wrte")), "Invalid key policy: acl.KeyPolicy{Prefix:\"z\", Policy:\"wrte\"}"),
        1 => {
            ("SERVICE", policy(text("list")), "Invalid service policy: acl.ServicePolicy{Name:\"z\", Policy:\"list\"}")
        }
        2 => ("EVENT", field("z", Tree::Fields(Vec::new())), "acl.EventPolicy{Event:\"z\", Policy:\"\"}"),
        3 => ("KEY", text("read"), needs_prefix),
        4 => ("KEY", field("z", text("read")), needs_prefix),
        5 => ("KEY", policy(Tree::Bool(true)), needs_prefix),
        6 => ("SERVICE", field("z", field("intentions", Tree::Fields(Vec::new()))), "service needs one prefix"),
        7 => ("OPERATOR", text("list"), "Invalid operator policy: \"list\""),
        8 => ("KEYRING", Tree::Null, "keyring needs a string"),
        9 => ("MESH", nested(MOST_LEVELS + usize::from(rules.language != Language::Json)), "nested too deeply"),
        10 if !is_policy => ("KEY", policy(text("Read")), "Policy:\"Read\""),
        11 if !is_policy => ("§acl", text("write"), "acl is not allowed in a token's own rules"),
        12 => {
            (*rng.pick(&["§namespace", "§partition_prefix"]), policy(text("deny")), "is not supported: Lictor has no")
        }
        13 => (*rng.pick(&["§kye", "§operator_prefix"]), policy(text("deny")), "is not a known rule"),
        _ => {
            let body = vec![("policy".to_owned(), text("read")), ("§intentions".to_owned(), text("read"))];
            let rule = field("z", Tree::Fields(body));
            let rules = Tree::List(vec![policy(text("deny")), rule.clone()]);
            ("KEY", if rng.one_in(2) { rule } else { rules }, "intentions is not valid in a rule for key")
        }
    }
}

/// Returns a test step that submits ACL rules with a mistake at the end. The agent's error must describe the mistake.
/// If the generator tagged the mistake with `MARK`, the error must also give its line and column.
pub(super) fn invalid(rng: &mut Rng, number: u64) -> Step {
    let is_policy = rng.one_in(2);
    let mut rules = Rules::draw(rng, is_policy, false);
    let (end, reason, language) = *rng.pick(&MALFORMED);
    let is_hcl = rules.language != Language::Json;
    let (marked, reason) = if rng.one_in(40) {
        (" ".repeat(MOST_BYTES + 1), "65536 byte limit".to_owned())
    } else if is_hcl && language.is_none_or(|only| only == rules.language) && rng.percent(65) {
        (rules.print(rng) + end, reason.to_owned())
    } else if !is_hcl && rng.one_in(8) {
        (rules.print(rng) + "}", "Failed to parse ACL rules: trailing characters".to_owned())
    } else {
        let (name, value, reason) = invalid_rule(rng, &rules);
        rules.tree.push((name.to_owned(), value));
        let subject = name.strip_prefix(MARK).filter(|_| reason.starts_with("is "));
        (rules.print(rng), subject.map_or_else(|| reason.to_owned(), |name| format!("{name} {reason}")))
    };
    let position = marked.trim_start_matches('\u{feff}').split_once(MARK).map(|(before, _)| {
        let lines: Vec<&str> = before.split('\n').collect();
        format!("At {}:{}: ", lines.len(), lines[lines.len() - 1].chars().count() + 1)
    });
    let written = marked.replace(MARK, "");
    let step = match rng.one_in(2) {
        _ if is_policy => set_policy(&format!("p{number}"), &written),
        true => set_token(&secrets::token(number), &written),
        false => Step::new("POST", TRANSLATE).body(written),
    };
    step.refused(position.unwrap_or_default() + &reason)
}
