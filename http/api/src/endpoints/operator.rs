//! `/v1/operator/*`: raft configuration and autopilot. The keyring is in `keyring.rs`.

use std::time::{Duration, SystemTime};

use http::StatusCode;
use lictor_core::api::operator::{Autopilot, Health, Peer, RaftConfiguration, Request, ServerHealth, Usage, Writes};
use lictor_core::id::{Index, PeerId};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use crate::endpoints::agent::info::api_version;
use crate::form::{Form, Parsing, Shape};
use crate::params::Params;
use crate::response::{self, HttpResponse, Refusal, Target};
use crate::schema::{self, Body};
use crate::types::{AutopilotJson, ClusterHealthJson, RaftConfigurationJson, RaftServerJson, ServerHealthJson};
use crate::{fields, go_json};
use lictor_core::api::load::{Caller, Cost};
use lictor_core::api::storage::{MAX_PARTS, Part, Quota, Sizes};
use lictor_core::api::{Read, Response, kv, refined};
use lictor_core::duration;

/// The raft protocol version in Consul's numbering. In version 3, servers are identified by ID.
const RAFT_PROTOCOL: &str = "3";
/// The name shown for a server whose node is unknown.
const UNKNOWN: &str = "(unknown)";

/// Parses a request for the servers that take part in raft.
pub(crate) fn raft_configuration(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::RaftConfiguration { read: form.params.read_at_once()? }, Shape::Json)
}

pub(crate) fn remove_peer(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::RemovePeer(peer(form.params)?), Shape::Empty)
}

pub(crate) fn transfer_leader(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, target| reply.is_ok().then(|| response::json(&json!({ "Success": true }), target)));
    form.call(Request::TransferLeader { to: server_id(form.params)? }, shape)
}

/// Parses a request for the autopilot settings.
pub(crate) fn autopilot(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::AutopilotConfiguration { read: form.params.read_at_once()? }, Shape::Json)
}

/// Parses an update of the autopilot settings, which are in the body.
pub(crate) fn set_autopilot(form: Form<'_>) -> Parsing {
    let malformed = |refusal: Refusal| Refusal::bad_request(format!("Error parsing cas value: {}", refusal.text));
    let cas = form.params.number("cas").map_err(malformed)?.map(Index);
    form.call(Request::SetAutopilotConfiguration { settings: settings(&form.body()?)?, cas }, Shape::Json)
}

/// Parses a request for the health of the servers.
pub(crate) fn health(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::AutopilotHealth, Shape::Json)
}

/// Parses a request for the autopilot state, which reports the health of the servers. The response uses Consul 1.9's
/// format, and has status 200 even if servers are unhealthy.
pub(crate) fn state(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, target| {
        let Ok(Response::Health(health)) = reply else { return None };
        let servers = health.servers.iter().map(|server| {
            let mut json = json!(ServerHealthJson::new(server, target));
            json["NodeStatus"] = json["SerfStatus"].clone();
            json["NodeType"] = "voter".into();
            json["Status"] = if server.leader {
                "leader"
            } else if server.voter {
                "voter"
            } else {
                "non-voter"
            }
            .into();
            (server.id.0.to_string(), json)
        });
        let ids = |fits: fn(&&ServerHealth) -> bool| health.servers.iter().filter(fits).map(|server| server.id.0);
        let state = json!({
            "Healthy": health.healthy,
            "FailureTolerance": health.failure_tolerance,
            "OptimisticFailureTolerance": health.failure_tolerance,
            "Servers": servers.collect::<Map<_, _>>(),
            "Leader": ids(|server| server.leader).next(),
            "Voters": ids(|server| server.voter).collect::<Vec<_>>(),
        });
        Some(response::json(&state, target))
    });
    form.call(Request::AutopilotHealth, shape)
}

/// Parses a request for the size of the catalog.
pub(crate) fn usage(form: Form<'_>) -> Parsing {
    form.check_method()?;
    if form.params.has("global") {
        return Err(Refusal::bad_request("?global is not supported: query each datacenter with ?dc").into());
    }
    form.call(Request::Usage { read: form.params.read_at_once()? }, Shape::Read)
}

/// Parses a request that asks whether the caller's view of the catalog is filtered. The answer depends only on the
/// token's rules, so it does not reveal whether a hidden object exists.
pub(crate) fn visibility(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, target| match reply {
        Ok(Response::Activity(activity)) => {
            Some(response::json(&json!({ "Filtered": !activity.sees_all_health }), target))
        }
        _ => None,
    });
    form.call(Request::Activity { events: 0, with_failing: false, read: form.params.read_at_once()? }, shape)
}

/// Parses a request for the callers that cause the most load on one server.
pub(crate) fn top(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, target| {
        let Ok(Response::Activity(activity)) = reply else { return None };
        let load = activity.load.as_ref()?;
        let cost =
            |it: &Cost| json!({ "Requests": it.requests, "Rows": it.rows, "Bytes": it.bytes, "Weight": it.weight() });
        let caller = |caller: &Caller| {
            let mut row = cost(&caller.cost);
            row["Agent"] = json!(caller.agent);
            row["AccessorID"] = json!(caller.accessor.map_or_default(|id| id.to_string()));
            row["Endpoint"] = json!(caller.endpoint);
            row
        };
        let body = json!({
            "Server": load.server,
            "Seconds": load.period.as_millis() as f64 / 1e3,
            "Callers": Vec::from_iter(load.callers.iter().map(caller)),
            "Others": cost(&load.others),
        });
        Some(response::json(&body, target))
    });
    form.call(refined::Request::load(server_id(form.params)?, form.params.read_at_once()?.consistency), shape)
}

/// Parses a request for the sizes of the tables, and of the largest folders and keys below a prefix.
pub(crate) fn storage(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let limit = u32::try_from(form.params.number("limit")?.unwrap_or(20)).unwrap_or(u32::MAX);
    if !(1..=MAX_PARTS).contains(&limit) {
        return Err(Refusal::bad_request(format!("?limit is invalid: use a number from 1 to {MAX_PARTS}")).into());
    }

    let shape = Shape::Own(|reply, target| {
        let Ok(Response::KvPage(read)) = reply else { return None };
        let kv::PageItems::Sizes(report) = &read.value.items else { return None };
        let part = |part: &Part| {
            let name = [&report.prefix[..], &part.name[..]].concat();
            json!({ "Prefix": String::from_utf8_lossy(&name), "Keys": part.keys, "Bytes": part.bytes })
        };
        let quota = |it: Quota| json!({ "Bytes": it.bytes, "HardLimit": it.hard_limit(), "Enforced": it.is_enforced });
        let tables =
            |it: Sizes| it.tables().map(|(name, bytes)| (name.to_owned(), json!(bytes))).collect::<Map<_, _>>();
        let body = json!({
            "Bytes": report.tables.map(|tables| tables.charged()),
            "Quota": report.quota.map(quota),
            "Tables": report.tables.map(tables),
            "Prefixes": Vec::from_iter(report.parts.iter().map(part)),
            "Others": part(&report.others),
        });
        Some(response::read(&read.meta, &body, target))
    });
    let prefix = kv::Key::copy_from_slice(form.params.first("prefix").unwrap_or_default());
    let page = Box::new(kv::PageRequest::sizes(prefix, limit));
    form.call(kv::Request::Page { page, read: form.params.read_at_once()? }, shape)
}

pub(crate) fn usage_json(read: &Read<Usage>, target: Target<'_>) -> HttpResponse {
    let Usage { nodes, services, instances, servers } = read.value;
    let mut json = json!(response::MetaJson::from(&read.meta));
    json["Usage"][target.datacenter] = json!({
        "Nodes": nodes,
        "Services": services,
        "ServiceInstances": instances,
        "BillableServiceInstances": instances.saturating_sub(servers),
        "ConnectServiceInstances": {},
    });
    response::read(&read.meta, &json, target)
}

/// Parses the server to remove from `?address` or `?id`. Raft later checks whether the server exists.
fn peer(params: &Params<'_>) -> Result<Peer, Refusal> {
    let text = |name| params.first(name).map(|text| String::from_utf8_lossy(text).into_owned());
    match (text("address"), text("id")) {
        (Some(address), None) => Ok(Peer::Address(address)),
        (None, Some(id)) => Ok(Peer::Id(id)),
        (None, None) => Err(Refusal::bad_request("Must specify ?address with IP:port of peer to remove, or its ?id")),
        (Some(_), Some(_)) => Err(Refusal::bad_request("Must specify ?address or ?id of peer to remove, not both")),
    }
}

/// Parses the server ID in `?id`, if there is one.
fn server_id(params: &Params<'_>) -> Result<Option<PeerId>, Refusal> {
    let Some(text) = params.text("id") else { return Ok(None) };
    let id = Uuid::try_parse(&text).map_err(|_| {
        Refusal::new(StatusCode::BAD_REQUEST, format!("?id={text} is not a valid server ID: it must be a UUID"))
    })?;
    Ok(Some(PeerId(id)))
}

/// Decodes autopilot settings from a request body. Absent settings get their defaults. Field names are
/// case-insensitive.
fn settings(body: &[u8]) -> Result<Autopilot, Refusal> {
    let refuse = |why: String| Refusal::new(StatusCode::BAD_REQUEST, format!("Error parsing autopilot config: {why}"));
    let body = go_json::body(body).map_err(refuse)?;
    fields::object(&body, |fields| given_settings(Body::new(fields))).flatten().map_err(refuse)
}

fn given_settings(fields: Body<'_, schema::AutopilotSettings>) -> Result<Autopilot, String> {
    // All fields are read before the first error is returned. Otherwise the later fields would count as unknown.
    fields.ignore(&["CreateIndex", "ModifyIndex"]);
    let cleanup = setting("CleanupDeadServers", fields.cleanup_dead_servers(), Value::as_bool, "true or false");
    let contact = setting(
        "LastContactThreshold",
        fields.last_contact_threshold(),
        parse_duration,
        "a duration such as \"200ms\"",
    );
    let trailing = setting("MaxTrailingLogs", fields.max_trailing_logs(), Value::as_u64, "a non-negative integer");
    let stabilization = setting(
        "ServerStabilizationTime",
        fields.server_stabilization_time(),
        parse_duration,
        "a duration such as \"10s\"",
    );
    let min_quorum = fields.min_quorum();
    // Clients send these Consul Enterprise settings with their default values, so the defaults are accepted.
    let enterprise = [
        ("RedundancyZoneTag", fields.redundancy_zone_tag().filter(|value| **value != ""), "empty"),
        ("UpgradeVersionTag", fields.upgrade_version_tag().filter(|value| **value != ""), "empty"),
        ("DisableUpgradeMigration", fields.disable_upgrade_migration().filter(|value| **value != false), "false"),
    ];

    let mut settings = Autopilot::default();
    settings.cleanup_dead_servers = cleanup?.unwrap_or(settings.cleanup_dead_servers);
    settings.last_contact_threshold = contact?.unwrap_or(settings.last_contact_threshold);
    settings.max_trailing_logs = trailing?.unwrap_or(settings.max_trailing_logs);
    settings.server_stabilization_time = stabilization?.unwrap_or(settings.server_stabilization_time);
    if let Some(value) = min_quorum.filter(|value| **value != 0) {
        return Err(format!(
            "MinQuorum must be 0, not {value}, because Lictor does not support this setting. To keep autopilot from \
             removing dead servers, set CleanupDeadServers to false"
        ));
    }
    for (name, value, default) in enterprise {
        if let Some(value) = value {
            return Err(format!("{name} must be {default}, not {value}: Lictor lacks this feature"));
        }
    }
    Ok(settings)
}

/// Parses the value of a setting, if there is one. `wanted` describes the valid values in the error.
fn setting<T>(
    name: &str,
    value: Option<&Value>,
    parse: fn(&Value) -> Option<T>,
    wanted: &str,
) -> Result<Option<T>, String> {
    value.map(|value| parse(value).ok_or_else(|| format!("invalid value {value}: {name} must be {wanted}"))).transpose()
}

/// Parses a duration from a string or from a number of nanoseconds.
fn parse_duration(value: &Value) -> Option<Duration> {
    let nanos = match value {
        Value::String(text) => u64::try_from(duration::parse_nanos(text)?).ok()?,
        other => other.as_u64()?,
    };
    Some(Duration::from_nanos(nanos))
}

impl<'c> From<&'c RaftConfiguration> for RaftConfigurationJson<'c> {
    fn from(configuration: &'c RaftConfiguration) -> Self {
        let servers = configuration.servers.iter().map(|server| RaftServerJson {
            id: server.id.0,
            node: server.node.as_deref().unwrap_or(UNKNOWN),
            address: server.address,
            leader: server.leader,
            protocol_version: RAFT_PROTOCOL,
            voter: server.voter,
        });
        Self { servers: servers.collect(), index: configuration.index.0 }
    }
}

impl From<&Autopilot> for AutopilotJson {
    fn from(settings: &Autopilot) -> Self {
        Self {
            cleanup_dead_servers: settings.cleanup_dead_servers,
            last_contact_threshold: duration::format(settings.last_contact_threshold),
            max_trailing_logs: settings.max_trailing_logs,
            server_stabilization_time: duration::format(settings.server_stabilization_time),
            min_quorum: 0,
            redundancy_zone_tag: "",
            disable_upgrade_migration: false,
            upgrade_version_tag: "",
            create_index: settings.create_index.0,
            modify_index: settings.modify_index.0,
        }
    }
}

impl<'h> ClusterHealthJson<'h> {
    /// Converts the servers' health report to its JSON form.
    pub(crate) fn new(health: &'h Health, target: Target<'_>) -> Self {
        let servers = health.servers.iter().map(|server| ServerHealthJson::new(server, target)).collect();
        Self {
            healthy: health.healthy,
            failure_tolerance: health.failure_tolerance,
            servers,
            writes: Some(health.writes()).filter(|writes| !health.healthy && *writes != Writes::Working),
            write_failure: health.write_failure.as_ref().map(ToString::to_string),
        }
    }
}

impl<'h> ServerHealthJson<'h> {
    fn new(server: &'h ServerHealth, target: Target<'_>) -> Self {
        let release = target.releases.iter().find(|(id, _)| *id == server.id);
        let since = target.now().checked_sub(server.stable_for).unwrap_or(SystemTime::UNIX_EPOCH);
        Self {
            id: server.id.0,
            name: server.node.as_deref().unwrap_or(UNKNOWN),
            address: server.address,
            serf_status: if server.dead { "failed" } else { "alive" },
            // Consul takes this from the `build` tag, which is the same in all releases of Lictor.
            version: api_version(),
            lictor_version: release.map(|(_, release)| release.clone()),
            leader: server.leader,
            last_contact: duration::format(server.last_contact),
            last_term: server.last_term.0,
            last_index: server.last_index.0,
            healthy: server.healthy,
            voter: server.voter,
            stable_since: humantime::format_rfc3339_seconds(since).to_string(),
            problem: server.problem.map(|problem| problem.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::api::operator::RaftServer;
    use lictor_core::api::{Consistency, ReadOptions};
    use lictor_core::id::Term;

    use super::*;
    use crate::routes::tests::parsed;

    fn operation(request: &str) -> Result<Request, (u16, String)> {
        match parsed(request, "{}")?.request {
            lictor_core::api::Request::Operator(request) => Ok(request),
            other => panic!("{other:?}"),
        }
    }

    fn status_and_text(refusal: Refusal) -> (u16, String) {
        (refusal.status.as_u16(), refusal.text.into_owned())
    }

    #[test]
    fn each_path_allows_only_its_methods() {
        let cases = [
            ("raft/configuration", "GET"),
            ("raft/peer?address=a", "DELETE"),
            ("raft/transfer-leader", "POST PUT"),
            ("autopilot/configuration", "GET PUT"),
            ("autopilot/health", "GET"),
            ("keyring", "GET PUT POST DELETE"),
        ];
        for (path, allowed) in cases {
            for method in ["GET", "PUT", "POST", "DELETE", "PATCH"] {
                let parsed = parsed(&format!("{method} operator/{path}"), "{}");
                let is_known = !parsed.is_err_and(|(status, _)| status == 405);
                assert_eq!(is_known, allowed.split(' ').any(|name| name == method), "{method} {path}");
            }
        }
    }

    #[test]
    fn reads_honor_the_consistency_mode_and_never_block() {
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let expected = Request::RaftConfiguration { read };
        assert_eq!(operation("GET operator/raft/configuration?stale&index=5&wait=1m"), Ok(expected));
        assert_eq!(operation("GET operator/raft/configuration?index=x").unwrap_err().0, 400);
    }

    #[test]
    fn remove_peer_requires_either_address_or_id() {
        let peer = |query: &str| operation(&format!("DELETE operator/raft/peer?{query}"));
        let removed = |peer| Ok(Request::RemovePeer(peer));
        assert_eq!(peer("address=10.0.0.1:8300"), removed(Peer::Address("10.0.0.1:8300".into())));
        assert_eq!(peer("address="), removed(Peer::Address(String::new())));
        assert_eq!(peer("id=x"), removed(Peer::Id("x".into())));
        let (status, text) = peer("").unwrap_err();
        assert!(status == 400 && text.starts_with("Must specify ?address with IP:port of peer to remove"), "{text}");
        assert_eq!(peer("id=x&address=y").unwrap_err().0, 400);
    }

    #[test]
    fn server_id_is_optional_and_a_uuid() {
        let transfer = |query: &str| operation(&format!("POST operator/raft/transfer-leader?{query}"));
        assert_eq!(transfer(""), Ok(Request::TransferLeader { to: None }));
        let to = PeerId(Uuid::from_u128(0xadf4_238a_882b_9ddc_4a9d_5b67_58e4_159e));
        let expected = Request::TransferLeader { to: Some(to) };
        assert_eq!(transfer("id=adf4238a-882b-9ddc-4a9d-5b6758e4159e"), Ok(expected));
        assert_eq!(transfer("id=foobar").unwrap_err(), {
            (400, "?id=foobar is not a valid server ID: it must be a UUID".to_owned())
        });
    }

    #[test]
    fn settings_are_read_with_defaults() {
        let read = |body: &str| settings(body.as_bytes());
        assert_eq!(read("{}").unwrap(), Autopilot::default());
        let all = r#"{"CleanupDeadServers": false, "LastContactThreshold": "1.5s", "maxtrailinglogs": 7,
            "ServerStabilizationTime": 20000000000, "RedundancyZoneTag": "", "CreateIndex": 4, "Other": []}"#;
        let expected = Autopilot {
            cleanup_dead_servers: false,
            last_contact_threshold: Duration::from_millis(1500),
            max_trailing_logs: 7,
            server_stabilization_time: Duration::from_secs(20),
            ..Autopilot::default()
        };
        assert_eq!(read(all).unwrap(), expected);
        assert_eq!(read(r#"{"MaxTrailingLogs": null}"#).unwrap(), Autopilot::default());
        for (wrong, why) in [
            ("", "EOF"),
            (r#"{"RedundancyZoneTag": "zone"}"#, "RedundancyZoneTag must be empty"),
            (r#"{"DisableUpgradeMigration": true}"#, "DisableUpgradeMigration must be false"),
            ("{", "EOF"),
            ("[]", "expected a map"),
            (r#"{"LastContactThreshold": "200"}"#, "LastContactThreshold must be a duration such as \"200ms\""),
            (r#"{"LastContactThreshold": "-1s"}"#, "invalid value \"-1s\""),
            (r#"{"ServerStabilizationTime": -1}"#, "invalid value -1"),
            (r#"{"MaxTrailingLogs": 1.5}"#, "MaxTrailingLogs must be a non-negative integer"),
            (r#"{"CleanupDeadServers": "yes"}"#, "CleanupDeadServers must be true or false"),
        ] {
            let (status, text) = status_and_text(read(wrong).unwrap_err());
            assert!(status == 400 && text.starts_with("Error parsing autopilot config: "), "{text}");
            assert!(text.contains(why), "{wrong}: {text}");
        }
    }

    #[test]
    fn settings_update_supports_cas() {
        let put = |query: &str| operation(&format!("PUT operator/autopilot/configuration?{query}"));
        let set = |cas| Ok(Request::SetAutopilotConfiguration { settings: Autopilot::default(), cas });
        assert_eq!((put(""), put("cas=7")), (set(None), set(Some(Index(7)))));
        let (status, text) = put("cas=x").unwrap_err();
        assert!(status == 400 && text.starts_with("Error parsing cas value: "), "{text}");
    }

    fn text(value: &impl serde::Serialize) -> String {
        serde_json::to_string(value).unwrap()
    }

    #[test]
    fn settings_match_consuls_json() {
        assert_eq!(
            text(&AutopilotJson::from(&Autopilot::default())),
            "{\"CleanupDeadServers\":true,\"LastContactThreshold\":\"200ms\",\"MaxTrailingLogs\":250,\"MinQuorum\":0,\
             \"ServerStabilizationTime\":\"10s\",\"RedundancyZoneTag\":\"\",\"DisableUpgradeMigration\":false,\
             \"UpgradeVersionTag\":\"\",\"CreateIndex\":0,\"ModifyIndex\":0}"
        );
    }

    #[test]
    fn servers_match_consuls_json() {
        let id = PeerId(Uuid::from_u128(7));
        let server = RaftServer { id, node: None, address: ([10, 0, 0, 1], 8300).into(), leader: false, voter: true };
        let configuration = RaftConfiguration { servers: vec![server], index: Index(22) };
        assert_eq!(
            text(&RaftConfigurationJson::from(&configuration)),
            "{\"Servers\":[{\"ID\":\"00000000-0000-0000-0000-000000000007\",\"Node\":\"(unknown)\",\
             \"Address\":\"10.0.0.1:8300\",\"Leader\":false,\"ProtocolVersion\":\"3\",\"Voter\":true}],\"Index\":22}"
        );
    }

    #[test]
    fn stable_since_is_wall_clock_time() {
        let server = ServerHealth {
            problem: None,
            id: PeerId(Uuid::from_u128(7)),
            node: Some("a".into()),
            address: ([10, 0, 0, 1], 8300).into(),
            leader: false,
            voter: true,
            healthy: false,
            dead: true,
            last_contact: Duration::from_millis(1500),
            last_term: Term(3),
            last_index: Index(9),
            stable_for: Duration::from_secs(60),
        };
        let all = Health { healthy: false, failure_tolerance: 0, servers: vec![server], write_failure: None };
        let releases =
            [(8, "0.4.0"), (7, "0.5.0")].map(|(id, release)| (PeerId(Uuid::from_u128(id)), release.to_owned()));
        let target = Target {
            clock: Some(|| SystemTime::UNIX_EPOCH + Duration::from_secs(1_480_000_060)),
            releases: &releases,
            ..Target::default()
        };
        assert_eq!(
            text(&ClusterHealthJson::new(&all, target)),
            "{\"Healthy\":false,\"FailureTolerance\":0,\"Servers\":[{\
             \"ID\":\"00000000-0000-0000-0000-000000000007\",\"Name\":\"a\",\"Address\":\"10.0.0.1:8300\",\
             \"SerfStatus\":\"failed\",\"Version\":\"1.10.0\",\"LictorVersion\":\"0.5.0\",\
             \"Leader\":false,\"LastContact\":\"1.5s\",\"LastTerm\":3,\
             \"LastIndex\":9,\"Healthy\":false,\"Voter\":true,\"StableSince\":\"2016-11-24T15:06:40Z\"}],\"Writes\":\"at-risk\"}"
        );
    }
}
