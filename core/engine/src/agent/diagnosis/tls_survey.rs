//! Builds the report of `lictor tls status` from one trial handshake with each member.

use std::collections::BTreeMap;

use crate::api::tls::{Findings, Member, Report, Verdict};
use crate::time::Duration;

/// The time after which a survey ends with the results that it has.
pub(in crate::agent) const TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum number of concurrent surveys.
pub(in crate::agent) const MAX_SURVEYS: usize = 4;

/// The maximum number of concurrent handshakes of one survey.
const CONCURRENT: usize = 16;

/// A report whose handshakes are in progress.
#[derive(Debug)]
pub(in crate::agent) struct Survey {
    report: Report,
    is_on_server: bool,
    /// The position in the report before which all handshakes have begun.
    next: usize,
    /// The IDs of the running handshakes, each with its member's position in the report.
    running: BTreeMap<u64, usize>,
}

impl Survey {
    /// Creates a survey of the members whose verdict is [`Verdict::Unchecked`].
    pub(in crate::agent) const fn new(report: Report, is_on_server: bool) -> Self {
        Self { report, is_on_server, next: 0, running: BTreeMap::new() }
    }

    /// Starts further handshakes. `start` returns the ID of the handshake. Returns whether the survey is complete.
    pub(in crate::agent) fn poll(&mut self, mut start: impl FnMut(&Member) -> u64) -> bool {
        while self.running.len() < CONCURRENT
            && let Some(member) = self.report.members.get(self.next)
        {
            if member.verdict == Verdict::Unchecked {
                self.running.insert(start(member), self.next);
            }
            self.next += 1;
        }
        self.is_idle()
    }

    /// Returns whether no handshake is running.
    pub(in crate::agent) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(in crate::agent) fn awaits(&self, id: u64) -> bool {
        self.running.contains_key(&id)
    }

    pub(in crate::agent) fn handle_findings(&mut self, id: u64, findings: Findings) {
        let Some(position) = self.running.remove(&id) else { return };
        let member = &mut self.report.members[position];
        let is_between_clients = !self.is_on_server && !member.is_server;
        let (verdict, reason) = judge(&findings, is_between_clients, &self.report.agent, &member.name);

        member.verdict = verdict;
        member.reason = reason;
        member.certificate = findings.certificate;
        member.trusted = findings.trusted;
    }

    pub(in crate::agent) fn into_report(self) -> Report {
        self.report
    }
}

/// Returns the verdict on a handshake from `agent` to `peer`, and its explanation.
fn judge(findings: &Findings, is_between_clients: bool, agent: &str, peer: &str) -> (Verdict, String) {
    if let Some(why) = &findings.silence {
        return (Verdict::NoAnswer, why.clone());
    }
    if findings.lacks_tls() && !findings.is_required {
        return (Verdict::NoTls, String::new());
    }

    let problems = [
        findings.lacks_tls().then(|| format!("{peer} has no certificate, or has reached its connection limit")),
        findings.distrust.as_ref().map(|why| format!("{agent} does not accept {peer}: {why}")),
        findings.refusal.as_ref().map(|why| format!("{peer} does not accept {agent}: {why}")),
    ];
    let reason = problems.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let excuse = if reason.is_empty() {
        return (Verdict::Works, reason);
    } else if !findings.is_required {
        format!("{agent} does not require TLS")
    } else if is_between_clients {
        "Client agents need not trust each other, so ask a server".to_owned()
    } else if findings.fault().is_none() {
        "auto_encrypt replaces the certificate when it is next used".to_owned()
    } else {
        return (Verdict::Fails, reason);
    };
    (Verdict::Unused, format!("{reason}. {excuse}"))
}
