//! The leader task that creates the built-in tokens: the anonymous token and the configured initial management token.
//!
//! A leader checks for these tokens once it has applied all entries of earlier terms. The leader checks again after a
//! snapshot restore, which may have removed the tokens. An existing token is never modified. If a token is deleted
//! after a check, it is not recreated until the next check.

use uuid::Uuid;

use crate::api::acl::{ANONYMOUS, ANONYMOUS_ACCESSOR, Kind, Token, TokenDetails};
use crate::config::Config;
use crate::id::Index;
use crate::io::ServerEvent;
use crate::state::store::acl::Command as Change;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The retry interval for proposing a missing token. A proposal can fail because the log has no space.
const RETRY: Duration = Duration::from_secs(1);

/// The task that creates missing built-in tokens.
#[derive(Debug)]
pub(super) struct BootstrapTokens {
    /// The tokens that should exist. Empty if access control is disabled or another datacenter stores the tokens.
    wanted: Vec<Token>,
    /// The value of `Store::restored_at` when the built-in tokens were last checked, or `None` before the first check.
    /// A snapshot restore changes that value and triggers another check.
    checked_at_restore: Option<Index>,
    missing: Vec<Token>,
    /// The number of `missing` tokens that have been proposed in the current attempt.
    provided: usize,
    due: Option<Instant>,
    /// The wall-clock time of the election.
    elected: Duration,
    /// Whether the initial management token is being recreated in a cluster that already had tokens. If so, the
    /// operator is warned once the token is stored.
    is_recreating: bool,
}

impl BootstrapTokens {
    /// Creates the task for a newly elected leader.
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        let acl = &config.acl;
        let mut wanted = Vec::new();
        if acl.datacenter.as_ref() == Some(&config.datacenter) {
            wanted.push(token(ANONYMOUS, "Anonymous Token", Kind::Client));
            let master = acl.master_token.as_ref().filter(|id| !id.is_empty());
            wanted.extend(master.map(|id| token(id, "Master Token", Kind::Management)));
        }
        if acl.refuses_openly {
            // Use the same order as Consul 1.10, because clients can see the order in the tokens' indexes.
            wanted.reverse();
        }
        Self {
            elected: config.time_of_day(now).unwrap_or_default(),
            wanted,
            checked_at_restore: None,
            missing: Vec::new(),
            provided: 0,
            due: None,
            is_recreating: false,
        }
    }

    /// Checks the store after a batch. `caught_up` indicates that all entries of earlier terms are applied and the
    /// protocol version is settled.
    pub(super) fn observe(&mut self, now: Instant, caught_up: bool, store: &Store) {
        if !caught_up || self.wanted.is_empty() {
            return;
        }
        if self.checked_at_restore != Some(store.restored_at()) {
            self.checked_at_restore = Some(store.restored_at());
            self.missing.clone_from(&self.wanted);
            for token in &mut self.missing {
                // Do not derive the accessor from the secret, because a human-chosen secret could be guessed from its
                // hash.
                let generate_accessor =
                    || Uuid::new_v5(&ANONYMOUS_ACCESSOR, format!("{} {:?}", store.index(), self.elected).as_bytes());
                let accessor = if token.id == ANONYMOUS { ANONYMOUS_ACCESSOR } else { generate_accessor() };
                token.details =
                    Some(Box::new(TokenDetails { accessor, created: self.elected, ..TokenDetails::default() }));
            }
            (self.provided, self.due) = (0, Some(now));
            let is_missing = |token: &Token| token.kind == Kind::Management && store.token(&token.id).is_none();
            self.is_recreating = store.reset_index() > Index(0) && self.wanted.iter().any(is_missing);
        }
        self.missing.retain(|token| store.token(&token.id).is_none());
        if self.missing.is_empty() {
            self.due = None;
        }
    }

    /// Returns `InitialTokenCreated` after the initial management token has been recreated and stored. The event is
    /// returned only once.
    pub(super) fn poll_event(&mut self) -> Option<ServerEvent> {
        (self.missing.is_empty() && std::mem::take(&mut self.is_recreating)).then_some(ServerEvent::InitialTokenCreated)
    }

    /// Returns whether all built-in tokens are known to exist.
    pub(super) const fn all_exist(&self) -> bool {
        self.wanted.is_empty() || self.checked_at_restore.is_some() && self.missing.is_empty()
    }

    /// Returns when [`poll_command`](Self::poll_command) should be called next.
    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the command that creates the next missing token, if one is due.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.due.filter(|due| *due <= now)?;
        let Some(token) = self.missing.get(self.provided) else {
            (self.provided, self.due) = (0, Some(now + RETRY));
            return None;
        };
        self.provided += 1;
        Some(Command::Acl(Change::Provide(token.clone())))
    }
}

fn token(id: &str, name: &str, kind: Kind) -> Token {
    Token { id: id.to_owned(), name: name.to_owned(), kind, ..Token::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Acl;

    fn config(keeper: Option<&str>, master: Option<&str>) -> Config {
        let acl =
            Acl { datacenter: keeper.map(str::to_owned), master_token: master.map(str::to_owned), ..Acl::default() };
        let address = "10.0.0.1:8300".parse().unwrap();
        Config { acl, ..Config::new(crate::id::PeerId::default(), "a", address) }
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn take(task: &mut BootstrapTokens, now: Instant) -> Vec<Command> {
        std::iter::from_fn(|| task.poll_command(now)).collect()
    }

    #[test]
    fn missing_tokens_are_proposed_until_they_exist() {
        let (mut store, mut task) = (Store::default(), BootstrapTokens::new(&config(Some("dc1"), Some("root")), at(0)));
        task.observe(at(1), false, &store);
        assert_eq!(task.poll_timeout(), None, "predecessors may have provided it");
        task.observe(at(2), true, &store);
        assert_eq!(task.poll_timeout(), Some(at(2)));
        let [anonymous, master] = <[Command; 2]>::try_from(take(&mut task, at(2))).unwrap();
        for (command, expected) in [
            (&anonymous, token(ANONYMOUS, "Anonymous Token", Kind::Client)),
            (&master, token("root", "Master Token", Kind::Management)),
        ] {
            let Command::Acl(Change::Provide(provided)) = command else { panic!("{command:?}") };
            assert_eq!(Token { details: None, ..provided.clone() }, expected);
        }
        store.apply(store.index().next(), anonymous);
        task.observe(at(2), true, &store);
        assert_eq!((task.poll_timeout(), take(&mut task, at(2))), (Some(at(3)), vec![]));
        assert_eq!(take(&mut task, at(3)), std::slice::from_ref(&master));
        store.apply(store.index().next(), master);
        task.observe(at(3), true, &store);
        assert_eq!(task.poll_timeout(), None);
        store.apply(store.index().next(), Command::Acl(Change::Destroy { id: "root".to_owned() }));
        task.observe(at(4), true, &store);
        assert_eq!(task.poll_timeout(), None, "it was destroyed with intent");
    }

    #[test]
    fn existing_tokens_are_not_modified() {
        let (mut store, mut task) = (Store::default(), BootstrapTokens::new(&config(Some("dc1"), Some("root")), at(0)));
        for id in [ANONYMOUS, "root"] {
            store.apply(store.index().next(), Command::Acl(Change::Set(token(id, "own", Kind::Client))));
        }
        task.observe(at(1), true, &store);
        assert_eq!((task.poll_timeout(), take(&mut task, at(1))), (None, vec![]));
    }

    #[test]
    fn tokens_are_recreated_after_a_restore() {
        use crate::api::snapshot::Step;
        use crate::state::store::image::Encoder;

        let (mut store, mut task) = (Store::default(), BootstrapTokens::new(&config(Some("dc1"), None), at(0)));
        store.apply(store.index().next(), Command::Acl(Change::Set(token(ANONYMOUS, "own", Kind::Client))));
        task.observe(at(1), true, &store);
        let id = Uuid::from_u128(1);
        let pieces: Vec<_> = Encoder::new(bytes::Bytes::new(), Store::default(), 1000).collect();
        let finish = Step::Finish { pieces: u32::try_from(pieces.len()).unwrap() };
        let steps = (0..).zip(pieces).map(|(number, bytes)| Step::Piece { number, bytes });
        for step in steps.chain([finish]) {
            store.apply(store.index().next(), Command::Restore { id, step }).response.unwrap();
        }
        task.observe(at(2), true, &store);
        assert_eq!(take(&mut task, at(2)).len(), 1);
    }

    #[test]
    fn only_the_acl_datacenter_creates_tokens() {
        for (keeper, wanted) in [(None, 0), (Some("dc2"), 0), (Some("dc1"), 1)] {
            assert_eq!(BootstrapTokens::new(&config(keeper, Some("")), at(0)).wanted.len(), wanted, "{keeper:?}");
        }
    }
}
