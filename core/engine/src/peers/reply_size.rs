//! The size limit of a reply to another agent.

use super::wire;
use crate::api::{Error, Reply, Response};

/// An upper bound on the encoded size of a KV entry in bytes, excluding its key and value.
const OVERHEAD: usize = 96;

/// Checks that a reply fits into one message, and returns its [`estimate`].
///
/// # Errors
/// Fails with [`Error::AnswerTooLarge`] if the reply is too large.
pub(crate) fn check(reply: &Reply) -> Result<usize, Error> {
    let size = estimate(reply);
    if size + OVERHEAD > wire::MAX_BODY_BYTES { Err(Error::AnswerTooLarge { size }) } else { Ok(size) }
}

/// Estimates the encoded size of a reply. Returns 0 for the kinds of reply that are always small.
pub(crate) fn estimate(reply: &Reply) -> usize {
    match reply {
        Ok(Response::KvEntries(read)) => {
            read.value.iter().map(|entry| entry.key.len() + entry.value.len() + OVERHEAD).sum()
        }
        Ok(Response::KvKeys(read)) => read.value.iter().map(|key| key.len() + OVERHEAD).sum(),
        Ok(
            Response::Nodes(_)
            | Response::ServiceNames(_)
            | Response::Instances(_)
            | Response::NodeServices(_)
            | Response::Checks(_)
            | Response::HealthOf(_)
            | Response::NodeCoordinates(_)
            | Response::Sessions(_)
            | Response::Txn(_)
            | Response::Queries(_)
            | Response::Tokens(_)
            | Response::AclRecords(_)
            | Response::Executed(_)
            | Response::Cached(_)
            | Response::Changes(_)
            | Response::KvPage(_)
            | Response::History(_)
            | Response::AclChanges(_)
            | Response::SnapshotPiece(_)
            | Response::Collected(_),
        ) => wire::size(reply),
        Ok(_) | Err(_) => 0,
    }
}
