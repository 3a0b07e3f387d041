//! Endpoints for creating, renewing, reading and destroying sessions.

use std::time::Duration;

use lictor_base::duration;
use lictor_types::objects::{CreatedSession, Session};
use serde::Serialize;

use crate::error::{Error, Result};
use crate::query::{Query, first_or_missing};

group! {
    /// The endpoints under `/v1/session`. A [`Lock`](crate::Lock) creates and manages its session automatically.
    Sessions, sessions
}

impl Sessions<'_> {
    /// Creates a session and returns its ID.
    pub async fn create(self, session: &NewSession) -> Result<String> {
        let created: CreatedSession = self.0.put("session/create").json(session).decoded().await?;
        if created.id.is_empty() {
            Err(Error::Decode("the agent did not return the ID of the new session".to_owned()))
        } else {
            Ok(created.id)
        }
    }

    /// Restarts the session's TTL. Returns `None` if the session has ended.
    pub async fn renew(self, id: &str) -> Result<Option<Session>> {
        first_or_missing(self.0.put(format!("session/renew/{id}")).send().await?)
    }

    /// Ends a session. Destroying a missing session succeeds.
    pub async fn destroy(self, id: &str) -> Result<()> {
        self.0.put(format!("session/destroy/{id}")).done().await
    }

    /// Reads one session.
    pub fn get(self, id: &str) -> Query<Option<Session>> {
        self.0.query_with(format!("session/info/{id}"), first_or_missing)
    }

    /// Lists all sessions.
    pub fn list(self) -> Query<Vec<Session>> {
        self.0.query_all("session/list")
    }

    /// Lists the sessions of one node.
    pub fn on_node(self, node: &str) -> Query<Vec<Session>> {
        self.0.query_all(format!("session/node/{node}"))
    }
}

/// The settings of a new session. The agent uses its defaults for any that are omitted.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
#[must_use]
pub struct NewSession {
    name: String,
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lock_delay: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    behavior: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    checks: Option<Vec<String>>,
}

impl NewSession {
    /// Creates the settings for a session with this display name.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Sets the TTL. The session ends if it is not renewed within this time. By default, the agent requires a TTL of at
    /// least 10 seconds.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(duration::format(ttl)), ..self }
    }

    /// Sets the lock delay. After the session ends, its locks cannot be acquired for this long. The default is 15
    /// seconds.
    pub fn lock_delay(self, delay: Duration) -> Self {
        Self { lock_delay: Some(duration::format(delay)), ..self }
    }

    /// Deletes the locked keys when the session ends, instead of releasing them.
    pub fn delete_keys(self) -> Self {
        Self { behavior: Some("delete"), ..self }
    }

    /// Binds the session to `node` instead of the agent's node.
    pub fn node(self, node: impl Into<String>) -> Self {
        Self { node: Some(node.into()), ..self }
    }

    /// Sets the checks that the session depends on. The session ends if one of them fails. The default is `serfHealth`.
    pub fn checks(self, checks: impl IntoIterator<Item = String>) -> Self {
        Self { checks: Some(checks.into_iter().collect()), ..self }
    }
}
