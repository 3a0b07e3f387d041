//! Classifies requests and their answers, for the measurement of a run's impact.

use lictor_core::api::{Error, Request, catalog, exec, session};
use lictor_core::id::Index;

use crate::kernel::remote::datacenter_name;
use crate::kernel::{Answer, OpenCall, World, history};

/// Returns whether a request writes keys, sessions or the catalog.
pub(super) fn is_write(request: &Request) -> bool {
    match request {
        Request::Kv(request) => history::read_options(request).is_none(),
        Request::Txn(request) => !request.is_read_only(),
        Request::Session(session::Request::Create(_) | session::Request::Destroy { .. })
        | Request::Catalog(catalog::Request::Register(_) | catalog::Request::Deregister(_)) => true,
        _ => false,
    }
}

/// Returns whether a healthy agent may hold a request until something changes.
pub(super) fn may_block(request: &Request) -> bool {
    matches!(request, Request::Exec(exec::Request::Collect { .. }))
        || request.read_options().is_some_and(|read| read.index > Index(0))
}

/// Returns whether the cluster has failed to serve a request. The refusal of an invalid or forbidden request is no
/// failure.
pub(super) fn has_failed(world: &World, open: &OpenCall, answer: &Answer) -> bool {
    let request = &open.call.request;
    match answer {
        Answer::Reply(Ok(_)) => false,
        Answer::Reply(Err(error)) => is_unavailable(world, open, error),
        // Some clients leave a blocking query before its wait time and the server's jitter are over.
        Answer::TimedOut if may_block(request) => {
            let wait = request.read_options().and_then(|read| read.wait);
            wait.is_some_and(|wait| world.now().since(open.invoked) > wait * 9 / 8 + world.election_time())
        }
        Answer::TimedOut | Answer::Disconnected => true,
    }
}

/// Returns whether a healthy cluster would not have returned this error. The HTTP status cannot tell, because many
/// invalid requests get 500.
fn is_unavailable(world: &World, open: &OpenCall, error: &Error) -> bool {
    match error {
        Error::NoLeader
        | Error::NoServers
        | Error::NoAnswer
        | Error::LeadershipLost
        | Error::LeaderUnreachable
        | Error::DatacenterUnreachable(_)
        | Error::DatacenterSilent(_)
        | Error::Busy { .. }
        | Error::DiskFull
        | Error::CannotCommit { .. }
        | Error::ShuttingDown => true,
        Error::NoPathToDatacenter => {
            let count = world.plan.datacenter.as_ref().map_or(0, |place| place.datacenters);
            open.call.datacenter.as_ref().is_none_or(|name| (0..count).any(|number| datacenter_name(number) == *name))
        }
        // A secondary datacenter that cannot reach the primary may deny even the management token.
        Error::PermissionDenied | Error::Lacks { .. } | Error::UnknownToken => {
            let uses_secondary = world.plan.is_secondary() || open.remote.is_some();
            uses_secondary && open.call.token == world.hosts[open.host].config.acl.master_token
        }
        _ => error.is_over_quota(),
    }
}
