//! A file on the simulated disk, modelled as durable content plus a list of unsynced changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::rng::Rng;

/// The size of a sector, the unit that a disk writes atomically.
pub(crate) const SECTOR: u64 = 512;

/// A file modification that has not been synced, so a power loss may undo it.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Write { offset: u64, bytes: Bytes },
    Truncate { size: u64 },
    Extend { size: u64 },
}

/// Which of the unsynced changes survive a power loss.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Survival {
    /// Nothing survives.
    Nothing,
    /// Everything survives.
    Everything,
    /// The changes survive up to some point. The change at that point is only partly written, and all later changes are
    /// lost.
    Prefix,
    /// Each sector survives independently.
    Sectors,
}

impl Survival {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0 => Self::Nothing,
            1 => Self::Everything,
            2..5 => Self::Prefix,
            _ => Self::Sectors,
        }
    }
}

/// The content of a file: `bytes`, padded with zeros up to `length`.
#[derive(Clone, Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    length: u64,
}

impl Content {
    fn apply(&mut self, change: &Change) {
        match change {
            Change::Write { offset, bytes } => {
                self.write(*offset, bytes);
                self.length = self.length.max(offset + bytes.len() as u64);
            }
            Change::Truncate { size } => {
                self.length = self.length.min(*size);
                self.bytes.truncate(usize::try_from(*size).expect("a simulated file size should fit in a usize"));
            }
            Change::Extend { size } => self.length = self.length.max(*size),
        }
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) {
        let start = usize::try_from(offset).expect("a simulated file offset should fit in a usize");
        let end = start + bytes.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[start..end].copy_from_slice(bytes);
    }
}

/// A simulated file. The file is visible to programs unless `removed` is set. Its directory entry is durable if
/// `linked` is set.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    durable: Content,
    /// Unsynced changes, in order.
    pending: Vec<Change>,
    /// The result of the last read, cleared when the file changes. Caching pays off because most log segments never
    /// change.
    cached: Option<Bytes>,
    length: u64,
    linked: bool,
    removed: bool,
}

impl File {
    pub(super) fn change(&mut self, change: Change) {
        self.cached = None;
        if self.removed {
            self.removed = false;
            self.pending.push(Change::Truncate { size: 0 });
            self.length = 0;
        }
        self.length = length_after(self.length, &change);
        self.pending.push(change);
    }

    pub(super) fn remove(&mut self) {
        self.removed = true;
    }

    pub(super) fn is_removed(&self) -> bool {
        self.removed
    }

    /// Returns whether the file's name is sure to exist after a power loss.
    pub(super) fn has_durable_entry(&self) -> bool {
        self.linked && !self.removed
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    /// Returns the content that a program would read, including unsynced changes.
    pub(super) fn read(&mut self) -> Bytes {
        if let Some(cached) = &self.cached {
            return cached.clone();
        }
        let mut content = self.durable.clone();
        self.pending.iter().for_each(|change| content.apply(change));
        // Unlike `resize`, allocating zeros is also fast in a debug build.
        let mut padded = vec![0; usize::try_from(content.length).expect("a simulated file size should fit in a usize")];
        let written = content.bytes.len().min(padded.len());
        padded[..written].copy_from_slice(&content.bytes[..written]);
        let bytes = Bytes::from(padded);
        self.cached = Some(bytes.clone());
        bytes
    }

    /// Makes all pending changes durable. Returns `false` if the file no longer exists afterwards.
    pub(super) fn sync(&mut self) -> bool {
        for change in self.pending.drain(..) {
            self.durable.apply(&change);
        }
        self.sync_entry()
    }

    /// Makes the file's directory entry durable, without syncing the file's content. Returns `false` if the file has
    /// been removed.
    pub(super) fn sync_entry(&mut self) -> bool {
        self.linked = true;
        !self.removed
    }

    /// Returns the length of the durable content, excluding trailing zeros.
    pub(super) fn used(&self) -> u64 {
        self.durable.bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
    }

    /// Zeroes all durable bytes from the given sector onward. Returns the offset of the first byte that changed, if
    /// any.
    pub(super) fn zero_from(&mut self, sector: u64) -> Option<u64> {
        let from = usize::try_from(sector * SECTOR)
            .expect("a simulated file offset should fit in a usize")
            .min(self.durable.bytes.len());
        let first = self.durable.bytes[from..].iter().position(|byte| *byte != 0)?;
        self.durable.bytes.truncate(from);
        self.cached = None;
        Some((from + first) as u64)
    }

    /// Flips one durable bit, usually in the written part of the file. Returns the offset of the changed byte.
    pub(super) fn flip_bit(&mut self, rng: &mut Rng) -> Option<u64> {
        let written = self.durable.bytes.len() as u64;
        let range = if written > 0 && !rng.one_in(16) { written } else { self.durable.length };
        if range == 0 {
            return None;
        }
        let at = rng.below(range);
        let end = usize::try_from(at + 1).expect("a simulated file offset should fit in a usize");
        if self.durable.bytes.len() < end {
            self.durable.bytes.resize(end, 0);
        }
        self.durable.bytes[end - 1] ^= 1 << rng.below(8);
        self.cached = None;
        Some(at)
    }

    /// Simulates a power loss. Returns false if the file no longer exists.
    pub(super) fn survive(&mut self, survival: Survival, rng: &mut Rng) -> bool {
        let pending = std::mem::take(&mut self.pending);
        if !pending.is_empty() {
            self.cached = None;
        }
        let all = pending.len();
        let cut = match survival {
            Survival::Nothing => 0,
            Survival::Everything => all,
            Survival::Prefix | Survival::Sectors => rng.below(all as u64 + 1) as usize,
        };
        let kept_directory = match survival {
            Survival::Nothing => false,
            Survival::Everything => true,
            Survival::Prefix | Survival::Sectors => rng.one_in(2),
        };
        if !self.linked && !kept_directory || self.removed && self.linked && kept_directory {
            return false;
        }
        self.removed = false;
        self.linked = true;
        // Each sector's content survives independently, but a single cutoff in the pending changes determines the
        // file's length.
        let length = pending[..cut].iter().fold(self.durable.length, length_after);
        let mut seen = BTreeMap::new();
        for (n, change) in pending.iter().enumerate() {
            let Change::Write { offset, bytes } = change else { continue };
            for sector in offset / SECTOR..(offset + bytes.len() as u64).div_ceil(SECTOR) {
                seen.entry(sector).or_insert_with(|| match survival {
                    Survival::Nothing => 0,
                    Survival::Everything => all,
                    Survival::Prefix if n == cut => cut + rng.below(2) as usize,
                    Survival::Prefix => cut,
                    Survival::Sectors => rng.below(all as u64 + 1) as usize,
                });
            }
        }
        let longest = pending.iter().fold((length, length), |(now, longest), change| {
            let now = length_after(now, change);
            (now, longest.max(now))
        });
        let torn = matches!(survival, Survival::Prefix | Survival::Sectors) && rng.one_in(2);
        let sectors = surviving_sectors(&self.durable, &pending, &seen);
        pending[..cut].iter().filter(|change| !matches!(change, Change::Write { .. })).for_each(|change| {
            self.durable.apply(change);
        });
        for (offset, bytes) in sectors {
            self.durable.write(offset, &bytes);
        }
        // The new length may have reached the disk before or after the data that extended the file.
        self.durable.length = if torn { longest.1.min(length.max(self.durable.bytes.len() as u64)) } else { length };
        self.durable
            .bytes
            .truncate(usize::try_from(self.durable.length).expect("a simulated file size should fit in a usize"));
        self.length = self.durable.length;
        true
    }
}

/// Computes the contents of the changed sectors after a power loss, and returns them as `(offset, bytes)` pairs. For
/// each sector, `seen` says how many of the `pending` changes reached the disk.
fn surviving_sectors(durable: &Content, pending: &[Change], seen: &BTreeMap<u64, usize>) -> Vec<(u64, Vec<u8>)> {
    let one = |(sector, seen): (&u64, &usize)| {
        let start = sector * SECTOR;
        let mut bytes = vec![0; SECTOR as usize];
        overlay(&mut bytes, start, 0, &durable.bytes);
        for change in &pending[..*seen] {
            match change {
                Change::Write { offset, bytes: written } => overlay(&mut bytes, start, *offset, written),
                Change::Truncate { size } => {
                    let kept = size.saturating_sub(start).min(SECTOR) as usize;
                    bytes[kept..].fill(0);
                }
                Change::Extend { .. } => {}
            }
        }
        (start, bytes)
    };
    seen.iter().map(one).collect()
}

/// Copies the overlapping part of a write into a sector. `start` is the sector's file offset, and `offset` is the file
/// offset of `written`.
fn overlay(sector: &mut [u8], start: u64, offset: u64, written: &[u8]) {
    let end = start + sector.len() as u64;
    let (from, to) = (offset.max(start), (offset + written.len() as u64).min(end));
    if from < to {
        let source = &written[(from - offset) as usize..(to - offset) as usize];
        sector[(from - start) as usize..(to - start) as usize].copy_from_slice(source);
    }
}

fn length_after(length: u64, change: &Change) -> u64 {
    match change {
        Change::Write { offset, bytes } => length.max(offset + bytes.len() as u64),
        Change::Truncate { size } => length.min(*size),
        Change::Extend { size } => length.max(*size),
    }
}
