//! Validates and authorizes write transactions, and converts them into commands.

use super::{Validated, WriteValidator};
use crate::api::Response;
use crate::api::txn::{Outcome, Request};
use crate::state::authorize;
use crate::state::store::{Command, txn};

impl WriteValidator<'_> {
    /// Validates a write transaction. If any operations are invalid or denied, returns a response that lists them.
    pub(super) fn txn(&self, request: &Request) -> Validated {
        let ops = txn::prepare(&request.ops, |key, session| self.lock(key, session));
        let denied = authorize::denied_ops(self.authority, self.store, request);
        let ops = match ops {
            ops if denied.is_empty() => ops,
            ops => Err(authorize::merge(ops.err().unwrap_or_default(), denied)),
        };
        match ops {
            Ok(ops) => Validated::Propose(Command::Txn(ops)),
            Err(faults) => Validated::Answer(Response::Txn(Outcome { faults, ..Outcome::default() })),
        }
    }
}
