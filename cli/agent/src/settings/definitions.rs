//! Parses and validates the service and check definitions in configuration files.

use lictor_api::definition;
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::registrations::Origin;
use serde_json::Value;

use crate::settings::{Kind, shapes, wrong};

impl Kind for Vec<ServiceDefinition> {
    const NAME: &'static str = "list of objects";

    /// Reads services with their checks. Errors have Consul's wording.
    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        let read = |value| {
            let service = definition::service_in_file(value, key.ends_with('s'))?;
            if service.name.is_empty() {
                return Err(format!("Failed to register service '{}': Service name missing", service.id));
            }
            let checks = fields(value, &["check", "checks"]).map(|(_, checks)| checks);
            for check in checks.flat_map(|checks| checks.as_array().map_or(std::slice::from_ref(checks), Vec::as_slice))
            {
                check_units(check, &service.name, remarks)?;
            }
            remarks.extend(definition::judge_service(value, &service, Origin::File)?);
            shapes::SERVICE.check("service", value).map_err(|why| format!("'{}': {why}", service.name))?;
            Ok(service)
        };
        objects(key, value)?.iter().map(read).collect()
    }

    fn overlaid(self, over: Self) -> Self {
        [self, over].concat()
    }
}

impl Kind for Vec<CheckDefinition> {
    const NAME: &'static str = "list of objects";

    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        let read = |value| {
            let check = definition::check_in_file(value, key.ends_with('s'))?;
            let name = if check.name.is_empty() { &check.id } else { &check.name };
            check_units(value, name, remarks)?;
            remarks.extend(definition::judge_check(value, &check, Origin::File)?);
            shapes::CHECK.check("check", value).map_err(|why| format!("'{name}': {why}"))?;
            Ok(check)
        };
        objects(key, value)?.iter().map(read).collect()
    }

    fn overlaid(self, over: Self) -> Self {
        [self, over].concat()
    }
}

/// Validates the unitless durations in a health check definition. A number without a unit means nanoseconds. A positive
/// value below 100 ms is rejected as a likely mistake, and a larger value causes a warning.
fn check_units(check: &Value, name: &str, remarks: &mut Vec<String>) -> Result<(), String> {
    const PLAUSIBLE_NANOS: f64 = 1e8;
    for (key, value) in fields(check, &["ttl", "interval", "timeout", "deregistercriticalserviceafter"]) {
        match value.as_f64() {
            Some(nanos) if nanos >= PLAUSIBLE_NANOS => {
                remarks.push(format!(
                    "'{name}': the \"{key}\" setting has no unit, so the value {value} is read as nanoseconds"
                ));
            }
            Some(nanos) if nanos > 0.0 => {
                return Err(format!(
                    "'{name}': the \"{key}\" setting needs a unit: write \"{value}s\" for {value} seconds"
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the fields of `object` whose names are in `names`. The comparison ignores case and underscores.
fn fields<'v>(object: &'v Value, names: &'v [&str]) -> impl Iterator<Item = (&'v String, &'v Value)> {
    let is_named = |key: &str| names.contains(&&*key.replace('_', "").to_ascii_lowercase());
    object.as_object().into_iter().flatten().filter(move |(key, _)| is_named(key))
}

/// Returns the objects under `key`. A plural key holds a list of objects, and any other key holds a single object.
fn objects<'v>(key: &str, value: &'v Value) -> Result<&'v [Value], String> {
    match value {
        Value::Array(all) if key.ends_with('s') => Ok(all),
        Value::Object(_) if !key.ends_with('s') => Ok(std::slice::from_ref(value)),
        _ => Err(wrong(key, if key.ends_with('s') { "a list of objects" } else { "an object" }, value)),
    }
}

/// Guesses which kind of definition `keys` belong to. Returns `"service"` if they are all service fields, `"check"` if
/// they are all check fields, and otherwise `None`.
pub(crate) fn definition_kind(keys: &[&str]) -> Option<&'static str> {
    let definition = Value::from_iter(keys.iter().map(|key| ((*key).to_owned(), Value::Null)));
    let kinds = [("service", &shapes::SERVICE), ("check", &shapes::CHECK)];
    kinds.into_iter().find(|(kind, shape)| shape.check(kind, &definition).is_ok()).map(|(kind, _)| kind)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn remarks(key: &str, value: &Value) -> Result<Vec<String>, String> {
        let mut remarks = Vec::new();
        match key.starts_with("service") {
            true => Vec::<ServiceDefinition>::read(key, value, &mut remarks).map(drop)?,
            false => Vec::<CheckDefinition>::read(key, value, &mut remarks).map(drop)?,
        }
        Ok(remarks)
    }

    #[test]
    fn incomplete_check_error_names_the_misspelled_key() {
        let mail = json!({ "name": "mail", "check": { "http": "http://127.0.62.250/", "intervall": "10s" } });
        assert_eq!(
            remarks("service", &mail).unwrap_err(),
            "Failed to register service 'mail': the check has no interval: set Interval, for example to \"10s\" \
             (unknown key intervall of the service's check, did you mean interval?)"
        );
        assert_eq!(
            remarks("checks", &json!([{ "id": "mem", "args": ["/bin/true"], "interval": "10s" }])),
            Ok(Vec::new())
        );
        assert!(
            remarks("check", &json!({ "name": "x", "os_service": "w" }))
                .unwrap_err()
                .contains("OSService checks are not supported")
        );
    }

    #[test]
    fn small_durations_without_a_unit_are_rejected() {
        let tcp = json!({ "name": "w", "tcp": "localhost:1", "interval": "10s", "timeout": 5 });
        assert_eq!(
            remarks("check", &tcp).unwrap_err(),
            "'w': the \"timeout\" setting needs a unit: write \"5s\" for 5 seconds"
        );
        assert!(remarks("service", &json!({ "name": "w", "checks": [tcp] })).is_err());
        assert!(remarks("service", &json!({ "name": "w", "Check": { "TTL": 30 } })).is_err());
        let exact = remarks("check", &json!({ "name": "w", "ttl": 30_000_000_000_u64, "timeout": 0 }));
        assert_eq!(
            exact.unwrap(),
            ["'w': the \"ttl\" setting has no unit, so the value 30000000000 is read as nanoseconds"]
        );
    }

    #[test]
    fn ignored_keys_cause_warnings_and_unknown_keys_are_refused() {
        let mut service = json!({ "name": "a", "kind": "x", "weights": { "passing": 3 }, "check": { "ttl": "1s" } });
        assert_eq!(
            remarks("service", &service).unwrap(),
            ["'a': the service's field `kind` has no effect in this release"]
        );
        service["colour"] = json!("red");
        assert_eq!(
            remarks("service", &service).unwrap_err(),
            "'a': unknown key colour in service: remove the key, or check the braces around it"
        );
    }
}
