//! Tests whether the path to a member loses large packets, as it does if a hop has a smaller MTU and nobody is told.
//!
//! Such a path stalls each TCP connection at its first full segment. A test therefore sends small and large pings on
//! streams of their own. A dead member or a partition loses both, and a slow path delivers both. The answers are small,
//! so a test covers only the direction towards the member.

use std::collections::{BTreeMap, VecDeque};

use super::Gossip;
use super::member::{Name, State};
use super::packet;
use lictor_base::time::{Duration, Instant};

/// The size of a large ping, which exceeds a jumbo frame.
const LARGE_BYTES: usize = 10_000;

/// The time within which each small ping must be answered.
const SMALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of answered small pings after which the large ones are overdue, and after which they count as lost.
const OVERDUE_AFTER: u32 = 2;
const LOST_AFTER: u32 = 6;

/// The interval between large pings once they count as lost. Each one occupies a connection until it times out.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The number of large pings whose answers are still accepted.
const MAX_PENDING: usize = 4;

/// The pause after a passed test, which leaves the bandwidth of a slow path to its real traffic.
const PAUSE: Duration = Duration::from_secs(5);

/// The tests in progress.
#[derive(Debug, Default)]
pub(super) struct SizeTests {
    running: BTreeMap<Name, SizeTest>,
    /// The time of each recently passed test.
    passed: BTreeMap<Name, Instant>,
}

/// The test of one path. It ends when a large ping is answered, or a small one is not.
#[derive(Debug, Default)]
struct SizeTest {
    /// The sequence number of the unanswered small ping.
    small: Option<u64>,
    small_sent: Option<Instant>,
    small_answers: u32,
    /// The sequence numbers of the latest large pings.
    large: VecDeque<u64>,
    large_sent: Instant,
}

impl SizeTest {
    fn is_large_due(&self, now: Instant) -> bool {
        if self.small_answers < LOST_AFTER {
            self.small_answers.is_multiple_of(OVERDUE_AFTER)
        } else {
            now.since(self.large_sent) >= RETRY_INTERVAL
        }
    }
}

impl Gossip {
    /// Requests a test of the path to a live member, unless one is running or has just passed.
    pub fn test_packet_size(&mut self, name: &Name) {
        if *name != self.name && self.members.contains_key(name) && !self.size_tests.passed.contains_key(name) {
            self.size_tests.running.entry(name.clone()).or_default();
        }
    }

    /// Sends the next pings of the requested tests. Call this about once a second.
    pub fn advance_size_tests(&mut self, now: Instant) {
        self.now = now;
        self.size_tests.passed.retain(|_, at| now.since(*at) < PAUSE);

        for (name, mut test) in std::mem::take(&mut self.size_tests.running) {
            let Some(member) = self.members.get(&name).filter(|member| member.state == State::Alive) else { continue };
            let address = member.address;
            // This also discards the evidence from before a pause of the local process.
            if test.small_sent.is_some_and(|sent| now.since(sent) > SMALL_TIMEOUT) {
                continue;
            }

            if test.small.is_none() {
                // The large ping goes first, so that the small one waits behind it on a congested path.
                if test.is_large_due(now) {
                    let seq = self.next_seq();
                    let ping = self.ping(seq, name.clone());
                    // A receiver ignores the further messages of a stream, so copies of the ping serve as padding.
                    let copies = LARGE_BYTES.div_ceil(packet::encode(&ping).len());
                    self.send_stream(address, &vec![ping; copies]);
                    test.large.truncate(MAX_PENDING - 1);
                    test.large.push_front(seq);
                    test.large_sent = now;
                }

                let seq = self.next_seq();
                self.send_stream(address, &[self.ping(seq, name.clone())]);
                test.small = Some(seq);
                test.small_sent = Some(now);
            }
            self.size_tests.running.insert(name, test);
        }
    }

    /// Returns the members that have answered small pings for several seconds, but no large one.
    pub fn members_losing_large_packets(&self) -> impl Iterator<Item = &Name> {
        self.size_tests.running.iter().filter(|(_, test)| test.small_answers >= LOST_AFTER).map(|(name, _)| name)
    }

    /// Returns whether a member answers small pings, while its answer to a large one is overdue.
    #[must_use]
    pub fn is_large_ping_overdue(&self, name: &Name) -> bool {
        self.size_tests.running.get(name).is_some_and(|test| test.small_answers >= OVERDUE_AFTER)
    }

    /// Records an ack if it answers a test, and returns whether it does.
    pub(super) fn size_test_answers(&mut self, seq: u64) -> bool {
        let SizeTests { running, passed } = &mut self.size_tests;
        if let Some(test) = running.values_mut().find(|test| test.small == Some(seq)) {
            test.small = None;
            test.small_answers = test.small_answers.saturating_add(1);
            return true;
        }

        let Some((name, _)) = running.extract_if(.., |_, test| test.large.contains(&seq)).next() else { return false };
        passed.insert(name, self.now);
        true
    }
}
