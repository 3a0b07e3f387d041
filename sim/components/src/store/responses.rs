//! Checks the properties of a read's result, and its translation to WAN addresses.

use std::sync::Arc;

use lictor_core::api::catalog::{Node, Service};
use lictor_core::api::{Error, Response};
use lictor_core::store::{QueryResult, Store, StoreQuery};

use super::same;
use crate::harness::CheckOutcome;

/// Checks whether a query's result is empty, is long or shares rows, and its translation to WAN addresses. `expected` is
/// the result before the translation.
pub(super) fn check(store: &Store, query: StoreQuery<'_>, expected: &QueryResult) -> CheckOutcome {
    let rows = match &expected.reply {
        Ok(Response::KvEntries(read)) => read.value.len(),
        Ok(Response::KvKeys(read)) => read.value.len(),
        Ok(Response::Nodes(read)) => read.value.len(),
        Ok(Response::ServiceNames(read)) => read.value.len(),
        Ok(Response::Instances(read)) => read.value.len(),
        Ok(Response::NodeServices(read)) => usize::from(read.value.is_some()),
        Ok(Response::Checks(read)) => read.value.len(),
        Ok(Response::HealthOf(read)) => read.value.len(),
        Ok(Response::NodeCoordinates(read)) => read.value.len(),
        Ok(Response::Sessions(read)) => read.value.len(),
        Ok(Response::Queries(read)) => read.value.len(),
        Ok(Response::Txn(outcome)) => outcome.results.len(),
        Err(Error::NoSuchQuery) => 0,
        other => unreachable!("the model does not return {other:?}"),
    };
    same("tables/empty-result", &query, &expected.is_empty(), &(rows == 0))?;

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
