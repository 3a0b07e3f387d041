//! Settings of the lock clients.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

pub use crate::world::kernel::oracle::lock::LOCKS;
use crate::world::kernel::rng::RngExt as _;

/// Prefix of the accounts' keys.
pub const ACCOUNTS: &str = "money/";

/// Settings of the lock clients and of the keys that they use.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LockClientsPlan {
    /// Number of locks, at most the length of [`LOCKS`].
    pub locks: usize,
    /// Number of accounts that clients transfer money between.
    pub accounts: usize,
    /// The settings of each client.
    pub clients: Vec<LockClientPlan>,
}

/// Settings of one lock client. The client keeps renewing its session for as long as it has one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LockClientPlan {
    /// The host that the client connects to first.
    pub host: usize,
    /// Session TTL in seconds, or 0 for no TTL.
    pub ttl_s: u64,
    /// Renewal interval, as a percentage of the TTL.
    pub renews_percent: u64,
    /// Lock delay of the client's sessions.
    pub lock_delay_ms: u64,
    /// Whether a session's locked keys are deleted when the session ends.
    pub ephemeral: bool,
    /// The health checks that the client's sessions depend on.
    pub tie: Tie,
    /// Whether the client retries in a tight loop if another client holds the lock. Otherwise, the client waits for the
    /// release.
    #[serde(rename = "hammers")]
    pub retries_eagerly: bool,
    /// Minimum and maximum pause between steps.
    pub step_ms: (u64, u64),
    /// Minimum and maximum timeout of a call.
    #[serde(rename = "patience_ms")]
    pub timeout_ms: (u64, u64),
    /// Percentage of steps that inject a client fault, such as a pause, lost connections or a failing check.
    #[serde(rename = "mishaps_percent")]
    pub fault_percent: u64,
    /// Percentage of steps in which the client transfers money.
    pub moves_percent: u64,
}

/// The node and health checks that a session depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tie {
    /// The session has no health checks. It depends only on the node of the agent that created it.
    Nothing,
    /// The session is tied to the receiving agent's node and to that node's `serfHealth` check.
    Agent,
    /// The session is tied to a node and a check, both registered by the client itself.
    Own,
}

impl LockClientsPlan {
    pub(super) fn check(&self, hosts: usize) -> Result<(), String> {
        if self.locks == 0 || self.locks > LOCKS.len() {
            return Err(format!("`locks` must be between 1 and {}, but is {}", LOCKS.len(), self.locks));
        }
        if !(2..=16).contains(&self.accounts) {
            return Err(format!("`accounts` must be between 2 and 16, but is {}", self.accounts));
        }
        match self.clients.iter().find(|client| client.host >= hosts || client.ttl_s > 86_400) {
            Some(LockClientPlan { host, ttl_s, .. }) => Err(format!(
                "a lock client has a setting out of range: `host` must be less than {hosts} (got {host}), and `ttl_s` \
                 must be at most 86400 (got {ttl_s})"
            )),
            None => Ok(()),
        }
    }

    pub(super) fn draw(rng: &mut Rng, hosts: usize) -> Self {
        // In some runs all TTLs are long, which makes a premature session expiry easy to detect.
        let ttls: &[u64] = if rng.one_in(2) { &[10, 10, 12, 15] } else { &[10, 15, 20, 0] };
        let count = rng.between(2, 6);
        Self {
            locks: rng.between(1, LOCKS.len() as u64) as usize,
            accounts: rng.between(2, 5) as usize,
            clients: (0..count).map(|_| LockClientPlan::draw(rng, hosts, ttls)).collect(),
        }
    }

    /// Returns the longest TTL of a session.
    pub(crate) fn longest_ttl(&self) -> Duration {
        Duration::from_secs(self.clients.iter().map(|client| client.ttl_s).max().unwrap_or_default())
    }

    /// Returns the longest lock delay.
    pub(crate) fn longest_delay(&self) -> Duration {
        Duration::from_millis(self.clients.iter().map(|client| client.lock_delay_ms).max().unwrap_or_default())
    }
}

impl LockClientPlan {
    fn draw(rng: &mut Rng, hosts: usize, ttls: &[u64]) -> Self {
        let step = *rng.pick(&[50, 200, 1_000, 3_000]);
        let timeout = *rng.pick(&[1_000, 5_000, 20_000]);
        Self {
            host: rng.below(hosts as u64) as usize,
            ttl_s: *rng.pick(ttls),
            renews_percent: *rng.pick(&[30, 50, 50, 80]),
            lock_delay_ms: *rng.pick(&[0, 1_000, 5_000, 15_000, 15_000]),
            ephemeral: rng.one_in(3),
            tie: *rng.pick(&[Tie::Nothing, Tie::Agent, Tie::Own]),
            retries_eagerly: rng.one_in(3),
            step_ms: (step / 4, step),
            timeout_ms: (timeout / 2, timeout),
            fault_percent: *rng.pick(&[0, 2, 5, 20]),
            moves_percent: *rng.pick(&[0, 10, 40]),
        }
    }
}
