//! The text form of a join token: a prefix with the version, then the fields and their CRC-32C in URL-safe base64.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lictor_base::codec;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::limits::MAX_SERVERS;
use crate::api::enrollment::{CreatedToken, Fingerprint, Role, Secret};

/// The start of a join token, which lets secret scanners recognize one.
const PREFIX: &str = "lictor1_";

/// The maximum length of a join token's text, in bytes.
const MAX_TEXT_BYTES: usize = 8 << 10;

/// Everything that a machine needs to find, verify and join a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The datacenter's name.
    pub datacenter: String,
    /// The cluster's DNS domain, without a trailing dot.
    pub domain: String,
    /// The role that the token grants. The cluster's record of the token decides, not this copy.
    pub role: Role,
    /// The servers' addresses, as `host:port`.
    pub servers: Vec<String>,
    /// The CA that must have signed the server's certificate.
    pub pin: Fingerprint,
    /// The non-secret ID.
    pub id: Uuid,
    /// The secret.
    pub secret: Secret<[u8; 32]>,
}

/// The reason why a text is not a join token. It never quotes the text, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJoinToken {
    /// The text is empty.
    #[error("the join token is empty: create one with `lictor join-token create`")]
    Empty,
    /// The text lacks the prefix.
    #[error("the text is not a join token, which begins with \"{PREFIX}\": create one with `lictor join-token create`")]
    OtherText,
    /// The prefix has another version.
    #[error("the join token is mistyped, or comes from a newer release: copy it again, or upgrade this machine")]
    OtherVersion,
    /// The checksum or the encoding is wrong.
    #[error("the join token is mistyped or incomplete: copy the whole line that `lictor join-token create` printed")]
    Mistyped,
}

impl JoinToken {
    /// Builds the join token that the cluster has created. `domain` is the cluster's DNS domain.
    #[must_use]
    pub fn from_created(created: &CreatedToken, domain: &str) -> Self {
        Self {
            datacenter: created.datacenter.clone(),
            domain: domain.trim_end_matches('.').to_ascii_lowercase(),
            role: created.token.role,
            servers: created.servers.iter().map(ToString::to_string).collect(),
            pin: created.token.pin,
            id: created.token.id,
            secret: created.secret.clone(),
        }
    }

    /// Returns the text, which contains the secret and the first [`MAX_SERVERS`] addresses.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut token = self.clone();
        token.servers.truncate(MAX_SERVERS);
        let mut bytes = codec::encode(&token);
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses the text, ignoring the white space around it.
    ///
    /// # Errors
    /// Fails if the text is not exactly what [`encode`](Self::encode) has returned.
    pub fn parse(text: &str) -> Result<Self, InvalidJoinToken> {
        let text = text.trim();
        let Some(encoded) = text.strip_prefix(PREFIX) else {
            let version = text.strip_prefix("lictor").and_then(|rest| rest.split_once('_'));
            return Err(match version {
                _ if text.is_empty() => InvalidJoinToken::Empty,
                Some((version, _)) if version.parse::<u8>().is_ok() => InvalidJoinToken::OtherVersion,
                _ => InvalidJoinToken::OtherText,
            });
        };
        Self::decode(encoded).ok_or(InvalidJoinToken::Mistyped)
    }

    fn decode(encoded: &str) -> Option<Self> {
        if encoded.len() > MAX_TEXT_BYTES {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (fields, checksum) = bytes.split_last_chunk()?;
        if crc32c::crc32c(fields) != u32::from_be_bytes(*checksum) {
            return None;
        }
        codec::decode(fields).ok().filter(Self::is_well_formed)
    }

    /// Returns whether the names are safe to print and to write to a configuration file.
    fn is_well_formed(&self) -> bool {
        let is_plain = |text: &String| {
            !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:[]%".contains(&byte))
        };
        self.servers.len() <= MAX_SERVERS && self.servers.iter().chain([&self.datacenter, &self.domain]).all(is_plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            datacenter: "dc1".to_owned(),
            domain: "consul".to_owned(),
            role: Role::Server,
            servers: vec!["10.0.0.1:8300".to_owned(), "[fd00::2]:8300".to_owned()],
            pin: Fingerprint([1; 32]),
            id: Uuid::from_u128(2),
            secret: Secret([77; 32]),
        }
    }

    #[test]
    fn text_round_trips() {
        assert_eq!(JoinToken::parse(&format!(" {}\r\n", token().encode())), Ok(token()));
        assert!(!format!("{:?}", token()).contains("77"));

        let many = JoinToken { servers: vec!["a:1".to_owned(); 100], ..token() };
        assert_eq!(JoinToken::parse(&many.encode()).unwrap().servers.len(), MAX_SERVERS);
    }

    #[test]
    fn every_typo_is_detected() {
        let text = token().encode();
        for at in 0..text.len() {
            let (before, after) = (&text[..at], &text[at + 1..]);
            assert!(JoinToken::parse(before).is_err(), "cut at {at}");
            assert!(JoinToken::parse(&format!("{before}{after}")).is_err(), "omission at {at}");
            for typo in ('!'..='~').filter(|typo| !text[at..].starts_with(*typo)) {
                assert!(JoinToken::parse(&format!("{before}{typo}{after}")).is_err(), "{typo} at {at}");
            }
        }
    }

    #[test]
    fn other_texts_get_their_own_errors() {
        let quoted = JoinToken { datacenter: "dc1\"\nserver = true".to_owned(), ..token() }.encode();
        for (text, expected) in [
            ("\n", InvalidJoinToken::Empty),
            ("6f1c1f0e-7c0a-4a57-8d0e-0d1b8f6f2a11", InvalidJoinToken::OtherText),
            ("lictor2_AAAA", InvalidJoinToken::OtherVersion),
            ("lictor1_", InvalidJoinToken::Mistyped),
            (&quoted, InvalidJoinToken::Mistyped),
        ] {
            assert_eq!(JoinToken::parse(text), Err(expected), "{text}");
        }
    }
}
