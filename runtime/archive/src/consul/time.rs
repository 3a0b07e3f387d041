//! Timestamps in Consul's records, encoded either in Go's binary time format or as MessagePack timestamps.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};

use super::lenient::Lenient;

/// The last second that RFC 3339 can express.
const LAST_TIME: Duration = Duration::from_secs(253_402_300_799);

/// The number of seconds from Go's epoch (the start of year 1) to the Unix epoch.
const BEFORE_1970: u64 = 62_135_596_800;

/// A timestamp with a time zone. The first field is the time since the Unix epoch, or `None` for Go's zero time, which
/// means "not set". The second field is the zone's offset in minutes east of UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Time(pub(super) Option<Duration>, pub(super) i16);

impl Time {
    /// Combines `time` with the zone offset of `text`, an RFC 3339 timestamp. Uses UTC if `text` has no offset.
    pub(super) fn in_zone_of(time: Duration, text: &str) -> Self {
        let zone = text.len().checked_sub("+00:00".len()).and_then(|at| text.get(at..)).unwrap_or_default();
        let minutes = zone.split_once(':').filter(|_| zone.starts_with(['+', '-'])).and_then(|(hours, minutes)| {
            let minutes = hours[1..].parse::<i16>().ok()? * 60 + minutes.parse::<i16>().ok()?;
            Some(if zone.starts_with('-') { -minutes } else { minutes })
        });
        Self(Some(time), minutes.unwrap_or(0))
    }

    /// Formats the time in RFC 3339 with its zone offset, as Go does. Returns `None` if the time is unset or in UTC.
    pub(super) fn with_zone(self) -> Option<String> {
        let (time, minutes) = (self.0?, self.1.unsigned_abs());
        let offset = Duration::from_secs(u64::from(minutes) * 60);
        let (sign, local) =
            if self.1 < 0 { ('-', time.checked_sub(offset)?) } else { ('+', time.checked_add(offset)?) };
        let utc = humantime::format_rfc3339(std::time::UNIX_EPOCH + local.min(LAST_TIME)).to_string();
        let text = utc.trim_end_matches('Z');
        let text = if text.contains('.') { text.trim_end_matches('0') } else { text };
        (minutes > 0).then(|| format!("{text}{sign}{:02}:{:02}", minutes / 60, minutes % 60))
    }

    /// Encodes the time in Go's binary format: the version, seconds, nanoseconds and zone offset. The offset is -1 for
    /// UTC.
    pub(super) fn encode(self) -> Vec<u8> {
        let (seconds, nanos) =
            self.0.map_or((0, 0), |time| (time.as_secs().saturating_add(BEFORE_1970), time.subsec_nanos()));
        let zone = if self.1 == 0 { -1 } else { self.1 };
        [&[1][..], &seconds.to_be_bytes(), &nanos.to_be_bytes(), &zone.to_be_bytes()].concat()
    }

    /// Decodes any of the supported formats. The length identifies the format.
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
            bytes
                .get(13..15)
                .map(|zone| i16::from_be_bytes([zone[0], zone[1]]))
                .filter(|zone| *zone != -1)
                .unwrap_or(0),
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
    fn zone_is_kept() {
        let time = Duration::from_millis(86_400_500);
        for text in ["1970-01-02T05:30:00.5+05:30", "1970-01-01T23:30:00.5-00:30"] {
            assert_eq!(Time::in_zone_of(time, text).with_zone().as_deref(), Some(text));
        }
        assert_eq!(["", "1970-01-02T00:00:00.5Z"].map(|text| Time::in_zone_of(time, text).with_zone()), [None, None]);
    }

    #[test]
    fn all_encodings_give_the_same_time() {
        let read = |bytes: &[u8]| Time::read(&mut rmp_serde::Deserializer::new(bytes)).unwrap();
        let time = Time(Some(Duration::new(258, 1)), 0);
        for time in [time, Time(None, 0), Time(time.0, -570)] {
            assert_eq!(read(&[&[0xaf], &time.encode()[..]].concat()), time);
        }
        assert_eq!(read(b"\xd7\xff\0\0\0\x04\0\0\x01\x02"), time);
        assert_eq!(read(b"\xac\0\0\0\x01\0\0\0\0\0\0\x01\x02"), time);
    }
}
