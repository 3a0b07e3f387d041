//! An in-memory data directory for tests of the log and of recovery.

use std::collections::BTreeMap;
use std::convert::Infallible;

use lictor_core::file::{FileName, FileOp};
use lictor_core::recovery::{self, Failure, Recovered};

/// The size of a sector, which a disk writes atomically.
pub(crate) const SECTOR_BYTES: usize = 512;

/// The files of a data directory.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Files(pub(crate) BTreeMap<FileName, Vec<u8>>);

impl Files {
    pub(crate) fn apply(&mut self, op: &FileOp) {
        match op {
            FileOp::Write { file, offset, bytes } => {
                let start = usize::try_from(*offset).unwrap();
                self.preallocate(file, start + bytes.len());
                self.0.get_mut(file).unwrap()[start..start + bytes.len()].copy_from_slice(bytes);
            }
            FileOp::Truncate { file, size } => self.0.get_mut(file).unwrap().truncate(usize::try_from(*size).unwrap()),
            FileOp::Remove { file } => drop(self.0.remove(file)),
            FileOp::Rename { file, to } => {
                let content = self.0.remove(file).unwrap_or_else(|| panic!("cannot rename the missing file {file}"));
                self.0.insert(to.clone(), content);
            }
        }
    }

    /// Makes a file at least `size` bytes long.
    pub(crate) fn preallocate(&mut self, file: &str, size: usize) {
        let content = self.0.entry(file.to_owned()).or_default();
        content.resize(content.len().max(size), 0);
    }

    pub(crate) fn recover(&mut self) -> Result<Recovered, Failure<Infallible>> {
        recovery::recover(self, None, usize::MAX)
    }
}

/// Lists names in reverse order and reads in odd-sized chunks, so that recovery cannot depend on the order or the chunk
/// size.
impl recovery::Files for Files {
    type Error = Infallible;

    fn names(&mut self) -> Result<Vec<FileName>, Infallible> {
        Ok(self.0.keys().rev().cloned().collect())
    }

    fn read(&mut self, name: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), Infallible> {
        self.0[name].chunks(777).for_each(take);
        Ok(())
    }
}
