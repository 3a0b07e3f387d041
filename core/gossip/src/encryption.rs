//! Packet encryption: AES-GCM protects all messages in a datagram or a stream.
//!
//! A member with a [`Keyring`] encrypts every outgoing packet with the primary key, and accepts packets that were
//! encrypted with any of its keys. The packet header and the pool's name are authenticated along with the messages, so
//! a packet cannot be replayed in another pool that has the same keys. Packets that are unencrypted, modified, or
//! encrypted with an unknown key are dropped and counted by reason ([`Counters`](super::Counters)).
//!
//! Encryption does not prevent replays within a pool. Replays are harmless, because gossip must already tolerate late
//! and duplicate packets. Old claims are ignored, user events are delivered once, and a keyring change is applied once
//! ([`key_query`](crate::key_query)).
//!
//! # Enabling encryption
//!
//! A running pool enables encryption in three rolling restarts:
//!
//! 1. With [`verify_incoming`](Encryption::verify_incoming) and [`verify_outgoing`](Encryption::verify_outgoing) off,
//!    all agents load the key but still send plaintext.
//! 2. With `verify_outgoing` on, agents encrypt their packets but still accept plaintext.
//! 3. With both on, agents accept only encrypted packets.
//!
//! # Nonces do not repeat
//!
//! An attacker who sees two packets with the same key and nonce learns about their contents and can forge other
//! packets. The members of a pool share a key, but have no shared counter. Each packet therefore gets a random 96-bit
//! nonce, from a generator that is used for nothing else. The generator is as good as true randomness under two
//! conditions:
//!
//! - **No two generators have the same seed.** Each generator is seeded with 256 bits from the operating system, which
//!   the driver passes to [`Gossip::encrypt`]. A 64-bit seed would not be enough: over years of agent starts, the
//!   chance of a duplicate seed is not negligible, and a duplicate would repeat *all* nonces. The generator's state is
//!   never stored, so a restart cannot resume an old sequence either.
//! - **One key does not encrypt too many packets.** The probability of a collision among n random nonces is about n² /
//!   2⁹⁷. A pool of 1,000 members sends 7,000 packets per second, or 2³⁸ per year, which gives a chance of one in two
//!   million. The count starts over with each key, so a yearly key rotation keeps the risk at that level.

use bytes::Bytes;

use super::Gossip;
use super::key_request::KeyringState;
use super::keyring::{Keyring, NONCE_BYTES, TAG_BYTES};
use super::label::Label;
use super::message::Message;
use super::packet::{self, Form, Malformed, Packer};
use lictor_base::rng::Rng;

/// A member's packet encryption settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encryption {
    /// The keys for encrypting and decrypting packets.
    pub keyring: Keyring,
    /// Whether unencrypted incoming packets are dropped.
    pub verify_incoming: bool,
    /// Whether outgoing packets are encrypted. Packets that contain keys are always encrypted.
    pub verify_outgoing: bool,
}

/// A decoded packet.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) label: Label,
    pub(super) messages: Vec<Message>,
    /// Whether the packet was encrypted, which proves that the sender has one of the keyring's keys.
    pub(super) is_encrypted: bool,
}

impl Opened {
    fn decode(body: &[u8], is_encrypted: bool) -> Result<Self, Malformed> {
        let (label, rest) = Label::split(body).ok_or(Malformed::Body)?;
        Ok(Self { label, messages: packet::messages(rest)?, is_encrypted })
    }
}

/// The codec for one pool's packets. It encodes, decodes, encrypts and decrypts them.
#[derive(Debug)]
pub(super) struct Sealer {
    pool: u32,
    /// The associated data of encrypted packets: the packet header and the pool's name.
    context: Vec<u8>,
    pub(super) encryption: Option<Encryption>,
    nonces: Rng,
}

impl Sealer {
    /// Creates a sealer with encryption disabled.
    pub(super) fn new(pool: u32, name: &str) -> Self {
        let context = [&packet::header(pool, Form::Encrypted), name.as_bytes()].concat();
        Self { pool, context, encryption: None, nonces: Rng::seeded(0) }
    }

    /// Returns the form of an outgoing packet: encrypted or plaintext. `is_secret` forces encryption if there is a
    /// keyring.
    fn form(&self, is_secret: bool) -> Form {
        let encrypts = |encryption: &Encryption| encryption.verify_outgoing || is_secret;
        if self.encryption.as_ref().is_some_and(encrypts) { Form::Encrypted } else { Form::Plain }
    }

    /// Returns the number of bytes that a packet needs in addition to its messages.
    pub(super) fn overhead(&self) -> usize {
        self.form(false).overhead()
    }

    /// Starts a packet of at most `limit` bytes.
    pub(super) fn packer(&self, limit: usize, is_secret: bool) -> Packer {
        Packer::with_form(self.pool, limit, self.form(is_secret))
    }

    /// Finishes a packet, encrypting it if required.
    pub(super) fn finish(&mut self, packer: Packer) -> Bytes {
        match &self.encryption {
            Some(encryption) if packer.form() == Form::Encrypted => {
                let (nonce, context) = (self.nonces.bytes(), &self.context);
                packer.seal(nonce, |text| encryption.keyring.primary().encrypt(nonce, context, text))
            }
            _ => packer.finish(),
        }
    }

    /// Decodes a packet, decrypting it if required.
    pub(super) fn open(&self, bytes: &[u8]) -> Result<Opened, Malformed> {
        match (packet::form(self.pool, bytes)?, &self.encryption) {
            (Form::Plain, Some(encryption)) if encryption.verify_incoming => Err(Malformed::Unencrypted),
            (Form::Plain, _) => Opened::decode(packet::plain_body(self.pool, bytes)?, false),
            (Form::Encrypted, None) => Err(Malformed::Encrypted),
            (Form::Encrypted, Some(encryption)) => {
                let (nonce, text, tag) = split(bytes).ok_or(Malformed::Magic)?;
                // This allocation is bounded by the received bytes, not by a length field.
                let mut text = text.to_vec();
                if !encryption.keyring.decrypt(nonce, &self.context, &mut text, tag) {
                    return Err(Malformed::Undecryptable);
                }
                Opened::decode(&text, true)
            }
        }
    }
}

/// Splits an encrypted packet into its nonce, ciphertext and tag.
fn split(bytes: &[u8]) -> Option<([u8; NONCE_BYTES], &[u8], [u8; TAG_BYTES])> {
    let (nonce, rest) = bytes.get(packet::PREFIX_BYTES..)?.split_first_chunk()?;
    let (text, tag) = rest.split_last_chunk()?;
    Some((*nonce, text, *tag))
}

impl Gossip {
    /// Enables packet encryption. Call this before joining a pool. `entropy` seeds the nonces. It must be 32 random
    /// bytes from the operating system, and must never be reused in another run.
    pub fn encrypt(&mut self, encryption: Encryption, entropy: [u8; 32]) {
        self.sealer.encryption = Some(encryption);
        self.sealer.nonces = Rng::from_entropy(entropy);
        // Clear the top bit so that the revision cannot wrap around, which keeps revisions ordered.
        self.keyring_state = KeyringState::starting_at(self.rng.u64() >> 1);
    }

    /// Decodes a packet with this member's keys, without handling it. Simulations use this to observe the protocol.
    #[doc(hidden)]
    #[must_use]
    pub fn decode(&self, bytes: &[u8]) -> Option<Vec<Message>> {
        self.sealer.open(bytes).ok().map(|opened| opened.messages)
    }

    /// Returns the encryption settings, or `None` if there is no key.
    #[must_use]
    pub const fn encryption(&self) -> Option<&Encryption> {
        self.sealer.encryption.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyring::Key;

    fn key(n: u8) -> Key {
        Key::new(&[n; 16]).unwrap()
    }

    fn sealer(pool: &str, keys: &[u8]) -> Sealer {
        let mut sealer = Sealer::new(crc32c::crc32c(pool.as_bytes()), pool);
        if !keys.is_empty() {
            let keyring = Keyring::new(keys.iter().map(|n| key(*n))).unwrap();
            sealer.encryption = Some(Encryption { keyring, verify_incoming: true, verify_outgoing: true });
            sealer.nonces = Rng::from_entropy([9; 32]);
        }
        sealer
    }

    fn packet(sealer: &mut Sealer, seq: u64) -> Bytes {
        let mut packer = sealer.packer(1400, false);
        assert!(packer.push(&packet::encode(&Message::Nack { seq })));
        sealer.finish(packer)
    }

    fn opens(sealer: &Sealer, bytes: &[u8]) -> Result<(Vec<Message>, bool), Malformed> {
        sealer.open(bytes).map(|opened| (opened.messages, opened.is_encrypted))
    }

    #[test]
    fn packet_is_decrypted_with_any_key_of_its_pool() {
        let mut sender = sealer("lan:dc1", &[1, 2]);
        let sent = packet(&mut sender, 7);
        let messages = vec![Message::Nack { seq: 7 }];
        assert_eq!(opens(&sender, &sent), Ok((messages.clone(), true)));
        assert_eq!(opens(&sealer("lan:dc1", &[2, 1]), &sent), Ok((messages.clone(), true)));
        assert_eq!(opens(&sealer("lan:dc1", &[2]), &sent), Err(Malformed::Undecryptable));
        assert_eq!(opens(&sealer("lan:dc1", &[]), &sent), Err(Malformed::Encrypted));
        assert_eq!(opens(&sealer("lan:dc2", &[1]), &sent), Err(Malformed::ForeignPool));
        let plain = packet(&mut sealer("lan:dc1", &[]), 7);
        assert_eq!(opens(&sender, &plain), Err(Malformed::Unencrypted));
        sender.encryption.as_mut().unwrap().verify_incoming = false;
        assert_eq!(opens(&sender, &plain), Ok((messages, false)));
    }

    #[test]
    fn name_of_the_pool_is_authenticated() {
        // If the name were not authenticated, two pools whose names have the same checksum would accept each other's
        // packets.
        let sent = packet(&mut Sealer { pool: 7, ..sealer("lan:dc1", &[1]) }, 1);
        let other = Sealer { pool: 7, ..sealer("lan:dc2", &[1]) };
        assert_eq!(opens(&other, &sent), Err(Malformed::Undecryptable));
    }

    #[test]
    fn every_changed_or_missing_byte_is_noticed() {
        let mut sender = sealer("lan:dc1", &[1]);
        let sent = packet(&mut sender, 7).to_vec();
        for at in 0..sent.len() {
            let mut tampered = sent.clone();
            tampered[at] ^= 4;
            assert!(sender.open(&tampered).is_err(), "byte {at}");
            assert!(sender.open(&sent[..at]).is_err(), "cut to {at}");
        }
    }

    #[test]
    fn plain_text_stays_plain_until_outgoing_packets_are_encrypted() {
        let mut sender = sealer("lan:dc1", &[1]);
        sender.encryption.as_mut().unwrap().verify_outgoing = false;
        let sent = packet(&mut sender, 7);
        assert!(packet::open(sender.pool, &sent).is_ok());
        let mut packer = sender.packer(1400, true);
        assert!(packer.push(&packet::encode(&Message::Nack { seq: 1 })));
        let secret = sender.finish(packer);
        assert_eq!(packet::open(sender.pool, &secret), Err(Malformed::Encrypted));
    }

    #[test]
    fn packets_have_unique_nonces_and_respect_the_size_limit() {
        let mut sender = sealer("lan:dc1", &[1]);
        let sent: std::collections::BTreeSet<Bytes> = (0..1000).map(|_| packet(&mut sender, 7)).collect();
        assert_eq!(sent.len(), 1000, "the same message twice gives the same packet twice");
        let mut packer = sender.packer(100, false);
        let message = packet::encode(&Message::Nack { seq: 1 });
        while packer.push(&message) {}
        assert!((98..=100).contains(&sender.finish(packer).len()));
    }

    #[test]
    fn encrypted_packet_matches_the_version_2_sample() {
        let mut sealer = sealer("lan:dc1", &[7]);
        let encoded = [("Nack".to_owned(), packet(&mut sealer, 300).to_vec())];
        let samples = include_str!("../samples/encrypted-2.txt");
        lictor_samples::assert_same("version 2 of gossip packets", samples, encoded);
        assert_eq!(sealer.open(&lictor_samples::read(samples)[0].1).unwrap().messages, [Message::Nack { seq: 300 }]);
    }
}
