//! Encodes calls as HTTP requests, following the documentation of Consul's API.

use std::fmt::{Display, Write as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Filter, Node, Registration, Service};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, KvOp, Op, Record, Verb};
use lictor_core::api::{Call, Consistency, ReadOptions, Request, acl, event, health, prepared, session};
use lictor_core::rng::Rng;
use serde_json::{Value, json};

/// An HTTP request under construction.
#[derive(Debug)]
pub(crate) struct Draft {
    method: &'static str,
    path: String,
    params: Vec<(&'static str, Option<String>)>,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Draft {
    /// Starts a request for `/v1/<route><name>`, where `name` is escaped.
    pub(crate) fn new(method: &'static str, route: &str, name: impl AsRef<[u8]>) -> Self {
        let path = format!("/v1/{route}{}", escape(name.as_ref()));
        Self { method, path, params: Vec::new(), headers: Vec::new(), body: Bytes::new() }
    }

    /// Adds a parameter without a value if `is_set` is true.
    pub(crate) fn flag(mut self, name: &'static str, is_set: bool) -> Self {
        self.params.extend(is_set.then_some((name, None)));
        self
    }

    /// Adds a parameter for each value.
    pub(crate) fn params(mut self, name: &'static str, values: impl IntoIterator<Item = impl Display>) -> Self {
        self.params.extend(values.into_iter().map(|value| (name, Some(escape(value.to_string().as_bytes())))));
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl Display) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    /// Adds the consistency mode, `?index` and `?wait`.
    pub(crate) fn read(self, read: &ReadOptions) -> Self {
        self.flag("stale", read.consistency == Consistency::Stale)
            .flag("consistent", read.consistency == Consistency::Consistent)
            .params("index", Some(read.index.0).filter(|index| *index > 0))
            .params("wait", read.wait.map(|wait| format!("{}ns", wait.as_nanos())))
    }

    /// Adds a token to the request. The API accepts a token in three places, and `rng` picks one.
    pub(crate) fn token(self, rng: &mut Rng, token: Option<&str>) -> Self {
        match (token, rng.below(3)) {
            (None, _) => self,
            (Some(token), 0) => self.params("token", [token]),
            (Some(token), 1) => self.header("Authorization", format!("Bearer {token}")),
            (Some(token), _) => self.header("X-Consul-Token", token),
        }
    }

    fn filter(self, filter: &Filter) -> Self {
        let pairs = filter.node_meta.iter().map(|(key, value)| format!("{key}:{value}"));
        self.params("near", &filter.near).params("node-meta", pairs)
    }

    fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    fn json(self, body: &Value) -> Self {
        self.body(body.to_string())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.params.iter().any(|(other, _)| *other == name)
    }

    fn url(&self) -> String {
        let mut url = self.path.clone();
        for (number, (name, value)) in self.params.iter().enumerate() {
            url.push(if number == 0 { '?' } else { '&' });
            url += name;
            if let Some(value) = value {
                let _ = write!(url, "={value}");
            }
        }
        url
    }

    /// Returns the method and the URL.
    pub(super) fn line(&self) -> String {
        format!("{} {}", self.method, self.url())
    }

    pub(super) fn finish(self) -> http::Request<Bytes> {
        let builder = http::Request::builder().method(self.method).uri(self.url());
        let builder =
            self.headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, value.as_bytes()));
        builder
            .body(self.body)
            .expect("the request should be valid, because the URL is escaped and no header has a line break")
    }
}

/// Percent-encodes everything except unreserved characters and slashes.
fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~/".contains(byte) {
            text.push(char::from(*byte));
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
    }
    text
}

/// Encodes a call to an agent in `datacenter`. `rng` chooses among equivalent encodings. Returns `None` if the request
/// has no route or the encoder does not support it.
pub(super) fn encode(rng: &mut Rng, call: &Call, datacenter: &str) -> Option<Draft> {
    let mut inner = |request: &Request| encode(rng, &Call { request: request.clone(), ..call.clone() }, datacenter);
    let mut draft = match &call.request {
        Request::Cached(cached) => {
            let draft = inner(&cached.request)?.flag("cached", true);
            return Some(match cached.freshness.max_age.map(|age| age.as_secs()) {
                None => draft,
                Some(0) => draft.header("Cache-Control", "no-cache"),
                Some(seconds) => draft.header("Cache-Control", format!("max-age={seconds}")),
            });
        }
        Request::Refined(refined) => {
            let criteria = refined.criteria().cloned().unwrap_or_default();
            let draft = inner(&refined.request)?
                .params("tag", criteria.tags)
                .params("filter", Some(criteria.expression).filter(|text| !text.is_empty()))
                .params("max_stale", refined.max_stale().map(|bound| format!("{}ms", bound.as_millis())));
            return Some(draft);
        }
        Request::Kv(request) => kv(rng, request),
        Request::Catalog(request) => catalog(request)?,
        Request::Health(request) => health(request)?,
        Request::Session(session::Request::Create(new)) if new.check_lists.is_some() => return None,
        Request::Session(request) => session(request)?,
        Request::Prepared(request) => prepared(request)?,
        Request::Acl(request) => acl(request)?,
        Request::Txn(txn) => Draft::new("PUT", "txn", "").json(&txn.ops.iter().map(operation).collect::<Option<_>>()?),
        Request::Event(event::Request::Fire(event)) => Draft::new("PUT", "event/fire/", &event.name)
            .body(event.payload.clone())
            .params("node", [&event.node_filter])
            .params("service", [&event.service_filter])
            .params("tag", [&event.tag_filter]),
        _ => return None,
    };
    if let Some(read) = call.request.read_options() {
        draft = draft.read(read);
    }
    let datacenter = call.datacenter.as_deref().or(rng.one_in(4).then_some(datacenter));
    Some(draft.params("dc", datacenter).flag("pretty", rng.one_in(8)).token(rng, call.token.as_deref()))
}

/// Encodes a request without parameters or a body, by the path in its description.
fn described(request: &Request) -> Option<Draft> {
    let path = request.path()?;
    Some(Draft::new(if request.is_read() { "GET" } else { "PUT" }, path.route, path.name))
}

fn kv(rng: &mut Rng, request: &kv::Request) -> Draft {
    match request {
        kv::Request::Get { key, .. } => Draft::new("GET", "kv/", key).flag("raw", rng.one_in(4)),
        kv::Request::List { prefix, .. } => Draft::new("GET", "kv/", prefix).flag("recurse", true),
        kv::Request::Keys { prefix, separator, .. } => {
            let separator = (!separator.is_empty()).then(|| String::from_utf8_lossy(separator));
            Draft::new("GET", "kv/", prefix).flag("keys", true).params("separator", separator)
        }
        kv::Request::Put { key, value, flags, mode } => {
            let draft =
                Draft::new("PUT", "kv/", key).body(value.clone()).params("flags", (*flags > 0).then_some(flags));
            match mode {
                PutMode::Set => draft,
                PutMode::Cas(index) => draft.params("cas", [index.0]),
                PutMode::Acquire(session) => draft.params("acquire", [session]),
                PutMode::Release(session) => draft.params("release", [session]),
            }
        }
        kv::Request::PutWithTtl(put) => {
            let (key, value, mode) = (put.key.clone(), put.value.clone(), put.mode.clone());
            let plain = kv::Request::Put { key, value, flags: put.flags, mode };
            kv(rng, &plain).params("ttl", [lictor_core::duration::format(put.ttl)])
        }
        kv::Request::GetWithTtl { key, .. } => Draft::new("GET", "kv/", key).flag("ttl", true),
        kv::Request::Page { page, .. } => Draft::new("GET", "kv/", &page.prefix)
            .flag(if page.separator.is_some() { "keys" } else { "recurse" }, true)
            .params("separator", page.separator.as_deref().map(String::from_utf8_lossy))
            .params("after", page.after.as_deref().map(String::from_utf8_lossy))
            .params("limit", [page.limit]),
        kv::Request::Delete { key, cas } => Draft::new("DELETE", "kv/", key).params("cas", cas.map(|index| index.0)),
        kv::Request::DeleteTree { prefix } => Draft::new("DELETE", "kv/", prefix).flag("recurse", true),
    }
}

fn catalog(request: &catalog::Request) -> Option<Draft> {
    let register = |what: &Registration, keeps_node: bool| {
        Draft::new("PUT", "catalog/register", "").json(&json!({
            "ID": what.node.id,
            "Node": what.node.name,
            "Address": what.node.address,
            "NodeMeta": what.node.meta,
        "TaggedAddresses": what.node.tagged_addresses,
            "SkipNodeUpdate": keeps_node,
            "Service": what.service.as_ref().map(service),
            "Checks": what.checks.iter().map(check).collect::<Value>(),
        }))
    };
    Some(match request {
        catalog::Request::Register(what) | catalog::Request::RegisterKeepingNode(what)
            if what.service.iter().any(|it| it.details.is_some()) || !what.checks.iter().all(is_plain) =>
        {
            return None;
        }
        catalog::Request::Register(what) => register(what, false),
        catalog::Request::RegisterKeepingNode(what) => register(what, true),
        catalog::Request::Deregister(what) => Draft::new("PUT", "catalog/deregister", "")
            .json(&json!({ "Node": what.node, "ServiceID": what.service_id, "CheckID": what.check_id })),
        catalog::Request::Nodes { filter, .. } => Draft::new("GET", "catalog/nodes", "").filter(filter),
        catalog::Request::Node { name, .. } => Draft::new("GET", "catalog/node/", name),
        catalog::Request::Service { name, tag, filter, .. } => {
            Draft::new("GET", "catalog/service/", name).params("tag", tag).filter(filter)
        }
        _ => return None,
    })
}

/// Returns whether [`check`] encodes all of a check's settings.
fn is_plain(check: &Check) -> bool {
    check.definition.is_none() && check.kind.is_empty()
}

fn health(request: &health::Request) -> Option<Draft> {
    Some(match request {
        health::Request::Checks { service, filter, .. } => Draft::new("GET", "health/checks/", service).filter(filter),
        health::Request::State { state, filter, .. } => Draft::new("GET", "health/state/", state).filter(filter),
        health::Request::Service { name, tag, passing, filter, .. } => {
            Draft::new("GET", "health/service/", name).params("tag", tag).flag("passing", *passing).filter(filter)
        }
        _ => return described(&request.clone().into()),
    })
}

fn session(request: &session::Request) -> Option<Draft> {
    Some(match request {
        session::Request::Create(new) => Draft::new("PUT", "session/create", "").json(&json!({
            "Name": new.name,
            "Node": new.node,
            "Checks": new.checks,
            "LockDelay": format!("{}ms", new.lock_delay.as_millis()),
            "Behavior": new.behavior,
            "TTL": new.ttl.text,
        })),
        session::Request::Renew { id } => Draft::new("PUT", "session/renew/", id),
        _ => return described(&request.clone().into()),
    })
}

fn prepared(request: &prepared::Request) -> Option<Draft> {
    Some(match request {
        prepared::Request::Create(new) => Draft::new("POST", "query", "").json(&new_query(new)),
        prepared::Request::Update { id, query: new } => Draft::new("PUT", "query/", id).json(&new_query(new)),
        prepared::Request::Delete { id } => Draft::new("DELETE", "query/", id),
        prepared::Request::Get { id, .. } => Draft::new("GET", "query/", id),
        prepared::Request::Execute { name, limit, near, .. } => Draft::new("GET", "query/", format!("{name}/execute"))
            .params("limit", (*limit > 0).then_some(limit))
            .params("near", near),
        _ => return None,
    })
}

fn new_query(new: &prepared::Query) -> Value {
    let mut fields = query(new);
    fields["Template"]["RemoveEmptyTags"] = json!(new.template.remove_empty_tags);
    fields["DNS"] = json!({ "TTL": new.dns_ttl });
    let prepared::Service { failover, near, node_meta, service_meta, connect, .. } = &new.service;
    let service = &mut fields["Service"];
    service["Failover"] = json!({ "NearestN": failover.nearest_n, "Datacenters": failover.datacenters });
    service["Near"] = json!(near);
    service["NodeMeta"] = json!(node_meta);
    service["ServiceMeta"] = json!(service_meta);
    service["Connect"] = json!(connect);
    fields
}

fn acl(request: &acl::Request) -> Option<Draft> {
    Some(match request {
        acl::Request::Set(new) => Draft::new("PUT", if new.id.is_empty() { "acl/create" } else { "acl/update" }, "")
            .json(&json!({ "ID": new.id, "Name": new.name, "Type": new.kind, "Rules": new.rules })),
        acl::Request::Destroy { id } => Draft::new("PUT", "acl/destroy/", id),
        acl::Request::Clone { id } => Draft::new("PUT", "acl/clone/", id),
        acl::Request::Info { id, .. } => Draft::new("GET", "acl/info/", id),
        acl::Request::List { .. } => Draft::new("GET", "acl/list", ""),
        _ => return None,
    })
}

fn operation(op: &Op) -> Option<Value> {
    match op {
        // The HTTP API refuses a condition that the verb would ignore.
        Op::Kv(KvOp { verb: Verb::Set | Verb::Delete | Verb::DeleteTree, index, .. }) if index.0 != 0 => None,
        Op::Kv(KvOp { verb, key, value, flags, index, session }) => {
            let verb = match verb {
                Verb::Set => "set",
                Verb::Cas => "cas",
                Verb::Lock => "lock",
                Verb::Unlock => "unlock",
                Verb::Get => "get",
                Verb::GetOrEmpty => "get-or-empty",
                Verb::GetTree => "get-tree",
                Verb::CheckIndex => "check-index",
                Verb::CheckSession => "check-session",
                Verb::CheckNotExists => "check-not-exists",
                Verb::Delete => "delete",
                Verb::DeleteTree => "delete-tree",
                Verb::DeleteCas => "delete-cas",
                Verb::Unknown(name) => name,
            };
            Some(json!({ "KV": {
                "Verb": verb,
                "Key": std::str::from_utf8(key).ok()?,
                "Value": BASE64_STANDARD.encode(value),
                "Flags": flags,
                "Index": index.0,
                "Session": session,
            }}))
        }
        Op::Catalog(CatalogOp { verb, record }) => {
            let verb = match verb {
                CatalogVerb::Get => "get",
                CatalogVerb::Set => "set",
                CatalogVerb::Delete => "delete",
                CatalogVerb::Cas => "cas",
                CatalogVerb::DeleteCas => "delete-cas",
                _ => return None,
            };
            let indexed = |mut fields: Value| {
                fields["ModifyIndex"] = lictor_model::catalog::modify_index(record).0.into();
                fields
            };
            Some(match record {
                Record::Service(it) if it.details.is_some() => return None,
                Record::Check(it) if !is_plain(it) => return None,
                Record::Node(it) if it.tagged_addresses.is_some() => return None,
                Record::Node(it) => json!({ "Node": { "Verb": verb, "Node": indexed(node(it)) } }),
                Record::Service(it) => {
                    json!({ "Service": { "Verb": verb, "Node": it.node, "Service": indexed(service(it)) } })
                }
                Record::Check(it) => json!({ "Check": { "Verb": verb, "Check": indexed(check(it)) } }),
            })
        }
    }
}

// The following functions encode the fields that requests and responses share.

pub(super) fn node(node: &Node) -> Value {
    json!({ "ID": node.id, "Node": node.name, "Address": node.address, "Meta": node.meta })
}

pub(super) fn service(service: &Service) -> Value {
    json!({
        "ID": service.id,
        "Service": service.name,
        "Tags": service.tags,
        "Address": service.address,
        "Port": service.port,
        "Meta": service.meta,
        "EnableTagOverride": service.enable_tag_override,
    })
}

pub(super) fn check(check: &Check) -> Value {
    json!({
        "Node": check.node,
        "CheckID": check.id,
        "Name": check.name,
        "Status": check.status,
        "Notes": check.notes,
        "Output": check.output,
        "ServiceID": check.service_id,
        "ServiceName": check.service_name,
    })
}

pub(super) fn query(query: &prepared::Query) -> Value {
    let service = &query.service;
    json!({
        "Name": query.name,
        "Session": query.session,
        "Token": query.token,
        "Template": { "Type": query.template.kind, "Regexp": query.template.regexp },
        "Service": {
            "Service": service.service,
            "OnlyPassing": service.only_passing,
            "Tags": service.tags,
            "IgnoreCheckIDs": Some(&service.ignored_checks).filter(|ids| !ids.is_empty()),
        },
    })
}
