//! The attempts to forward a call, and their timeouts. This module also adapts replies to the size limit and to the
//! caller's protocol version.

use std::net::SocketAddr;

use crate::api::caveat::Caveat;
use crate::api::history::Answer;
use crate::api::storage::default_quota;
use crate::api::{Error, Reply, Response};
use crate::error::{Busy, CommitFailure};
use crate::id::{PeerId, Term};
use crate::peers::{layout, reply_size};
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

/// The time within which a server must answer a call or a probe.
pub(crate) const RESEND_AFTER: Duration = Duration::from_millis(500);

/// The same timeout for calls to another datacenter. It allows for a network latency of half a second.
pub(crate) const RESEND_REMOTE_AFTER: Duration = Duration::from_secs(2);

/// The maximum time to wait before resending a call to a server before protocol 11. This limits how late a blocking
/// query can wake up after a partition heals.
pub(crate) const LONGEST_RESEND: Duration = Duration::from_secs(4);

/// The longest tolerated silence of a link that is busy with large messages.
pub(crate) const CONGESTION: Duration = Duration::from_secs(3);

/// An attempt to forward a call to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) to: PeerId,
    /// The term in which the target server is believed to be the leader. `None` if the call does not need the leader.
    pub(crate) term: Option<Term>,
    /// The time at which the call fails.
    pub(crate) give_up: Instant,
    /// The time at which the call was first sent.
    pub(crate) began: Instant,
    /// The time at which the call was last sent.
    pub(crate) sent: Instant,
    /// The time after which the call is resent, if the server does not report lost calls.
    pub(crate) resend: Duration,
    /// Whether this attempt only asks for the server's [run ID](crate::rpc::Forward::run), which changes when the
    /// server restarts. Such an attempt sends the call without a run ID. The server then replies with its run ID and
    /// does not execute the call.
    pub(crate) is_inquiry: bool,
    /// The server's run ID as sent in the message, or 0 if the message has none.
    pub(crate) run: u64,
    /// The message's destination address, or `None` if the message was sent to several addresses.
    pub(crate) address: Option<SocketAddr>,
}

/// Adapts a reply to the caller's protocol version, which is given in `reads`. Replaces an oversized reply with an
/// error. Also returns the estimated size.
pub(crate) fn fit(reply: Reply, reads: Protocol) -> (Reply, usize) {
    let reply = downgrade(reply, reads);
    reply_size::check(&reply).map_or_else(|error| (Err(error), 0), |size| (reply, size))
}

/// Substitutes an older kind of reply if the caller cannot decode this one.
fn downgrade(mut reply: Reply, reads: Protocol) -> Reply {
    if reads < Protocol::V13 {
        // An older agent cannot pass the extensions on.
        let _ = Caveat::resolve(&mut reply);
        if let Err(Error::CannotCommit { cause, .. }) = &mut reply
            && let CommitFailure::RestoreOverMemory { memory_limit } = *cause
        {
            *cause = CommitFailure::RestoreOverQuota { quota: default_quota(memory_limit) };
        }
    }
    if reads < Protocol::V12
        && let Ok(Response::Activity(activity)) = &mut reply
    {
        activity.events.retain(|event| layout::needed(&event.kind) <= reads);
    }
    if reads < Protocol::V11
        && let Some(response) = Answer::write_response(&reply)
    {
        return Ok(response);
    }
    match &reply {
        Err(Error::Lacks { .. }) if reads < Protocol::V9 => return Err(Error::PermissionDenied),
        Err(error @ Error::CannotCommit { cause, is_in_log }) if reads < Protocol::V10 && !error.is_over_quota() => {
            return Err(match cause {
                _ if *is_in_log => Error::LeadershipLost,
                CommitFailure::NoSpace(_) => Error::DiskFull,
                _ => Error::NoLeader,
            });
        }
        // Substitute an error that older agents know. They retry after it too, and map it to the same HTTP status.
        Err(Error::Busy { what: what @ (Busy::ServerRate | Busy::LeaderRate), limit }) if reads < Protocol::V10 => {
            let what = if *what == Busy::LeaderRate { Busy::UncommittedBytes } else { Busy::OpenCalls };
            return Err(Error::Busy { what, limit: *limit });
        }
        // Every version can decode this error, which is plain text.
        Err(error) if layout::needed(error) > reads => return Err(Error::BadQuery(error.to_string())),
        Ok(_) | Err(_) => {}
    }
    reply
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{Read, ReadMeta, activity, kv};
    use crate::id::Index;
    use crate::peers::wire;

    #[test]
    fn oversized_reply_becomes_an_error() {
        let entry = Arc::new(kv::Entry {
            key: "big".into(),
            value: vec![7; 512 << 10].into(),
            flags: 0,
            create_index: Index(u64::MAX),
            modify_index: Index(u64::MAX),
            lock_index: u64::MAX,
            session: Some(crate::id::SessionId(uuid::Uuid::max())),
        });
        let answer = |entries| {
            Ok(Response::KvEntries(Read { meta: ReadMeta::default(), value: vec![Arc::clone(&entry); entries] }))
        };
        assert!(
            matches!(fit(answer(128), Protocol::default()).0, Err(Error::AnswerTooLarge { size }) if size > 64 << 20)
        );
        let fits = fit(answer(127), Protocol::default()).0.expect("it fits");
        assert!(wire::encode(&fits).len() < wire::MAX_BODY_BYTES);
    }

    #[test]
    fn report_of_discarded_history_becomes_a_plain_success_for_older_agents() {
        let reply = Ok(Answer::Discarded { outcome: None }.into_response(crate::api::ReadMeta::default()));
        assert_eq!(downgrade(reply.clone(), Protocol::V11), reply);
        assert_eq!(downgrade(reply, Protocol::V10), Ok(crate::api::Response::Done(true)));
    }

    #[test]
    fn older_caller_gets_the_activity_without_restores() {
        let event = |kind| activity::Event {
            time: crate::time::Duration::ZERO,
            kind,
            node: "n1".to_owned(),
            service: String::new(),
            key: kv::Key::new(),
            name: String::new(),
            detail: String::new(),
        };
        let reply = |kinds: &[activity::Kind]| {
            let events = kinds.iter().copied().map(event).collect();
            Ok(Response::Activity(Box::new(activity::Activity { events, ..activity::Activity::default() })))
        };
        let kinds = [activity::Kind::JobEnded, activity::Kind::SnapshotRestored];
        assert_eq!(downgrade(reply(&kinds), Protocol::V11), reply(&kinds[..1]));
        assert_eq!(downgrade(reply(&kinds), Protocol::V12), reply(&kinds));
    }
}
