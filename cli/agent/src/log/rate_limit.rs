//! Rate-limits log lines that any client can trigger. Each call site has its own budget.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::{Level, Metadata, debug, warn};

/// The length of the rate-limit window. Each call site's line count is reset after this time.
const PERIOD: Duration = Duration::from_secs(10);

/// The number of lines that one call site may log per period. At the debug and trace levels, the limit is `DEBUG_LINES`
/// instead.
const LINES: u64 = 20;
const DEBUG_LINES: u64 = 200;

/// The budgets of the call sites.
#[derive(Debug, Default)]
pub(super) struct RateLimit(Arc<Mutex<HashMap<Identifier, Period>>>);

/// The number of lines that one call site has produced in the current period.
#[derive(Debug)]
struct Period {
    start: Instant,
    lines: u64,
}

impl RateLimit {
    /// Counts a line, and returns whether to log it. The number of suppressed lines is logged at the end of the period.
    pub(super) fn admits(&self, site: &Metadata<'_>, text: &str) -> bool {
        let is_debug = *site.level() >= Level::DEBUG;
        let limit = if is_debug { DEBUG_LINES } else { LINES };
        let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Period { start: Instant::now(), lines: 0 };
        let period = periods.entry(site.callsite()).or_insert_with(new);
        // If lines were suppressed, the period is not reset here. The thread that reports the suppressed lines ends the
        // period.
        if period.lines <= limit && period.start.elapsed() >= PERIOD {
            *period = new();
        }
        period.lines += 1;
        if period.lines == limit + 1 {
            let (all, site, first) = (Arc::clone(&self.0), site.callsite(), text.to_owned());
            let rest = PERIOD.saturating_sub(period.start.elapsed());
            let report = move || {
                thread::sleep(rest);
                let ended = all.lock().unwrap_or_else(PoisonError::into_inner).remove(&site);
                let count = ended.map_or(0, |period| period.lines - limit);
                if is_debug {
                    debug!("log: suppressed {count} similar log lines within {PERIOD:?}. The first one was: {first}");
                } else {
                    warn!("log: suppressed {count} similar log lines within {PERIOD:?}. The first one was: {first}");
                }
            };
            if thread::Builder::new().name("log-limit".to_owned()).spawn(report).is_err() {
                // Reset the count, so that the next log line tries to spawn the thread again.
                period.lines = limit;
                return false;
            }
        }
        period.lines <= limit
    }
}
