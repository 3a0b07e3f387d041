//! Endpoints for reading health checks and the health of service instances.

use lictor_types::objects::{Check, ServiceHealth};
use lictor_types::routes;

use crate::query::{Changes, Query};

group! {
    /// The endpoints under `/v1/health`.
    Health, health
}

impl Health<'_> {
    /// Lists the instances of a service with their nodes and checks.
    pub fn service(self, name: &str) -> Query<Vec<ServiceHealth>> {
        self.0.query_all(routes::READ_SERVICE_HEALTH.path_to(name)).changes(Changes::Content)
    }

    /// Lists the checks of a service.
    pub fn checks(self, service: &str) -> Query<Vec<Check>> {
        self.0.query_all(routes::LIST_SERVICE_CHECKS.path_to(service)).changes(Changes::Content)
    }

    /// Lists the checks of a node.
    pub fn node(self, name: &str) -> Query<Vec<Check>> {
        self.0.query_all(routes::LIST_NODE_CHECKS.path_to(name)).changes(Changes::Content)
    }

    /// Lists the checks in a state: `passing`, `warning`, `critical` or `any`.
    pub fn state(self, state: &str) -> Query<Vec<Check>> {
        self.0.query_all(routes::LIST_CHECKS_IN_STATE.path_to(state)).changes(Changes::Content)
    }
}

impl Query<Vec<ServiceHealth>> {
    /// Keeps only the instances that have this tag. Can be repeated.
    pub fn tag(self, tag: &str) -> Self {
        self.param("tag", tag)
    }

    /// Keeps only the instances whose checks all pass.
    pub fn passing(self) -> Self {
        self.param("passing", 1)
    }
}
