//! `/v1/query*`: prepared queries.

use std::sync::Arc;

use http::StatusCode;
use lictor_core::api::Read;
use lictor_core::api::prepared::{ExecutedQuery, Failover, Query, Request, Service, Template};
use serde::Serialize;
use uuid::Uuid;

use crate::endpoints::health::{self};
use crate::form::{Form, Parsing, Shape, decoded, text};
use crate::params::Params;
use crate::response::{self, HttpResponse, Refusal, Target};
use crate::schema::{self, Body};
use crate::types::{QueryDnsJson, QueryFailoverJson, QueryServiceJson, QueryTemplateJson, ServiceHealthJson};

/// Parses a request for all queries.
pub(crate) fn list(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::List { read: form.params.read_options()? }, Shape::Read)
}

pub(crate) fn create(form: Form<'_>) -> Parsing {
    let (id, query) =
        decoded(&form.body()?, |fields: Body<'_, schema::QueryDefinition>| (fields.text("ID"), query(fields)))?;
    if !id.is_empty() {
        let why = "ID must be empty when creating a new prepared query";
        return Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, why).into());
    }
    form.call(Request::Create(Box::new(query)), Shape::Json)
}

pub(crate) fn execute(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let request = Request::Execute {
        name: id(form),
        read: form.params.read_at_once()?,
        limit: limit(form.params)?,
        near: form.params.text("near").map(std::borrow::Cow::into_owned),
        agent: String::new(),
        client: None,
    };
    form.call(request, Shape::Json)
}

/// Parses a request that shows which query a name resolves to.
pub(crate) fn explain(form: Form<'_>) -> Parsing {
    let read = form.params.read_at_once()?;
    form.call(Request::Explain { name: id(form), agent: String::new(), read }, Shape::Json)
}

pub(crate) fn read(form: Form<'_>) -> Parsing {
    form.call(Request::Get { id: id(form), read: form.params.read_options()? }, Shape::Read)
}

pub(crate) fn update(form: Form<'_>) -> Parsing {
    let query = Box::new(decoded(&form.body()?, query)?);
    form.call(Request::Update { id: id(form), query }, Shape::Empty)
}

pub(crate) fn delete(form: Form<'_>) -> Parsing {
    form.call(Request::Delete { id: id(form) }, Shape::Empty)
}

/// Returns the query's ID or name from the path, without the `/execute` or `/explain` suffix. A name may contain
/// slashes.
fn id(form: Form<'_>) -> String {
    let name = form.name;
    text(name.strip_suffix(b"/execute").or_else(|| name.strip_suffix(b"/explain")).unwrap_or(name))
}

/// Parses `?limit`. Returns 0, which means no limit, if the parameter is absent or negative.
fn limit(params: &Params<'_>) -> Result<usize, Refusal> {
    let Some(text) = params.text("limit") else { return Ok(0) };
    let digits = text.strip_prefix(['+', '-']).unwrap_or(&text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse::<i64>().map_err(|_| {
        let why = if is_number { "value out of range" } else { "invalid syntax" };
        let text = format!("Bad limit: strconv.ParseInt: parsing {text:?}: {why}");
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    })?;
    Ok(usize::try_from(number).unwrap_or(0))
}

fn query(fields: Body<'_, schema::QueryDefinition>) -> Query {
    // Clients write back a query that they have read. The Node library sends `Near` here instead of in `Service`.
    fields.ignore(&["ID", "CreateIndex", "ModifyIndex", "Near"]);
    Query {
        name: fields.name(),
        session: fields.session(),
        token: fields.token(),
        template: fields.template().read(template).unwrap_or_default(),
        service: fields.service().read(service).unwrap_or_default(),
        dns_ttl: fields.dns().read(|dns| dns.ttl()).unwrap_or_default(),
        ..Query::default()
    }
}

fn template(fields: Body<'_, schema::QueryTemplate>) -> Template {
    Template { kind: fields.kind(), regexp: fields.regexp(), remove_empty_tags: fields.remove_empty_tags() }
}

fn service(fields: Body<'_, schema::QueryService>) -> Service {
    for name in ["Peer", "SamenessGroup"].into_iter().filter(|name| !fields.text(name).is_empty()) {
        fields.refuse(format!("{name} is not supported, because Lictor has no cluster peering"));
    }
    Service {
        connect: fields.connect(),
        service: fields.service(),
        failover: fields.failover().read(failover).unwrap_or_default(),
        only_passing: fields.only_passing(),
        near: fields.near(),
        tags: fields.tags(),
        node_meta: fields.node_meta(),
        service_meta: fields.service_meta(),
        ignored_checks: fields.ignored_checks(),
    }
}

fn failover(fields: Body<'_, schema::QueryFailover>) -> Failover {
    if !fields.objects("Targets", |_| ()).is_empty() {
        fields.refuse("Failover.Targets is not supported: use Failover.Datacenters".to_owned());
    }
    Failover { nearest_n: fields.nearest_n(), datacenters: fields.datacenters() }
}

/// The JSON form of a newly created query's ID.
#[derive(Serialize)]
pub(crate) struct IdJson {
    #[serde(rename = "ID")]
    pub(crate) id: Uuid,
}

/// The JSON form of a prepared query.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct QueryJson<'q> {
    #[serde(rename = "ID")]
    id: Uuid,
    name: &'q str,
    session: &'q str,
    token: &'q str,
    template: QueryTemplateJson<'q>,
    service: QueryServiceJson<'q>,
    #[serde(rename = "DNS")]
    dns: QueryDnsJson<'q>,
    create_index: u64,
    modify_index: u64,
}

impl<'q> From<&'q Query> for QueryJson<'q> {
    fn from(query: &'q Query) -> Self {
        let Query { id, name, session, token, template, service, dns_ttl, create_index, modify_index } = query;
        let Service { service, failover, only_passing, near, tags, node_meta, service_meta, ignored_checks, connect } =
            service;
        Self {
            id: *id,
            name,
            session,
            token,
            template: QueryTemplateJson {
                kind: &template.kind,
                regexp: &template.regexp,
                remove_empty_tags: template.remove_empty_tags,
            },
            service: QueryServiceJson {
                service,
                failover: QueryFailoverJson {
                    nearest_n: failover.nearest_n,
                    datacenters: failover.datacenters.as_deref(),
                },
                only_passing: *only_passing,
                near,
                tags: tags.as_deref(),
                node_meta,
                service_meta,
                ignored_checks: Some(&**ignored_checks).filter(|ids| !ids.is_empty()),
                connect: *connect,
            },
            dns: QueryDnsJson { ttl: dns_ttl },
            create_index: create_index.0,
            modify_index: modify_index.0,
        }
    }
}

/// The JSON form of an executed query's result.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ExecutedJson<'f> {
    service: &'f str,
    nodes: Vec<ServiceHealthJson<'f>>,
    #[serde(rename = "DNS")]
    dns: QueryDnsJson<'f>,
    datacenter: &'f str,
    failovers: usize,
    #[serde(flatten)]
    meta: response::MetaJson,
}

/// Returns the response to the execution of a query.
pub(crate) fn executed(read: &Read<ExecutedQuery>, target: Target<'_>) -> HttpResponse {
    let ExecutedQuery { service, instances, dns_ttl, datacenter, failovers } = &read.value;
    let json = ExecutedJson {
        service,
        nodes: health::instances(instances, datacenter)
            .into_iter()
            .map(ServiceHealthJson::without_empty_list)
            .collect(),
        dns: QueryDnsJson { ttl: dns_ttl },
        datacenter,
        failovers: *failovers,
        meta: response::MetaJson::from(&read.meta),
    };
    let mut response = response::json(&json, target);
    response::set_meta(&mut response, &read.meta);
    response
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ExplainedJson<'q> {
    query: QueryJson<'q>,
    #[serde(flatten)]
    meta: response::MetaJson,
}

/// Returns the response to `/explain`, which contains the query that would be executed.
pub(crate) fn explained(read: &Read<Arc<Query>>, target: Target<'_>) -> HttpResponse {
    let json = ExplainedJson { query: (&*read.value).into(), meta: response::MetaJson::from(&read.meta) };
    let mut response = response::json(&json, target);
    response::set_contact(&mut response, &read.meta);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_accepts_signed_integers() {
        let limit = |query: &str| limit(&Params::parse(query)).map_err(|refusal| refusal.text.into_owned());
        for (query, expected) in [("", 0), ("limit=", 0), ("limit=3", 3), ("limit=%2B3", 3), ("limit=-3", 0)] {
            assert_eq!(limit(query), Ok(expected), "{query}");
        }
        for (query, why) in [
            ("limit=x", "\"x\": invalid syntax"),
            ("limit=99999999999999999999", "\"99999999999999999999\": value out of range"),
        ] {
            assert_eq!(limit(query), Err(format!("Bad limit: strconv.ParseInt: parsing {why}")), "{query}");
        }
    }
}
