//! The attempts to forward a call, and their timeouts. This module also adapts replies to the size limit and to the
//! caller's protocol version.

use std::net::SocketAddr;

use crate::api::{Error, Reply};
use crate::id::{PeerId, Term};
use crate::peers::{layout, reply_size};
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

/// The time within which a server must answer a call or a probe.
pub(crate) const RESEND_AFTER: Duration = Duration::from_millis(500);

/// The same timeout for calls to another datacenter. It allows for a network latency of half a second.
pub(crate) const RESEND_REMOTE_AFTER: Duration = Duration::from_secs(2);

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
    // Every version can decode `BadQuery`, which is plain text.
    let reply = reply.map_err(|it| if layout::needed(&it) > reads { Error::BadQuery(it.to_string()) } else { it });
    reply_size::check(&reply).map_or_else(|error| (Err(error), 0), |size| (reply, size))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{Read, ReadMeta, Response, kv};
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
        assert!(matches!(fit(answer(128), Protocol::FLOOR).0, Err(Error::AnswerTooLarge { size }) if size > 64 << 20));
        let fits = fit(answer(127), Protocol::FLOOR).0.expect("it fits");
        assert!(wire::encode(&fits).len() < wire::MAX_BODY_BYTES);
    }
}
