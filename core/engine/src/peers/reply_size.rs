//! The size limit of a reply to another agent.

use super::wire;
use crate::api::history::Answer;
use crate::api::{Error, Reply, Response};

/// Checks that a reply fits into one message.
///
/// # Errors
/// Fails with [`Error::AnswerTooLarge`] if the reply is too large.
pub(crate) fn check(reply: &Reply) -> Result<(), Error> {
    /// An upper bound on the encoded size of a KV entry in bytes, excluding its key and value.
    const OVERHEAD: usize = 96;
    let size: usize = match reply {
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
            | Response::Changes(_)
            | Response::Collected(_),
        ) => wire::size(reply),
        Ok(Response::History(read)) if matches!(read.value, Answer::Discarded { .. }) => wire::size(reply),
        Ok(_) | Err(_) => 0,
    };
    if size + OVERHEAD > wire::MAX_BODY_BYTES { Err(Error::AnswerTooLarge { size }) } else { Ok(()) }
}
