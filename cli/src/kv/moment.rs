//! The value of `-at`, `-from` and `-to`: a point in key history, given as an index, a time or an age.

use std::time::{Duration, UNIX_EPOCH};

use lictor_api::timestamp;
use lictor_core::duration;

use super::CommandError;
use super::selection::Selection;
use crate::client::Client;
use crate::flags;

/// A point in key history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    Index(u64),
    /// A time since the Unix epoch.
    Time(Duration),
}

impl Moment {
    /// Parses an index, an RFC 3339 time, or a duration that counts back from now.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        if let Ok(index) = flags::number(text) {
            return Ok(Self::Index(index));
        }
        if let Some(time) = timestamp::parse(&text.replacen(' ', "T", 1)) {
            // `kv history` prints whole seconds, and a time that is copied from there must include its version.
            let rest_of_second = Duration::from_nanos(if text.contains('.') { 0 } else { 999_999_999 });
            return Ok(Self::Time(time + rest_of_second));
        }
        let age = duration::parse_positive(text)
            .flatten()
            .ok_or("use an index, a time with a zone such as 2026-12-27T06:24:51Z, or an age such as 10m or 48h")?;
        Ok(Self::Time(UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(age)))
    }

    /// Returns the index. A time stands for the last change to `keys` at or before that time, and fails if the retained
    /// history has no such change.
    pub(super) fn resolve(self, client: &Client, keys: &Selection) -> Result<u64, CommandError> {
        let time = match self {
            Self::Index(index) => return Ok(index),
            Self::Time(time) => time,
        };
        let is_in_time = |text: &str| timestamp::parse(text).is_some_and(|changed| changed <= time);
        // Versions include their values, and the wanted version is usually recent.
        let mut limit = 32;
        loop {
            let history = client
                .call(|api| keys.history(api).versions(Some(limit)))
                .map_err(keys.failure("Cannot read the history of"))?;
            match history.versions.iter().find(|version| version.time.as_deref().is_some_and(is_in_time)) {
                Some(version) if version.index >= history.since => return Ok(version.index),
                None if history.next.is_some() => limit = limit.saturating_mul(8),
                _ => {
                    return Err(CommandError::error(format!(
                        "The history of {keys} has no state that is known to be that old. To select the oldest \
                         retained state, use the index {}",
                        history.since
                    )));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_is_an_index_and_a_time_needs_a_zone() {
        assert_eq!(Moment::parse("0"), Ok(Moment::Index(0)));
        assert_eq!(Moment::parse("1970-01-01T00:00:07.5Z"), Ok(Moment::Time(Duration::from_millis(7500))));
        assert_eq!(Moment::parse("1970-01-01 01:00:07+01:00"), Ok(Moment::Time(Duration::new(7, 999_999_999))));
        for text in ["", "-5", "-5m", "2026-12-27", "2026-12-27T06:24:51", "yesterday"] {
            assert!(Moment::parse(text).is_err(), "{text}");
        }
    }
}
