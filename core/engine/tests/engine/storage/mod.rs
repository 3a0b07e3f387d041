//! The files of a server, and what it recovers from them.

mod files;
mod recovery;
mod wal;

use lictor_core::file::FileOp;

use files::Files;

impl Files {
    /// Carries out a change of the log, which renames nothing.
    fn apply_log_op(&mut self, op: &FileOp) {
        assert!(!matches!(op, FileOp::Rename { .. }), "{op:?}");
        self.apply(op);
    }

    fn apply_log_ops(&mut self, ops: &[FileOp]) {
        ops.iter().for_each(|op| self.apply_log_op(op));
    }
}
