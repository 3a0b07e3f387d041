//! The keys that encrypt gossip: from the configuration or the disk at the start, and written down whenever they
//! change.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::join::Pool;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::config::Config;
use crate::disk::file::{FileName, JobOutcome};
use crate::gossip::{Encryption, Gossip, Keyring};
use crate::io::{Notice, Output, PoolEvent};
use crate::peers::keyring::{self, LOCAL, REMOTE};
use crate::time::{Duration, Instant};

/// A keyring that found no room on the disk is written again after this.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The persistence of one pool's keyring.
#[derive(Debug)]
pub(super) struct StoredKeyring {
    pool: Pool,
    /// The revision of the keyring since its last change; 0 before any.
    revision: u64,
    /// The time of the next attempt after the disk had no room.
    retry_at: Option<Instant>,
    /// Whether the keyring is only written once we have met a member by it: the key in the configuration may be a
    /// mistake.
    is_unproven: bool,
}

impl StoredKeyring {
    pub(super) const fn new(pool: Pool) -> Self {
        Self { pool, revision: 0, retry_at: None, is_unproven: false }
    }

    /// Returns the files that have the keyring of this pool. A server that knows no other datacenter keeps both.
    fn files(&self, config: &Config) -> &'static [&'static str] {
        match self.pool {
            Pool::Wan => &[REMOTE],
            Pool::Lan if config.server && config.wan.is_none() => &[LOCAL, REMOTE],
            Pool::Lan => &[LOCAL],
        }
    }

    /// Enables encryption if the disk or the configuration has a key. The disk wins, as keys may have been rotated. A
    /// configured key is written once it has reached another member.
    ///
    /// # Panics
    /// If the keyring on the disk cannot be read, which [`recover`](crate::recovery::recover) tells beforehand.
    pub(super) fn restore(
        &mut self,
        cx: &mut Context,
        gossip: &mut Gossip,
        stored: &BTreeMap<FileName, Bytes>,
        seed: u64,
    ) {
        let config = cx.config.gossip.encryption.clone();
        let files = self.files(&cx.config);
        let found = stored
            .get(files[0])
            .map(|bytes| keyring::decode(bytes).expect("the keyring was validated during recovery"));
        if config.key.as_ref().zip(found.as_ref()).is_some_and(|(key, found)| !found.keys().contains(key)) {
            cx.notify(Notice::Pool(PoolEvent::KeyUnused { file: files[0] }));
        }
        let is_stored = files.iter().all(|file| stored.contains_key(*file));
        self.is_unproven = found.is_none();
        let configured = || Keyring::new(config.key.clone()).ok();
        let Some(keyring) = found.or_else(configured) else { return };
        let (verify_incoming, verify_outgoing) = (config.verify_incoming, config.verify_outgoing);
        let mut entropy = config.entropy;
        // The seed and the pool keep nonces distinct even if the owner gives no entropy.
        entropy.iter_mut().zip(seed.to_le_bytes()).for_each(|(byte, more)| *byte ^= more);
        entropy[31] ^= u8::from(self.pool == Pool::Wan);
        gossip.encrypt(Encryption { keyring, verify_incoming, verify_outgoing }, entropy);
        if !is_stored && !self.is_unproven {
            self.write(cx, gossip);
        }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Writes the keyring, if that is due.
    pub(super) fn handle_timeout(&mut self, cx: &mut Context, gossip: &Gossip) {
        let has_met = self.is_unproven && gossip.live() > 1;
        if has_met || self.retry_at.take_if(|at| *at <= cx.now).is_some() {
            self.write(cx, gossip);
        }
    }

    /// Writes the changed keyring, before the request is answered.
    pub(super) fn handle_changed(&mut self, cx: &mut Context, gossip: &Gossip, revision: u64) {
        self.revision = revision;
        if let Some(encryption) = gossip.encryption().filter(|_| self.pool == Pool::Lan) {
            cx.output(Output::Authenticate(encryption.clone()));
        }
        self.write(cx, gossip);
    }

    fn write(&mut self, cx: &mut Context, gossip: &Gossip) {
        let Some(encryption) = gossip.encryption() else { return };
        (self.retry_at, self.is_unproven) = (None, false);
        let bytes = Bytes::from(keyring::encode(&encryption.keyring));
        let (files, wan) = (self.files(&cx.config), self.pool == Pool::Wan);
        cx.replace_files(files, &bytes, WhenDurable::Keyring { wan, revision: self.revision });
    }

    /// Handles the end of a write: the keyring is on the disk, or found no room there.
    pub(super) fn handle_written(&mut self, now: Instant, gossip: &mut Gossip, revision: u64, outcome: JobOutcome) {
        let is_full = outcome == JobOutcome::NoRoom;
        if is_full {
            self.retry_at = Some(now + RETRY_AFTER);
        }
        gossip.handle_keyring_stored(
            now,
            revision,
            is_full.then_some("cannot save the keyring: no space left on the disk"),
        );
    }
}
