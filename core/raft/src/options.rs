//! The options that tune raft's timeouts and batch sizes.

use lictor_base::time::Duration;

/// Raft's timing and batch sizes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The minimum time that a follower waits for a message from the leader before it starts an election. The follower
    /// also promises to grant no votes during this time. The leader's lease depends on that promise.
    pub election_timeout: Duration,
    /// The maximum random jitter that is added to the election timeout. A larger value makes split votes rarer, and a
    /// smaller value starts elections sooner (thesis 9.3).
    pub election_spread: Duration,
    /// The interval between heartbeats. It should be at most a fifth of the election timeout, so that a few lost
    /// heartbeats do not trigger an election.
    pub heartbeat_interval: Duration,
    /// The maximum drift between two clocks, as a percentage of the elapsed time. The lease is shorter than the
    /// election timeout by twice this percentage.
    pub clock_drift_percent: u32,
    /// The maximum total size of the entries in one append message, in bytes. An entry that exceeds this size is sent
    /// in a message by itself.
    pub append_bytes: usize,
    /// The maximum number of append messages in flight to one follower.
    pub inflight_messages: usize,
    /// The maximum total size of the entries in flight to one follower, in bytes.
    pub inflight_bytes: usize,
    /// Whether to randomly exercise rare behavior that the protocol always permits: sending a single entry, denying a
    /// pre-vote, or starting a heartbeat round early. Intended for simulations only.
    pub rare_choices: bool,
}

impl Options {
    /// Returns the options for a value of Consul's `performance.raft_multiplier`, where 1 is the fastest, 5 the default
    /// and 10 the slowest. The timeouts are a fifth of Consul's. With the default, followers detect a failed leader
    /// after 1 to 2 seconds.
    #[must_use]
    pub fn with_multiplier(multiplier: u32) -> Self {
        let multiplier = multiplier.clamp(1, 10);
        Self {
            election_timeout: Duration::from_millis(200) * multiplier,
            election_spread: Duration::from_millis(200) * multiplier,
            heartbeat_interval: Duration::from_millis(20) * multiplier,
            clock_drift_percent: 5,
            append_bytes: 1 << 20,
            inflight_messages: 64,
            inflight_bytes: 16 << 20,
            rare_choices: false,
        }
    }

    /// Returns the lease duration, which is how long a leader may serve reads locally after a quorum has heard from it.
    /// Voters elect no other leader for one election timeout. The lease is that timeout minus an allowance for clock
    /// drift (thesis 6.4.1).
    #[must_use]
    pub fn lease(&self) -> Duration {
        self.election_timeout * (100 - 2 * self.clock_drift_percent) / 100
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::with_multiplier(5)
    }
}
