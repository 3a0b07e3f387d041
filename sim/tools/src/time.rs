//! Options that take a time, and the time that this process has used.

/// Parses a time with a unit, or a number of seconds. Returns whole seconds.
pub(crate) fn parse_seconds(text: &str) -> Result<u64, &'static str> {
    let seconds = text.parse().ok().or_else(|| Some(humantime::parse_duration(text).ok()?.as_secs()));
    seconds.ok_or("expected a number of seconds or a time with a unit, such as 900 or 15m")
}

/// Returns the CPU time that this process has used, in seconds.
pub(crate) fn processor_seconds() -> f64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}
