//! Starts, stops and pauses hosts, changes their clocks, and injects the faults that the plan schedules.

use lictor_core::recovery;
use lictor_core::time::{Duration, Instant};

use super::aims::Trigger;
use super::host::Host;
use super::trace::Mark;
use super::workload::HostChange;
use super::{CheckOutcome, PERMANENT, Phase, World, log_event, log_fault};
use crate::world::event_log::Kind;
use crate::world::event_log::name;
use crate::world::event_log::text::{percent, span};
use crate::world::stats::FaultCount;
use crate::{require, violation};

/// The restart delay for a process that exited on its own.
const RESTART: Duration = Duration::from_millis(500);

impl World {
    /// Starts the agent of a host, if it is down.
    pub fn start_host(&mut self, host: usize) -> CheckOutcome {
        let target = &self.hosts[host];
        if target.agent.is_some() || target.left_for_good || self.border.is_foreign(target.address()) {
            return Ok(());
        }
        self.note(Mark::Start, host as u64);
        self.disturb();
        let now = self.now;
        let server = self.hosts[host].server;
        self.hosts[host].is_powered = true;
        if !self.aims.is_empty() {
            // Repeat the recovery, so that its branches can trigger faults.
            self.hosts[host].discard_persisted();
        }
        match (self.watch_marks(host, |target| target.start(now)), self.hosts[host].refuses) {
            (Ok(None), false) => {}
            (Ok(Some(survived)), false) => self.record.raft.stopped(server, &survived)?,
            (Err(why), true) => {
                log_event!(self, Kind::Action, "{} refuses to start: {why}", name(host));
                self.stats.damage.refused_starts += 1;
                return Ok(());
            }
            (Ok(_), true) => {
                return Err(violation!(
                    "disk/damage-detected",
                    [Server(server), Disk],
                    "{} started without detecting that its disk is damaged",
                    name(server)
                ));
            }
            (Err(why), false) => {
                return Err(violation!(
                    "disk/recoverable",
                    [Server(server), Disk],
                    "{} refuses to start: {why}",
                    name(server)
                ));
            }
        }
        self.log_start(host);
        self.apply_choices(host);
        self.strike_at(host, Trigger::Start);
        self.hosts[host].started_empty = self.hosts[host].started_empty.map(|at| at.min(now));
        let Host { has_harmless_damage, warnings, .. } = &self.hosts[host];
        // Warnings about files that an operator created are expected. Unlike the runtime, the simulated disk also
        // passes the ACL bootstrap reset file to recovery.
        let is_expected =
            |warning: &String| warning.starts_with(recovery::PEERS) || warning.contains("acl-bootstrap-reset");
        require!(
            *has_harmless_damage || warnings.iter().all(is_expected),
            "disk/no-false-warning",
            [Server(server), Disk],
            "{} warned about damage on an intact disk: {}",
            name(server),
            warnings.join("; ")
        );
        let agent = self.hosts[host].agent.as_ref().expect("the agent should be running after a successful start");
        self.record.observe(now, server, agent, true)?;
        self.hosts[host].verified = agent.verified_datacenters().clone();
        self.each_checker(|checker, world| checker.handle_start(world, host))?;
        if let Some(settings) = self.hosts[host].name_settings.clone() {
            self.feed(host, lictor_core::io::Input::ServerName(settings));
        }
        if self.hosts[host].check_settings != Default::default() {
            self.feed(host, lictor_core::io::Input::CheckSettings(self.hosts[host].check_settings));
        }
        if self.hosts[host].memory_limit.is_some() {
            self.send_storage_settings(host);
        }
        self.send_reconnect_timeout(host);
        // The first step needs no input.
        self.schedule_run(host);
        self.each_workload(|workload, world| workload.handle_host(world, host, HostChange::Started))
    }

    /// Stops a host's process. If `power` is true, the machine also loses power, which destroys some of its unsynced
    /// data.
    pub fn stop_host(&mut self, host: usize, power: bool) -> CheckOutcome {
        self.focus(host);
        self.check_log_mark(host)?;
        let target = &mut self.hosts[host];
        // A disk that fakes its syncs must lose synced data only in the power loss that is part of that fault.
        target.disk.stop_lying();
        if power {
            target.is_powered = false;
            target.disk.lose_power(&mut target.disk_rng);
        } else {
            target.disk.crash_process(&mut target.disk_rng);
        }
        let was_up = target.agent.is_some();
        target.stop();
        if target.refuses {
            return Ok(());
        }
        let server = target.server;
        // The operating system closes the connections of a process that exits. A machine that loses power sends
        // nothing.
        if was_up && !power && !target.plan.client {
            (0..self.hosts.len()).for_each(|other| self.report_disconnection(other, host, None));
        }
        self.note(Mark::Stop, host as u64 | u64::from(power) << 8);
        if was_up || power {
            let persisted = self.hosts[host].read_persisted().map_err(|why| {
                violation!("disk/recoverable", [Server(server), Disk], "{} will refuse to start: {why}", name(server))
            })?;
            self.record.raft.stopped(server, &persisted)?;
        }
        if was_up { self.went_down(host) } else { Ok(()) }
    }

    /// Returns whether a host drops packets instead of refusing them, because it has no power.
    ///
    /// Without exact faults, such a host may still be refused, as by a router that reports it unreachable.
    pub(crate) fn is_silent(&self, host: usize) -> bool {
        self.has_exact_faults && !self.hosts[host].is_powered
    }

    /// Breaks the connections of a process that has stopped.
    pub(super) fn went_down(&mut self, host: usize) -> CheckOutcome {
        log_event!(self, Kind::Down, "{} is down", name(host));
        self.log_lease(host);
        self.switch_off_returned_owners();
        self.disturb();
        self.follow_leadership(host);
        self.break_connections(host);
        self.each_workload(|workload, world| workload.handle_host(world, host, HostChange::Stopped))
    }

    /// Stops a process after a failed sync and schedules its restart. Some unsynced changes are lost, as in a power
    /// loss.
    pub(super) fn fail_disk(&mut self, host: usize) -> CheckOutcome {
        self.stop_host(host, true)?;
        self.hosts[host].is_powered = true;
        self.start_after(RESTART, host);
        Ok(())
    }

    pub(super) fn on_fault(&mut self, number: usize) -> CheckOutcome {
        if self.phase != Phase::Faults {
            return Ok(());
        }
        let fault = self.plan.faults[number].fault.clone();
        *self.stats.faults.entry(fault.name()).or_default() += 1;
        self.stats.faults_by_key.entry(fault.plan_key()).or_default().due += 1;
        self.note(Mark::Fault, number as u64);
        self.switch_off_returned_owners();
        self.disturb_by_fault(Some(fault.name()));
        // Built-in faults log a description themselves, once they have resolved their targets.
        if fault.logs_itself() {
            log_event!(self, Kind::Detail, "injecting the planned fault {}", fault.to_json());
        } else {
            log_fault!(self, fault.hosts(), 0, "{fault:?}");
        }
        if let Some(count) = self.required_fault_count(number) {
            count.due = 1;
        }
        self.act_as(Some(number), |world| fault.begin(world))
    }

    /// Runs `work` on behalf of a planned fault, to which any skip is then attributed.
    pub(super) fn act_as<T>(&mut self, fault: Option<usize>, work: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.acting_fault, fault);
        let result = work(self);
        self.acting_fault = outer;
        result
    }

    /// Returns the counters of a planned fault, if the plan requires it to strike.
    fn required_fault_count(&mut self, number: usize) -> Option<&mut FaultCount> {
        let planned = &self.plan.faults[number];
        let place = planned.required_as.clone()?;
        Some(self.stats.required_faults.entry((place, planned.fault.plan_key())).or_default())
    }

    /// Records that a planned fault does not fire. `key` is the fault's name in plan files.
    pub(crate) fn skip_fault(&mut self, key: &'static str, why: &str) {
        self.stats.damage.skipped += 1;
        self.stats.faults_by_key.entry(key).or_default().skipped += 1;
        if let Some(count) = self.acting_fault.and_then(|number| self.required_fault_count(number)) {
            count.skipped = 1;
        }
        log_event!(self, Kind::Action, "the fault `{key}` is skipped: {why}");
    }

    /// Records that a fault has had no effect after all. Only plans with exact faults count this.
    pub(crate) fn skip_exact_fault(&mut self, key: &'static str, why: &str) {
        if self.has_exact_faults {
            self.skip_fault(key, why);
        }
    }

    /// Cuts power to all machines simultaneously. Each machine restarts after a random delay of at most `down`.
    pub fn lose_all_power(&mut self, down: Duration) -> CheckOutcome {
        log_fault!(self, [], 0, "all hosts lose power and restart within {}", span(down));
        self.cut_all_power(down, None)
    }

    /// Cuts power to all machines. Each restarts within `down`, except that the host in `late` has its own downtime.
    pub(crate) fn cut_all_power(&mut self, down: Duration, late: Option<(usize, Duration)>) -> CheckOutcome {
        (0..self.hosts.len()).try_for_each(|host| self.check_log_mark(host))?;
        // Cut power everywhere before running the checks, so that data held only in memory does not count as durable.
        for target in &mut self.hosts {
            target.is_powered = false;
            target.disk.stop_lying();
            target.disk.lose_power(&mut target.disk_rng);
        }
        let up: Vec<bool> = self.hosts.iter().map(|host| host.agent.is_some()).collect();
        let mut all_persisted = Vec::new();
        for target in &mut self.hosts {
            target.stop();
            if !target.refuses {
                let server = target.server;
                let persisted = target.read_persisted().map_err(|why| {
                    violation!(
                        "disk/recoverable",
                        [Server(server), Disk],
                        "{} will refuse to start: {why}",
                        name(server)
                    )
                })?;
                all_persisted.push((server, persisted));
            }
        }
        self.record.raft.all_stopped(&all_persisted)?;
        for (host, was_up) in up.into_iter().enumerate() {
            if was_up {
                self.went_down(host)?;
            }
            let wait = match late {
                Some((straggler, wait)) if straggler == host => wait,
                _ => Duration::from_millis(self.fault_rng.below(down.as_millis() as u64 + 1)),
            };
            self.start_after(wait, host);
        }
        Ok(())
    }

    /// Pauses a host. Its process does not run and incoming messages are queued, but its clock keeps running.
    pub fn pause_host(&mut self, host: usize, pause: Duration) {
        log_fault!(self, [host], pause.as_millis() as u64, "{} is paused", self.title(host));
        let until = self.now + pause;
        self.hosts[host].paused_until = self.hosts[host].paused_until.max(until);
        self.keep_down(host, pause);
        self.schedule_silently(pause, move |world| {
            if world.agent(host).is_some() && !world.hosts[host].is_paused(world.now) {
                log_event!(world, Kind::Action, "{} resumes", name(host));
            }
            world.resume(host);
            Ok(())
        });
    }

    /// Stalls an agent's thread. Other threads keep serving reads from the last published view.
    pub fn stall_agent(&mut self, host: usize, pause: Duration) {
        log_fault!(
            self,
            [host],
            pause.as_millis() as u64,
            "the agent thread on {} stalls while other threads keep serving reads",
            self.title(host)
        );
        let until = self.now + pause;
        self.hosts[host].stalled_until = self.hosts[host].stalled_until.max(until);
        self.keep_stalled(host);
    }

    /// Moves a host's wall clock forward or back by `by_s` seconds. A running agent notices at its next reading.
    pub(crate) fn set_wall_clock(&mut self, host: usize, by_s: i64) {
        log_fault!(self, [host], 0, "the wall clock of {} jumps by {by_s} s", self.title(host));
        let target = &mut self.hosts[host];
        target.wall_s = target.wall_s.saturating_add_signed(by_s);
    }

    /// Changes the rate of a host's clock.
    pub(crate) fn set_drift(&mut self, host: usize, ppm: i32) {
        let speed = 1e6 + f64::from(ppm);
        log_fault!(
            self,
            [host],
            PERMANENT,
            "the clock of {} runs at {} of normal speed",
            self.title(host),
            percent(speed)
        );
        let now = self.now;
        self.hosts[host].clock.set_drift(now, ppm);
        self.log_clock(host, ppm);
        // The new clock rate changes when the next timeout fires.
        self.hosts[host].armed = Instant::NEVER;
        self.arm_timer(host);
    }

    /// Resumes a paused host and serves the calls that were queued during the pause.
    pub(super) fn resume(&mut self, host: usize) {
        if self.hosts[host].is_paused(self.now) || self.hosts[host].agent.is_none() {
            return;
        }
        std::mem::take(&mut self.hosts[host].waiting).into_iter().for_each(|call| self.serve(call));
    }
}
