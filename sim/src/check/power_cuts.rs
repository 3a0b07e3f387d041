//! Asks what would happen if a server lost power now. The checker recovers copies of the server's disk, so the run
//! continues undisturbed.
//!
//! | rule | guarantee |
//! |---|---|
//! | `store/recoverable` | The server would start, whichever of its unsynced sectors survive. |
//! | `raft/survives-power-loss` | The server would keep its votes, and the entries that it considers durable. |
//! | `store/restart-matches-log` | The restarted server's store would match the committed log. |
//! | `identity/probation-survives` | An emptied server would restart on probation, until it has its former entries. |
//! | `disk/lost-writes-erased` | Recovery would erase the remains of the writes that it drops, so they cannot reappear. |
//! | `disk/rot-is-not-torn` | Recovery would not take a flipped bit in the last synced write for a torn write. |
//! | `disk/compaction-keeps-fallback` | After it has deleted log segments, the server could still do without its newest snapshot. |
//!
//! The check runs whenever a server votes, truncates its log or installs a snapshot. Other moments are sampled, because
//! each check reads the whole disk.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::io::{FileName, Input};
use lictor_core::raft::{Message, MessageKind};
use lictor_core::recovery::{self, Recovered};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::wal;

use super::{CheckOutcome, Checker, snapshot};
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::disk::{Disk, SECTOR};
use crate::world::kernel::host::persisted;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::{Stream, stream};
use crate::world::tally::{checked, exempts};
use crate::{require, violation};

/// The number of bytes that sampled checks may read, for each step of a server.
const BYTES_PER_STEP: u64 = 100;

/// The number of compactions between two checks.
const COMPACTIONS_PER_CHECK: u64 = 4;

/// The checker of hypothetical power cuts.
#[derive(Debug)]
pub(crate) struct PowerCuts {
    rng: Rng,
    /// The sum of installed snapshots and truncated entries after the previous step.
    replacements: u64,
    /// The number of compactions after the previous step.
    compactions: u64,
    /// The number of bytes that sampled checks may still read.
    credit: u64,
    files: BTreeMap<usize, Files>,
}

/// The files that a running server has had.
#[derive(Debug)]
struct Files {
    /// The newest snapshot at the start. It may have reached the disk before entries that were then lost.
    inherited_snapshot: Option<FileName>,
    first_segment: Option<u64>,
}

/// Returns the snapshots on a disk, oldest first.
fn snapshot_files(disk: &Disk) -> Vec<FileName> {
    disk.list().into_iter().filter(|name| lictor_core::snapshot::position_of(name).is_some()).collect()
}

fn first_segment(disk: &Disk) -> Option<u64> {
    disk.list().iter().filter_map(|name| wal::segment_number(name)).min()
}

impl PowerCuts {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            rng: stream(plan.seed, Stream::Workload("power cuts", 0)),
            replacements: 0,
            compactions: 0,
            credit: 0,
            files: BTreeMap::new(),
        }
    }

    /// Checks a disk that keeps only the synced data, and one that also keeps a random part of the other data.
    fn check(&mut self, world: &World, host: usize) -> CheckOutcome {
        let target = &world.hosts[host];
        if exempts("store/recoverable", target.disk.is_lying()) {
            return Ok(());
        }
        let mut synced = target.disk.durable();
        let mut recovered = check_recovery(world, host, &mut synced)?;
        if self.rng.one_in(4) {
            self.check_rot(world, host, synced, &recovered)?;
        }

        if target.disk.is_busy() {
            let mut torn = target.disk.clone();
            torn.lose_power(&mut self.rng);
            recovered = check_recovery(world, host, &mut torn)?;
            check_repairs(world, host, torn, &recovered)?;
        }
        if self.rng.one_in(4) || world.mistakes.empty.contains(&host) {
            check_restart(world, host, recovered)?;
        }
        Ok(())
    }

    /// Checks that the older snapshot and the log can replace the newest snapshot, if log segments have been deleted.
    fn check_fallback(&mut self, world: &World, host: usize) -> CheckOutcome {
        let target = &world.hosts[host];
        let Some(files) = self.files.get_mut(&host) else { return Ok(()) };
        let first = first_segment(&target.disk);
        if std::mem::replace(&mut files.first_segment, first) == first {
            return Ok(());
        }

        let mut disk = target.disk.durable();
        let snapshots = snapshot_files(&disk);
        let [.., _, newest] = &snapshots[..] else { return Ok(()) };
        let may_lack_fallback =
            files.inherited_snapshot.as_ref() == Some(newest) || !target.can_rebuild_snapshot(newest);
        if exempts("disk/compaction-keeps-fallback", target.disk.is_lying() || may_lack_fallback) {
            return Ok(());
        }
        disk.delete(newest);
        let refusal = recovery::recover(&mut disk, Some(target.config.id), usize::MAX).err();
        require!(
            refusal.is_none(),
            "disk/compaction-keeps-fallback",
            [Server(target.server), Disk],
            "if {} lost {newest} now, it would refuse to start, although it has an older snapshot: {}",
            name(target.server),
            refusal.map_or_default(|why| why.to_string())
        );
        Ok(())
    }

    /// Flips a bit in the last synced write. The server must refuse to start, or start with the same log.
    fn check_rot(&mut self, world: &World, host: usize, mut disk: Disk, intact: &Recovered) -> CheckOutcome {
        let target = &world.hosts[host];
        let seq = intact.log.end.extent().seq;
        let Some((file, offset)) = target.pick_byte_of_write(seq, &mut self.rng) else { return Ok(()) };
        if !disk.flip_to_nonzero(file, offset, &mut self.rng) {
            return Ok(());
        }

        let Ok(damaged) = recovery::recover(&mut disk, Some(target.config.id), usize::MAX) else { return Ok(()) };
        require!(
            damaged.log.end.extent().seq == seq,
            "disk/rot-is-not-torn",
            [Server(target.server), Disk],
            "if a bit flipped at byte {offset} of {file}, {} would start without its synced write {seq}, and report no \
             damage",
            name(target.server)
        );
        Ok(())
    }
}

/// Recovers the state on a copy of a server's disk, and checks that it keeps the server's promises.
fn check_recovery(world: &World, host: usize, disk: &mut Disk) -> Result<Recovered, String> {
    let target = &world.hosts[host];
    checked("store/recoverable");
    let recovered = recovery::recover(disk, Some(target.config.id), usize::MAX).map_err(|why| {
        violation!(
            "store/recoverable",
            [Server(target.server), Disk],
            "if {} lost power now, it would refuse to start: {why}",
            name(target.server)
        )
    })?;
    world.record.raft.check_power_loss(target.server, &persisted(&recovered))?;
    Ok(recovered)
}

/// Checks that the repairs leave nothing of the log writes that the recovered log lacks.
fn check_repairs(world: &World, host: usize, mut disk: Disk, recovered: &Recovered) -> CheckOutcome {
    let target = &world.hosts[host];
    disk.repair(&recovered.repairs);
    let seq = recovered.log.end.extent().seq;
    for (file, range) in target.bytes_written_after(seq) {
        let contents = disk.contents(file).unwrap_or_default();
        require!(
            contents.iter().take(range.end).skip(range.start).all(|byte| *byte == 0),
            "disk/lost-writes-erased",
            [Server(target.server), Disk],
            "if {} lost power now, its log would end with write {seq}, but bytes {range:?} of {file} would keep the \
             remains of a later write",
            name(target.server)
        );
    }
    Ok(())
}

/// Starts a second agent from the recovered state, and checks the state that raft's rules do not cover.
fn check_restart(world: &World, host: usize, recovered: Recovered) -> CheckOutcome {
    let target = &world.hosts[host];
    let server = target.server;
    let now = target.clock.local(world.now());
    let agent = Agent::start(target.config.clone(), 0, recovered, now);

    let length = agent.raft().log().last().index.0;
    let owed = world.record.raft.owed_entries(server);
    require!(
        length == 0 || length >= owed || agent.raft().is_on_probation(),
        "identity/probation-survives",
        [Server(server), Disk],
        "if {} lost power now, it would restart without probation, with {length} of the {owed} committed entries that \
         it had before its disk was emptied",
        name(server)
    );
    snapshot::equals_model(agent.store(), &world.record.model).map_err(|why| {
        violation!(
            "store/restart-matches-log",
            [Server(server), Disk],
            "if {} lost power now, it would restart with a wrong state at index {}: {why}",
            name(server),
            agent.store().index()
        )
    })
}

impl Checker for PowerCuts {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let target = &world.hosts[host];
        if target.config.server {
            let inherited_snapshot = snapshot_files(&target.disk).pop();
            self.files.insert(host, Files { inherited_snapshot, first_segment: first_segment(&target.disk) });
        }
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        let has_changed_files = inputs.iter().any(|input| matches!(input, Input::JobDone { .. }));
        if has_changed_files { self.check_fallback(world, host) } else { Ok(()) }
    }

    /// Runs after the outputs, so that the step's own writes are in flight.
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let target = &world.hosts[host];
        if !target.config.server {
            return Ok(());
        }
        let raft = &world.record.raft;
        let replacements = raft.installs + raft.cut_off;
        let has_replaced = std::mem::replace(&mut self.replacements, replacements) != replacements;
        let has_compacted = std::mem::replace(&mut self.compactions, raft.compactions) != raft.compactions;
        if has_replaced || has_compacted && raft.compactions.is_multiple_of(COMPACTIONS_PER_CHECK) {
            return self.check(world, host);
        }

        self.credit += BYTES_PER_STEP;
        // Only a write of several sectors can be torn.
        let odds = if target.disk.bytes_in_flight() > SECTOR { 2 } else { 64 };
        if !target.disk.is_busy() || !self.rng.one_in(odds) {
            return Ok(());
        }
        let Some(left) = self.credit.checked_sub(target.disk.used()) else { return Ok(()) };
        self.credit = left;
        self.check(world, host)
    }

    fn handle_message(&mut self, world: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        match envelope.body {
            Body::Raft(Message {
                kind: MessageKind::VoteReply { granted: true } | MessageKind::Vote { .. }, ..
            }) => self.check(world, world.host_of[server]),
            _ => Ok(()),
        }
    }
}
