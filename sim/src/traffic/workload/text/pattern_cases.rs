//! Test cases that use regular expressions in filters, in query templates and in user events.

use lictor_core::rng::Rng;
use serde_json::{Value, json};

use super::expressions::quoted;
use super::pattern::Pattern;
use super::step::{Step, same};
use crate::world::kernel::rng::RngExt as _;

const RANGE: &str = "invalid character class range";
const ESCAPE: &str = "invalid escape sequence";
const CAPTURE: &str = "invalid named capture";
const PERL: &str = "invalid or unsupported Perl syntax";
const NESTED: &str = "invalid nested repetition operator";
const COUNT: &str = "invalid repeat count";
const ARGUMENT: &str = "missing argument to repetition operator";

/// Suffixes that make a pattern invalid. Each entry also holds Go's error message and the fragment that the message
/// quotes. A fragment of `None` means that the message quotes the whole pattern.
const INVALID: [(&str, &str, Option<&str>); 37] = [
    ("a**", NESTED, Some("**")),
    ("a+?*", NESTED, Some("+?*")),
    ("a{2}{3}", NESTED, Some("{2}{3}")),
    ("(*a)", ARGUMENT, Some("*")),
    ("|+?", ARGUMENT, Some("+?")),
    ("((?i){2})", ARGUMENT, Some("{2}")),
    ("(?i:?)", ARGUMENT, Some("?")),
    ("a{1001}", COUNT, Some("{1001}")),
    ("a{2,1001}", COUNT, Some("{2,1001}")),
    ("a{3,2}", COUNT, Some("{3,2}")),
    ("a{99999999999,}", COUNT, Some("{99999999999,}")),
    ("(a", "missing closing )", None),
    ("(?i:a", "missing closing )", None),
    ("a)", "unexpected )", None),
    ("[a", "missing closing ]", Some("[a")),
    ("[]", "missing closing ]", Some("[]")),
    ("[[:a", "missing closing ]", Some("[[:a")),
    ("[b-a]", RANGE, Some("b-a")),
    ("[[:letter:]]", RANGE, Some("[:letter:]")),
    ("[[:^^alpha:]]", RANGE, Some("[:^^alpha:]")),
    ("\\p{Nothing}", RANGE, Some("\\p{Nothing}")),
    ("\\p{sc=Greek}", RANGE, Some("\\p{sc=Greek}")),
    ("\\p{L", RANGE, Some("\\p{L")),
    ("(?P<a", CAPTURE, Some("(?P<a")),
    ("(?P<>a)", CAPTURE, Some("(?P<>")),
    ("(?<a-b>a)", CAPTURE, Some("(?<a-b>")),
    ("(?=a)", PERL, Some("(?=")),
    ("(?i-)", PERL, Some("(?i-)")),
    ("(?-i-s)", PERL, Some("(?-i-")),
    ("\\", "trailing backslash at end of expression", Some("")),
    ("\\C", ESCAPE, Some("\\C")),
    ("\\1a", ESCAPE, Some("\\1")),
    ("\\y", ESCAPE, Some("\\y")),
    ("\\é", ESCAPE, Some("\\é")),
    ("\\xg0", ESCAPE, Some("\\xg0")),
    ("\\x{}", ESCAPE, Some("\\x{}")),
    ("\\x{110000}", ESCAPE, Some("\\x{110000")),
];

/// Invalid template variables, each with its error.
const INVALID_VARIABLES: [(&str, &str); 4] = [
    ("${name.full", "expected closing brace"),
    ("${name.middle}", "unknown variable accessed: name.middle"),
    ("${len(1)}", "unknown function called: len"),
    ("${match(x)}", "match takes a number, not 'x'"),
];

/// Registers health checks whose notes hold the strings to match, and then filters the checks with the `matches`
/// operator.
pub(super) fn in_filters(rng: &mut Rng, number: u64) -> Vec<Step> {
    let (node, mut patterns, mut subjects) = (format!("ext-{number}"), Vec::new(), Vec::new());
    for _ in 0..4 {
        let pattern = Pattern::draw(rng);
        subjects.extend((0..4).map(|_| pattern.subject(rng)));
        patterns.push(if rng.one_in(2) { pattern.anchored("", true) } else { pattern });
    }
    let read = |pattern: Pattern| {
        let mut expected: Vec<String> = subjects.iter().filter(|it| pattern.find(it).is_some()).cloned().collect();
        expected.sort();
        let filter = format!("Notes matches {}", quoted(rng, &pattern.text));
        let step = Step::new("GET", &format!("health/node/{node}")).param("filter", &filter);
        step.accepted("text/pattern-matches", move |seen, _| {
            let notes = |check: &Value| check["Notes"].as_str().unwrap_or_default().to_owned();
            let mut actual: Vec<String> = seen.json().as_array().into_iter().flatten().map(notes).collect();
            actual.sort();
            same(&pattern.text, &actual, &expected)
        })
    };
    let reads = patterns.into_iter().map(read).collect();
    let check = |(id, notes): (usize, &String)| json!({"CheckID": format!("c{id}"), "Name": "c", "Notes": notes});
    let checks: Value = subjects.iter().enumerate().map(check).collect();
    vec![
        Step::new("PUT", "catalog/register")
            .body(json!({"Node": node, "Address": "192.0.2.1", "Checks": checks}))
            .then(reads),
        Step::new("PUT", "catalog/deregister").body(json!({"Node": node})),
    ]
}

/// Creates a query template that uses a pattern's capture groups as its tags. Checks how the template expands for
/// several names.
pub(super) fn in_template(rng: &mut Rng, number: u64) -> Vec<Step> {
    let (prefix, pattern) = (format!("q{number}-"), Pattern::draw(rng));
    let suffixes: Vec<String> = (0..4).map(|_| pattern.subject(rng)).collect();
    let is_whole = rng.one_in(3);
    let pattern = if rng.one_in(3) { pattern } else { pattern.anchored(&prefix, is_whole) };
    let removes_empty = rng.one_in(4);
    // The last tag names a group that does not exist.
    let tags: Vec<String> = (0..pattern.groups + 2).map(|group| format!("${{match({group})}}")).collect();
    let query = json!({
        "Name": prefix,
        "Template": {"Type": "name_prefix_match", "Regexp": pattern.text, "RemoveEmptyTags": removes_empty},
        "Service": {
            "Service": "${name.prefix}|${ name.suffix }|$${name.full}|${agent.segment}${name.full}",
            "Tags": tags,
            "Near": "${name.full}",
            "Failover": {"Datacenters": ["${name.full}"]},
            "NodeMeta": {"a": "${name.full}"},
            "ServiceMeta": {"a": "${name.full}"},
            "IgnoreCheckIDs": ["${name.full}"],
        },
    });
    let explain = |suffix: String| {
        let name = format!("{prefix}{suffix}");
        let mut tags = pattern.find(&name).unwrap_or_default();
        tags.resize(pattern.groups + 2, String::new());
        tags.retain(|tag| !(removes_empty && tag.is_empty()));
        let (expected, text) =
            (json!([format!("{prefix}|{suffix}|${{name.full}}|{name}"), tags]), pattern.text.clone());
        Step::new("GET", &format!("query/{name}/explain")).accepted("text/pattern-captures", move |seen, _| {
            let service = &seen.json()["Query"]["Service"];
            for path in ["/Near", "/Failover/Datacenters/0", "/NodeMeta/a", "/ServiceMeta/a", "/IgnoreCheckIDs/0"] {
                same(path, &service.pointer(path).and_then(Value::as_str), &Some(name.as_str()))?;
            }
            same(&text, &json!([service["Service"], service["Tags"]]), &expected)
        })
    };
    let mut next: Vec<Step> = suffixes.into_iter().map(explain).collect();
    vec![Step::new("POST", "query").body(query).accepted("text/valid-accepted", move |seen, _| {
        next.push(Step::new("DELETE", &format!("query/{}", seen.json()["ID"].as_str().unwrap_or_default())));
        Ok(next)
    })]
}

/// Sends an invalid pattern or a template with an invalid variable. The pattern goes to one of the routes that compile
/// patterns.
pub(super) fn invalid(rng: &mut Rng) -> Step {
    let template = |regexp: &str, service: &str| {
        let template = json!({"Type": "name_prefix_match", "Regexp": regexp});
        Step::new("POST", "query")
            .body(json!({"Name": "invalid", "Template": template, "Service": {"Service": service}}))
    };
    if rng.one_in(30) {
        let query = json!({"Name": "invalid", "Template": {"Type": "suffix"}, "Service": {"Service": "web"}});
        return Step::new("POST", "query").body(query).refused("Bad Template.Type 'suffix'");
    }
    if rng.one_in(10) {
        let (variable, reason) = *rng.pick(&INVALID_VARIABLES);
        return template("", variable).refused(format!("Bad format '{variable}' in Service.Service: {reason}"));
    }
    let (end, what, part) =
        if rng.one_in(100) { ("(?:a{1000}){1000}", "expression too large", None) } else { *rng.pick(&INVALID) };
    let text = if rng.one_in(3) { end.to_owned() } else { format!("(?:{}){end}", Pattern::draw(rng).text) };
    let reason = format!("error parsing regexp: {what}: `{}`", part.unwrap_or(&text));
    match rng.below(4) {
        0 => template(&text, "web").refused(format!("Bad Regexp: {reason}")),
        1 => {
            let which = *rng.pick(&["node", "service", "tag"]);
            let fire = Step::new("PUT", "event/fire/invalid").param(which, &text);
            let fire = if which == "tag" { fire.param("service", "web") } else { fire };
            fire.refused(format!("Invalid {which} filter: {reason}"))
        }
        _ => Step::new("GET", "catalog/nodes")
            .param("filter", &format!("Node matches {}", quoted(rng, &text)))
            .refused(reason),
    }
}
