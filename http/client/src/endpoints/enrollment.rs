//! Endpoints for join tokens, enrolled machines and CA rotation. They need a cluster that `lictor init` has created.

use lictor_types::objects::{Authorities, CreatedJoinToken, EnrollmentState, JoinToken, NewJoinToken};
use lictor_types::routes;
use serde_json::json;

use crate::error::Result;
use crate::query::Query;

group! {
    /// The endpoints under `/v1/acl/join-token` and `/v1/operator/enrollment`.
    Enrollment, enrollment
}

/// A step of a CA rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationStep {
    /// Creates a new CA and trusts it. Only a server accepts this step, because it stores the new key.
    Begin,
    /// Lets the new CA sign certificates.
    Issue,
    /// Stops trusting the old CA, and deletes the machines and join tokens that depend on it.
    Retire,
}

impl Enrollment<'_> {
    /// Creates a join token. Only this result contains the token's text.
    pub async fn create_token(self, token: &NewJoinToken) -> Result<CreatedJoinToken> {
        self.0.call(&routes::CREATE_JOIN_TOKEN).json(token).decoded().await
    }

    /// Lists the join tokens.
    pub fn tokens(self) -> Query<Vec<JoinToken>> {
        self.0.query_all(routes::LIST_JOIN_TOKENS.path)
    }

    /// Deletes a join token. Fails with status 404 if the token does not exist.
    pub async fn delete_token(self, id: &str) -> Result<()> {
        self.0.call_on(&routes::DELETE_JOIN_TOKEN, id).done().await
    }

    /// Reads the CAs, the enrolled machines and the progress of a rotation.
    pub fn state(self) -> Query<EnrollmentState> {
        self.0.query(routes::READ_ENROLLMENT.path)
    }

    /// Takes one step of a CA rotation, and returns the resulting CAs. `is_forced` ignores the obstacles that can be
    /// forced.
    ///
    /// Fails with status 409 if another obstacle remains, or if the [state](Self::state) has another `generation`. A
    /// request can therefore be repeated safely.
    pub async fn rotate(self, step: RotationStep, generation: u64, is_forced: bool) -> Result<Authorities> {
        let step = match step {
            RotationStep::Begin => "begin",
            RotationStep::Issue => "issue",
            RotationStep::Retire => "retire",
        };
        let body = json!({ "Step": step, "Generation": generation, "Force": is_forced });
        self.0.call(&routes::ROTATE_CA).json(&body).decoded().await
    }
}
