//! The timeouts and limits of a gossip pool, and the formulas that scale them with the number of members.

use lictor_base::time::Duration;

/// Gossip's timing and limits. The defaults are those of Serf's LAN profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The name of the pool, such as `lan:dc1`. Packets from other pools are dropped and counted.
    pub pool: String,
    /// The maximum size of a datagram in bytes, including the encryption overhead.
    pub datagram_bytes: usize,
    /// The interval between probes while the local member considers itself healthy.
    pub probe_interval: Duration,
    /// The time to wait for an ack before asking other members for indirect pings. A timeout above half the probe
    /// interval leaves too little time for the indirect pings.
    pub probe_timeout: Duration,
    /// The number of members that are asked for an indirect ping.
    pub indirect_checks: usize,
    /// Whether a failed ping is also retried over a stream. This helps on networks that drop only datagrams.
    pub stream_probe: bool,
    /// The maximum local health multiplier, which scales the probe interval and timeout. A value of 1 means that a
    /// member always considers itself healthy, as in plain SWIM.
    pub awareness_max: u32,
    /// The multiplier for the minimum suspicion timeout, which is `suspicion_mult * log10(members) * probe_interval`.
    pub suspicion_mult: u32,
    /// The ratio of the maximum suspicion timeout to the minimum. The maximum applies while a suspicion is unconfirmed.
    /// A value of 1 gives all suspicions the same timeout, as in plain SWIM.
    pub suspicion_max_mult: u32,
    /// Whether a ping to a suspected member also carries the suspicion, so that the member can refute it sooner
    /// (Lifeguard's buddy system).
    pub buddy: bool,
    /// The multiplier for the number of transmissions. Each broadcast is sent
    /// `retransmit_mult * ceil(log10(members + 1))` times.
    pub retransmit_mult: u32,
    /// The interval between gossip packets, which carry only broadcasts.
    pub gossip_interval: Duration,
    /// The number of members that receive a gossip packet in each interval.
    pub gossip_nodes: usize,
    /// How long broadcasts are still sent to a member after it was declared dead. If the member is still alive, it can
    /// then refute the claim.
    pub gossip_to_dead: Duration,
    /// The interval between push/pull exchanges of the full state, in a pool of up to 32 members.
    pub push_pull_interval: Duration,
    /// The timeout of a push/pull exchange.
    pub push_pull_timeout: Duration,
    /// The interval between attempts to reconnect to a failed member.
    pub reconnect_interval: Duration,
    /// How long a failed member stays in the member list. After this time, the member is removed and reconnection
    /// attempts stop.
    pub reconnect_timeout: Duration,
    /// How long a member stays in the member list after it has left.
    pub tombstone_timeout: Duration,
    /// The interval between checks for members that are due for removal.
    pub reap_interval: Duration,
    /// How long a join or leave intent is buffered if its member is not known yet.
    pub intent_timeout: Duration,
    /// The timeout for each of the two steps of leaving: broadcasting the intent to leave, and broadcasting that the
    /// member has left.
    pub leave_timeout: Duration,
    /// The maximum number of broadcasts in a queue. When a queue overflows, the broadcasts that have been sent most
    /// often are dropped.
    pub queue_depth: usize,
    /// The maximum combined size of a user event's name and payload, in bytes.
    pub user_event_bytes: usize,
    /// The maximum number of members. Further members are rejected and counted. Must not exceed
    /// [`MAX_RECORDS`](super::packet::MAX_RECORDS), which is the capacity of a push/pull message.
    pub max_members: usize,
    /// The maximum number of new members that one packet may add, not counting its sender. This prevents a single
    /// packet from filling the pool with nonexistent members. The default is no limit, which suits in-memory pools.
    ///
    /// If a packet exceeds the limit, the local member requests the full state from a live member. The reply has a
    /// higher limit: it may double the size of the pool.
    pub max_newcomers: usize,
    /// The maximum number of streams that joins occupy at a time. Further addresses wait. The value should be below the
    /// driver's limit on connections, because probes and exchanges need streams too.
    pub max_join_streams: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            pool: "lan:dc1".to_owned(),
            datagram_bytes: 1400,
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            indirect_checks: 3,
            stream_probe: true,
            awareness_max: 8,
            suspicion_mult: 4,
            suspicion_max_mult: 6,
            buddy: true,
            retransmit_mult: 4,
            gossip_interval: Duration::from_millis(200),
            gossip_nodes: 3,
            gossip_to_dead: Duration::from_secs(30),
            push_pull_interval: Duration::from_secs(30),
            push_pull_timeout: Duration::from_secs(10),
            reconnect_interval: Duration::from_secs(30),
            reconnect_timeout: Duration::from_secs(72 * 3600),
            tombstone_timeout: Duration::from_secs(24 * 3600),
            reap_interval: Duration::from_secs(15),
            intent_timeout: Duration::from_secs(300),
            leave_timeout: Duration::from_secs(5),
            queue_depth: 4096,
            user_event_bytes: 512,
            max_members: super::packet::MAX_RECORDS,
            max_newcomers: super::packet::MAX_RECORDS,
            max_join_streams: 48,
        }
    }
}

impl Options {
    /// Returns the options for a pool with high latency between its members. The values are those of Serf's WAN
    /// profile.
    #[must_use]
    pub fn wan() -> Self {
        Self {
            pool: "wan".to_owned(),
            probe_interval: Duration::from_secs(5),
            probe_timeout: Duration::from_secs(3),
            suspicion_mult: 6,
            gossip_interval: Duration::from_millis(500),
            gossip_nodes: 4,
            gossip_to_dead: Duration::from_secs(60),
            push_pull_interval: Duration::from_secs(60),
            push_pull_timeout: Duration::from_secs(30),
            ..Self::default()
        }
    }

    /// Returns the tag that identifies this pool in every packet.
    #[must_use]
    pub fn pool_tag(&self) -> u32 {
        crc32c::crc32c(self.pool.as_bytes())
    }

    /// Returns how many times each member sends a broadcast, given the number of `live` members. O(log n) sends per
    /// member are enough to reach the whole pool.
    ///
    /// As in Serf, the result is `retransmit_mult * ceil(log10(live + 1))`. Rounding up matters in a small pool: with
    /// the extra sends, a member is much less likely to miss an event until the next push/pull exchange.
    #[must_use]
    pub fn retransmit_limit(&self, live: usize) -> u32 {
        // Subtract an epsilon so that floating-point error cannot round an integer result up.
        let nodes = (log10(live + 1) - 1e-9).ceil().max(1.0);
        self.retransmit_mult.saturating_mul(nodes as u32).max(1)
    }

    /// Returns the minimum and maximum suspicion timeout in a pool of `live` members (Lifeguard, section IV-B).
    #[must_use]
    pub fn suspicion_bounds(&self, live: usize) -> (Duration, Duration) {
        let nodes = log10(live.max(1)).max(1.0);
        let least = (self.probe_interval * self.suspicion_mult).mul_f64(nodes);
        (least, least * self.suspicion_max_mult.max(1))
    }

    /// Returns how many other members must confirm a suspicion before its timeout drops to the minimum. Returns 0 if
    /// the pool has too few live members for that.
    #[must_use]
    pub fn confirmations(&self, live: usize) -> u32 {
        let wanted = self.suspicion_mult.saturating_sub(2);
        // Neither the suspected member nor the local member can confirm.
        if live.saturating_sub(2) < wanted as usize { 0 } else { wanted }
    }

    /// Returns the interval between push/pull exchanges in a pool of `live` members. Up to 32 members, this is
    /// `push_pull_interval`. A larger pool has more state to exchange, so each doubling of its size adds another
    /// `push_pull_interval`.
    #[must_use]
    pub fn push_pull_every(&self, live: usize) -> Duration {
        const THRESHOLD: usize = 32;
        let doublings = live.div_ceil(THRESHOLD).max(1).next_power_of_two().trailing_zeros();
        self.push_pull_interval * (doublings + 1)
    }
}

/// Returns the natural logarithm of `x`, which must be at least 1.
///
/// `f64::ln` can differ between machines in the last digit, which would make simulations irreproducible. This
/// implementation uses only basic arithmetic.
pub(super) fn ln(x: f64) -> f64 {
    debug_assert!(x >= 1.0 && x.is_finite());
    let bits = x.to_bits();
    let exponent = ((bits >> 52) & 0x7ff) as i32 - 1023;
    let mantissa = f64::from_bits((bits & ((1 << 52) - 1)) | (1023 << 52));
    // ln m = 2·artanh((m-1)/(m+1)). Since m < 2, each term of the series adds about one digit of precision.
    let z = (mantissa - 1.0) / (mantissa + 1.0);
    let (mut power, mut sum) = (z, 0.0);
    for odd in (1..41).step_by(2) {
        sum += power / f64::from(odd);
        power *= z * z;
    }
    f64::from(exponent) * std::f64::consts::LN_2 + 2.0 * sum
}

fn log10(n: usize) -> f64 {
    ln(n as f64) / std::f64::consts::LN_10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ln_matches_the_standard_library() {
        for n in 1_u32..20_000 {
            let x = f64::from(n) * 1.37;
            assert!((ln(x) - x.ln()).abs() < 1e-12, "{x}: {} {}", ln(x), x.ln());
        }
        assert!(ln(1.0).abs() < f64::EPSILON);
    }

    #[test]
    fn limits_grow_with_the_logarithm_of_the_pool() {
        let options = Options::default();
        let limits: Vec<u32> = [1, 2, 3, 9, 10, 99, 999].into_iter().map(|n| options.retransmit_limit(n)).collect();
        assert_eq!(limits, [4, 4, 4, 4, 8, 8, 12]);
        assert_eq!(options.suspicion_bounds(3), (Duration::from_secs(4), Duration::from_secs(24)));
        let (least, most) = options.suspicion_bounds(100);
        assert!((least.as_secs_f64() - 8.0).abs() < 1e-6 && (most.as_secs_f64() - 48.0).abs() < 1e-6);
        let pushes: Vec<u64> =
            [1, 32, 33, 64, 65, 128, 1000].into_iter().map(|n| options.push_pull_every(n).as_secs()).collect();
        assert_eq!(pushes, [30, 30, 60, 60, 90, 90, 180]);
    }

    #[test]
    fn small_pool_expects_no_confirmations() {
        let options = Options::default();
        assert_eq!([2, 3, 4, 5, 100].map(|n| options.confirmations(n)), [0, 0, 2, 2, 2]);
    }
}
