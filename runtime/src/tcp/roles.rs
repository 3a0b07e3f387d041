//! Identifies the messages that only servers may send or receive. Where servers are verified, a peer can exchange
//! such messages only after proving that it is a server.

use lictor_core::rpc::Body;

/// Returns whether only servers may receive a message. Such messages can contain log entries or a client's token.
/// Client agents receive only replies and remote execution messages.
pub(super) fn is_for_servers(body: &Body) -> bool {
    match body {
        Body::ForwardReply { .. } | Body::LeaderReply(_) | Body::Exec(_) => false,
        Body::Raft(_)
        | Body::Forward(_)
        | Body::Announce
        | Body::NoSpace
        | Body::Moved { .. }
        | Body::CancelForward { .. }
        | Body::LeaderQuery
        | Body::Bootstrap(_) => true,
    }
}

/// Returns whether only servers may send a message. Any other sender could use such a message to alter the log or to
/// forge replies to clients.
pub(super) fn is_from_servers(body: &Body) -> bool {
    match body {
        Body::Forward(_) | Body::CancelForward { .. } | Body::LeaderQuery | Body::Exec(_) => false,
        Body::Raft(_)
        | Body::ForwardReply { .. }
        | Body::Announce
        | Body::NoSpace
        | Body::Moved { .. }
        | Body::LeaderReply(_)
        | Body::Bootstrap(_) => true,
    }
}

/// Returns whether a message is a request, which a server answers with a [reply](is_reply).
pub(super) fn is_request(body: &Body) -> bool {
    matches!(body, Body::Forward(_) | Body::LeaderQuery)
}

/// Returns whether a message is a reply. A reply may be sent on a connection that the requester opened.
pub(super) fn is_reply(body: &Body) -> bool {
    matches!(body, Body::ForwardReply { .. } | Body::LeaderReply(_))
}
