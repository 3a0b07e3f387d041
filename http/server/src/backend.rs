//! The function through which the server calls the agent.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use lictor_core::api::{Call, Extensions, Reply};

/// The future of a reply and its extensions.
pub(crate) type PendingReply = BoxFuture<'static, (Reply, Extensions)>;

/// The function through which the HTTP server calls the agent. It is boxed instead of generic, so that the server code,
/// including warp and hyper, is compiled only once.
#[derive(Clone)]
pub(crate) struct Backend(Arc<dyn Fn(Call, Extensions) -> PendingReply + Send + Sync>);

impl Backend {
    pub(crate) fn new(call: impl Fn(Call, Extensions) -> PendingReply + Send + Sync + 'static) -> Self {
        Self(Arc::new(call))
    }

    /// Boxes a function that knows nothing of extensions.
    pub(crate) fn without_extensions<F, Fut>(call: F) -> Self
    where
        F: Fn(Call) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Reply> + Send + 'static,
    {
        Self::new(move |next, _| Box::pin(call(next).map(|reply| (reply, Extensions::default()))))
    }

    /// Makes a call, and drops the extensions of its reply.
    pub(crate) fn call(&self, call: Call) -> impl Future<Output = Reply> + Send + Unpin + use<> {
        self.call_with(call, Extensions::default()).map(|(reply, _)| reply)
    }

    #[inline]
    pub(crate) fn call_with(&self, call: Call, extensions: Extensions) -> PendingReply {
        (self.0)(call, extensions)
    }
}

/// Returns a reply that the server gives in place of the agent.
pub(crate) fn immediate(reply: Reply) -> PendingReply {
    Box::pin(std::future::ready((reply, Extensions::default())))
}
