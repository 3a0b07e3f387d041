//! Tests recovery on randomly generated data directories, by comparing each result with the predicted one.

use std::collections::BTreeSet;

use lictor_core::file::FileOp;
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Payload, Position};
use lictor_core::recovery::{self, Failure, LogMark, Recovered};
use lictor_core::rng::Rng;
use lictor_core::state_file;
use lictor_core::store::Command;
use lictor_core::wal::Problem;

use super::directory::{Case, OVERSIZED, OWNER, corrupt, snapshot_name};
use super::format::{self, HEADER};
use super::{log_damage, losses};
use crate::harness::{CheckOutcome, RngExt as _};

/// Generates a log, alters copies of it in several ways, and checks the recovery of each copy.
pub(crate) fn run(rng: &mut Rng) -> CheckOutcome {
    let case = Case::draw(rng);
    for _ in 0..8 {
        let (choice, case) = (rng.below(32), case.clone());
        match choice {
            0..4 => log_damage::damage_bytes(rng, case),
            4..6 => log_damage::append_inconsistent(rng, case),
            6..8 => log_damage::lose_write(rng, case),
            8..12 => log_damage::crash(rng, case),
            12 => log_damage::remove_log(rng, case),
            13..18 => losses::compare_with_mark(rng, case),
            18 => losses::lose_segments(rng, case),
            19 => add_other_files(rng, case),
            20 => fail_a_read(rng, case),
            21 => raise_protocol(rng, case),
            _ => choose_snapshot(rng, case),
        }?;
    }
    Ok(())
}

fn removed(recovered: &Recovered) -> BTreeSet<String> {
    let removals = recovered.repairs.iter().filter(|repair| matches!(repair, FileOp::Remove { .. }));
    removals.map(|removal| removal.file().clone()).collect()
}

/// Returns the index just before the log's first entry, considering only the segments that still exist.
fn start_of_log(case: &Case) -> Index {
    let mut start = case.changes[0].full.2.unwrap_or_default().index;
    for (number, change) in case.changes.iter().enumerate() {
        if let Some(base) = change.base.filter(|_| number > 0) {
            start = if change.has_base { start.max(base.index) } else { base.index };
        }
        start = change.entries.first().map_or(start, |entry| start.min(entry.index.prev()));
    }
    start
}

/// Writes random snapshot files and corrupts some of them. Returns `(position, file size, is_intact)` for each
/// snapshot, newest first.
fn draw_snapshots(rng: &mut Rng, case: &mut Case, received: Option<Position>) -> Vec<(Position, u64, bool)> {
    let mut positions: BTreeSet<Position> = (0..rng.below(5)).map(|_| *rng.pick(&case.history.committed)).collect();
    positions.extend(received);
    let write = |position: Position| {
        let (mut bytes, damage) = (case.snapshot(position), rng.below(10));
        let at = rng.below(bytes.len() as u64) as usize;
        match damage {
            0 => bytes[at] ^= 1,
            1 => bytes.truncate(at),
            2 => bytes = case.snapshot(Position { term: position.term.next(), ..position }),
            _ => {}
        }
        let size = bytes.len() as u64;
        case.directory.put(snapshot_name(position), bytes);
        (position, size, damage > 2)
    };
    positions.into_iter().rev().map(write).collect()
}

/// Checks that recovery picks the right snapshot. The test generates random snapshots, and removes the oldest segments
/// of the log.
fn choose_snapshot(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    let up_to = *rng.pick(&[Index(0), case.history.commit().index, Index(u64::MAX)]);
    case.remove_leading(rng, up_to);
    let first = case.frames[0].segment;
    let start = start_of_log(&case);
    let base = case.history.base;
    let stale = (first > 2 && rng.one_in(3)).then(|| format::name(first - 2));
    case.directory.files.extend(stale.clone().map(|name| (name, vec![1])));
    let mut replaced = case.history.clone();
    let received = rng.one_in(5).then(|| replaced.replace(rng));
    let snapshots = draw_snapshots(rng, &mut case, received);
    let (damaged, usable) = snapshots.split_at(snapshots.iter().take_while(|(.., is_intact)| !is_intact).count());
    let chosen = usable.first().map(|(position, ..)| *position);

    let gap = corrupt(first, 0, Problem::Missing(format::name(first - 1)));
    let lacks_segment = chosen.is_none() && first > 1 && base == Position::START;
    let lacks_snapshot = !lacks_segment && chosen.unwrap_or_default().index < start;
    if lacks_segment && damaged.is_empty() || (lacks_segment || lacks_snapshot) && stale.is_some() {
        return case.directory.expect(&gap, "put them back");
    }
    if lacks_snapshot && damaged.iter().all(|(position, ..)| position.index < start) {
        let missing =
            Failure::SnapshotMissing { file: (base.index == start).then(|| snapshot_name(base)), up_to: start };
        return case.directory.expect(&missing, "put them back");
    }
    let is_logged = |position: Position| case.history.entries.iter().any(|entry| entry.position() == position);
    if lacks_segment || lacks_snapshot || damaged.iter().any(|(position, ..)| !is_logged(*position)) {
        let (found, newest) =
            (recovery::recover(&mut case.directory, None, usize::MAX).err(), snapshot_name(damaged[0].0));
        require!(
            matches!(&found, Some(Failure::SnapshotDamaged { file, .. }) if *file == newest),
            "recovery/reports-damage",
            "recovery reported {found:?}, expected a report that {newest} is damaged"
        );
        return Ok(());
    }

    let (recovered, is_replaced) = (case.directory.recover()?, chosen.is_some() && chosen == received);
    let history = if is_replaced { &replaced } else { &case.history };
    history.check(&recovered.log, chosen.unwrap_or_default(), is_replaced)?;
    let kept: Vec<_> = usable.iter().take(2).map(|(position, size, _)| (*position, *size)).collect();
    let obsolete = damaged.iter().chain(usable.iter().skip(2)).map(|(position, ..)| snapshot_name(*position));
    let source = chosen.map_or_else(|| "from the log alone".to_owned(), snapshot_name);
    let names = |(line, (position, ..)): (&String, &(Position, u64, bool))| {
        line.contains(&snapshot_name(*position)) && line.contains(&source)
    };
    let warnings = recovered.warnings.iter().zip(damaged).filter(|pair| names(*pair)).count();
    let loaded = recovered.snapshot.as_ref().map(|snapshot| snapshot.meta.position);
    let found = (loaded, &recovered.kept, removed(&recovered), recovered.warnings.len(), warnings);
    let expected = (chosen, &kept, obsolete.chain(stale).collect(), damaged.len(), damaged.len());
    require!(found == expected, "recovery/snapshots", "found {found:?}, expected {expected:?}");
    Ok(())
}

/// What recovery does with a file.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Loaded,
    Removed,
    Reported,
    Ignored,
}

const OTHER_FILES: [(&str, Fate); 15] = [
    ("agent/checks", Fate::Loaded),
    ("serf/local.keyring", Fate::Loaded),
    ("serf/remote.keyring", Fate::Loaded),
    ("agent/checks.new", Fate::Removed),
    ("serf/local.keyring.new", Fate::Removed),
    ("raft/snapshot.new", Fate::Removed),
    ("raft/snapshot.received", Fate::Removed),
    (OVERSIZED, Fate::Reported),
    ("raft/notes.new", Fate::Reported),
    ("raft/wal-7", Fate::Reported),
    ("raft/snapshot-7-7", Fate::Reported),
    ("raft/snapshot-+0000000000000000007-00000000000000000007", Fate::Reported),
    ("serf/notes", Fate::Reported),
    ("raft/peers.info", Fate::Ignored),
    ("raft/lost-info", Fate::Ignored),
];

fn add_other_files(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    const KEYRING: &str = r#"["AAAAAAAAAAAAAAAAAAAAAA=="]"#;
    case.add_snapshot(rng, true);
    let files: Vec<_> = OTHER_FILES.into_iter().filter(|_| rng.one_in(2)).collect();
    case.directory.files.extend(files.iter().map(|(name, _)| ((*name).to_owned(), KEYRING.into())));
    let recovered = case.recover()?;
    for (name, fate) in &files {
        let is_loaded = recovered.files.get(*name).is_some_and(|bytes| bytes == KEYRING);
        let is_reported = recovered.warnings.iter().any(|line| line.contains(&format!("{name}:")));
        let found = [is_loaded, removed(&recovered).contains(*name), is_reported];
        let expected = [Fate::Loaded, Fate::Removed, Fate::Reported].map(|other| other == *fate);
        require!(found == expected, "recovery/other-files", "{name}: loaded, removed, reported: {found:?}");
    }
    let (keyring, why) = *rng.pick(&[
        ("{}", "the file is not a JSON list of base64-encoded keys"),
        (r#"["AA*A"]"#, "illegal base64 data at input byte 2"),
        (r#"["AAAA\nAAAAA"]"#, "illegal base64 data at input byte 9"),
        (r#"["AAAAAAA"]"#, "illegal base64 data at input byte 4"),
    ]);
    case.directory.put("serf/local.keyring", keyring);
    case.directory.expect(&Failure::Keyring(why.to_owned()), "Correct the file")
}

/// Injects an I/O error into one file operation during recovery. Recovery must return that error instead of treating it
/// as data loss.
fn fail_a_read(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    let mark = LogMark { extent: case.extent(rng.pick(&case.frames)), has_peers: true };
    case.add_snapshot(rng, true);
    let mut directory = case.directory;
    directory.put("agent/log", state_file::seal(&mark));
    losses::list_owner(&mut directory);
    directory.fails_at = rng.between(1, 10);
    let (error, reports_it) = if rng.one_in(2) {
        let failure = recovery::recover(&mut directory, Some(OWNER), usize::MAX).err();
        (failure.is_some(), failure == Some(Failure::Files(())))
    } else {
        (recovery::set_log_aside(&mut directory).is_err(), true)
    };
    let has_failed = directory.operations >= directory.fails_at;
    require!(
        error == has_failed && (reports_it || !error),
        "recovery/reports-read-errors",
        "operation {} of {} failed, but the error was not returned as such",
        directory.fails_at,
        directory.operations
    );
    Ok(())
}

/// Records a protocol version in the last segment's header or in an entry. A server that is limited to an older version
/// must refuse to start.
fn raise_protocol(rng: &mut Rng, mut case: Case) -> CheckOutcome {
    case.add_snapshot(rng, true);
    let needed = Protocol(rng.between(7, Protocol::NEWEST.0.into()) as u16);
    let last = case.last();
    if needed > Protocol::V7 && rng.one_in(2) {
        let first = case.frames.iter().rfind(|frame| frame.offset == HEADER).map_or(1, |frame| frame.seq);
        case.write(last.segment, 0, format::header(needed.0.into(), last.segment, first));
    } else if needed > Protocol::V7 {
        let entry = case.history.append(Payload::Command(Command::Upgrade { to: needed }.encode().0));
        case.append(false, last.stable, format::body((None, None, None), &[entry]));
    }
    let (recovered, mut config) = (case.recover()?, crate::harness::config(0));
    config.protocol = Protocol(rng.between(7, Protocol::NEWEST.0.into()) as u16);
    config.server = !rng.one_in(4);
    let found = recovered.protocol();
    let verdict = recovered.check_config(&config);
    require!(
        found == needed && verdict.is_err() == (config.server && config.protocol < needed),
        "recovery/protocol",
        "the data needs protocol {needed}, but recovery found {found}, and max_protocol {} gave {verdict:?}",
        config.protocol
    );
    Ok(())
}
