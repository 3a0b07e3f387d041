//! The resend policy, which applies when a server does not answer a forwarded call. This module also adapts replies to
//! the size limit and to the caller's protocol version.
//!
//! A client agent chooses among the servers of its datacenter, and a server chooses among the servers of a remote
//! datacenter. Both use [`Silence::remedy`].

use std::net::SocketAddr;

use crate::api::history::Answer;
use crate::api::{Error, Reply};
use crate::error::{Busy, CommitFailure};
use crate::id::{PeerId, Term};
use crate::peers::{layout, reply_size};
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

/// The initial timeout of a forwarded call. The timeout doubles with each resend.
pub(crate) const RESEND_AFTER: Duration = Duration::from_millis(500);

/// The initial resend timeout for calls to another datacenter. It allows for a network latency of half a second.
pub(crate) const RESEND_REMOTE_AFTER: Duration = Duration::from_secs(2);

/// The maximum time to wait before resending a call. This limits how late a blocking query can wake up after a
/// partition heals.
pub(crate) const LONGEST_RESEND: Duration = Duration::from_secs(4);

/// An attempt to forward a call to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) to: PeerId,
    /// The term in which the target server is believed to be the leader. `None` if the call does not need the leader.
    pub(crate) term: Option<Term>,
    /// The time at which the call fails.
    pub(crate) give_up: Instant,
    /// The current timeout.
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

/// The facts that determine how to react when a forwarded call times out.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Silence {
    /// Whether only the leader can handle the call.
    pub(crate) is_for_leader: bool,
    /// Whether any other message arrived from the server while the call was waiting for its reply.
    pub(crate) was_heard: bool,
    /// Whether this is the attempt's first timeout. If so, the server has not been probed yet.
    pub(crate) is_first: bool,
    /// Whether a slow reply is expected even from a healthy server. This is the case for a blocking query, or if the
    /// server must wait for other agents.
    pub(crate) is_slow: bool,
    /// Whether the call is safe to send again.
    pub(crate) may_repeat: bool,
    /// Whether the call targets a remote datacenter that has gone silent. A datacenter is silent if none of its servers
    /// has sent a message within `limits.leader_wait`.
    pub(crate) is_datacenter_silent: bool,
}

/// The reaction to a [`Silence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Doubles the timeout, and resends the call if that is safe.
    Wait,
    /// Keeps waiting for the call's reply, and sends a probe to check that the server is alive.
    Probe,
    /// Keeps waiting for the current server's reply, because the call may have taken effect there. Later calls go to
    /// other servers.
    Deprioritize,
    /// Sends this call and later ones to the next server.
    Switch,
    /// Asks the servers which one is the leader.
    SuspectLeader,
    /// Fails the call because the datacenter is unreachable.
    Fail,
}

impl Silence {
    /// Returns the action to take after the timeout.
    pub(crate) const fn remedy(self) -> Remedy {
        match self {
            Self { was_heard: true, is_for_leader: true, .. } | Self { was_heard: true, is_slow: false, .. } => {
                Remedy::Wait
            }
            Self { is_for_leader: true, .. } => Remedy::SuspectLeader,
            Self { is_datacenter_silent: true, may_repeat: true, .. } => Remedy::Fail,
            Self { is_slow: true, .. } if self.was_heard || self.is_first => Remedy::Probe,
            Self { may_repeat: true, .. } => Remedy::Switch,
            Self { may_repeat: false, .. } => Remedy::Deprioritize,
        }
    }
}

/// Adapts a reply to the caller's protocol version, which is given in `reads`. Replaces an oversized reply with an
/// error. If an error is too new for the caller to decode, substitutes an older kind of error.
pub(crate) fn fit(reply: Reply, reads: Protocol) -> Reply {
    if reads < Protocol::V11
        && let Some(response) = Answer::write_response(&reply)
    {
        return fit(Ok(response), reads);
    }
    match &reply {
        Err(Error::Lacks { .. }) if reads < Protocol::V9 => return Err(Error::PermissionDenied),
        Err(Error::CannotCommit { cause, is_in_log }) if reads < Protocol::V10 => {
            return Err(match cause {
                _ if *is_in_log => Error::LeadershipLost,
                CommitFailure::NoSpace(_) => Error::DiskFull,
                CommitFailure::Stalled(_) => Error::NoLeader,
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
    reply_size::check(&reply).and(reply)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{Read, ReadMeta, Response, kv};
    use crate::id::Index;
    use crate::peers::wire;

    #[test]
    fn slow_call_switches_servers_only_after_an_unanswered_probe() {
        let blocked = Silence { is_slow: true, may_repeat: true, ..Silence::default() };
        assert_eq!(Silence { is_first: true, ..blocked }.remedy(), Remedy::Probe);
        assert_eq!(Silence { was_heard: true, ..blocked }.remedy(), Remedy::Probe);
        assert_eq!(blocked.remedy(), Remedy::Switch);
        assert_eq!(Silence { is_datacenter_silent: true, ..blocked }.remedy(), Remedy::Fail);
    }

    #[test]
    fn write_that_may_have_taken_effect_stays_with_its_server() {
        for bits in 0..32 {
            let [is_for_leader, was_heard, is_first, is_slow, is_datacenter_silent] =
                [1, 2, 4, 8, 16].map(|bit| bits & bit != 0);
            let write =
                Silence { is_for_leader, was_heard, is_first, is_slow, may_repeat: false, is_datacenter_silent };
            assert!(!matches!(write.remedy(), Remedy::Switch | Remedy::Fail), "{write:?}");
        }
    }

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
            matches!(fit(answer(128), Protocol::default()), Err(Error::AnswerTooLarge { size }) if size > 64 << 20)
        );
        let fits = fit(answer(127), Protocol::default()).expect("it fits");
        assert!(wire::encode(&fits).len() < wire::MAX_BODY_BYTES);
    }

    #[test]
    fn report_of_discarded_history_becomes_a_plain_success_for_older_agents() {
        let reply = Ok(Answer::Discarded { outcome: None }.into_response(crate::api::ReadMeta::default()));
        assert_eq!(fit(reply.clone(), Protocol::V11), reply);
        assert_eq!(fit(reply, Protocol::V10), Ok(crate::api::Response::Done(true)));
    }
}
