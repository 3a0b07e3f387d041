//! Finds the settings that Lictor implements, but whose default, precedence or meaning differs from Consul's.
//! `docs/reference/consul-differences.md` lists them. In this file, `theirs` is the `DebugConfig` of Consul's
//! `/v1/agent/self`.

use lictor_agent::daemon::Interpretation;
use lictor_core::config::Acl;
use lictor_core::registrations::validation::is_set;
use serde_json::Value;

use super::report::Report;

const KIND: &str = "setting";

/// The most addresses that Consul sends to a client without EDNS, whatever `udp_answer_limit` says.
const MAX_UDP_ANSWERS: i64 = 8;

/// The settings whose defaults differ: the key, the field of `DebugConfig`, and whether only servers use the setting.
const OTHER_DEFAULTS: [(&str, &str, bool); 6] = [
    ("performance.leave_drain_time", "LeaveDrainTime", false),
    ("limits.http_max_conns_per_client", "HTTPMaxConnsPerClient", false),
    ("limits.rpc_max_conns_per_client", "RPCMaxConnsPerClient", true),
    ("limits.txn_max_req_len", "TxnMaxReqLen", false),
    ("gossip_wan.gossip_nodes", "GossipWANGossipNodes", true),
    ("check_reap_interval", "CheckReapInterval", false),
];

/// Returns the first value that exists, because releases of Consul report a setting in different places.
fn first<'v>(theirs: &'v Value, pointers: &[&str]) -> &'v Value {
    pointers.iter().find_map(|pointer| theirs.pointer(pointer)).unwrap_or(&Value::Null)
}

/// Reports the values that mean something else to Lictor. Needs no configuration files.
pub(super) fn examine(theirs: &Value, report: &mut Report) {
    if theirs["Telemetry"]["MetricsPrefix"] == "" {
        report.problem(KIND, "telemetry.metrics_prefix", "an empty prefix means consul, so metrics would be renamed");
    }
    if theirs["DNSDomain"] == "" {
        report.problem(KIND, "domain", "an empty domain means consul, so DNS names would change");
    }
    examine_check_tls(theirs, report);

    let mut note = |is_affected: bool, key: &str, why: &str| {
        if is_affected {
            report.note(KIND, key, why);
        }
    };
    for (key, field) in [
        ("limits.http_max_conns_per_client", "HTTPMaxConnsPerClient"),
        ("limits.rpc_max_conns_per_client", "RPCMaxConnsPerClient"),
    ] {
        let is_unlimited = theirs[field].as_i64().is_some_and(|limit| limit <= 0);
        note(is_unlimited, key, "0 does not remove the limit: one address may use 75% of the connections");
    }
    note(
        theirs["DNSUDPAnswerLimit"].as_i64().is_some_and(|limit| !(1..=MAX_UDP_ANSWERS).contains(&limit)),
        "dns_config.udp_answer_limit",
        "answers may have more addresses, because 0 means 3 and Lictor has no maximum of 8",
    );
    note(
        theirs["EnableRemoteScriptChecks"] == true && theirs["EnableLocalScriptChecks"] == false,
        "enable_local_script_checks",
        "enable_script_checks overrides this setting, so scripts in configuration files would run",
    );
    note(
        is_set(first(theirs, &["/Logging/LogFilePath", "/LogFile"])),
        "log_file",
        "the current file has no timestamp in its name, and is named lictor.log if the path is a directory",
    );
    note(
        is_set(first(theirs, &["/Logging/EnableSyslog", "/EnableSyslog"])),
        "enable_syslog",
        "messages have the tag lictor instead of consul",
    );
    note(
        theirs["DevMode"] == true,
        "-dev",
        "Lictor always runs a server, logs at INFO and keeps the normal gossip timing",
    );
    let mut listeners =
        ["HTTPAddrs", "HTTPSAddrs", "DNSAddrs"].into_iter().filter_map(|field| theirs[field].as_array()).flatten();
    note(
        listeners.any(|address| address.as_str().is_some_and(|address| address.starts_with("tcp://0.0.0.0:"))),
        "client_addr",
        "0.0.0.0 serves only IPv4. If clients use IPv6, set \"0.0.0.0 ::\" after the switch",
    );
}

fn examine_check_tls(theirs: &Value, report: &mut Report) {
    const KEY: &str = "enable_agent_tls_for_checks";
    if *first(theirs, &["/TLS/EnableAgentTLSForChecks", "/EnableAgentTLSForChecks"]) != true {
        return;
    }
    if theirs["AutoEncryptTLS"] == true {
        let why = "checks would present a certificate from a Lictor server's own CA, which services do not trust: \
                   replace auto_encrypt.tls with cert_file and key_file";
        report.problem(KIND, KEY, why);
    } else {
        let why = "checks verify their target's host name instead of server_name: set TLSServerName if they differ";
        report.note(KIND, KEY, why);
    }
}

/// Reports where Lictor's reading of the configuration files differs from the settings of the running agent.
pub(super) fn compare(theirs: &Value, ours: &Interpretation, report: &mut Report) {
    for ambiguity in &ours.ambiguities {
        report.problem(KIND, &ambiguity.name, ambiguity.detail);
    }
    compare_acl(theirs, &ours.config.acl, report);

    // Only Consul 1.12 and later have these fields, and let the narrower key turn the verification off.
    for (section, field, verifies) in
        [("https", "HTTPS", ours.verifies_https), ("internal_rpc", "InternalRPC", ours.verifies_rpc)]
    {
        if verifies && theirs["TLS"][field]["VerifyIncoming"] == false {
            let why = "Lictor would require client certificates, but Consul does not: set this key to false";
            report.problem(KIND, &format!("tls.{section}.verify_incoming"), why);
        }
    }

    let soa = ours.soa;
    let timers = [("Refresh", soa.refresh), ("Retry", soa.retry), ("Expire", soa.expire), ("Minttl", soa.min_ttl)];
    if timers.iter().any(|(field, ours)| theirs["DNSSOA"][field].as_u64().is_some_and(|it| it != u64::from(*ours))) {
        let why = "the timers would change. Lictor merges the blocks of several files, and Consul uses only the last";
        report.problem(KIND, "dns_config.soa", why);
    }

    let in_files = ours.config.settings.dns_recursors.len();
    if in_files > 0 && theirs["DNSRecursors"].as_array().is_some_and(|all| all.len() > in_files) {
        report.note(KIND, "recursors", "Lictor asks the servers of -recursor after those of the files, not before");
    }

    for (key, addresses, once, retried) in [
        ("start_join", &ours.start_join, "StartJoinAddrsLAN", "RetryJoinLAN"),
        ("start_join_wan", &ours.start_join_wan, "StartJoinAddrsWAN", "RetryJoinWAN"),
    ] {
        if !addresses.is_empty() && !is_set(&theirs[once]) && is_set(&theirs[retried]) {
            let why =
                "this release of Consul retries these addresses, but Lictor exits if none responds: use retry_join";
            report.problem(KIND, key, why);
        }
    }
    compare_defaults(theirs, ours, report);
}

fn compare_acl(theirs: &Value, ours: &Acl, report: &mut Report) {
    let Some(is_enabled) = theirs["ACLsEnabled"].as_bool() else { return };
    match (is_enabled, ours.is_on()) {
        (true, true) => {}
        (false, false) => return,
        (true, false) => {
            return report.problem(KIND, "acl.enabled", "the files do not enable access control: set this key to true");
        }
        (false, true) => {
            let why = "access control is disabled, but Lictor would enable it: acl_datacenter overrides this key";
            return report.problem(KIND, "acl.enabled", why);
        }
    }

    if let Some((primary, own)) = theirs["PrimaryDatacenter"].as_str().zip(ours.datacenter.as_deref())
        && !primary.is_empty()
        && primary != own
    {
        let why = format!("Consul uses {primary}, but Lictor would use {own}: set this key to {primary}");
        report.problem(KIND, "primary_datacenter", why);
    }
    // Consul 1.8 removed the setting, and always enforces these rules.
    if !ours.enforced.version_8 && theirs["ACLEnforceVersion8"] != false {
        let why = "operations on nodes, agents and sessions would need no token: remove this key";
        report.problem(KIND, "acl_enforce_version_8", why);
    }
}

/// Adds one note for all omitted settings whose defaults differ.
fn compare_defaults(theirs: &Value, ours: &Interpretation, report: &mut Report) {
    let omitted = OTHER_DEFAULTS.iter().filter(|(key, field, is_for_servers)| {
        !ours.given_keys.contains(key) && !theirs[field].is_null() && (ours.config.server || !is_for_servers)
    });
    let values: Vec<_> = omitted.map(|(key, field, _)| format!("{key} = {}", theirs[field])).collect();
    if !values.is_empty() {
        report.note(KIND, "", format!("Lictor has other defaults. To keep Consul's, set {}", values.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use lictor_agent::daemon;
    use serde_json::json;

    use super::*;

    fn interpretation(hcl: &str) -> Interpretation {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("a.hcl"), format!("bind_addr = \"127.0.0.1\"\n{hcl}")).unwrap();
        daemon::interpretation(&[directory.path().to_owned()], "").unwrap()
    }

    /// Returns the report about the configuration `hcl`, for an agent of Consul whose `DebugConfig` is `theirs`.
    fn findings(hcl: &str, theirs: &Value) -> Value {
        let mut report = Report::default();
        examine(theirs, &mut report);
        compare(theirs, &interpretation(hcl), &mut report);
        serde_json::to_value(report).unwrap()
    }

    fn names(findings: &Value) -> Vec<&str> {
        findings.as_array().unwrap().iter().map(|finding| finding["Name"].as_str().unwrap()).collect()
    }

    #[test]
    fn difference_is_named_only_if_the_agent_is_affected() {
        let acl = |more: Value| {
            let mut all = json!({ "ACLsEnabled": true });
            all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            all
        };
        let enabled = "acl { enabled = true }";
        let legacy = r#"acl_datacenter = "dc1" acl_enforce_version_8 = false"#;
        let problems = [
            (
                "enable_agent_tls_for_checks",
                "",
                json!({ "AutoEncryptTLS": true, "EnableAgentTLSForChecks": true }),
                json!({ "AutoEncryptTLS": true, "EnableAgentTLSForChecks": false }),
            ),
            ("domain", "", json!({ "DNSDomain": "" }), json!({ "DNSDomain": "consul." })),
            (
                "telemetry.metrics_prefix",
                "",
                json!({ "Telemetry": { "MetricsPrefix": "" } }),
                json!({ "Telemetry": { "MetricsPrefix": "consul" } }),
            ),
            ("acl.enabled", "", acl(json!({})), json!({ "ACLsEnabled": false })),
            ("acl.enabled", enabled, json!({ "ACLsEnabled": false }), acl(json!({}))),
            ("acl_enforce_version_8", legacy, acl(json!({})), acl(json!({ "ACLEnforceVersion8": false }))),
            (
                "primary_datacenter",
                enabled,
                acl(json!({ "PrimaryDatacenter": "dc2" })),
                acl(json!({ "PrimaryDatacenter": "dc1" })),
            ),
            (
                "dns_config.soa",
                "dns_config { soa { retry = 1 } }",
                json!({ "DNSSOA": { "Retry": 600 } }),
                json!({ "DNSSOA": { "Retry": 1, "Refresh": 3600 } }),
            ),
            (
                "start_join",
                r#"start_join = ["a"]"#,
                json!({ "RetryJoinLAN": ["a"] }),
                json!({ "StartJoinAddrsLAN": ["a"], "RetryJoinLAN": ["b"] }),
            ),
        ];
        let notes = [
            ("enable_agent_tls_for_checks", "", json!({ "TLS": { "EnableAgentTLSForChecks": true } }), json!({})),
            ("-dev", "", json!({ "DevMode": true }), json!({ "DevMode": false })),
            ("log_file", "", json!({ "Logging": { "LogFilePath": "/a/" } }), json!({ "LogFile": "" })),
            ("enable_syslog", "", json!({ "EnableSyslog": true }), json!({ "EnableSyslog": false })),
            ("dns_config.udp_answer_limit", "", json!({ "DNSUDPAnswerLimit": 9 }), json!({ "DNSUDPAnswerLimit": 8 })),
            (
                "limits.http_max_conns_per_client",
                "limits { http_max_conns_per_client = 0 }",
                json!({ "HTTPMaxConnsPerClient": 0 }),
                json!({ "HTTPMaxConnsPerClient": 1 }),
            ),
            (
                "enable_local_script_checks",
                "",
                json!({ "EnableRemoteScriptChecks": true, "EnableLocalScriptChecks": false }),
                json!({ "EnableRemoteScriptChecks": true, "EnableLocalScriptChecks": true }),
            ),
            (
                "recursors",
                r#"recursors = ["127.0.0.2"]"#,
                json!({ "DNSRecursors": ["127.0.0.3", "127.0.0.2"] }),
                json!({ "DNSRecursors": ["127.0.0.2"] }),
            ),
            (
                "client_addr",
                "",
                json!({ "DNSAddrs": ["tcp://0.0.0.0:53"] }),
                json!({ "DNSAddrs": ["tcp://10.0.0.0:53"] }),
            ),
        ];
        for (section, cases) in [("Problems", &problems[..]), ("Notes", &notes[..])] {
            for (key, hcl, affected, unaffected) in cases {
                assert_eq!(names(&findings(hcl, affected)[section]), [*key], "{affected}");
                let report = findings(hcl, unaffected);
                assert!(names(&report["Problems"]).is_empty() && names(&report["Notes"]).is_empty(), "{report}");
            }
        }
    }

    #[test]
    fn empty_start_join_is_no_problem() {
        assert_eq!(findings("start_join = []", &json!({ "RetryJoinLAN": ["a"] }))["Problems"], json!([]));
    }

    #[test]
    fn client_certificates_that_only_lictor_requires_are_a_problem() {
        let mut ours = interpretation("");
        ours.verifies_https = true;
        for (consul_verifies, status) in [(json!(false), 2), (json!(true), 0), (Value::Null, 0)] {
            let tls =
                json!({ "HTTPS": { "VerifyIncoming": consul_verifies }, "InternalRPC": { "VerifyIncoming": false } });
            let mut report = Report::default();
            compare(&json!({ "TLS": tls }), &ours, &mut report);
            assert_eq!(report.status(), status, "{consul_verifies}");
        }
    }

    #[test]
    fn one_note_lists_the_omitted_settings_with_other_defaults() {
        let theirs = json!({ "LeaveDrainTime": "5s", "TxnMaxReqLen": 524_288, "GossipWANGossipNodes": 3 });
        let note = |hcl| findings(hcl, &theirs)["Notes"][0]["Detail"].as_str().unwrap().to_owned();
        assert!(note("").ends_with(r#"set performance.leave_drain_time = "5s", limits.txn_max_req_len = 524288"#));
        let server = note("server = true\nlimits { txn_max_req_len = 1 }");
        assert!(server.ends_with(r#"leave_drain_time = "5s", gossip_wan.gossip_nodes = 3"#), "{server}");
    }
}
