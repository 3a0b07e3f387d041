//! Fuzz targets for text that users write: ACL rules, durations, and definitions of services and checks.

use std::str::from_utf8;

use lictor_api::{definition, go_json};
use lictor_core::acl::Policy;
use lictor_core::{duration, hcl};

/// Parses the input as ACL rules and as a duration, and checks that valid values survive a round trip.
pub(crate) fn rules(input: &[u8]) {
    let Ok(text) = from_utf8(input) else { return };
    let _ = (Policy::parse_later(text), Policy::check_words(text));
    if let Ok(policy) = Policy::parse(text) {
        let written = policy.to_rules();
        assert_eq!(Policy::parse(&written).as_ref(), Ok(&policy), "{written}");
        assert_eq!(Policy::check_words(&written), Ok(()), "{written}");
    }
    if let Some(Some(parsed)) = duration::parse_positive(text) {
        assert_eq!(duration::parse_positive(&duration::format(parsed)), Some(Some(parsed)));
    }
}

pub(crate) fn rules_seeds() -> Vec<Vec<u8>> {
    let rules = [
        "key \"a/\" { policy = \"read\" }\nservice \"\" { policy = \"write\" }\nkeyring = \"deny\"",
        r#"{"key": {"": {"policy": "deny"}, "a": {"policy": "list"}}, "operator": "read"}"#,
        "event \"a\" { policy = \"write\" } # a\nquery_prefix \"b\" { policy = \"read\" }\nnode \"\" { policy = \"read\" }",
        "1h2m3.5s",
        "-1.5ms",
    ];
    rules.map(|text| text.as_bytes().to_vec()).to_vec()
}

/// Parses the input as HCL, and as a JSON definition of a service or check.
pub(crate) fn definitions(input: &[u8]) {
    if let Ok(text) = from_utf8(input) {
        let config = hcl::read_config(text);
        if let Ok(rules) = hcl::read(text) {
            assert_eq!(config, Ok(rules), "what rules may have means the same in configurations");
        }
    }
    if let Ok(value) = go_json::value(input) {
        let _ = definition::service(&value);
        let _ = definition::service_in_file(&value, false);
        let _ = definition::check(&value);
    }
}

pub(crate) fn definition_seeds() -> Vec<Vec<u8>> {
    let definitions = [
        r#"{"ID": "a", "Name": "web", "Tags": ["a"], "Port": 80, "Checks": [{"HTTP": "http://a", "Interval": "10s"}]}"#,
        "service {\n  name = \"web\"\n  port = 80\n  check { args = [\"/bin/true\"], interval = \"10s\" }\n}",
        "a = <<EOF\nb\nEOF\nb = [1, -2.5e3, true, { c = null }] // d",
        r#"{"Name": "a", "TTL": "10s", "Notes": "\u00e9\ud83d\ude00", "Header": {"a": ["b"]}}"#,
    ];
    definitions.map(|text| text.as_bytes().to_vec()).to_vec()
}
