//! The part of an audit record that only the authorizing agent knows.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The public IDs behind a call, as of the moment at which the call was allowed or denied.
///
/// The fields are empty if the call ended before that decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attribution {
    /// The accessor of the token that the call was checked against.
    pub accessor: Option<Uuid>,
    /// The public ID of the stored token, policy, role or binding rule that the request names. An ID that matches no
    /// record might be a secret, and is never returned.
    pub record: Option<Uuid>,
}

impl Attribution {
    /// Applies a later decision about the same call. Keeps the IDs of records that have been deleted in between.
    pub(crate) fn update(&mut self, later: Self) {
        self.accessor = later.accessor.or(self.accessor);
        self.record = later.record.or(self.record);
    }
}
