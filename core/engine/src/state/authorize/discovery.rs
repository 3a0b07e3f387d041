//! Keeps the down policy from making nodes and services look absent.
//!
//! A token that no server can resolve may have no permissions. Filtering would then empty the result of a lookup, and
//! resolvers and load balancers act on an empty result. Such a lookup fails instead.

use super::filter::may_read_target;
use crate::api::changes::Subject;
use crate::api::{Error, Request, catalog, health, prepared};
use crate::config::{Config, DownPolicy};
use crate::rules::acl::Authority;

/// Returns the caller's permissions for a request.
///
/// # Errors
/// Fails if the request reads the catalog, and the down policy would hide the result.
pub(crate) fn unless_blinded(config: &Config, request: &Request, caller: Authority) -> Result<Authority, Error> {
    if caller.is_unresolved() && config.acl.when_down != DownPolicy::Allow && hides_result(&caller, request) {
        return Err(Error::DatacenterUnreachable(config.acl.datacenter.clone().unwrap_or_default()));
    }
    Ok(caller)
}

/// Returns whether a request is a lookup whose result a caller without rules cannot see. Under the rules of Consul 0.7,
/// such a caller can still read nodes and the service `consul`.
fn hides_result(caller: &Authority, request: &Request) -> bool {
    match request {
        Request::Catalog(catalog::Request::Nodes { .. }) => caller.has_version_8(),
        Request::Catalog(catalog::Request::Services { .. } | catalog::Request::At { .. })
        | Request::Health(health::Request::State { .. })
        | Request::Prepared(
            prepared::Request::List { .. } | prepared::Request::Execute { .. } | prepared::Request::Remote { .. },
        ) => true,
        Request::Catalog(_) | Request::Health(_) => !may_read_target(caller, request),
        Request::Changes(read) => match read.subject() {
            Some(Subject::Service(name)) => !caller.may_read_service(&name),
            Some(Subject::State(_)) => true,
            Some(Subject::Key(_) | Subject::Prefix(_)) | None => false,
        },
        _ => false,
    }
}
