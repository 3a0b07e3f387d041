//! The permissions that requests need. `state/authorize/need.rs` checks them, and looks up the stored objects on which
//! a permission depends.

use super::catalog::{Deregistration, Registration};
use crate::id::SessionId;

/// The permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// No permission. The token is not resolved.
    Nothing,
    /// The request must come from the driver (the code that runs the agent). No token is involved.
    Ownership,
    /// Any valid token. This requirement applies only if ACL rules for agents are enforced. The local agent performs
    /// the detailed checks later: it filters the response, and authorizes each change to a service or health check.
    AgentToken,
    /// Like [`AgentToken`](Self::AgentToken), for the registration of a script. Default deny always enforces it.
    ScriptToken,
    /// Permission to read the local agent's information.
    ReadAgent,
    /// Permission to make the local agent join or leave a cluster.
    WriteAgent,
    /// Permission to remove a failed member. [`under`](Self::under) selects the rule that applies.
    ForceLeave,
    /// A valid token. The response omits results that the token may not read, and a transaction reports each denied
    /// operation.
    Token,
    /// Permission to replace the local agent's tokens.
    SetAgentToken,
    /// Permission to read this key.
    ReadKey(&'a [u8]),
    /// Permission to write this key.
    WriteKey(&'a [u8]),
    /// Permission to lock this key with this session, without storing data.
    LockKey(&'a [u8], &'a str),
    /// Permission to write every key with this prefix.
    WriteKeysBelow(&'a [u8]),
    /// Permission to list the keys with this prefix.
    ListKeys(&'a [u8]),
    /// Permission to list the keys with this prefix, and to read at least one possible key among them.
    ReadAnyKeyBelow(&'a [u8]),
    /// Permission to list the keys with this prefix, and to read every possible key among them.
    ReadKeysBelow(&'a [u8]),
    /// Permission to change the cluster's configuration, and to write every key with this prefix.
    ConfigureHistory(&'a [u8]),
    /// Permission to write all keys of the remote execution job with this prefix and session.
    WriteJob(&'a str, SessionId),
    /// Permission to apply this registration to the catalog.
    Register(&'a Registration),
    /// Permission to apply this registration while leaving an existing node unchanged.
    RegisterKeepingNode(&'a Registration),
    /// Permission to apply this deregistration to the catalog.
    Deregister(&'a Deregistration),
    /// Permission to write this node.
    WriteNode(&'a str),
    /// Permission to write this node, even if node rules are otherwise not enforced.
    Certify(&'a str),
    /// Permission to create sessions on this node.
    WriteSessions(&'a str),
    /// Permission to run this named command.
    RunCommand(&'a str),
    /// Permission to write the session with this ID. It is required only if the session exists.
    WriteSession(&'a str),
    /// Permission to fire events with this name.
    FireEvent(&'a str),
    /// Permission to write a prepared query under its new name. An update also needs permission for the stored name.
    WriteQuery {
        /// The prepared query's new name, against which ACL rules are matched. This is `None` if there is no name to
        /// match.
        name: Option<&'a str>,
        /// The ID of the query to update.
        id: Option<&'a str>,
    },
    /// Permission to write the prepared query with this ID. It is required only if the query exists.
    DeleteQuery(&'a str),
    /// Permission to read the cluster's configuration.
    ReadOperator,
    /// Permission to change the cluster's configuration.
    WriteOperator,
    /// Permission to list the gossip encryption keys.
    ReadKeyring,
    /// Permission to change the gossip encryption keys.
    WriteKeyring,
    /// No permission, but the token with this ID must be valid. The token may belong to any datacenter.
    OwnToken(&'a str),
    /// Permission to read policies, roles and tokens, except for the tokens' secrets.
    ReadAcl,
    /// Permission to clone the token with this ID. Cloning requires permission to manage tokens. If the token does not
    /// exist, any caller gets the "not found" error.
    CopyToken(&'a str),
    /// Permission to manage tokens, which is equivalent to full access.
    Manage,
}
