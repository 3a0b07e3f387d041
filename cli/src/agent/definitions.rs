//! Services and checks in configuration files.

use std::time::Duration;

use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::registrations::Origin;
use lictor_http::definition;
use serde_json::Value;

use super::settings::{Kind, wrong};

impl Kind for Vec<ServiceDefinition> {
    const NAME: &'static str = "list of objects";

    /// Reads services with their checks. Errors have Consul's wording.
    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        let read = |value| {
            let service = definition::service_in_file(value, key.ends_with('s'))?;
            if service.name.is_empty() {
                return Err(format!("Failed to register service '{}': Service name missing", service.id));
            }
            remarks.extend(definition::judge_service(value, &service, Origin::File)?);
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
            remarks.extend(definition::judge_check(value, &check, Origin::File)?);
            Ok(check)
        };
        objects(key, value)?.iter().map(read).collect()
    }

    fn overlaid(self, over: Self) -> Self {
        [self, over].concat()
    }
}

/// Returns the objects of a key: a list if its name is in the plural, or else a single one.
fn objects<'v>(key: &str, value: &'v Value) -> Result<&'v [Value], String> {
    match value {
        Value::Array(all) if key.ends_with('s') => Ok(all),
        Value::Object(_) if !key.ends_with('s') => Ok(std::slice::from_ref(value)),
        _ => Err(wrong(key, if key.ends_with('s') { "a list of objects" } else { "an object" }, value)),
    }
}

/// Returns what has all these keys: a service or a check. Returns `None` if neither has.
pub(super) fn owner(keys: &[&str]) -> Option<&'static str> {
    let definition = Value::from_iter(keys.iter().map(|key| ((*key).to_owned(), Value::Null)));
    let name = "any".to_owned();
    let service = ServiceDefinition { name: name.clone(), ..ServiceDefinition::default() };
    let check = CheckDefinition { name, ttl: Duration::from_secs(1), ..CheckDefinition::default() };
    // Unknown keys are remarked on.
    if definition::judge_service(&definition, &service, Origin::File).is_ok_and(|remarks| remarks.is_empty()) {
        Some("service")
    } else if definition::judge_check(&definition, &check, Origin::File).is_ok_and(|remarks| remarks.is_empty()) {
        Some("check")
    } else {
        None
    }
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
    fn a_check_that_is_not_complete_is_refused_with_what_was_misspelt() {
        let mail = json!({ "name": "mail", "check": { "http": "http://127.0.62.250/", "intervall": "10s" } });
        assert_eq!(
            remarks("service", &mail).unwrap_err(),
            "Failed to register service 'mail': a check that is run needs an interval (unknown key intervall of the check \
             of service, did you mean interval?)"
        );
        assert_eq!(
            remarks("checks", &json!([{ "id": "mem", "args": ["/bin/true"], "interval": "10s" }])),
            Ok(Vec::new())
        );
        assert!(
            remarks("check", &json!({ "name": "x", "os_service": "w" })).unwrap_err().contains("no OSService checks")
        );
    }

    #[test]
    fn what_has_no_effect_is_told() {
        let service =
            json!({ "name": "a", "kind": "x", "weights": { "passing": 3 }, "colour": "red", "check": { "ttl": "1s" } });
        let told = ["'a': unknown key colour of the service", "'a': no effect in this release: kind of the service"];
        assert_eq!(remarks("service", &service), Ok(told.map(str::to_owned).to_vec()));
    }
}
