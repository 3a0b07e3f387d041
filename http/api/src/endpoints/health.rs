//! `/v1/health/*`: the status of health checks and the health of service instances.

use lictor_core::api::health::{Instance, Request};

use crate::endpoints::catalog::filter;
use crate::form::{Form, Parsing, Shape, required, text};
use crate::types::{ChecksJson, NodeJson, ServiceHealthJson, ServiceJson};

/// Parses a request for the checks of a node.
pub(crate) fn node(form: Form<'_>) -> Parsing {
    let read = form.params.read_options()?;
    form.call(Request::Node { name: required(form.name, "Missing node name")?, read }, Shape::Read)
}

/// Parses a request for the checks of a service.
pub(crate) fn checks(form: Form<'_>) -> Parsing {
    let (read, filter) = (form.params.read_options()?, filter(form.params));
    form.call(Request::Checks { service: required(form.name, "Missing service name")?, filter, read }, Shape::Read)
}

/// Parses a request for the instances of a service.
pub(crate) fn service(form: Form<'_>) -> Parsing {
    let request = Request::Service {
        read: form.params.read_options()?,
        name: required(form.name, "Missing service name")?,
        tag: form.params.first("tag").map(text),
        passing: form.params.is_enabled("passing"),
        filter: filter(form.params),
    };
    form.call(request, Shape::Read)
}

/// Parses a request for the checks in a given state.
pub(crate) fn state(form: Form<'_>) -> Parsing {
    let (read, filter) = (form.params.read_options()?, filter(form.params));
    form.call(Request::State { state: required(form.name, "Missing check state")?, filter, read }, Shape::Read)
}

/// Converts instances of a service to JSON.
pub(crate) fn instances<'i>(instances: &'i [Instance], datacenter: &'i str) -> Vec<ServiceHealthJson<'i>> {
    instances.iter().map(|instance| ServiceHealthJson::new(instance, datacenter)).collect()
}

impl<'i> ServiceHealthJson<'i> {
    pub(crate) fn new(instance: &'i Instance, datacenter: &'i str) -> Self {
        Self {
            node: NodeJson::new(&instance.node, datacenter),
            service: ServiceJson::from(&*instance.service),
            checks: Some(ChecksJson(&instance.checks, Some(&instance.service))),
        }
    }

    /// Makes an empty check list serialize as `null`, as in the results of prepared queries.
    pub(crate) fn without_empty_list(self) -> Self {
        Self { checks: self.checks.filter(|checks| !checks.0.is_empty()), ..self }
    }
}
