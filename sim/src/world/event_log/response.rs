//! Formats responses for the event log. The result is shown as JSON without empty fields. For a read, the index
//! follows.

use std::sync::Arc;

use lictor_core::api::enrollment::Answer;
use lictor_core::api::txn::{OpResult, Outcome};
use lictor_core::api::{Read, Response, catalog, event, health, kv, session};
use serde_json::{Value, json};

use super::request::catalog_record;
use super::values::{check, compact, extended, field, node, record, service, value};

/// Formats a response in one line.
pub(crate) fn response(response: &Response) -> String {
    match response {
        Response::Done(done) => done.to_string(),
        Response::KvEntries(read) => {
            let entries: Vec<String> = read.value.iter().map(|it| entry(it)).collect();
            format!("[{}] index={}", entries.join(", "), read.meta.index)
        }
        Response::KvKeys(it) => read(it, |keys| keys.iter().map(|key| String::from_utf8_lossy(key)).collect()),
        Response::KvPage(it) => read(it, |page| page.names().map(|key| String::from_utf8_lossy(key)).collect()),
        Response::Changes(read) => {
            let events = read
                .value
                .events
                .iter()
                .map(|it| format!("{:?} event with {} rows at index {}", it.kind, it.rows(), it.index));
            format!("[{}] index={}", events.collect::<Vec<_>>().join(", "), read.meta.index)
        }
        Response::History(read) => format!("{:?} index={}", read.value, read.meta.index),
        Response::Txn(outcome) => transaction(outcome),
        Response::SessionCreated(id) => compact(&json!({ "ID": id })),
        Response::QueryCreated(id) => compact(&json!({ "ID": id })),
        Response::Renewed(renewed) => compact(&json!([session(renewed)])),
        Response::Sessions(it) => read(it, |sessions| all(sessions, session)),
        Response::Nodes(it) => read(it, |nodes| all(nodes, node)),
        Response::ServiceNames(it) => format!("{} index={}", json!(it.value), it.meta.index),
        Response::Instances(it) => read(it, |instances| {
            let instance = |it: &catalog::Instance| json!({ "Node": node(&it.node), "Service": service(&it.service) });
            instances.iter().map(instance).collect()
        }),
        Response::NodeServices(it) => read(it, |found| {
            json!(found.as_ref().map(|it| json!({ "Node": node(&it.node), "Services": all(&it.services, service) })))
        }),
        Response::Checks(it) => read(it, |checks| all(checks, check)),
        Response::HealthOf(it) => read(it, |instances| instances.iter().map(health).collect()),
        Response::Executed(it) => read(it, |result| {
            json!({
                "Service": result.service,
                "Nodes": result.instances.iter().map(health).collect::<Value>(),
                "Datacenter": result.datacenter,
                "Failovers": result.failovers,
            })
        }),
        Response::LocalServices(services) => compact(&services.iter().map(service).collect()),
        Response::LocalChecks(checks) => compact(&checks.iter().map(check).collect()),
        Response::LocalHealth(services) => {
            let one = |(it, checks): &(catalog::Service, Vec<catalog::Check>)| json!({ "Service": service(it), "Checks": checks.iter().map(check).collect::<Value>() });
            compact(&services.iter().map(one).collect())
        }
        Response::Fired(fired) => compact(&event(fired)),
        Response::Events(list) => format!("{} index={}", compact(&list.events.iter().map(event).collect()), list.index),
        Response::Collected(chunks) => {
            let chunks =
                chunks.iter().map(|it| json!({ "Node": it.node, "Chunk": it.number, "Output": field(&it.output) }));
            compact(&chunks.collect())
        }
        Response::SnapshotPiece(it) => {
            let last = if it.value.is_last { "the last" } else { "a" };
            format!("{last} chunk ({} bytes) of the snapshot at index {}", it.value.bytes.len(), it.value.index)
        }
        Response::TlsStatus(report) => format!("the TLS state of {} agents", report.members.len()),
        Response::Snapshot(it) => format!("a snapshot at index {}", it.value.index),
        Response::Enrollment(answer) => enrollment(answer),
        Response::TokenUnchanged => "unchanged".to_owned(),
        Response::Cached(answer) => {
            format!(
                "{} (cache {})",
                self::response(&answer.response),
                if answer.age.is_some() { "hit" } else { "miss" }
            )
        }
        Response::Refetched(inner) => self::response(inner),
        other => any(other),
    }
}

fn enrollment(answer: &Answer) -> String {
    match answer {
        Answer::TokenCreated(it) => format!("the join token {}", it.token.id),
        Answer::Tokens(tokens) => format!("{} join tokens", tokens.len()),
        Answer::State(it) => format!("{} machines in generation {}", it.machines.len(), it.authorities.generation),
        Answer::Rotated(it) => format!("{:?} in generation {}", it.authorities.phase(), it.authorities.generation),
        Answer::Granted(it) => {
            let kind = if it.is_provisional { "a provisional grant" } else { "a grant" };
            format!("{kind} for the {} {} in generation {}", it.role, it.name, it.authorities.generation)
        }
        Answer::Local(it) => format!("generation {} is advertised", it.advertised),
    }
}

/// Formats any response generically, from its serialized fields.
fn any(response: &Response) -> String {
    let serialized = serde_json::to_value(response).unwrap_or_default();
    let Some(inner) = serialized.as_object().and_then(|variant| variant.values().next()) else {
        return "…".to_owned();
    };
    match inner["meta"].get("index") {
        Some(index) => format!("{} index={index}", compact(&record(&inner["value"]))),
        None => compact(&record(inner)),
    }
}

fn read<T>(read: &Read<T>, convert: impl Fn(&T) -> Value) -> String {
    format!("{} index={}", compact(&convert(&read.value)), read.meta.index)
}

fn all<T>(records: &[Arc<T>], convert: fn(&T) -> Value) -> Value {
    records.iter().map(|record| convert(record)).collect()
}

fn entry(entry: &kv::Entry) -> String {
    let (key, created, modified) = (String::from_utf8_lossy(&entry.key), entry.create_index, entry.modify_index);
    let held = entry.session.map_or_default(|holder| format!(" locked={} by {holder}", entry.lock_index));
    format!("{key:?} = {} created={created} modified={modified}{held}", value(&entry.value))
}

fn transaction(outcome: &Outcome) -> String {
    if !outcome.faults.is_empty() {
        let errors = outcome.faults.iter().map(|error| format!("operation {}: {}", error.op, error.what));
        return format!("rolled back: {}", errors.collect::<Vec<_>>().join("; "));
    }
    let result = |result: &OpResult| match result {
        OpResult::Kv { entry: it, with_value: true } => entry(it),
        OpResult::Kv { entry: it, with_value: false } => {
            format!("{:?} modified={}", String::from_utf8_lossy(&it.key), it.modify_index)
        }
        OpResult::Catalog(record) => {
            let (kind, record) = catalog_record(record);
            compact(&json!({ kind: record }))
        }
    };
    let index = outcome.read.as_ref().map_or_default(|meta| format!(" index={}", meta.index));
    format!("[{}]{index}", outcome.results.iter().map(result).collect::<Vec<_>>().join(", "))
}

fn session(session: &session::Session) -> Value {
    extended(record(session), json!({ "TTL": session.ttl.text }))
}

fn health(it: &health::Instance) -> Value {
    json!({ "Node": node(&it.node), "Service": service(&it.service), "Checks": all(&it.checks, check) })
}

fn event(event: &event::Event) -> Value {
    json!({ "ID": event.id, "Name": event.name, "Payload": field(&event.payload), "LTime": event.time })
}
