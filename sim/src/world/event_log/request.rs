//! Formats requests as a client of the HTTP API would write them, such as `PUT /v1/kv/a?cas=7 "3"`.
//!
//! The output is meant for human readers, so values are not encoded in Base64 and bodies omit empty fields. Requests
//! that only agents send have no route and start with `internal`.

use std::fmt::{self, Display, Write as _};

use lictor_core::api::kv::PutMode;
use lictor_core::api::txn::{CatalogOp, KvOp, Op, Record};
use lictor_core::api::{
    Call, Consistency, ReadOptions, Request, ServiceUpdate, acl, agent, catalog, coordinate, enrollment, event, exec,
    health, keyring, kv, operator, prepared, session, snapshot,
};
use lictor_core::duration;
use lictor_core::exec::coordinator::{Canary, Options};
use lictor_core::time::Duration;
use serde_json::{Value, json};

use super::values::{self, compact, extended, field, record, time, value};

/// Formats a call's request, including its target datacenter.
pub(crate) fn call(call: &Call) -> String {
    line(&call.request).params("dc", &call.datacenter).to_string()
}

/// Formats an update of a service. Unlike other bodies, it keeps the empty values that have an effect.
fn service_update(update: &ServiceUpdate) -> Line {
    let fields = [
        ("Tags", update.tags.is_some(), json!(update.tags)),
        ("AddTags", !update.add_tags.is_empty(), json!(update.add_tags)),
        ("RemoveTags", !update.remove_tags.is_empty(), json!(update.remove_tags)),
        ("Meta", update.meta.is_some(), json!(update.meta)),
        ("SetMeta", !update.set_meta.is_empty(), json!(update.set_meta)),
        ("RemoveMeta", !update.remove_meta.is_empty(), json!(update.remove_meta)),
        (
            "Weights",
            update.passing_weight.or(update.warning_weight).is_some(),
            json!({ "Passing": update.passing_weight, "Warning": update.warning_weight }),
        ),
    ];
    let body: Value = fields.into_iter().filter_map(|(name, is_set, value)| is_set.then_some((name, value))).collect();
    Line { body: Some(body.to_string()), ..put("agent/service-update/", &update.id) }
}

/// Formats a key-value request.
pub(crate) fn of_keys(request: &kv::Request) -> String {
    line(&Request::Kv(request.clone())).to_string()
}

/// Formats the request that starts a remote execution job, without the command.
pub(crate) fn job(options: &Options) -> String {
    let canary = options.canary.as_ref().map(|canary| match canary {
        Canary::Nodes(count) => count.to_string(),
        Canary::Percent(percent) => format!("{percent}%"),
    });
    let body = json!({
        "Node": options.node,
        "Service": options.service,
        "Tag": options.tag,
        "Wait": time(options.wait),
        "MaxParallel": options.max_parallel,
        "Canary": canary,
        "MaxFailures": options.max_failures,
        "ServiceName": options.service_name,
        "Filter": options.filter,
        "DryRun": options.dry_run,
    });
    put("exec", "").flag("stale", options.stale).params("dc", &options.datacenter).json(&body).to_string()
}

/// Percent-encodes URL delimiters, whitespace, control characters and invalid UTF-8.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() || c.is_whitespace() || "%?&#+\"".contains(c) {
                c.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| percent_encode(&mut text, byte));
            } else {
                text.push(c);
            }
        }
        chunk.invalid().iter().for_each(|byte| percent_encode(&mut text, *byte));
    }
    text
}

fn percent_encode(text: &mut String, byte: u8) {
    let _ = write!(text, "%{byte:02X}");
}

/// A builder for the one-line form of a request.
struct Line {
    /// The method and the path.
    start: String,
    params: Vec<String>,
    body: Option<String>,
}

impl Line {
    fn new(method: &str, route: &str, name: impl AsRef<[u8]>) -> Self {
        Self { start: format!("{method} /v1/{route}{}", escape(name.as_ref())), params: Vec::new(), body: None }
    }

    /// Adds a parameter without a value if `is_set`.
    fn flag(mut self, name: &str, is_set: bool) -> Self {
        self.params.extend(is_set.then(|| name.to_owned()));
        self
    }

    /// Adds the parameter `name` once for each nonempty value.
    fn params(mut self, name: &str, values: impl IntoIterator<Item = impl Display>) -> Self {
        let values = values.into_iter().map(|value| value.to_string()).filter(|value| !value.is_empty());
        self.params.extend(values.map(|value| format!("{name}={}", escape(value.as_bytes()))));
        self
    }

    /// Adds a numeric parameter unless it is zero.
    fn number(self, name: &str, number: u64) -> Self {
        self.params(name, (number > 0).then_some(number))
    }

    fn time(self, name: &str, time: Option<Duration>) -> Self {
        self.params(name, time.map(duration::format))
    }

    fn node_meta(self, meta: &catalog::Meta) -> Self {
        self.params("node-meta", meta.iter().map(|(key, value)| format!("{key}:{value}")))
    }

    fn filter(self, filter: &catalog::Filter) -> Self {
        self.params("near", &filter.near).node_meta(&filter.node_meta)
    }

    fn body(self, bytes: &[u8]) -> Self {
        Self { body: (!bytes.is_empty()).then(|| value(bytes)), ..self }
    }

    fn json(self, body: &Value) -> Self {
        Self { body: Some(compact(body)).filter(|body| body != "{}"), ..self }
    }
}

impl Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.start)?;
        if !self.params.is_empty() {
            write!(f, "?{}", self.params.join("&"))?;
        }
        self.body.iter().try_for_each(|body| write!(f, " {body}"))
    }
}

fn get(route: &str, name: impl AsRef<[u8]>) -> Line {
    Line::new("GET", route, name)
}

fn put(route: &str, name: impl AsRef<[u8]>) -> Line {
    Line::new("PUT", route, name)
}

fn delete(route: &str, name: impl AsRef<[u8]>) -> Line {
    Line::new("DELETE", route, name)
}

/// Returns the line for an internal request, which has no HTTP route.
fn internal(name: &str) -> Line {
    Line { start: format!("internal {name}"), params: Vec::new(), body: None }
}

/// Returns the line that a request's description implies. It has no parameters and no body.
fn described(request: impl Into<Request>) -> Line {
    let request = request.into();
    let method = if request.is_read() { "GET" } else { "PUT" };
    let Some(path) = request.path() else { return internal(&request.audit_name().replace('.', "/").replace('_', "-")) };
    Line::new(method, path.route, path.name)
}

fn line(request: &Request) -> Line {
    let line = match request {
        Request::Cached(cached) => return line(&cached.request).flag("cached", true),
        Request::Refined(refined) => {
            let criteria = refined.criteria().cloned().unwrap_or_default();
            return line(&refined.request)
                .params("tag", criteria.tags)
                .params("node", criteria.node)
                .params("filter", [criteria.expression])
                .time("max_stale", refined.max_stale());
        }
        Request::Changes(changes) => {
            get("changes", "").params("cursor", changes.position.as_ref().map(ToString::to_string))
        }
        Request::Kv(request) => keys(request),
        Request::History(request) => put("history/", request.name()).json(&json!(request)),
        Request::Txn(txn) => put("txn", "").json(&txn.ops.iter().map(operation).collect()),
        Request::Session(request) => sessions(request),
        Request::Catalog(request) => catalog(request),
        Request::Health(request) => health(request),
        Request::Agent(request) => agent(request),
        Request::Operator(request) => operator(request),
        Request::Prepared(request) => prepared(request),
        Request::Acl(request) => acl(request),
        Request::Enrollment(request) => enrollment(request),
        Request::Status(request) => described(*request),
        Request::Coordinate(coordinate::Request::Datacenters) => get("coordinate/datacenters", ""),
        Request::Coordinate(coordinate::Request::Nodes { .. }) => get("coordinate/nodes", ""),
        Request::Coordinate(coordinate::Request::Update(update)) => {
            put("coordinate/update", "").json(&json!({ "Node": update.node, "Coord": record(&update.coordinate) }))
        }
        Request::Event(request) => events(request),
        Request::Exec(request) => output(request),
        Request::Keyring(request) => keyring(request),
        Request::Snapshot(request) => snapshot(request),
    };
    let Some(read) = request.read_options() else { return line };
    line.flag("stale", read.consistency == Consistency::Stale)
        .flag("consistent", read.consistency == Consistency::Consistent)
        .number("index", read.index.0)
        .time("wait", read.wait.filter(|_| read.index.0 > 0))
}

fn enrollment(request: &enrollment::Request) -> Line {
    use enrollment::Request as Enrollment;
    let line = described(request.clone());
    match request {
        Enrollment::CreateToken(spec) | Enrollment::SaveToken { spec, .. } => {
            line.params("role", [spec.role]).params("uses", [spec.uses]).time("ttl", Some(spec.ttl))
        }
        Enrollment::DeleteToken { id } => line.params("id", [id]),
        Enrollment::DeleteMachine { name } => line.params("name", [name]),
        Enrollment::Rotate(it) => line.params("generation", [it.generation]).flag("force", it.force),
        Enrollment::Enroll(it) => line.params("name", [&it.name]).params("role", [it.role]).params("id", [it.token]),
        Enrollment::Renew(it) => line.params("name", [&it.name]).params("role", [it.role]),
        Enrollment::ListTokens | Enrollment::ReadState | Enrollment::ReadLocal => line,
    }
}

fn keys(request: &kv::Request) -> Line {
    match request {
        kv::Request::List { prefix, .. } => get("kv/", prefix).flag("recurse", true),
        kv::Request::Keys { prefix, separator, .. } => {
            get("kv/", prefix).flag("keys", true).params("separator", [String::from_utf8_lossy(separator)])
        }
        kv::Request::Put { key, value, flags, mode } => {
            let line = put("kv/", key).body(value).number("flags", *flags);
            match mode {
                PutMode::Set => line,
                PutMode::Cas(index) => line.params("cas", [index]),
                PutMode::Acquire(session) => line.params("acquire", [session]),
                PutMode::Release(session) => line.params("release", [session]),
            }
        }
        kv::Request::PutWithTtl(put) => {
            let (key, value, mode) = (put.key.clone(), put.value.clone(), put.mode.clone());
            let plain = kv::Request::Put { key, value, flags: put.flags, mode };
            keys(&plain).params("ttl", [lictor_core::duration::format(put.ttl)])
        }
        kv::Request::GetWithTtl { key, .. } => get("kv/", key).flag("ttl", true),
        kv::Request::Page { page, .. } => get("kv/", &page.prefix)
            .flag(if page.separator.is_some() { "keys" } else { "recurse" }, true)
            .params("separator", page.separator.as_deref().map(String::from_utf8_lossy))
            .params("after", page.after.as_deref().map(String::from_utf8_lossy))
            .params("limit", [page.limit]),
        kv::Request::Delete { key, cas } => delete("kv/", key).params("cas", cas),
        kv::Request::DeleteTree { prefix } => delete("kv/", prefix).flag("recurse", true),
        _ => described(request.clone()),
    }
}

fn operation(op: &Op) -> Value {
    match op {
        Op::Kv(KvOp { verb, key, value, flags, index, session }) => json!({ "KV": {
            "Verb": verb_name(&json!(verb)),
            "Key": String::from_utf8_lossy(key),
            "Value": field(value),
            "Flags": flags,
            "Index": index,
            "Session": session,
        }}),
        Op::Catalog(CatalogOp { verb, record }) => {
            let (kind, record) = catalog_record(record);
            json!({ kind: { "Verb": verb_name(&json!(verb)), kind: record } })
        }
    }
}

/// Returns the type and the fields of a record in a transaction.
pub(super) fn catalog_record(record: &Record) -> (&'static str, Value) {
    match record {
        Record::Node(node) => ("Node", values::node(node)),
        Record::Service(service) => ("Service", values::service(service)),
        Record::Check(check) => ("Check", values::check(check)),
    }
}

/// Converts a serialized verb such as `"CheckIndex"` to `check-index`. An unknown verb is returned unchanged.
fn verb_name(verb: &Value) -> String {
    let Some(variant) = verb.as_str() else { return verb["Unknown"].as_str().unwrap_or_default().to_owned() };
    let mut name = String::new();
    for c in variant.chars() {
        name.extend((c.is_uppercase() && !name.is_empty()).then_some('-'));
        name.push(c.to_ascii_lowercase());
    }
    name
}

fn sessions(request: &session::Request) -> Line {
    match request {
        session::Request::Create(new) => {
            put("session/create", "").json(&extended(record(new), json!({ "TTL": new.ttl.text })))
        }
        session::Request::Renew { id } => put("session/renew/", id),
        _ => described(request.clone()),
    }
}

fn catalog(request: &catalog::Request) -> Line {
    use catalog::Request::{At, Deregister, Nodes, Register, RegisterKeepingNode, Service, Services};

    match request {
        Register(what) | RegisterKeepingNode(what) => put("catalog/register", "").json(&extended(
            values::node(&what.node),
            json!({
                "Meta": null,
                "NodeMeta": what.node.meta,
                "SkipNodeUpdate": matches!(request, RegisterKeepingNode(_)),
                "Service": what.service.as_ref().map(values::service),
                "Checks": what.checks.iter().map(values::check).collect::<Value>(),
            }),
        )),
        Deregister(what) => put("catalog/deregister", "").json(&record(what)),
        Nodes { filter, .. } => get("catalog/nodes", "").filter(filter),
        Services { node_meta, .. } => get("catalog/services", "").node_meta(node_meta),
        Service { name, tag, filter, .. } => get("catalog/service/", name).params("tag", tag).filter(filter),
        At { address, .. } => internal("catalog/lookup").params("address", [address]),
        _ => described(request.clone()),
    }
}

fn health(request: &health::Request) -> Line {
    match request {
        health::Request::Checks { service, filter, .. } => get("health/checks/", service).filter(filter),
        health::Request::State { state, filter, .. } => get("health/state/", state).filter(filter),
        health::Request::Service { name, tag, passing, filter, .. } => {
            get("health/service/", name).params("tag", tag).flag("passing", *passing).filter(filter)
        }
        _ => described(request.clone()),
    }
}

fn agent(request: &agent::Request) -> Line {
    use agent::Request as Agent;

    let maintenance =
        |line: Line, enable: &bool, reason: &str| line.params("enable", [enable]).params("reason", [reason]);
    match request {
        Agent::AgentInfo => get("agent/self", ""),
        Agent::Members { wan } => get("agent/members", "").flag("wan", *wan),
        Agent::Join { addresses, wan } => put("agent/join/", addresses.join(",")).flag("wan", *wan),
        Agent::ForceLeave { node, prune } => put("agent/force-leave/", node).flag("prune", *prune),
        Agent::Leave => put("agent/leave", ""),
        Agent::Services => get("agent/services", ""),
        Agent::Checks => get("agent/checks", ""),
        Agent::RegisterService(service) | Agent::ReplaceService(service) => put("agent/service/register", "")
            .flag("replace-existing-checks", matches!(request, Agent::ReplaceService(_)))
            .json(&service_definition(service)),
        Agent::UpdateService(update) => service_update(update),
        Agent::RegisterCheck(check) => put("agent/check/register", "").json(&check_definition(check)),
        Agent::DeregisterCheck { id } => put("agent/check/deregister/", id),
        Agent::UpdateCheck { id, status, output } => {
            put("agent/check/update/", id).json(&json!({ "Status": status, "Output": field(output.as_bytes()) }))
        }
        Agent::ServiceMaintenance { id, enable, reason } => {
            maintenance(put("agent/service/maintenance/", id), enable, reason)
        }
        Agent::NodeMaintenance { enable, reason } => maintenance(put("agent/maintenance", ""), enable, reason),
        Agent::SetToken { which, secret } => {
            let which = match which {
                acl::AgentToken::Recovery => "agent_recovery".to_owned(),
                which => verb_name(&json!(which)).replace('-', "_"),
            };
            put("agent/token/", which).json(&json!({ "Token": secret }))
        }
        Agent::Service { id, known, wait } => get("agent/service/", id).params("hash", [known]).time("wait", *wait),
        Agent::ServicesNamed(name) => get("agent/health/service/name/", name),
        Agent::TlsStatus(prefix) => internal("agent/tls").params("node", [prefix]),
        Agent::AuthorizeCertificate(node) => internal("agent/certificate").params("node", [node]),
        Agent::SetLogLevel(level) => internal("agent/reload").params("log-level", [level]),
        Agent::Reconfigure(settings) => internal("agent/reload").json(&record(settings)),
        Agent::Redefine(definitions) => internal("agent/reload").json(&json!({
            "Services": definitions.services.iter().map(service_definition).collect::<Value>(),
            "Checks": definitions.checks.iter().map(check_definition).collect::<Value>(),
        })),
        _ => described(request.clone()),
    }
}

fn service_definition(service: &agent::ServiceDefinition) -> Value {
    let fields = json!({
        "ID": service.id,
        "Name": service.name,
        "Tags": service.tags,
        "Address": service.address,
        "Port": service.port,
        "Meta": service.meta,
        "EnableTagOverride": service.enable_tag_override,
        "Checks": service.checks.iter().map(check_definition).collect::<Value>(),
    });
    extended(fields, record(&service.details))
}

fn check_definition(check: &agent::CheckDefinition) -> Value {
    let later = &check.later;
    let kinds = json!({ "AliasService": later.alias_service, "AliasNode": later.alias_node, "GRPC": later.grpc });
    extended(record(check), kinds)
}

fn operator(request: &operator::Request) -> Line {
    use operator::Request as Operator;

    match request {
        Operator::RemovePeer(operator::Peer::Id(id)) => delete("operator/raft/peer", "").params("id", [id]),
        Operator::RemovePeer(operator::Peer::Address(address)) => {
            delete("operator/raft/peer", "").params("address", [address])
        }
        Operator::AddPeer { id, address } => internal("raft/add-peer").params("id", [id]).params("address", [address]),
        Operator::TransferLeader { to } => Line::new("POST", "operator/raft/transfer-leader", "").params("id", to),
        Operator::SetAutopilotConfiguration { settings, cas } => {
            put("operator/autopilot/configuration", "").params("cas", cas).json(&record(settings))
        }
        Operator::Activity { .. } => get("operator/activity", ""),
        Operator::Locks { prefix, .. } => get("operator/locks", "").params("prefix", [String::from_utf8_lossy(prefix)]),
        Operator::Usage { .. } => get("operator/usage", ""),
        _ => described(request.clone()),
    }
}

fn prepared(request: &prepared::Request) -> Line {
    match request {
        prepared::Request::Create(query) => Line::new("POST", "query", "").json(&record(query)),
        prepared::Request::Update { id, query } => put("query/", id).json(&record(query)),
        prepared::Request::Delete { id } => delete("query/", id),
        prepared::Request::Get { id, .. } => get("query/", id),
        prepared::Request::Execute { name, limit, near, .. } => {
            get("query/", format!("{name}/execute")).number("limit", *limit as u64).params("near", near)
        }
        prepared::Request::Explain { name, .. } => get("query/", format!("{name}/explain")),
        prepared::Request::Remote { query, limit, .. } => {
            internal("query/failover").number("limit", *limit as u64).json(&record(query))
        }
        _ => described(request.clone()),
    }
}

fn acl(request: &acl::Request) -> Line {
    match request {
        acl::Request::Set(new) => put(if new.id.is_empty() { "acl/create" } else { "acl/update" }, "")
            .json(&json!({ "ID": new.id, "Name": new.name, "Type": new.kind, "Rules": new.rules })),
        acl::Request::Clone { id } => put("acl/clone/", id),
        acl::Request::Destroy { id } => put("acl/destroy/", id),
        acl::Request::Info { id, .. } => get("acl/info/", id),
        acl::Request::List { .. } => get("acl/list", ""),
        acl::Request::Replication => get("acl/replication", ""),
        acl::Request::Check { token, wanted, .. } => {
            let form = if wanted.is_prefix { "_prefix" } else { "" };
            get("acl/check", "")
                .params("permission", [format!("{}{form}:{}", wanted.resource.name(), wanted.access)])
                .params("name", [wanted.name_text()])
                .params("accessor", token)
        }
        acl::Request::Change(change) => acl_change(change),
        acl::Request::Auth(change) => auth_change(change),
        acl::Request::Query { query, .. } => acl_query(query),
        acl::Request::Resolve { id, .. } => internal("acl/resolve").params("token", [id]),
        acl::Request::Permit(permission) => {
            internal("acl/permit").params("permission", [verb_name(&json!(permission))])
        }
        acl::Request::Hold(permission) => internal("acl/hold").params("permission", [verb_name(&json!(permission))]),
        acl::Request::Changes { cursor, .. } => internal("acl/changes").json(&record(cursor)),
    }
}

fn acl_change(change: &acl::Change) -> Line {
    let grants = |grants: &acl::Grants| {
        json!({
            "Policies": record(&grants.policies),
            "Roles": record(&grants.roles),
            "ServiceIdentities": record(&grants.services),
            "NodeIdentities": record(&grants.nodes),
        })
    };
    let token = |token: &acl::TokenSpec| {
        let fields = json!({
            "AccessorID": token.accessor,
            "SecretID": token.secret,
            "Description": token.description,
            "Local": token.local_to.is_some(),
            "ExpirationTime": token.expires.map(|since_epoch| since_epoch.as_secs()),
            "ExpirationTTL": token.ttl.map(time),
        });
        extended(fields, grants(&token.grants))
    };
    let suffix = |id: uuid::Uuid| if id.is_nil() { String::new() } else { format!("/{id}") };
    match change {
        acl::Change::Bootstrap { secret } => put("acl/bootstrap", "").json(&json!({ "BootstrapSecret": secret })),
        acl::Change::CreateToken(new) => put("acl/token", "").json(&token(new)),
        acl::Change::UpdateToken(new) => put("acl/token", suffix(new.accessor)).json(&token(new)),
        acl::Change::CloneToken { accessor, description } => {
            put("acl/token/", format!("{accessor}/clone")).json(&json!({ "Description": description }))
        }
        acl::Change::DeleteToken(id) => delete("acl/token/", id.to_string()),
        acl::Change::SetPolicy(policy) => put("acl/policy", suffix(policy.id)).json(&json!({
            "Name": policy.name,
            "Description": policy.description,
            "Rules": policy.rules.text,
            "Datacenters": policy.rules.datacenters,
        })),
        acl::Change::DeletePolicy(id) => delete("acl/policy/", id.to_string()),
        acl::Change::SetRole(role) => put("acl/role", suffix(role.id))
            .json(&extended(json!({ "Name": role.name, "Description": role.description }), grants(&role.grants))),
        acl::Change::DeleteRole(id) => delete("acl/role/", id.to_string()),
    }
}

fn auth_change(change: &acl::AuthChange) -> Line {
    match change {
        acl::AuthChange::SetMethod(method) => put("acl/auth-method", "").json(&record(method)),
        acl::AuthChange::DeleteMethod(name) => delete("acl/auth-method/", name),
        acl::AuthChange::SetRule(rule) => put("acl/binding-rule", "").json(&record(rule)),
        acl::AuthChange::DeleteRule(id) => delete("acl/binding-rule/", id.to_string()),
        acl::AuthChange::Login(login) => internal("acl/login").params("method", [&login.auth_method]),
        _ => internal("acl/logout"),
    }
}

fn acl_query(query: &acl::Query) -> Line {
    let link = |link: &acl::Link| if link.id.is_nil() { format!("name/{}", link.name) } else { link.id.to_string() };
    match query {
        acl::Query::Token(id) => get("acl/token/", id.to_string()),
        acl::Query::Tokens { policy, role } => get("acl/tokens", "").params("policy", policy).params("role", role),
        acl::Query::Policy(policy) => get("acl/policy/", link(policy)),
        acl::Query::Role(role) => get("acl/role/", link(role)),
        acl::Query::Roles { policy } => get("acl/roles", "").params("policy", policy),
        acl::Query::AuthMethod(name) => get("acl/auth-method/", name),
        acl::Query::AuthMethods => get("acl/auth-methods", ""),
        acl::Query::BindingRule(id) => get("acl/binding-rule/", id.to_string()),
        acl::Query::BindingRules { method } => get("acl/binding-rules", "").params("authmethod", [method]),
        acl::Query::MethodTokens { method, policy, role } => {
            get("acl/tokens", "").params("authmethod", [method]).params("policy", policy).params("role", role)
        }
        _ => described(acl::Request::Query { query: query.clone(), read: ReadOptions::default() }),
    }
}

fn events(request: &event::Request) -> Line {
    let filters = |line: Line, [node, service, tag]: [&String; 3]| {
        line.params("node", [node]).params("service", [service]).params("tag", [tag])
    };
    match request {
        event::Request::Fire(event) => {
            let line = put("event/fire/", &event.name).body(&event.payload);
            filters(line, [&event.node_filter, &event.service_filter, &event.tag_filter])
        }
        event::Request::List { name, node_filter, service_filter, tag_filter, index, wait } => {
            let line = filters(get("event/list", "").params("name", [name]), [node_filter, service_filter, tag_filter]);
            line.number("index", *index).time("wait", wait.filter(|_| *index > 0))
        }
    }
}

fn output(request: &exec::Request) -> Line {
    match request {
        exec::Request::Open { prefix, session } => put("exec/output/", session.to_string()).params("prefix", [prefix]),
        exec::Request::Close { prefix, session } => {
            delete("exec/output/", session.to_string()).params("prefix", [prefix])
        }
        exec::Request::Collect { prefix, session, progress, wait } => {
            let nodes = progress.iter().map(|(node, progress)| extended(record(progress), json!({ "Node": node })));
            Line::new("POST", "exec/output/", session.to_string())
                .params("prefix", [prefix])
                .time("wait", *wait)
                .json(&json!({ "Nodes": nodes.collect::<Value>() }))
        }
    }
}

fn keyring(request: &keyring::Request) -> Line {
    let (method, key) = match request {
        keyring::Request::List => ("GET", ""),
        keyring::Request::Install(key) => ("POST", key.as_str()),
        keyring::Request::Use(key) => ("PUT", key.as_str()),
        keyring::Request::Remove(key) => ("DELETE", key.as_str()),
    };
    Line::new(method, "operator/keyring", "").json(&json!({ "Key": key }))
}

/// Formats a snapshot request. The HTTP server transfers an archive in chunks, with one agent request per chunk.
fn snapshot(request: &snapshot::Request) -> Line {
    match request {
        snapshot::Request::Save { .. } => get("snapshot", ""),
        snapshot::Request::Read { id, number, .. } => {
            internal("snapshot/read").params("id", [id]).params("chunk", [number])
        }
        snapshot::Request::Cancel { id, .. } => internal("snapshot/cancel").params("id", [id]),
        snapshot::Request::Restore { id, step } => {
            let line = internal("snapshot/restore").params("id", [id]);
            match step {
                snapshot::Step::Piece { number, bytes } => {
                    line.params("chunk", [number]).params("bytes", [bytes.len()])
                }
                snapshot::Step::Finish { pieces } | snapshot::Step::Rebuild { pieces, .. } => {
                    line.flag("finish", true).params("chunks", [pieces])
                }
                snapshot::Step::Abort => line.flag("abort", true),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lictor_core::api::{cached, txn};
    use lictor_core::id::Index;

    use super::*;

    fn text(request: impl Into<Request>) -> String {
        call(&Call::new(request.into()))
    }

    #[test]
    fn writes_show_their_parameters_and_values() {
        let put = |key: &'static [u8], mode| kv::Request::Put { key: key.into(), value: "3".into(), flags: 0, mode };
        assert_eq!(text(put(b"a", PutMode::Cas(Index(7)))), r#"PUT /v1/kv/a?cas=7 "3""#);
        assert_eq!(text(put(b"a b?\xff", PutMode::Cas(Index(0)))), r#"PUT /v1/kv/a%20b%3F%FF?cas=0 "3""#);
    }

    #[test]
    fn reads_show_their_options_once() {
        let wait = Some(Duration::from_secs(90));
        let read = ReadOptions { consistency: Consistency::Stale, index: Index(4), wait };
        let list = kv::Request::List { prefix: "a/".into(), read };
        assert_eq!(text(list.clone()), "GET /v1/kv/a/?recurse&stale&index=4&wait=1m30s");
        assert_eq!(text(cached::Request::new(list)), "GET /v1/kv/a/?recurse&stale&index=4&wait=1m30s&cached");
    }

    #[test]
    fn transactions_show_verbs_first_and_omit_empty_fields() {
        let (key, value, session) = (Bytes::from("a"), Bytes::from("1"), String::new());
        let op = KvOp { verb: txn::Verb::DeleteCas, key, value, flags: 0, index: Index(7), session };
        let txn = txn::Request { ops: vec![Op::Kv(op)], read: ReadOptions::default() };
        assert_eq!(text(txn), r#"PUT /v1/txn [{"KV":{"Verb":"delete-cas","Key":"a","Value":"1","Index":7}}]"#);
    }
}
