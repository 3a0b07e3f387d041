//! The end of a run: all faults end, and within bounded time the cluster must recover. There is a leader, each server
//! accepts a write, and all that workloads and checkers demand comes about.

use bytes::Bytes;
use lictor_core::api::Response;
use lictor_core::api::kv::{PutMode, Request};
use lictor_core::time::Duration;

use super::trace::Mark;
use super::{Answer, CheckOutcome, Event, Phase, World, log_event};
use crate::event_log::Kind;
use crate::event_log::name;
use crate::require;

/// Interval of the convergence check.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout of the write that a server must accept.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Pause before a server is probed again.
const PROBE_AGAIN: Duration = Duration::from_millis(200);

/// Time in which the primary datacenter recovers and a secondary one finds it again. No token may work before that.
const TIME_TO_REACH_PRIMARY: Duration = Duration::from_secs(120);

impl World {
    pub(super) fn on_heal(&mut self) -> CheckOutcome {
        self.note(Mark::Heal, 0);
        log_event!(self, Kind::Action, "all faults end");
        self.disturb_by_fault(None);
        self.net.heal();
        self.aims.clear();
        self.phase = Phase::Liveness { since: self.now };
        self.record.liveness_since = Some(self.now);
        for host in 0..self.hosts.len() {
            let target = &mut self.hosts[host];
            target.disk.heal();
            target.disk_factor = 1;
            target.job_factor = 1;
            let stands_still = target.runs_at(self.now) > self.now;
            target.stalled_until = self.now;
            target.paused_until = self.now;
            self.resume(host);
            if stands_still {
                // Everything that was delayed by the pause happens now.
                self.hosts[host].is_scheduled = false;
                self.schedule_run(host);
                let generation = self.hosts[host].generation;
                self.at(self.now, Event::Synced { host, generation });
                self.at(self.now, Event::FileTaskDone { host, generation });
            }
            if self.hosts[host].leaving.is_some() {
                self.stop_host(host, false)?;
            }
            if self.hosts[host].refuses {
                self.replace_soon(host);
            } else if self.hosts[host].agent.is_none() {
                let wait = self.fault_rng.below(100);
                self.start_after(Duration::from_millis(wait), host);
            }
        }
        self.each_workload(|workload, world| workload.handle_heal(world))?;
        self.after(CHECK_INTERVAL, Event::ConvergenceCheck);
        for host in 0..self.hosts.len() {
            if self.is_wanted(host) {
                self.after(Duration::from_millis(self.plan.liveness_ms), Event::Probe { host });
            }
        }
        Ok(())
    }

    /// Returns whether this host should be a server, or an agent at all.
    pub(crate) fn is_wanted(&self, host: usize) -> bool {
        match self.phase {
            _ if !self.is_operated => !self.hosts[host].left_for_good,
            Phase::Faults => self.hosts[host].decommissioned == 0,
            _ => !self.hosts[host].plan.retires,
        }
    }

    /// Returns the election timeout.
    pub(crate) fn election_time(&self) -> Duration {
        lictor_core::raft::Options::with_multiplier(self.plan.raft_multiplier).election_timeout
    }

    /// Returns the time until a cluster without faults has a leader.
    #[must_use]
    pub fn settling_time(&self) -> Duration {
        let primary = if self.plan.is_secondary() { TIME_TO_REACH_PRIMARY } else { Duration::ZERO };
        Duration::from_secs(2) + self.election_time() * 15 + primary
    }

    /// Returns the time until all agents see each other and nobody is suspected: the longest suspicion, the interval of
    /// attempts to reach failed members, and a few rounds of push/pull.
    #[must_use]
    pub fn time_to_see_all(&self) -> Duration {
        let Some(pool) = &self.plan.pool else { return Duration::ZERO };
        let options = &self.hosts[0].config.gossip.options;
        let (_, suspicion) = options.suspicion_bounds(self.hosts.len());
        let again = Duration::from_millis(pool.reconnect_ms * 4 + pool.push_pull_ms * 4 + pool.retry_ms * 2);
        suspicion * 2 + again + Duration::from_secs(20)
    }

    /// Returns the time until the catalog agrees with gossip and the agents: two comparisons, one of which failed, and
    /// as many of the leader's checks of all members as it takes to find that one is missing for good.
    #[must_use]
    pub fn time_to_register(&self) -> Duration {
        let Some(pool) = self.plan.pool.as_ref().filter(|pool| pool.sync_ms > 0) else { return Duration::ZERO };
        self.time_to_see_all() + Duration::from_millis(pool.sync_ms * 4) + Duration::from_secs(60 + 4 * 60)
    }

    /// Returns the time until no workload changes the store any more, once all have stopped.
    pub(crate) fn time_to_finish(&self) -> Duration {
        let all = self.workloads.iter().flatten().map(|workload| workload.time_to_finish(self));
        all.max().unwrap_or_default()
    }

    /// Returns whether there are client agents, which must find servers before they can do anything.
    pub(crate) fn has_client_agents(&self) -> bool {
        self.plan.pool.as_ref().is_some_and(|pool| pool.sync_ms > 0) || self.plan.servers() < self.hosts.len()
    }

    pub(super) fn on_probe(&mut self, host: usize) -> CheckOutcome {
        if let Phase::Liveness { .. } = self.phase {
            let left = (0..self.hosts.len()).filter(|host| self.is_wanted(*host)).count();
            self.phase = Phase::Probing { since: self.now, left };
            self.each_workload(|workload, world| workload.stop(world))?;
        }
        require!(
            self.hosts[host].agent.is_some(),
            "liveness/servers-run",
            [Host(host)],
            "{} is still down after all faults have ended",
            name(host)
        );
        let put =
            Request::Put { key: Bytes::from_static(b"probe"), value: self.next_value(8), flags: 0, mode: PutMode::Set };
        self.probe(host, put, PROBE_TIMEOUT);
        Ok(())
    }

    /// Handles the response to a server's probe. The probe is complete if the write took place.
    pub(super) fn handle_probe_answer(&mut self, host: usize, answer: &Answer) {
        let Phase::Probing { since, left } = self.phase else { return };
        if !matches!(answer, Answer::Reply(Ok(Response::Done(true)))) {
            self.after(PROBE_AGAIN, Event::Probe { host });
            return;
        }
        self.phase = match left {
            1 => Phase::Converging { since: self.now },
            _ => Phase::Probing { since, left: left - 1 },
        };
    }

    pub(super) fn on_convergence_check(&mut self) -> CheckOutcome {
        self.after(CHECK_INTERVAL, Event::ConvergenceCheck);
        if let Some(abroad) = self.abroad.as_ref().filter(|abroad| abroad.is_done) {
            if abroad.is_released {
                self.phase = Phase::Over;
            }
            return Ok(());
        }
        self.each_checker(|checker, world| checker.check_calm(world))?;
        match self.phase {
            Phase::Faults | Phase::Liveness { .. } | Phase::Over => Ok(()),
            Phase::Probing { since, .. } => {
                // A host that returned as another server must be found and added before it receives anything.
                let meet = if self.has_client_agents() { self.time_to_see_all() } else { Duration::ZERO };
                // An operator adds one after the other, at its own pace.
                let add = if self.is_operated { self.time_to_finish() } else { Duration::ZERO };
                require!(
                    self.now.since(since) <= self.settling_time() + meet + add,
                    "liveness/accepts-writes",
                    [],
                    "liveness: {:?} after all faults ended, some servers still do not accept writes (leader: {})",
                    self.now.since(since) + Duration::from_millis(self.plan.liveness_ms),
                    self.leader().map_or_else(|| "none".to_owned(), |leader| name(leader).to_string())
                );
                Ok(())
            }
            Phase::Converging { since } => self.check_convergence(self.now.since(since)),
        }
    }

    /// Ends the run once all checkers and workloads are content, one after the other. Each has a time of its own.
    fn check_convergence(&mut self, after: Duration) -> CheckOutcome {
        for number in 0..self.checkers.len() {
            let Some(mut checker) = self.checkers[number].take() else { continue };
            let found = checker.check_convergence(self);
            let (name, bound) = (checker.name(), checker.time_to_converge(self));
            self.checkers[number] = Some(checker);
            if let Err(why) = found {
                // While others take longer, agents go on writing, such as their coordinates.
                let outcome = within(after, self.content_after[number] + bound, &why);
                self.note_finder(&outcome, || name);
                return outcome;
            }
            self.content_after[number] = after;
        }
        for number in 0..self.workloads.len() {
            let (mut found, mut bound) = (Ok(()), Duration::ZERO);
            self.with_workload(number, |workload, world| {
                found = workload.check_convergence(world);
                bound = workload.time_to_converge(world);
                Ok(())
            })?;
            if let Err(why) = found {
                let outcome = within(after, bound, &why);
                let name = self.names[number];
                self.note_finder(&outcome, || name);
                return outcome;
            }
        }
        match &mut self.abroad {
            Some(abroad) => abroad.is_done = true,
            None => self.phase = Phase::Over,
        }
        Ok(())
    }
}

/// Forgives what is not right yet, until its time is over.
fn within(after: Duration, bound: Duration, why: &str) -> CheckOutcome {
    require!(after <= bound, "", [], "liveness: {after:?} after the last write, {why}");
    Ok(())
}
