//! Tests of a server's files and of recovery from them.

mod files;
mod recovery;
mod wal;

use lictor_core::file::FileOp;

use files::Files;

impl Files {
    /// Applies a file operation of the log writer, which must never be a rename.
    fn apply_log_op(&mut self, op: &FileOp) {
        assert!(!matches!(op, FileOp::Rename { .. }), "{op:?}");
        self.apply(op);
    }

    fn apply_log_ops(&mut self, ops: &[FileOp]) {
        ops.iter().for_each(|op| self.apply_log_op(op));
    }
}
