//! Compares an HTTP response with the agent's reply: the status, the headers of reads, and the fields of the body.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Node, Service};
use lictor_core::api::kv::{self, Entry};
use lictor_core::api::session::Session;
use lictor_core::api::txn::{OpResult, Outcome, Record};
use lictor_core::api::{Error, ReadMeta, Reply, Request, Response, health, prepared};
use lictor_core::id::Index;
use serde_json::{Value, json};

use super::request;
use crate::world::kernel::CheckOutcome;
use crate::{require, violation};

type HttpResponse = http::Response<Bytes>;

/// The expected body of a response.
enum Body {
    Bytes(Bytes),
    /// A JSON value that has at least the given fields.
    Json(Value),
}

/// Returns the value of a header.
pub(crate) fn header<'r>(response: &'r HttpResponse, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

/// Parses the body of a response.
pub(crate) fn body_of(response: &HttpResponse) -> Result<Value, String> {
    serde_json::from_slice(response.body())
        .map_err(|why| violation!("http/body", [], "the response body is not JSON: {why}"))
}

/// Checks that `found` is the documented HTTP response for `reply`.
pub(super) fn check(request: &Request, is_raw: bool, reply: &Reply, found: &HttpResponse) -> CheckOutcome {
    let status = found.status().as_u16();
    let mut response = match reply {
        Ok(response) => response,
        Err(error) => {
            require!(
                is_status_of(error, status),
                "http/status",
                [],
                "the error \"{error}\" was returned with the wrong status {status}"
            );
            return check_body(&Body::Bytes(error.to_string().into()), found);
        }
    };
    if let Response::Cached(answer) = response {
        let age = answer.age.map(|age| age.as_secs().to_string());
        check_header(found, "x-cache", Some(if age.is_some() { "HIT" } else { "MISS" }))?;
        check_header(found, "age", age.as_deref())?;
        response = &answer.response;
    }
    if let Response::Refetched(inner) = response {
        check_header(found, "x-consul-effective-consistency", Some("leader"))?;
        response = inner;
    }
    if let Some(ReadMeta { index, known_leader, last_contact }) = response.clone().meta_mut() {
        check_header(found, "x-consul-index", Some(&index.0.to_string()))?;
        check_header(found, "x-consul-knownleader", Some(&known_leader.to_string()))?;
        check_header(found, "x-consul-lastcontact", Some(&last_contact.as_millis().to_string()))?;
    }
    let lists_root = match request {
        Request::Kv(kv::Request::Keys { prefix, .. }) => prefix.is_empty(),
        Request::Kv(kv::Request::Page { page, .. }) => page.prefix.is_empty() && page.separator.is_some(),
        _ => false,
    };
    let no_keys = if lists_root { (200, Body::Json(json!([]))) } else { (404, Body::Bytes(Bytes::new())) };
    let (expected, body) = match response {
        Response::KvEntries(read) if read.value.is_empty() => (404, Body::Bytes(Bytes::new())),
        Response::KvKeys(read) if read.value.is_empty() => no_keys,
        Response::KvPage(read) if read.value.is_empty() => no_keys,
        Response::KvEntries(read) if is_raw => (200, Body::Bytes(read.value[0].value.clone())),
        Response::Txn(outcome) if !outcome.faults.is_empty() => (409, Body::Json(transaction(outcome))),
        Response::Done(_) if matches!(request, Request::Prepared(_)) => (200, Body::Bytes(Bytes::new())),
        other => (200, Body::Json(json_of(other)?)),
    };
    require!(status == expected, "http/status", [], "the status is {status}, expected {expected}");
    check_body(&body, found)
}

/// Returns whether `status` is an acceptable HTTP status for `error`. Only 403 and 404 must match exactly, because
/// clients treat all other error statuses alike.
const fn is_status_of(error: &Error, status: u16) -> bool {
    match error {
        Error::PermissionDenied | Error::Lacks { .. } | Error::UnknownToken | Error::RootToken => status == 403,
        Error::NoSuchSession(_) | Error::NoSuchQuery | Error::NoTokenToClone => status == 404,
        Error::NoLeader | Error::NoServers | Error::LeadershipLost | Error::LeaderUnreachable => status >= 500,
        _ => status >= 400,
    }
}

fn check_header(response: &HttpResponse, name: &str, expected: Option<&str>) -> CheckOutcome {
    let found = header(response, name);
    require!(found == expected, "http/header", [], "the header {name} is {found:?}, expected {expected:?}");
    Ok(())
}

fn check_body(expected: &Body, response: &HttpResponse) -> CheckOutcome {
    match expected {
        Body::Bytes(bytes) => {
            require!(
                response.body() == bytes,
                "http/body",
                [],
                "the body is {:?}, expected {bytes:?}",
                response.body()
            );
        }
        Body::Json(expected) => {
            let found = body_of(response)?;
            require!(contains(&found, expected), "http/body", [], "the body {found} does not match {expected}");
        }
    }
    Ok(())
}

/// Returns whether `found` equals `expected`. Objects in `found` may have additional fields.
fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(name, value)| contains(found.get(name).unwrap_or(&Value::Null), value))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(one, other)| contains(one, other))
        }
        // Consul writes some empty lists as `null`.
        (Value::Null, Value::Array(list)) | (Value::Array(list), Value::Null) => list.is_empty(),
        _ => found == expected,
    }
}

fn json_of(response: &Response) -> Result<Value, String> {
    Ok(match response {
        Response::Done(done) => json!(done),
        Response::KvEntries(read) => read.value.iter().map(|it| entry(it)).collect(),
        Response::KvKeys(read) => read.value.iter().map(|key| String::from_utf8_lossy(key)).collect(),
        Response::KvPage(read) => {
            let keys = read.value.keys().iter().map(|key| json!(String::from_utf8_lossy(key)));
            let entries = read.value.entries().iter().map(|(it, lifetime)| {
                let mut fields = entry(it);
                fields["TTL"] = json!(lifetime.map(|lifetime| lictor_core::duration::format(lifetime.ttl)));
                fields
            });
            keys.chain(entries).collect()
        }
        Response::Nodes(read) => read.value.iter().map(|it| node(it)).collect(),
        Response::Instances(read) => read.value.iter().map(instance).collect(),
        Response::Checks(read) => read.value.iter().map(|it| health_check(it)).collect(),
        Response::HealthOf(read) => read.value.iter().map(health_of).collect(),
        Response::NodeServices(read) => read.value.as_ref().map_or(Value::Null, |found| {
            let services: Value = found.services.iter().map(|it| (it.id.clone(), service(it))).collect();
            json!({ "Node": node(&found.node), "Services": services })
        }),
        Response::SessionCreated(id) => json!({ "ID": id.to_string() }),
        Response::Renewed(renewed) => json!([session(renewed)]),
        Response::Sessions(read) => read.value.iter().map(|it| session(it)).collect(),
        Response::Txn(outcome) => transaction(outcome),
        Response::QueryCreated(id) => json!({ "ID": id.to_string() }),
        Response::Queries(read) => read.value.iter().map(|it| query(it)).collect(),
        Response::Executed(read) => {
            json!({ "Service": read.value.service, "Nodes": read.value.instances.iter().map(health_of).collect::<Value>() })
        }
        Response::TokenSet { id, .. } => json!({ "ID": id }),
        Response::Tokens(read) => {
            let tokens = read.value.iter().map(|it| {
                let token = json!({ "ID": it.id, "Name": it.name, "Type": it.kind.to_string(), "Rules": it.rules });
                with_indexes(token, it.create_index, it.modify_index)
            });
            tokens.collect()
        }
        Response::Fired(event) => json!({ "ID": event.id.to_string(), "Name": event.name }),
        other => {
            return Err(violation!("http/response-type", [], "the agent returned an unexpected response: {other:?}"));
        }
    })
}

fn with_indexes(mut record: Value, created: Index, modified: Index) -> Value {
    record["CreateIndex"] = created.0.into();
    record["ModifyIndex"] = modified.0.into();
    record
}

fn entry(entry: &Entry) -> Value {
    let fields = json!({
        "Key": String::from_utf8_lossy(&entry.key),
        "Value": (!entry.value.is_empty()).then(|| BASE64_STANDARD.encode(&entry.value)),
        "Flags": entry.flags,
        "LockIndex": entry.lock_index,
        "Session": entry.session.map(|id| id.to_string()),
    });
    with_indexes(fields, entry.create_index, entry.modify_index)
}

fn node(node: &Node) -> Value {
    with_indexes(request::node(node), node.create_index, node.modify_index)
}

fn service(service: &Service) -> Value {
    with_indexes(request::service(service), service.create_index, service.modify_index)
}

fn health_check(check: &Check) -> Value {
    with_indexes(request::check(check), check.create_index, check.modify_index)
}

fn query(query: &prepared::Query) -> Value {
    let mut fields = with_indexes(request::query(query), query.create_index, query.modify_index);
    fields["ID"] = query.id.to_string().into();
    fields
}

fn instance(catalog::Instance { node, service }: &catalog::Instance) -> Value {
    let fields = json!({
        "Node": node.name,
        "Address": node.address,
        "NodeMeta": node.meta,
        "ServiceID": service.id,
        "ServiceName": service.name,
        "ServiceTags": service.tags,
        "ServiceAddress": service.address,
        "ServicePort": service.port,
    });
    with_indexes(fields, service.create_index, service.modify_index)
}

fn health_of(instance: &health::Instance) -> Value {
    let checks: Value = instance.checks.iter().map(|it| health_check(it)).collect();
    json!({ "Node": node(&instance.node), "Service": service(&instance.service), "Checks": checks })
}

fn session(session: &Session) -> Value {
    json!({
        "ID": session.id.to_string(),
        "Name": session.name,
        "Node": session.node,
        "Checks": session.checks,
        "Behavior": session.behavior.to_string(),
        "TTL": session.ttl.text,
        "CreateIndex": session.create_index.0,
    })
}

fn transaction(outcome: &Outcome) -> Value {
    let result = |result: &OpResult| match result {
        OpResult::Kv { entry: it, .. } => json!({ "KV": entry(it) }),
        OpResult::Catalog(Record::Node(it)) => json!({ "Node": node(it) }),
        OpResult::Catalog(Record::Service(it)) => json!({ "Service": service(it) }),
        OpResult::Catalog(Record::Check(it)) => json!({ "Check": health_check(it) }),
    };
    let results: Value = outcome.results.iter().filter(|_| outcome.faults.is_empty()).map(result).collect();
    let errors: Value = outcome.faults.iter().map(|fault| json!({ "OpIndex": fault.op, "What": fault.what })).collect();
    json!({ "Results": results, "Errors": errors })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_additional_fields_are_tolerated() {
        let expected = json!([{ "Key": "a", "Session": null }]);
        assert!(contains(&json!([{ "Key": "a", "Flags": 1 }]), &expected));
        for wrong in
            [json!([]), json!([{ "Key": "b" }]), json!([{ "Key": "a", "Session": "s" }]), json!([{ "Key": "a" }, {}])]
        {
            assert!(!contains(&wrong, &expected), "{wrong}");
        }
    }
}
