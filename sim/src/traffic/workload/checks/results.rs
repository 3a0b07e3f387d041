//! Generates the results of health check runs.

use bytes::Bytes;
use lictor_core::check_run::{CheckKind, OUTPUT_BYTES};
use lictor_core::io::{CheckResult, CheckRun};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::world::kernel::rng::RngExt as _;

/// Generates the result and the duration of a check run. Returns `None` to simulate a driver that never reports a
/// result.
pub(super) fn draw(rng: &mut Rng, run: &CheckRun, failure_percent: u64) -> Option<(Duration, CheckResult)> {
    let took = rng.duration(Duration::ZERO, run.timeout.min(Duration::from_millis(700)));
    let text = format!("{}run {}", "x".repeat(*rng.pick(&[0, 0, 0, 70, OUTPUT_BYTES - 30])), rng.below(1_000_000));
    let fails = rng.percent(failure_percent);
    let result = match run.question.plain() {
        _ if fails && rng.one_in(12) => return None,
        _ if fails && rng.one_in(8) => return Some((run.timeout, CheckResult::TimedOut)),
        CheckKind::Http { .. } if !fails || rng.one_in(2) => {
            let status =
                *rng.pick(if fails { &[199, 300, 404, 428, 430, 503][..] } else { &[200, 200, 204, 299, 429] });
            CheckResult::Answered { status, reason: "Reason".to_owned(), body: Bytes::from(text) }
        }
        CheckKind::Command(_) | CheckKind::Docker { .. } if !fails || rng.one_in(2) => {
            let code = *rng.pick(if fails { &[Some(2), Some(-1), None][..] } else { &[Some(0), Some(0), Some(1)] });
            let total = text.len() as u64 + *rng.pick(&[0, 0, 100_000]);
            CheckResult::Exited { code, output: Bytes::from(text), total }
        }
        _ if fails => CheckResult::Failed { reason: format!("connection refused: {}", text.replace('x', "é")) },
        _ => CheckResult::Connected,
    };
    Some((took, result))
}

/// Returns the same passing result for every run of a check, so that the catalog can converge.
pub(super) fn steady(run: &CheckRun) -> (Duration, CheckResult) {
    let result = match run.question.plain() {
        CheckKind::Http { .. } => CheckResult::Answered { status: 200, reason: "OK".to_owned(), body: Bytes::new() },
        CheckKind::Command(_) | CheckKind::Docker { .. } => {
            CheckResult::Exited { code: Some(0), output: Bytes::new(), total: 0 }
        }
        _ => CheckResult::Connected,
    };
    (Duration::from_millis(1), result)
}
