//! Tests of importing and exporting Consul archives, including round trips.

use bytes::Bytes;
use lictor_core::api::acl::{Kind, Token, TokenDetails};
use lictor_core::api::catalog::{Check, HealthCheckDefinition, Node, Service, ServiceAddress, ServiceDetails, Weights};
use lictor_core::api::kv::Entry;
use lictor_core::api::operator::Autopilot;
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::session::{Behavior, Session, Ttl};
use lictor_core::id::SessionId;
use lictor_core::store::Contents;
use lictor_core::time::Duration;
use proptest::prelude::*;
use uuid::Uuid;

use super::*;

const LIMIT: u64 = 1 << 30;

fn contents() -> Contents {
    let at = Index(7);
    let session = SessionId(Uuid::from_u128(7));
    let tagged = Some([("wan".to_owned(), "192.0.2.3".to_owned())].into());
    let node = Node {
        name: "elsewhere".into(),
        address: "10.1.2.3".into(),
        tagged_addresses: tagged,
        meta: [("rack".to_owned(), "4".to_owned())].into(),
        create_index: at,
        modify_index: at,
        ..Node::default()
    };
    let wan = ServiceAddress { address: "192.0.2.4".into(), port: 8081 };
    let service = Service {
        node: node.name.clone(),
        id: "web2".into(),
        name: "web".into(),
        tags: Some(vec!["green".into()]),
        port: 81,
        create_index: at,
        modify_index: Index(8),
        details: ServiceDetails::of(Weights { passing: 3, warning: 0 }, [("wan".to_owned(), wan)].into()),
        ..Service::default()
    };
    let definition =
        HealthCheckDefinition { tcp: "h:1".into(), interval: Duration::from_secs(9), ..Default::default() };
    let check = Check {
        node: node.name.clone(),
        id: "c".into(),
        service_id: "web2".into(),
        service_name: "web".into(),
        status: "critical".into(),
        definition: Some(Box::new(definition)),
        create_index: at,
        modify_index: at,
        ..Check::default()
    };
    let entry = |key: &'static [u8], value: &'static [u8], session| Entry {
        key: Bytes::from_static(key),
        value: Bytes::from_static(value),
        flags: u64::MAX,
        create_index: at,
        modify_index: at,
        lock_index: 1,
        session,
    };
    let query = Query {
        id: Uuid::from_u128(9),
        name: "near".into(),
        service: prepared::Service { service: "web".into(), tags: Some(vec!["green".into()]), ..Default::default() },
        create_index: at,
        modify_index: at,
        ..Query::default()
    };
    let holder = Session {
        id: session,
        name: "holder".into(),
        node: node.name.clone(),
        checks: vec!["c".into()],
        lock_delay: Duration::from_secs(3),
        behavior: Behavior::Delete,
        ttl: Ttl { text: "10s".into(), nanos: 10_000_000_000 },
        create_index: at,
        check_lists: None,
        agent: None,
    };
    let token = Token {
        id: "secret".into(),
        name: "reader".into(),
        create_index: at,
        modify_index: at,
        details: Some(Box::new(TokenDetails { accessor: Uuid::from_u128(0x700), ..TokenDetails::default() })),
        ..Token::default()
    };
    Contents {
        index: Index(9),
        nodes: vec![node],
        services: vec![service],
        checks: vec![check],
        coordinates: Vec::new(),
        sessions: vec![holder],
        entries: vec![entry(b"bytes", b"\x00\xff\xfe", None), entry(b"lock\xff", b"", Some(session))],
        queries: vec![query],
        tokens: vec![token],
        autopilot: Autopilot { cleanup_dead_servers: false, create_index: at, modify_index: at, ..Default::default() },
        policies: Vec::new(),
        reset_index: Index(0),
        ..Contents::default()
    }
}

fn archive(contents: &Contents) -> Vec<u8> {
    let mut archive = Vec::new();
    write(contents, Term(3), "", &std::env::temp_dir(), &mut archive).unwrap();
    archive
}

/// Builds an archive from pairs of a type byte and a record.
fn archive_of(records: &[(u8, serde_json::Value)]) -> Vec<u8> {
    let mut state = rmp_serde::to_vec_named(&serde_json::json!({ "LastIndex": 50 })).unwrap();
    for (kind, record) in records {
        state.push(*kind);
        state.extend(rmp_serde::to_vec_named(record).unwrap());
    }
    let meta = serde_json::json!({ "Version": 1, "ID": "x", "Index": 50, "Term": 2, "Size": state.len() });
    let mut archive = Vec::new();
    let size = state.len() as u64;
    let pieces = Box::new(std::iter::once(Bytes::from(state)));
    super::super::write::write_files(&meta, size, pieces, std::time::Duration::ZERO, &mut archive).unwrap();
    archive
}

fn read_back(mut archive: &[u8]) -> Result<(Contents, LeftOut), Error> {
    read_contents(&mut archive, LIMIT, &std::env::temp_dir()).map(|(_, contents, left_out)| (contents, left_out))
}

#[test]
fn exported_archive_round_trips() {
    let written = archive(&contents());
    assert!(is_one(&*written));
    let (read, left_out) = read_back(&written).unwrap();
    assert_eq!(read, contents());
    assert!(left_out.is_empty(), "{left_out}");
}

/// Checks that an export matches services and checks to their node case-insensitively. If a node is renamed from `web`
/// to `WEB`, its services and checks keep the old spelling.
#[test]
fn export_matches_node_names_ignoring_case() {
    let mut contents = contents();
    contents.services.iter_mut().for_each(|service| service.node = service.node.to_uppercase());
    contents.checks.iter_mut().for_each(|check| check.node = check.node.to_uppercase());
    let (read, _) = read_back(&archive(&contents)).unwrap();
    assert_eq!((read.services.len(), read.checks.len()), (contents.services.len(), contents.checks.len()));
}

#[test]
fn converted_archive_has_lictor_format() {
    let (file, _) = convert(&*archive(&contents()), LIMIT, &std::env::temp_dir()).unwrap();
    assert!(!is_one(&file));
    let mut file = file;
    file.rewind().unwrap();
    let mut decoder = snapshot::Decoder::new();
    let meta = super::super::read(&file, LIMIT, |piece| decoder.feed(piece).map_err(|error| error.to_string()));
    // The presence of a token implies that the ACL system was bootstrapped.
    let contents = Contents { reset_index: contents().tokens[0].create_index, ..contents() };
    assert_eq!((meta.unwrap().index, decoder.finish().unwrap().store.contents()), (9, contents));
}

/// Adds `CreateIndex` and `ModifyIndex` to a record.
fn indexed(kind: u8, mut value: serde_json::Value) -> (u8, serde_json::Value) {
    (value["CreateIndex"], value["ModifyIndex"]) = (5.into(), 6.into());
    (kind, value)
}

#[test]
fn modern_tokens_keep_their_permissions_in_a_round_trip() {
    use serde_json::json;

    let id = Uuid::from_u128;
    let policy =
        |n, rules: &str| indexed(records::POLICY, json!({ "ID": id(n), "Name": format!("p{n}"), "Rules": rules }));
    let token = |secret: &str, mut token: serde_json::Value| {
        token["SecretID"] = secret.into();
        indexed(records::TOKEN, token)
    };
    let template = |name: &str, of: serde_json::Value| json!({ "TemplateName": name, "TemplateVariables": of });
    let saved = archive_of(&[
        token("reader", json!({ "Policies": [{ "ID": id(11) }, { "ID": id(12) }] })),
        token("root", json!({ "Policies": [{ "ID": id(1) }] })),
        token("by-role", json!({ "Roles": [{ "ID": id(21) }], "ServiceIdentities": [{ "ServiceName": "web" }] })),
        token("brief", json!({ "ExpirationTime": "\0\0\0\t" })),
        token(
            "older",
            json!({ "Rules": "key \"a\" { policy = \"read\" } key_prefix \"\" { policy = \"write\" } acl = \"write\"" }),
        ),
        token("web", json!({ "TemplatedPolicies": [template("builtin/service", json!({ "Name": "web" }))] })),
        token(
            "dns",
            json!({ "TemplatedPolicies": [template("builtin/node", json!({ "name": "n" })), template("builtin/dns", json!(null))] }),
        ),
        token("gateway", json!({ "TemplatedPolicies": [template("builtin/api-gateway", json!({ "name": "g" }))] })),
        token("nomad", json!({ "TemplatedPolicies": [template("builtin/nomad-client", json!(null))] })),
        policy(13, "identity_prefix \"\" { policy = \"write\" }"),
        policy(11, "key_prefix \"secret/\" { policy = \"read\" } acl = \"read\""),
        policy(12, "key \"one\" { policy = \"write\" }"),
        indexed(records::ROLE, json!({ "ID": id(21), "Name": "r", "Policies": [{ "ID": id(12) }] })),
        (22, json!({ "Kind": "service-defaults" })),
        (16, json!({ "Key": "acl-token-bootstrap", "Value": 9 })),
    ]);
    let (read, left_out) = read_back(&saved).unwrap();
    let gateway = read.tokens.iter().find(|token| token.id == "gateway").unwrap().accessor();
    let expected =
        format!("config entries (1), templated ACL policies (1: token {gateway} with \"builtin/api-gateway\")");
    assert_eq!(left_out.to_string(), expected);
    for contents in [read_back(&archive(&read)).unwrap().0, read] {
        use lictor_core::acl::Access;

        let store = contents.into_store().unwrap();
        let of = |secret| store.authority(Some(secret), false).unwrap();
        assert!(of("root").may_manage() && !of("gateway").may_read_service("g"));
        assert_eq!(
            ["secret/a", "one", "one/more"].map(|key| of("reader").may_read_key(key.as_bytes())),
            [true, true, false]
        );
        assert!(of("by-role").may_write_key(b"one") && of("by-role").may_write_service("web"));
        assert!(of("older").may_read_key(b"ab") && !of("older").may_read_key(b"b"), "Consul ignores key_prefix there");
        assert_eq!(["reader", "older"].map(|secret| of(secret).acl_access()), [Access::Read, Access::Deny]);
        assert!(of("nomad").may_write_service("any") && !of("nomad").may_write_key(b"any"));
        assert!(of("web").may_write_service("web") && of("dns").may_read_query("q"));
        assert_eq!(store.token("brief").unwrap().expires().map(|time| time.as_secs()), Some(9));
        assert_eq!(store.reset_index(), Index(9));
    }
}

#[test]
fn jwt_methods_are_imported_and_other_methods_are_counted() {
    use serde_json::json;

    let id = |number: u128| Uuid::from_u128(number).to_string();
    let config =
        json!({ "JWKSURL": "https://a.test/keys", "ClockSkewLeeway": 5e9, "ClaimMappings": { "sub": "name" } });
    let rule = |number: u128, method: &str| {
        let variables = json!({ "name": "${value.name}" });
        let (kind, name) = ("templated-policy", "builtin/service");
        indexed(
            25,
            json!({ "ID": id(number), "AuthMethod": method, "BindType": kind, "BindName": name, "BindVars": variables }),
        )
    };
    let (read, left_out) = read_back(&archive_of(&[
        indexed(17, json!({ "AccessorID": id(9), "SecretID": "s", "AuthMethod": "ci", "Local": true })),
        rule(7, "CI"),
        rule(8, "pods"),
        indexed(27, json!({ "Name": "ci", "Type": "jwt", "MaxTokenTTL": 60_000_000_000_u64, "Config": config })),
        indexed(27, json!({ "Name": "pods", "Type": "kubernetes", "Config": null })),
    ]))
    .unwrap();
    let expected = format!(
        "ACL auth methods of types other than jwt (1: auth method \"pods\"), ACL binding rules of unsupported auth \
         methods (1: binding rule {} of \"pods\")",
        id(8)
    );
    assert_eq!(left_out.to_string(), expected);
    let ([method], [rule], [token]) = (&read.auth_methods[..], &read.binding_rules[..], &read.tokens[..]) else {
        panic!("{read:?}");
    };
    assert!(method.max_token_ttl == Duration::from_secs(60) && method.config.contains(":5000000000,"), "{method:?}");
    assert_eq!((&*rule.auth_method, &*rule.bind_vars_name), ("ci", "${value.name}"));
    assert!(token.auth_method() == Some("ci") && token.is_stored_locally(), "{token:?}");

    let (again, left_out) = read_back(&archive(&read)).unwrap();
    assert!(left_out.is_empty());
    assert_eq!((&again.auth_methods, &again.binding_rules), (&read.auth_methods, &read.binding_rules));
    assert_eq!(again.tokens, read.tokens);
    assert!(again.into_store().unwrap().auth_method("ci").is_some());
}

#[test]
fn autopilot_settings_may_be_newer_than_the_last_index() {
    let settings = serde_json::json!({ "MaxTrailingLogs": 250, "CreateIndex": 4, "ModifyIndex": 51 });
    let (read, _) = read_back(&archive_of(&[(9, settings)])).unwrap();
    assert_eq!(read.into_store().unwrap().index(), Index(51));
}

#[test]
fn invalid_utf8_is_imported_as_consuls_api_shows_it() {
    // `archive_of` can only write valid UTF-8, so encode a placeholder and overwrite it with the invalid bytes.
    let check = serde_json::json!({ "Node": "n", "CheckID": "c", "Status": "critical", "Output": "M??ller", "CreateIndex": 5, "ModifyIndex": 6 });
    let mut record =
        rmp_serde::to_vec_named(&serde_json::json!({ "Node": "n", "Address": "10.0.0.1", "Check": check })).unwrap();
    let at = record.windows(2).position(|pair| pair == b"??").unwrap();
    record[at..at + 2].copy_from_slice(b"\xfc\xe2");
    let state = [b"\x81\xa9LastIndex\x32", &[records::REGISTER][..], &record].concat();
    let (contents, left_out) = read::contents(&*state).unwrap();
    assert_eq!((&*contents.checks[0].output, left_out.is_empty()), ("M\u{fffd}\u{fffd}ller", true));
}

#[test]
fn peer_and_namespace_records_are_counted_and_skipped() {
    use serde_json::json;

    let node = |more: serde_json::Value| {
        let mut record = json!({ "Node": "n", "Address": "10.0.0.1", "CreateIndex": 5, "ModifyIndex": 6 });
        record.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        (records::REGISTER, record)
    };
    let service = json!({ "ID": "web", "Service": "web", "Address": "172.16.0.9", "CreateIndex": 5, "ModifyIndex": 6 });
    let query = |id: u8, service: serde_json::Value| {
        let id = Uuid::from_u128(id.into()).to_string();
        (records::QUERY, json!({ "ID": id, "Service": service, "CreateIndex": 5, "ModifyIndex": 6 }))
    };
    let targets = json!([{ "Datacenter": "dc2" }, { "Peer": "east" }, { "Datacenter": "dc3" }]);
    let archive = archive_of(&[
        node(json!({})),
        node(json!({ "PeerName": "east", "Address": "172.16.0.1" })),
        node(json!({ "PeerName": "east", "Service": service })),
        node(json!({ "PeerName": "east", "Check": { "CheckID": "c", "Status": "critical" } })),
        node(json!({ "Partition": "other", "Service": service })),
        (records::KV, json!({ "Key": "a", "Namespace": "default", "CreateIndex": 5, "ModifyIndex": 6 })),
        (records::KV, json!({ "Key": "a", "Namespace": "team", "CreateIndex": 5, "ModifyIndex": 6 })),
        query(1, json!({ "Service": "web", "Peer": "east" })),
        query(2, json!({ "Service": "web", "Failover": { "Targets": targets } })),
        (records::AUTOPILOT, json!({ "MinQuorum": 3 })),
        (32, json!({ "IP": "240.0.0.1" })),
        (35, json!({ "Name": "east" })),
        (99, json!([1, { "a": null }])),
    ]);
    let (read, left_out) = read_back(&archive).unwrap();
    assert_eq!(
        (read.nodes.len(), &*read.nodes[0].address, read.services.len(), read.checks.len()),
        (1, "10.0.0.1", 0, 0)
    );
    assert_eq!((read.entries.len(), read.queries.len()), (1, 1));
    assert_eq!(read.queries[0].service.failover.datacenters, Some(vec!["dc2".to_owned(), "dc3".to_owned()]));
    let expected = "autopilot min_quorum setting (1), checks imported from cluster peers (1), cluster peering \
                    records (1), failover targets in cluster peers or other namespaces or partitions (1), nodes \
                    imported from cluster peers (1), prepared queries that target cluster peers (1), records in \
                    non-default namespaces or partitions (2), records of type 99 (1), service mesh virtual IPs (1), \
                    services imported from cluster peers (1)";
    let counts: Vec<_> = left_out.counts().map(|(what, count)| format!("{what} ({count})")).collect();
    assert_eq!(counts.join(", "), expected);
}

#[test]
fn service_with_several_ports_keeps_its_default_port() {
    use serde_json::json;

    let ports = json!([{ "Name": "metrics", "Port": 9090 }, { "Name": "http", "Port": 8080, "Default": true }]);
    let service = json!({ "ID": "web1", "Service": "web", "Ports": ports });
    let (read, left_out) = read_back(&archive_of(&[indexed(0, json!({ "Node": "n", "Service": service }))])).unwrap();
    assert_eq!(read.services[0].port, 8080);
    assert_eq!(left_out.objects("additional ports of services").collect::<Vec<_>>(), ["service \"web\""]);
}

#[test]
fn export_replaces_legacy_tokens_and_names_what_consul_cannot_express() {
    let token = |number: u64, kind, rules: &str| Token {
        id: format!("s{number}"),
        name: format!("t{number}"),
        kind,
        rules: rules.to_owned(),
        create_index: Index(number),
        modify_index: Index(number),
        ..Token::default()
    };
    let foreign = TokenDetails { local_to: Some("dc2".to_owned()), ..TokenDetails::default() };
    let tokens = vec![
        token(1, Kind::Management, ""),
        token(2, Kind::Client, r#"key "a" { policy = "read" }"#),
        token(3, Kind::Client, r#"exec = "write""#),
        token(4, Kind::Client, "{{"),
        Token { details: Some(Box::new(foreign)), ..token(5, Kind::Management, "") },
    ];
    let contents = Contents { tokens, ..contents() };

    let warnings = export_warnings(&contents, "dc1");
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    assert!(warnings.iter().zip(["t3", "t4", "t5"]).all(|(warning, name)| warning.contains(name)), "{warnings:?}");
    assert!(exported_tokens::records(&contents, "dc1").iter().all(|(kind, _)| *kind != records::TOKEN_V1));

    let mut written = Vec::new();
    write(&contents, Term(3), "dc1", &std::env::temp_dir(), &mut written).unwrap();
    let read = read_back(&written).unwrap().0;
    assert!(read.tokens.iter().all(|token| token.kind == Kind::Client && token.rules.is_empty()));
    let store = read.into_store().unwrap();
    let of = |secret, allows| store.authority(Some(secret), allows).unwrap();
    assert!(of("s1", false).may_manage() && !of("s4", true).may_read_key(b"a") && store.token("s5").is_none());
    assert!(of("s2", false).may_read_key(b"ab") && !of("s2", false).may_read_key(b"b"));
}

#[test]
fn damage_is_an_error() {
    let whole = archive(&contents());
    for end in (0..whole.len()).step_by(13) {
        assert!(read_back(&whole[..end]).is_err(), "cut at {end}");
    }
    let odd = archive_of(&[(records::SESSION, serde_json::json!({ "ID": "no uuid" }))]);
    assert!(read_back(&odd).unwrap_err().to_string().contains("session \"no uuid\""));
    let policy = serde_json::json!({ "ID": "p", "Name": "odd", "Rules": "key \"a\" { policy = \"some\" }" });
    let token = serde_json::json!({ "SecretID": "s", "Policies": [{ "ID": "p" }] });
    let odd = archive_of(&[(records::POLICY, policy), (records::TOKEN, token)]);
    assert!(read_back(&odd).unwrap_err().to_string().contains("the ACL policy \"odd\" is invalid: Invalid key policy"));
    let twice = archive_of(&[(records::KV, serde_json::json!({ "Key": "a", "CreateIndex": 1, "ModifyIndex": 90 }))]);
    assert!(convert(&*twice, LIMIT, &std::env::temp_dir()).unwrap_err().to_string().contains("invalid create"));
}

proptest! {
    #[test]
    fn any_records_are_read_without_panic(records in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = read::contents(&[b"\x81\xa9LastIndex\x05", &records[..]].concat()[..]);
    }
}

#[test]
fn legacy_rules_keep_the_syntax_of_the_archives_writer() {
    use lictor_core::acl::Syntax;

    let rules = r#"key_prefix "a" { policy = "deny" }"#;
    let syntax_in = |archive: &[u8]| read_back(archive).unwrap().0.tokens[0].syntax;
    let token = serde_json::json!({ "ID": "secret", "Type": "client", "Rules": rules });
    let with_node = |node| archive_of(&[indexed(records::REGISTER, node), indexed(records::TOKEN_V1, token.clone())]);

    assert_eq!(syntax_in(&with_node(serde_json::json!({ "Node": "n" }))), Syntax::TOKEN);
    assert_eq!(syntax_in(&with_node(serde_json::json!({ "Node": "n", "Token": "" }))), Syntax::CONSUL_TOKEN);
}

#[test]
fn local_tokens_stay_local_and_login_tokens_keep_their_rules() {
    use serde_json::json;

    let (rules, services) = ("query_prefix \"\" { policy = \"read\" }", json!([{ "ServiceName": "web" }]));
    let (read, _) = read_back(&archive_of(&[
        indexed(17, json!({ "SecretID": "a", "Local": true })),
        indexed(17, json!({ "SecretID": "b", "AuthMethod": "ci", "Rules": rules, "ServiceIdentities": services })),
    ]))
    .unwrap();
    let token = |secret: &str| read.tokens.iter().find(|token| token.id == secret).unwrap();
    assert!(token("a").is_stored_locally() && !token("b").is_stored_locally());
    assert_eq!(token("b").rules, rules);
}
