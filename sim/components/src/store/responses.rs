//! Checks two conversions of a read's result: the translation to WAN addresses, and the conversion to the deprecated
//! result types of release 0.1.0.

#![allow(deprecated, reason = "the deprecated result types must keep working")]

use std::sync::Arc;

use lictor_core::api::catalog::{Node, Service};
use lictor_core::api::{Error, Response};
use lictor_core::store::{Answer, Body, QueryResult, Store, StoreQuery};

use super::same;
use crate::harness::CheckOutcome;

/// Checks that a query's result converts correctly to WAN addresses and to the deprecated result types. `expected` is
/// the result before conversion.
pub(super) fn check(store: &Store, query: StoreQuery<'_>, expected: &QueryResult) -> CheckOutcome {
    let (rows, body) = match expected.reply.clone() {
        Ok(Response::KvEntries(read)) => (read.value.len(), Body::Entries(read.value)),
        Ok(Response::KvKeys(read)) => (read.value.len(), Body::Keys(read.value)),
        Ok(Response::Nodes(read)) => (read.value.len(), Body::Nodes(read.value)),
        Ok(Response::ServiceNames(read)) => (read.value.len(), Body::ServiceNames(read.value)),
        Ok(Response::Instances(read)) => (read.value.len(), Body::Instances(read.value)),
        Ok(Response::NodeServices(read)) => (usize::from(read.value.is_some()), Body::NodeServices(read.value)),
        Ok(Response::Checks(read)) => (read.value.len(), Body::Checks(read.value)),
        Ok(Response::HealthOf(read)) => (read.value.len(), Body::HealthOf(read.value)),
        Ok(Response::NodeCoordinates(read)) => (read.value.len(), Body::Coordinates(read.value)),
        Ok(Response::Sessions(read)) => (read.value.len(), Body::Sessions(read.value)),
        Ok(Response::Queries(read)) => (read.value.len(), Body::Queries(read.value)),
        Ok(Response::Txn(outcome)) => (outcome.results.len(), Body::Txn(outcome)),
        Err(Error::NoSuchQuery) => (0, Body::NoSuchQuery),
        other => unreachable!("the model does not return {other:?}"),
    };
    same("tables/empty-result", &body, &(expected.is_empty(), body.is_empty()), &(rows == 0, rows == 0))?;
    let answer = Answer { index: expected.index, changed: expected.changed, body };
    same("tables/deprecated-result", &query, &store.query(query), &Some(answer))?;

    let Ok(response) = &expected.reply else { return Ok(()) };
    let mut translated = response.clone();
    translated.use_wan_addresses();
    same("tables/wan-addresses", &query, &translated, &with_wan_addresses(response.clone()))?;
    same("tables/long-response", &query, &response.is_long(), &false)?;
    let shares_rows = match response {
        Response::Nodes(_) | Response::Instances(_) | Response::HealthOf(_) | Response::Sessions(_) => rows > 0,
        // A check that carries its service's tags is a copy.
        Response::Checks(read) => read.value.last().is_some_and(|check| check.service_tags.is_empty()),
        _ => false,
    };
    let own = store.read(query).and_then(|result| result.reply.ok());
    same("tables/shared-rows", &query, &own.as_ref().map(Response::shares_rows), &Some(shares_rows))
}

fn with_wan_addresses(mut response: Response) -> Response {
    let (nodes, services): (Vec<&mut Arc<Node>>, Vec<&mut Arc<Service>>) = match &mut response {
        Response::Nodes(read) => (read.value.iter_mut().collect(), Vec::new()),
        Response::Instances(read) => read.value.iter_mut().map(|it| (&mut it.node, &mut it.service)).unzip(),
        Response::HealthOf(read) => read.value.iter_mut().map(|it| (&mut it.node, &mut it.service)).unzip(),
        Response::NodeServices(read) => {
            read.value.as_mut().map_or_default(|it| (vec![&mut it.node], it.services.iter_mut().collect()))
        }
        _ => Default::default(),
    };
    for node in nodes.into_iter().map(Arc::make_mut) {
        if let Some(wan) = node.tagged_addresses.as_ref().map(|all| &all["wan"]).filter(|wan| !wan.is_empty()) {
            node.address.clone_from(wan);
        }
    }
    for service in services.into_iter().map(Arc::make_mut) {
        let wan = service.details.as_ref().map(|details| &details.tagged_addresses["wan"]);
        if let Some(wan) = wan.filter(|wan| !wan.address.is_empty()) {
            service.address.clone_from(&wan.address);
            service.port = Some(wan.port).filter(|port| *port != 0).unwrap_or(service.port);
        }
    }
    response
}
