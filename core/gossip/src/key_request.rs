//! The receiving side of keyring operations. A member reports whether a change is possible, applies the change, and
//! confirms it after the keyring has been persisted. [`key_query`](crate::key_query) implements the initiator's side
//! and explains the protocol.

use std::net::SocketAddr;

use super::Gossip;
use super::event::{Event, Transmit};
use super::keyring::{Key, KeyError, Keyring};
use super::message::{KeyOperation, Message};
use super::packet::{self, MAX_ERROR_BYTES, MAX_STREAM_BYTES};
use lictor_base::time::Instant;

/// The maximum number of replies to hold back while the driver persists the keyring. An initiator that gets no reply
/// resends its request.
const MAX_HELD: usize = 1024;
/// The error that a member returns if the revision in a request does not match its keyring's revision.
const CHANGED: &str = "the member's keyring changed during the operation: repeat the command";
/// The error that a member returns while it is coordinating another keyring change.
pub(super) const BUSY: &str = "the member is running another keyring change: repeat the command";

/// The address to reply to, and whether to use a stream. `None` if the local member sent the request.
pub(super) type ReplyTo = Option<(SocketAddr, bool)>;

/// A reply that is held back until a keyring change has been persisted.
#[derive(Debug)]
struct HeldReply {
    revision: u64,
    to: ReplyTo,
    seq: u64,
    /// Whether the reply includes the keys.
    lists: bool,
}

/// The revision and persistence state of the local keyring.
#[derive(Debug, Default)]
pub(super) struct KeyringState {
    /// The keyring's revision, which is incremented by each accepted request to claim or change the keyring. Its
    /// initial value is random, so that a request from before a restart does not match.
    revision: u64,
    /// The last request that was applied, identified by its sender's address and its sequence number. A duplicate of
    /// that request is answered but not applied again.
    obeyed: Option<(Option<SocketAddr>, u64)>,
    /// The latest revision of the keyring that the driver has written to disk.
    stored: u64,
    held: Vec<HeldReply>,
}

impl KeyringState {
    /// Returns the initial state of a keyring at `revision`.
    pub(super) fn starting_at(revision: u64) -> Self {
        Self { revision, stored: revision, ..Self::default() }
    }
}

impl Gossip {
    /// Handles a request to read or change the local keyring. A change is applied only if `revision` matches the
    /// keyring's revision. If `revision` is `None`, nothing changes, and the reply only reports whether the operation
    /// is possible.
    pub(super) fn handle_key_request(
        &mut self,
        (to, seq): (ReplyTo, u64),
        operation: &KeyOperation,
        revision: Option<u64>,
    ) {
        let Some(encryption) = self.encryption() else { return };
        let lists = *operation == KeyOperation::List;
        let mut changed = encryption.keyring.clone();
        let result = change(&mut changed, operation);
        let Some(revision) = revision else {
            let is_busy = !lists && to.is_some_and(|(address, _)| self.is_busy_for(address));
            let error =
                if is_busy { BUSY.to_owned() } else { result.err().map_or_else(String::new, |it| it.to_string()) };
            return self.answer_key_request((to, seq), &error, lists);
        };
        let request = (to.map(|(address, _)| address), seq);
        if self.keyring_state.obeyed != Some(request) {
            if revision != self.keyring_state.revision {
                return self.answer_key_request((to, seq), CHANGED, false);
            }
            if let Err(error) = result {
                return self.answer_key_request((to, seq), &error.to_string(), false);
            }
            self.replace_keyring(changed);
            self.keyring_state.obeyed = Some(request);
        }
        let state = &mut self.keyring_state;
        if state.stored == state.revision {
            return self.answer_key_request((to, seq), "", lists);
        }
        let is_held = state.held.iter().any(|held| (held.to, held.seq) == (to, seq));
        if !is_held && state.held.len() < MAX_HELD {
            state.held.push(HeldReply { revision: state.revision, to, seq, lists });
        }
    }

    /// Replaces the keyring and increments its revision. An unchanged keyring is not persisted again. Does nothing
    /// if the pool is not encrypted.
    pub fn replace_keyring(&mut self, changed: Keyring) {
        let (Some(encryption), state) = (&mut self.sealer.encryption, &mut self.keyring_state) else { return };
        let is_stored = state.stored == state.revision && encryption.keyring == changed;
        encryption.keyring = changed;
        state.revision += 1;
        if is_stored {
            state.stored = state.revision;
        } else {
            self.pool_events.push_back(Event::KeyringChanged { revision: state.revision });
        }
    }

    /// Handles the driver's report that it has persisted the keyring at `revision` ([`Event::KeyringChanged`]). `error`
    /// gives the reason if persisting failed.
    pub fn handle_keyring_stored(&mut self, now: Instant, revision: u64, error: Option<&str>) {
        self.now = now;
        let state = &mut self.keyring_state;
        if error.is_none() {
            state.stored = state.stored.max(revision);
        }
        let held = std::mem::take(&mut state.held).into_iter();
        // Revisions are persisted in order, so this report also covers earlier revisions.
        let (waiting, ready): (Vec<_>, Vec<_>) = held.partition(|held| held.revision > revision);
        state.held = waiting;
        for HeldReply { to, seq, lists, .. } in ready {
            self.answer_key_request((to, seq), error.unwrap_or_default(), lists);
        }
    }

    fn answer_key_request(&mut self, (to, seq): (ReplyTo, u64), error: &str, lists: bool) {
        let keys = self.encryption().filter(|_| lists).map(|encryption| encryption.keyring.keys().to_vec());
        let (from, revision, keys) = (self.name.clone(), self.keyring_state.revision, keys.unwrap_or_default());
        let Some((address, by_stream)) = to else {
            return self.handle_key_reply(seq, from, revision, error.to_owned(), keys);
        };
        let error = error[..error.floor_char_boundary(MAX_ERROR_BYTES)].to_owned();
        self.send_secret(address, by_stream, &Message::KeyReply { seq, from, revision, error, keys });
    }

    /// Sends an encrypted message, even if `verify_outgoing` is off.
    pub(super) fn send_secret(&mut self, to: SocketAddr, by_stream: bool, message: &Message) {
        let limit = if by_stream { MAX_STREAM_BYTES } else { self.options.datagram_bytes };
        let mut packer = self.sealer.packer(limit, true);
        self.boundary.label(&mut packer, to);
        if !packer.push(&packet::encode(message)) {
            self.counters.overflowed += 1;
            return;
        }
        let bytes = self.sealer.finish(packer);
        self.put_out(if by_stream { Transmit::Stream { to, bytes } } else { Transmit::Datagram { to, bytes } });
    }
}

/// Applies an operation to a keyring, and returns whether the keyring changed. On failure, the keyring is unchanged.
fn change(ring: &mut Keyring, operation: &KeyOperation) -> Result<bool, KeyError> {
    match operation {
        KeyOperation::List => Ok(false),
        KeyOperation::Install(key) => ring.install(key.clone()),
        KeyOperation::Use(key) => ring.make_primary(key),
        KeyOperation::Remove(key) => ring.remove(key),
    }
}

/// Returns whether a member might hold `key`. `keys` is the list that the member reported. Without a list, the answer
/// is `true`.
pub(super) fn may_have(keys: Option<&Vec<Key>>, key: &Key) -> bool {
    keys.is_none_or(|keys| keys.contains(key))
}
