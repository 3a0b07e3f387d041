//! The JSON types of the ACL endpoints.

use crate::declare::Omit;

object! {
    /// The state of ACL replication in a secondary datacenter. Times are in RFC 3339 format.
    AclReplication / AclReplicationJson {
        /// Whether replication is configured.
        "Enabled" enabled: bool,
        /// Whether replication is running.
        "Running" running: bool,
        /// The primary datacenter.
        "SourceDatacenter" source_datacenter: String,
        /// The type of data that is replicated, such as `tokens`.
        "ReplicationType" replication_type: String => &'static str,
        /// The index up to which policies are replicated.
        "ReplicatedIndex" replicated_index: u64,
        /// The index up to which roles are replicated.
        "ReplicatedRoleIndex" replicated_role_index: u64,
        /// The index up to which tokens are replicated.
        "ReplicatedTokenIndex" replicated_token_index: u64,
        /// The time of the last successful replication round.
        "LastSuccess" last_success: String,
        /// The time of the last failed replication round.
        "LastError" last_error: String,
        /// The error message of the last replication round, if that round failed.
        "LastErrorMessage" [skip_serializing_if = "Omit::is_empty"] last_error_message: Option<String>,
    }
}
