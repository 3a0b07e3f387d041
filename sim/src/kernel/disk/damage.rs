//! Damage of files: a durable bit changes, or a file loses its end, its content or itself.

use std::fmt::Debug;

use lictor_core::io::FileName;
use lictor_core::rng::Rng;
use lictor_core::wal;

use super::Disk;
use super::file::{Change, SECTOR};
use crate::kernel::fault::LogPart;

/// A kind of damage to the files of an idle disk.
pub(crate) trait Damage: Debug {
    /// Returns the name of the damage.
    fn name(&self) -> &'static str;

    /// Damages a file. Returns the file and the first damaged byte, or `None` if there is nothing to damage.
    fn inflict(&self, disk: &mut Disk, rng: &mut Rng) -> Option<(FileName, u64)>;
}

/// A bit that changes in one of the files that `concerns` selects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitFlip {
    /// Returns whether a file may be hit.
    pub(crate) concerns: fn(&str) -> bool,
}

/// A file that is cut, emptied or deleted, with all later segments of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostFile {
    /// Returns whether a file may be hit.
    pub(crate) concerns: fn(&str) -> bool,
}

/// An end of the log that reads as zeros, while its files are as long as they were.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ZeroedEnd {
    /// The end that is lost.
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
        // The place varies a little, as it may lie within a write or between two.
        let vague = rng.below(total / 16 + 1);
        let mut left = match self.end {
            LogPart::Half => total / 2 + vague,
            LogPart::Tenth => total * 9 / 10 + vague,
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

    /// Cuts a file, and removes the segments of the log after it. Without the segments, a snapshot is removed as a
    /// whole.
    pub(crate) fn remove_from(&mut self, name: &str, at: u64) {
        if wal::segment_number(name).is_some() {
            self.delete_segments_after(name);
            self.cut(name, at);
        } else {
            self.files.remove(name);
        }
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
