//! Parses the timestamps in requests and command-line options.

use std::time::{Duration, UNIX_EPOCH};

/// Parses an RFC 3339 timestamp with any zone offset, as the time since the Unix epoch.
/// `humantime` supports only UTC.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    let utc = |text: &str| humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok();
    if text.ends_with('Z') {
        return utc(text);
    }
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let (sign, offset) = zone.split_at_checked(1)?;
    let (local, offset) = (utc(&format!("{local}Z"))?, utc(&format!("1970-01-01T{offset}:00Z"))?);
    match sign {
        "+" => local.checked_sub(offset),
        "-" => local.checked_add(offset),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_parse_in_any_time_zone() {
        for text in ["1970-01-02T00:00:00.5Z", "1970-01-02T05:30:00.500+05:30", "1970-01-01T16:00:00.5-08:00"] {
            assert_eq!(parse(text), Some(Duration::from_millis(86_400_500)), "{text}");
        }
        for text in ["tomorrow", "1970-01-02T00:00:00", "1970-01-02T00:00:00+0530", "ääääx"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
