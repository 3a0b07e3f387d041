//! Finds the peers with which a new TLS connection would fail.
//!
//! Open connections survive a change of certificates, so a mistake would otherwise show only at the next restart. An
//! agent whose certificates have changed therefore tries a handshake with each peer that it needs, and repeats the
//! handshakes that fail. An agent whose certificates stay the same makes no handshakes.

use std::collections::BTreeMap;

use crate::api::tls::{Fault, Findings};
use crate::gossip::Name;
use crate::time::{Duration, Instant};

/// The maximum number of concurrent handshakes. New ones begin only at an inspection, so this is also their rate.
const CONCURRENT: usize = 8;

/// The number of consecutive failures that cause a warning. A peer that is stopping can cause a single one.
const CONFIRMED_AFTER: u32 = 2;

/// The number of consecutive handshakes without an answer after which a peer is skipped.
const ABANDONED_AFTER: u32 = 3;

/// The delay before a handshake is repeated to confirm its result.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(500);

/// The interval between the handshakes with a failing peer. It grows by `RETRY_PER_MEMBER`, because all client agents
/// may have the same problem with one server.
const RETRY: Duration = Duration::from_secs(2);
const RETRY_PER_MEMBER: Duration = Duration::from_millis(50);

/// The handshakes that have not succeeded since the agent's certificates changed.
#[derive(Debug, Default)]
pub(in crate::agent) struct Lockout {
    is_inspected: bool,
    revision: Option<u64>,
    peers: BTreeMap<Name, Trial>,
}

/// The state of the handshakes with one peer.
#[derive(Debug, Default)]
struct Trial {
    is_server: bool,
    due: Instant,
    /// The ID of the running handshake.
    running: Option<u64>,
    /// The last fault. `failures` counts the handshakes that have had one.
    fault: Option<Fault>,
    failures: u32,
    silences: u32,
}

impl Lockout {
    /// Records the [revision](crate::status::Inspection::tls_revision) of the certificates. Returns whether the peers
    /// must be tried. After a start, all connections are new and show any problem themselves.
    pub(in crate::agent) fn observe(&mut self, revision: Option<u64>) -> bool {
        let is_changed = self.is_inspected && revision != self.revision;
        self.is_inspected = true;
        self.revision = revision;
        if revision.is_none() {
            self.peers.clear();
        }
        is_changed && revision.is_some()
    }

    /// Schedules a handshake with a peer, and disregards the running one. A warning stays until the result arrives.
    pub(in crate::agent) fn schedule(&mut self, name: Name, is_server: bool) {
        let trial = self.peers.entry(name).or_default();
        *trial = Trial { is_server, fault: trial.fault, failures: trial.failures, ..Trial::default() };
    }

    /// Forgets the peers that are gone.
    pub(in crate::agent) fn retain(&mut self, is_live: impl Fn(&Name) -> bool) {
        self.peers.retain(|name, _| is_live(name));
    }

    /// Starts the handshakes that are due: those with servers first, and then those that have waited longest. `start`
    /// returns the ID of the handshake.
    pub(in crate::agent) fn poll(&mut self, now: Instant, mut start: impl FnMut(&Name) -> Option<u64>) {
        let running = self.peers.values().filter(|trial| trial.running.is_some()).count();
        let mut due: Vec<_> = self.peers.iter_mut().filter(|(_, it)| it.running.is_none() && it.due <= now).collect();
        due.sort_by_key(|(_, trial)| (!trial.is_server, trial.due));
        for (name, trial) in due.into_iter().take(CONCURRENT.saturating_sub(running)) {
            trial.running = start(name);
        }
    }

    /// Records the result of a handshake, unless the handshake is outdated. `members` is the size of the pool.
    pub(in crate::agent) fn handle_findings(&mut self, now: Instant, id: u64, findings: &Findings, members: usize) {
        let Some((name, trial)) = self.peers.iter_mut().find(|(_, trial)| trial.running == Some(id)) else { return };
        trial.running = None;

        let is_settled = if findings.silence.is_some() {
            trial.silences += 1;
            trial.silences >= ABANDONED_AFTER
        } else {
            trial.silences = 0;
            trial.fault = findings.fault();
            trial.failures = trial.failures.saturating_add(1);
            trial.fault.is_none()
        };

        let retry = RETRY + RETRY_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX);
        let is_unconfirmed = (1..CONFIRMED_AFTER).contains(&trial.failures);
        trial.due = now + if is_unconfirmed { CONFIRMATION_DELAY } else { retry };
        if is_settled {
            let name = name.clone();
            self.peers.remove(&name);
        }
    }

    /// Returns each confirmed kind of fault, with the first peer that has it.
    pub(in crate::agent) fn faults(&self) -> BTreeMap<Fault, &Name> {
        let confirmed = self.peers.iter().filter(|(_, trial)| trial.failures >= CONFIRMED_AFTER);
        confirmed.rev().filter_map(|(name, trial)| Some((trial.fault?, name))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tls::Certificate;

    fn working() -> Findings {
        Findings { certificate: Some(Certificate::default()), is_required: true, ..Findings::default() }
    }

    fn refused() -> Findings {
        Findings { refusal: Some("unknown CA".to_owned()), ..working() }
    }

    fn watching() -> Lockout {
        let mut lockout = Lockout::default();
        lockout.schedule(Name::from("peer"), true);
        lockout
    }

    /// Runs the handshake that is due in `minute`, if there is one. Returns whether there was one.
    fn answer(lockout: &mut Lockout, minute: u64, findings: &Findings) -> bool {
        let now = Instant::ZERO + Duration::from_mins(minute);
        let mut is_started = false;
        lockout.poll(now, |_| {
            is_started = true;
            Some(minute)
        });
        lockout.handle_findings(now, minute, findings, 2);
        is_started
    }

    #[test]
    fn only_a_change_causes_handshakes() {
        let mut lockout = Lockout::default();
        let changes = [Some(1), Some(1), Some(2), None, Some(2)].map(|revision| lockout.observe(revision));
        assert_eq!(changes, [false, false, true, false, true]);
    }

    #[test]
    fn second_failure_warns_and_success_ends_the_handshakes() {
        let mut lockout = watching();
        answer(&mut lockout, 1, &refused());
        assert!(lockout.faults().is_empty());
        answer(&mut lockout, 2, &refused());
        assert_eq!(lockout.faults(), BTreeMap::from([(Fault::Refused, &Name::from("peer"))]));

        answer(&mut lockout, 3, &working());
        assert!(lockout.faults().is_empty());
        assert!(!answer(&mut lockout, 4, &working()));
    }

    #[test]
    fn silent_peer_is_abandoned_without_a_warning() {
        let mut lockout = watching();
        let silent = Findings { silence: Some("timed out".to_owned()), is_required: true, ..Findings::default() };
        assert_eq!([1, 2, 3, 4].map(|minute| answer(&mut lockout, minute, &silent)), [true, true, true, false]);
        assert!(lockout.faults().is_empty());
    }

    #[test]
    fn success_with_earlier_certificates_does_not_count() {
        let mut lockout = watching();
        lockout.poll(Instant::ZERO, |_| Some(7));
        lockout.schedule(Name::from("peer"), true);
        lockout.handle_findings(Instant::ZERO, 7, &working(), 2);
        assert!(answer(&mut lockout, 1, &refused()));
    }

    #[test]
    fn handshakes_are_limited_and_begin_with_the_servers() {
        let mut lockout = Lockout::default();
        for number in 0..100 {
            lockout.schedule(Name::from(format!("n{number:02}").as_str()), number == 99);
        }
        let mut started = Vec::new();
        for _ in 0..2 {
            lockout.poll(Instant::ZERO, |name| {
                started.push(name.to_string());
                Some(started.len() as u64)
            });
        }
        assert_eq!((started.len(), started[0].as_str()), (CONCURRENT, "n99"));
    }

    #[test]
    fn refused_automatic_certificate_is_no_fault() {
        let automatic = Some(Certificate { is_automatic: true, ..Certificate::default() });
        let outdated = Findings { certificate: automatic, distrust: Some("unknown CA".to_owned()), ..working() };
        assert_eq!(outdated.fault(), None);
        assert_eq!(Findings { is_own_automatic: true, ..refused() }.fault(), None);
        assert_eq!(Findings { refusal: refused().refusal, ..outdated }.fault(), Some(Fault::Refused));
    }
}
