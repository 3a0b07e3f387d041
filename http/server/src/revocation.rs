//! Ends streams whose token loses its permission.

use std::future::{Future, pending};
use std::time::Duration;

use lictor_core::api::acl::{Permission, Request};
use lictor_core::api::{Call, Error};

use crate::backend::Backend;
use crate::response::is_transient;

/// The pause before the agent is asked again after it was too busy to hold the call.
const RETRY: Duration = Duration::from_secs(1);

/// Returns a future that completes with the refusal once a token has lost a permission. It never completes without access control.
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
