//! Identifies the messages that only servers may send or receive. Where servers are verified, a peer can exchange
//! such messages only after proving that it is a server.

use lictor_core::api::{Request, enrollment};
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

/// Returns whether only servers may send a message. Any other sender could use such a message to alter the log, to
/// forge replies to clients, or to bypass the limits and the audit log of enrollment.
pub(super) fn is_from_servers(body: &Body) -> bool {
    match body {
        Body::Forward(forward) => is_from_entrance(&forward.call.request),
        Body::CancelForward { .. } | Body::LeaderQuery | Body::Exec(_) => false,
        Body::Raft(_)
        | Body::ForwardReply { .. }
        | Body::Announce
        | Body::NoSpace
        | Body::Moved { .. }
        | Body::LeaderReply(_)
        | Body::Bootstrap(_) => true,
    }
}

/// Returns whether a request can only originate at a server's [entrance](crate::enrollment::Entrance).
fn is_from_entrance(request: &Request) -> bool {
    let Request::Enrollment(request) = request else { return false };
    matches!(**request, enrollment::Request::Enroll(_) | enrollment::Request::Renew(_))
}

/// Returns whether a message is a request, which a server answers with a [reply](is_reply).
pub(super) fn is_request(body: &Body) -> bool {
    matches!(body, Body::Forward(_) | Body::LeaderQuery)
}

/// Returns whether a message is a reply. A reply may be sent on a connection that the requester opened.
pub(super) fn is_reply(body: &Body) -> bool {
    matches!(body, Body::ForwardReply { .. } | Body::LeaderReply(_))
}

#[cfg(test)]
mod tests {
    use lictor_core::api::Call;
    use lictor_core::id::{CallId, Term};
    use lictor_core::rpc::Forward;

    use super::*;

    #[test]
    fn only_servers_forward_enrollments_and_renewals() {
        let forward = |request: enrollment::Request| {
            Body::Forward(Forward { id: CallId(1), origin: 7, term: Term(1), run: 0, call: Call::new(request) })
        };
        assert!(is_from_servers(&forward(enrollment::Request::Enroll(enrollment::Enrollment::default()))));
        assert!(is_from_servers(&forward(enrollment::Request::Renew(enrollment::Renewal::default()))));
        assert!(!is_from_servers(&forward(enrollment::Request::ListTokens)));
        assert!(!is_from_servers(&forward(enrollment::Request::DeleteMachine { name: "c1".to_owned() })));
    }
}
