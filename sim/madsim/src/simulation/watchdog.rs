//! Ends a run in which an agent computes forever. Computing takes no simulated time, so no timeout would fire.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::report::Report;

/// The processor time that one simulated second may take. Real time would depend on the machine's load.
const LIMIT_SECONDS: i64 = 120;

/// The number of simulated seconds so far.
static BEATS: AtomicU64 = AtomicU64::new(0);

/// Shows that the simulated time passes.
pub(super) async fn beat() {
    loop {
        lictor_machine::time::sleep(Duration::from_secs(1)).await;
        BEATS.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits on a real thread until the simulation has sent its report, or is stuck.
pub(super) fn wait_for_report(reports: &Receiver<Report>) -> Report {
    let processor_seconds = || clock_gettime(ClockId::ProcessCPUTime).tv_sec;
    let mut beats = 0;
    let mut since = processor_seconds();
    loop {
        if let Ok(report) = reports.recv_timeout(Duration::from_secs(1)) {
            return report;
        }
        if std::mem::replace(&mut beats, BEATS.load(Ordering::Relaxed)) != beats {
            since = processor_seconds();
        } else if processor_seconds() - since > LIMIT_SECONDS {
            return Report::incomplete(format!(
                "{beats} s after the agents started, the simulated time stood still for {LIMIT_SECONDS} s of processor time"
            ));
        }
    }
}
