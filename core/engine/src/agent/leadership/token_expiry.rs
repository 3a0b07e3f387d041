//! The leader task that deletes expired tokens. An expired token grants no permissions even before it is deleted, and
//! even if there is no leader (see `authorize/`).

use crate::agent::context::Context;
use crate::state::store::{Command, Store, acl};
use crate::time::{Duration, Instant};

/// The minimum interval between two commands.
const PAUSE: Duration = Duration::from_secs(1);

/// The maximum time that the task sleeps. The limit is needed because a token restored from an archive can have an
/// arbitrary expiry time.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);

/// The state of the leader's token expiry task.
#[derive(Debug, Default)]
pub(super) struct TokenExpiry {
    /// When to propose the next deletion of expired tokens. The pair gives that time on the agent's monotonic clock and
    /// on the wall clock.
    due: Option<(Instant, Duration)>,
    not_before: Instant,
    /// Whether this is a secondary datacenter, which deletes only its local tokens.
    is_secondary: bool,
}

impl TokenExpiry {
    /// Schedules the next deletion of expired tokens. Called after each batch.
    ///
    /// Ignores tokens that were replicated from the primary datacenter. Replication deletes those copies once the
    /// primary has deleted the originals.
    pub(super) fn observe(&mut self, cx: &Context, store: &Store) {
        let now = cx.now;
        self.is_secondary = !crate::state::authorize::keeps_tokens(&cx.config);
        let next = if self.is_secondary { store.next_local_expiry() } else { store.next_expiry() };
        // A deletion is final, so a clock that is ahead of the other servers' clocks must not cause one.
        let time_of_day = cx.config.time_of_day(now).map(|time| time.saturating_sub(cx.clock_excess));
        self.due = next.zip(time_of_day).map(|(expires, time)| {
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
