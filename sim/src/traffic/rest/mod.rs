//! Sends the calls of workloads through the HTTP translation of [`lictor_api`].
//!
//! An [`Exchange`] encodes a workload's call as an HTTP request. The translation turns the request back into a call, which
//! the agent serves. Checkers see the original call, so they detect a parser that changes the call's meaning. The
//! exchange then compares the HTTP response with the agent's reply. The encoder and the expected responses share no code
//! with `lictor_api`.

mod request;
mod response;

use bytes::Bytes;
use lictor_api::{Api, Options, Peer, Question, Translation};
use lictor_core::api::{Call, Reply, Request};
use lictor_core::config::Config;
use lictor_core::rng::Rng;

use crate::world::kernel::CheckOutcome;
use crate::{require, violation};
pub(crate) use request::Draft;

/// Translates an HTTP request into a call. `config` is the configuration of the receiving agent.
pub(crate) fn translate(config: &Config, request: http::Request<Bytes>) -> Translation {
    let mut options = Options::new(&config.datacenter);
    options.acl_datacenter.clone_from(&config.acl.datacenter);
    Api::new(options).translate(request, Peer::local())
}

/// A translated HTTP request that is waiting for the agent's reply.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// The method and URL, for use in messages.
    pub(crate) line: String,
    /// Whether the request has `?raw`.
    is_raw: bool,
    question: Question,
}

impl Exchange {
    /// Translates an HTTP request into a call. `config` is the configuration of the receiving agent.
    ///
    /// # Errors
    /// Fails if the translation rejects the request. Workloads send only valid requests.
    pub(crate) fn new(config: &Config, draft: Draft) -> Result<Self, String> {
        let (line, is_raw) = (draft.line(), draft.has("raw"));
        match translate(config, draft.finish()) {
            Translation::Ask(question) => Ok(Self { line, is_raw, question }),
            other => Err(violation!(
                "http/valid-request-accepted",
                [],
                "the valid request `{line}` was not passed to the agent: {other:?}"
            )),
        }
    }

    /// Encodes a call as HTTP and translates it back. Returns `None` if the encoder does not support the request.
    pub(crate) fn of(rng: &mut Rng, config: &Config, intent: &Call) -> Result<Option<Self>, String> {
        let Some(draft) = request::encode(rng, intent, &config.datacenter) else { return Ok(None) };
        let exchange = Self::new(config, draft)?;
        exchange.check_options(intent, config)?;
        Ok(Some(exchange))
    }

    /// Returns the call that the translation produced.
    pub(crate) fn call(&self) -> Call {
        self.question.call.clone()
    }

    /// Converts a reply to an HTTP response, and checks that the response matches the reply.
    pub(crate) fn respond(self, intent: &Call, reply: &Reply) -> Result<http::Response<Bytes>, String> {
        let response = self.question.respond(reply.clone());
        response::check(&intent.request, self.is_raw, reply, &response)
            .map_err(|why| format!("the response to `{}` is wrong: {why}", self.line))?;
        Ok(response)
    }

    /// Checks that a call keeps its datacenter, token and read options when it is encoded as HTTP and parsed again.
    /// Other checkers would rarely notice a lost option. For example, if `?stale` were lost, the resulting linearizable
    /// read would still be valid.
    fn check_options(&self, intent: &Call, config: &Config) -> CheckOutcome {
        let options = |call: &Call| {
            let token = call.token.clone().filter(|token| !token.is_empty());
            (
                call.datacenter.as_deref().unwrap_or(&config.datacenter).to_owned(),
                token,
                call.request.read_options().cloned(),
            )
        };
        let (mut intended, parsed) = (options(intent), options(&self.question.call));
        // The legacy ACL endpoints ignore `?dc`.
        if let (Request::Acl(_), Some(primary)) = (&intent.request, &config.acl.datacenter) {
            intended.0.clone_from(primary);
        }
        require!(
            intended == parsed,
            "http/options-kept",
            [],
            "the request `{}` was parsed as {parsed:?}, expected {intended:?}",
            self.line
        );
        Ok(())
    }
}
