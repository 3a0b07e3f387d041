//! Finds the receivers of large replies that have died or frozen.
//!
//! A receiver pulls, probes or cancels within a quarter of a second after any chunk, and keeps probing until it has its reply.
//! Silence is counted in checks instead of time, so a pause of this server does not count against the receivers.

use std::collections::{BTreeMap, BTreeSet};

use super::scheduler::Receiver;
use crate::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The number of checks without a sign of life that make a receiver silent. A remote receiver probes only once a second.
const SILENT_CHECKS: u32 = 5;
const REMOTE_SILENT_CHECKS: u32 = 10;

/// The result of a check.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The receivers that need a chunk, because an agent that has only blocking queries rarely probes.
    pub(super) to_ask: BTreeSet<Receiver>,
    pub(super) silent: BTreeSet<Receiver>,
}

/// The silence of the receivers that have large replies.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// The number of checks since each receiver's last sign of life.
    checks: BTreeMap<Receiver, u32>,
    pub(super) next_check: Option<Instant>,
}

impl Silence {
    /// Schedules a check, because a reply has been added.
    pub(super) fn watch(&mut self, now: Instant) {
        self.next_check.get_or_insert(now + CHECK_INTERVAL);
    }

    /// Records a sign of life. Returns whether a check has missed the receiver before.
    pub(super) fn note_sign_of_life(&mut self, receiver: Receiver) -> bool {
        self.checks.remove(&receiver).is_some()
    }

    /// Checks the receivers that have replies now. Each comes with whether it is remote.
    pub(super) fn check(&mut self, now: Instant, receivers: &BTreeMap<Receiver, bool>) -> Findings {
        self.next_check = (!receivers.is_empty()).then(|| now + CHECK_INTERVAL);
        self.checks.retain(|receiver, _| receivers.contains_key(receiver));

        let mut findings = Findings::default();
        for (receiver, is_remote) in receivers {
            let checks = self.checks.entry(*receiver).or_default();
            *checks += 1;
            if *checks >= if *is_remote { REMOTE_SILENT_CHECKS } else { SILENT_CHECKS } {
                findings.silent.insert(*receiver);
            } else if *checks % 2 == 1 {
                findings.to_ask.insert(*receiver);
            }
        }
        findings
    }
}
