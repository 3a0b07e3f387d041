//! Finds the `ca_path` settings of a running Consul agent with which Lictor would trust other CAs.

use std::path::PathBuf;

use lictor_runtime::tls::{Files, Material};
use serde_json::Value;

use super::report::Report;

/// The JSON pointers to the parts of `DebugConfig` that have `CAFile` and `CAPath`. Consul 1.12 replaced the first.
const SECTIONS: [&str; 3] = ["", "/TLS/InternalRPC", "/TLS/HTTPS"];

/// Examines the `DebugConfig` of `/v1/agent/self`. Reads the certificates that it names from this machine.
pub(super) fn examine(config: &Value, report: &mut Report) {
    let has_no_https = config["HTTPSAddrs"].as_array().is_some_and(Vec::is_empty);
    let used = SECTIONS.into_iter().filter(|pointer| !(has_no_https && pointer.ends_with("HTTPS")));
    let mut problems: Vec<String> = used.filter_map(|pointer| problem(config.pointer(pointer)?)).collect();
    problems.dedup();
    for why in problems {
        report.problem("setting", "ca_path", why);
    }
}

fn problem(section: &Value) -> Option<String> {
    let path = |field: &str| section[field].as_str().filter(|text| !text.is_empty()).map(PathBuf::from);
    // Reading a pipe or a device could block.
    let ca_path = path("CAPath").filter(|ca_path| path("CAFile").is_none() && ca_path.is_dir())?;
    let material = Material::load(&Files { ca_path: Some(ca_path), ..Files::default() }).ok()?;
    material.ca_path_warning().map(ToString::to_string)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[test]
    fn ca_path_is_a_problem_if_it_may_change_the_trusted_cas() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| if name.is_empty() { PathBuf::new() } else { directory.path().join(name) };
        for name in ["own", "own/other"] {
            fs::create_dir(path(name)).unwrap();
            let ca = rcgen::generate_simple_self_signed([]).unwrap().cert;
            fs::write(path(name).join("ca.pem"), ca.pem()).unwrap();
        }

        for (ca_file, ca_path, expected) in [
            ("own/ca.pem", "own/other", None),
            ("", "own", Some("skips those in its subdirectories")),
            ("remote.pem", "own", None),
            ("own/ca.pem", "own", None),
            ("own/ca.pem", "absent", None),
            ("own/ca.pem", "", None),
            ("", "own/other", None),
        ] {
            let files = json!({ "CAFile": path(ca_file), "CAPath": path(ca_path) });
            for config in [json!({ "TLS": { "InternalRPC": files, "HTTPS": files } }), files] {
                let mut report = Report::default();
                examine(&config, &mut report);
                let output = report.pretty();
                assert_eq!(output.matches("\"ca_path\"").count(), usize::from(expected.is_some()), "{output}");
                assert!(output.contains(expected.unwrap_or("No problems")), "{output}");
            }
        }
    }
}
