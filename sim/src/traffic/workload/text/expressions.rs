//! Test cases that send filter expressions. The model evaluates each expression on the JSON of the unfiltered response.

use lictor_core::rng::Rng;
use serde_json::{Value, json};

use super::pattern::Pattern;
use super::step::{Step, same};
use crate::world::kernel::rng::RngExt as _;

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Type {
    Text,
    Number,
    Flag,
    /// A list of strings, or a map.
    Collection,
    /// The checks of a service instance.
    Checks,
}

use Type::{Checks, Collection, Flag, Number, Text};

/// The path and the type of a field. A `*` in the path stands for the key of a map.
type Field = (&'static str, Type);

const NODE: &[Field] = &[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", Collection),
    ("TaggedAddresses.*", Text),
    ("Meta", Collection),
    ("Meta.*", Text),
];

const SERVICE: &[Field] = &[
    ("Kind", Text),
    ("ID", Text),
    ("Service", Text),
    ("Tags", Collection),
    ("Address", Text),
    ("TaggedAddresses", Collection),
    ("TaggedAddresses.*.Address", Text),
    ("TaggedAddresses.*.Port", Number),
    ("Meta", Collection),
    ("Meta.*", Text),
    ("Port", Number),
    ("Weights.Passing", Number),
    ("Weights.Warning", Number),
    ("EnableTagOverride", Flag),
    ("Proxy.DestinationServiceName", Text),
    ("Proxy.LocalServicePort", Number),
    ("Connect.Native", Flag),
];

const CHECK: &[Field] = &[
    ("Node", Text),
    ("CheckID", Text),
    ("Name", Text),
    ("Status", Text),
    ("Notes", Text),
    ("Output", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", Collection),
    ("Type", Text),
];

const KEYS: [&str; 4] = ["lan", "wan", "a-b", "k_1"];
const WORDS: [&str; 10] = ["", "a", "A", "ab", "a.b", "7", "-1.5", "a b", "\\\t", "é\r\n"];

/// Invalid expressions. Each is paired with a description of what the parser expected to find. A `^` in the expression
/// marks the position of the error.
const MALFORMED: [(&str, &str); 15] = [
    ("Node ==^", "a field, a string or a number"),
    ("^!Node", "a field, a string or a number"),
    ("Node^ = 1", "`==`, `!=`, `is`, `in`, `contains`, `matches` or `not`"),
    ("Node^ contains\"a\"", "`==`, `!=`, `is`, `in`, `contains`, `matches` or `not`"),
    ("Meta is ^full", "`empty`"),
    ("Node == ^\"x", "a closing quote for the string that starts"),
    ("Node == ^\"\\d\"", "a string with valid escapes (write a backslash as \\\\)"),
    ("1^ == Node", "`in` or `not in`"),
    ("a in \"b\"^", "a field name after `in`, but found a value that ends"),
    ("Node == ^1e3", "a number"),
    ("Meta.^1 == a", "a name"),
    ("Meta[^a] == a", "a string"),
    ("Meta[\"a\" ^== a", "`]`"),
    ("(Node == a^", "`)`"),
    ("Node == \"a\"^or Node == b", "`and`, `or` or the end of the expression"),
];

/// Invalid filters for service health entries, each paired with its expected error message. Each filter has an unknown
/// field or a type mismatch.
const MISTYPED: [(&str, &str); 12] = [
    ("Nothing == a", "unknown field Nothing"),
    ("service.ID == a", "unknown field service.ID"),
    ("Node.Meta.a.b == a", "unknown field Node.Meta.a.b"),
    ("Service.Port == many", "Service.Port is a number and cannot be compared with \"many\""),
    ("Service.EnableTagOverride == yes", "is a boolean and cannot be compared with \"yes\""),
    ("Service.Tags == a", "operator `==` does not apply to Service.Tags, which is a list"),
    ("Service.Meta matches a", "operator `matches` does not apply to Service.Meta, which is a map"),
    ("Service.ID is empty", "operator `is empty` does not apply to Service.ID, which is a string"),
    ("8 in Service.Port", "operator `in` or `contains` does not apply to Service.Port, which is a number"),
    ("Service.Connect.Native is empty", "does not apply to Service.Connect.Native, which is a boolean"),
    ("a in Checks", "does not apply to Checks, which is a list"),
    ("Node is empty", "does not apply to Node, which is an object"),
];

#[derive(Debug)]
enum Test {
    Text(String),
    Number(i64),
    Flag(bool),
    Contains(String),
    Matches(Pattern),
    Empty,
}

#[derive(Debug)]
enum Expression {
    Any(Vec<Expression>),
    All(Vec<Expression>),
    Not(Box<Expression>),
    /// A condition on one field. `path` locates the field, as a list of `(segment, is_map_key)` pairs.
    Condition {
        path: Vec<(String, bool)>,
        test: Test,
        negated: bool,
    },
}

/// Returns the values at a path. A path under `Checks` has one value per check, and any other path has exactly one
/// value. A missing map key yields `None`.
fn values_at<'v>(value: &'v Value, path: &[(String, bool)]) -> Vec<Option<&'v Value>> {
    match path {
        [] => vec![Some(value)],
        [(key, true), ..] if value.get(key).is_none() => vec![None],
        [(name, _), rest @ ..] if name == "Checks" && !rest.is_empty() => {
            value[name].as_array().into_iter().flatten().flat_map(|check| values_at(check, rest)).collect()
        }
        [(name, _), rest @ ..] => values_at(&value[name], rest),
    }
}

impl Test {
    /// Returns whether `value` satisfies this filter condition. A missing field is treated as the zero value of its
    /// type.
    fn holds(&self, value: &Value) -> bool {
        let text = value.as_str().unwrap_or_default();
        match (self, value) {
            (Self::Text(wanted), _) => text == wanted,
            (Self::Number(wanted), _) => value.as_i64().unwrap_or_default() == *wanted,
            (Self::Flag(wanted), _) => value.as_bool().unwrap_or_default() == *wanted,
            (Self::Contains(wanted), Value::Array(items)) => items.iter().any(|item| item == wanted),
            (Self::Contains(wanted), Value::Object(map)) => map.contains_key(wanted),
            (Self::Contains(wanted), _) => text.contains(wanted),
            (Self::Matches(pattern), _) => pattern.find(text).is_some(),
            (Self::Empty, Value::Array(items)) => items.is_empty(),
            (Self::Empty, Value::Object(map)) => map.is_empty(),
            (Self::Empty, _) => true,
        }
    }
}

impl Expression {
    fn draw(rng: &mut Rng, fields: &[(String, Type)], records: &[Value], depth: usize) -> Self {
        let choice = if depth == 0 { 0 } else { rng.below(6) };
        let mut inner = || Self::draw(rng, fields, records, depth - 1);
        match choice {
            3 => Self::Any(vec![inner(), inner()]),
            4 => Self::All(vec![inner(), inner()]),
            5 => Self::Not(Box::new(inner())),
            _ => Self::condition(rng, fields, records),
        }
    }

    /// Generates a condition. The operand is often taken from one of the records.
    fn condition(rng: &mut Rng, fields: &[(String, Type)], records: &[Value]) -> Self {
        let (name, kind) = rng.pick(fields);
        let segment =
            |name: &str| if name == "*" { ((*rng.pick(&KEYS)).to_owned(), true) } else { (name.to_owned(), false) };
        let path: Vec<(String, bool)> = name.split('.').map(segment).collect();
        let mut present: Vec<&Value> = records.iter().flat_map(|record| values_at(record, &path)).flatten().collect();
        present.push(&Value::Null);
        let example = *rng.pick(&present);
        let word = example.as_str().filter(|text| !text.contains(['"', '`'])).unwrap_or(*rng.pick(&WORDS)).to_owned();
        let test = match (kind, rng.below(5)) {
            // The model's matcher is too slow for long strings.
            (Text, 0) if present.iter().all(|value| value.as_str().is_none_or(|text| text.len() < 12)) => {
                Test::Matches(Pattern::draw(rng))
            }
            (Text, 1) => Test::Contains(word.chars().skip(1).take(3).collect()),
            (Text, _) => Test::Text(word),
            (Number, _) => Test::Number(example.as_i64().unwrap_or(*rng.pick(&[0, 0, -1, 80]))),
            (Flag, _) => Test::Flag(rng.one_in(2)),
            (Checks, _) | (Collection, 0 | 1) => Test::Empty,
            (Collection, _) => {
                Test::Contains((*rng.pick(if name.ends_with("Tags") { &WORDS[1..] } else { &KEYS[..] })).into())
            }
        };
        Self::Condition { path, test, negated: rng.one_in(3) }
    }

    fn holds(&self, record: &Value) -> bool {
        match self {
            Self::Any(parts) => parts.iter().any(|part| part.holds(record)),
            Self::All(parts) => parts.iter().all(|part| part.holds(record)),
            Self::Not(part) => !part.holds(record),
            Self::Condition { path, test, negated } => {
                values_at(record, path).into_iter().any(|value| value.is_some_and(|it| test.holds(it)) != *negated)
            }
        }
    }

    /// Prints the expression as an operand. `outer` is the precedence of the enclosing operator: 0 for `or`, 1 for
    /// `and` and 2 for `not`.
    fn print(&self, rng: &mut Rng, outer: u8) -> String {
        let space = *rng.pick(&[" ", " ", "  ", "\t", "\n"]);
        let tight = if rng.one_in(2) { space } else { "" };
        let mut join = |parts: &[Self], word: &str, own: u8| {
            let parts: Vec<String> = parts.iter().map(|part| part.print(rng, own)).collect();
            (parts.join(&format!("{space}{word}{space}")), own)
        };
        let (text, own) = match self {
            Self::Any(parts) => join(parts, "or", 0),
            Self::All(parts) => join(parts, "and", 1),
            Self::Not(part) => (format!("not{space}{}", part.print(rng, 2)), 2),
            Self::Condition { path, test, negated } => (print_condition(rng, path, test, *negated, [space, tight]), 2),
        };
        if own < outer || rng.one_in(8) { format!("({tight}{text}{tight})") } else { text }
    }
}

fn print_condition(
    rng: &mut Rng,
    path: &[(String, bool)],
    test: &Test,
    negated: bool,
    [space, tight]: [&str; 2],
) -> String {
    let mut field = path[0].0.clone();
    for (name, _) in &path[1..] {
        let is_indexed = name.contains('-') || rng.one_in(4);
        field += &if is_indexed { format!("[{tight}{}{tight}]", quoted(rng, name)) } else { format!(".{name}") };
    }
    let not = if negated { format!("not{space}") } else { String::new() };
    let value = match test {
        Test::Empty => return format!("{field}{space}is{space}{not}empty"),
        Test::Matches(pattern) => return format!("{field}{space}{not}matches{space}{}", quoted(rng, &pattern.text)),
        Test::Contains(text) if rng.one_in(2) => return format!("{}{space}{not}in{space}{field}", operand(rng, text)),
        Test::Contains(text) => return format!("{field}{space}{not}contains{space}{}", operand(rng, text)),
        Test::Text(text) => text.clone(),
        Test::Number(number) => number.to_string(),
        Test::Flag(true) => (*rng.pick(&["1", "t", "T", "true", "TRUE", "True"])).to_owned(),
        Test::Flag(false) => (*rng.pick(&["0", "f", "F", "false", "FALSE", "False"])).to_owned(),
    };
    format!("{field}{tight}{}{tight}{}", if negated { "!=" } else { "==" }, operand(rng, &value))
}

/// Prints a value. Names and numbers need no quotes.
fn operand(rng: &mut Rng, text: &str) -> String {
    let is_name = text.split('.').all(|part| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphabetic()));
    let is_bare = is_name && text != "not" || text == "-1.5" || text.parse::<i64>().is_ok();
    if is_bare && rng.one_in(2) { text.to_owned() } else { quoted(rng, text) }
}

/// Prints a string literal. `text` must not contain quotes.
pub(super) fn quoted(rng: &mut Rng, text: &str) -> String {
    if rng.one_in(2) {
        return format!("`{text}`");
    }
    format!("\"{}\"", text.replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r").replace('\t', "\\t"))
}

fn prefixed(prefix: &str, fields: &[Field]) -> Vec<(String, Type)> {
    fields.iter().map(|(name, kind)| (format!("{prefix}{name}"), *kind)).collect()
}

/// Returns the records in `response` that contain `mark`. The mark identifies the test case.
fn records(response: &Value, mark: &str) -> Vec<Value> {
    let all: Vec<&Value> = match response.get("Services").unwrap_or(response) {
        Value::Array(records) => records.iter().collect(),
        Value::Object(records) => records.values().collect(),
        _ => Vec::new(),
    };
    all.into_iter().filter(|record| record.to_string().contains(mark)).cloned().collect()
}

/// Reads a path, first without a filter and then with several filters. Compares each filtered result with the model's
/// result.
fn compare(path: String, fields: Vec<(String, Type)>, mark: String) -> Step {
    Step::new("GET", &path).accepted("text/valid-accepted", move |seen, rng| {
        let all = records(&seen.json(), &mark);
        let read = |_| {
            let expression = Expression::draw(rng, &fields, &all, 3);
            let text = format!("{}{}{}", rng.pick(&["", " "]), expression.print(rng, 0), rng.pick(&["", " "]));
            let expected: Vec<String> = all.iter().filter(|it| expression.holds(it)).map(Value::to_string).collect();
            let mark = mark.clone();
            Step::new("GET", &path).param("filter", &text).accepted("text/filter-selects", move |seen, _| {
                same(&text, &records(&seen.json(), &mark).iter().map(Value::to_string).collect(), &expected)
            })
        };
        Ok((0..6).map(read).collect())
    })
}

/// Generates a JSON map, or `null`.
fn draw_map(rng: &mut Rng, value: fn(&mut Rng) -> Value) -> Value {
    if rng.one_in(4) {
        return Value::Null;
    }
    let entry = |key: &&str| rng.one_in(2).then(|| ((*key).to_owned(), value(rng)));
    Value::Object(KEYS.iter().filter_map(entry).collect())
}

fn draw_word(rng: &mut Rng) -> Value {
    json!(rng.pick(&WORDS))
}

/// Generates a service. `name_key` is the JSON key for the service's name. The catalog API and the agent API use
/// different keys.
fn draw_service(rng: &mut Rng, name_key: &str, name: &str, id: &str) -> Value {
    let tags: Vec<Value> = (0..rng.below(3)).map(|_| draw_word(rng)).collect();
    json!({
        "ID": id,
        name_key: name,
        "Tags": rng.percent(80).then_some(tags),
        "Address": draw_word(rng),
        "Port": rng.pick(&[0, 80, 443]),
        "EnableTagOverride": rng.one_in(2),
        "Meta": draw_map(rng, draw_word),
        "TaggedAddresses": draw_map(rng, |rng| json!({"Address": draw_word(rng), "Port": rng.below(3)})),
        "Weights": rng.one_in(2).then(|| json!({"Passing": rng.between(1, 3), "Warning": rng.below(3)})),
    })
}

/// Registers nodes with services and checks, and reads the catalog's lists with filters.
pub(super) fn in_catalog(rng: &mut Rng, number: u64) -> Vec<Step> {
    let mark = format!("x{number}x");
    let nodes = [0, 1, 2].map(|node| format!("ext-{mark}{node}"));
    let instance =
        prefixed("", &NODE[..6]).into_iter().chain(prefixed("Node", &NODE[6..])).chain(prefixed("Service", SERVICE));
    let instance = instance.map(|(name, kind)| (name.replace("ServiceService", "ServiceName"), kind));
    let health = [
        prefixed("Node.", NODE),
        prefixed("Service.", SERVICE),
        prefixed("Checks.", CHECK),
        vec![("Checks".into(), Checks); 2],
    ];
    let lists = [
        ("catalog/nodes".to_owned(), prefixed("", NODE)),
        (format!("catalog/service/{mark}"), instance.collect()),
        (format!("catalog/node/{}", nodes[0]), prefixed("", SERVICE)),
        (format!("health/service/{mark}"), health.concat()),
        (format!("health/checks/{mark}"), prefixed("", CHECK)),
        ("health/state/any".to_owned(), prefixed("", CHECK)),
    ];
    let mut steps: Vec<Step> =
        (0..3).map(|_| rng.pick(&lists).clone()).map(|(path, fields)| compare(path, fields, mark.clone())).collect();
    for (at, node) in nodes.iter().enumerate() {
        let id = format!("{mark}-{at}");
        let check = |check: u64| {
            json!({
                "CheckID": format!("c{check}"),
                "Name": rng.pick(&["disk", "ping"]),
                "Status": rng.pick(&["passing", "warning", "critical"]),
                "Notes": draw_word(rng),
                "Output": draw_word(rng),
                "Type": rng.pick(&["", "ttl"]),
                "ServiceID": if rng.one_in(3) { "" } else { id.as_str() },
            })
        };
        let checks: Value = (0..(at as u64 + number) % 3).map(check).collect();
        let registration = json!({
            "ID": rng.one_in(2).then(|| rng.uuid().to_string()),
            "Node": node,
            "Address": format!("192.0.2.{}", rng.between(1, 2)),
            "TaggedAddresses": draw_map(rng, draw_word),
            "NodeMeta": draw_map(rng, draw_word),
            "Service": draw_service(rng, "Service", &mark, &id),
            "Checks": checks,
        });
        steps = vec![Step::new("PUT", "catalog/register").body(registration).then(steps)];
    }
    steps.extend(nodes.map(|node| Step::new("PUT", "catalog/deregister").body(json!({"Node": node}))));
    steps
}

/// Registers services with an agent, and reads the agent's lists with filters.
pub(super) fn on_agent(rng: &mut Rng, number: u64) -> Vec<Step> {
    let mark = format!("x{number}x");
    let ids = [0, 1, 2].map(|service| format!("{mark}-{service}"));
    let lists = [("agent/services", SERVICE), ("agent/checks", CHECK)];
    let mut steps = Vec::from(lists.map(|(path, fields)| compare(path.to_owned(), prefixed("", fields), mark.clone())));
    for id in &ids {
        let mut service = draw_service(rng, "Name", &mark, id);
        // If tag overrides were enabled, anti-entropy could change the tags while the case reads them.
        service["EnableTagOverride"] = json!(false);
        service["Check"] = json!({"TTL": "24h", "Notes": draw_word(rng), "Status": rng.pick(&["passing", "warning"])});
        steps = vec![Step::new("PUT", "agent/service/register").body(service).then(steps)];
    }
    steps.extend(ids.map(|id| Step::new("PUT", &format!("agent/service/deregister/{id}"))));
    steps
}

/// Returns a step that sends an edge case. The expression is either invalid, exactly at a limit, or just over a limit.
pub(super) fn invalid(rng: &mut Rng) -> Step {
    let read = |path: &str, text: &str| Step::new("GET", path).param("filter", text);
    match rng.below(5) {
        0 | 1 => {
            let (marked, expected) = *rng.pick(&MALFORMED);
            let before = *rng.pick(&["", "Node == `é` or ", "not Meta is empty and not "]);
            let text = format!("{before}{marked}");
            let position = text.find('^').expect("a malformed expression should have a mark") + 1;
            read("catalog/nodes", &text.replace('^', "")).refused(format!("expected {expected} at byte {position}"))
        }
        2 | 3 => {
            let (text, reason) = *rng.pick(&MISTYPED);
            read("health/service/web", text).refused(reason)
        }
        _ => {
            let excess = rng.below(2) as usize;
            let (text, reason) = match rng.below(4) {
                0 => (vec!["(Node == a)"; 64 + excess].join(" or "), "more than 64 conditions"),
                1 => (vec!["Node matches a"; 8 + excess].join(" and "), "more than 8 `matches` conditions"),
                2 => (format!("{}Node == a", "not ".repeat(64 + excess)), "nested more than 64 levels"),
                _ => (
                    format!("not {}Node == a{}", "(".repeat(63 + excess), ")".repeat(63 + excess)),
                    "nested more than 64",
                ),
            };
            let step = read("catalog/nodes", &text);
            if excess > 0 { step.refused(reason) } else { step.then(Vec::new()) }
        }
    }
}
