//! Tests of the patterns, and of the paths that a request reaches.

use bytes::Bytes;
use lictor_core::api::acl;
use lictor_core::exec::coordinator::Options;
use lictor_core::exec::layout::CommandSpec;

use super::*;
use crate::{Api, Peer, Translation};

fn parse(blocked: &[&str], writers: &[&str]) -> Result<Restrictions, String> {
    let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    Restrictions::new(&owned(blocked), &owned(writers))
}

#[test]
fn blocked_node_is_blocked_in_every_spelling() {
    let restrictions = parse(&["/v1/catalog/node/%C3%84rger", "/v1/health/node/k", "/v1/kv/%C3%84"], &[]).unwrap();
    for path in ["/v1/catalog/node/Ärger", "/v1/catalog/node/äRGER1", "/v1/health/node/\u{212a}"] {
        assert!(restrictions.blocks(path.as_bytes()), "{path}");
    }
    for path in ["/v1/catalog/node/arger", "/v1/kv/ä"] {
        assert!(!restrictions.blocks(path.as_bytes()), "{path}");
    }
}

#[test]
fn only_keys_are_case_sensitive() {
    let restrictions = parse(&["/v1/kv/a%20b", "/v1/kv/.", "/v1/kv/%2A", "/v1/catalog/node/db"], &[]).unwrap();
    for path in ["/v1/kv/a b/c", "/v1/kv/.hidden", "/v1/kv/*", "/v1/catalog/node/DB1"] {
        assert!(restrictions.blocks(path.as_bytes()), "{path}");
    }
    for path in ["/v1/kv/A b", "/v1/kv/a", "/v1/catalog/nodes"] {
        assert!(!restrictions.blocks(path.as_bytes()), "{path}");
    }
}

#[test]
fn replication_status_is_blocked_only_by_its_own_path() {
    let is_blocked = |prefix| parse(&[prefix], &[]).unwrap().blocks_request(&acl::Request::Replication.into());
    assert!(is_blocked("/v1/acl"));
    assert!(!is_blocked("/v1/snapshot"));
}

#[test]
fn entries_that_cannot_match_are_rejected() {
    for prefix in ["", "v1/acl", "/v1//acl", "/v1/../acl", "/v1/%zz", "/v1/kv/*", "/v1/*/list"] {
        assert!(parse(&[prefix], &[]).is_err(), "{prefix}");
    }
    for network in ["", "10.0.0.0/33", "localhost"] {
        assert!(parse(&[], &[network]).is_err(), "{network}");
    }
}

#[test]
fn only_listed_addresses_may_write() {
    let restrictions = parse(&[], &["10.1.2.3/8", "2001:db8::1"]).unwrap();
    let may_put = |ip: &str| restrictions.check(b"/v1/kv/a", true, ip.parse().ok()).is_ok();
    assert!(["10.9.9.9", "::ffff:10.0.0.1", "2001:db8::1", "a Unix socket"].into_iter().all(may_put));
    assert!(!["11.0.0.1", "127.0.0.1", "2001:db8::2"].into_iter().any(may_put));
}

#[test]
fn transactions_and_snapshots_do_not_reach_a_blocked_key() {
    let is_refused = |blocked: &str, has_acl: bool, (method, target): (&str, &str), body: String| {
        let restrictions = Restrictions::new(&[blocked.to_owned()], &[]).unwrap();
        let acl_datacenter = has_acl.then(|| "dc1".to_owned());
        let request = http::Request::builder().method(method).uri(target).body(Bytes::from(body)).unwrap();
        let api = Api::new(crate::Options { restrictions, acl_datacenter, ..crate::Options::new("dc1") });
        matches!(api.translate(request, Peer::local()), Translation::Respond(it) if it.body() == BLOCKED.as_bytes())
    };
    for (verb, key, expected) in [
        ("get", "app/secret", true),
        ("set", "app/secret/a", true),
        ("get-tree", "app/", true),
        ("delete-tree", "a", true),
        ("get", "app/", false),
        ("get-tree", "app/public", false),
    ] {
        let node = r#"{"Node": {"Verb": "get", "Node": {"Node": "a"}}}"#;
        let body = format!(r#"[{node}, {{"KV": {{"Verb": "{verb}", "Key": "{key}"}}}}]"#);
        assert_eq!(is_refused("/v1/kv/app/secret", false, ("PUT", "/v1/txn"), body), expected, "{verb} {key}");
    }
    for method in ["GET", "PUT"] {
        let refuses = |blocked, has_acl| is_refused(blocked, has_acl, (method, "/v1/snapshot"), String::new());
        assert!(refuses("/v1/kv/app/secret", false) && refuses("/v1/kv", false));
        assert!(!refuses("/v1/kv/app/secret", true) && !refuses("/v1/agent/", false));
    }
}

#[test]
fn job_is_checked_against_its_keys_event_and_selection() {
    let shell = CommandSpec::Command("true".to_owned());
    let named = CommandSpec::Named { name: "reboot".to_owned(), params: [].into() };
    for (entry, command, options) in [
        ("/v1/kv/secret/", &shell, Options { prefix: "secret".to_owned(), ..Options::default() }),
        ("/v1/kv/_rexec/named/reboot/", &named, Options::default()),
        ("/v1/event/fire/_lictor-run:reboot", &named, Options::default()),
        ("/v1/health/service/db", &shell, Options { service_name: "db".to_owned(), ..Options::default() }),
        ("/v1/catalog", &shell, Options { filter: "Node == a".to_owned(), ..Options::default() }),
    ] {
        let restrictions = parse(&[entry], &[]).unwrap();
        assert!(restrictions.check_job(command, &options).is_err(), "{entry}");
        assert!(restrictions.check_job(&shell, &Options::default()).is_ok(), "{entry}");
    }
}
