//! Tests of the redaction and truncation of text for logs.

use lictor_core::log_text::{redact, truncate};
use proptest::prelude::*;

#[test]
fn only_secrets_are_masked() {
    for (text, redacted) in [
        (r#"Get "http://user:hunter2@h:1/a": refused"#, r#"Get "http://user:***@h:1/a": refused"#),
        ("socks5://:p@ss:w@[::1]:1 and https://u:pa/s#s@h", "socks5://:***@[::1]:1 and https://u:***@h"),
        (
            "HTTP GET http://h/?a=1&Token=s3&b=2&access_token=s4: 200",
            "HTTP GET http://h/?a=1&Token=***&b=2&access_token=***: 200",
        ),
        ("X-Consul-Token: s3, Authorization: Bearer s4", "X-Consul-Token: ***, Authorization: Bearer ***"),
        ("PUT /v1/acl/token/s3/clone, error", "PUT /v1/acl/token/***, error"),
        (
            "/v1/acl/info/s3 /v1/acl/destroy/s4 /v1/agent/token/s5",
            "/v1/acl/info/*** /v1/acl/destroy/*** /v1/agent/token/***",
        ),
        ("/ui/dc1/acls/s3 /ui/dc1/acls/tokens/s4", "/ui/dc1/acls/*** /ui/dc1/acls/tokens/***"),
        ("/v1/acl/token/self?token=s3", "/v1/acl/token/self?token=***"),
        ("ä \"eyJhbGciOiJFZERTQSJ9.e30.c2ln\" /a.b%20eyAiYWxnIjogIkVkRFNBIn0=.e30=.c-_n?c", "ä \"***\" /a.b%20***?c"),
        ("no key \"known\" in unknown", "no key \"***\" in unknown"),
    ] {
        assert_eq!(redact(text, &["known", ""]), redacted);
        assert_eq!(redact(redacted, &[]), redacted);
    }
    for plain in [
        "http://h:8080/a@b",
        "http://[::1]:80/@",
        "http://user@h:1/",
        "/v1/agent/token/dns",
        "/v1/acl/tokens",
        "token=",
        "framework-scheduler-canary.service.consul",
        "keyJar.tar.gz",
    ] {
        assert_eq!(redact(plain, &[]), plain);
    }
}

#[test]
fn long_text_is_truncated_at_a_character_boundary() {
    assert_eq!(truncate("aäb", 4), "aäb");
    assert_eq!(truncate("aäb", 2), "a... (4 bytes)");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn password_is_masked_in_any_surroundings(around in "(://|token=|/acls/|[ä:@/ ?a]){0,12}", password in "[a-zä:@/?#]{0,6}") {
        let text = format!("{around} http://user:x{password}SECRET@host/ {around}");
        let has_early_host = password.split(['/', '?', '#']).next().unwrap().contains('@') || password.contains("://");
        prop_assert!(has_early_host || !redact(&text, &["ä"]).contains("SECRET"), "{text}");
    }
}
