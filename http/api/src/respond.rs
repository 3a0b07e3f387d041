//! Converts the agent's replies to HTTP responses, in a single exhaustive `match`.

use http::StatusCode;
use lictor_core::api::{ReadMeta, Reply, Response};

use crate::endpoints::acl::TokenIdJson;
use crate::endpoints::agent::check::LocalChecksJson;
use crate::endpoints::agent::service::ServicesJson;
use crate::endpoints::agent::{info, members, tls};
use crate::endpoints::event::{self};
use crate::endpoints::query::{IdJson, QueryJson};
use crate::endpoints::{
    acl, activity, catalog, coordinate, enrollment, exec, health, keyring, kv, locks, operator, query, session, status,
    txn,
};
use crate::form::Shape;
use crate::options::Options;
use crate::response::{self, HttpResponse, Target};
use crate::types::{
    AclReplicationJson, AutopilotJson, ChecksJson, ClusterHealthJson, EventJson, ExecInboxJson, LegacyTokenJson,
    NodeServicesJson, RaftConfigurationJson,
};

/// Converts a reply to an HTTP response.
pub(crate) fn respond(reply: &Reply, shape: Shape, target: Target<'_>, options: &Options) -> HttpResponse {
    let datacenter = target.datacenter;
    if let Shape::Own(respond) = shape
        && let Some(response) = respond(reply, target)
    {
        return response;
    }
    if shape == Shape::ExpandedToken
        && let Some(response) = acl::json::unexpanded(reply, target)
    {
        return response;
    }
    let response = match (reply, shape) {
        (Ok(_), Shape::Empty) => return response::empty(),
        (Ok(response), _) => response,
        (Err(error), Shape::Read) => return response::failed_read(error),
        (Err(error), _) => return response::failed(error),
    };
    match response {
        Response::Txn(outcome) => txn::outcome(outcome, datacenter, target),
        Response::QueryCreated(id) => response::json(&IdJson { id: *id }, target),
        Response::Queries(read) => {
            let json: Vec<QueryJson<'_>> = read.value.iter().map(|query| QueryJson::from(&**query)).collect();
            response::read(&read.meta, &json, target)
        }
        Response::Executed(read) => query::executed(read, target),
        Response::Explained(read) => query::explained(read, target),
        Response::TokenSet { id, index } if shape == Shape::Read => {
            let meta = ReadMeta { index: *index, known_leader: true, ..ReadMeta::default() };
            response::read(&meta, &TokenIdJson { id }, target)
        }
        Response::TokenSet { id, .. } => response::json(&TokenIdJson { id }, target),
        Response::Tokens(read) => {
            let json: Vec<LegacyTokenJson<'_>> =
                read.value.iter().map(|token| LegacyTokenJson::from(&**token)).collect();
            response::read(&read.meta, &json, target)
        }
        Response::AclRecords(read) => response::read(&read.meta, &acl::json::list(&read.value), target),
        Response::TokenReplication(status) => response::json(&AclReplicationJson::new(status, target.now()), target),
        Response::SessionCreated(id) => response::json(&session::created(*id), target),
        Response::Renewed(renewed) => response::json(&session::sessions(std::slice::from_ref(renewed)), target),
        Response::Sessions(read) => response::read(&read.meta, &session::sessions(&read.value), target),
        Response::Changes(read) => crate::endpoints::changes::response(read, shape, datacenter, target.room),
        Response::Done(done) => response::json(done, target),
        Response::KvEntries(read) => kv::entries(read, target),
        Response::KvKeys(read) => kv::keys(read, target),
        Response::KvPage(read) => kv::page(read, target),
        Response::History(read) => crate::endpoints::history::respond(read, target),
        Response::Leader(leader) => response::json(&status::leader(*leader), target),
        Response::Peers(peers) => response::json(peers, target),
        Response::AgentInfo(agent) => response::json(&info::agent_info(agent, options), target),
        Response::Members(members) => response::json(&members::members(members, shape == Shape::AllTags), target),
        Response::TlsStatus(report) => response::json(&tls::report(report), target),
        Response::Joined(members) => response::json(members, target),
        Response::LocalServices(services) => response::json(&ServicesJson(services, datacenter), target),
        Response::LocalChecks(checks) => response::json(&LocalChecksJson(checks), target),
        Response::Usage(read) => operator::usage_json(read, target),
        Response::Activity(recent) => response::json(&activity::json(recent, &options.restrictions), target),
        Response::Locks(read) => response::read(&read.meta, &locks::json(&read.value), target),
        Response::Decision(decision) => response::json(&acl::check::json(decision), target),
        Response::Datacenters(names) => response::json(names, target),
        Response::Nodes(read) => response::read(&read.meta, &catalog::nodes(&read.value, datacenter), target),
        Response::ServiceNames(read) => response::read(&read.meta, &read.value, target),
        Response::Instances(read) => response::read(&read.meta, &catalog::instances(&read.value, datacenter), target),
        Response::NodeServices(read) => {
            let json = read.value.as_ref().map(|services| NodeServicesJson::new(services, datacenter));
            response::read(&read.meta, &json, target)
        }
        Response::Checks(read) => response::read(&read.meta, &ChecksJson(&read.value, None), target),
        Response::HealthOf(read) => response::read(&read.meta, &health::instances(&read.value, datacenter), target),
        Response::Fired(event) => response::json(&EventJson::from(event), target),
        Response::Events(listed) => response::indexed(listed.index, &event::list(listed), target),
        Response::DatacenterCoordinates(datacenters) => response::json(&coordinate::datacenters(datacenters), target),
        Response::NodeCoordinates(read) => response::read(&read.meta, &coordinate::nodes(&read.value), target),
        Response::RaftConfiguration(configuration) => {
            response::json(&RaftConfigurationJson::from(configuration), target)
        }
        Response::Autopilot(settings) => response::json(&AutopilotJson::from(settings), target),
        Response::Keyrings(rings) => match keyring::results(rings) {
            Ok(rings) => response::json(&rings, target),
            Err(refusal) => refusal.into_response(),
        },
        Response::Enrollment(answer) => enrollment::respond(answer, target),
        Response::Inbox(inbox) => response::json(&ExecInboxJson::from(*inbox), target),
        Response::Collected(pieces) => response::json(&exec::output::pieces(pieces), target),
        Response::Health(health) => {
            let mut response = response::json(&ClusterHealthJson::new(health, target), target);
            if !health.healthy {
                *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            }
            response
        }
        // Snapshots and single services are rendered by their own endpoints. The other responses are internal to agents.
        Response::LocalHealth(_)
        | Response::Cached(_)
        | Response::Refetched(_)
        | Response::Snapshot(_)
        | Response::SnapshotPiece(_)
        | Response::CaughtUpAt(_)
        | Response::AclChanges(_)
        | Response::TokenUnchanged => response::plain(StatusCode::INTERNAL_SERVER_ERROR, response::NO_REPRESENTATION),
    }
}
