//! `/v1/agent/services` and `/v1/agent/service/*`: the services that are registered with this agent.

use http::StatusCode;
use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::api::catalog::Service;
use lictor_core::api::{Error, Response, ServiceUpdate};
use lictor_core::registrations::Origin;
use lictor_core::time::Duration;
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::maintenance;
use crate::definition;
use crate::form::{Form, Parsing, Shape, decoded, parsed, required, text};
use crate::response::{self, Refusal};
use crate::schema::{self, Body};
use crate::types::LocalServiceJson;

/// Parses a request for the agent's services.
pub(crate) fn list(form: Form<'_>) -> Parsing {
    form.call_here(Request::Services, Shape::Json)
}

/// Parses a request for one service. With `?hash`, the request blocks until the service's content hash differs from the
/// given hash.
pub(crate) fn read(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, target| match reply {
        Ok(Response::LocalHealth(found)) => {
            let Some((service, _)) = found.first() else { return Some(response::failed(&Error::PermissionDenied)) };
            let json = LocalServiceJson {
                content_hash: service.content_hash(),
                ..LocalServiceJson::new(service, target.datacenter)
            };
            let mut response = response::json(&json, target);
            response.headers_mut().insert("x-consul-contenthash", json.content_hash.parse().ok()?);
            Some(response)
        }
        Err(Error::ServiceNotRegistered(id)) => {
            Some(response::plain(StatusCode::NOT_FOUND, format!("unknown service ID: {id}")))
        }
        _ => None,
    });
    let known = form.params.text("hash").unwrap_or_default().into_owned();
    // This route shows no checks, so only a hash is a reason to wait.
    let wait = form.params.waiting()?.0.or(known.is_empty().then_some(Duration::ZERO));
    form.call_here(Request::Service { id: text(form.name), known, wait }, shape)
}

/// Parses a service registration. The request's token takes precedence over the token in the definition.
pub(crate) fn register(form: Form<'_>) -> Parsing {
    let read = |value: &Value| {
        let definition = definition::service(value)?;
        let validated = definition::judge_service(value, &definition, Origin::Client);
        Ok((definition, validated))
    };
    let (definition, validated) = parsed(&form.body()?, read)?;
    (form.remark)(validated.map_err(Refusal::bad_request)?);
    let token = form.token.map_or(definition.token, str::to_owned);
    let definition = ServiceDefinition { token, ..definition };
    let replaces = form.params.has("replace-existing-checks");
    let request = if replaces { Request::ReplaceService } else { Request::RegisterService };
    form.call_here(request(Box::new(definition)), Shape::Empty)
}

/// Parses an update of a service.
pub(crate) fn update(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let id = required(form.name, "Missing service ID")?;
    let update = decoded(&form.body()?, |fields: Body<'_, schema::ServiceUpdate>| {
        let (passing_weight, warning_weight) =
            fields.weights().read(|it| (it.passing(), it.warning())).unwrap_or_default();
        ServiceUpdate {
            id,
            tags: fields.tags(),
            add_tags: fields.add_tags(),
            remove_tags: fields.remove_tags(),
            meta: fields.meta(),
            set_meta: fields.set_meta(),
            remove_meta: fields.remove_meta(),
            passing_weight,
            warning_weight,
        }
    })?;
    form.call_here(Request::UpdateService(Box::new(update)), Shape::Empty)
}

pub(crate) fn deregister(form: Form<'_>) -> Parsing {
    form.call_here(Request::DeregisterService { id: text(form.name) }, Shape::Empty)
}

/// Parses a request to enable or disable maintenance mode for a service.
pub(crate) fn maintain(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let id = required(form.name, "Missing service ID")?;
    let (enable, reason) = maintenance(form)?;
    form.call_here(Request::ServiceMaintenance { id, enable, reason }, Shape::Empty)
}

/// Serializes the agent's services as a JSON object keyed by ID. The second field is the agent's datacenter.
pub(crate) struct ServicesJson<'s>(pub(crate) &'s [Service], pub(crate) &'s str);

impl Serialize for ServicesJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|service| (&service.id, LocalServiceJson::new(service, self.1))))
    }
}

impl<'s> LocalServiceJson<'s> {
    pub(super) fn new(service: &'s Service, datacenter: &'s str) -> Self {
        Self { service: service.into(), datacenter, content_hash: String::new() }
    }
}
