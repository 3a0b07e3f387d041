//! A member's side of changes of the keyring: it tells whether a change is possible, makes it, and confirms it once it is
//! stored. [`key_query`](crate::key_query) has the other side, and the reasons.

use std::net::SocketAddr;

use super::Gossip;
use super::event::{Event, Transmit};
use super::keyring::{Key, KeyError, Keyring};
use super::message::{KeyOperation, Message};
use super::packet::{self, MAX_ERROR_BYTES, MAX_STREAM_BYTES};
use lictor_base::time::Instant;

/// The most answers that wait for the owner. Whoever gets none asks again.
const MAX_HELD: usize = 1024;
/// The refusal of a change that names another revision.
const CHANGED: &str = "the member's keyring changed during the operation: repeat the command";
/// The refusal of a member that has all others change their keyrings.
pub(super) const BUSY: &str = "the member is running another keyring change: repeat the command";

/// The address for an answer, and whether it goes over a stream; `None` for ourselves.
pub(super) type ReplyTo = Option<(SocketAddr, bool)>;

/// An answer that waits until a change of the keyring is stored.
#[derive(Debug)]
struct HeldReply {
    revision: u64,
    to: ReplyTo,
    seq: u64,
    /// Whether the keys are told, too.
    lists: bool,
}

/// What is remembered of the changes of our own keyring.
#[derive(Debug, Default)]
pub(super) struct KeyringState {
    /// Increased by one with every request that names it. It begins at a random number, so that no request to a previous
    /// run fits.
    revision: u64,
    /// The address and the number of the request that was obeyed last. If it comes again, it is only answered.
    obeyed: Option<(Option<SocketAddr>, u64)>,
    /// The last revision that the owner has stored.
    stored: u64,
    held: Vec<HeldReply>,
}

impl KeyringState {
    /// Returns the state of a keyring that was not changed yet.
    pub(super) fn starting_at(revision: u64) -> Self {
        Self { revision, stored: revision, ..Self::default() }
    }
}

impl Gossip {
    /// Answers a request about our own keyring, and obeys it if it names the keyring's revision.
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

    /// Gives the keyring its next revision. What has not changed need not be stored again.
    fn replace_keyring(&mut self, changed: Keyring) {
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

    /// Handles the owner's report that it has stored the keyring in this revision ([`Event::KeyringChanged`]), or that it
    /// could not, for this reason.
    pub fn handle_keyring_stored(&mut self, now: Instant, revision: u64, error: Option<&str>) {
        self.now = now;
        let state = &mut self.keyring_state;
        if error.is_none() {
            state.stored = state.stored.max(revision);
        }
        let held = std::mem::take(&mut state.held).into_iter();
        // Revisions are stored in their order.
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

    /// Sends a message that is encrypted even if others are not yet.
    pub(super) fn send_secret(&mut self, to: SocketAddr, by_stream: bool, message: &Message) {
        let limit = if by_stream { MAX_STREAM_BYTES } else { self.options.datagram_bytes };
        let mut packer = self.sealer.packer(limit, true);
        if !packer.push(&packet::encode(message)) {
            self.counters.overflowed += 1;
            return;
        }
        let bytes = self.sealer.finish(packer);
        self.put_out(if by_stream { Transmit::Stream { to, bytes } } else { Transmit::Datagram { to, bytes } });
    }
}

/// Carries out an operation on a keyring. Fails, and leaves it as it is, if that is not possible.
fn change(ring: &mut Keyring, operation: &KeyOperation) -> Result<bool, KeyError> {
    match operation {
        KeyOperation::List => Ok(false),
        KeyOperation::Install(key) => ring.install(key.clone()),
        KeyOperation::Use(key) => ring.make_primary(key),
        KeyOperation::Remove(key) => ring.remove(key),
    }
}

/// Returns whether a key is among those that a member has told; if it has told none, it may be.
pub(super) fn may_have(keys: Option<&Vec<Key>>, key: &Key) -> bool {
    keys.is_none_or(|keys| keys.contains(key))
}
