//! Reads the services in configuration files and converts them to HTTP API requests. `lictor services` uses this
//! module.

use std::path::PathBuf;

use lictor_api::definition;
use serde_json::{Map, Value};

use super::files::{self, Format};
use super::hcl;

/// A service that a configuration file defines.
#[derive(Debug)]
#[non_exhaustive]
pub struct ServiceInFile {
    /// The ID of the service, which defaults to its name.
    pub id: String,
    /// The name of the service.
    pub name: String,
    /// The body for `/v1/agent/service/register`.
    pub body: Value,
}

/// Returns the services in files and directories, and the warnings about those files.
///
/// # Errors
/// Returns a message for the user if a file is unreadable or is not a valid configuration file.
pub fn read(paths: &[PathBuf]) -> Result<(Vec<ServiceInFile>, Vec<String>), String> {
    let (mut services, mut warnings) = (Vec::new(), Vec::new());
    for path in paths {
        let mut skipped = Vec::new();
        let listed = files::list_files(path, None, &mut skipped)?;
        warnings.extend(skipped.iter().map(|file| files::skip_warning(file)));
        for file in listed {
            let (name, text) = (file.display().to_string(), files::read_text(&file)?);
            let remarks = files::parse(&name, &text, Format::of(&file).unwrap_or(Format::Json))?.remarks;
            warnings.extend(remarks.iter().map(|remark| format!("{name}: {remark}")));
            let Value::Object(settings) = hcl::parse(&text)?.value else { continue };
            for (key, value) in settings {
                match (&*key, value) {
                    ("service", one) => services.push(service(one)?),
                    ("services", Value::Array(all)) => {
                        for one in all {
                            services.push(service(one)?);
                        }
                    }
                    _ => warnings.push(format!("{name}: ignoring {key}, which is not part of a service definition")),
                }
            }
        }
    }
    Ok((services, warnings))
}

fn service(mut body: Value) -> Result<ServiceInFile, String> {
    let service = definition::service_in_file(&body, true)?;
    if let Some(fields) = body.as_object_mut() {
        adapt_to_api(fields);
    }
    let id = if service.id.is_empty() { service.name.clone() } else { service.id };
    Ok(ServiceInFile { id, name: service.name, body })
}

/// Rewrites the fields that have a different meaning in an API request than in a file.
fn adapt_to_api(service: &mut Map<String, Value>) {
    for (key, value) in service {
        let objects = match value {
            Value::Array(all) => all.as_mut_slice(),
            one => std::slice::from_mut(one),
        };
        for object in objects.iter_mut().filter_map(Value::as_object_mut) {
            if key == "weights" {
                // An omitted weight defaults to 1 in a file, but to 0 in a request.
                for weight in ["passing", "warning"] {
                    object.entry(weight).or_insert(Value::from(1));
                }
            } else if matches!(&**key, "check" | "checks")
                && let Some(id) = object.remove("id")
            {
                // The API ignores the `ID` field of a service's check, so pass it as `CheckID`.
                object.insert("checkid".to_owned(), id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_defines_the_same_service_as_the_file() {
        let text = r#"service {
            name = "web"
            weights { passing = 5 }
            meta { id = "kept" }
            check { id = "a", name = "first", ttl = "10s" }
            check { name = "second", tcp = "localhost:1", interval = "10s" }
        }"#;
        let in_file = hcl::parse(text).unwrap().value["service"].take();
        let read = service(in_file.clone()).unwrap();
        assert_eq!(read.id, "web");
        assert_eq!(definition::service(&read.body), definition::service_in_file(&in_file, false));
    }
}
