//! Rechecks: pings outside the probe schedule, which test whether a verdict about a member still holds.
//!
//! A member that was cut off declares all others dead, and periodic reconnects correct that only slowly. A recheck
//! carries the verdict, so a live target refutes it immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::member::{Name, State, Status};
use super::message::Message;
use super::{Due, Gossip};
use lictor_base::time::Instant;

/// How often [`Gossip::recheck_failed`] pings each member. The pauses double, starting at one probe interval.
const ROUNDS: u32 = 4;

/// How long an answer to a recheck is accepted, in probe intervals.
const ANSWER_WITHIN: u32 = 2;

/// The rechecks in progress.
#[derive(Debug, Default)]
pub(super) struct Rechecks {
    /// The target and the start of each recent ping, by sequence number.
    pending: BTreeMap<u64, (Name, Instant)>,
    /// The members that have answered since the last call to [`Gossip::take_answered`].
    answered: BTreeSet<Name>,
    /// The time of each member's last answer.
    last_answers: BTreeMap<Name, Instant>,
}

impl Gossip {
    /// Pings all failed members a few times. Call this when the local member has regained contact with the pool.
    pub fn recheck_failed(&mut self, now: Instant) {
        self.now = now;
        for round in 0..ROUNDS {
            self.timers.clear(&Due::Recheck(round));
        }
        self.rechecks.answered.retain(|name| self.members.contains_key(name));
        self.rechecks.last_answers.retain(|name, _| self.members.contains_key(name));
        self.run_recheck_round(0);
    }

    pub(super) fn run_recheck_round(&mut self, round: u32) {
        let failed = self.members.values().filter(|member| member.status() == Status::Failed);
        let failed: Vec<Name> = failed.map(|member| member.name.clone()).collect();
        if !failed.is_empty() && round + 1 < ROUNDS {
            self.timers.set(Due::Recheck(round + 1), self.now + self.options.probe_interval * (1 << round));
        }
        for name in failed {
            self.recheck(self.now, &name, false);
        }
    }

    /// Pings a member, whatever its state. With `uses_all_paths`, also pings it over a stream and through other members.
    /// [`take_answered`](Self::take_answered) reports the answer.
    pub fn recheck(&mut self, now: Instant, name: &Name, uses_all_paths: bool) {
        let Some(member) = self.listed_member(name.as_str()).filter(|_| *name != self.name) else { return };
        let has_verdict = !member.state.is_live() && !member.is_from_saved_list();
        let verdict = self.claim_message(member, &self.name).filter(|_| has_verdict);
        self.send_recheck(now, name, member.address, verdict, uses_all_paths);
    }

    /// Pings a name like [`recheck`](Self::recheck), but at the address of an earlier holder of that name.
    pub fn recheck_at(&mut self, now: Instant, name: &Name, address: SocketAddr, uses_all_paths: bool) {
        self.send_recheck(now, name, address, None, uses_all_paths);
    }

    fn send_recheck(
        &mut self,
        now: Instant,
        name: &Name,
        address: SocketAddr,
        verdict: Option<Message>,
        uses_all_paths: bool,
    ) {
        self.now = now;
        let timeout = self.options.probe_interval * ANSWER_WITHIN;
        while let Some(oldest) = self.rechecks.pending.first_entry().filter(|it| now.since(it.get().1) > timeout) {
            oldest.remove();
        }
        // The allowed networks may have changed since the address was saved.
        if self.allowlist.rejects(now, address) {
            return;
        }

        let seq = self.next_seq();
        self.rechecks.pending.insert(seq, (name.clone(), now));
        let ping = self.ping(seq, name.clone());
        let messages: Vec<Message> = std::iter::once(ping.clone()).chain(verdict).collect();
        self.send_uncounted(address, &messages);
        if !uses_all_paths {
            return;
        }

        if self.options.stream_probe {
            self.send_stream(address, &[ping]);
        }
        let helpers =
            self.pick(self.options.indirect_checks, |member| member.state == State::Alive && member.name != *name);
        for helper in helpers {
            self.send(self.members[&helper].address, &[Message::IndirectPing { seq, target: name.clone(), address }]);
        }
    }

    /// Returns the members that have answered a recheck since the last call.
    pub fn take_answered(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.rechecks.answered)
    }

    /// Returns whether a member has answered a recheck at `since` or later.
    #[must_use]
    pub fn has_answered_since(&self, name: &Name, since: Instant) -> bool {
        self.rechecks.last_answers.get(name).is_some_and(|at| *at >= since)
    }

    /// Records an ack if it answers a recheck, and returns whether it does.
    pub(super) fn recheck_answers(&mut self, seq: u64) -> bool {
        let Some((name, _)) = self.rechecks.pending.get(&seq) else { return false };
        self.rechecks.answered.insert(name.clone());
        self.rechecks.last_answers.insert(name.clone(), self.now);
        true
    }

    /// Returns whether a sequence number belongs to a recent recheck.
    pub(super) fn is_recheck(&self, seq: u64) -> bool {
        self.rechecks.pending.contains_key(&seq)
    }
}
