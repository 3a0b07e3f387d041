//! Tests of a server's files and of recovery from them.

mod files;
mod recovery;
mod wal;

use lictor_core::file::FileOp;

use files::Files;

impl Files {
    /// Applies a file operation from the log writer. Panics on a rename, because the log writer must never rename
    /// files.
    fn apply_log_op(&mut self, op: &FileOp) {
        assert!(!matches!(op, FileOp::Rename { .. }), "{op:?}");
        self.apply(op);
    }

    fn apply_log_ops(&mut self, ops: &[FileOp]) {
        ops.iter().for_each(|op| self.apply_log_op(op));
    }
}
