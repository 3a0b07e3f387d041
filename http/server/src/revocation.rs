//! Ends streams whose token loses its permission.

use std::future::{Future, pending};
use std::time::Duration;

use lictor_core::api::acl::{Permission, Request};
use lictor_core::api::{Call, Error};

use crate::backend::Backend;
use crate::response::is_transient;

/// The delay before a retry after a transient error, such as an overloaded agent.
const RETRY: Duration = Duration::from_secs(1);

/// Returns a future that completes with the error once `token` loses `permission`. It never completes if `backend` is `None`, which means
/// that access control is disabled.
pub(crate) fn revoked(
    backend: Option<Backend>,
    token: Option<String>,
    permission: Permission,
) -> impl Future<Output = Error> + Send + 'static {
    let call = Call { token, ..Call::new(Request::Hold(permission)) };
    async move {
        let Some(backend) = backend else { return pending().await };
        loop {
            match backend(call.clone()).await {
                Err(error) if !is_transient(&error) => return error,
                _ => tokio::time::sleep(RETRY).await,
            }
        }
    }
}
