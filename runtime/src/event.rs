//! Events for the agent's thread.

use lictor_core::api::{Call, Reply};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::statistics::Statistics;

/// Event for the agent's thread.
#[derive(Debug)]
pub(crate) enum Event {
    /// A call of a client.
    Call {
        /// Number that no other open call has.
        id: CallId,
        call: Call,
        /// Receiver of the reply.
        caller: oneshot::Sender<Reply>,
    },
    /// Message of a peer, with its share of the memory for unread messages. The share is released when the agent has
    /// processed the message.
    Message(Input, OwnedSemaphorePermit),
    /// Any other input.
    Input(Input),
    /// Request for statistics, as their receiver.
    Statistics(oneshot::Sender<Statistics>),
    /// Graceful shutdown.
    Shutdown,
    /// Immediate stop, as if the process had been killed.
    Abort,
}
