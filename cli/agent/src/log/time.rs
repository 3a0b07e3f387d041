//! Formats the current time for log lines and statistics.

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// Returns the current time in UTC, such as `2016-12-21T10:30:00.123456Z`.
pub(crate) fn timestamp() -> String {
    let mut time = String::new();
    // Writing to a `String` cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    time
}

/// Returns the current time in UTC in Go's format, such as `2016-12-21 10:30:00.123456 +0000 UTC`.
pub(crate) fn go_time() -> String {
    timestamp().replace('T', " ").replace('Z', " +0000 UTC")
}
