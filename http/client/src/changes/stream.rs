//! A change stream that reconnects after failures and resumes from its cursor.

use std::time::Duration;

use http::StatusCode;
use lictor_types::objects::ChangeEvent;

use super::Subscription;
use super::connection::Connection;
use super::update::{PartialUpdate, Update, UpdateKind};
use crate::error::{Error, Result};
use crate::transport::TransportError;

/// The retry delay after the first failure. The delay doubles with each consecutive failure.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// The maximum retry delay.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// A sequence of [`Update`]s that resumes after any failure. See [`Subscription::stream`].
#[derive(Debug)]
#[must_use = "a stream does nothing until `next` is awaited"]
pub struct ChangeStream {
    subscription: Subscription,
    /// The index of the current agent in `subscription.agents`.
    agent: usize,
    connection: Option<Connection>,
    /// The update that is being assembled, if its last event has not arrived yet.
    partial: Option<PartialUpdate>,
    cursor: Option<String>,
    index: Option<u64>,
    /// The number of consecutive failures.
    failures: u32,
    /// The earliest time of the next connection attempt. The time is measured on the clock of the current agent's
    /// `Client`.
    resume_at: Duration,
}

impl ChangeStream {
    pub(super) const fn new(subscription: Subscription, cursor: Option<String>) -> Self {
        let resume_at = Duration::ZERO;
        Self { subscription, agent: 0, connection: None, partial: None, cursor, index: None, failures: 0, resume_at }
    }

    /// Returns the position after the last update or heartbeat, for [`Subscription::resume`].
    #[must_use]
    pub fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }

    /// Returns the index of the last update or heartbeat, or `None` if no agent has answered yet.
    #[must_use]
    pub const fn index(&self) -> Option<u64> {
        self.index
    }

    /// Returns the delay before the next retry: 100 ms, 200 ms, 400 ms and so on, up to 10 seconds.
    #[must_use]
    pub fn retry_delay(&self) -> Duration {
        let Some(doublings) = self.failures.checked_sub(1) else { return Duration::ZERO };
        FIRST_DELAY.saturating_mul(2_u32.saturating_pow(doublings)).min(MAX_DELAY)
    }

    /// Waits for the next update. This method is cancel safe, so no update is lost if the future is dropped.
    ///
    /// The stream remains usable after an error: the next call waits for [`retry_delay`](Self::retry_delay) and resumes
    /// on the next agent. [`Error::is_transient`] returns whether a retry is likely to help.
    pub async fn next(&mut self) -> Result<Update> {
        let update = self.receive().await;
        if update.is_err() {
            (self.connection, self.partial) = (None, None);
            self.failures = self.failures.saturating_add(1);
            self.agent = (self.agent + 1) % self.subscription.agents.len();
            self.resume_at = self.subscription.agents[self.agent].now() + self.retry_delay();
        }
        update
    }

    async fn receive(&mut self) -> Result<Update> {
        loop {
            let Some(connection) = &mut self.connection else {
                let client = self.subscription.agents[self.agent].clone();
                let delay = self.resume_at.saturating_sub(client.now());
                if !delay.is_zero() {
                    client.sleep(delay).await;
                }
                self.connection = match Connection::open(client, &self.subscription, self.cursor.as_deref()).await {
                    // The stream has worked before, so the answer probably comes from a proxy whose agent is restarting.
                    Err(Error::Unsupported(_)) if self.index.is_some() => {
                        return Err(TransportError::interrupted("the address no longer serves /v1/changes").into());
                    }
                    opened => Some(opened?),
                };
                continue;
            };
            let event = connection.next_event().await?;
            if let Some(update) = self.handle(event)? {
                return Ok(update);
            }
        }
    }

    /// Handles one event from the stream. If the event completes an update, returns that update.
    fn handle(&mut self, mut event: ChangeEvent) -> Result<Option<Update>> {
        let mut partial = match (event.kind.as_str(), self.partial.take()) {
            (ChangeEvent::STATE, _) => PartialUpdate::new(UpdateKind::State),
            (ChangeEvent::RESET, _) => PartialUpdate::new(UpdateKind::Reset { reason: event.reason.clone() }),
            (ChangeEvent::CHANGE, None) if self.cursor.is_some() => PartialUpdate::new(UpdateKind::Change),
            (ChangeEvent::PART, Some(partial)) => partial,
            (ChangeEvent::HEARTBEAT, partial) => {
                if partial.is_none() && self.cursor.is_some() && event.cursor.is_some() {
                    (self.index, self.cursor, self.failures) = (event.index, event.cursor, 0);
                }
                self.partial = partial;
                return Ok(None);
            }
            (ChangeEvent::ERROR, _) => {
                let status = event.status.and_then(|status| StatusCode::from_u16(status).ok());
                return Err(Error::Status { status: status.unwrap_or(StatusCode::BAD_GATEWAY), text: event.error });
            }
            // Skipping an unexpected event could lose changes.
            (kind, _) => {
                return Err(Error::Decode(format!(
                    "the change stream sent a {kind:?} event that is unknown or out of sequence"
                )));
            }
        };
        let (has_more, position) = (event.more, event.index.zip(event.cursor.take()));
        partial.add(event);
        if has_more {
            self.partial = Some(partial);
            return Ok(None);
        }
        let missing = || Error::Decode("an update from the change stream is missing its index or cursor".to_owned());
        let (index, cursor) = position.ok_or_else(missing)?;
        (self.index, self.cursor, self.failures) = (Some(index), Some(cursor.clone()), 0);
        Ok(Some(partial.finish(index, cursor)))
    }
}
