//! Endpoints for cluster operators: Raft, autopilot, the gossip keyring and snapshots.

use bytes::Bytes;
use http::StatusCode;
use lictor_types::objects::{Activity, Autopilot, ClusterHealth, Keyring, LockReport, RaftConfiguration};
use lictor_types::routes::{self, Route};
use serde_json::json;

use crate::error::Result;
use crate::query::Query;
use crate::transport::Body;

group! {
    /// The endpoints under `/v1/operator`, `/v1/status` and `/v1/snapshot`.
    Operator, operator
}

impl Operator<'_> {
    /// Reads the leader's address, or `None` if there is no leader.
    pub fn leader(self) -> Query<Option<String>> {
        self.0.query_with(routes::READ_LEADER.path, |response| {
            Ok(Some(response.json::<String>()?).filter(|at| !at.is_empty()))
        })
    }

    /// Lists the addresses of the voters.
    pub fn peers(self) -> Query<Vec<String>> {
        self.0.query_all(routes::LIST_PEERS.path)
    }

    /// Reads the recent events that one server has recorded. Needs Lictor 0.8 or later.
    pub fn activity(self) -> Query<Activity> {
        self.0.query(routes::READ_ACTIVITY.path)
    }

    /// Lists the locked keys below a prefix, with their holders and ages. Needs Lictor 0.8 or later.
    pub fn locks(self, prefix: &str) -> Query<LockReport> {
        self.0.query(routes::LIST_LOCKS.path).param("prefix", prefix)
    }

    /// Reads the Raft configuration.
    pub fn raft_configuration(self) -> Query<RaftConfiguration> {
        self.0.query(routes::READ_RAFT_CONFIGURATION.path)
    }

    /// Removes the peer with this ID from the Raft configuration.
    pub async fn remove_peer_by_id(self, id: &str) -> Result<()> {
        self.0.call(&routes::REMOVE_PEER).param("id", id).done().await
    }

    /// Removes the peer with this address from the Raft configuration.
    pub async fn remove_peer_by_address(self, address: &str) -> Result<()> {
        self.0.call(&routes::REMOVE_PEER).param("address", address).done().await
    }

    /// Transfers leadership to the peer with this ID, or to any suitable peer if `id` is `None`.
    pub async fn transfer_leader(self, id: Option<&str>) -> Result<()> {
        let request = self.0.call(&routes::TRANSFER_LEADERSHIP);
        request.param_unless_empty("id", id.unwrap_or_default()).done().await
    }

    /// Reads the autopilot settings.
    pub fn autopilot(self) -> Query<Autopilot> {
        self.0.query(routes::READ_AUTOPILOT.path)
    }

    /// Replaces the autopilot settings, provided that `settings.modify_index` matches the stored modify index. Returns
    /// whether the settings were replaced.
    pub async fn set_autopilot(self, settings: &Autopilot) -> Result<bool> {
        let request = self.0.call(&routes::SET_AUTOPILOT);
        request.param("cas", settings.modify_index).json(settings).decoded().await
    }

    /// Reads the health of the servers. An unhealthy cluster is not an error.
    pub fn health(self) -> Query<ClusterHealth> {
        // The agent reports an unhealthy cluster with the status 429.
        self.0.query_with(routes::READ_CLUSTER_HEALTH.path, |response| {
            response.json_despite(StatusCode::TOO_MANY_REQUESTS)
        })
    }

    /// Lists the gossip encryption keys of each pool.
    pub fn keyrings(self) -> Query<Vec<Keyring>> {
        self.0.query_all(routes::LIST_GOSSIP_KEYS.path)
    }

    /// Installs a gossip encryption key on all members.
    pub async fn install_key(self, key: &str) -> Result<()> {
        self.change_keyring(&routes::INSTALL_GOSSIP_KEY, key).await
    }

    /// Makes an installed key the primary key, which is used for encryption.
    pub async fn use_key(self, key: &str) -> Result<()> {
        self.change_keyring(&routes::USE_GOSSIP_KEY, key).await
    }

    /// Removes a key from all members.
    pub async fn remove_key(self, key: &str) -> Result<()> {
        self.change_keyring(&routes::REMOVE_GOSSIP_KEY, key).await
    }

    async fn change_keyring(self, route: &Route, key: &str) -> Result<()> {
        self.0.call(route).json(&json!({ "Key": key })).done().await
    }

    /// Downloads a snapshot archive.
    pub async fn save_snapshot(self) -> Result<Body> {
        self.0.query::<()>(routes::SAVE_SNAPSHOT.path).to_request().download().await
    }

    /// Replaces the cluster's state with the contents of a snapshot archive. `length` is the archive's size, if it is
    /// known.
    ///
    /// Another cluster's snapshot is refused with status 409, unless this cluster is empty.
    ///
    /// If the archive is a Consul snapshot, the result describes any data that the agent could not import.
    pub async fn restore_snapshot(self, archive: Body, length: Option<u64>) -> Result<Option<String>> {
        self.restore(archive, length, None, false).await
    }

    /// Restores a snapshot like [`restore_snapshot`](Self::restore_snapshot), even if it exceeds the servers' quota for
    /// stored data. The servers may then run out of memory.
    pub async fn force_restore_snapshot(self, archive: Body, length: Option<u64>) -> Result<Option<String>> {
        self.restore(archive, length, None, true).await
    }

    /// Restores a snapshot like [`restore_snapshot`](Self::restore_snapshot), even if another cluster has saved it.
    /// `datacenter` is the name of that cluster's datacenter. `is_forced` also overrides the quota.
    pub async fn restore_snapshot_from(
        self,
        datacenter: &str,
        archive: Body,
        length: Option<u64>,
        is_forced: bool,
    ) -> Result<Option<String>> {
        self.restore(archive, length, Some(datacenter), is_forced).await
    }

    async fn restore(
        self,
        archive: Body,
        length: Option<u64>,
        from_datacenter: Option<&str>,
        is_forced: bool,
    ) -> Result<Option<String>> {
        let mut request = self.0.call(&routes::RESTORE_SNAPSHOT);
        if let Some(name) = from_datacenter {
            request = request.param("from-datacenter", name);
        }
        if is_forced {
            request = request.param("force", "true");
        }
        // Read the current index, which lets Lictor reject a delayed duplicate of this restore. Every token may make
        // this read. If the read fails, the upload reports the cause.
        if let Ok(seen) = self.0.sessions().get(&uuid::Uuid::nil().to_string()).to_request().send().await
            && let Some(index) = seen.index()
        {
            request = request.param("generation", index);
        }
        let skipped: Bytes = request.upload(archive, length).await?.ok()?;
        Ok((!skipped.is_empty()).then(|| String::from_utf8_lossy(&skipped).into_owned()))
    }
}
