//! The function through which the server calls the agent.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lictor_core::api::{Call, Reply};

/// Function that answers calls. It is boxed so that everything behind it, warp and hyper included, is compiled once and
/// not anew for each function.
pub(crate) type Backend = Arc<dyn Fn(Call) -> BoxFuture<'static, Reply> + Send + Sync>;

/// Boxes the function that answers calls.
pub(crate) fn backend<F, Fut>(call: F) -> Backend
where
    F: Fn(Call) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Reply> + Send + 'static,
{
    Arc::new(move |request| Box::pin(call(request)))
}
