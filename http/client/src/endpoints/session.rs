//! Endpoints for creating, renewing, reading and destroying sessions.

pub use lictor_types::objects::NewSession;
use lictor_types::objects::{CreatedSession, Session};
use lictor_types::routes;

use crate::error::{Error, Result};
use crate::query::{Query, first_or_missing};

group! {
    /// The endpoints under `/v1/session`. A [`Lock`](crate::Lock) creates and manages its session automatically.
    Sessions, sessions
}

impl Sessions<'_> {
    /// Creates a session and returns its ID.
    pub async fn create(self, session: &NewSession) -> Result<String> {
        let created: CreatedSession = self.0.call(&routes::CREATE_SESSION).json(session).decoded().await?;
        if created.id.is_empty() {
            Err(Error::Decode("the agent did not return the ID of the new session".to_owned()))
        } else {
            Ok(created.id)
        }
    }

    /// Restarts the session's TTL. Returns `None` if the session has ended.
    pub async fn renew(self, id: &str) -> Result<Option<Session>> {
        first_or_missing(self.0.call_on(&routes::RENEW_SESSION, id).send().await?)
    }

    /// Ends a session. Destroying a missing session succeeds.
    pub async fn destroy(self, id: &str) -> Result<()> {
        self.0.call_on(&routes::DESTROY_SESSION, id).done().await
    }

    /// Reads one session.
    pub fn get(self, id: &str) -> Query<Option<Session>> {
        self.0.query_with(routes::READ_SESSION.path_to(id), first_or_missing)
    }

    /// Lists all sessions.
    pub fn list(self) -> Query<Vec<Session>> {
        self.0.query_all(routes::LIST_SESSIONS.path)
    }

    /// Lists the sessions of one node.
    pub fn on_node(self, node: &str) -> Query<Vec<Session>> {
        self.0.query_all(routes::LIST_NODE_SESSIONS.path_to(node))
    }
}
