//! Finds the data of a running Consul datacenter that Lictor does not support. The API provides the names of objects.
//! A trial conversion of a snapshot finds everything else.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::time::Duration;

use hyper::StatusCode;
use lictor_archive::consul;
use lictor_core::registrations::validation::{is_mesh_kind, is_set};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::report::Report;
use super::{authorities, settings};
use crate::client::{Client, Error};

/// The records that Consul creates by itself. Their loss affects no application.
const HOUSEKEEPING: [&str; 5] = [
    "certificate authority records",
    "federation states",
    "invalid or incompatible network coordinates",
    "service mesh virtual IPs",
    "system metadata",
];

/// The lists that only some editions and releases of Consul have: the kind of finding, the path, and the explanation.
const OPTIONAL_LISTS: [(&str, &str, &str); 4] = [
    ("auth-method", "acl/auth-methods", "Lictor supports only the type jwt"),
    ("namespace", "namespaces", "Lictor imports only the default namespace"),
    ("partition", "partitions", "Lictor imports only the default admin partition"),
    ("peering", "peerings", "Lictor has no cluster peering"),
];

/// The fields of a catalog check's `Definition` that Lictor does not store. External monitors read them.
const UNSTORED_FIELDS: [&str; 5] = ["DisableRedirects", "H2PING", "OSService", "TCPUseTLS", "UDP"];

/// The maximum number of requests for a snapshot.
const SNAPSHOT_ATTEMPTS: u32 = 5;

/// The delay before the second request for a snapshot. Later delays grow linearly.
const SNAPSHOT_BACKOFF: Duration = Duration::from_millis(100);

/// A check in the catalog.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CatalogCheck {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    r#type: String,
    definition: Value,
}

/// Examines the datacenter and the agent. `agent` is the response to `/v1/agent/self`. Errors become findings.
pub(super) fn examine(client: &Client, agent: &Value) -> Report {
    let config = &agent["Config"];
    let mut report = Report::default();
    report.version = text(&config["Version"]).into();
    report.node = text(&config["NodeName"]).into();
    report.datacenter = client.datacenter().unwrap_or(text(&config["Datacenter"])).into();
    settings::examine(&agent["DebugConfig"], &mut report);
    authorities::examine(&agent["DebugConfig"], &mut report);
    let mut results = vec![("service", services(client, &mut report))];
    results.push(("check", catalog_checks(client, &mut report)));
    results.extend(OPTIONAL_LISTS.map(|list| (list.0, optional_list(client, list, &mut report))));
    results.push(("snapshot", snapshot(client, &mut report)));
    results.push(("datacenter", datacenters(client, &mut report)));
    for (kind, result) in results {
        match result {
            Ok(()) => {}
            Err(error @ Error::Status { status: StatusCode::FORBIDDEN, .. }) => {
                report.unchecked(kind, format!("{error}. Use a management token"));
            }
            Err(error) => report.unchecked(kind, error),
        }
    }
    report
}

fn services(client: &Client, report: &mut Report) -> Result<(), Error> {
    for name in get::<BTreeMap<String, Value>>(client, "catalog/services")?.keys() {
        let instances: Vec<Value> = get(client, &format!("catalog/service/{name}"))?;
        let mut kinds = instances.iter().map(|instance| &instance["ServiceKind"]);
        if let Some(kind) = kinds.find(|kind| kind.is_string() && is_mesh_kind(kind)) {
            report.problem("service", name, format!("the kind {} needs the service mesh", text(kind)));
        }
        for (field, why) in [
            ("ServiceConnect", "a Connect-native service needs the service mesh"),
            ("ServiceSocketPath", "Lictor does not store socket paths"),
            ("ServicePorts", "Lictor keeps only the default port of an instance"),
        ] {
            if instances.iter().any(|instance| is_set(&instance[field])) {
                report.problem("service", name, why);
            }
        }
    }
    Ok(())
}

fn catalog_checks(client: &Client, report: &mut Report) -> Result<(), Error> {
    let checks: Vec<CatalogCheck> = match get(client, "health/state/any") {
        Err(Error::Status { status: StatusCode::NOT_FOUND, .. }) => Vec::new(),
        other => other?,
    };
    for CatalogCheck { node, id, r#type, definition } in checks {
        if r#type == "session" {
            let why = format!(
                "under Lictor, this check of the node {node} would be critical, and could not follow its session"
            );
            report.problem("check", &id, why);
        }
        for field in UNSTORED_FIELDS.into_iter().filter(|field| is_set(&definition[*field])) {
            report.problem("check", &id, format!("the catalog would lose Definition.{field} of the node {node}"));
        }
    }
    Ok(())
}

fn optional_list(
    client: &Client,
    (kind, path, why): (&'static str, &str, &str),
    report: &mut Report,
) -> Result<(), Error> {
    let items: Option<Vec<Value>> = match get(client, path) {
        Err(Error::Status { status: StatusCode::NOT_FOUND, .. }) => None,
        Err(Error::Status { text, .. })
            if text.contains("ACL support disabled") || text.contains("must be enabled") =>
        {
            None
        }
        other => other?,
    };
    for item in items.iter().flatten() {
        let name = text(&item["Name"]);
        match (kind, text(&item["Type"])) {
            ("auth-method", "jwt") => {}
            ("auth-method", other) => report.problem(kind, name, format!("{why}, not {other}")),
            ("namespace" | "partition", _) if name == "default" => {}
            _ => report.problem(kind, name, why),
        }
    }
    Ok(())
}

/// Downloads a snapshot into a temporary file. Retries after status 500, because Consul's leader sometimes resets the
/// connection of a forwarded snapshot request.
fn download_snapshot(client: &Client) -> Result<File, Error> {
    let unwritable = |error| Error::Unsupported(format!("{error}. Set TMPDIR to a writable directory"));
    let mut attempt = 1;
    loop {
        let mut file = tempfile::tempfile().map_err(unwritable)?;
        match client.download("snapshot", &mut file)?.ok() {
            Err(Error::Status { status: StatusCode::INTERNAL_SERVER_ERROR, .. }) if attempt < SNAPSHOT_ATTEMPTS => {}
            result => return result.map(|_| file),
        }
        std::thread::sleep(SNAPSHOT_BACKOFF * attempt);
        attempt += 1;
    }
}

fn snapshot(client: &Client, report: &mut Report) -> Result<(), Error> {
    let mut file = download_snapshot(client)?;
    file.rewind().map_err(Error::Output)?;
    if !consul::is_one(BufReader::new(&file)) {
        return Err(Error::Unsupported(
            "the snapshot is not in Consul's format. Does the agent run Lictor?".to_owned(),
        ));
    }
    file.rewind().map_err(Error::Output)?;
    let verified = consul::verify(BufReader::new(&file), u64::MAX, &std::env::temp_dir());
    let (_, left_out) = verified.map_err(|error| Error::Unsupported(error.to_string()))?;
    for (what, count) in left_out.counts() {
        if HOUSEKEEPING.contains(&what) {
            report.note("snapshot", what, format!("{count} skipped; only Consul itself needs them"));
            continue;
        }

        let objects: Vec<_> = left_out.objects(what).collect();
        if objects.is_empty() {
            report.problem("snapshot", what, format!("{count} skipped"));
        }
        for object in objects {
            report.problem("snapshot", what, object);
        }
    }
    Ok(())
}

fn datacenters(client: &Client, report: &mut Report) -> Result<(), Error> {
    for name in get::<Vec<String>>(client, "catalog/datacenters")? {
        if name != report.datacenter {
            report.note("datacenter", &name, "Lictor cannot federate with Consul: check and migrate this one too");
        }
    }
    Ok(())
}

pub(super) fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Error> {
    serde_json::from_slice(&client.get(path, &[])?.ok()?)
        .map_err(|error| Error::Unsupported(format!("the response of /v1/{path} is invalid: {error}")))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
