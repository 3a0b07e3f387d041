//! The compact form in which packets carry a [label](crate::boundary).

use super::member::Tags;

/// The message kind of a label. The body is one CRC-32C for each tag, little endian.
const KIND: u8 = 16;

/// The maximum number of tags in a label.
const MAX_TAGS: usize = 8;

/// The checksums of the tags that identify a pool.
#[derive(Clone, Debug, Default)]
pub(super) struct Label(Vec<[u8; 4]>);

impl Label {
    pub(super) fn of(keys: &[&str], tags: &Tags) -> Self {
        let checksum =
            |key: &&str| Some(crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), tags.get(*key)?.as_bytes()));
        Self(keys.iter().filter_map(checksum).map(u32::to_le_bytes).take(MAX_TAGS).collect())
    }

    /// Splits the body of a packet into its label, which may be empty, and its messages. Returns `None` if the
    /// label is malformed.
    pub(super) fn split(body: &[u8]) -> Option<(Self, &[u8])> {
        let [KIND, length, rest @ ..] = body else { return Some((Self::default(), body)) };
        let (label, messages) = rest.split_at_checked(usize::from(*length))?;
        match label.as_chunks() {
            (checksums, []) if (1..=MAX_TAGS).contains(&checksums.len()) => Some((Self(checksums.to_vec()), messages)),
            _ => None,
        }
    }

    /// Encodes the label like a message. An empty label takes no bytes.
    pub(super) fn encode(&self) -> Vec<u8> {
        let body = self.0.as_flattened();
        if body.is_empty() { Vec::new() } else { [&[KIND, body.len() as u8], body].concat() }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        !self.0.is_empty() && !other.0.is_empty() && !self.0.iter().any(|checksum| other.0.contains(checksum))
    }
}
