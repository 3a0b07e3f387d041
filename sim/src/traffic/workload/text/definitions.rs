//! Test cases for JSON definitions of services and checks. The definitions contain misspelled, unknown or unsupported
//! keys.

use lictor_core::rng::Rng;
use serde_json::{Value, json};

use super::step::{Step, same};
use crate::world::kernel::rng::RngExt as _;

/// Unknown keys in a service definition, each with the field that the error should suggest.
const SERVICE_TYPOS: [(&str, Option<&str>); 5] = [
    ("Adress", Some("Address")),
    ("Prot", Some("Port")),
    ("wieghts_", Some("Weights")),
    ("Pool", None),
    ("Owner", None),
];

/// Unknown keys in a check definition, each with the field that the error should suggest.
const CHECK_TYPOS: [(&str, Option<&str>); 5] = [
    ("Intervall", Some("Interval")),
    ("time_uot", Some("Timeout")),
    ("Intxrvxl", Some("Interval")),
    ("Inxxrvxl", None),
    ("Owner", None),
];

/// The maximum number of warnings for one object.
const MAX_WARNINGS: usize = 20;

/// A JSON object, with the warnings that it must cause.
struct Object {
    /// The name of the object in warnings.
    what: &'static str,
    value: Value,
    warnings: Vec<String>,
    /// The unknown keys, each with the remedy that the error must give. They are empty in `value`.
    unknown: Vec<(String, String)>,
}

impl Object {
    fn new(what: &'static str) -> Self {
        Self { what, value: json!({}), warnings: Vec::new(), unknown: Vec::new() }
    }

    /// Sets a field, using a random spelling of `key`. The words in `key` must be separated by underscores.
    fn set(&mut self, rng: &mut Rng, key: &str, value: Value) {
        let spellings = [key.replace('_', ""), key.to_lowercase(), key.replace('_', "").to_uppercase()];
        self.value[rng.pick(&spellings)] = value;
    }

    fn add_unknown(&mut self, (key, suggestion): (&str, Option<&str>)) {
        self.value[key] = json!("");
        let hint = suggestion.map_or_default(|near| format!(", did you mean {}?", near.to_lowercase()));
        self.warnings.push(format!("unknown key {key:.64} of the {}{hint}", self.what));
        let remedy = suggestion.map_or_else(|| "remove it".to_owned(), |near| format!("did you mean {near:?}?"));
        self.unknown.push((key.to_owned(), remedy));
    }

    /// Returns the value with a non-empty first unknown key, and the error for that key. `path` names the object in the error.
    fn misspelled(&self, path: &str) -> Option<(Value, String)> {
        let (key, remedy) = self.unknown.first()?;
        let mut value = self.value.clone();
        value[key] = json!("a");
        Some((value, format!("unknown field {key:?}{path}: {remedy}")))
    }

    /// Adds keys that have no effect. `ignored` lists keys that Consul supports but Lictor ignores. These keys cause a
    /// warning only if their value is not empty.
    fn add_extras(&mut self, rng: &mut Rng, typos: &[(&str, Option<&str>)], ignored: &[&str]) {
        for typo in typos {
            if rng.one_in(5) {
                self.add_unknown(*typo);
            }
        }
        if rng.one_in(10) {
            self.add_unknown((&"x".repeat(70), None));
        }
        for key in ignored {
            let is_set = rng.one_in(4);
            self.value[*key] = draw_value(rng, is_set);
            self.warnings
                .extend(is_set.then(|| format!("the {}'s field `{key}` has no effect in this release", self.what)));
        }
    }

    fn draw_check(rng: &mut Rng, what: &'static str) -> Self {
        let mut check = Self::new(what);
        check.set(rng, "TTL", json!("24h"));
        check.set(rng, "Notes", json!("kept"));
        check.add_extras(rng, &CHECK_TYPOS, &["ExposedPort", "Type"]);
        check
    }
}

/// Generates a value that enables a feature if `is_set` is true. Otherwise, generates an empty value.
fn draw_value(rng: &mut Rng, is_set: bool) -> Value {
    let values = match is_set {
        true => [
            json!(true),
            json!(0.5),
            json!("a"),
            json!([0, 1]),
            json!({"A": 0, "B": 1}),
            json!({"sidecar_service": {}}),
        ],
        false => [json!(false), json!(0), json!(""), json!([null]), json!({"A": {}}), json!({"SidecarService": null})],
    };
    rng.pick(&values).clone()
}

/// Returns test steps that register a service or a check whose definition has extra JSON fields. The agent must warn
/// about exactly those fields, and must keep the rest of the definition. It must refuse an unknown field with a value.
pub(super) fn valid(rng: &mut Rng, number: u64) -> Vec<Step> {
    let name = format!("d{number}");
    let (kind, mut object, checks) = if rng.one_in(3) {
        ("check", Object::draw_check(rng, "check"), vec![name.clone()])
    } else {
        let mut service = Object::new("service");
        service.set(rng, "Enable_Tag_Override", json!(true));
        service.add_extras(rng, &SERVICE_TYPOS, &["Locality"]);
        service.value[*rng.pick(&["Connect", "Proxy", "socket_path"])] = draw_value(rng, false);
        if rng.one_in(3) {
            let kind = *rng.pick(&["", "typical", "database"]);
            service.value["Kind"] = json!(kind);
            service.warnings.extend(
                (kind == "database").then(|| "the service's field `Kind` has no effect in this release".into()),
            );
        }
        let [listed, single] = [(); 2].map(|()| Object::draw_check(rng, "service's check"));
        service.set(rng, "Checks", json!([null, listed.value]));
        service.set(rng, "Check", single.value);
        service.warnings.extend(listed.warnings.into_iter().chain(single.warnings));
        ("service", service, vec![format!("service:{name}:1"), format!("service:{name}:2")])
    };
    object.set(rng, "Name", json!(name));
    let is_flooded = kind == "check" && rng.one_in(8);
    if is_flooded {
        (0..=MAX_WARNINGS).for_each(|key| object.add_unknown((&format!("unknown-{key}"), None)));
    }
    let target = format!("agent/{kind}/register");
    let misspelled = object.misspelled("").map(|(body, error)| Step::new("PUT", &target).body(body).refused(error));
    let read = Step::new("GET", "agent/checks").accepted("text/definition-kept", move |seen, _| {
        let all = seen.json();
        same(&checks.join(" "), &checks.iter().all(|id| all[id]["Notes"] == "kept"), &true)
    });
    let mut expected: Vec<String> = object.warnings.iter().map(|warning| format!("'{name}': {warning}")).collect();
    expected.sort();
    let register = Step::new("PUT", &target).body(&object.value);
    let register = register.accepted("text/definition-warnings", move |seen, _| {
        let mut actual = seen.warnings.clone();
        actual.sort();
        if is_flooded {
            same("the number of warnings", &actual.len(), &MAX_WARNINGS)?;
            expected.retain(|warning| actual.contains(warning));
        }
        same("the definition", &actual, &expected).map(|_| vec![read])
    });
    misspelled.into_iter().chain([register, Step::new("PUT", &format!("agent/{kind}/deregister/{name}"))]).collect()
}

/// Returns a step that registers a service whose check has an unknown key, and expects it to be rejected.
fn misspelled_check(mut service: Value, check: &Object, is_single: bool) -> Step {
    let path = if is_single { " in Check" } else { " in Checks[2]" };
    let (value, error) = check.misspelled(path).expect("the caller added an unknown key");
    match is_single {
        true => service["check"] = value,
        false => service["Checks"] = json!([null, {"TTL": "1h"}, value]),
    }
    Step::new("PUT", "agent/service/register").body(service).refused(error)
}

/// Returns a step that sends an invalid definition and expects it to be rejected.
pub(super) fn invalid(rng: &mut Rng) -> Step {
    let mut service = json!({"Name": "web", "ID": rng.pick(&["", "web-1"])});
    let id = if service["ID"] == "" { "web" } else { "web-1" };
    let mut check = Object::new("service's check");
    let reason = match rng.below(6) {
        0 => {
            let key = *rng.pick(&["Connect", "proxy", "Ports", "socket_path"]);
            service[key] = draw_value(rng, true);
            format!("{key} is not supported in this release")
        }
        1 => {
            service["Kind"] = rng.pick(&[json!("connect-proxy"), json!("mesh-gateway"), json!(1)]).clone();
            "Kind is not supported in this release".to_owned()
        }
        2 => {
            service["Address"] = json!(rng.pick(&["0.0.0.0", "::", "[::]"]));
            "Invalid service address".to_owned()
        }
        3 => {
            check.add_unknown(("HTPT", Some("HTTP")));
            let is_single = rng.one_in(2);
            return misspelled_check(service, &check, is_single);
        }
        4 => {
            check.add_unknown(CHECK_TYPOS[0]);
            check.set(rng, "TCP", json!("localhost:1"));
            return misspelled_check(service, &check, true);
        }
        _ => {
            let check = json!({"ID": "c", "Name": "disk", "TTL": "1h", "Status": "fine"});
            let step = Step::new("PUT", "agent/check/register").body(check);
            return step.refused("Failed to register check 'c': Bad check status");
        }
    };
    Step::new("PUT", "agent/service/register")
        .body(service)
        .refused(format!("Failed to register service '{id}': {reason}"))
}
