//! Inflicts permanent damage on hosts. A disk can be wiped or corrupted, a disk can lose files, and a host can change
//! its address. No cluster survives if a quorum loses its disks or moves to unknown addresses, so damage that could
//! cause this is skipped.
//!
//! The simulator knows which bytes were damaged and what they contained, so it can predict the allowed outcomes
//! exactly:
//!
//! - Damage to unused bytes has no effect. The server starts with the same state.
//! - The server replaces a damaged snapshot with the older snapshot and the log, unless the damaged snapshot came from
//!   a leader or is ahead of the durable log. Such a snapshot may vanish unnoticed until the server relies on it.
//! - Damage to the last log writes looks like a write torn by a power loss. Those writes may be lost if neither a later
//!   write nor the [log mark](lictor_core::recovery) shows that they were durable. All earlier writes must survive.
//! - The server must detect any other damage. It refuses to start and gets an empty disk. If only the tail of the log
//!   is missing, it automatically rejoins its cluster as a new server.

use std::fmt;

use lictor_core::api::agent::Request;
use lictor_core::file::FileOp;
use lictor_core::gossip::ID_TAG;
use lictor_core::id::{PeerId, Term};
use lictor_core::raft::{Configuration, Entry, Position};
use lictor_core::recovery::{self, LogMark, Recovered};
use lictor_core::time::Duration;
use lictor_core::{snapshot, state_file, wal};
use serde_json::json;

use super::disk::{Damage, Disk, SEGMENT_HEADER_BYTES};
use super::fault::Return;
use super::host::{Host, Refusal, recover, server_of};
use super::oracle::raft::members::voters;
use super::trace::Mark;
use super::workload::HostChange;
use super::{CheckOutcome, Phase, World, log_event, log_fault};
use crate::world::event_log::Kind;
use crate::world::event_log::name;
use crate::{require, violation};

/// The maximum number of attempts to corrupt a disk. If the simulator has to undo a corruption, it tries again, up to
/// this limit.
const ATTEMPTS: usize = 12;

/// The outcome of damaging a disk.
enum Verdict {
    /// The server has the same state as before.
    Harmless,
    /// The server must not start.
    Refused(Refusal),
    /// The server has lost its last writes, and has no way to detect the loss.
    LostUnnoticed,
}

impl World {
    /// Gives a host an empty disk, unless that could cost the cluster its quorum.
    pub fn wipe_host(&mut self, host: usize, down: Duration, moves: bool) -> CheckOutcome {
        if !self.may_damage("wipe", host) {
            return Ok(());
        }
        self.replace_machine(host, down, moves)
    }

    /// Returns whether the cluster can survive the loss of any one server. This requires at least three servers, and
    /// raft must have no other members. Every server must be a running voter that can reach the other servers.
    pub(crate) fn has_spare_server(&self) -> bool {
        let count = self.plan.servers();
        let Some(members) = self.undisputed_members().filter(|members| members.voter_count() == count) else {
            return false;
        };
        let is_sound = |(number, host): (usize, &Host)| {
            self.is_fine(host)
                && !self.is_gone(host.server, &members)
                && (0..count).all(|to| self.net.is_open(number, to) && !self.net.is_server_port_blocked(number, to))
        };
        count >= 3 && self.servers().all(is_sound)
    }

    /// Replaces a host with one that has an empty disk. The cluster must be able to tolerate losing the host.
    pub(crate) fn replace_machine(&mut self, host: usize, down: Duration, moves: bool) -> CheckOutcome {
        self.stats.damage.wiped += 1;
        self.stop_for_good(host)?;
        self.replace(host, moves)?;
        self.start_after(down, host);
        Ok(())
    }

    /// Returns whether any agent's member list still has an outdated address or ID for a host. If so, the host must not
    /// change its address or ID again, because the other agents would see two conflicting members.
    pub(super) fn has_outdated_entries(&self, host: usize) -> bool {
        let target = &self.hosts[host];
        let (address, id) = (target.gossip_address(), target.config.id.0.to_string());
        let others = self.hosts.iter().filter_map(|other| other.agent.as_ref());
        let mut known = others.filter_map(|agent| agent.gossip().member(&target.config.name));
        known.any(|member| {
            member.status().is_live() && (member.address != address || member.tags.get(ID_TAG) != Some(&id))
        })
    }

    /// Returns whether the cluster can tolerate the loss of a host's disk or address. If not, counts the fault `key`
    /// as skipped.
    fn may_damage(&mut self, key: &'static str, host: usize) -> bool {
        let target = &self.hosts[host];
        let may = !target.refuses && !target.is_setting_log_aside && self.can_do_without(host);
        if !may {
            self.skip_fault(key, &format!("the cluster cannot spare {} now", name(host)));
        }
        may
    }

    /// Like [`Self::may_damage`], but also requires that all agents know the host's current address and ID.
    fn may_change_identity(&mut self, key: &'static str, host: usize) -> bool {
        if self.has_outdated_entries(host) {
            self.skip_fault(key, &format!("some agents still know an earlier address or ID of {}", name(host)));
            return false;
        }
        self.may_damage(key, host)
    }

    /// Stops the process of a host whose disk is lost or unusable.
    pub(super) fn stop_for_good(&mut self, host: usize) -> CheckOutcome {
        let was_up = self.hosts[host].agent.is_some();
        self.hosts[host].stop();
        if was_up {
            self.went_down(host)?;
        }
        let server = self.hosts[host].server;
        self.record.raft.lose(server)
    }

    /// Replaces a host's disk with an empty one. The host becomes a new server.
    fn replace(&mut self, host: usize, moves: bool) -> CheckOutcome {
        let server = self.new_server(host);
        self.hosts[host].wipe(server);
        if moves {
            self.hosts[host].change_address(host);
        }
        log_fault!(
            self,
            [host],
            0,
            "{host} gets an empty disk and becomes the new server {server} at {}",
            self.hosts[host].address(),
            host = name(host),
            server = name(server)
        );
        self.each_workload(|workload, world| workload.handle_host(world, host, HostChange::Wiped))
    }

    /// Registers a new raft server that runs on `host`, and returns the server's number.
    pub(super) fn new_server(&mut self, host: usize) -> usize {
        let server = self.record.raft.join();
        self.host_of.push(host);
        debug_assert_eq!(self.host_of.len(), server + 1, "each server should be assigned to exactly one host");
        self.note(Mark::Replace, (host * 1024 + server) as u64);
        server
    }

    /// Replaces a damaged disk, and starts the host.
    pub(crate) fn replace_damaged(&mut self, host: usize, moves: bool) -> CheckOutcome {
        if !self.hosts[host].refuses {
            return Ok(());
        }
        self.replace(host, moves)?;
        self.start_when_due(host)
    }

    /// Simulates a power loss that damages the disk, and checks the outcome. If the server refuses to start, an
    /// operator replaces the disk. `replace` is the delay until the replacement. `key` names the fault.
    pub(crate) fn damage_disk(
        &mut self,
        key: &'static str,
        host: usize,
        damage: &dyn Damage,
        replace: Duration,
        moves: bool,
    ) -> CheckOutcome {
        if !self.may_change_identity(key, host) {
            return Ok(());
        }
        log_fault!(self, [host], 0, "{} loses power", self.title(host));
        self.stop_host(host, true)?;
        let server = self.hosts[host].server;
        let mut intact = self.hosts[host].disk.clone();
        let before = recover(&mut intact).map_err(|why| {
            violation!("disk/recoverable", [Server(server), Disk], "{} will refuse to start: {why}", name(server))
        })?;
        for _ in 0..ATTEMPTS {
            let target = &mut self.hosts[host];
            let Some((file, offset)) = damage.inflict(&mut target.disk, &mut target.disk_rng) else { break };
            let place = format!("{} at byte {offset} of {file}", damage.name());
            let verdict = check_damage(target, &intact, &before, &file, offset).map_err(|why| {
                violation!(
                    "disk/damage-handled",
                    [Server(server), Disk],
                    "the disk of {} has {place}, {why}",
                    name(server)
                )
            })?;
            match verdict {
                Verdict::Refused(why) => {
                    log_fault!(self, [host], 0, "{} has {place}, so the server cannot start: {why}", name(host));
                    return self.refuse(host, &why, replace, moves);
                }
                Verdict::Harmless => {
                    log_fault!(self, [host], 0, "{} has {place}, which is harmless", name(host));
                    self.stats.damage.harmless += 1;
                    self.hosts[host].has_harmless_damage = true;
                    self.hosts[host].discard_persisted();
                    let persisted = self.hosts[host].read_persisted().map_err(|why| {
                        violation!(
                            "disk/recoverable",
                            [Server(server), Disk],
                            "{} refuses to start after the disk fault: {why}",
                            name(server)
                        )
                    })?;
                    self.record.raft.stopped(server, &persisted)?;
                    break;
                }
                // A server that silently forgets acknowledged writes could break the cluster, so undo this damage.
                Verdict::LostUnnoticed => {
                    self.stats.damage.unnoticed += 1;
                    self.hosts[host].disk = intact.clone();
                }
            }
        }
        self.start_after(replace / 2, host);
        Ok(())
    }

    /// Simulates a power loss on a host whose disk has acknowledged syncs without performing them. Afterwards, the disk
    /// must hold an earlier state or be unreadable. The server cannot detect the data loss, so the simulated operator
    /// replaces the disk.
    pub(crate) fn expose_lies(&mut self, host: usize, replace: Duration) -> CheckOutcome {
        if !self.hosts[host].disk.is_lying() {
            self.skip_exact_fault(
                "lying_syncs",
                "the agent stopped or the faults ended before the disk lost any write",
            );
            return Ok(());
        }
        if !self.may_damage("lying_syncs", host) {
            self.hosts[host].disk.stop_lying();
            return Ok(());
        }
        let target = &mut self.hosts[host];
        // Writes that the process has already submitted count as part of the state before the power loss.
        target.disk.crash_process(&mut target.disk_rng);
        let before = recover(&mut target.disk).ok().map(|before| State::of(&before));
        target.disk.lose_power(&mut target.disk_rng);
        let after = recover(&mut target.disk).ok().map(|after| State::of(&after));
        let show =
            |state: Option<State>| state.map_or_else(|| "no readable state".to_owned(), |state| state.to_string());
        if let (Some(before), Some(after)) = (before, after) {
            require!(
                after.may_precede(before, self.record.raft.discarded_end(target.server)),
                "disk/lie-adds-nothing",
                [Server(target.server), Disk],
                "the state of {} advanced when its disk skipped syncs and lost power: it had {before}, and now has \
                 {after}",
                name(target.server)
            );
        }
        log_fault!(
            self,
            [host],
            0,
            "{} loses power, and its disk loses acknowledged writes: the server now has {} instead of {}",
            name(host),
            show(after),
            show(before)
        );
        self.stats.damage.lies += 1;
        self.hosts[host].discard_persisted();
        self.stop_for_good(host)?;
        self.replace(host, false)?;
        self.start_after(replace, host);
        Ok(())
    }

    /// Handles damage that prevents the server from starting.
    fn refuse(&mut self, host: usize, why: &Refusal, replace: Duration, moves: bool) -> CheckOutcome {
        self.hosts[host].discard_persisted();
        self.stop_for_good(host)?;
        if why.can_rejoin() {
            self.stats.damage.rejoined += 1;
            let server = self.new_server(host);
            self.hosts[host].rejoin_as_new_server(server);
            log_event!(
                self,
                Kind::Members,
                "{host} rejoins as the new server {server}",
                host = name(host),
                server = name(server)
            );
            self.start_after(replace / 2, host);
            return Ok(());
        }
        self.stats.damage.refused += 1;
        self.hosts[host].refuses = true;
        self.start_after(replace / 2, host);
        self.schedule(replace, format!("{} gets a replacement disk", name(host)), move |world| {
            world.replace_damaged(host, moves)
        });
        Ok(())
    }

    /// Stops a host and restarts it at a new address after `down`.
    pub fn move_host(&mut self, host: usize, down: Duration) -> CheckOutcome {
        if !self.may_change_identity("move", host) {
            return Ok(());
        }
        self.stats.damage.moved += 1;
        self.stop_host(host, false)?;
        self.hosts[host].change_address(host);
        self.note(Mark::Replace, host as u64);
        log_fault!(self, [host], 0, "{} moves to {}", name(host), self.hosts[host].address());
        self.start_after(down, host);
        Ok(())
    }

    /// Stops all hosts and restarts them at new addresses. An operator gives the servers the new addresses in
    /// `peers.json`.
    pub fn renumber(&mut self, down: Duration) -> CheckOutcome {
        let Some(mut members) = self.undisputed_members() else {
            self.skip_fault("renumber", "the servers disagree on the raft configuration");
            return Ok(());
        };
        // With `peers.json`, such a server would belong to the cluster, and nobody could correct a wrong snapshot.
        if self.hosts.iter_mut().any(|host| host.disk.contents(recovery::bootstrap::FILE).is_some()) {
            self.skip_fault("renumber", "a server has not used its bootstrap snapshot yet");
            return Ok(());
        }
        for host in 0..self.hosts.len() {
            self.stop_host(host, false)?;
            self.hosts[host].change_address(host);
            self.note(Mark::Replace, host as u64);
            self.stats.damage.moved += 1;
        }
        let mut list = Vec::new();
        for (id, server) in &mut members.servers {
            server.address = self.hosts[self.host_of[server_of(*id)]].address();
            list.push(json!({ "id": id.0, "address": server.address, "non_voter": !server.voter }));
        }
        log_fault!(self, [], 0, "all hosts get new addresses, and peers.json lists {members}");
        let file = FileOp::Write { file: recovery::PEERS.to_owned(), offset: 0, bytes: json!(list).to_string().into() };
        for id in members.servers.keys() {
            self.hosts[self.host_of[server_of(*id)]].place_file(&file);
        }
        self.record.raft.force(members);
        for host in 0..self.hosts.len() {
            let wait = self.fault_rng.below(down.as_millis() as u64 + 1);
            self.start_after(Duration::from_millis(wait), host);
        }
        Ok(())
    }

    /// Returns the raft configuration if all servers agree on it and all its members still exist.
    pub(super) fn undisputed_members(&self) -> Option<Configuration> {
        let members = self.record.raft.members().filter(|members| {
            let agree = self.record.raft.all_in_force().all(|other| other == *members);
            agree
                && members.servers.keys().all(|id| self.is_current(*id))
                && self.hosts.iter().all(|host| !host.refuses)
        });
        members.cloned()
    }

    /// Asks an agent to leave the gossip pool. After leaving, the agent stays stopped for `down`. The `then` argument
    /// selects whether and how it rejoins.
    pub fn leave(&mut self, host: usize, down: Duration, then: Return) {
        let leaver = &self.hosts[host];
        if leaver.agent.is_none() || leaver.leaving.is_some() || !self.can_do_without(host) {
            self.skip_fault("leave", "its target is down or leaving, or the cluster cannot spare it now");
            return;
        }
        log_fault!(self, [host], 0, "{} is asked to leave", self.title(host));
        self.hosts[host].leaving = Some((down, then));
        self.keep_down(host, down);
        self.tell(host, Request::Leave);
        if then == Return::Dies && self.hosts[host].plan.client {
            let (left, generation) = (self.net.round_trip() * 4, self.hosts[host].generation);
            let dies_after = Duration::from_micros(self.fault_rng.below(left.as_micros() as u64 + 1));
            self.schedule(dies_after, format!("{} crashes while leaving", name(host)), move |world| {
                world.die_leaving(host, generation, down)
            });
        }
    }

    /// Crashes an agent while it is leaving. Also schedules a force-leave request, which asks another agent to remove
    /// the crashed agent.
    fn die_leaving(&mut self, host: usize, generation: u64, down: Duration) -> CheckOutcome {
        if self.hosts[host].generation != generation || self.hosts[host].leaving.is_none() {
            return Ok(());
        }
        self.stop_host(host, false)?;
        self.stats.damage.died += 1;
        self.hosts[host].left_for_good = true;
        let node = self.hosts[host].config.name.clone();
        self.schedule(down, format!("{node} is removed with force-leave"), move |world| {
            let other = (host + 1) % world.host_count();
            world.tell(other, Request::ForceLeave { node, prune: false });
            Ok(())
        });
        Ok(())
    }

    /// Stops an agent that has left.
    pub(super) fn stop_after_leaving(&mut self, host: usize) -> CheckOutcome {
        let (down, then) = self.hosts[host].leaving.unwrap_or((Duration::ZERO, Return::Same));
        self.stats.damage.left += 1;
        log_event!(self, Kind::Members, "{} has left the cluster (rejoin mode: {then:?})", name(host));
        self.stop_host(host, false)?;
        match then {
            Return::Never | Return::Dies if self.hosts[host].plan.client => {
                self.hosts[host].left_for_good = true;
                return Ok(());
            }
            Return::Wiped if self.can_do_without(host) => {
                self.stop_for_good(host)?;
                self.replace(host, false)?;
            }
            _ => {}
        }
        self.start_after(down, host);
        Ok(())
    }

    /// Returns whether a quorum would remain if this host lost its disk or changed its address. Considers every raft
    /// configuration that could be active now or become active next.
    #[must_use]
    pub fn can_do_without(&self, host: usize) -> bool {
        let server = self.hosts[host].server;
        if self.record.raft.members().is_none() && !self.hosts[host].plan.client {
            // All bootstrap servers are needed until the cluster has formed.
            return false;
        }
        let mut removing = self.may_yet_remove();
        let leavers = self.servers().filter(|(other, target)| *other != host && target.leaving.is_some());
        removing.extend(leavers.map(|(_, target)| target.server));
        // The leader may remove one of the servers that it cannot reach.
        let all_fine = !self.net.is_cut() && self.hosts.iter().all(|host| self.is_fine(host));
        self.record.raft.all_in_force().all(|members| {
            if !members.is_member(self.plan.peer(server)) {
                return true;
            }
            // The server may be about to be promoted to a voter.
            let count = members.voter_count() + usize::from(!members.is_voter(self.plan.peer(server)));
            let leaving = removing.iter().filter(|server| members.is_voter(self.plan.peer(**server))).count();
            let slack = leaving + usize::from(!all_fine);
            let gone = voters(members).filter(|number| *number != server && self.is_gone(*number, members)).count();
            // A lost non-voter may also be promoted if the leader has not yet noticed the loss.
            let others = members.servers.keys().filter(|id| !members.is_voter(**id)).map(|id| server_of(*id));
            let is_gone = |number: &usize| *number < self.host_of.len() && self.is_gone(*number, members);
            let promoted = others.filter(|number| *number != server).filter(is_gone).count();
            gone + promoted < (count + promoted).saturating_sub(slack).saturating_sub(1) / 2
        })
    }

    /// Returns the live voters that could still be removed by a pending request from the operator.
    pub(crate) fn may_yet_remove(&self) -> Vec<usize> {
        self.removing.iter().filter(|(_, until)| **until > self.now).map(|(server, _)| *server).collect()
    }

    fn is_fine(&self, host: &Host) -> bool {
        host.agent.is_some() && host.leaving.is_none() && !host.is_paused(self.now) && host.stalled_until <= self.now
    }

    /// Returns whether a server has lost its disk and not regained its state, or has moved away from the address that
    /// `members` lists for it.
    pub(crate) fn is_gone(&self, server: usize, members: &Configuration) -> bool {
        let host = &self.hosts[self.host_of[server]];
        let has_state = host.agent.as_ref().is_some_and(|agent| agent.raft().has_state());
        let is_emptied = self.record.raft.owed_entries(server) > 0 && !has_state;
        is_emptied
            || self.record.raft.is_lost(server)
            || members.address(self.plan.peer(server)) != Some(host.address())
    }

    /// Returns whether the server with this ID still exists. Returns `false` if the server has been replaced on its
    /// host or refuses to start.
    pub(crate) fn is_current(&self, id: PeerId) -> bool {
        let server = server_of(id);
        // An impostor has no host.
        let host = self.host_of.get(server).map(|host| &self.hosts[*host]);
        host.is_some_and(|host| host.server == server && !host.refuses)
    }

    /// Schedules the replacement of a host's damaged disk after a short delay.
    pub(super) fn replace_soon(&mut self, host: usize) {
        debug_assert!(
            self.phase != Phase::Faults,
            "during the fault phase, the fault itself should schedule the disk replacement"
        );
        let wait = Duration::from_millis(self.fault_rng.below(100));
        self.schedule(wait, format!("{} gets a replacement disk", name(host)), move |world| {
            world.replace_damaged(host, false)
        });
    }
}

impl Host {
    /// Records which snapshot files came from a leader. A snapshot is recorded when an operation in `ops` renames it to
    /// its final name.
    pub(super) fn note_snapshot_origins(&mut self, ops: &[FileOp]) {
        for op in ops {
            let FileOp::Rename { file, to } = op else { continue };
            if file == snapshot::RECEIVED {
                self.received_snapshots.insert(to.clone());
            } else {
                self.received_snapshots.remove(to);
            }
        }
    }

    /// Returns whether the server took the snapshot `file` from its own log, and its disk has never been damaged.
    pub(crate) fn can_rebuild_snapshot(&self, file: &str) -> bool {
        !self.received_snapshots.contains(file) && !self.has_harmless_damage
    }

    /// Returns whether the server must still be able to start if the snapshot `file` is damaged. `before` is the state
    /// recovered from the disk before the damage.
    fn has_spare_for(&self, file: &str, before: &Recovered) -> bool {
        // Each server keeps two snapshots, and the log starting from the older one.
        let (Some(damaged), [(newest, _), _, ..]) = (snapshot::position_of(file), &before.kept[..]) else {
            return false;
        };
        // A snapshot from a leader covers entries that this server's log never had. An older snapshot coexists with
        // such a snapshot only after a crash.
        let is_only_copy = damaged == *newest && self.received_snapshots.contains(file);
        !is_only_copy && !self.has_harmless_damage
    }
}

/// Checks how recovery handles damage to `file`. `offset` is the first damaged byte, and `before` is the state of the
/// intact disk.
fn check_damage(
    host: &mut Host,
    intact: &Disk,
    before: &Recovered,
    file: &str,
    offset: u64,
) -> Result<Verdict, String> {
    let is_log = wal::segment_number(file).is_some();
    // Compute the reference state by removing the damaged byte and everything written after it.
    let mut rest = intact.clone();
    rest.remove_from(file, offset);
    if is_log {
        rest.delete(&mark_file());
    }
    let without = recover(&mut rest).ok().map(|left| State::of(&left));
    // A server with a slow disk can take a snapshot of committed entries that its own log has not made durable yet.
    let is_ahead_of_log =
        snapshot::position_of(file).zip(without.as_ref()).is_some_and(|(last, rest)| rest.end.index < last.index);
    let has_spare = host.has_spare_for(file, before) && !is_ahead_of_log;
    let before = State::of(before);
    let mark = mark_of(&mut intact.clone());
    // The log mark records the required length of the log's last file, including preallocated space.
    let is_shorter = mark.is_some_and(|mark| {
        wal::segment_number(file) == Some(mark.extent.segment)
            && (host.disk.contents(file).unwrap_or_default().len() as u64) < mark.extent.bytes
    });
    // Without its header, a segment cannot be recognized as empty. The first segment's header is written at startup,
    // not by a log write.
    let is_header = is_log && offset < SEGMENT_HEADER_BYTES && host.disk.contents(file).is_some();
    // An unreadable write may have contained a vote.
    let is_needed = is_shorter || is_header || host.has_written(file, offset) || without != Some(before);
    let mut damaged = host.disk.clone();
    match recover(&mut host.disk) {
        Ok(after) if State::of(&after) == before => Ok(Verdict::Harmless),
        Err(why) => {
            require!(
                is_needed,
                "disk/unused-damage-ignored",
                [],
                "and the server refuses to start, although it does not need the damaged data: {why}"
            );
            require!(
                !has_spare,
                "disk/snapshot-fallback",
                [],
                "and the server refuses to start, although it has another intact snapshot: {why}"
            );
            Ok(Verdict::Refused(why))
        }
        Ok(after) => {
            let after = State::of(&after);
            // The server has acknowledged none of the entries that only this snapshot held.
            let keeps_promises = after.end.index.0 >= host.last_durable && State { end: before.end, ..after } == before;
            if is_ahead_of_log && without == Some(after) && keeps_promises {
                return Ok(Verdict::LostUnnoticed);
            }
            require!(
                is_log && without == Some(after),
                "disk/state-preserved",
                [],
                "and the server starts with a different state: {after} instead of {before}"
            );
            require!(
                !host.is_known_durable(&mut damaged, file, offset, mark),
                "disk/loss-detected",
                [],
                "and the server starts without data that it had acknowledged, although the loss was detectable: \
                 {after} instead of {before}"
            );
            Ok(Verdict::LostUnnoticed)
        }
    }
}

/// The state that a server must not lose: the end of its log, its term and its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    end: Position,
    term: Term,
    vote: Option<PeerId>,
}

impl State {
    fn of(recovered: &Recovered) -> Self {
        let log = &recovered.log;
        let end = log.entries.last().map_or(log.base, Entry::position);
        Self { end, term: log.hard_state.term, vote: log.hard_state.vote }
    }

    /// Returns whether a server can have had this state before `later`. Its log can have been longer, up to
    /// `discarded_end`, if the server has truncated it since.
    fn may_precede(self, later: Self, discarded_end: Position) -> bool {
        self.end <= later.end.max(discarded_end) && self.term <= later.term
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { end, term, vote } = self;
        write!(f, "a log ending at {end} (term {term}, vote {vote:?})")
    }
}

/// Returns the name of the log mark file, which records the last durable write.
pub(super) fn mark_file() -> String {
    format!("{}{}", state_file::FOLDER, recovery::LOG_MARK)
}

/// Reads the log mark from a disk.
fn mark_of(disk: &mut Disk) -> Option<LogMark> {
    state_file::open(&disk.contents(&mark_file())?).ok()
}

#[cfg(test)]
mod tests {
    use lictor_core::id::Index;

    use super::*;

    #[test]
    fn earlier_state_has_a_longer_log_only_up_to_a_discarded_end() {
        let end = |index| Position { index: Index(index), term: Term(1) };
        let state = |index, term| State { end: end(index), term: Term(term), vote: None };
        let later = state(5, 2);
        assert!(state(5, 2).may_precede(later, Position::START));
        assert!(!state(6, 2).may_precede(later, Position::START));
        assert!(state(7, 1).may_precede(later, end(7)));
        assert!(!state(8, 1).may_precede(later, end(7)));
        assert!(!state(4, 3).may_precede(later, end(7)));
    }
}
