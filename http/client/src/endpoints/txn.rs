//! Transactions, which apply several operations on keys and the catalog atomically.

use http::StatusCode;
use lictor_types::objects::TxnOutcome;
pub use lictor_types::objects::{Op, Verb};
use lictor_types::routes;

use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Applies all operations atomically, or none of them.
    ///
    /// A failed condition is not an error: check [`TxnOutcome::is_committed`].
    pub async fn txn(&self, ops: impl IntoIterator<Item = Op>) -> Result<TxnOutcome> {
        let request = self.call(&routes::APPLY_TRANSACTION).json(&ops.into_iter().collect::<Vec<_>>());
        request.send().await?.json_despite(StatusCode::CONFLICT)
    }
}
