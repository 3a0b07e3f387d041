//! Classifies ACL requests by the records that they access. The class determines which datacenter serves the request.

use uuid::Uuid;

use super::{AuthChange, Change, Query, Request, TokenSpec};

/// The records that a request accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject<'a> {
    /// The request is about permissions in one datacenter or the replication status, rather than about stored records.
    Agent,
    /// Records that only the primary datacenter manages.
    Global,
    /// The auth methods and binding rules in the datacenter that the call targets.
    Methods,
    /// A list of tokens.
    List,
    /// The token with this secret.
    Secret(&'a str),
    /// The token with this accessor.
    Accessor(Uuid),
    /// A local token to create.
    NewLocal(&'a TokenSpec),
}

impl Request {
    /// Returns the records that the request accesses.
    pub(crate) fn subject(&self) -> Subject<'_> {
        match self {
            Self::Permit(_) | Self::Hold(_) | Self::Check { .. } | Self::Replication => Subject::Agent,
            Self::Set(token) if !token.id.is_empty() => Subject::Secret(&token.id),
            Self::Clone { id } | Self::Destroy { id } | Self::Info { id, .. } | Self::Resolve { id, .. } => {
                Subject::Secret(id)
            }
            Self::Set(_) | Self::List { .. } | Self::Changes { .. } => Subject::Global,
            Self::Auth(change) => match &**change {
                AuthChange::Logout(secret) => Subject::Secret(secret),
                _ => Subject::Methods,
            },
            Self::Change(change) => match &**change {
                Change::CreateToken(token) if token.local_to.is_some() => Subject::NewLocal(token),
                Change::UpdateToken(TokenSpec { accessor, .. })
                | Change::CloneToken { accessor, .. }
                | Change::DeleteToken(accessor) => Subject::Accessor(*accessor),
                _ => Subject::Global,
            },
            Self::Query { query, .. } => match query {
                Query::Own(secret) => Subject::Secret(secret),
                Query::Token(accessor) => Subject::Accessor(*accessor),
                Query::Tokens { .. } | Query::MethodTokens { .. } => Subject::List,
                Query::AuthMethod(_) | Query::AuthMethods | Query::BindingRule(_) | Query::BindingRules { .. } => {
                    Subject::Methods
                }
                Query::Policy(_) | Query::Policies | Query::Role(_) | Query::Roles { .. } => Subject::Global,
            },
        }
    }
}
