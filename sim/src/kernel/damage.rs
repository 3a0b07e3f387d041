//! Lasting damage: disks that are empty, rotten or lack files, and machines that change their address. Damage is skipped
//! if it could take a quorum's disks, or hide a quorum at unknown addresses: no cluster survives that.
//!
//! What a damaged disk may lead to is known exactly, as the simulator knows which bytes were hit and what they meant:
//!
//! - Bytes that nothing depends on change nothing. The server starts, and has the same state.
//! - The older snapshot and the log replace a damaged snapshot, unless the damaged snapshot came from a leader or is ahead
//!   of the durable log.
//! - In the last writes of the log, damage looks like a write that a power loss tore. These may be lost, if neither a
//!   later write nor the [mark of the log](lictor_core::recovery) says that they were durable; everything before them
//!   must be there.
//! - Everything else must be noticed. The server refuses to start, and gets an empty disk. If it is the end of the log
//!   that is missing, the server joins its cluster again by itself, as another one.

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

use super::disk::{Damage, Disk};
use super::fault::Return;
use super::host::{Host, Refusal, recover, server_of};
use super::oracle::raft::members::voters;
use super::trace::Mark;
use super::workload::HostChange;
use super::{CheckOutcome, Phase, World, log_event, log_fault};
use crate::event_log::Kind;
use crate::event_log::name;
use crate::{require, violation};

/// Most attempts to damage a disk until there is an effect.
const ATTEMPTS: usize = 12;

/// Size of the header of a segment of the log.
const SEGMENT_HEADER_BYTES: u64 = 32;

/// What a damaged disk leads to.
enum Verdict {
    /// The server has the same state as before.
    Harmless,
    /// The server must not start.
    Refused(Refusal),
    /// The server lacks the last writes, and could not notice it.
    LostUnnoticed,
}

impl World {
    /// Gives a machine an empty disk.
    pub fn wipe_host(&mut self, host: usize, down: Duration, moves: bool) -> CheckOutcome {
        if !self.may_damage(host) {
            return Ok(());
        }
        self.replace_machine(host, down, moves)
    }

    /// Returns whether any one server may go: there are three or more, they alone are the members, and all vote, run and reach each other.
    pub(crate) fn has_spare_server(&self) -> bool {
        let count = self.plan.servers();
        let Some(members) = self.undisputed_members().filter(|members| members.voter_count() == count) else {
            return false;
        };
        let is_sound = |(number, host): (usize, &Host)| {
            self.is_fine(host)
                && !self.is_gone(host.server, &members)
                && (0..count).all(|to| self.net.is_open(number, to))
        };
        count >= 3 && self.servers().all(is_sound)
    }

    /// Puts an empty machine in the place of one that the cluster can do without.
    pub(crate) fn replace_machine(&mut self, host: usize, down: Duration, moves: bool) -> CheckOutcome {
        self.stats.damage.wiped += 1;
        self.stop_for_good(host)?;
        self.replace(host, moves)?;
        self.start_after(down, host);
        Ok(())
    }

    /// Returns whether some agent has yet to learn where a host is, or which server. If the host then joined under its name
    /// with another ID, or moved, it would rightly be taken for two agents.
    fn has_news(&self, host: usize) -> bool {
        let target = &self.hosts[host];
        let (address, id) = (target.gossip_address(), target.config.id.0.to_string());
        let others = self.hosts.iter().filter_map(|other| other.agent.as_ref());
        let mut known = others.filter_map(|agent| agent.gossip().member(&target.config.name));
        known.any(|member| {
            member.status().is_live() && (member.address != address || member.tags.get(ID_TAG) != Some(&id))
        })
    }

    /// Returns whether a host may lose its disk or its address. If not, that is counted.
    fn may_damage(&mut self, host: usize) -> bool {
        let target = &self.hosts[host];
        let may = !target.refuses && !target.is_setting_log_aside && self.can_do_without(host);
        self.stats.damage.skipped += u64::from(!may);
        may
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

    /// Replaces the disk with an empty one. The host becomes another server.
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

    /// Returns the number of a new server on a host.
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
        self.start_host(host)
    }

    /// Simulates a power loss after which the disk is damaged, and judges what that leads to. An operator replaces a
    /// disk with which the server refuses to start after `replace`.
    pub(crate) fn damage_disk(
        &mut self,
        host: usize,
        damage: &dyn Damage,
        replace: Duration,
        moves: bool,
    ) -> CheckOutcome {
        if self.has_news(host) || !self.may_damage(host) {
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
            let verdict = judge(target, &intact, &before, &file, offset).map_err(|why| {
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
                    self.hosts[host].is_scarred = true;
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
                // A server that forgets what it has promised may take the cluster with it. So this is not done.
                Verdict::LostUnnoticed => {
                    self.stats.damage.unnoticed += 1;
                    self.hosts[host].disk = intact.clone();
                }
            }
        }
        self.start_after(replace / 2, host);
        Ok(())
    }

    /// Takes power from a machine whose disk has confirmed syncs that it did not do. Nothing can tell its server what it has
    /// forgotten, so an operator replaces the disk. What is left on it must be an earlier state, or nothing that can be read.
    pub(crate) fn expose_lies(&mut self, host: usize, replace: Duration) -> CheckOutcome {
        if !self.hosts[host].disk.is_lying() {
            return Ok(());
        }
        if !self.may_damage(host) {
            self.hosts[host].disk.stop_lying();
            return Ok(());
        }
        let target = &mut self.hosts[host];
        // What the process has handed over belongs to what the disk had.
        target.disk.crash_process(&mut target.disk_rng);
        let before = recover(&mut target.disk).ok().map(|before| State::of(&before));
        target.disk.lose_power(&mut target.disk_rng);
        let after = recover(&mut target.disk).ok().map(|after| State::of(&after));
        let show =
            |state: Option<State>| state.map_or_else(|| "no readable state".to_owned(), |state| state.to_string());
        if let (Some(before), Some(after)) = (before, after) {
            require!(
                after.end <= before.end && after.term <= before.term,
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

    /// Handles damage that prevents a start.
    fn refuse(&mut self, host: usize, why: &Refusal, replace: Duration, moves: bool) -> CheckOutcome {
        self.hosts[host].discard_persisted();
        self.stop_for_good(host)?;
        if why.can_rejoin() {
            self.stats.damage.rejoined += 1;
            let server = self.new_server(host);
            self.hosts[host].begin_anew(server);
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

    /// Stops a machine, which returns at another address.
    pub fn move_host(&mut self, host: usize, down: Duration) -> CheckOutcome {
        if self.has_news(host) || !self.may_damage(host) {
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

    /// Stops all machines, which return at other addresses. An operator tells the servers who is where.
    pub fn renumber(&mut self, down: Duration) -> CheckOutcome {
        let Some(mut members) = self.undisputed_members() else {
            self.stats.damage.skipped += 1;
            return Ok(());
        };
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

    /// Returns the members if all agree on them, and all are there.
    pub(super) fn undisputed_members(&self) -> Option<Configuration> {
        let members = self.record.raft.members().filter(|members| {
            let agree = self.record.raft.all_in_force().all(|other| other == *members);
            agree
                && members.servers.keys().all(|id| self.is_current(*id))
                && self.hosts.iter().all(|host| !host.refuses)
        });
        members.cloned()
    }

    /// Asks an agent to leave the pool. It returns after a while, or not.
    pub fn leave(&mut self, host: usize, down: Duration, then: Return) {
        let leaver = &self.hosts[host];
        if leaver.agent.is_none() || leaver.leaving.is_some() || !self.can_do_without(host) {
            self.stats.damage.skipped += 1;
            return;
        }
        log_fault!(self, [host], 0, "{} is asked to leave", self.title(host));
        self.hosts[host].leaving = Some((down, then));
        self.tell(host, Request::Leave);
        if then == Return::Dies && self.hosts[host].plan.client {
            let (left, generation) = (self.net.round_trip() * 4, self.hosts[host].generation);
            let dies_after = Duration::from_micros(self.fault_rng.below(left.as_micros() as u64 + 1));
            self.schedule(dies_after, format!("{} crashes while leaving", name(host)), move |world| {
                world.die_leaving(host, generation, down)
            });
        }
    }

    /// Ends an agent that is about to leave. Later somebody has another agent remove it by force.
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
        log_event!(self, Kind::Members, "{} has left the cluster (planned return: {then:?})", name(host));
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

    /// Returns whether a quorum is left without this host, or with it at another address, in each configuration that
    /// may be in force, and in those that may follow.
    #[must_use]
    pub fn can_do_without(&self, host: usize) -> bool {
        let server = self.hosts[host].server;
        if self.record.raft.members().is_none() && !self.hosts[host].plan.client {
            // The servers that bootstrap the cluster must be there.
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
            // The server may be about to get a vote.
            let count = members.voter_count() + usize::from(!members.is_voter(self.plan.peer(server)));
            let leaving = removing.iter().filter(|server| members.is_voter(self.plan.peer(**server))).count();
            let slack = leaving + usize::from(!all_fine);
            let gone = voters(members).filter(|number| *number != server && self.is_gone(*number, members)).count();
            // So may one that is gone, as long as the leader has not missed it.
            let others = members.servers.keys().filter(|id| !members.is_voter(**id)).map(|id| server_of(*id));
            let is_gone = |number: &usize| *number < self.host_of.len() && self.is_gone(*number, members);
            let promoted = others.filter(|number| *number != server).filter(is_gone).count();
            gone + promoted < (count + promoted).saturating_sub(slack).saturating_sub(1) / 2
        })
    }

    /// Returns the live voters that an operator may yet remove.
    pub(crate) fn may_yet_remove(&self) -> Vec<usize> {
        self.removing.iter().filter(|(_, until)| **until > self.now).map(|(server, _)| *server).collect()
    }

    fn is_fine(&self, host: &Host) -> bool {
        host.agent.is_some() && host.leaving.is_none() && !host.is_paused(self.now) && host.stalled_until <= self.now
    }

    /// Returns whether this voter has lost its disk, or is not at the configuration's address.
    pub(crate) fn is_gone(&self, server: usize, members: &Configuration) -> bool {
        let host = &self.hosts[self.host_of[server]];
        self.record.raft.is_lost(server) || members.address(self.plan.peer(server)) != Some(host.address())
    }

    /// Returns whether a member is the server that its host is now.
    pub(crate) fn is_current(&self, id: PeerId) -> bool {
        let server = server_of(id);
        // An impostor is on none.
        let host = self.host_of.get(server).map(|host| &self.hosts[*host]);
        host.is_some_and(|host| host.server == server && !host.refuses)
    }

    /// Replaces the disk of a damaged machine soon.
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
    /// Records whether the snapshots to which `ops` give their final names came from a leader.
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

    /// Returns whether `file` is a snapshot that the server must be able to start without. `before` is the state of the intact disk.
    fn has_spare_for(&self, file: &str, before: &Recovered) -> bool {
        // Each server keeps two snapshots, and the log from the older one on.
        let (Some(damaged), [(newest, _), _, ..]) = (snapshot::position_of(file), &before.kept[..]) else {
            return false;
        };
        // A leader's snapshot contains entries that the log never had. An older snapshot remains next to it only after a crash.
        let is_only_copy = damaged == *newest && self.received_snapshots.contains(file);
        !is_only_copy && !self.is_scarred
    }
}

/// Judges damage of a file from a byte on. `before` is the state that the intact disk has.
fn judge(host: &mut Host, intact: &Disk, before: &Recovered, file: &str, offset: u64) -> Result<Verdict, String> {
    let is_log = wal::segment_number(file).is_some();
    // The oracle: what there is without the damaged byte and all that was written after it.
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
    // The mark tells how long the log's last file must be, with the space that is set aside in it.
    let is_shorter = mark.is_some_and(|mark| {
        wal::segment_number(file) == Some(mark.extent.segment)
            && (host.disk.contents(file).unwrap_or_default().len() as u64) < mark.extent.bytes
    });
    // Without its header, nothing tells that a segment is empty. The first one's is written at the start, by no write of the log.
    let is_header = is_log && offset < SEGMENT_HEADER_BYTES && host.disk.contents(file).is_some();
    // A write that cannot be read may have held a vote.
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

/// What binds a server: the end of its log, its term, and its vote.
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
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { end, term, vote } = self;
        write!(f, "a log ending at {end} (term {term}, vote {vote:?})")
    }
}

/// Returns the name of the file with the mark of the log.
pub(super) fn mark_file() -> String {
    format!("{}{}", state_file::FOLDER, recovery::LOG_MARK)
}

/// Returns the mark of the log on a disk.
fn mark_of(disk: &mut Disk) -> Option<LogMark> {
    state_file::open(&disk.contents(&mark_file())?).ok()
}
