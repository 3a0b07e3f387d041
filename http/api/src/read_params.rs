//! Handles `?filter`, `?max_stale`, `?cached`, `?servicename` and additional `?tag` parameters. Each of these parameters
//! wraps the read in an outer request.

use std::borrow::Cow;
use std::time::Duration;

use http::HeaderMap;
use lictor_core::api::filter::Criteria;
use lictor_core::api::{Request, cached, catalog, coordinate, health, prepared, refined};
use lictor_core::duration;

use crate::cache_headers;
use crate::form::{Route, text};
use crate::go_json::go_boolean;
use crate::params::Params;
use crate::response::Refusal;

/// Returns whether the response to `request` has a header with the consistency mode. Requests with this header also
/// support `?cached` and `?max_stale`.
pub(crate) fn reports_consistency(request: &Request, params: &Params<'_>) -> bool {
    matches!(request, Request::Catalog(_) | Request::Health(_) | Request::Prepared(_)) || params.has("max_stale")
}

/// Adds the filter, staleness limit and caching options that the client asked for to `request`. `name` is the name at
/// the end of the URL path.
pub(crate) fn wrap(
    mut request: Request,
    route: &Route,
    name: &[u8],
    params: &Params<'_>,
    headers: &HeaderMap,
) -> Result<Request, Refusal> {
    let (mut is_cached, mut max_stale) = (false, None);
    if reports_consistency(&request, params) {
        if params.has("cached") && params.has("consistent") {
            return Err(Refusal::bad_request("Cannot specify ?cached with ?consistent, conflicting semantics."));
        }
        is_cached = params.has("cached") && cached::applies_to(&request);
        max_stale = parse_max_stale(params)?.filter(|_| !is_cached && request.read_options().is_some());
    }
    let criteria = criteria(&request, route, name, params);
    let is_filtered = criteria != Criteria::default();
    if is_filtered || max_stale.is_some() {
        let mut refined = refined::Request::new(request);
        if is_filtered {
            refined = refined.with_filter(criteria);
        }
        if let Some(bound) = max_stale {
            refined = refined.with_max_stale(bound);
        }
        request = refined.into();
    }
    if is_cached {
        request = cached::Request::new(request).with_freshness(cache_headers::freshness(headers)?).into();
    }
    Ok(request)
}

/// Parses the criteria for filtering the response's records.
fn criteria(request: &Request, route: &Route, name: &[u8], params: &Params<'_>) -> Criteria {
    let mut criteria = Criteria::default();
    // A route without a filter may share its request type with a route that has one.
    if let Some(expression) = params.first("filter").filter(|_| route.takes("filter")) {
        criteria.expression = text(expression);
    }
    match request {
        // The first tag is part of the request itself.
        Request::Catalog(catalog::Request::Service { .. }) | Request::Health(health::Request::Service { .. }) => {
            criteria.tags = params.all("tag").skip(1).filter(|tag| !tag.is_empty()).map(text).collect();
        }
        // Lictor has no service mesh and no network segments, so requests for them match nothing.
        Request::Prepared(prepared::Request::Execute { .. }) => {
            criteria.selects_nothing = params.text("connect").and_then(|text| go_boolean(&text)) == Some(true);
        }
        Request::Coordinate(coordinate::Request::Nodes { .. }) => {
            criteria.selects_nothing = params.text("segment").is_some();
            criteria.node = (!route.name.is_empty()).then(|| text(name));
        }
        Request::Acl(_) if route.takes("servicename") => {
            criteria.service_identity = params.text("servicename").map(Cow::into_owned);
        }
        _ => {}
    }
    criteria
}

/// Parses `?max_stale`. Returns `None` if it is absent or not positive.
fn parse_max_stale(params: &Params<'_>) -> Result<Option<Duration>, Refusal> {
    let Some(text) = params.text("max_stale") else { return Ok(None) };
    let nanos = duration::parse_nanos(&text)
        .ok_or_else(|| Refusal::bad_request(format!("Invalid max_stale value {text:?}")))?;
    Ok((nanos > 0).then(|| Duration::from_nanos(nanos.unsigned_abs())))
}
