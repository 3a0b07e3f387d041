//! Converts the result of a check run into the check's status and output. The output uses Consul's wording.

use crate::api::health::{CRITICAL, PASSING, WARNING};
use crate::log_text::redact;
use crate::services::check_run::{CheckKind, CheckResult};
use crate::time::Duration;

/// Converts the result of a health check run to the check's status and output text. `limit` is the maximum number of
/// output bytes to keep.
pub(super) fn of(kind: &CheckKind, timeout: Duration, limit: usize, result: CheckResult) -> (&'static str, String) {
    let kind = kind.plain();
    match result {
        CheckResult::Answered { status, reason, body } => {
            let state = match status {
                200..=299 => PASSING,
                429 => WARNING,
                _ => CRITICAL,
            };
            let (method, url) = match kind {
                CheckKind::Http { method, url, .. } => (method.as_str(), redact(url, &[])),
                _ => ("GET", "".into()),
            };
            let body = String::from_utf8_lossy(&body[body.len().saturating_sub(limit)..]);
            (state, format!("HTTP {method} {url}: {status} {reason} Output: {body}"))
        }
        CheckResult::Connected => {
            let output = match kind {
                CheckKind::Grpc { address, service, .. } if service.is_empty() => {
                    format!("gRPC check {address}: success")
                }
                CheckKind::Grpc { address, service, .. } => format!("gRPC check {address}/{service}: success"),
                CheckKind::Udp { address } => format!("UDP connect {address}: Success"),
                CheckKind::H2Ping { .. } => "HTTP2 ping was successful".to_owned(),
                CheckKind::Tcp { address } => format!("TCP connect {address}: Success"),
                _ => String::new(),
            };
            (PASSING, output)
        }
        CheckResult::Exited { code, output, total } => {
            let state = match code {
                Some(0) => PASSING,
                Some(1) => WARNING,
                _ => CRITICAL,
            };
            let tail = &output[output.len().saturating_sub(limit)..];
            let text = String::from_utf8_lossy(tail);
            let total = total.max(output.len() as u64);
            if total > tail.len() as u64 {
                (state, format!("Captured {} of {total} bytes\n...\n{text}", tail.len()))
            } else {
                (state, text.into_owned())
            }
        }
        CheckResult::TimedOut => (CRITICAL, timed_out(timeout, "")),
        CheckResult::Failed { reason } => (CRITICAL, truncate(redact(&reason, &[]).into_owned(), limit)),
    }
}

/// Returns the output of a run that has timed out, after it has printed `printed`.
pub(super) fn timed_out(timeout: Duration, printed: &str) -> String {
    let separator = if printed.is_empty() { "" } else { "\n\n" };
    format!("Timed out ({}) running check{separator}{printed}", duration(timeout))
}

/// Truncates output that exceeds `limit` and appends a note about the truncation.
pub(super) fn truncate(output: String, limit: usize) -> String {
    if output.len() <= limit {
        return output;
    }
    let mut end = limit;
    while !output.is_char_boundary(end) {
        end -= 1;
    }
    format!("{} ... (captured {end} of {} bytes)", &output[..end], output.len())
}

/// Returns the output of a check whose TTL has expired.
pub(super) fn ttl_expired(last: &str) -> String {
    if last.is_empty() {
        "TTL expired".to_owned()
    } else {
        format!("TTL expired (last output before timeout follows): {last}")
    }
}

/// Formats a duration as Go does: `1m30s`, `1.5s`, `500ms`.
fn duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let decimal = |unit: u128| {
        let fraction = format!("{:0width$}", nanos % unit, width = unit.ilog10() as usize);
        let fraction = fraction.trim_end_matches('0');
        if fraction.is_empty() || unit == 1 { String::new() } else { format!(".{fraction}") }
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}{}µs", nanos / 1_000, decimal(1_000)),
        1_000_000..1_000_000_000 => format!("{}{}ms", nanos / 1_000_000, decimal(1_000_000)),
        _ => {
            let seconds = duration.as_secs();
            let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
            let rest = format!("{}{}s", seconds % 60, decimal(1_000_000_000));
            match (hours, minutes) {
                (0, 0) => rest,
                (0, _) => format!("{minutes}m{rest}"),
                _ => format!("{hours}h{minutes}m{rest}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::services::check_run::{Command, OUTPUT_BYTES};

    fn http() -> CheckKind {
        CheckKind::Http {
            url: "http://x/f".into(),
            method: "GET".into(),
            header: Default::default(),
            body: String::new(),
            tls_skip_verify: false,
        }
    }

    #[test]
    fn http_status_code_determines_check_status() {
        for (status, reason, state) in [
            (200, "OK", PASSING),
            (204, "No Content", PASSING),
            (299, "", PASSING),
            (301, "Moved Permanently", CRITICAL),
            (429, "Too Many Requests", WARNING),
            (500, "Internal Server Error", CRITICAL),
            (199, "", CRITICAL),
        ] {
            let result =
                CheckResult::Answered { status, reason: reason.into(), body: Bytes::from_static(b"all is well") };
            let (found, output) = of(&http(), Duration::ZERO, OUTPUT_BYTES, result);
            assert_eq!(found, state, "{status}");
            assert_eq!(output, format!("HTTP GET http://x/f: {status} {reason} Output: all is well"));
        }
    }

    #[test]
    fn exit_code_determines_status_and_long_output_is_truncated() {
        let kind = CheckKind::Command(Command::Shell("x".into()));
        let run = |code, output: &str, total| {
            let output = Bytes::copy_from_slice(output.as_bytes());
            of(&kind, Duration::ZERO, OUTPUT_BYTES, CheckResult::Exited { code, output, total })
        };
        assert_eq!(run(Some(0), "fine\n", 5), (PASSING, "fine\n".into()));
        assert_eq!(run(Some(1), "hm\n", 3), (WARNING, "hm\n".into()));
        assert_eq!(run(Some(255), "", 0), (CRITICAL, String::new()));
        assert_eq!(run(None, "", 0).0, CRITICAL);
        let tail = "x".repeat(OUTPUT_BYTES);
        assert_eq!(run(Some(0), &tail, 9_000).1, format!("Captured 4096 of 9000 bytes\n...\n{tail}"));
        let shorter = CheckResult::Exited { code: Some(0), output: Bytes::from_static(b"abcdef"), total: 6 };
        assert_eq!(of(&kind, Duration::ZERO, 4, shorter), (PASSING, "Captured 4 of 6 bytes\n...\ncdef".into()));
        let more = format!("a{tail}");
        assert_eq!(run(Some(0), &more, 0).1, format!("Captured 4096 of 4097 bytes\n...\n{tail}"));
    }

    #[test]
    fn connections_and_failures_are_described() {
        let tcp = CheckKind::Tcp { address: "h:1".into() };
        assert_eq!(
            of(&tcp, Duration::ZERO, OUTPUT_BYTES, CheckResult::Connected),
            (PASSING, "TCP connect h:1: Success".into())
        );
        let failed = CheckResult::Failed { reason: "connection refused".into() };
        assert_eq!(of(&tcp, Duration::ZERO, OUTPUT_BYTES, failed), (CRITICAL, "connection refused".into()));
        let late = of(&tcp, Duration::from_secs(30), OUTPUT_BYTES, CheckResult::TimedOut);
        assert_eq!(late, (CRITICAL, "Timed out (30s) running check".into()));
    }

    #[test]
    fn long_output_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate("A".repeat(4096), OUTPUT_BYTES), "A".repeat(4096));
        assert_eq!(
            truncate("B".repeat(4097), OUTPUT_BYTES),
            format!("{} ... (captured 4096 of 4097 bytes)", "B".repeat(4096))
        );
        let odd = format!("a{}", "é".repeat(3000));
        let cut = truncate(odd, OUTPUT_BYTES);
        assert!(cut.ends_with(" ... (captured 4095 of 6001 bytes)"), "{}", &cut[4000..]);
    }

    #[test]
    fn durations_are_formatted_like_go() {
        for (nanos, text) in [
            (0_u64, "0s"),
            (7, "7ns"),
            (1_500, "1.5µs"),
            (500_000_000, "500ms"),
            (1_500_000_000, "1.5s"),
            (30_000_000_000, "30s"),
            (60_000_000_000, "1m0s"),
            (90_000_000_000, "1m30s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanos)), text);
        }
    }
}
