//! The function through which the server calls the agent.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use lictor_core::api::{Call, Completion, Reply, Submission};

/// The future of a call.
pub(crate) type PendingReply = BoxFuture<'static, Completion>;

/// The function through which the HTTP server calls the agent. It is boxed instead of generic, so that the server code,
/// including warp and hyper, is compiled only once.
#[derive(Clone)]
pub(crate) struct Backend(Arc<dyn Fn(Submission) -> PendingReply + Send + Sync>);

impl Backend {
    pub(crate) fn new(submit: impl Fn(Submission) -> PendingReply + Send + Sync + 'static) -> Self {
        Self(Arc::new(submit))
    }

    #[inline]
    pub(crate) fn submit(&self, submission: Submission) -> PendingReply {
        (self.0)(submission)
    }

    /// Makes a call for a caller that needs only the reply.
    pub(crate) fn call(&self, call: Call) -> impl Future<Output = Reply> + Send + Unpin + use<> {
        self.submit(call.into()).map(|completion| completion.reply)
    }
}

/// Returns a reply that the server gives in place of the agent.
pub(crate) fn immediate(reply: Reply) -> PendingReply {
    Box::pin(std::future::ready(reply.into()))
}
