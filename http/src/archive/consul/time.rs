//! Times of day in Consul's records: in the binary form of Go, or as timestamps of MessagePack.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};

use super::lenient::Lenient;

/// Seconds from the beginning of the year 1, where Go counts from, to that of 1970.
const BEFORE_1970: u64 = 62_135_596_800;

/// A time since the beginning of 1970; `None` for Go's zero, which stands for no time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Time(pub(super) Option<Duration>);

impl Time {
    /// Returns Go's form: its version, seconds, nanoseconds, and the mark of UTC.
    pub(super) fn encode(self) -> Vec<u8> {
        let (seconds, nanos) =
            self.0.map_or((0, 0), |time| (time.as_secs().saturating_add(BEFORE_1970), time.subsec_nanos()));
        [&[1][..], &seconds.to_be_bytes(), &nanos.to_be_bytes(), &[0xff; 2]].concat()
    }

    /// Reads any form, which its length tells.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let (seconds, nanos) = match bytes.len() {
            15 | 16 => (number(&bytes[1..9]), number(&bytes[9..13])),
            4 => (number(bytes) + BEFORE_1970, 0),
            8 => (number(bytes) % (1 << 34) + BEFORE_1970, number(bytes) >> 34),
            12 => (number(&bytes[4..]).wrapping_add(BEFORE_1970), number(&bytes[..4])),
            _ => return None,
        };
        Some(Self(
            (seconds > 0)
                .then(|| Duration::from_secs(seconds.saturating_sub(BEFORE_1970)) + Duration::from_nanos(nanos)),
        ))
    }
}

impl<'de> Lenient<'de> for Time {
    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyForm)
    }
}

struct AnyForm;

impl<'de> Visitor<'de> for AnyForm {
    type Value = Time;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a time")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Time, E> {
        Time::decode(bytes).ok_or_else(|| E::invalid_length(bytes.len(), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Time, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, extension: D) -> Result<Time, D::Error> {
        self.visit_bytes(&<(i8, Bytes)>::deserialize(extension)?.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_give_the_same_time() {
        let read = |bytes: &[u8]| Time::read(&mut rmp_serde::Deserializer::new(bytes)).unwrap();
        let time = Time(Some(Duration::new(258, 1)));
        for time in [time, Time(None)] {
            assert_eq!(read(&[&[0xaf], &time.encode()[..]].concat()), time);
        }
        assert_eq!(read(b"\xd7\xff\0\0\0\x04\0\0\x01\x02"), time);
        assert_eq!(read(b"\xac\0\0\0\x01\0\0\0\0\0\0\x01\x02"), time);
    }
}
