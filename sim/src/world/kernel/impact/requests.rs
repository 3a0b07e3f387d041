//! Classifies requests and their answers, for the measurement of a run's impact.

use lictor_core::api::{Error, Request, catalog, exec, session};
use lictor_core::id::Index;

use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::{Answer, OpenCall, World, history};

/// The cause of a refused connection.
pub(super) const AGENT_IS_DOWN: &str = "the client's own agent was down";

const TIMED_OUT: &str = "the client's timeout ended first";
const NO_DATACENTER: &str = "another datacenter was unreachable";

/// Returns whether a request writes keys, sessions or the catalog.
pub(super) fn is_write(request: &Request) -> bool {
    match request {
        Request::Kv(request) => history::read_options(request).is_none(),
        Request::Txn(request) => !request.is_read(),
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

/// Returns why the cluster has failed to serve a request, or `None` if it has not. The refusal of an invalid or forbidden
/// request is no failure.
pub(super) fn cause_of_failure(world: &World, open: &OpenCall, answer: &Answer) -> Option<&'static str> {
    let request = &open.call.request;
    match answer {
        Answer::Reply(Ok(_)) => None,
        Answer::Reply(Err(error)) => cause_of_error(world, open, error),
        // Some clients leave a blocking query before its wait time and the server's jitter are over.
        Answer::TimedOut if may_block(request) => {
            let wait = request.read_options().and_then(|read| read.wait)?;
            (world.now().since(open.invoked) > wait * 9 / 8 + world.election_time()).then_some(TIMED_OUT)
        }
        Answer::Disconnected if open.remote.is_some() => Some(NO_DATACENTER),
        Answer::Disconnected if world.agent(open.host).is_none() => {
            Some("the client's own agent stopped during the request")
        }
        // A client that hangs up is measured only if it has waited long.
        Answer::TimedOut | Answer::Disconnected => Some(TIMED_OUT),
    }
}

/// Returns the cause of an error that a healthy cluster would not have returned. The HTTP status cannot tell, because
/// many invalid requests get 500.
fn cause_of_error(world: &World, open: &OpenCall, error: &Error) -> Option<&'static str> {
    match error {
        Error::NoLeader => Some("the agent knew no leader"),
        Error::NoServers => Some("the agent reached no server"),
        Error::NoAnswer | Error::LeaderUnreachable => Some("a server did not answer the agent"),
        Error::LeadershipLost => Some("the leader changed during the request"),
        Error::DatacenterUnreachable(_) | Error::DatacenterSilent(_) => Some(NO_DATACENTER),
        Error::Busy { .. } => Some("an agent was at one of its limits"),
        Error::DiskFull | Error::CannotCommit { .. } => Some("the servers could not store the write"),
        Error::ShuttingDown => Some("an agent was shutting down"),
        Error::NoPathToDatacenter => {
            let count = world.plan.datacenter.as_ref().map_or(0, |place| place.datacenters);
            let exists = |name: &String| (0..count).any(|number| datacenter_name(number) == *name);
            open.call.datacenter.as_ref().is_none_or(exists).then_some(NO_DATACENTER)
        }
        // A secondary datacenter that cannot reach the primary may deny even the management token.
        Error::PermissionDenied | Error::Lacks { .. } | Error::UnknownToken => {
            let uses_secondary = world.plan.is_secondary() || open.remote.is_some();
            let is_valid = open.call.token == world.hosts[open.host].config.acl.master_token;
            (uses_secondary && is_valid).then_some("the primary datacenter could not confirm the token")
        }
        _ => error.is_over_quota().then_some("the storage quota was exceeded"),
    }
}
