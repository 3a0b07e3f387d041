//! `/v1/status/*`: the raft leader and peers, as this agent sees them.

use std::net::SocketAddr;

use lictor_core::api::Error;
use lictor_core::api::status::Request;

use crate::form::{Form, Parsing, Shape};
use crate::response;

/// Parses a request for the leader. An unknown datacenter yields an empty address, because clients of Consul 0.7 expect this request never
/// to fail.
pub(crate) fn ask_leader(form: Form<'_>) -> Parsing {
    let shape = Shape::Own(|reply, target| {
        matches!(reply, Err(Error::NoPathToDatacenter)).then(|| response::json(&leader(None), target))
    });
    form.call(Request::Leader, shape)
}

/// Parses a request for the servers that take part in raft.
pub(crate) fn ask_peers(form: Form<'_>) -> Parsing {
    form.call(Request::Peers, Shape::Json)
}

/// Returns the leader's address, or an empty string if there is no leader.
pub(crate) fn leader(leader: Option<SocketAddr>) -> String {
    leader.map_or_default(|address| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_leader_is_an_empty_string() {
        assert_eq!(leader(None), "");
        assert_eq!(leader(Some(([10, 1, 10, 12], 8300).into())), "10.1.10.12:8300");
    }
}
