//! Tests the binary when it is invoked as `consul`, and `version -format=json`.

use lictor_tests::installed::{Installed, ask, ready_file};
use lictor_tests::until;
use serde_json::Value;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn version_starts_with_consul_only_when_invoked_as_consul() {
    let installed = Installed::create();
    let (_, own) = installed.run("lictor", &["version"]);
    assert!(own.starts_with(&format!("Lictor v{VERSION}")), "{own}");
    for option in ["--version", "-v", "version"] {
        assert_eq!(installed.run("consul", &[option]), (Some(0), format!("Consul v1.10.0\n{own}")));
    }
}

#[test]
fn json_version_follows_the_name_and_always_has_both_versions() {
    let installed = Installed::create();
    for (name, version) in [("consul", "1.10.0"), ("lictor", VERSION)] {
        let json: Value = serde_json::from_str(&installed.run(name, &["version", "-format=json"]).1).unwrap();
        assert_eq!(
            [&json["Version"], &json["ConsulVersion"], &json["Lictor"]["Version"]],
            [version, "1.10.0", VERSION]
        );
    }
    let (status, output) = installed.run("consul", &["version", "-format=xml"]);
    assert!(status == Some(1) && output.contains("xml"), "{output}");
}

#[test]
fn banner_has_the_line_that_testcontainers_waits_for() {
    let installed = Installed::create();
    let agent = installed.start("consul", &["agent", "-dev", "-ports=auto", "-ready-file=ready"]);
    let ready = ready_file(&agent, &installed.path("ready"));
    let output = until("the banner", || Some(agent.output()).filter(|output| output.contains("Log data")));
    assert!(output.contains("==> Starting Consul agent...\n==> Consul agent running!\n"), "{output}");
    agent.wait_for_output("agent: Consul agent running!");
    assert!(output.contains(&format!("Version: 'v1.10.0' (Lictor v{VERSION})")), "{output}");
    assert_eq!(ask(&ready, "PUT", "/v1/kv/a", b"1").text(), "true");
}

#[test]
fn agent_that_cannot_start_never_claims_to_be_running() {
    let arguments = ["agent", "-dev", "-ports=auto", "-pid-file=missing/pid"];
    let (status, output) = Installed::create().run("consul", &arguments);
    assert!(status == Some(1) && !output.contains("agent running"), "{output}");
}
