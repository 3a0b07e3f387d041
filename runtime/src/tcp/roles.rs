//! Which messages only servers receive, and which only servers send. With `verify_server_hostname`, a peer must have
//! proven to be one.

use lictor_core::rpc::Body;

/// Returns whether a message is for servers alone. It may contain the log or a client's token. Client agents receive
/// only answers, and the output of commands.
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

/// Returns whether only servers send a message. From anyone else, it could change the log, or give false answers to
/// clients.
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
