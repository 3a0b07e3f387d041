//! Writes the output of a run's processes to files, for `--keep-logs`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use super::faults::name_of;
use super::input::Slot;
use super::program::Role;

const MAX_FILE_BYTES: usize = 64 << 20;

#[derive(Debug)]
pub(super) struct Logs {
    folder: PathBuf,
    /// The open files, with their sizes.
    files: BTreeMap<Slot, (File, usize)>,
}

impl Logs {
    pub(super) fn new(folder: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        Ok(Self { folder, files: BTreeMap::new() })
    }

    /// Appends lines, each after the time that the story uses.
    pub(super) fn write(&mut self, slot: Slot, now: Duration, lines: &[String]) -> io::Result<()> {
        let (file, size) = match self.files.entry(slot) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let name = match slot {
                    (role @ (Role::Setup | Role::Check), _) => format!("{}.log", name_of(&role)),
                    (role, copy) => format!("{}-{}.log", name_of(&role), copy + 1),
                };
                entry.insert((File::create(self.folder.join(name))?, 0))
            }
        };
        if *size > MAX_FILE_BYTES {
            return Ok(());
        }
        let mut text =
            lines.iter().map(|line| format!("{:7.1}  {line}\n", now.as_secs_f64())).collect::<Vec<_>>().concat();
        *size += text.len();
        if *size > MAX_FILE_BYTES {
            text += "(the log has reached its limit of 64 MiB)\n";
        }
        file.write_all(text.as_bytes())
    }
}
