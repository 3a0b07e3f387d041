//! Counts requests with unknown tokens, per client address. Logging the counts reveals attempts to guess a token
//! without flooding the log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tracing::warn;

/// The length of a counting period.
const PERIOD: Duration = Duration::from_secs(60);

/// The maximum number of client addresses that get their own counter. Any further addresses share one counter.
const ADDRESSES: usize = 32;

/// The request counts of the current period, by client address. Only requests with unknown tokens are counted. The key
/// `None` covers clients without an IP address. Once the address limit is reached, `None` also covers any new
/// addresses.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnknownTokens(Arc<Mutex<BTreeMap<Option<IpAddr>, u64>>>);

impl UnknownTokens {
    /// Counts a request. Returns whether it is the first request from its address in this period.
    pub(crate) fn count(&self, from: Option<IpAddr>) -> bool {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.is_empty() {
            let unknown_tokens = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(PERIOD).await;
                warn!(
                    "http: requests with unknown ACL tokens in the last minute, by client address: {}",
                    unknown_tokens.end_period()
                );
            });
        }
        let from = from.filter(|_| counts.len() < ADDRESSES || counts.contains_key(&from));
        *counts.entry(from).and_modify(|count| *count += 1).or_insert(1) == 1
    }

    /// Returns the counts as text and resets them.
    fn end_period(&self) -> String {
        let counts = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let name = |from: Option<IpAddr>| from.map_or_else(|| "other clients".to_owned(), |from| from.to_string());
        counts.into_iter().map(|(from, count)| format!("{count} from {}", name(from))).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_are_counted_by_a_bounded_number_of_addresses() {
        let unknown_tokens = UnknownTokens::default();
        let count = |last: u8| unknown_tokens.count(Some([127, 0, 0, last].into()));
        assert_eq!([1, 2, 1, 1].map(count), [true, true, false, false]);
        assert_eq!(unknown_tokens.end_period(), "3 from 127.0.0.1, 1 from 127.0.0.2");
        assert_eq!((0..100).filter(|last| count(*last)).count(), ADDRESSES + 1);
        assert!(unknown_tokens.end_period().starts_with("68 from other clients, 1 from"));
    }
}
