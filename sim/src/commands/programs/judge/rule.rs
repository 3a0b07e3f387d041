//! The `Rule` trait, and the events and verdicts that rules use.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::id::SessionId;

use super::facts::Facts;
use crate::programs::exchange::{Answer, Request};
use crate::programs::host::guard::Exit;

/// An event that is passed to the correctness rules. `Facts` is updated before the rules see the event. The exception
/// is `Exited`, for which `Facts` still shows the process as running.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event<'a> {
    /// The given amount of time has passed.
    Tick(Duration),
    Started(usize),
    /// A copy of the program under test has exited. This event is not sent if a fault killed the copy.
    Exited(usize, &'a Exit),
    Request(&'a Request),
    /// A request has completed, after the given duration.
    Answer(&'a Request, &'a Answer, Duration),
    /// A copy has printed a line that matches `--acts`, or `--acts-if` has succeeded.
    Acts(usize),
    Acquired(usize),
    /// A running copy no longer holds a lock. `is_lost` is false if the copy released the lock itself.
    Released {
        copy: usize,
        key: &'a Bytes,
        session: SessionId,
        is_lost: bool,
    },
    /// A lock has become free, whether or not its holder is still running.
    Freed,
    /// A running copy of the program under test has lost a session: the session ended although that copy did not
    /// destroy it.
    SessionLost(usize),
    /// A copy's agent has lost its registrations.
    Wiped(usize),
    /// A key was written or deleted. `writer` is set only if the change can be attributed to exactly one instance of
    /// the tested program.
    Changed {
        key: &'a Bytes,
        value: Option<&'a Bytes>,
        writer: Option<Writer>,
    },
}

/// The origin of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::programs) struct Writer {
    pub(in crate::programs) copy: usize,
    pub(in crate::programs) is_conditional: bool,
}

pub(super) trait Rule: fmt::Debug {
    /// Handles an event, and may add notes for the user.
    fn observe(&mut self, facts: &Facts, event: Event<'_>, notes: &mut BTreeSet<String>) -> Result<(), Verdict>;

    /// Returns false while the rule needs more fault-free time to reach a verdict.
    fn is_settled(&self, _facts: &Facts) -> bool {
        true
    }

    /// Returns the shortest interval at which a request was repeated, if load on the machine may have hidden a violation.
    fn doubtful_interval(&self) -> Option<Duration> {
        None
    }
}

/// The reason why a run ends early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Verdict {
    Violated(Violation),
    /// The program cannot be tested. `copy` identifies a running copy of the program whose output may show the reason.
    Untestable {
        copy: Option<usize>,
        why: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::programs) struct Violation {
    pub(in crate::programs) rule: RuleName,
    pub(in crate::programs) text: String,
    /// The instance of the tested program that the failure report focuses on. Likewise, `key` selects the key to focus
    /// on.
    pub(in crate::programs) copy: Option<usize>,
    pub(in crate::programs) key: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(in crate::programs) enum RuleName {
    TwoLeaders,
    UnfencedWrite,
    NeverDecreases,
    AbandonedLock,
    DeadSession,
    StaleView,
    LostView,
    Unregistered,
    StuckWatch,
    BusyLoop,
    GaveUp,
    Crashed,
    Check,
}

impl RuleName {
    /// Returns a verdict that reports a violation of this rule.
    pub(in crate::programs) fn violated(self, copy: Option<usize>, key: Option<&Bytes>, text: String) -> Verdict {
        Verdict::Violated(Violation { rule: self, text, copy, key: key.cloned() })
    }

    pub(in crate::programs) const fn name(self) -> &'static str {
        match self {
            Self::TwoLeaders => "two-leaders",
            Self::UnfencedWrite => "unfenced-write",
            Self::NeverDecreases => "never-decreases",
            Self::AbandonedLock => "abandoned-lock",
            Self::DeadSession => "dead-session",
            Self::StaleView => "stale-view",
            Self::LostView => "lost-view",
            Self::Unregistered => "unregistered",
            Self::StuckWatch => "stuck-watch",
            Self::BusyLoop => "busy-loop",
            Self::GaveUp => "gave-up",
            Self::Crashed => "crashed",
            Self::Check => "check",
        }
    }

    pub(in crate::programs) const fn remedy(self) -> &'static str {
        match self {
            Self::TwoLeaders => {
                "Stop acting when a renewal returns 404, when the lock's key shows another session, or when no renewal \
                 has succeeded for one TTL. Give every request a timeout. Take a semaphore's slot only with ?cas=, \
                 and only while it has fewer holders than its limit."
            }
            Self::UnfencedWrite => {
                "Write with ?cas=, or in a transaction that starts with a check-session operation on the lock's key. \
                 Checking the lock in a separate request is not enough."
            }
            Self::NeverDecreases => "Write with ?cas= and the ModifyIndex of the value that you read.",
            Self::AbandonedLock => {
                "An acquire request that fails may still have been applied, so check whether the key's Session is yours. \
                 Give your session a TTL, destroy the session when you stop working, and create a new one when it has \
                 ended. Retry a free lock every few seconds, because no blocking query returns when a lock delay ends. \
                 If your program is just slow, raise --patience."
            }
            Self::DeadSession => {
                "Create a new session when a renewal returns 404, or when an acquisition fails with \"invalid session\"."
            }
            Self::StaleView => {
                "Replace the whole view with each response, restart a watch after any error, and give every request a \
                 timeout. Use ?passing to leave out failing instances. If your program polls less than once a minute, \
                 raise --patience."
            }
            Self::LostView => "Keep the last good result when a request fails. An error is not an empty result.",
            Self::Unregistered => {
                "An agent that restarts without its data forgets its services. Register again when a check update fails, \
                 or at least once a minute, and keep updating TTL checks after errors. If your agents always keep their \
                 data, pass --allow unregistered:agent-restart."
            }
            Self::StuckWatch => {
                "If X-Consul-Index is lower than the index that you sent, restart the watch with index 0."
            }
            Self::BusyLoop => {
                "Sleep before you retry a failed or refused request. Pass X-Consul-Index to the next query as ?index=, \
                 and use 1 if it is 0."
            }
            Self::GaveUp => {
                "Give every request a timeout, and retry with a backoff after status 5xx or 429, a failed connection or a \
                 timeout. If your backoff is longer than a minute, raise --patience. If a supervisor restarts your \
                 program, pass --skip gave-up. For a short command, pass --job."
            }
            Self::Crashed => "Look for the cause in the last output of the copy that crashed.",
            Self::Check => {
                "Look for the cause in the output of the --check command and in the writes that preceded it."
            }
        }
    }
}

/// Returns how long a program may sleep between two attempts. With the default `--patience`, this is a little over a
/// minute.
pub(in crate::programs) fn longest_sleep(patience: Duration) -> Duration {
    patience * 2 + patience / 6
}

/// Returns how long a program may take to try again after the latest faults. An exponential backoff grows to about the
/// length of the disruption.
pub(super) fn retry_limit(facts: &Facts, patience: Duration) -> Duration {
    longest_sleep(patience).max(patience + facts.disruption)
}
