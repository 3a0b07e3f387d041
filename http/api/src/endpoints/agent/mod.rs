//! `/v1/agent/*`: requests about the local agent. These requests ignore `?dc`. The read endpoints and some write
//! endpoints accept any HTTP method, because clients of different versions use different methods.

pub(crate) mod check;
pub(crate) mod health;
pub(crate) mod info;
pub(crate) mod members;
pub(crate) mod ready;
pub(crate) mod service;
pub(crate) mod tls;

use http::StatusCode;
use lictor_core::api::Response;
use lictor_core::api::acl::AgentToken;
use lictor_core::api::agent::Request;
use serde_json::json;

use crate::endpoints::acl;
use crate::form::{Form, Parsing, Shape, decoded, text};
use crate::go_json::go_boolean;
use crate::response::{self, Refusal};
use crate::schema::{self, Body};

/// Parses a request for the agent's configuration and statistics.
pub(crate) fn own(form: Form<'_>) -> Parsing {
    form.call_here(Request::AgentInfo, Shape::Json)
}

/// Parses a request for the version of the agent's build.
pub(crate) fn version(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, target| {
        let Ok(Response::AgentInfo(info)) = reply else { return None };
        let (commit, version) = (&info.config.revision, &info.config.version);
        Some(response::json(&json!({ "SHA": commit, "BuildDate": "", "HumanVersion": version, "FIPS": "" }), target))
    });
    form.call_here(Request::AgentInfo, shape)
}

pub(crate) fn members(form: Form<'_>) -> Parsing {
    if form.params.text("segment").is_some_and(|segment| segment != "_all") {
        let status = if wan(form) { StatusCode::BAD_REQUEST } else { StatusCode::INTERNAL_SERVER_ERROR };
        return Err(Refusal::new(status, "Network segments are not supported").into());
    }
    let shape = if form.params.has("all-tags") { Shape::AllTags } else { Shape::Json };
    form.call_here(Request::Members { wan: wan(form) }, shape)
}

pub(crate) fn join(form: Form<'_>) -> Parsing {
    form.call_here(Request::Join { addresses: vec![text(form.name)], wan: wan(form) }, Shape::Empty)
}

/// Returns whether `?wan` is on. As in Consul, this flag needs a value.
fn wan(form: Form<'_>) -> bool {
    form.params.text("wan").is_some() && form.params.has("wan")
}

pub(crate) fn force_leave(form: Form<'_>) -> Parsing {
    let node = text(form.name);
    // A bare node name would also select a member of the LAN pool.
    if form.params.is_enabled("wan") && !node.contains('.') {
        let why = format!("{node:?} is not the name of a WAN member: add its datacenter, as in \"server1.dc2\"");
        return Err(Refusal::new(StatusCode::BAD_REQUEST, why).into());
    }
    form.call_here(Request::ForceLeave { node, prune: form.params.has("prune") }, Shape::Empty)
}

pub(crate) fn leave(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call_here(Request::Leave, Shape::Empty)
}

/// Parses a request to replace one of the agent's tokens.
pub(crate) fn set_token(form: Form<'_>) -> Parsing {
    form.check_method()?;
    acl::datacenter(form)?;
    let secret = decoded(&form.body()?, |fields: Body<'_, schema::AgentToken>| fields.token())?;
    let which = match &*text(form.name) {
        "default" | "acl_token" => AgentToken::Default,
        "agent" | "acl_agent_token" => AgentToken::Agent,
        "agent_recovery" | "agent_master" | "acl_agent_master_token" => AgentToken::Recovery,
        "replication" | "acl_replication_token" => AgentToken::Replication,
        "dns" => AgentToken::Dns,
        "config_file_service_registration" => AgentToken::ConfigFileRegistration,
        other => return Err(Refusal::new(StatusCode::NOT_FOUND, format!("Token {other:?} is unknown")).into()),
    };
    form.call_here(Request::SetToken { which, secret }, Shape::Empty)
}

/// Parses a request to enable or disable maintenance mode for the node.
pub(crate) fn maintain(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let (enable, reason) = maintenance(form)?;
    form.call_here(Request::NodeMaintenance { enable, reason }, Shape::Empty)
}

/// Parses the required `?enable` parameter and the optional `?reason`.
fn maintenance(form: Form<'_>) -> Result<(bool, String), Refusal> {
    let Some(enable) = form.params.first("enable").map(text) else {
        return Err(Refusal::bad_request("Missing value for enable"));
    };
    let Some(enable) = go_boolean(&enable) else {
        return Err(Refusal::bad_request(format!("Invalid value for enable: {enable:?}")));
    };
    Ok((enable, form.params.text("reason").unwrap_or_default().into_owned()))
}
