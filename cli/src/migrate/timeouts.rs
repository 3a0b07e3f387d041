//! Finds the checks whose timeout would be shorter than in Consul, and recommends `check_default_timeout`.

use std::collections::BTreeSet;
use std::time::Duration;

use lictor_core::check_run::CheckSettings;
use lictor_core::config::Config;
use lictor_core::duration;
use lictor_core::migration::{Takeover, rehearsal};
use serde_json::Value;

use super::report::Report;

/// Consul's timeout for a network check that specifies none.
const CONSUL_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of checks that the note names.
const MAX_NAMED: usize = 5;

/// Adds a note if a check is affected. `settings` is Consul's `DebugConfig`, and `checks` its response to `/v1/agent/checks`.
/// `local` has the definitions from the agent's files, if the user has passed them.
pub(super) fn examine(settings: &Value, checks: &Value, local: Option<(&Config, &Takeover)>, report: &mut Report) {
    let mut names = local.map_or_default(|(config, takeover)| in_files(config, takeover));
    if names.is_empty() {
        names = reported(settings, checks);
    }
    if names.is_empty() {
        if local.is_none() && checks.as_object().is_some_and(|checks| checks.values().any(hides_interval)) {
            let why = "this release of Consul does not report the intervals of checks: add -data-dir to learn whether a \
                       check needs this setting";
            report.note("setting", "check_default_timeout", why);
        }
        return;
    }

    let mut listed = names.iter().take(MAX_NAMED).map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ");
    if names.len() > MAX_NAMED {
        listed += &format!(" and {} more", names.len() - MAX_NAMED);
    }
    let why = format!(
        "checks without a timeout will fail after one interval, instead of after 10 s: {listed}. Set \
         check_default_timeout = \"10s\" in Lictor's configuration to keep Consul's timeout"
    );
    report.note("setting", "check_default_timeout", why);
}

/// Returns the IDs of the checks whose runs the setting would change.
fn in_files(config: &Config, takeover: &Takeover) -> BTreeSet<String> {
    let mut settings = CheckSettings::default();
    settings.default_timeout = Some(CONSUL_TIMEOUT);
    let with_setting = rehearsal::checks_with(config, settings, takeover);
    let checks = rehearsal::checks(config, takeover).into_iter();
    checks.filter(|(id, run)| with_setting.get(id) != Some(run)).map(|(id, _)| id).collect()
}

/// Returns the affected checks that Consul reports. Older releases report intervals only for configuration files.
fn reported(settings: &Value, checks: &Value) -> BTreeSet<String> {
    let id = |item: &Value| {
        let mut texts = ["CheckID", "ID", "Name"].into_iter().filter_map(|key| item[key].as_str());
        texts.find(|text| !text.is_empty()).unwrap_or_default().to_owned()
    };
    let registered = checks.as_object().into_iter().flat_map(|checks| checks.values());
    let mut ids: BTreeSet<_> =
        registered.chain(items(&settings["Checks"])).filter(|it| is_affected(it)).map(id).collect();
    for service in items(&settings["Services"]) {
        if items(&service["Checks"]).chain([&service["Check"]]).any(is_affected) {
            ids.insert(format!("service:{}", id(service)));
        }
    }
    ids
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_affected(check: &Value) -> bool {
    let text = |key: &str| check[key].as_str().unwrap_or_default();
    let time = |key: &str| duration::parse_positive(text(key)).flatten();
    sends_requests(check)
        && time("Timeout").is_none()
        && time("Interval").is_some_and(|interval| interval < CONSUL_TIMEOUT)
}

fn hides_interval(check: &Value) -> bool {
    sends_requests(check) && check["Interval"].is_null()
}

fn sends_requests(check: &Value) -> bool {
    let text = |key: &str| check[key].as_str().unwrap_or_default();
    let is_kind = |kind: &str| !text(kind).is_empty() || text("Type").eq_ignore_ascii_case(kind);
    ["HTTP", "TCP", "GRPC", "H2PING"].into_iter().any(is_kind)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_requests_with_a_short_interval_and_no_timeout_are_affected() {
        let check = |id: &str, kind: &str, interval: &str, timeout: &str| json!({ "ID": id, kind: "a:1", "Interval": interval, "Timeout": timeout });
        let settings = json!({
            "Checks": [
                check("short", "TCP", "5s", "0s"),
                check("long", "TCP", "10s", "0s"),
                check("explicit", "HTTP", "1s", "1s"),
                check("udp", "UDP", "1s", "0s"),
            ],
            "Services": [{ "Name": "web", "Checks": [check("", "HTTP", "1s", "0s")] }, { "Name": "db" }],
        });
        let checks = json!({ "api": { "CheckID": "api", "Type": "grpc", "Interval": "2s", "Timeout": "" } });
        assert_eq!(Vec::from_iter(reported(&settings, &checks)), ["api", "service:web", "short"]);
    }

    #[test]
    fn data_directory_is_suggested_only_if_consul_hides_the_interval_of_a_request() {
        let suggests = |check: Value| {
            let mut report = Report::default();
            examine(&json!({}), &json!({ "c": check }), None, &mut report);
            report.pretty().contains("add -data-dir")
        };
        assert!(suggests(json!({ "CheckID": "c", "Type": "http" })));
        assert!(!suggests(json!({ "CheckID": "c", "Type": "http", "Interval": "30s" })));
        assert!(!suggests(json!({ "CheckID": "c", "Type": "ttl" })));
    }
}
