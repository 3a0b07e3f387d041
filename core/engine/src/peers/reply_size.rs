//! The size limit of a reply to another agent, and the estimates by which the reply counts towards the budget.

use std::sync::Arc;

use super::layout::SHARED_BYTES;
use super::wire;
use crate::api::history::Answer;
use crate::api::kv::Entry;
use crate::api::{Error, Reply, Response, enrollment};

/// An upper bound on the encoded size of a KV entry in bytes, excluding its key and value.
const OVERHEAD: usize = 96;

/// The typical memory of the references that make up one row of a result.
const ROW_BYTES: usize = 48;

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
            | Response::Explained(_)
            | Response::Activity(_)
            | Response::Locks(_)
            | Response::Decision(_)
            | Response::Cached(_)
            | Response::Changes(_)
            | Response::KvPage(_)
            | Response::History(_)
            | Response::Enrollment(_)
            | Response::AclChanges(_)
            | Response::SnapshotPiece(_)
            | Response::Collected(_),
        ) => wire::size(reply),
        Ok(_) | Err(_) => 0,
    }
}

/// Estimates the memory of a reply's [rope](super::layout::Rope), given the reply's [`estimate`].
pub(crate) fn without_shared_values(reply: &Reply, size: usize) -> usize {
    let shared = |entry: &Arc<Entry>| if entry.value.len() >= SHARED_BYTES { entry.value.len() } else { 0 };
    let shared = match reply {
        Ok(Response::KvEntries(read)) => read.value.iter().map(shared).sum(),
        Ok(Response::KvPage(read)) => read.value.entries().iter().map(|(entry, _)| shared(entry)).sum(),
        Ok(Response::Changes(read)) => read.value.events.iter().flat_map(|event| &event.entries).map(shared).sum(),
        _ => 0,
    };
    size.saturating_sub(shared)
}

/// Estimates the memory of a reply that refers to the rows of this server's store, given the reply's [`estimate`].
pub(crate) fn unencoded(reply: &Reply, size: usize) -> usize {
    match reply {
        Ok(Response::KvEntries(read)) => size_of_val(read.value.as_slice()),
        Ok(Response::Changes(read)) => read.value.rows() * ROW_BYTES,
        // Service names, their tags and locked keys are copied from the store.
        Ok(Response::ServiceNames(_) | Response::Locks(_)) | Err(_) => size,
        Ok(response) => response.rows().map_or(size, |rows| rows * ROW_BYTES),
    }
}

/// Returns whether a large reply is certain to answer a read, so that the caller can ask again.
pub(crate) fn is_of_read(reply: &Reply) -> bool {
    match reply {
        Ok(Response::Txn(outcome)) => outcome.read.is_some(),
        Ok(Response::History(read)) => {
            matches!(read.value, Answer::Versions { .. } | Answer::Entries { .. } | Answer::Diff { .. })
        }
        Ok(Response::Enrollment(answer)) => {
            matches!(**answer, enrollment::Answer::State(_) | enrollment::Answer::Tokens(_))
        }
        // A write returns its one record in the same form as a read.
        Ok(response @ (Response::AclRecords(_) | Response::Tokens(_))) => response.rows() > Some(1),
        Ok(
            Response::Changes(_)
            | Response::AclChanges(_)
            | Response::Activity(_)
            | Response::Decision(_)
            | Response::Explained(_),
        ) => true,
        Ok(response) => response.rows().is_some(),
        Err(_) => false,
    }
}
