//! The final phases of a run. All faults end, and the cluster must recover within a bounded time: a leader is elected,
//! every server accepts a write, and the convergence checks of all workloads and checkers pass.

use bytes::Bytes;
use lictor_core::api::Response;
use lictor_core::api::kv::{PutMode, Request};
use lictor_core::time::Duration;

use super::overlaps::Overlaps;
use super::trace::Mark;
use super::{Answer, CheckOutcome, Event, Phase, World, log_event};
use crate::require;
use crate::world::event_log::Kind;
use crate::world::event_log::name;

/// The interval between convergence checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The timeout for a probe write. After the faults end, each server must accept one such write.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// The delay before a failed probe is retried.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The time limit for a secondary datacenter to reconnect to the primary, including the time that the primary needs to
/// recover. Until then, all ACL tokens may be unusable.
const TIME_TO_REACH_PRIMARY: Duration = Duration::from_secs(120);

impl World {
    pub(super) fn on_heal(&mut self) -> CheckOutcome {
        self.note(Mark::Heal, 0);
        log_event!(self, Kind::Action, "all faults end");
        self.disturb_by_fault(None);
        self.net.heal();
        self.disconnect();
        self.former_owners.clear();
        for aim in std::mem::take(&mut self.aims) {
            let Some(key) = aim.unfired else { continue };
            let why = "the event that it waited for did not occur before the faults ended";
            self.act_as(aim.fault, |world| world.skip_fault(key, why));
        }
        for host in 0..self.hosts.len() {
            if self.hosts[host].disk.will_fail() {
                let why = format!("{} did not sync before the faults ended", name(host));
                self.act_as(self.hosts[host].sync_fault, |world| world.skip_exact_fault("failed_sync", &why));
            }
        }
        self.overlaps = Overlaps::default();
        self.phase = Phase::Liveness { since: self.now };
        self.record.liveness_since = Some(self.now);
        for host in 0..self.hosts.len() {
            self.apply_choices(host);
            let target = &mut self.hosts[host];
            target.disk.heal();
            target.disk_factor = 1;
            target.job_factor = 1;
            let is_suspended = target.runs_at(self.now) > self.now;
            target.stalled_until = self.now;
            target.paused_until = self.now;
            self.resume(host);
            if is_suspended {
                // Run everything that the pause delayed.
                self.hosts[host].is_scheduled = false;
                self.schedule_run(host);
                let generation = self.hosts[host].generation;
                self.at(self.now, Event::Synced { host, generation });
                self.at(self.now, Event::FileTaskDone { host, generation });
            }
            if self.hosts[host].leaving.is_some() || self.hosts[host].drain.is_some() {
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

    /// Returns whether the host should be part of the cluster. This is true unless the host has left or has been
    /// decommissioned.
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

    /// Returns the time limit for electing a leader in a cluster without faults.
    #[must_use]
    pub fn settling_time(&self) -> Duration {
        let primary = if self.plan.is_secondary() { TIME_TO_REACH_PRIMARY } else { Duration::ZERO };
        self.time_to_elect() + primary
    }

    fn time_to_elect(&self) -> Duration {
        Duration::from_secs(2) + self.election_time() * 15
    }

    /// Returns whether the cluster has had the time to settle since the faults ended. A liveness phase may be shorter.
    pub(crate) fn has_settled(&self) -> bool {
        let needed = match self.phase {
            Phase::Faults | Phase::Over => return false,
            Phase::Liveness { .. } => self.settling_time(),
            Phase::Probing { .. } | Phase::Converging { .. } => self.time_to_elect(),
        };
        self.record.liveness_since.is_some_and(|healed| self.now >= healed + needed)
    }

    /// Returns the time limit for gossip to converge. By then, all agents must see each other and no member may be
    /// suspected. The limit covers the longest suspicion timeout, the reconnect interval for failed members, and a few
    /// rounds of push/pull.
    #[must_use]
    pub fn time_to_see_all(&self) -> Duration {
        let Some(pool) = &self.plan.pool else { return Duration::ZERO };
        let options = &self.hosts[0].config.gossip.options;
        let (_, suspicion) = options.suspicion_bounds(self.hosts.len());
        let again = Duration::from_millis(pool.reconnect_ms * 4 + pool.push_pull_ms * 4 + pool.retry_ms * 2);
        suspicion * 2 + again + Duration::from_secs(20)
    }

    /// Returns the time limit for the catalog to converge. By then, the catalog must agree with gossip and with the
    /// agents. The limit covers two catalog syncs, because one sync may fail. It also lets the leader run enough
    /// membership checks to detect that a member is permanently gone.
    #[must_use]
    pub fn time_to_register(&self) -> Duration {
        let Some(pool) = self.plan.pool.as_ref().filter(|pool| pool.sync_ms > 0) else { return Duration::ZERO };
        self.time_to_see_all() + Duration::from_millis(pool.sync_ms * 4) + Duration::from_secs(60 + 4 * 60)
    }

    /// Returns how long the store may keep changing after all workloads have been stopped.
    pub(crate) fn time_to_finish(&self) -> Duration {
        let all = self.workloads.iter().flatten().map(|workload| workload.time_to_finish(self));
        all.max().unwrap_or_default()
    }

    /// Returns whether the cluster has client agents. A client agent must find a server before it can do anything.
    pub(crate) fn has_client_agents(&self) -> bool {
        self.plan.pool.as_ref().is_some_and(|pool| pool.sync_ms > 0) || self.plan.servers() < self.hosts.len()
    }

    /// Schedules the stop of all workloads except the current one. `after` must end within the liveness phase.
    pub(crate) fn stop_other_workloads(&mut self, after: Duration) {
        let workload = self.running.expect("only a workload can stop the others");
        self.after(after, Event::StopOthers { workload });
    }

    pub(super) fn on_stop_others(&mut self, remaining: usize) -> CheckOutcome {
        log_event!(self, Kind::Action, "all clients stop, except those of the workload `{}`", self.names[remaining]);
        self.sole_workload = Some(remaining);
        let mut others = (0..self.workloads.len()).filter(|number| *number != remaining);
        others.try_for_each(|number| self.with_workload(number, |workload, world| workload.stop(world)))
    }

    pub(super) fn on_probe(&mut self, host: usize) -> CheckOutcome {
        if let Phase::Liveness { .. } = self.phase {
            log_event!(self, Kind::Action, "the recovery phase ends, and the clients stop");
            let left = (0..self.hosts.len()).filter(|host| self.is_wanted(*host)).count();
            self.phase = Phase::Probing { since: self.now, left };
            match self.sole_workload {
                Some(number) => self.with_workload(number, |workload, world| workload.stop(world))?,
                None => self.each_workload(|workload, world| workload.stop(world))?,
            }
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

    /// Handles the response to a probe, which is a test write that shows whether a server accepts writes. Retries the
    /// probe if the write failed.
    pub(super) fn handle_probe_answer(&mut self, host: usize, answer: &Answer) {
        let Phase::Probing { since, left } = self.phase else { return };
        if !matches!(answer, Answer::Reply(Ok(Response::Done(true)))) {
            self.after(PROBE_RETRY_DELAY, Event::Probe { host });
            return;
        }
        self.phase = match left {
            1 => Phase::Converging { since: self.now },
            _ => Phase::Probing { since, left: left - 1 },
        };
    }

    pub(super) fn on_convergence_check(&mut self) -> CheckOutcome {
        self.after(CHECK_INTERVAL, Event::ConvergenceCheck);
        if let Some(remote) = self.remote.as_ref().filter(|remote| remote.is_done) {
            if remote.is_released {
                self.phase = Phase::Over;
            }
            return Ok(());
        }
        self.each_checker(|checker, world| checker.check_calm(world))?;
        match self.phase {
            Phase::Faults | Phase::Liveness { .. } | Phase::Over => Ok(()),
            Phase::Probing { since, .. } => {
                // A host that restarted with a new server identity must be discovered and added before it receives any
                // entries.
                let meet = if self.has_client_agents() { self.time_to_see_all() } else { Duration::ZERO };
                // The simulated operator adds servers one at a time, which takes extra time.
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

    /// Runs the convergence checks of all checkers and then of all workloads, each with its own deadline. Ends the run
    /// once they all pass after the [final scripts](super::final_scripts).
    fn check_convergence(&mut self, after: Duration) -> CheckOutcome {
        for number in 0..self.checkers.len() {
            let Some(mut checker) = self.checkers[number].take() else { continue };
            let found = checker.check_convergence(self);
            let (name, bound) = (checker.name(), checker.time_to_converge(self));
            self.checkers[number] = Some(checker);
            if let Err(why) = found {
                // Measure from the last time this checker passed: while other checks are pending, agents keep writing
                // data such as their coordinates.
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
            // A workload may start a final script only once the checks before it have passed.
            let reached = *self.reached_after.entry(number).or_insert(after);
            if let Err(why) = found {
                let outcome = within(after, reached + bound, &why);
                let name = self.names[number];
                self.note_finder(&outcome, || name);
                return outcome;
            }
        }
        if !self.runs_final_scripts() {
            return self.prepare_final_scripts();
        }
        match &mut self.remote {
            Some(remote) => remote.is_done = true,
            None => self.phase = Phase::Over,
        }
        Ok(())
    }
}

/// Returns a liveness violation if the elapsed time `after` exceeds `bound`. `why` is the error of the failed
/// convergence check.
fn within(after: Duration, bound: Duration, why: &str) -> CheckOutcome {
    require!(after <= bound, "", [], "liveness: {after:?} after the last write, {why}");
    Ok(())
}
