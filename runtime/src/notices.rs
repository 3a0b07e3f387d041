//! Converts the agent's notices into log lines for operators.

use std::collections::BTreeMap;

use lictor_core::acl::{BadRules, Policy};
use lictor_core::id::Index;
use lictor_core::io::{FilesEvent, Notice, PoolEvent, ServerEvent, SnapshotEvent};
use lictor_core::raft::{Event, StepDown};
use lictor_core::recovery::PEERS;
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};
use lictor_core::view::View;

/// The minimum interval between log lines about dropped messages, so that a remote sender cannot flood the log.
const DROPPED_EVERY: Duration = Duration::from_secs(10);

/// The logger of notices, with the state needed to avoid repeated lines.
#[derive(Debug, Default)]
pub(crate) struct NoticeLog {
    next_dropped: Instant,
    suppressed: u64,
    /// The index of the last token change that `log_tokens` has examined.
    tokens_changed: Index,
    /// The tokens that have already been checked for ignored rules, each with its modify index at the time. This
    /// prevents repeated warnings about an unchanged token.
    named_tokens: BTreeMap<String, Index>,
    /// The index of the last snapshot restore that the logger has seen. It prevents logging a restore twice, or logging
    /// a restore from before startup.
    restored_at: Index,
}

impl NoticeLog {
    /// Creates the logger for an agent that starts with this store.
    pub(crate) fn new(store: &Store) -> Self {
        Self { restored_at: store.restored_at(), ..Self::default() }
    }

    /// Logs one notice.
    pub(crate) fn log(&mut self, now: Instant, notice: &Notice) {
        match notice {
            Notice::Raft(event) => log_raft(event),
            Notice::Snapshot(event) => log_snapshot(event),
            Notice::Local(event) if event.is_warning() => tracing::warn!("{event}"),
            Notice::Local(event) => tracing::info!("{event}"),
            Notice::Exec(event) if event.is_warning() => tracing::warn!("agent: {event}"),
            Notice::Exec(event) => tracing::info!("agent: {event}"),
            Notice::Pool(event) => log_pool(event, ""),
            Notice::Wan(event) => log_pool(event, " (WAN)"),
            Notice::Left => tracing::info!("agent: left the gossip pool; shutting down"),
            Notice::Servers(
                event @ (ServerEvent::Bootstrapped { .. }
                | ServerEvent::WaitingForOthers { .. }
                | ServerEvent::ReplicationResumed { .. }
                | ServerEvent::CommitsAgain
                | ServerEvent::InForce { .. }),
            ) => {
                tracing::info!("{event}");
            }
            Notice::Servers(event @ ServerEvent::NewLeader { .. }) => tracing::info!("consul: {event}"),
            Notice::Servers(event @ (ServerEvent::Promoted { .. } | ServerEvent::RemovedDead { .. })) => {
                tracing::info!("autopilot: {event}");
            }
            Notice::UserEvent { name, id } => tracing::debug!("agent: new event: {name} ({id})"),
            Notice::Servers(event @ ServerEvent::ReplicationFailed { is_repeated: true, .. }) => {
                tracing::debug!("{event}");
            }
            Notice::Servers(event @ ServerEvent::CannotCommit { .. }) => tracing::error!("{event}"),
            Notice::Servers(event) => tracing::warn!("{event}"),
            Notice::PeersRecovered => {
                tracing::warn!(
                    "recovery is complete: the servers listed in {PEERS} now form the raft configuration. This server \
                     is deleting that file"
                );
            }
            Notice::Dropped { from, reason } => {
                if let Some(suppressed) = self.suppressed_if_due(now) {
                    let from = from.map_or_else(|| "an unknown sender".to_owned(), |from| from.to_string());
                    tracing::warn!(
                        "dropped a message from {from}: {reason} ({suppressed} similar log lines suppressed)"
                    );
                }
            }
            Notice::UselessToken { name, index, reason } => tracing::warn!(
                "acl: the token {name:?} (ModifyIndex {index}) grants no permissions because its rules cannot be \
                 parsed: {reason}. Update the token's rules, or delete the token"
            ),
            Notice::KeyFetchFailed { url, reason } => tracing::warn!(
                "acl: cannot fetch the public keys of an auth method from {url:?}: {reason}. Logins are verified with \
                 the keys that were fetched earlier, if there are any"
            ),
            Notice::Denied { token, rule } => tracing::warn!("acl: denied a request: {token} lacks {rule}"),
            Notice::NoManagementToken { reset_index: Index(0) } => tracing::warn!(
                "acl: the default policy is deny, and no management token exists yet. Run `lictor acl bootstrap` to \
                 create one. Anyone can run this command, and the first caller receives the token"
            ),
            Notice::NoManagementToken { reset_index } => tracing::warn!(
                "acl: the default policy is deny, and no management token remains. To create one, write the number \
                 {reset_index} to the file acl-bootstrap-reset in the leader's data directory, and then run `lictor \
                 acl bootstrap`"
            ),
            Notice::Files(event @ FilesEvent::Complete { .. }) => tracing::warn!("{event}"),
            Notice::Files(event) => tracing::error!("{event}"),
            Notice::DiskFull => tracing::error!(
                "no space left on the disk that holds the raft log: writes are rejected until space is freed. Reads \
                 are still served"
            ),
            Notice::DiskHasRoom { after } => {
                tracing::info!("disk space for the raft log is available again after {after:.1?}: accepting writes");
            }
        }
    }

    /// Logs a snapshot restore, if one has happened since the last call. In the primary datacenter, also warns if this
    /// agent's tokens are missing from the snapshot.
    pub(crate) fn log_restoration(&mut self, view: &View) {
        let (store, config) = (view.store(), view.config());
        let index = store.restored_at();
        if std::mem::replace(&mut self.restored_at, index) == index {
            return;
        }
        if store.began_with_snapshot() {
            return tracing::info!("snapshot: loaded the cluster's initial state at index {index}");
        }
        if config.acl.datacenter.as_ref() != Some(&config.datacenter) {
            return tracing::info!("snapshot: replaced the cluster's state with a restored snapshot at index {index}");
        }
        if config.enrolled_key.is_some() {
            tracing::warn!(
                "snapshot: replaced the cluster's state, including the ACL tokens, with a restored snapshot at index \
                 {index}. Enrolled machines keep their tokens, and all join tokens are deleted"
            );
        } else {
            tracing::warn!(
                "snapshot: replaced the cluster's state, including all ACL tokens, with a restored snapshot at index \
                 {index}. If an agent's token is not in the snapshot, the agent is denied access until you give it a \
                 new token with `lictor acl set-agent-token`"
            );
        }
        for (which, secret) in [("agent", &config.acl.agent_token), ("default", &config.acl.token)] {
            if secret.as_ref().is_some_and(|secret| store.token(secret).is_none()) {
                tracing::warn!(
                    "snapshot: this server's {which} token is not in the restored snapshot, so the token is no longer \
                     valid. Set a new one with `lictor acl set-agent-token`"
                );
            }
        }
    }

    /// Warns about each ACL token whose rules are partly ignored. The warning is repeated only if the token changes.
    pub(crate) fn log_tokens(&mut self, view: &View) {
        let (changed, misunderstood) = view.misunderstood_tokens();
        if std::mem::replace(&mut self.tokens_changed, changed) == changed {
            return;
        }
        let mut named = BTreeMap::new();
        for token in misunderstood {
            let index = token.modify_index;
            if self.named_tokens.get(&token.id) != Some(&index)
                && let Err(BadRules(reason)) = Policy::check_words_as(&token.rules, token.syntax)
            {
                tracing::warn!(
                    "acl: some rules of the token {:?} (ModifyIndex {index}) are ignored: {reason}. Update the \
                     token's rules",
                    token.name
                );
            }
            named.insert(token.id.clone(), index);
        }
        self.named_tokens = named;
    }

    /// Applies the rate limit to a log line about dropped messages. Returns `None` if the line must be suppressed.
    /// Otherwise returns the number of lines that were suppressed since the last logged line.
    fn suppressed_if_due(&mut self, now: Instant) -> Option<u64> {
        if now < self.next_dropped {
            self.suppressed += 1;
            return None;
        }
        self.next_dropped = now + DROPPED_EVERY;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Logs elections and leader changes.
fn log_raft(event: &Event) {
    match event {
        Event::BecameLeader { term } => tracing::info!("this server was elected leader for term {term}"),
        Event::SteppedDown { term, reason } => {
            let why = match reason {
                StepDown::HigherTerm => "another server has a higher term",
                StepDown::LostQuorum => "it could not reach a quorum of servers",
                StepDown::Removed => "it is no longer a voter",
                StepDown::Suspended => "it has lost files of its data directory",
                StepDown::LogRefused => {
                    "the followers have no disk space for new log entries, so nothing can be committed. Stepping down \
                     lets a follower become leader and serve reads"
                }
            };
            let line = format!("this server stepped down as leader of term {term}: {why}");
            // Only a lost quorum is an error. In the other cases, the remaining servers already have a leader or will
            // elect one.
            if *reason == StepDown::LostQuorum { tracing::error!("{line}") } else { tracing::warn!("{line}") }
        }
        Event::LeaderChanged { leader: Some(leader), term } => {
            tracing::info!("the leader of term {term} is server {leader}");
        }
        Event::LeaderChanged { leader: None, term } => {
            tracing::info!("there is no known leader in term {term}");
        }
        Event::Campaigning { term } => {
            tracing::info!("no contact with a leader: this server is starting an election for term {term}");
        }
    }
}

/// Logs a gossip pool event. `suffix` identifies the pool, and is empty for the LAN pool.
fn log_pool(event: &PoolEvent, suffix: &str) {
    let line = pool_line(event) + suffix;
    match event {
        PoolEvent::NameLost { .. } | PoolEvent::IdLost { .. } | PoolEvent::GaveUp { .. } => tracing::error!("{line}"),
        PoolEvent::Conflict { .. }
        | PoolEvent::IdConflict { .. }
        | PoolEvent::Refuted
        | PoolEvent::SameDatacenter { .. }
        | PoolEvent::NameTaken { .. }
        | PoolEvent::NameUndecided { .. }
        | PoolEvent::ForeignAgent { .. }
        | PoolEvent::RefusedAgent { .. }
        | PoolEvent::KeyUnused { .. }
        | PoolEvent::RetryFailed { .. }
        | PoolEvent::DiscoveryFailed { .. }
        | PoolEvent::RejoinFailed { .. }
        | PoolEvent::Unreadable { .. } => tracing::warn!("{line}"),
        PoolEvent::Joined { .. }
        | PoolEvent::Updated { .. }
        | PoolEvent::Failed { .. }
        | PoolEvent::Left { .. }
        | PoolEvent::Reaped { .. }
        | PoolEvent::RetrySucceeded { .. }
        | PoolEvent::Rejoined { .. } => tracing::info!("{line}"),
    }
}

/// Returns the log line for a gossip pool event. Lines about members and joins use Consul's wording, because operators
/// and tools search for that text. All other lines use the event's own text.
fn pool_line(event: &PoolEvent) -> String {
    match event {
        PoolEvent::Joined { name, address } => format!("serf: EventMemberJoin: {name} {}", address.ip()),
        PoolEvent::Updated { name, .. } => format!("serf: EventMemberUpdate: {name}"),
        PoolEvent::Failed { name, address } => format!("serf: EventMemberFailed: {name} {}", address.ip()),
        PoolEvent::Left { name, address } => format!("serf: EventMemberLeave: {name} {}", address.ip()),
        PoolEvent::Reaped { name } => format!("serf: EventMemberReap: {name}"),
        PoolEvent::RetrySucceeded { contacted } => {
            format!("agent: Join completed. Synced with {contacted} initial agents")
        }
        PoolEvent::RetryFailed { reason, again_in, .. } => {
            format!("agent: Join failed: {reason}, retrying in {again_in:.1?}")
        }
        PoolEvent::GaveUp { .. }
        | PoolEvent::DiscoveryFailed { .. }
        | PoolEvent::NameLost { .. }
        | PoolEvent::IdLost { .. }
        | PoolEvent::KeyUnused { .. } => format!("agent: {event}"),
        PoolEvent::Rejoined { .. }
        | PoolEvent::RejoinFailed { .. }
        | PoolEvent::Unreadable { .. }
        | PoolEvent::SameDatacenter { .. }
        | PoolEvent::NameTaken { .. }
        | PoolEvent::NameUndecided { .. } => format!("serf: {event}"),
        PoolEvent::Conflict { .. }
        | PoolEvent::IdConflict { .. }
        | PoolEvent::Refuted
        | PoolEvent::ForeignAgent { .. }
        | PoolEvent::RefusedAgent { .. } => format!("memberlist: {event}"),
    }
}

/// Logs snapshot events, which help to explain disk and network load.
fn log_snapshot(event: &SnapshotEvent) {
    match event {
        SnapshotEvent::Taken { position, bytes } => {
            let (index, size) = (position.index, mebibytes(*bytes));
            tracing::info!("saved a snapshot up to index {index} ({size})");
        }
        SnapshotEvent::Sending { to, position } => tracing::info!(
            "server {to} is too far behind to catch up from the in-memory log: sending it a snapshot up to index {}",
            position.index
        ),
        SnapshotEvent::Installed { from, position, bytes } => {
            let (index, size) = (position.index, mebibytes(*bytes));
            tracing::info!("installed a snapshot up to index {index} from server {from} ({size})");
        }
        SnapshotEvent::Refused { from, reason } => tracing::error!(
            "rejected a snapshot from server {from}: {reason}. If the servers run different versions of Lictor, \
             upgrade them to the same version"
        ),
        SnapshotEvent::NoRoom => tracing::error!(
            "no space left on the disk for a snapshot: the server will retry, and the raft log keeps growing until a \
             snapshot succeeds"
        ),
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_events_use_consuls_log_lines() {
        let (name, address) = ("web-1".to_owned(), "10.1.0.7:8301".parse().unwrap());
        let joined = PoolEvent::Joined { name: name.clone(), address };
        assert_eq!(pool_line(&joined), "serf: EventMemberJoin: web-1 10.1.0.7");
        let failed = PoolEvent::Failed { name, address };
        assert_eq!(pool_line(&failed), "serf: EventMemberFailed: web-1 10.1.0.7");
        let gave_up = PoolEvent::GaveUp { attempts: 3, reason: "nobody answers".to_owned() };
        assert_eq!(pool_line(&gave_up), format!("agent: {gave_up}"));
    }

    #[test]
    fn dropped_messages_are_rate_limited() {
        let mut log = NoticeLog::default();
        let start = Instant::from_millis(5);
        assert_eq!(log.suppressed_if_due(start), Some(0));
        assert_eq!(log.suppressed_if_due(start + Duration::from_secs(1)), None);
        assert_eq!(log.suppressed_if_due(start + Duration::from_secs(9)), None);
        assert_eq!(log.suppressed_if_due(start + DROPPED_EVERY), Some(2));
        assert_eq!(log.suppressed_if_due(start + DROPPED_EVERY), None);
    }
}
