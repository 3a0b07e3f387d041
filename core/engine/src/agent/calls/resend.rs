//! Calls on their way to another agent: which may be sent again, after how long, and what a reply may hold.

use crate::api::{Error, Reply, Response};
use crate::layout;
use crate::protocol::Protocol;
use crate::time::Duration;
use crate::wire;

/// After how long without a reply a read is sent again, at first; the time doubles …
pub(crate) const RESEND_AFTER: Duration = Duration::from_millis(500);

/// The same for a server of another datacenter, which may be half a second away.
pub(crate) const RESEND_ABROAD_AFTER: Duration = Duration::from_secs(2);

/// … up to this: for so long a query may sleep, at most, once a server that was cut off can be reached again.
pub(crate) const LONGEST_RESEND: Duration = Duration::from_secs(4);

/// Returns the reply, or an error in its place if no message could hold it, or the agent that asked does not know it: it reads this version.
pub(crate) fn fit(reply: Reply, reads: Protocol) -> Reply {
    /// What an entry takes beside its key and value, at most.
    const OVERHEAD: usize = 96;
    let size: usize = match &reply {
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
            | Response::Executed(_)
            | Response::Collected(_),
        ) => wire::size(&reply),
        // Any agent knows this one, which consists of a text.
        Err(error) if layout::needed(error) > reads => return Err(Error::BadQuery(error.to_string())),
        Ok(_) | Err(_) => 0,
    };
    if size + OVERHEAD > wire::MAX_BODY_BYTES { Err(Error::AnswerTooLarge { size }) } else { reply }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{Read, ReadMeta, kv};
    use crate::id::Index;

    #[test]
    fn an_answer_that_no_message_can_hold_is_an_error_and_not_silence() {
        let entry = Arc::new(kv::Entry {
            key: "big".into(),
            value: vec![7; 512 << 10].into(),
            flags: 0,
            create_index: Index(u64::MAX),
            modify_index: Index(u64::MAX),
            lock_index: u64::MAX,
            session: Some(crate::id::SessionId(uuid::Uuid::max())),
        });
        let answer = |entries| {
            Ok(Response::KvEntries(Read { meta: ReadMeta::default(), value: vec![Arc::clone(&entry); entries] }))
        };
        assert!(
            matches!(fit(answer(128), Protocol::default()), Err(Error::AnswerTooLarge { size }) if size > 64 << 20)
        );
        let fits = fit(answer(127), Protocol::default()).expect("it fits");
        assert!(wire::encode(&fits).len() < wire::MAX_BODY_BYTES);
    }
}
