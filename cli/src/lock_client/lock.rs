//! Lock: a key that one session at a time can acquire.

use std::pin::Pin;

use tokio::time::sleep;

use super::entry::{self, Entry, ReadMode};
use super::retries::Retries;
use super::{Acquisition, Error, KEY, LockClient, LockKind, PAUSE, Sequencer, Terms, below};
use crate::client::{self, Client};

/// Flags of a lock's key. They distinguish it from other keys.
pub const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;

/// Lock on a prefix.
#[derive(Debug)]
pub struct Lock<'c> {
    client: &'c Client,
    key: String,
    terms: Terms,
}

impl<'c> Lock<'c> {
    /// Makes the lock of a prefix.
    #[must_use]
    pub fn new(client: &'c Client, prefix: &str, terms: Terms) -> Self {
        Self { client, key: below(prefix, KEY), terms }
    }

    /// Returns the lock's key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    async fn put(&self, how: &str, session: &str) -> Result<bool, client::Error> {
        let flags = LOCK_FLAGS.to_string();
        entry::put(self.client, &self.key, &[(how, session), ("flags", &flags)], Vec::new()).await
    }

    fn read_error(error: client::Error) -> Error {
        Error::Read { what: LockKind::Lock, error }
    }

    /// Returns the sequencer once a quorum has confirmed that the session holds the lock.
    async fn confirm(&self, session: &str) -> Result<Option<Sequencer>, client::Error> {
        let (entry, _) = entry::read_one(self.client, &self.key, ReadMode::Consistent(0)).await?;
        let ours = entry.filter(|entry| entry.session == session);
        Ok(ours.map(|Entry { key, session, lock_index, modify_index, .. }| Sequencer {
            key,
            session,
            lock_index,
            index: modify_index,
        }))
    }

    /// Makes one attempt to acquire the lock. `state.refused` is set if the previous one failed although nobody held the
    /// lock.
    async fn attempt(&self, session: &str, state: &mut AttemptState) -> Result<Option<Sequencer>, Error> {
        let mode = ReadMode::Blocking(state.index);
        let (entry, index) = entry::read_one(self.client, &self.key, mode).await.map_err(Self::read_error)?;
        if entry.as_ref().is_some_and(|entry| entry.flags != LOCK_FLAGS) {
            return Err(Error::Conflict(LockKind::Lock));
        }
        let holder = entry.map(|entry| entry.session).unwrap_or_default();
        if holder == session {
            // An earlier attempt succeeded although its response was lost.
            state.index = 0;
            return self.confirm(session).await.map_err(Self::read_error);
        }
        if !holder.is_empty() {
            *state = AttemptState { index, ..AttemptState::default() };
            return Ok(None);
        }
        if state.refused {
            // Nobody holds the lock, but the lock delay applies, and no index changes when it ends.
            sleep(PAUSE).await;
        }
        *state = AttemptState::default();
        state.acquiring = true;
        let acquired =
            self.put("acquire", session).await.map_err(|error| Error::Write { doing: "acquire lock", error })?;
        state.acquiring = false;
        if acquired {
            return self.confirm(session).await.map_err(Self::read_error);
        }
        state.refused = true;
        Ok(None)
    }
}

/// State carried from one attempt to the next.
#[derive(Debug, Default)]
struct AttemptState {
    /// Index to block on, or 0.
    index: u64,
    /// Whether nobody held the lock, but it could not be acquired.
    refused: bool,
    /// Whether a request to acquire the lock is in progress.
    acquiring: bool,
}

impl LockClient for Lock<'_> {
    fn client(&self) -> &Client {
        self.client
    }

    fn terms(&self) -> &Terms {
        &self.terms
    }

    async fn wait(
        &self,
        session: &str,
        mut cancelled: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Acquisition, Error> {
        let mut retries = Retries::new(self.terms.retries);
        let mut state = AttemptState::default();
        loop {
            let attempt = async {
                if let Some(held) = retries.check(self.attempt(session, &mut state).await).await? {
                    return Ok::<_, Error>(held);
                }
                state = AttemptState::default();
                Ok(None)
            };
            tokio::select! {
                biased;
                held = attempt => if let Some(sequencer) = held? {
                    return Ok(Acquisition::Held(Some(sequencer)));
                },
                () = &mut cancelled => {
                    // If the session's end released the lock, others would have to wait for the lock delay.
                    if state.acquiring {
                        let _ = self.put("release", session).await;
                    }
                    return Ok(Acquisition::Cancelled);
                }
            }
        }
    }

    async fn holds(&self, session: &str, index: u64) -> Result<(bool, u64), client::Error> {
        let (entry, index) = entry::read_one(self.client, &self.key, ReadMode::Consistent(index)).await?;
        Ok((entry.is_some_and(|entry| entry.session == session), index))
    }

    async fn release(&self, session: &str) -> Result<(), Error> {
        let mut retries = Retries::new(self.terms.retries);
        while let Err(error) = self.put("release", session).await {
            let failed = |error| Error::Write { doing: "release lock", error };
            retries.retry_after(error).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn clean_up(&self) -> Result<(), Error> {
        let (entry, _) =
            entry::read_one(self.client, &self.key, ReadMode::Blocking(0)).await.map_err(Self::read_error)?;
        let Some(entry) = entry else { return Ok(()) };
        if entry.flags != LOCK_FLAGS {
            return Err(Error::Conflict(LockKind::Lock));
        }
        if !entry.session.is_empty() {
            return Err(Error::InUse(LockKind::Lock));
        }
        let index = entry.modify_index.to_string();
        let removed = entry::delete(self.client, &self.key, &[("cas", &index)]).await;
        match removed.map_err(|error| Error::Write { doing: "remove lock", error })? {
            true => Ok(()),
            false => Err(Error::InUse(LockKind::Lock)),
        }
    }
}
