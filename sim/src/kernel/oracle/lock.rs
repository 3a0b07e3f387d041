//! Checks two guarantees that a lock gives its holder: the lock delay and the fencing token. A fencing token lets an
//! external resource reject a former holder.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use lictor_core::api::kv::Entry;
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::CheckOutcome;
use super::session::DRIFT_PERCENT;
use crate::require;

/// The keys that are used as locks. A plan uses the first few.
pub const LOCKS: [&str; 3] = ["lock/a", "lock/b", "lock/c"];

/// A fencing token, made of a key's create index and lock index. The token increases each time that the key gets a new
/// holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Token {
    created: Index,
    locked: u64,
}

impl Token {
    /// Returns the fencing token of a locked key.
    pub(crate) fn of(entry: &Entry) -> Self {
        Self { created: entry.create_index, locked: entry.lock_index }
    }

    /// Creates a fencing token from a key's create index and lock index.
    pub(crate) fn new(created: Index, locked: u64) -> Self {
        Self { created, locked }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "(created={} locked={})", self.created, self.locked)
    }
}

/// The fencing tokens that have been issued for one key.
#[derive(Debug, Default)]
struct Key {
    holders: BTreeMap<Token, SessionId>,
    /// The highest fencing token that any client has received for this key.
    known: Token,
    /// The highest fencing token that has been presented to the protected resource.
    seen: Token,
}

/// All locked keys, and the resources that the locks protect.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    keys: BTreeMap<Bytes, Key>,
}

impl Locks {
    /// Returns the highest fencing token that any client has received for a key.
    pub(crate) fn known(&self, key: &Bytes) -> Token {
        self.keys.get(key).map(|key| key.known).unwrap_or_default()
    }

    /// Checks the fencing token that a client received with a lock. `floor` is the highest token that any client knew
    /// before the lock was requested.
    pub(crate) fn gained(&mut self, name: &Bytes, token: Token, session: SessionId, floor: Token) -> CheckOutcome {
        let key = self.keys.entry(name.clone()).or_default();
        let holder = *key.holders.entry(token).or_insert(session);
        let text = String::from_utf8_lossy(name);
        require!(
            holder == session,
            "lock/unique-fencing-token",
            [Subject::session(holder), Subject::session(session), Subject::key(name)],
            "sessions {holder} and {session} both held {text:?} with the fencing token {token:?}"
        );
        require!(
            token >= floor,
            "lock/fencing-token-grows",
            [Subject::session(session), Subject::key(name)],
            "session {session} holds {text:?} with the fencing token {token:?}, but a client had already received the \
             higher token {floor:?} before this session requested the lock"
        );
        key.known = key.known.max(token);
        Ok(())
    }

    /// Simulates an access to the protected resource, and returns whether the resource accepts the token. The resource
    /// rejects the token if it has already seen a higher one.
    pub(crate) fn work(&mut self, name: &Bytes, token: Token) -> bool {
        let key = self.keys.entry(name.clone()).or_default();
        let is_accepted = token >= key.seen;
        key.seen = key.seen.max(token);
        is_accepted
    }
}

/// Checks that a key's lock delay was honored. `ended` is the time at which the previous holder's session ended. `at`
/// is the time at which the key was locked again or became available.
pub(crate) fn delay_is_over(name: &Bytes, at: Instant, ended: Instant, delay: Duration) -> CheckOutcome {
    let passed = at.since(ended);
    require!(
        passed >= delay * (100 - DRIFT_PERCENT) / 100,
        "lock/lock-delay",
        [Subject::key(name)],
        "the lock {:?} became available {passed:?} after its holder's session ended, although the lock delay is \
         {delay:?}",
        String::from_utf8_lossy(name)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use lictor_core::id::PeerId;

    use super::*;

    fn session(n: u64) -> SessionId {
        SessionId(PeerId::numbered(n).0)
    }

    #[test]
    fn fencing_tokens_grow_and_are_unique() {
        let (key, mut locks) = (Bytes::from_static(b"k"), Locks::default());
        let token = |created, locked| Token::new(Index(created), locked);
        let (first, second) = (token(3, 1), token(3, 2));
        assert_eq!(locks.gained(&key, first, session(1), locks.known(&key)), Ok(()));
        assert_eq!(locks.gained(&key, first, session(1), locks.known(&key)), Ok(()), "taken again");
        assert!(locks.gained(&key, first, session(2), Token::default()).unwrap_err().contains("both held"));
        let floor = locks.known(&key);
        assert_eq!(locks.gained(&key, second, session(2), floor), Ok(()));
        let late = locks.gained(&key, token(2, 9), session(3), floor);
        assert!(
            late.unwrap_err().contains("had already received the higher token"),
            "a later request gets a higher token"
        );
        assert_eq!(locks.gained(&key, token(4, 1), session(3), locks.known(&key)), Ok(()), "a new key");
    }

    #[test]
    fn resource_rejects_older_tokens() {
        let (key, mut locks) = (Bytes::from_static(b"k"), Locks::default());
        let token = |locked| Token::new(Index(3), locked);
        assert!(locks.work(&key, token(1)) && locks.work(&key, token(1)) && locks.work(&key, token(2)));
        assert!(!locks.work(&key, token(1)));
        assert!(locks.work(&Bytes::from_static(b"other"), token(1)));
    }

    #[test]
    fn lock_delay_check_allows_for_clock_drift() {
        let (key, delay) = (Bytes::from_static(b"k"), Duration::from_secs(10));
        let begin = Instant::from_millis(5_000);
        assert_eq!(delay_is_over(&key, Instant::from_millis(14_800), begin, delay), Ok(()));
        assert!(delay_is_over(&key, Instant::from_millis(14_600), begin, delay).is_err());
    }
}
