//! Converts the agent's replies to HTTP responses: one `match` over all of them.

use std::time::SystemTime;

use lictor_core::api::{ReadMeta, Reply, Response};
use warp::http::StatusCode;

use crate::acl::{ReplicationJson, TokenIdJson, TokenJson};
use crate::agent::check::LocalChecksJson;
use crate::agent::service::ServicesJson;
use crate::agent::{info, members};
use crate::api_call::Shape;
use crate::catalog::NodeServicesJson;
use crate::catalog_json::ChecksJson;
use crate::event::{self, EventJson};
use crate::exec::output::InboxJson;
use crate::lists::Own;
use crate::operator::{AutopilotJson, ConfigurationJson, HealthJson};
use crate::output::Room;
use crate::query::{IdJson, QueryJson};
use crate::reply::{self, HttpResponse, Layout, Target};
use crate::{acl, catalog, coordinate, exec, health, keyring, kv, operator, query, session, status, txn};

/// Presentation of a reply.
#[derive(Clone, Copy)]
pub(crate) struct View<'v> {
    pub(crate) shape: Shape,
    pub(crate) layout: Layout,
    /// Datacenter of the reply; empty if it is unknown.
    pub(crate) datacenter: &'v str,
    /// Settings of the server, where the reply may be its configuration.
    pub(crate) own: Option<&'v Own>,
    pub(crate) room: Room<'v>,
}

impl View<'_> {
    /// Makes a view of plain JSON.
    pub(crate) fn json(layout: Layout) -> Self {
        Self { shape: Shape::Json, layout, datacenter: "", own: None, room: Room::Any }
    }
}

/// Converts a reply to an HTTP response.
pub(crate) fn respond(reply: &Reply, view: View<'_>) -> HttpResponse {
    let View { shape, layout, datacenter, own, room } = view;
    let target = Target { layout, room, datacenter };
    if let Shape::Own(respond) = shape
        && let Some(response) = respond(reply, target)
    {
        return response;
    }
    let response = match (reply, shape) {
        (Ok(_), Shape::Empty) => return reply::empty(),
        (Ok(response), _) => response,
        (Err(error), Shape::Read) => return reply::failed_read(error),
        (Err(error), _) => return reply::failed(error),
    };
    match response {
        Response::Txn(outcome) => txn::outcome(outcome, datacenter, target),
        Response::QueryCreated(id) => reply::json(&IdJson { id: *id }, target),
        Response::Queries(read) => {
            let json: Vec<QueryJson<'_>> = read.value.iter().map(|query| QueryJson::from(&**query)).collect();
            reply::read(&read.meta, &json, target)
        }
        Response::Executed(read) => query::executed(read, target),
        Response::Explained(read) => query::explained(read, target),
        Response::TokenSet { id, index } if shape == Shape::Read => {
            let meta = ReadMeta { index: *index, known_leader: true, ..ReadMeta::default() };
            reply::read(&meta, &TokenIdJson { id }, target)
        }
        Response::TokenSet { id, .. } => reply::json(&TokenIdJson { id }, target),
        Response::Tokens(read) => {
            let json: Vec<TokenJson<'_>> = read.value.iter().map(|token| TokenJson::from(&**token)).collect();
            reply::read(&read.meta, &json, target)
        }
        Response::AclRecords(read) => reply::read(&read.meta, &acl::json::list(&read.value), target),
        Response::TokenReplication(status) => reply::json(&ReplicationJson::new(status, SystemTime::now()), target),
        Response::SessionCreated(id) => reply::json(&session::created(*id), target),
        Response::Renewed(renewed) => reply::json(&session::sessions(std::slice::from_ref(renewed)), target),
        Response::Sessions(read) => reply::read(&read.meta, &session::sessions(&read.value), target),
        Response::Done(done) => reply::json(done, target),
        Response::KvEntries(read) => kv::entries(read, target),
        Response::KvKeys(read) => kv::keys(read, target),
        Response::Leader(leader) => reply::json(&status::leader(*leader), target),
        Response::Peers(peers) => reply::json(peers, target),
        Response::AgentInfo(agent) => reply::json(&info::agent_info(agent, own), target),
        Response::Members(members) => reply::json(&members::members(members, shape == Shape::AllTags), target),
        Response::Joined(members) => reply::json(members, target),
        Response::LocalServices(services) => reply::json(&ServicesJson(services, datacenter), target),
        Response::LocalChecks(checks) => reply::json(&LocalChecksJson(checks), target),
        Response::Usage(read) => operator::usage_json(read, target),
        Response::Datacenters(names) => reply::json(names, target),
        Response::Nodes(read) => reply::read(&read.meta, &catalog::nodes(&read.value, datacenter), target),
        Response::ServiceNames(read) => reply::read(&read.meta, &read.value, target),
        Response::Instances(read) => reply::read(&read.meta, &catalog::instances(&read.value, datacenter), target),
        Response::NodeServices(read) => {
            let json = read.value.as_ref().map(|services| NodeServicesJson::new(services, datacenter));
            reply::read(&read.meta, &json, target)
        }
        Response::Checks(read) => reply::read(&read.meta, &ChecksJson(&read.value, None), target),
        Response::HealthOf(read) => reply::read(&read.meta, &health::instances(&read.value, datacenter), target),
        Response::Fired(event) => reply::json(&EventJson::from(event), target),
        Response::Events(listed) => reply::indexed(listed.index, &event::list(listed), target),
        Response::DatacenterCoordinates(datacenters) => reply::json(&coordinate::datacenters(datacenters), target),
        Response::NodeCoordinates(read) => reply::read(&read.meta, &coordinate::nodes(&read.value), target),
        Response::RaftConfiguration(configuration) => reply::json(&ConfigurationJson::from(configuration), target),
        Response::Autopilot(settings) => reply::json(&AutopilotJson::from(settings), target),
        Response::Keyrings(rings) => match keyring::results(rings) {
            Ok(rings) => reply::json(&rings, target),
            Err(refusal) => refusal.into_response(),
        },
        Response::Inbox(inbox) => reply::json(&InboxJson::from(*inbox), target),
        Response::Collected(pieces) => reply::json(&exec::output::pieces(pieces), target),
        Response::Health(health) => {
            let mut response = reply::json(&HealthJson::new(health, SystemTime::now()), target);
            if !health.healthy {
                *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            }
            response
        }
        // Images and single services are shown by their endpoints, and the other responses are for agents only.
        Response::LocalHealth(_)
        | Response::Cached(_)
        | Response::Snapshot(_)
        | Response::SnapshotPiece(_)
        | Response::CaughtUpAt(_)
        | Response::AclChanges(_)
        | Response::TokenUnchanged => {
            reply::plain(StatusCode::INTERNAL_SERVER_ERROR, "the agent's answer cannot be shown")
        }
    }
}
