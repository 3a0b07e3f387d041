//! Watches a token's permission, so that a streaming response can be closed when the permission is revoked.

use std::future::{Future, pending};
use std::time::Duration;

use lictor_core::api::acl::{Permission, Request};
use lictor_core::api::{Call, Error};

use crate::backend::Backend;
use crate::response::is_transient;

/// The delay before a retry after a transient error, such as an overloaded agent.
const RETRY: Duration = Duration::from_secs(1);

/// Returns a future that yields an error once `token` loses `permission`. If access control is disabled, `backend` is
/// `None` and the future never completes.
pub(crate) fn revoked(
    backend: Option<Backend>,
    token: Option<String>,
    permission: Permission,
) -> impl Future<Output = Error> + Send + 'static {
    let call = Call { token, ..Call::new(Request::Hold(permission)) };
    async move {
        let Some(backend) = backend else { return pending().await };
        loop {
            match backend.call(call.clone()).await {
                Err(error) if !is_transient(&error) => return error,
                _ => tokio::time::sleep(RETRY).await,
            }
        }
    }
}
