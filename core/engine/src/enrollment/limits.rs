//! The limits of a server's entrance, which anyone who reaches the server can use without a credential.
//!
//! [`Admission`] applies before the TLS handshake. Each source address has a small share, so that one host cannot starve
//! the others.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::auto_encrypt::LeakyBucket;
use crate::time::{Duration, Instant};

/// The maximum size of an encoded request, in bytes.
pub const MAX_REQUEST_BYTES: usize = 32 << 10;

/// The maximum size of an encoded answer, in bytes.
pub const MAX_ANSWER_BYTES: usize = 256 << 10;

/// The maximum number of server addresses in a join token or an answer.
pub const MAX_SERVERS: usize = 16;

/// The time in which the handshake must complete and the request must arrive.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for which a server waits for the cluster's decision.
pub const DECISION_TIMEOUT: Duration = Duration::from_secs(15);

/// The time from the request until its answer has been delivered.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum number of concurrent exchanges on a server.
pub const MAX_EXCHANGES: usize = 256;

/// The maximum number of concurrent exchanges with one source address.
pub const MAX_EXCHANGES_PER_SOURCE: usize = 16;

/// The maximum number of exchanges that a server begins per second.
pub const EXCHANGES_PER_SECOND: u32 = 200;

/// The sustained number of exchanges that one source address may begin per second.
pub const EXCHANGES_PER_SECOND_AND_SOURCE: u32 = 10;

/// The number of exchanges that an idle source address may begin at once.
pub const BURST_PER_SOURCE: u32 = 50;

/// The limiter for the number and the rate of exchanges.
#[derive(Clone, Debug, Default)]
pub struct Admission {
    all: Usage,
    /// The sources with an open or a recent exchange. Only an admitted exchange adds an entry, so the overall limits
    /// bound the size.
    sources: BTreeMap<IpAddr, Usage>,
}

#[derive(Clone, Debug, Default)]
struct Usage {
    open: usize,
    rate: LeakyBucket,
}

impl Admission {
    /// Returns whether `source` may begin an exchange. If so, the caller must report its end with
    /// [`release`](Self::release). A refusal counts against no limit.
    #[must_use]
    pub fn admit(&mut self, source: IpAddr, now: Instant) -> bool {
        let mut own = self.sources.get(&source).cloned().unwrap_or_default();
        let has_room = own.open < MAX_EXCHANGES_PER_SOURCE && self.all.open < MAX_EXCHANGES;
        let is_admitted = has_room
            && own.rate.add(now, EXCHANGES_PER_SECOND_AND_SOURCE, BURST_PER_SOURCE)
            && self.all.rate.add(now, EXCHANGES_PER_SECOND, EXCHANGES_PER_SECOND);
        if !is_admitted {
            return false;
        }

        own.open += 1;
        self.all.open += 1;
        self.sources.retain(|_, usage| usage.open > 0 || !usage.rate.is_empty(now));
        self.sources.insert(source, own);
        true
    }

    /// Records the end of an admitted exchange.
    ///
    /// # Panics
    /// Panics if `source` has no open exchange.
    pub fn release(&mut self, source: IpAddr) {
        let own = self.sources.get_mut(&source).filter(|own| own.open > 0).expect("the exchange was admitted");
        own.open -= 1;
        self.all.open -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn host(number: u32) -> IpAddr {
        Ipv4Addr::from(number).into()
    }

    /// Begins and ends one exchange. Returns whether it was admitted.
    fn visit(admission: &mut Admission, number: u32, millis: u64) -> bool {
        let is_admitted = admission.admit(host(number), Instant::from_millis(millis));
        if is_admitted {
            admission.release(host(number));
        }
        is_admitted
    }

    #[test]
    fn flood_from_one_source_leaves_room_for_others() {
        let mut admission = Admission::default();
        let flood = |millis| (0..10_000).filter(|_| visit(&mut admission, 1, millis)).count();
        assert_eq!([0, 0, 1_000].map(flood), [50, 0, 10]);
        assert_eq!((2..1_000).filter(|number| visit(&mut admission, *number, 1_000)).count(), 190);
    }

    #[test]
    fn open_exchanges_are_limited() {
        let mut admission = Admission::default();
        let hold = |number: u32| {
            let now = Instant::from_millis(u64::from(number) * 1_000);
            (0..100).filter(|_| admission.admit(host(number), now)).count()
        };
        let held: Vec<usize> = (0..17).map(hold).collect();
        assert_eq!(held[..16], [MAX_EXCHANGES_PER_SOURCE; 16]);
        assert_eq!(held[16], 0);

        admission.release(host(0));
        assert!(!visit(&mut admission, 1, 60_000), "this source is still at its own limit");
        assert!(visit(&mut admission, 99, 60_000));
    }

    #[test]
    fn idle_sources_are_forgotten() {
        let mut admission = Admission::default();
        for number in 0..20_000 {
            visit(&mut admission, number, u64::from(number));
            assert!(admission.sources.len() <= 2 * EXCHANGES_PER_SECOND as usize);
        }
    }
}
