//! Damages the files on a simulated disk by flipping a durable bit, or by zeroing, truncating or deleting data.

use std::fmt::Debug;

use lictor_core::io::{FileName, FileOp};
use lictor_core::rng::Rng;
use lictor_core::wal;

use super::Disk;
use super::file::{Change, SECTOR};
use crate::world::kernel::fault::LogPart;

/// A kind of damage to the files of an idle disk.
pub(crate) trait Damage: Debug {
    /// Returns the name of the damage.
    fn name(&self) -> &'static str;

    /// Damages a file. Returns the file and the first damaged byte, or `None` if there is nothing to damage.
    fn inflict(&self, disk: &mut Disk, rng: &mut Rng) -> Option<(FileName, u64)>;
}

/// Damage that flips one bit in a file. The `concerns` predicate selects the eligible files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitFlip {
    /// Returns whether the named file may be damaged.
    pub(crate) concerns: fn(&str) -> bool,
}

/// Damage that truncates, empties or deletes a file. Deleting a log segment also deletes all later segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostFile {
    /// Returns whether the named file may be damaged.
    pub(crate) concerns: fn(&str) -> bool,
}

/// Damage that overwrites the tail of the log with zeros without changing the file lengths.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ZeroedEnd {
    /// The part of the log to overwrite.
    pub(crate) end: LogPart,
}

impl Damage for ZeroedEnd {
    fn name(&self) -> &'static str {
        "zeroed data"
    }

    fn inflict(&self, disk: &mut Disk, rng: &mut Rng) -> Option<(FileName, u64)> {
        let mut used: Vec<(FileName, u64)> = Vec::new();
        for (name, file) in disk.files.iter().filter(|(name, _)| wal::segment_number(name).is_some()) {
            used.push((name.clone(), file.used()));
        }
        used.retain(|(_, used)| *used > 0);
        let total: u64 = used.iter().map(|(_, used)| used).sum();
        // Vary the offset, so that it can fall inside a write or between two writes.
        let jitter = rng.below(total / 16 + 1);
        let mut left = match self.end {
            LogPart::Half => total / 2 + jitter,
            LogPart::Tenth => total * 9 / 10 + jitter,
            LogPart::TwoSegments => {
                let (last, before) = (used.last()?.1, used.iter().rev().nth(1)?.1);
                total - last - rng.below(before) - 1
            }
        };
        let mut first = None;
        for (name, used) in used {
            let at = disk.files.get_mut(&name)?.zero_from(left.min(used).div_ceil(SECTOR));
            left = left.saturating_sub(used);
            first = first.or(at.map(|at| (name, at)));
        }
        first
    }
}

impl Damage for BitFlip {
    fn name(&self) -> &'static str {
        "bit rot"
    }

    fn inflict(&self, disk: &mut Disk, rng: &mut Rng) -> Option<(FileName, u64)> {
        let name = disk.pick(self.concerns, rng)?;
        let at = disk.files.get_mut(&name)?.flip_bit(rng)?;
        Some((name, at))
    }
}

impl Damage for LostFile {
    fn name(&self) -> &'static str {
        "missing data"
    }

    fn inflict(&self, disk: &mut Disk, rng: &mut Rng) -> Option<(FileName, u64)> {
        let name = disk.pick(self.concerns, rng)?;
        let length = disk.files.get(&name)?.length();
        let at = match rng.below(3) {
            0 => 0,
            _ => rng.below(length / SECTOR + 1) * SECTOR,
        };
        if at == 0 && rng.one_in(2) {
            disk.delete_segments_after(&name);
            disk.files.remove(&name);
        } else {
            disk.cut(&name, at);
        }
        Some((name, at))
    }
}

impl Disk {
    fn pick(&self, concerns: fn(&str) -> bool, rng: &mut Rng) -> Option<FileName> {
        let mut names = self.list();
        names.retain(|name| concerns(name));
        (!names.is_empty()).then(|| names.swap_remove(rng.below(names.len() as u64) as usize))
    }

    /// Truncates a log segment at the offset `at`, and deletes all later segments. Any other kind of file, such as a
    /// snapshot, is deleted entirely.
    pub(crate) fn remove_from(&mut self, name: &str, at: u64) {
        if wal::segment_number(name).is_some() {
            self.delete_segments_after(name);
            self.cut(name, at);
        } else {
            self.files.remove(name);
        }
    }

    /// Flips a bit of the byte at `at`, unless that would turn the byte into zero. Returns whether it did.
    pub(crate) fn flip_to_nonzero(&mut self, name: &str, at: u64, rng: &mut Rng) -> bool {
        let byte = self.contents(name).and_then(|bytes| bytes.get(at as usize).copied());
        let Some(flipped) = byte.map(|byte| byte ^ 1 << rng.below(8)).filter(|flipped| *flipped != 0) else {
            return false;
        };
        self.apply(&FileOp::Write { file: name.to_owned(), offset: at, bytes: vec![flipped].into() });
        true
    }

    /// Removes a file.
    pub(crate) fn delete(&mut self, name: &str) {
        self.files.remove(name);
    }

    fn cut(&mut self, name: &str, at: u64) {
        if let Some(file) = self.files.get_mut(name) {
            file.change(Change::Truncate { size: at });
            file.sync();
        }
    }

    fn delete_segments_after(&mut self, name: &str) {
        let Some(number) = wal::segment_number(name) else { return };
        self.files.retain(|name, _| wal::segment_number(name).is_none_or(|other| other <= number));
    }
}
