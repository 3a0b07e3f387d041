//! Writes the records of Consul's state. An archive with ACL records needs Consul 1.4 or later. Any other archive needs
//! Consul 0.7 or later.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write};
use std::path::Path;
use std::time::{Duration as StdDuration, SystemTime};

use bytes::Bytes;
use lictor_core::api::catalog::{Check, HealthCheckDefinition, Node, Service};
use lictor_core::api::snapshot::Pieces;
use lictor_core::case::without_case;
use lictor_core::id::{Index, Term};
use lictor_core::store::Contents;
use lictor_core::time::Duration;
use serde_json::json;

use super::records::{AUTOPILOT, KV, QUERY, REGISTER, SESSION};
use crate::VERSION;

/// The chunk size in bytes for reading the records back from the temporary file.
const CHUNK_BYTES: usize = 256 << 10;

/// A MessagePack value in Consul's encoding. That encoding does not distinguish strings from byte arrays.
pub(super) enum Value<'a> {
    Nil,
    Bool(bool),
    Signed(i64),
    Unsigned(u64),
    Raw(&'a [u8]),
    Owned(String),
    Binary(Vec<u8>),
    List(Vec<Self>),
    Map(Vec<(&'a str, Self)>),
}

impl<'a> From<&'a String> for Value<'a> {
    fn from(text: &'a String) -> Self {
        Self::Raw(text.as_bytes())
    }
}

impl From<bool> for Value<'_> {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<Index> for Value<'_> {
    fn from(index: Index) -> Self {
        Self::Unsigned(index.0)
    }
}

impl From<Duration> for Value<'_> {
    fn from(duration: Duration) -> Self {
        Self::Signed(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
    }
}

impl<'a> From<&'a Vec<String>> for Value<'a> {
    fn from(texts: &'a Vec<String>) -> Self {
        Self::List(texts.iter().map(Value::from).collect())
    }
}

impl<'a> From<&'a BTreeMap<String, String>> for Value<'a> {
    fn from(pairs: &'a BTreeMap<String, String>) -> Self {
        Self::Map(pairs.iter().map(|(name, value)| (&**name, value.into())).collect())
    }
}

impl<'a> From<&'a Option<Vec<String>>> for Value<'a> {
    fn from(texts: &'a Option<Vec<String>>) -> Self {
        texts.as_ref().map_or(Self::Nil, Self::from)
    }
}

impl<'a> From<&'a Option<BTreeMap<String, String>>> for Value<'a> {
    fn from(pairs: &'a Option<BTreeMap<String, String>>) -> Self {
        pairs.as_ref().map_or(Self::Nil, Self::from)
    }
}

impl Value<'_> {
    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let length = |length: usize| u32::try_from(length).map_err(io::Error::other);
        match self {
            Self::Nil => rmp::encode::write_nil(out)?,
            Self::Bool(value) => rmp::encode::write_bool(out, *value)?,
            Self::Signed(number) => drop(rmp::encode::write_sint(out, *number)?),
            Self::Unsigned(number) => drop(rmp::encode::write_uint(out, *number)?),
            Self::Raw(bytes) => write_raw(out, bytes)?,
            Self::Owned(text) => write_raw(out, text.as_bytes())?,
            Self::Binary(bytes) => write_raw(out, bytes)?,
            Self::List(items) => {
                rmp::encode::write_array_len(out, length(items.len())?)?;
                items.iter().try_for_each(|item| item.write(out))?;
            }
            Self::Map(fields) => {
                rmp::encode::write_map_len(out, length(fields.len())?)?;
                for (name, value) in fields {
                    write_raw(out, name.as_bytes())?;
                    value.write(out)?;
                }
            }
        }
        Ok(())
    }
}

fn write_raw(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    rmp::encode::write_str_len(out, u32::try_from(bytes.len()).map_err(io::Error::other)?)?;
    out.write_all(bytes)
}

/// Writes an archive that Consul can restore. The state is buffered in a temporary file in `directory`.
///
/// Each node record stores `datacenter`, as in Consul.
/// [`export_warnings`](super::export_warnings) names the tokens that Consul cannot express.
///
/// # Errors
/// Fails on an I/O error in the temporary file or in `out`.
pub fn write(contents: &Contents, term: Term, datacenter: &str, directory: &Path, out: impl Write) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(directory)?;
    let mut buffered = BufWriter::new(&mut file);
    write_records(contents, datacenter, &mut buffered)?;
    buffered.flush()?;
    drop(buffered);
    let size = file.metadata()?.len();
    file.rewind()?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let meta = json!({
        "Version": VERSION,
        "ID": format!("{term}-{}-{}", contents.index, now.as_millis()),
        "Index": contents.index.0,
        "Term": term.0,
        // The Raft membership is empty, because Consul keeps its own membership when it restores a snapshot.
        "Peers": "kA==",
        "Configuration": { "Servers": [] },
        "ConfigurationIndex": 1,
        "Size": size,
    });
    crate::write::write_files(&meta, size, chunks_of(file), StdDuration::from_secs(now.as_secs()), out)
}

/// Returns the content of a file in chunks. A read error ends the iterator early. `write_files` detects this case
/// because the total length is too short.
fn chunks_of(file: File) -> Pieces {
    let mut file = BufReader::new(file);
    Box::new(std::iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let read = file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
        read.ok().filter(|length| *length > 0).map(|_| Bytes::from(chunk))
    }))
}

/// Groups items by the lowercase name of their node, because node names are case-insensitive in the catalog.
fn by_node<T>(all: &[T], node: impl Fn(&T) -> &String) -> BTreeMap<Cow<'_, str>, Vec<&T>> {
    let mut sorted: BTreeMap<Cow<'_, str>, Vec<&T>> = BTreeMap::new();
    all.iter().for_each(|one| sorted.entry(without_case(node(one))).or_default().push(one));
    sorted
}

fn write_records(contents: &Contents, datacenter: &str, out: &mut impl Write) -> io::Result<()> {
    Value::Map(vec![("LastIndex", contents.index.into())]).write(out)?;
    let mut record = |kind: u8, value: Value<'_>| {
        out.write_all(&[kind])?;
        value.write(out)
    };
    let services = by_node(&contents.services, |service| &service.node);
    let checks = by_node(&contents.checks, |check| &check.node);
    for node in &contents.nodes {
        let name = without_case(&node.name);
        record(REGISTER, registration(node, datacenter, Value::Nil, Value::Nil))?;
        for service in services.get(&name).into_iter().flatten() {
            record(REGISTER, registration(node, datacenter, service_value(service), Value::Nil))?;
        }
        for check in checks.get(&name).into_iter().flatten() {
            record(REGISTER, registration(node, datacenter, Value::Nil, check_value(check)))?;
        }
    }
    // Coordinates are omitted, because their record is a list, which makes `consul snapshot inspect` fail. Agents
    // report their coordinates again within minutes.
    for session in &contents.sessions {
        record(
            SESSION,
            Value::Map(vec![
                ("ID", Value::Owned(session.id.to_string())),
                ("Name", (&session.name).into()),
                ("Node", (&session.node).into()),
                ("Checks", (&session.checks).into()),
                ("LockDelay", session.lock_delay.into()),
                ("Behavior", Value::Owned(session.behavior.to_string())),
                ("TTL", (&session.ttl.text).into()),
                ("CreateIndex", session.create_index.into()),
                ("ModifyIndex", session.create_index.into()),
            ]),
        )?;
    }
    super::exported_tokens::records(contents, datacenter)
        .into_iter()
        .try_for_each(|(kind, value)| record(kind, value))?;
    super::auth::write_records(contents, &mut record)?;
    for entry in &contents.entries {
        record(
            KV,
            Value::Map(vec![
                ("Key", Value::Raw(&entry.key)),
                ("Value", Value::Raw(&entry.value)),
                ("Flags", Value::Unsigned(entry.flags)),
                ("LockIndex", Value::Unsigned(entry.lock_index)),
                ("Session", Value::Owned(entry.session.map_or_default(|id| id.to_string()))),
                ("CreateIndex", entry.create_index.into()),
                ("ModifyIndex", entry.modify_index.into()),
            ]),
        )?;
    }
    for query in &contents.queries {
        let service = &query.service;
        let failover = Value::Map(vec![
            ("NearestN", Value::Signed(service.failover.nearest_n)),
            ("Datacenters", (&service.failover.datacenters).into()),
        ]);
        let queried = Value::Map(vec![
            ("Service", (&service.service).into()),
            ("Failover", failover),
            ("OnlyPassing", service.only_passing.into()),
            ("Connect", service.connect.into()),
            ("Near", (&service.near).into()),
            ("Tags", (&service.tags).into()),
            ("NodeMeta", (&service.node_meta).into()),
            ("ServiceMeta", (&service.service_meta).into()),
            ("IgnoreCheckIDs", (&service.ignored_checks).into()),
        ]);
        let template = Value::Map(vec![
            ("Type", (&query.template.kind).into()),
            ("Regexp", (&query.template.regexp).into()),
            ("RemoveEmptyTags", query.template.remove_empty_tags.into()),
        ]);
        record(
            QUERY,
            Value::Map(vec![
                ("ID", Value::Owned(query.id.to_string())),
                ("Name", (&query.name).into()),
                ("Session", (&query.session).into()),
                ("Token", (&query.token).into()),
                ("Template", template),
                ("Service", queried),
                ("DNS", Value::Map(vec![("TTL", (&query.dns_ttl).into())])),
                ("CreateIndex", query.create_index.into()),
                ("ModifyIndex", query.modify_index.into()),
            ]),
        )?;
    }
    let autopilot = &contents.autopilot;
    if autopilot.create_index > Index(0) {
        record(
            AUTOPILOT,
            Value::Map(vec![
                ("CleanupDeadServers", autopilot.cleanup_dead_servers.into()),
                ("LastContactThreshold", autopilot.last_contact_threshold.into()),
                ("MaxTrailingLogs", Value::Unsigned(autopilot.max_trailing_logs)),
                ("ServerStabilizationTime", autopilot.server_stabilization_time.into()),
                ("CreateIndex", autopilot.create_index.into()),
                ("ModifyIndex", autopilot.modify_index.into()),
            ]),
        )?;
    }
    Ok(())
}

fn registration<'a>(node: &'a Node, datacenter: &'a str, service: Value<'a>, check: Value<'a>) -> Value<'a> {
    Value::Map(vec![
        ("Datacenter", Value::Raw(datacenter.as_bytes())),
        ("ID", (&node.id).into()),
        ("Node", (&node.name).into()),
        ("Address", (&node.address).into()),
        ("TaggedAddresses", (&node.tagged_addresses).into()),
        ("NodeMeta", (&node.meta).into()),
        ("Service", service),
        ("Check", check),
        ("CreateIndex", node.create_index.into()),
        ("ModifyIndex", node.modify_index.into()),
    ])
}

fn service_value(service: &Service) -> Value<'_> {
    let mut fields = vec![
        ("ID", (&service.id).into()),
        ("Service", (&service.name).into()),
        ("Tags", (&service.tags).into()),
        ("Address", (&service.address).into()),
        ("Port", Value::Signed(service.port)),
        ("EnableTagOverride", service.enable_tag_override.into()),
        ("Meta", (&service.meta).into()),
        ("CreateIndex", service.create_index.into()),
        ("ModifyIndex", service.modify_index.into()),
    ];
    if let Some(details) = service.details.as_deref() {
        let weights = details.weights;
        let addresses = details.tagged_addresses.iter().map(|(kind, it)| {
            (&**kind, Value::Map(vec![("Address", (&it.address).into()), ("Port", Value::Signed(it.port))]))
        });
        fields.extend([
            (
                "Weights",
                Value::Map(vec![
                    ("Passing", Value::Signed(weights.passing)),
                    ("Warning", Value::Signed(weights.warning)),
                ]),
            ),
            ("TaggedAddresses", Value::Map(addresses.collect())),
        ]);
    }
    Value::Map(fields)
}

fn check_value(check: &Check) -> Value<'_> {
    let mut fields = vec![
        ("Node", (&check.node).into()),
        ("CheckID", (&check.id).into()),
        ("Name", (&check.name).into()),
        ("Status", (&check.status).into()),
        ("Type", (&check.kind).into()),
        ("Notes", (&check.notes).into()),
        ("Output", (&check.output).into()),
        ("ServiceID", (&check.service_id).into()),
        ("ServiceName", (&check.service_name).into()),
        ("CreateIndex", check.create_index.into()),
        ("ModifyIndex", check.modify_index.into()),
    ];
    fields.extend(check.definition.as_deref().map(|definition| ("Definition", definition_value(definition))));
    Value::Map(fields)
}

fn definition_value(definition: &HealthCheckDefinition) -> Value<'_> {
    let header = definition.header.iter().map(|(name, values)| (&**name, values.into())).collect();
    Value::Map(vec![
        ("HTTP", (&definition.http).into()),
        ("TLSServerName", (&definition.tls_server_name).into()),
        ("TLSSkipVerify", definition.tls_skip_verify.into()),
        ("Header", Value::Map(header)),
        ("Method", (&definition.method).into()),
        ("Body", (&definition.body).into()),
        ("TCP", (&definition.tcp).into()),
        ("GRPC", (&definition.grpc).into()),
        ("GRPCUseTLS", definition.grpc_use_tls.into()),
        ("Interval", definition.interval.into()),
        ("Timeout", definition.timeout.into()),
        ("DeregisterCriticalServiceAfter", definition.deregister_critical_service_after.into()),
    ])
}
