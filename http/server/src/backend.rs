//! The function through which the server calls the agent.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lictor_core::api::{Call, Reply};

/// The function through which the HTTP server calls the agent. It is boxed instead of generic, so that the server code,
/// including warp and hyper, is compiled only once.
pub(crate) type Backend = Arc<dyn Fn(Call) -> BoxFuture<'static, Reply> + Send + Sync>;

/// Boxes the function that handles calls.
pub(crate) fn backend<F, Fut>(call: F) -> Backend
where
    F: Fn(Call) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Reply> + Send + 'static,
{
    Arc::new(move |request| Box::pin(call(request)))
}
