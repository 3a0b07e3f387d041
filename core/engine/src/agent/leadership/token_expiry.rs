//! Removes tokens that have expired. They allow nothing from that moment on, whether or not there is a leader: see `authorize/`.

use crate::config::Config;
use crate::state::store::{Command, Store, acl};
use crate::time::{Duration, Instant};

/// Shortest time between two commands.
const PAUSE: Duration = Duration::from_secs(1);

/// Longest time for which the task sleeps. A token from an archive may expire at any time.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);

/// The leader's task.
#[derive(Debug, Default)]
pub(super) struct TokenExpiry {
    /// The time of the next command, on the agent's clock and as a time of day.
    due: Option<(Instant, Duration)>,
    not_before: Instant,
    /// Whether this is a secondary datacenter, which deletes only its own tokens.
    is_secondary: bool,
}

impl TokenExpiry {
    /// Looks at the store after a batch. Copies of another datacenter's tokens go when the originals do.
    pub(super) fn observe(&mut self, now: Instant, config: &Config, store: &Store) {
        self.is_secondary = !crate::state::authorize::keeps_tokens(config);
        let next = if self.is_secondary { store.next_local_expiry() } else { store.next_expiry() };
        self.due = next.zip(config.time_of_day(now)).map(|(expires, time)| {
            let wait = expires.saturating_sub(time).min(LONGEST_SLEEP).max(self.not_before.since(now));
            (now + wait, time + wait)
        });
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due.map(|(due, _)| due)
    }

    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        let (_, until) = self.due.take_if(|(due, _)| *due <= now)?;
        self.not_before = now + PAUSE;
        Some(Command::Acl(if self.is_secondary {
            let stamp = acl::Stamp { time: until, ..acl::Stamp::default() };
            acl::Command::Auth { command: Box::new(acl::AuthCommand::ExpireLocalTokens), stamp }
        } else {
            acl::Command::Expire { until }
        }))
    }
}
