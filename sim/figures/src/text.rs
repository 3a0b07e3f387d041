//! Describes figures for people.

use std::time::Duration;

use crate::figures::{Figures, Period};

/// The label and the description of each figure that is a [`Period`].
pub(crate) const OUTAGE: (&str, &str) = ("outage", "longest time without a successful write");
pub(crate) const TAKEOVER: (&str, &str) = ("locks", "longest time until a lock had a new holder");
pub(crate) const REMOVAL: (&str, &str) = ("service", "longest time until a dead instance left discovery");

pub(crate) const LATENCY: &str = "latency";

/// The description of the outage of a run without writes.
pub(crate) const NO_WRITES: &str = "not measured, because no client tried to write";

/// A label of up to seven letters, and the text that follows it.
pub type Line = (&'static str, String);

/// Formats a duration with about three significant digits.
#[must_use]
pub fn span(duration: Duration) -> String {
    let (value, unit) = match duration.as_micros() {
        ..1_000 => return format!("{} µs", duration.as_micros()),
        1_000..1_000_000 => (duration.as_secs_f64() * 1e3, "ms"),
        _ => (duration.as_secs_f64(), "s"),
    };
    let scale = if value < 10.0 {
        100.0
    } else if value < 100.0 {
        10.0
    } else {
        1.0
    };
    format!("{} {unit}", (value * scale).round() / scale)
}

impl Period {
    /// Formats the length, and says if it is only a lower bound.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("{}{}", if self.is_complete { "" } else { "at least " }, span(self.length))
    }

    /// Describes an outage that is longer than a plan allows.
    #[must_use]
    pub fn describe_excess(&self, max_outage: Duration) -> String {
        let seconds = |time: Duration| format!("{}.{:03}", time.as_secs(), time.subsec_millis());
        format!(
            "no write succeeded for {}, from {} s to {} s, but `max_outage` is {}",
            span(self.length),
            seconds(self.start),
            seconds(self.end()),
            span(max_outage)
        )
    }
}

impl Figures {
    /// Describes the times that a run has measured. The first line is the outage.
    #[must_use]
    pub fn lines(&self) -> Vec<Line> {
        let line = |(label, meaning), period: Option<Period>| {
            period
                .map(|it| (label, format!("{meaning}: {}, starting at {:.3} s", it.describe(), it.start.as_secs_f64())))
        };
        let outage = line(OUTAGE, self.write_outage).unwrap_or_else(|| (OUTAGE.0, NO_WRITES.to_owned()));
        let latency = self.write_latency.map(|it| {
            let [median, p99, worst] = [it.median, it.p99, it.worst].map(span);
            (LATENCY, format!("successful writes: median {median}, 99th percentile {p99}, worst {worst}"))
        });
        let lines = [Some(outage), latency, line(TAKEOVER, self.lock_takeover), line(REMOVAL, self.discovery_removal)];
        lines.into_iter().flatten().collect()
    }
}
