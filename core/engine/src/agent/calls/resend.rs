//! The policy for servers that do not answer a forwarded call, and the limits of a reply.
//!
//! A client agent chooses among the servers of its datacenter, and a server among those of another one. Both follow
//! [`Silence::remedy`].

use std::net::SocketAddr;

use crate::api::{Error, Reply, Response};
use crate::error::{Busy, CommitFailure};
use crate::id::{PeerId, Term};
use crate::peers::layout;
use crate::peers::wire;
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

/// The first timeout of a forwarded call. It doubles with each resend.
pub(crate) const RESEND_AFTER: Duration = Duration::from_millis(500);

/// The first timeout for a server of another datacenter, which may be half a second away.
pub(crate) const RESEND_REMOTE_AFTER: Duration = Duration::from_secs(2);

/// The longest timeout. It bounds how late a blocked query wakes after a partition has healed.
pub(crate) const LONGEST_RESEND: Duration = Duration::from_secs(4);

/// An attempt to have one server carry out a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) to: PeerId,
    /// The term that the server is taken to lead; `None` if any server will do.
    pub(crate) term: Option<Term>,
    /// The time at which the call fails.
    pub(crate) give_up: Instant,
    /// The current timeout.
    pub(crate) resend: Duration,
    /// Whether the message names no [run](crate::rpc::Forward::run) of the server, which therefore only tells its run.
    pub(crate) is_inquiry: bool,
    /// The run that the message names; 0 if it names none.
    pub(crate) run: u64,
    /// The address to which the message went; `None` if several copies were sent.
    pub(crate) address: Option<SocketAddr>,
}

/// The facts about a forwarded call whose timeout has passed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Silence {
    /// The call was meant for the leader, and for no other server.
    pub(crate) is_for_leader: bool,
    /// The server has sent something else during the timeout.
    pub(crate) was_heard: bool,
    /// This is the attempt's first timeout, so the server was not probed yet.
    pub(crate) is_first: bool,
    /// A healthy server takes long, too: the call blocks, or the server waits for others.
    pub(crate) is_slow: bool,
    /// Sending the call again does no harm.
    pub(crate) may_repeat: bool,
    /// The call is for another datacenter, none of whose servers was heard for as long as calls wait for a leader.
    pub(crate) is_datacenter_silent: bool,
}

/// The reaction to a [`Silence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Doubles the timeout, and sends the call again if it may be repeated.
    Wait,
    /// Waits, and asks the server for a sign of life.
    Probe,
    /// Waits, as the call may have taken effect. Later calls go to other servers.
    Deprioritize,
    /// Sends this call and later ones to the next server.
    Switch,
    /// Asks the servers who leads.
    SuspectLeader,
    /// Fails the call, as the datacenter cannot be reached.
    Fail,
}

impl Silence {
    /// Returns what to do about the silence.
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

/// Returns the reply, or an error in its place if no message could hold it, or the agent that asked does not know it:
/// it reads this version.
pub(crate) fn fit(reply: Reply, reads: Protocol) -> Reply {
    /// The largest size of an entry apart from its key and value.
    const OVERHEAD: usize = 96;
    let size: usize = match &reply {
        Ok(Response::KvEntries(read)) => {
            read.value.iter().map(|entry| entry.key.len() + entry.value.len() + OVERHEAD).sum()
        }
        Ok(Response::KvKeys(read)) => read.value.iter().map(|key| key.len() + OVERHEAD).sum(),
        Ok(
            Response::Nodes(_)
            | Response::ServiceNames(_)
            | Response::Instances(_)
            | Response::NodeServices(_)
            | Response::Checks(_)
            | Response::HealthOf(_)
            | Response::NodeCoordinates(_)
            | Response::Sessions(_)
            | Response::Txn(_)
            | Response::Queries(_)
            | Response::Tokens(_)
            | Response::AclRecords(_)
            | Response::Executed(_)
            | Response::Changes(_)
            | Response::Collected(_),
        ) => wire::size(&reply),
        Err(Error::Lacks { .. }) if reads < Protocol::V9 => return Err(Error::PermissionDenied),
        Err(Error::CannotCommit { cause, is_in_log }) if reads < Protocol::V10 => {
            return Err(match cause {
                _ if *is_in_log => Error::LeadershipLost,
                CommitFailure::NoSpace(_) => Error::DiskFull,
                CommitFailure::Stalled(_) => Error::NoLeader,
            });
        }
        // Older agents retry after these errors, and give them the same status.
        Err(Error::Busy { what: what @ (Busy::ServerRate | Busy::LeaderRate), limit }) if reads < Protocol::V10 => {
            let what = if *what == Busy::LeaderRate { Busy::UncommittedBytes } else { Busy::OpenCalls };
            return Err(Error::Busy { what, limit: *limit });
        }
        // Every version can decode this error, which is plain text.
        Err(error) if layout::needed(error) > reads => return Err(Error::BadQuery(error.to_string())),
        Ok(_) | Err(_) => 0,
    };
    if size + OVERHEAD > wire::MAX_BODY_BYTES { Err(Error::AnswerTooLarge { size }) } else { reply }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{Read, ReadMeta, kv};
    use crate::id::Index;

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
    fn an_answer_that_no_message_can_hold_is_an_error_and_not_silence() {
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
}
