//! Loads the gossip encryption keys from the disk or the configuration at startup, and persists them whenever they
//! change.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::join::Pool;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::config::Config;
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::IMPORTED;
use crate::gossip::{Encryption, Gossip, Keyring};
use crate::io::{Notice, Output, PoolEvent};
use crate::peers::keyring;
use crate::time::{Duration, Instant};

/// The delay before retrying a keyring write that failed because the disk was full.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The persistence state of one pool's keyring.
#[derive(Debug)]
pub(super) struct StoredKeyring {
    pool: Pool,
    /// The revision of the keyring's last change, or 0 if it has not changed.
    revision: u64,
    /// The time at which to retry a write that failed because the disk was full.
    retry_at: Option<Instant>,
    /// Whether the first write of the keyring is still deferred. The configured key may be wrong, so the agent writes
    /// it only after the key has worked with another member.
    is_unproven: bool,
    /// Whether the data directory was imported from Consul.
    is_imported: bool,
}

impl StoredKeyring {
    pub(super) const fn new(pool: Pool) -> Self {
        Self { pool, revision: 0, retry_at: None, is_unproven: false, is_imported: false }
    }

    /// Returns the files that store this pool's keyring. A server without a WAN pool writes its LAN keyring to both
    /// files.
    fn files(&self, config: &Config) -> &'static [&'static str] {
        let both = keyring::files(self.is_imported);
        match self.pool {
            Pool::Wan => &both[1..],
            Pool::Lan if config.server && config.wan.is_none() => both,
            Pool::Lan => &both[..1],
        }
    }

    /// Enables encryption if the disk or the configuration has a key. The keys on disk take precedence, because they
    /// may have been rotated. A key from the configuration is persisted once the agent has used it to reach another
    /// member.
    ///
    /// # Panics
    /// Panics if the keyring on disk cannot be read, which `Recovered::check_config` detects beforehand.
    pub(super) fn restore(
        &mut self,
        cx: &mut Context,
        gossip: &mut Gossip,
        stored: &BTreeMap<FileName, Bytes>,
        seed: u64,
    ) {
        let config = cx.config.gossip.encryption.clone();
        self.is_imported = stored.contains_key(IMPORTED);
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
        // Mixing in the seed and the pool keeps nonces distinct even if the driver provides no entropy.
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

    /// Writes the keyring if a deferred write or a retry is due.
    pub(super) fn handle_timeout(&mut self, cx: &mut Context, gossip: &Gossip) {
        let has_met = self.is_unproven && gossip.live() > 1;
        if has_met || self.retry_at.take_if(|at| *at <= cx.now).is_some() {
            self.write(cx, gossip);
        }
    }

    /// Persists a changed keyring. The request that changed the keyring is answered only after the write has completed.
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

    /// Handles the outcome of persisting the keyring, and schedules a retry if the disk was full.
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
