//! The leader task that replicates the primary datacenter's tokens, policies and roles to a secondary datacenter.
//!
//! The leader requests a page of changes, commits it as one command, and requests the next. Once the leader has caught
//! up, the request blocks until something changes. The cursor is part of the store, so a new leader continues where the
//! previous one stopped.
//!
//! Before the first page, the leader [compares](Comparison) any existing records with the primary's. If the datacenter
//! was its own primary, the leader stores its local tokens locally, and waits until the operator gives up the other records.

use std::collections::{BTreeSet, VecDeque};

use crate::api::acl::{Cursor, Page, Replication, Request, Token};
use crate::api::{Call, Error, ReadOptions, Reply, Response};
use crate::config::Config;
use crate::id::Index;
use crate::io::ServerEvent;
use crate::peers::wire;
use crate::protocol::Protocol;
use crate::state::authorize;
use crate::state::store::acl::{Command as Change, Comparison, Losses};
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The maximum time for which a request blocks.
const MAX_BLOCK: Duration = Duration::from_secs(30);

/// How long token replication waits once it has caught up, so that more changes can be fetched together.
const PAUSE: Duration = Duration::from_millis(100);

/// The pause between two steps of replication, which lets other work run.
const STEP: Duration = Duration::from_millis(1);

/// The initial retry delay after a failure.
const PERIOD: Duration = Duration::from_secs(1);

/// The maximum delay before token replication is retried after a failure. It also serves as the timeout for committing
/// one page of replicated changes.
const RETRY: Duration = Duration::from_secs(5);

/// The minimum interval between two log messages about the same cause of failure.
const REPORT_PERIOD: Duration = Duration::from_secs(60);

/// The maximum size of one page of replicated ACL records in the raft log. A well-behaved primary datacenter sends much
/// smaller pages.
const MAX_PAGE_BYTES: usize = 4 << 20;

/// The state of the task.
#[derive(Debug, Default)]
enum State {
    /// Replication is not running. Either there is nothing to replicate, or the leader is still applying entries from
    /// earlier terms.
    #[default]
    Off,
    /// No request is pending. The value is the time at which to send the next one.
    Idle(Instant),
    /// A request is pending.
    Requesting,
    /// The task is waiting for raft to commit a page of replicated ACL changes. Until then, the store's replication
    /// cursor stays at `from`.
    Committing { from: Cursor, deadline: Instant },
    /// The comparison is complete, and is evaluated by the given time.
    Compared(Instant),
    /// The local tokens with these secrets are being stored locally, the last one first. Its command is proposed again
    /// at `retry_at`.
    KeepingTokens { secrets: Vec<String>, retry_at: Instant },
    /// Replication would destroy the datacenter's own records. The comparison is repeated at the given time.
    Unconfirmed(Instant),
}

/// The state of token replication during one term of leadership.
#[derive(Debug, Default)]
pub(super) struct TokenCopies {
    /// The primary datacenter and the replication token.
    source: Option<(String, String)>,
    state: State,
    /// The active protocol version and the index of the last restore. If either changes, a pending request becomes
    /// invalid.
    basis: (Protocol, Index),
    /// The comparison that must finish before the first page is committed.
    comparison: Option<Comparison>,
    /// The command that waits to be proposed, and its due time.
    command: Option<(Instant, Change)>,
    /// The index that the primary datacenter had reached when this replica last caught up with it.
    index: Index,
    /// Whether the replica was up to date after the last reply. If so, the next request is a blocking query.
    has_caught_up: bool,
    succeeded: Option<Instant>,
    failures: Failures,
    events: VecDeque<ServerEvent>,
}

/// The recent failures.
#[derive(Debug, Default)]
struct Failures {
    last: Option<Instant>,
    /// The cause of the failure, if the latest attempt failed.
    cause: Option<String>,
    consecutive: u32,
    /// Whether the latest attempt did not reach the primary's leader.
    was_unreachable: bool,
    /// The replication errors that have already been logged. They are not logged again before `period_ends`.
    logged: BTreeSet<String>,
    period_ends: Instant,
    /// Whether the current replication outage has already been logged. Cleared when replication catches up.
    is_logged: bool,
}

fn source_of(config: &Config) -> Option<(&String, &String)> {
    let acl = &config.acl;
    acl.datacenter.as_ref().filter(|_| !authorize::keeps_tokens(config)).zip(acl.replication_token.as_ref())
}

/// Returns a copy of a local token that replication leaves alone.
fn stored_locally(token: &Token) -> Token {
    let mut token = token.clone();
    if let Some(details) = &mut token.details {
        details.stored_locally = true;
    }
    token
}

/// Returns the reason why replication waits for the operator, with the remedies.
fn explain(losses: Losses, datacenter: &str) -> String {
    let Losses { tokens, policies, roles } = losses;
    format!(
        "{datacenter} was its own primary, and replication would destroy its records (tokens: {tokens}, policies: \
         {policies}, roles: {roles}). To keep them, set primary_datacenter back to {datacenter:?}. To replace them, set \
         acl.replace_own_tokens = true on the servers of {datacenter}, and reload"
    )
}

impl TokenCopies {
    /// Creates the task for a newly elected leader.
    pub(super) fn new(config: &Config) -> Self {
        Self { source: source_of(config).map(|(primary, token)| (primary.clone(), token.clone())), ..Self::default() }
    }

    /// Updates the token replication state to match the current configuration and store. The store must already have
    /// applied all log entries from earlier terms.
    pub(super) fn observe(&mut self, now: Instant, config: &Config, store: &Store) {
        if self.source.as_ref().map(|(primary, token)| (primary, token)) != source_of(config) {
            *self = Self::new(config);
        }
        if self.source.is_none() {
            // Detach the replica if this datacenter has become the primary or access control is disabled.
            let is_secondary = config.acl.is_on() && !authorize::keeps_tokens(config);
            if !is_secondary && store.replica_cursor().is_some() && self.command.is_none() {
                self.command = Some((now + PERIOD, Change::Detach));
            }
            return;
        }
        let basis = (store.protocol(), store.restored_at());
        if std::mem::replace(&mut self.basis, basis) != basis || matches!(self.state, State::Off) {
            self.command = None;
            self.state = State::Idle(now + STEP);
            self.has_caught_up = false;
            self.index = store.replicated_index();
            self.comparison = Comparison::new(store);
        }
        self.protect_own_records(now, config, store);

        let State::Committing { from, deadline } = &self.state else { return };
        match store.replica_cursor().filter(|cursor| *cursor != from) {
            Some(cursor) if *cursor == Cursor::default() => {
                self.fail(
                    now,
                    "the local tokens differ from those in the primary datacenter; starting a full resync".to_owned(),
                );
            }
            Some(cursor) if cursor.scan.is_none() && self.has_caught_up => self.succeed(now, cursor.tokens),
            Some(_) => {
                (self.state, self.has_caught_up) = (State::Idle(now + STEP), false);
                (self.failures.cause, self.failures.consecutive) = (None, 0);
            }
            None if *deadline <= now => {
                let mut reason = "cannot commit the changes in this datacenter: check the servers' disks and that a \
                                  quorum is available"
                    .to_owned();
                // A wrong digest resets the cursor, which is not observable if the cursor was already at the start.
                if self.has_caught_up && store.replica_cursor() == Some(&Cursor::default()) {
                    reason.push_str(". If both are healthy, the tokens still differ from the primary's after a resync");
                }
                self.fail(now, reason);
            }
            None => {}
        }
    }

    /// Acts on a complete comparison, until replication may start.
    fn protect_own_records(&mut self, now: Instant, config: &Config, store: &Store) {
        let Some(comparison) = &self.comparison else { return };
        let is_confirmed = config.acl.replaces_own_tokens;
        match self.state {
            State::Compared(_) if comparison.is_restored_replica(store) => return self.start_replicating(now),
            // Keeping the tokens of a former replica unasked could undo their revocation.
            State::Compared(_) if comparison.shares_history() && !is_confirmed => {
                self.state = State::KeepingTokens { secrets: Vec::new(), retry_at: now };
            }
            State::Unconfirmed(due) if due <= now => {
                self.comparison = Comparison::new(store);
                self.state = State::Idle(now + STEP);
                return;
            }
            State::Unconfirmed(_) if !is_confirmed => return,
            State::Compared(_) | State::Unconfirmed(_) => {
                let secrets = comparison.local_tokens(store, &config.datacenter);
                self.state = State::KeepingTokens { secrets, retry_at: now };
            }
            _ => {}
        }

        let State::KeepingTokens { secrets, retry_at } = &mut self.state else { return };
        while let Some(secret) = secrets.last() {
            if let Some(token) = store.token(secret).filter(|token| !token.is_stored_locally()) {
                if *retry_at <= now {
                    *retry_at = now + RETRY;
                    self.command = Some((now + STEP, Change::Set(stored_locally(token))));
                }
                return;
            }
            secrets.pop();
            *retry_at = now;
            self.command = None;
        }

        let losses = comparison.losses(store);
        if is_confirmed || losses == Losses::default() {
            return self.start_replicating(now);
        }
        self.fail(now, explain(losses, &config.datacenter));
        self.state = State::Unconfirmed(now + REPORT_PERIOD);
    }

    fn start_replicating(&mut self, now: Instant) {
        self.comparison = None;
        self.state = State::Idle(now + STEP);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let due = match self.state {
            State::Idle(due)
            | State::Committing { deadline: due, .. }
            | State::Compared(due)
            | State::KeepingTokens { retry_at: due, .. }
            | State::Unconfirmed(due) => Some(due),
            State::Off | State::Requesting => None,
        };
        Instant::earlier(due, self.command.as_ref().map(|(due, _)| *due))
    }

    pub(super) fn poll_event(&mut self) -> Option<ServerEvent> {
        self.events.pop_front()
    }

    /// Ends the backoff if the primary datacenter was unreachable. Other failures would only repeat.
    pub(super) fn retry(&mut self, now: Instant) {
        if let State::Idle(due) = &mut self.state
            && self.failures.was_unreachable
        {
            *due = (*due).min(now + STEP);
        }
    }

    /// Returns the next request to the primary, if it is due.
    pub(super) fn poll_call(&mut self, now: Instant, store: &Store) -> Option<Call> {
        if !matches!(self.state, State::Idle(due) if due <= now) {
            return None;
        }
        let (datacenter, token) = self.source.clone()?;
        self.state = State::Requesting;
        let index = if self.has_caught_up { self.index } else { Index(0) };
        let read = ReadOptions { index, wait: Some(MAX_BLOCK), ..ReadOptions::default() };
        let cursor = self.comparison.as_ref().map(Comparison::cursor).or_else(|| store.replica_cursor());
        let request = Request::Changes { cursor: Box::new(cursor.cloned().unwrap_or_default()), read };
        Some(Call { datacenter: Some(datacenter), token: Some(token), request: request.into() })
    }

    /// Handles the reply to the pending request.
    pub(super) fn handle_reply(&mut self, now: Instant, store: &Store, reply: Reply) {
        self.failures.was_unreachable = matches!(
            reply,
            Err(Error::NoPathToDatacenter
                | Error::DatacenterUnreachable(_)
                | Error::NoLeader
                | Error::LeaderUnreachable)
        );
        if !matches!(self.state, State::Requesting) {
            return;
        }
        match reply {
            Ok(Response::AclChanges(read)) => self.handle_page(now, store, read.value),
            Ok(_) => self.fail(now, "the primary datacenter sent an unexpected type of response".to_owned()),
            Err(Error::UnknownToken) => {
                self.fail(
                    now,
                    "ACL not found: the token in acl.tokens.replication does not exist in the primary datacenter"
                        .to_owned(),
                );
            }
            Err(Error::PermissionDenied) => {
                self.fail(now, "Permission denied: acl.tokens.replication needs acl = \"write\"".to_owned());
            }
            Err(error) => self.fail(now, error.to_string()),
        }
    }

    fn handle_page(&mut self, now: Instant, store: &Store, page: Box<Page>) {
        if let Some(comparison) = &mut self.comparison {
            self.state = State::Idle(now + STEP);
            if comparison.handle_page(store, &page) {
                self.state = State::Compared(now + STEP);
            }
            return;
        }
        if store.is_confirmed_by(&page) {
            return self.succeed(now, page.to.tokens);
        }
        if wire::size(&*page) > MAX_PAGE_BYTES {
            return self.fail(now, format!("a page of changes exceeds the limit of {MAX_PAGE_BYTES} bytes"));
        }
        self.has_caught_up = page.digest.is_some();
        self.state = State::Committing { from: page.from.clone(), deadline: now + RETRY };
        self.command = Some((now + STEP, Change::Replicate(page)));
    }

    /// Returns the next token replication command that is due. The caller may drop the command if the log has no space.
    /// This task then fetches the same data again.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.command.take_if(|(due, _)| *due <= now).map(|(_, change)| Command::Acl(change))
    }

    fn primary(&self) -> Option<String> {
        self.source.as_ref().map(|(primary, _)| primary.clone())
    }

    fn succeed(&mut self, now: Instant, index: Index) {
        (self.index, self.succeeded, self.has_caught_up) = (index, Some(now), true);
        self.state = State::Idle(now + PAUSE);
        (self.failures.cause, self.failures.consecutive) = (None, 0);
        if std::mem::take(&mut self.failures.is_logged) {
            self.events.push_back(ServerEvent::ReplicationResumed { primary: self.primary().unwrap_or_default() });
        }
    }

    fn fail(&mut self, now: Instant, reason: String) {
        let (primary, failures) = (self.primary().unwrap_or_default(), &mut self.failures);
        if failures.period_ends <= now {
            (failures.logged, failures.period_ends) = (BTreeSet::new(), now + REPORT_PERIOD);
        }
        let is_repeated = !failures.logged.insert(reason.clone());
        failures.is_logged |= !is_repeated;
        failures.consecutive = failures.consecutive.saturating_add(1);
        (failures.last, failures.cause) = (Some(now), Some(reason.clone()));
        // A primary that the requests do not reach needs no protection from them.
        let delay = if failures.was_unreachable { PERIOD } else { (PERIOD * failures.consecutive).min(RETRY) };
        self.state = State::Idle(now + delay);
        // The next request does not block, so that a recovery is detected immediately.
        self.has_caught_up = false;
        self.events.push_back(ServerEvent::ReplicationFailed { primary, reason, is_repeated });
    }

    pub(super) fn status(&self, now: Instant) -> Replication {
        let ago = |at: Instant| now.since(at);
        Replication {
            source: self.primary(),
            index: self.index,
            succeeded: self.succeeded.map(ago),
            failed: self.failures.last.map(ago),
            error: self.failures.cause.clone(),
        }
    }
}
