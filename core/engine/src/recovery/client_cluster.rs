//! Reads a client agent's record of its cluster, from which an operator learns the datacenter ID of lost servers.

use uuid::Uuid;

use crate::disk::file::FileName;
use crate::disk::state_file::{self, FOLDER, Unreadable};
use crate::identity::cluster::{CLUSTER_FILE, Cluster};

/// Returns the path of the file that holds a client agent's cluster, relative to the data directory.
#[must_use]
pub fn client_cluster_file() -> FileName {
    format!("{FOLDER}{CLUSTER_FILE}")
}

/// Returns the datacenter ID in the content of [`client_cluster_file`], if the agent has learned one.
///
/// # Errors
/// Fails if the content is damaged or has an unsupported version.
pub fn client_datacenter_id(content: &[u8]) -> Result<Option<Uuid>, Unreadable> {
    state_file::open(content).map(|cluster: Cluster| cluster.datacenter)
}
