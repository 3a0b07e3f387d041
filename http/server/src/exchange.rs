//! The context for the endpoints that the HTTP server handles itself. Requests for these endpoints are not forwarded to
//! the agent.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use lictor_api::params::Params;
use lictor_core::api::acl::Permission;
use lictor_core::api::{self, Call, Response};

use crate::backend::Backend;
use crate::budgets::{Budgets, Share};
use crate::client::Client;
use crate::hooks::Hooks;
use crate::request_body::{self, Announced, Body};
use crate::response::{HttpResponse, Refusal};
use crate::revocation;

/// The server state shared by all requests.
pub(crate) struct Context {
    pub(crate) call: Backend,
    pub(crate) hooks: Hooks,
    pub(crate) budgets: Arc<Budgets>,
    /// The default limits for request bodies. KV values and transactions have separate limits.
    pub(crate) limits: request_body::Limits,
    pub(crate) has_acl: bool,
    /// The name of the agent's datacenter.
    pub(crate) datacenter: String,
}

/// A request for a [`ServerTask`](lictor_api::ServerTask).
pub(crate) struct Exchange<'e> {
    pub(crate) context: &'e Context,
    pub(crate) params: &'e Params<'e>,
    pub(crate) header_token: Option<&'e str>,
    pub(crate) client: &'e Arc<Client>,
    pub(crate) announced: Announced,
    pub(crate) body: Body<'e>,
    /// The memory charged to the request body.
    pub(crate) memory: &'e Share<'e>,
}

impl Exchange<'_> {
    /// Builds a call with the token and datacenter from the client's request.
    pub(crate) fn call(&self, request: impl Into<api::Request>) -> Call {
        self.params.call(request, self.header_token)
    }

    /// Returns the client's token.
    pub(crate) fn token(&self) -> Option<String> {
        self.params.token(self.header_token).map(Cow::into_owned)
    }

    /// Fails unless the client's token has `permission`. Succeeds without calling the agent if access control is
    /// disabled.
    pub(crate) async fn authorize(&mut self, permission: Permission) -> Result<(), api::Error> {
        if !self.context.has_acl {
            return Ok(());
        }
        let call = Call { token: self.token(), ..Call::new(api::acl::Request::Permit(permission)) };
        match self.context.call.call(call).await? {
            Response::Done(true) => Ok(()),
            _ => Err(api::Error::PermissionDenied),
        }
    }

    /// Returns a future that completes if the client's token loses `permission`.
    pub(crate) fn revoked(&self, permission: Permission) -> impl Future<Output = api::Error> + Send + use<> {
        revocation::revoked(self.context.has_acl.then(|| self.context.call.clone()), self.token(), permission)
    }

    /// Reads the whole request body.
    pub(crate) async fn read_body(&mut self) -> Result<Bytes, HttpResponse> {
        let body = request_body::read(self.body.as_mut(), self.announced, self.context.limits, self.memory).await?;
        lictor_api::check_json_limits(&body).map_err(Refusal::into_response)?;
        Ok(body)
    }
}
