//! Tests of the import on a directory in memory.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::config::ScriptChecks;
use crate::id::PeerId;

#[derive(Clone, Debug, Default, PartialEq)]
struct Directory(BTreeMap<FileName, Vec<u8>>);

impl Directory {
    fn with(mut self, name: &str, content: impl Display) -> Self {
        self.0.insert(name.to_owned(), content.to_string().into_bytes());
        self
    }

    fn apply(&mut self, ops: &[FileOp]) {
        for op in ops {
            assert!(
                op.file().starts_with(FOLDER) || op.file().starts_with(LAST_RUN),
                "{op:?} changes a file of Consul"
            );
            let old = self.0.remove(op.file()).unwrap_or_default();
            self.0.extend(match op {
                FileOp::Write { file, bytes, .. } => {
                    Some((file.clone(), [&bytes[..], old.get(bytes.len()..).unwrap_or_default()].concat()))
                }
                FileOp::Rename { to, .. } => Some((to.clone(), old)),
                _ => None,
            });
        }
    }

    fn start(&mut self, config: &Config) -> Result<Takeover, Refusal> {
        Takeover::plan(&mut self.0, config).inspect(|takeover| self.apply(&takeover.ops))
    }
}

fn config() -> Config {
    let mut config = Config::new(PeerId::numbered(1), "a", "127.0.0.1:8300".parse().unwrap());
    config.acl.persists_tokens = true;
    config
}

fn check(service: &str, probe: &Value) -> Value {
    json!({"Check": {"CheckID": "c", "ServiceID": service}, "ChkType": probe})
}

fn consul() -> Directory {
    Directory::default()
        .with("services/01", json!({"Token": "secret", "Service": {"ID": "web", "Service": "web", "Tags": null}}))
        .with("services/02-1.tmp", "{")
        .with("checks/01", check("web", &json!({"TTL": 5, "Header": null})))
        .with("checks/state/01", json!({"CheckID": "c", "Status": "passing", "Expires": 9}))
        .with(TOKENS, json!({"agent_master": "secret", "dns": "secret"}))
        .with(keyring::LOCAL, json!(["AAAAAAAAAAAAAAAAAAAAAA=="]))
        .with(LAN_LOG, "alive: b 127.0.0.2:8301\n")
}

#[test]
fn interrupted_import_starts_over() {
    let ops = consul().start(&config()).unwrap().ops;
    // Consul may run between the two attempts.
    let finish = |mut directory: Directory| {
        directory.0.remove("checks/01");
        directory.start(&config()).unwrap();
        directory
    };
    for (done, next) in ops.iter().enumerate() {
        let mut directory = consul();
        directory.apply(&ops[..done]);
        assert_eq!(finish(directory.clone()), finish(consul()), "before {next:?}");
        assert_eq!(finish(directory.with(next.file(), "")), finish(consul()), "during {next:?}");
    }
}

#[test]
fn old_marker_does_not_prevent_the_import() {
    let mut directory = consul().with(OLD_MARKER, "");
    assert_eq!(directory.start(&config()).unwrap().ops, consul().start(&config()).unwrap().ops);
}

#[test]
fn only_a_directory_without_lictor_state_is_imported() {
    let mut imported = consul();
    let first = imported.start(&config()).unwrap();
    assert!(first.skipped.is_empty() && !first.imported.concat().contains("secret"), "{first:?}");
    let used = [consul().with("agent/members", ""), consul().with(&wal::segment_name(1), "")];
    for mut directory in used.into_iter().chain([imported.with("services/01", "{")]) {
        assert_eq!(directory.start(&config()).unwrap().ops, []);
    }
}

#[test]
fn later_run_of_consul_or_a_wipe_needs_a_decision() {
    let mut directory = consul();
    directory.start(&config()).unwrap();
    for log in ["clock: 2\n", "clock: 3\n"] {
        directory = directory.with(LAN_LOG, log);
        assert_eq!(directory.start(&config()).unwrap_err(), Refusal::ConsulRanAgain);
        directory.0.remove(LAST_RUN);
        assert!(directory.start(&config()).unwrap().imported.is_empty());
    }
    directory.0.retain(|name, _| !name.starts_with(FOLDER));
    assert_eq!(directory.start(&config()).unwrap_err(), Refusal::AlreadyImported);
    directory = directory.with(LAN_LOG, "clock: 4\n");
    assert!(!directory.start(&config()).unwrap().imported.is_empty());
    directory.0.retain(|name, _| name.starts_with(FOLDER) || name == LAST_RUN);
    assert_eq!(directory.start(&config()).unwrap().ops, []);
}

#[test]
fn damaged_file_is_named_but_not_quoted() {
    for content in ["", "{\"a", "\0\0", "\"secret\"", "[]", "{\"a\": 1}"] {
        for file in ["services/01", "checks/01", TOKENS, keyring::LOCAL, keyring::REMOTE] {
            let error = consul().with(file, content).start(&config()).unwrap_err().to_string();
            assert!(error.contains(file) && !error.contains("secret"), "{error}");
        }
        let skipped = consul().with("checks/state/01", content).start(&config()).unwrap().skipped;
        assert!(skipped[0].starts_with("checks/state/01: "), "{skipped:?}");
    }
}

#[test]
fn empty_cluster_is_refused_next_to_consuls_raft_files() {
    let mut founder = config();
    founder.gossip.bootstrap_expect = 3;
    for file in RAFT {
        let mut directory = consul().with(file, "");
        assert_eq!(directory.start(&founder).unwrap_err(), Refusal::EmptyCluster(file));
        assert!(!directory.clone().with(bootstrap::FILE, "").start(&founder).unwrap().imported.is_empty());
        directory.start(&config()).unwrap().check(&Recovered::default()).unwrap();
        assert!(directory.start(&founder).unwrap().check(&Recovered::default()).is_err());
    }
}

#[test]
fn server_without_a_value_only_joins_next_to_consuls_raft_files() {
    for (mut directory, must_rejoin) in [(consul().with(RAFT[0], ""), true), (consul(), false)] {
        let mut recovered = Recovered::default();
        directory.start(&config()).unwrap().restrict(&mut recovered);
        assert_eq!(recovered.must_rejoin, must_rejoin);
    }
}

#[test]
fn mesh_services_and_other_namespaces_are_skipped() {
    let mut directory = consul()
        .with("services/02", json!({"Service": {"ID": "p", "Service": "p", "Kind": "connect-proxy"}}))
        .with("checks/02", check("p", &json!({"TTL": 1})))
        .with("services/03", json!({"Service": {"ID": "web", "Service": "web", "Namespace": "team"}}));
    let takeover = directory.start(&config()).unwrap();
    assert_eq!(takeover.skipped.len(), 3);
    assert_eq!(takeover.ops, consul().start(&config()).unwrap().ops);
}

#[test]
fn scripts_need_explicit_permission() {
    for (policy, skipped) in [(ScriptChecks::All, 0), (ScriptChecks::FilesAndStored, 1), (ScriptChecks::Files, 1)] {
        let mut config = config();
        config.local.script_checks = policy;
        let mut directory = consul().with("checks/01", check("", &json!({"ScriptArgs": ["true"], "Interval": 1})));
        assert_eq!(directory.start(&config).unwrap().skipped.len(), skipped);
    }
}

#[test]
fn options_of_current_releases_are_converted() {
    let probe = json!({"H2PING": "a:1", "H2PingUseTLS": false, "TLSServerName": "a", "FailuresBeforeWarning": 2});
    let probe: records::Probe = serde_json::from_value(probe).unwrap();
    let options = probe.into_definition(records::Check::default(), String::new()).options();
    assert!(options.h2ping_without_tls && options.tls_server_name == "a" && options.failures_before_warning == 2);
}

#[test]
fn gossip_log_is_replayed() {
    let log =
        b"alive: a [::1]:1\nleave\nalive: b c [::1]:2\nalive: d [::1]:3\nnot-alive: d\nclock: 4\nalive: e [::1]:5";
    assert_eq!(records::members(log, false).keys().collect::<Vec<_>>(), ["b c"]);
    assert_eq!(records::members(log, true).keys().collect::<Vec<_>>(), ["a", "b c"]);
}
